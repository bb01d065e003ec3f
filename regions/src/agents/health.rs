//! The `agent_health` controller: reports which connected clusters are reachable, and which server coordinates the
//! region.
//!
//! **Flow.** A cluster's status follows from whether this server hears its agent. A disconnected or silent agent
//! counts as lost after a grace period, and a revoked agent immediately. The region's status names the coordinator and
//! any offline agents. What a revoked agent has reported is deleted. An event records each connection and loss,
//! and the start and end of a drain.
//!
//! **Guarantees.** Neither the steady state nor a short disconnect, such as an agent restart or a network path change,
//! causes a write.
//!
//! **Assumptions.** Each agent keeps a session with every region. A region's coordinator therefore has a session with
//! each of the region's agents, even after a takeover.
//!
//! **Caveats.** The grace period uses this server's wall clock. A clock jump makes one disconnect count too early or
//! too late.

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::event::Notice;
use hanse_api::fleet::replacement::replace_command;
use hanse_api::fleet::{Cluster, ClusterStatus, Region};
use hanse_api::kinds::OBSERVATIONS;
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_base::fault_injection::{Bug, planted};
use hanse_controller::{
    CachedObject, ObjectRef, Plan, QueueKey, Reconciler, Scope, StepCtx, StepError, StepOutcome, key_of,
};
use hanse_state::objects::Op;

use crate::cache::{Change, ManagementCache};

/// Time that an agent may be without a session before its cluster counts as offline.
pub const OFFLINE_GRACE: Duration = Duration::from_secs(10);
/// Maximum number of offline agents that the status of a region names.
const MAX_NAMED_AGENTS: usize = 10;
/// Cluster condition: the agent is connected.
pub const AGENT_CONNECTED: &str = "AgentConnected";
/// Reason of that condition when the agent was revoked.
pub const AGENT_REVOKED: &str = "AgentRevoked";
/// Region condition: a server coordinates the region.
pub const COORDINATED: &str = "Coordinated";
/// Region condition: all agents of the region are connected.
pub const AGENTS_CONNECTED: &str = "AgentsConnected";
/// Region condition, present only while `spec.drain` is set.
pub const DRAINING: &str = "Draining";
/// Message of that condition.
const DRAIN_MESSAGE: &str = "leaders, coordinators and tenant clusters move to other regions, and none is placed here";

/// Reconciler for the status of one scope's clusters and region.
#[derive(Debug)]
pub struct AgentHealth {
    /// Scope whose clusters are reconciled.
    pub scope: Scope,
    /// Name of this server.
    pub server: String,
    /// Fencing token of the scope's lease.
    pub token: i64,
}

/// Work queue key: the object whose status is reconciled.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthKey {
    /// A connected cluster.
    Cluster(String),
    /// A region.
    Region(String),
}

impl QueueKey for HealthKey {
    fn holder(&self) -> String {
        self.to_string()
    }
}

impl fmt::Display for HealthKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(name) => write!(f, "cluster {name}"),
            Self::Region(name) => write!(f, "region {name}"),
        }
    }
}

/// A step of the `agent_health` controller.
#[derive(Debug)]
pub enum Step {
    /// Writes a cluster's status, given the revision that the plan is based on.
    Cluster(Box<Cluster>, i64),
    /// Writes a region's status, given the revision that the plan is based on.
    Region(Box<Region>, i64),
    /// Deletes the observation of a removed cluster or a revoked agent, given its revision.
    DeleteObservation(String, i64),
}

#[async_trait]
impl Reconciler for AgentHealth {
    type Cache = ManagementCache;
    type Key = HealthKey;
    type Step = Step;

