//! The `garbage_collector` controller: deletes objects whose owners are gone, completes foreground and orphaning
//! deletions, and empties terminating projects. The rules are in [`hanse_api::ownership`].
//!
//! **Flow.** The controller's cache is the ownership [`Graph`] of all deletable kinds. Every server keeps it
//! current, so no state has to be transferred. Plans that need all dependents of an object wait until
//! the graph has caught up with the change that triggered them.
//!
//! **Steps.** Steps read the object itself from the store, and those owners that the graph does not have. Every write
//! requires the revision that was read. Deletions pass the admission of the [`ApiServer`].

mod api_server;
mod graph;
mod project_contents;
mod steps;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::event::Notice;
use hanse_api::kinds::{EVENTS, KindName};
use hanse_api::ownership::{DeletionState, OwnerReference, OwnerState, ServedKind};
use hanse_controller::{Manager, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::objects::ObjectKey;

pub use api_server::ApiServer;
pub use graph::Graph;
pub use steps::Step;
use steps::{Action, locate_owner};

/// Delay before planning again while the graph catches up.
const GRAPH_LAG_DELAY: Duration = Duration::from_millis(20);

/// Reconciler that collects garbage. Its keys are the objects in the [`Graph`].
#[derive(Clone)]
pub struct GarbageCollector {
    api_server: Arc<dyn ApiServer>,
    kinds: Vec<ServedKind>,
}

impl GarbageCollector {
    /// Creates a collector for the kinds of `api_server`.
    pub fn new(api_server: Arc<dyn ApiServer>) -> Self {
        Self {
            kinds: api_server.kinds(),
            api_server,
        }
    }

    /// Registers the collector and its graph.
    pub fn register(self, manager: &mut Manager) {
        let deletable = self.kinds.iter().filter(|kind| kind.is_deletable);
        // Events expire on their own after a short time.
        let kinds: Vec<KindName> = deletable
            .map(|kind| kind.stored_as)
            .filter(|kind| *kind != EVENTS)
            .collect();
        let graph = manager.cache(Graph::new(kinds));
        manager.on_fleet_lease(move |tenure| tenure.run(&graph, self.clone()));
    }
}

#[async_trait]
impl Reconciler for GarbageCollector {
    type Cache = Graph;
    type Key = ObjectKey;
    type Step = Step;

    const NAME: &'static str = "garbage_collector";
    // The resync detects deleted owners of kinds that are not watched.
    const RESYNC_INTERVAL: Duration = Duration::from_secs(600);

    fn affected_keys(&self, _graph: &Graph, affected: &ObjectKey) -> Vec<ObjectKey> {
        vec![affected.clone()]
    }

    fn keys(&self, graph: &Graph) -> Vec<ObjectKey> {
        graph.all().cloned().collect()
    }

    fn plan(&self, graph: &Graph, key: &ObjectKey, now: Timestamp) -> Plan<Step> {
        let Some(info) = graph.node_info(key) else {
            return Plan::converged();
        };
        if !info.has_all_dependents {
            return Plan::requeue(now.plus(GRAPH_LAG_DELAY));
        }

        let step = |action| Step {
            key: key.clone(),
            uid: info.uid.clone(),
            state: info.state,
            action,
        };
        let mut plan = Plan::converged();
        if info.awaits_contents {
            plan = plan.then("the project is being deleted", step(Action::DeleteContents));
        }

        match info.state {
            DeletionState::Live => {
                let locate = |reference: &OwnerReference| locate_owner(&self.kinds, &key.namespace, reference).ok();
                let Some(known) = graph.owners(key, locate) else {
                    return Plan::requeue(now.plus(GRAPH_LAG_DELAY));
                };
                if known.iter().all(|(_, state)| *state == Some(OwnerState::Present)) {
                    return plan;
                }

                let action = Action::CheckOwners {
                    known,
                    has_dependents: info.has_dependents,
                    in_cycle: info.in_cycle,
                };
                plan.then("an owner is gone or is being deleted", step(action))
            }
            DeletionState::OrphaningDependents => {
                let action = Action::Orphan(info.dependents.clone());
                plan.then("the deletion orphans the dependents", step(action))
            }
            DeletionState::WaitingForDependents if !info.is_blocked => {
                plan.then("no dependent blocks the deletion", step(Action::FinishForeground))
            }
            DeletionState::WaitingForDependents | DeletionState::Terminating => plan,
        }
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        steps::execute(ctx, self.api_server.as_ref(), &self.kinds, step).await
    }

    fn on_give_up(&self, graph: &Graph, key: &ObjectKey, _now: Timestamp, failure: &str) -> Plan<Step> {
        let Some(info) = graph.node_info(key).filter(|info| info.awaits_contents) else {
            return Plan::converged();
        };
        let step = Step {
            key: key.clone(),
            uid: info.uid,
            state: info.state,
            action: Action::Report(Notice::warning("DeletionBlocked", failure)),
        };
        Plan::one("the project cannot be emptied", step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NoApiServer, START};
    use hanse_api::kinds::{FINALIZER_CONTENTS, PROJECTS, TEAMS};
    use hanse_controller::{Cache, Delta, ObjectRef};
    use serde_json::json;

    #[test]
    fn foreground_deletion_finishes_only_after_the_graph_has_caught_up() {
        let collector = GarbageCollector::new(Arc::new(NoApiServer));
        let mut graph = Graph::new(vec![TEAMS]);
        let metadata = json!({ "uid": "u", "deletionTimestamp": "now", "finalizers": ["foregroundDeletion"] });
        let value = json!({ "metadata": metadata }).to_string();
        let owner = Delta::put(TEAMS, ObjectRef::cluster_scoped("owner"), value, 7);
        let key = graph.apply(&owner).remove(0);
        graph.on_synced(6);
        let plan = collector.plan(&graph, &key, START);
        assert!(plan.steps.is_empty() && plan.requeue_at.is_some());
        graph.on_synced(7);
        let plan = collector.plan(&graph, &key, START);
        assert!(matches!(plan.steps[0].step.action, Action::FinishForeground));
    }

    #[test]
    fn owners_that_the_graph_has_are_not_read() {
        let mut collector = GarbageCollector::new(Arc::new(NoApiServer));
        collector.kinds.push(ServedKind {
            names: TEAMS,
            stored_as: TEAMS,
            is_deletable: true,
        });
        let team = |name: &str, owners: &[(&str, &str)], revision| {
            let reference = |(name, uid): &(&str, &str)| json!({ "apiVersion": TEAMS.api_version(), "kind": TEAMS.kind, "name": name, "uid": uid });
            let owners = Vec::from_iter(owners.iter().map(reference));
            let value = json!({ "metadata": { "uid": name, "ownerReferences": owners } });
            Delta::put(TEAMS, ObjectRef::cluster_scoped(name), value.to_string(), revision)
        };
        let mut graph = Graph::new(vec![TEAMS]);
        graph.apply(&team("owner", &[], 1));
        let key = graph.apply(&team("dependent", &[("owner", "owner")], 2)).remove(0);
        let plan = collector.plan(&graph, &key, START);
        assert!(plan.steps.is_empty() && plan.requeue_at.is_none());

        // The owner may have been created again, so another UID counts only after the graph has caught up.
        let owners = [("owner", "owner"), ("owner", "other"), ("missing", "missing")];
        graph.apply(&team("dependent", &owners, 3));
        let plan = collector.plan(&graph, &key, START);
        assert!(plan.steps.is_empty() && plan.requeue_at.is_some());

        graph.on_synced(3);
        graph.apply(&team("dependent", &owners, 4));
        let plan = collector.plan(&graph, &key, START);
        let Action::CheckOwners { known, .. } = &plan.steps[0].step.action else {
            panic!("{plan:?}");
        };
        let states = Vec::from_iter(known.iter().map(|(_, state)| *state));
        assert_eq!(states, [Some(OwnerState::Present), Some(OwnerState::Absent), None]);
    }

    #[test]
    fn project_that_cannot_be_emptied_gets_an_event_with_the_cause() {
        let mut graph = Graph::new(vec![PROJECTS]);
        let metadata = json!({ "uid": "u", "deletionTimestamp": "now", "finalizers": [FINALIZER_CONTENTS] });
        let name = ObjectRef::cluster_scoped("a");
        let value = json!({ "metadata": metadata });
        let key = graph.apply(&Delta::put(PROJECTS, name, value.to_string(), 7)).remove(0);
        let plan = GarbageCollector::new(Arc::new(NoApiServer)).on_give_up(&graph, &key, START, "cause");
        assert!(matches!(&plan.steps[0].step.action, Action::Report(notice) if notice.message == "cause"));
    }
}