    const NAME: &'static str = "agent_health";
    const CONCURRENCY: usize = 32;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<HealthKey> {
        let region = || self.scope.region().map(|r| HealthKey::Region(r.to_owned()));
        match change {
            Change::Cluster(cluster) | Change::SessionState(cluster) => {
                let mut keys = Vec::new();
                if cache.scope_of_cluster(cluster) == self.scope {
                    keys.push(HealthKey::Cluster(cluster.clone()));
                }
                keys.extend(region());
                keys
            }
            Change::Observation(cluster) if cache.scope_of_cluster(cluster) == self.scope => {
                vec![HealthKey::Cluster(cluster.clone())]
            }
            Change::Region(_) | Change::Policy(_) => self.keys(cache),
            Change::Server(_) | Change::RegionStatus(_) => region().into_iter().collect(),
            Change::Project(_)
            | Change::Template { .. }
            | Change::Tenant(_)
            | Change::Store(..)
            | Change::Intent(_)
            | Change::Lease(_)
            | Change::Role(_)
            | Change::StoreGroups
            | Change::Versions
            | Change::Space { .. }
            | Change::SpaceTemplate(_)
            | Change::App(_)
            | Change::Observation(_) => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<HealthKey> {
        let clusters = self.clusters(cache).map(|c| HealthKey::Cluster(c.to_owned()));
        let orphaned = cache.observations.iter().map(|(a, _)| a.name.as_str());
        let orphaned = orphaned.filter(|c| cache.clusters.get_by_name(c).is_none() && self.scope == Scope::Fleet);
        let clusters = clusters.chain(orphaned.map(|c| HealthKey::Cluster(c.to_owned())));
        clusters
            .chain(self.scope.region().map(|r| HealthKey::Region(r.to_owned())))
            .collect()
    }

    fn scanned_objects(&self, cache: &ManagementCache, key: &HealthKey) -> usize {
        match key {
            HealthKey::Cluster(_) => 0,
            HealthKey::Region(_) => cache.clusters.iter().count(),
        }
    }

    fn plan(&self, cache: &ManagementCache, key: &HealthKey, now: Timestamp) -> Plan<Step> {
        match key {
            HealthKey::Cluster(name) if cache.scope_of_cluster(name) == self.scope => {
                match cache.clusters.get_by_name(name) {
                    Some(cluster) => {
                        plan_revoked_observation(cache, name).unwrap_or_else(|| plan_cluster(cache, cluster, now))
                    }
                    None => plan_orphaned_observation(cache, name),
                }
            }
            HealthKey::Region(name) if self.scope.region() == Some(name) => cache
                .regions
                .get_by_name(name)
                .map_or(Plan::converged(), |region| self.plan_region(cache, region, now)),
            HealthKey::Cluster(_) | HealthKey::Region(_) => Plan::converged(),
        }
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::DeleteObservation(cluster, revision) => {
                let key = ObjectRef::cluster_scoped(cluster).key(OBSERVATIONS);
                let expected = *revision;
                ctx.commit(vec![Op::Delete { key, expected }]).await
            }
            Step::Cluster(cluster, revision) => {
                // If the stored revision differs, the commit fails anyway.
                let before = ctx.objects.api::<Cluster>().local().get_opt(cluster.name()).await?;
                let event = before.and_then(|before| connection_event(&before.status, &cluster.status));
                let ops = ctx.update_ops(key_of(cluster), cluster, *revision, event.as_slice());
                ctx.commit(ops.await?).await
            }
            Step::Region(region, revision) => {
                let before = ctx.objects.api::<Region>().local().get_opt(region.name()).await?;
                let event = before.and_then(|before| drain_event(&before));
                let ops = ctx.update_ops(key_of(region), region, *revision, event.as_slice());
                ctx.commit(ops.await?).await
            }
        }
    }
}

impl AgentHealth {
    fn clusters<'a>(&'a self, cache: &'a ManagementCache) -> impl Iterator<Item = &'a str> {
        cache
            .clusters
            .iter()
            .map(|(a, _)| a.name.as_str())
            .filter(|name| cache.scope_of_cluster(name) == self.scope)
    }

    /// Returns the condition that says why this server coordinates `region`.
    fn coordination(&self, cache: &ManagementCache, region: &Region) -> Condition {
        let name = &region.metadata.name;
        match cache.region_of_server(&self.server) {
            Some(home) if home != name && region.spec.drain => {
                let message = format!(
                    "server {} of region {home} took over, because {name} is drained",
                    self.server
                );
                Condition::yes(COORDINATED, "Drained", message)
            }
            Some(home) if home != name => {
                let message = format!(
                    "server {} of region {home} took over, because no server of {name} renewed the lease",
                    self.server
                );
                Condition::yes(COORDINATED, "TakenOver", message)
            }
            Some(_) | None => Condition::yes(
                COORDINATED,
                "LocalServer",
                format!("server {} coordinates this region", self.server),
            ),
        }
    }

    fn plan_region(&self, cache: &ManagementCache, region: &CachedObject<Region>, now: Timestamp) -> Plan<Step> {
        let mut changed = region.object.as_ref().clone();
        changed.status.coordinator.clone_from(&self.server);
        changed.status.coordinator_epoch = self.token;

        let generation = changed.metadata.generation;
        let conditions = &mut changed.status.conditions;
        conditions.set(self.coordination(cache, &region.object), generation, now);
        conditions.set(self.agents_connected(cache), generation, now);
        if changed.spec.drain {
            let draining = Condition::yes(DRAINING, "DrainRequested", DRAIN_MESSAGE);
            conditions.set(draining, generation, now);
        } else {
            conditions.unset(DRAINING);
        }

        if changed.status == region.object.status {
            return Plan::converged();
        }
        Plan::one(
            "the region's status has changed",
            Step::Region(Box::new(changed), region.revision),
        )
    }

    /// Returns the condition that says whether all agents of the region are connected.
    fn agents_connected(&self, cache: &ManagementCache) -> Condition {
        if self.clusters(cache).next().is_none() {
            return Condition::unknown(AGENTS_CONNECTED, "NoClusters", "this region has no connected clusters");
        }

        let is_online = |name: &str| {
            cache
                .clusters
                .get_by_name(name)
                .is_some_and(|cluster| cluster.object.status.online)
        };
        let offline: Vec<&str> = self.clusters(cache).filter(|name| !is_online(name)).collect();
        if offline.is_empty() {
            let message = "every agent of this region is connected";
            return Condition::yes(AGENTS_CONNECTED, "AllConnected", message);
        }

        // A count would make every agent that returns cause a write.
        let (named, others) = offline.split_at(offline.len().min(MAX_NAMED_AGENTS));
        let named = named.join(", ");
        let others = if others.is_empty() { "" } else { " and others" };
        let message = format!("not connected: {named}{others}; start them or restore their network");
        Condition::no(AGENTS_CONNECTED, "AgentsOffline", message)
    }
}

/// Returns the grace period. A failover waits for the cluster's status, so a policy with a shorter wait shortens it.
fn offline_grace(cache: &ManagementCache) -> Duration {
    let policies = cache.policies.iter();
    let waits = policies.filter_map(|(_, policy)| policy.object.spec.failover.after_seconds);
    waits.fold(OFFLINE_GRACE, |grace, wait| grace.min(Duration::from_secs(wait.into())))
}

fn plan_cluster(cache: &ManagementCache, cluster: &CachedObject<Cluster>, now: Timestamp) -> Plan<Step> {
    let name = &cluster.object.metadata.name;
    let presence = cache.session_state(name);
    // If no agent has ever connected, nothing was revoked from the user's point of view, and the remedy is the same.
    let revoked = cache.is_revoked(name) && !cluster.object.status.phase.is_empty();
    let connected = presence.connected && !revoked;
    let lost_at = presence.since.plus(offline_grace(cache));
    if !connected && !revoked && now < lost_at {
        return Plan::requeue(lost_at);
    }

    let mut changed = cluster.object.as_ref().clone();
    let generation = changed.metadata.generation;
    let status = &mut changed.status;
    let observed = if revoked {
        Condition::no(
            AGENT_CONNECTED,
            AGENT_REVOKED,
            revoked_message(name, &cluster.object.spec.region),
        )
    } else {
        connection_condition(name, connected, status)
    };
    let stays_offline = planted(Bug::NoConvergence) && !status.online && !status.phase.is_empty();
    status.online = connected && !stays_offline;

    if let Some(observation) = cache.observations.get_by_name(name) {
        let reported = &observation.object.spec;
        status.agent_version.clone_from(&reported.version);
        status.runtime = reported.runtime;
        status.pod.clone_from(&reported.pod);
        status.default_chart_version.clone_from(&reported.default_chart_version);
        status.kubernetes_downloads.clone_from(&reported.kubernetes_downloads);
        status.kubernetes_versions.clone_from(&reported.kubernetes_versions);
        status
            .default_kubernetes_version
            .clone_from(&reported.default_kubernetes_version);
    }

    if connected {
        "Initialized".clone_into(&mut status.phase);
        status.reason.clear();
        status.message.clear();
    } else {
        if !status.phase.is_empty() {
            "Failed".clone_into(&mut status.phase);
        }
        observed.reason.clone_into(&mut status.reason);
        status.message.clone_from(&observed.message);
    }
    status.conditions.set(observed, generation, now);

    if changed.status == cluster.object.status {
        return Plan::converged();
    }
    let reason = match (connected, revoked) {
        (true, _) => "its agent is connected",
        (false, true) => "its agent was revoked",
        (false, false) => "its agent is disconnected",
    };
    Plan::one(reason, Step::Cluster(Box::new(changed), cluster.revision))
}

/// Returns the event for a status change, if the agent has connected or was lost.
fn connection_event(before: &ClusterStatus, after: &ClusterStatus) -> Option<Notice> {
    let (reason, message) = match (before.online, after.online) {
        (false, true) => (AGENT_CONNECTED, "the agent is connected"),
        (true, false) if after.reason == AGENT_REVOKED => (AGENT_REVOKED, after.message.as_str()),
        (true, false) => ("AgentOffline", after.message.as_str()),
        (true, true) | (false, false) => return None,
    };
    Some(Notice::new(!after.online, reason, message))
}

/// Returns the event for a region whose status does not yet reflect the start or the end of a drain.
fn drain_event(region: &Region) -> Option<Notice> {
    let is_reported = region.status.conditions.find(DRAINING).is_some();
    let (reason, message) = match (is_reported, region.spec.drain) {
        (false, true) => ("DrainStarted", DRAIN_MESSAGE),
        (true, false) => (
            "DrainEnded",
            "the region accepts leaders, coordinators and tenant clusters again",
        ),
        (true, true) | (false, false) => return None,
    };
    Some(Notice::normal(reason, message))
}

/// Returns the status message of a cluster whose agent was revoked.
fn revoked_message(cluster: &str, region: &str) -> String {
    format!(
        "the agent of cluster {cluster} was revoked; if its machine is gone, remove it with `{}`, or else create a \
         token for a new enrolment with `hanse agent token create --cluster {cluster}`",
        replace_command(region)
    )
}

/// Plans the deletion of an observation that a revoked agent may have written.
fn plan_revoked_observation(cache: &ManagementCache, cluster: &str) -> Option<Plan<Step>> {
    let observation = cache.observations.get_by_name(cluster)?;
    // A new agent may already have enrolled. Revisions cannot tell, because a regional registry has its own.
    let is_revoked = cache.is_revoked(cluster) || observation.object.spec.revocations < cache.revocations(cluster);
    let step = Step::DeleteObservation(cluster.to_owned(), observation.revision);
    is_revoked.then(|| Plan::one("its agent was revoked", step))
}

fn plan_orphaned_observation(cache: &ManagementCache, cluster: &str) -> Plan<Step> {
    let unreadable = cache.clusters.is_unreadable(&ObjectRef::cluster_scoped(cluster));
    match cache.observations.get_by_name(cluster).filter(|_| !unreadable) {
        Some(old) => Plan::one(
            "its cluster was deleted",
            Step::DeleteObservation(cluster.to_owned(), old.revision),
        ),
        None => Plan::converged(),
    }
}

fn connection_condition(name: &str, connected: bool, before: &ClusterStatus) -> Condition {
    if connected {
        return Condition::yes(AGENT_CONNECTED, "Connected", "the agent is connected");
    }
    if before.phase.is_empty() {
        let message = format!("no agent of cluster {name} has connected yet; enrol one and start it");
        return Condition::no(AGENT_CONNECTED, "NoAgentYet", message);
    }
    let message = format!("the agent of cluster {name} is not connected; start it or restore its network");
    Condition::no(AGENT_CONNECTED, "AgentOffline", message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START};
    use hanse_api::fleet::agent_key;
    use hanse_api::kinds::AGENT_KEYS;
    use hanse_api::kinds::CLUSTERS;
    use hanse_api::kinds::REGIONS;
    use std::collections::BTreeSet;

    fn health(region: &str, server: &str) -> AgentHealth {
        AgentHealth {
            scope: Scope::Region(region.into()),
            server: server.into(),
            token: 42,
        }
    }

    fn cluster_status(fixture: &Fixture, now: Timestamp) -> Result<ClusterStatus, Option<Timestamp>> {
        let plan = health("eu", "eu-1").plan(&fixture.cache, &HealthKey::Cluster("eu".into()), now);
        match plan.steps.into_iter().next().map(|p| p.step) {
            Some(Step::Cluster(cluster, _)) => Ok(cluster.status.clone()),
            Some(other) => panic!("{other:?}"),
            None => Err(plan.requeue_at),
        }
    }

    #[test]
    fn lost_agent_is_offline_after_grace_and_online_on_reconnect() {
        let mut fixture = Fixture::new();
        assert_eq!(
            cluster_status(&fixture, START),
            Err(Some(START.plus(OFFLINE_GRACE))),
            "no status is written during the startup grace period"
        );
        let offline = cluster_status(&fixture, START.plus(OFFLINE_GRACE)).unwrap();
        assert_eq!(
            (offline.online, offline.phase.as_str(), offline.reason.as_str()),
            (false, "Failed", "AgentOffline")
        );
        let later = START.plus(OFFLINE_GRACE * 2);
        fixture.cache.set_sessions(&BTreeSet::from(["eu".to_owned()]), later);
        let back = cluster_status(&fixture, later).unwrap();
        assert_eq!(
            (back.online, back.phase.as_str(), back.reason.as_str()),
            (true, "Initialized", "")
        );
        fixture.cluster_with("eu", "eu", |_, status| *status = back);
        assert_eq!(cluster_status(&fixture, later), Err(None), "the status is written once");
        fixture.cache.set_sessions(&BTreeSet::new(), later);
        assert_eq!(cluster_status(&fixture, later), Err(Some(later.plus(OFFLINE_GRACE))));
    }

    #[test]
    fn revoked_agent_is_offline_immediately_with_a_remedy() {
        let mut fixture = Fixture::new();
        let set_agent_key = |fixture: &mut Fixture, key: Option<&str>| {
            let object = agent_key(None, 0, "eu", key.map(str::to_owned), START);
            fixture.put(AGENT_KEYS, &ObjectRef::cluster_scoped("eu"), &object);
        };
        // The session may outlast the revocation briefly.
        fixture.cache.set_sessions(&BTreeSet::from(["eu".to_owned()]), START);
        set_agent_key(&mut fixture, Some("a"));
        assert!(cluster_status(&fixture, START).unwrap().online);
        set_agent_key(&mut fixture, None);
        let revoked = cluster_status(&fixture, START).unwrap();
        assert_eq!((revoked.online, revoked.reason.as_str()), (false, AGENT_REVOKED));
        assert!(
            revoked.message.contains("hanse agent token create --cluster eu"),
            "{}",
            revoked.message
        );
        assert!(
            revoked.message.contains("`hanse region replace "),
            "{}",
            revoked.message
        );
        fixture.cluster_with("eu", "eu", |_, status| *status = revoked);
        assert_eq!(cluster_status(&fixture, START), Err(None), "the status is written once");
        set_agent_key(&mut fixture, Some("b"));
        assert!(cluster_status(&fixture, START).unwrap().online);
        let mut fixture = Fixture::new();
        fixture.cluster_with("eu", "eu", |_, _| {});
        set_agent_key(&mut fixture, None);
        assert_eq!(
            cluster_status(&fixture, START.plus(OFFLINE_GRACE)).unwrap().reason,
            "NoAgentYet"
        );
    }

    #[test]
    fn cluster_without_an_agent_has_a_remedy() {
        let mut fixture = Fixture::new();
        fixture.cluster_with("eu", "eu", |_, _| {});
        let status = cluster_status(&fixture, START.plus(OFFLINE_GRACE)).unwrap();
        assert_eq!((status.phase.as_str(), status.reason.as_str()), ("", "NoAgentYet"));
        assert!(status.message.contains("enrol one"), "{}", status.message);
    }

    #[test]
    fn region_status_names_its_coordinator_and_any_takeover() {
        let mut fixture = Fixture::new();
        for (server, reason) in [("eu-1", "LocalServer"), ("us-1", "TakenOver")] {
            let plan = health("eu", server).plan(&fixture.cache, &HealthKey::Region("eu".into()), START);
            let Some(Step::Region(region, _)) = plan.steps.into_iter().next().map(|p| p.step) else {
                panic!()
            };
            assert_eq!(
                (region.status.coordinator.as_str(), region.status.coordinator_epoch),
                (server, 42)
            );
            assert_eq!(region.status.conditions[0].reason, reason);
            fixture.put(REGIONS, &ObjectRef::cluster_scoped("eu"), region.as_ref());
            assert!(
                health("eu", server)
                    .plan(&fixture.cache, &HealthKey::Region("eu".into()), START)
                    .steps
                    .is_empty()
            );
        }
    }

    #[test]
    fn fleet_deletes_the_observation_of_a_removed_cluster() {
        let mut fixture = Fixture::new();
        fixture.observed("eu", 1, &[]);
        let fleet = AgentHealth {
            scope: Scope::Fleet,
            server: "eu-1".into(),
            token: 1,
        };
        assert!(fleet.keys(&fixture.cache).is_empty());
        fixture.delete(CLUSTERS, &ObjectRef::cluster_scoped("eu"));
        let keys = fleet.keys(&fixture.cache);
        assert_eq!(keys, [HealthKey::Cluster("eu".into())]);
        let plan = fleet.plan(&fixture.cache, &keys[0], START);
        assert!(matches!(&plan.steps[..], [p] if matches!(p.step, Step::DeleteObservation(..))));
    }

    #[test]
    fn revocation_clears_the_observation() {
        use hanse_api::fleet::agent_key;
        use hanse_api::kinds::AGENT_KEYS;
        let health = AgentHealth {
            scope: Scope::Region("eu".into()),
            server: "eu-1".into(),
            token: 1,
        };
        let clears = |fixture: &Fixture| {
            let plan = health.plan(&fixture.cache, &HealthKey::Cluster("eu".into()), START);
            matches!(&plan.steps[..], [planned] if matches!(planned.step, Step::DeleteObservation(..)))
        };
        let mut fixture = Fixture::new();
        let name = ObjectRef::cluster_scoped("eu");
        let first = agent_key(None, 0, "eu", Some("a".into()), START);
        let revision = fixture.put(AGENT_KEYS, &name, &first);
        assert!(!clears(fixture.observed("eu", 1, &[])));
        let revoked = agent_key(Some(first), revision, "eu", None, START);
        let revision = fixture.put(AGENT_KEYS, &name, &revoked);
        assert!(clears(&fixture));
        // In a regional registry, the key is a copy, and has a revision of the management group.
        let second = agent_key(Some(revoked), revision + 1000, "eu", Some("b".into()), START);
        fixture.put(AGENT_KEYS, &name, &second);
        assert!(clears(&fixture), "the observation is from before the revocation");

        let mut observation = crate::agents::observation::Observation::default();
        observation.metadata.name = "eu".into();
        observation.spec.revocations = 1;
        fixture.put(OBSERVATIONS, &name, &observation);
        assert!(!clears(&fixture));
    }

    #[test]
    fn status_has_the_reported_agent_version() {
        let mut fixture = Fixture::new();
        fixture.cache.set_sessions(&BTreeSet::from(["eu".to_owned()]), START);
        let mut observation = crate::agents::observation::Observation::default();
        observation.metadata.name = "eu".into();
        observation.spec.version = "1.2.3".into();
        fixture.put(OBSERVATIONS, &ObjectRef::cluster_scoped("eu"), &observation);
        assert_eq!(cluster_status(&fixture, START).unwrap().agent_version, "1.2.3");
    }

    #[test]
    fn only_a_change_of_the_connection_is_an_event() {
        let status = |online: bool, reason: &str| ClusterStatus {
            online,
            reason: reason.to_owned(),
            ..ClusterStatus::default()
        };
        for (was_online, after, expected) in [
            (false, status(true, ""), Some((AGENT_CONNECTED, false))),
            (true, status(false, "AgentOffline"), Some(("AgentOffline", true))),
            (true, status(false, AGENT_REVOKED), Some((AGENT_REVOKED, true))),
            (true, status(true, ""), None),
            (false, status(false, "NoAgentYet"), None),
        ] {
            let event = connection_event(&status(was_online, ""), &after);
            assert_eq!(
                event.as_ref().map(|e| (&*e.reason, e.event_type.as_str() == "Warning")),
                expected
            );
        }
    }
}
