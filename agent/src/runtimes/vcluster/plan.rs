//! The planner: pure functions from what is desired and what is observed to the next step.
//!
//! The worker observes again after each step, so a plan never depends on the outcome of an earlier one.

use crate::runtimes::hosted::observed::{Instance, NamespaceState, Observed, Problem, Workload};
use crate::runtimes::rollout::{Action, ActiveState, Configuration, Observation, Permit, Rollout, Successor};
use hanse_api::Timestamp;
use std::net::IpAddr;
use std::time::Duration;

/// Time for which a new pod must stay ready before it takes over. A vCluster starts its controllers after its API.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(10);

/// A change in the connected cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Ensures the namespace and the Secrets that the release needs.
    Prepare,
    /// Deletes the host copies of ConfigMaps and Secrets, and then prepares.
    Resync,
    /// Installs or upgrades the release: with the candidate if there is one, and else with the active configuration.
    Apply,
    /// Sets whether a rollout keeps the old pod after the new one is ready.
    Hold(Workload, bool),
    DeletePod(Instance),
    ScaleDown(Workload),
    ScaleUp(Workload),
    DeleteSyncedPods,
    Uninstall,
    DeleteNamespace,
    /// Gives up an adopted namespace.
    Release,
}

/// The next step for a tenant that should run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Change(Change),
    /// Sends the tenant's requests to a pod of the active configuration.
    Serve(Instance, IpAddr),
    /// Starts to probe a pod that should take over.
    Probe(Instance, IpAddr),
    Rollout(Action),
}

/// The next step for a tenant that should sleep or be removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Change(Change),
    Wait,
    Done,
}

/// A pod that the agent probes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probed<'a> {
    pub(super) fingerprint: &'a str,
    pub(super) is_healthy: bool,
    /// Monotonic time since which the agent has seen it ready.
    pub(super) since: Duration,
}

/// What the worker knows about a tenant that should run. Configurations are given by their fingerprints.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress<'a> {
    pub(super) active: &'a str,
    pub(super) candidate: Option<&'a str>,
    /// The configuration of the last helm run, if that run succeeded.
    pub(super) applied: Option<&'a str>,
    /// The configuration to which the leader sends requests.
    pub(super) served: Option<&'a str>,
    /// True if the Secrets of the release were checked recently.
    pub(super) is_prepared: bool,
    /// True if those Secrets are from another host epoch. The tenant's data may have been restored since.
    pub(super) is_from_other_epoch: bool,
    pub(super) serving: Option<Probed<'a>>,
    pub(super) spare: Option<Probed<'a>>,
    /// True while the previous pod finishes its requests.
    pub(super) is_draining: bool,
    /// True if the target configuration cannot be applied, or has not become ready in time.
    pub(super) is_stuck: bool,
    /// The reason why the target configuration is not ready.
    pub(super) obstacle: &'a str,
    /// Monotonic time of the observation.
    pub(super) observed_at: Duration,
}

impl<'a> Progress<'a> {
    /// Returns the configuration that the release should have.
    fn target(&self) -> &'a str {
        self.candidate.unwrap_or(self.active)
    }

    /// Returns the spare, if it passes the agent's checks and its helm run has succeeded.
    fn successor(&self) -> Option<Probed<'a>> {
        self.spare
            .filter(|pod| pod.is_healthy && self.applied == Some(pod.fingerprint))
    }
}

/// Plans for a tenant that should run, and whose namespace is missing or usable.
pub(super) fn run<C: Configuration, T>(
    rollout: &mut Rollout<C>,
    permit: &mut Permit<T>,
    progress: &Progress<'_>,
    observed: &Observed,
    now: Timestamp,
) -> Step {
    // Routing comes first, so that a change that keeps failing does not make a running tenant unreachable.
    if let Some(step) = route(progress, observed) {
        return step;
    }

    match rollout.advance(permit, &observe(progress, observed), now) {
        Action::Wait => change(progress, observed).map_or(Step::Rollout(Action::Wait), Step::Change),
        action => Step::Rollout(action),
    }
}

/// Returns the release as its rollout sees it.
fn observe(progress: &Progress<'_>, observed: &Observed) -> Observation {
    let problem = observed.problem(progress.target());
    let is_failing = progress.is_stuck
        || problem.is_some_and(|problem| !matches!(problem, Problem::Waiting(_) | Problem::Unschedulable(_)));
    let active = if progress.serving.is_some_and(|pod| pod.is_healthy) {
        ActiveState::Serving
    } else if is_failing {
        ActiveState::Failing
    } else {
        ActiveState::Starting
    };

    Observation {
        at: progress.observed_at,
        active,
        has_capacity: !progress.is_draining,
        successor: progress.successor().map(|pod| Successor {
            ready_since: pod.since,
            settle_time: SETTLE_TIME,
            has_controllers: true,
        }),
        candidate_failure: is_failing.then(|| progress.obstacle.to_owned()),
    }
}

/// Plans for a replica of the agent that does not lead. It probes a candidate, but leaves the verdict to the leader.
pub(super) fn follow(progress: &Progress<'_>, observed: &Observed) -> Step {
    if let Some(step) = route(progress, observed) {
        return step;
    }

    // A follower may have begun to probe later than the leader, so it does not wait for the pod to settle.
    if progress.candidate.is_none() && progress.successor().is_some() {
        return Step::Rollout(Action::Switch);
    }

    // New keys, or a new version of the agent, change the active fingerprint before any pod has it.
    let served = observed
        .ready()
        .find(|(pod, _)| progress.served == Some(pod.fingerprint.as_str()));
    match served.filter(|_| progress.serving.is_none()) {
        Some((pod, address)) => Step::Serve(pod.clone(), address),
        None => Step::Rollout(Action::Wait),
    }
}

fn route(progress: &Progress<'_>, observed: &Observed) -> Option<Step> {
    let ready = |fingerprint: &str| observed.ready().find(|(pod, _)| pod.fingerprint == fingerprint);
    match (progress.serving, ready(progress.active)) {
        (None, Some((pod, address))) => return Some(Step::Serve(pod.clone(), address)),
        (Some(serving), _) if serving.fingerprint == progress.target() => return None,
        _ => {}
    }
    match progress.spare {
        Some(_) => None,
        None => ready(progress.target()).map(|(pod, address)| Step::Probe(pod.clone(), address)),
    }
}

fn change(progress: &Progress<'_>, observed: &Observed) -> Option<Change> {
    let Some(workload) = observed.control_plane() else {
        return Some(Change::Apply);
    };

    // A running pod would load the new certificate from its volume, and act on its old caches.
    if progress.is_from_other_epoch {
        return match workload.replicas {
            0 => observed.pods.is_empty().then_some(Change::Resync),
            _ => Some(Change::ScaleDown(workload.clone())),
        };
    }

    if !progress.is_prepared || observed.namespace == NamespaceState::Unprotected {
        return Some(Change::Prepare);
    }
    if let Some(asleep) = observed.workloads.iter().find(|found| found.awake_replicas.is_some()) {
        return Some(Change::ScaleUp(asleep.clone()));
    }

    // New keys replace the pod without a candidate.
    let is_replaced = progress.serving.is_some_and(|pod| pod.fingerprint != progress.target());
    let needs_hold = !workload.is_stateful && (progress.candidate.is_some() || is_replaced || progress.is_draining);
    if needs_hold && !workload.is_held {
        return Some(Change::Hold(workload.clone(), true));
    }

    let target = progress.target();
    if progress.applied != Some(target) || workload.fingerprint.as_deref() != Some(target) {
        return Some(Change::Apply);
    }
    if workload.is_held && !needs_hold {
        return Some(Change::Hold(workload.clone(), false));
    }

    // A StatefulSet may not replace a pod that never became ready (kubernetes/kubernetes#67250).
    let mut unready = observed
        .pods
        .iter()
        .filter(|pod| pod.ready_address.is_none() && !pod.is_terminating);
    let stale = unready.find(|pod| workload.is_stateful && pod.instance.fingerprint != target)?;
    Some(Change::DeletePod(stale.instance.clone()))
}

/// Plans for a tenant that should sleep. `has_deleted_pods` is true after [`Change::DeleteSyncedPods`].
pub(super) fn sleep(observed: &Observed, has_deleted_pods: bool) -> Stop {
    if let Some(awake) = observed.workloads.iter().find(|workload| workload.replicas > 0) {
        return Stop::Change(Change::ScaleDown(awake.clone()));
    }
    // A running vCluster would delete the tenant's own pod objects together with their copies.
    match (observed.pods.is_empty(), observed.has_synced_pods) {
        (true, false) => Stop::Done,
        (true, true) if !has_deleted_pods => Stop::Change(Change::DeleteSyncedPods),
        _ => Stop::Wait,
    }
}

/// Plans for a tenant that should be removed. `is_uninstalled` is true after [`Change::Uninstall`].
pub(super) fn remove(observed: &Observed, is_uninstalled: bool) -> Stop {
    match observed.namespace {
        NamespaceState::Missing | NamespaceState::Foreign => Stop::Done,
        NamespaceState::Terminating(_) => Stop::Wait,
        _ if is_uninstalled => Stop::Change(Change::DeleteNamespace),
        _ => Stop::Change(Change::Uninstall),
    }
}

/// Plans for an adopted tenant that should go on running without the agent.
pub(super) fn release(observed: &Observed) -> Stop {
    if !observed.namespace.is_usable() {
        return Stop::Done;
    }

    let asleep = observed.workloads.iter().find(|found| found.awake_replicas.is_some());
    let held = observed.control_plane().filter(|workload| workload.is_held);
    Stop::Change(match (asleep, held) {
        (Some(asleep), _) => Change::ScaleUp(asleep.clone()),
        (None, Some(held)) => Change::Hold(held.clone(), false),
        (None, None) => Change::Release,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtimes::hosted::observed::Pod;
    use crate::runtimes::rollout::tests::{NOW, proven, trying, waiting};
    use std::net::Ipv4Addr;

    const WAIT: Step = Step::Rollout(Action::Wait);
    const START: Step = Step::Rollout(Action::Start);
    const SWITCH: Step = Step::Rollout(Action::Switch);

    /// Plans with the rollout that `progress` describes.
    fn lead(progress: &Progress<'_>, observed: &Observed) -> Step {
        let mut rollout = match progress.candidate {
            Some(_) => trying(),
            None => proven("old"),
        };
        run(&mut rollout, &mut Permit::Used(()), progress, observed, NOW)
    }

    /// Plans with a candidate that has just got its permit.
    fn upgrade(progress: &Progress<'_>, observed: &Observed) -> Step {
        run(&mut waiting(), &mut Permit::Granted(()), progress, observed, NOW)
    }

    fn cluster(template: &str, is_held: bool, ready_pods: &[&str]) -> Observed {
        let pod = |fingerprint: &&str| Pod {
            instance: Instance {
                fingerprint: (*fingerprint).into(),
                ..Instance::default()
            },
            ready_address: Some(Ipv4Addr::LOCALHOST.into()),
            ..Pod::default()
        };
        Observed {
            namespace: NamespaceState::Owned,
            workloads: vec![Workload {
                replicas: 1,
                fingerprint: Some(template.into()),
                is_held,
                ..Workload::default()
            }],
            pods: ready_pods.iter().map(pod).collect(),
            has_synced_pods: true,
            ..Observed::default()
        }
    }

    fn healthy(fingerprint: &str) -> Option<Probed<'_>> {
        Some(Probed {
            fingerprint,
            is_healthy: true,
            since: Duration::ZERO,
        })
    }

    fn steady(active: &str) -> Progress<'_> {
        Progress {
            active,
            applied: Some(active),
            is_prepared: true,
            obstacle: "no image",
            serving: healthy(active),
            ..Progress::default()
        }
    }

    #[test]
    fn upgrade_keeps_the_old_pod_until_it_is_drained() {
        let mut progress = steady("old");
        let before = cluster("old", false, &["old"]);
        assert_eq!(lead(&progress, &before), WAIT);
        assert_eq!(upgrade(&progress, &before), START);
        progress.candidate = Some("new");
        assert!(matches!(lead(&progress, &before), Step::Change(Change::Hold(_, true))));
        assert_eq!(
            lead(&progress, &cluster("old", true, &["old"])),
            Step::Change(Change::Apply)
        );
        progress.applied = Some("new");
        let both = cluster("new", true, &["old", "new"]);
        assert!(matches!(lead(&progress, &both), Step::Probe(pod, _) if pod.fingerprint == "new"));
        progress.spare = healthy("new");
        assert_eq!(lead(&progress, &both), WAIT);
        progress.observed_at = SETTLE_TIME;
        assert_eq!(lead(&progress, &both), SWITCH);
        progress = steady("new");
        assert!(matches!(lead(&progress, &both), Step::Change(Change::Hold(_, false))));
        progress.is_draining = true;
        assert_eq!(upgrade(&progress, &both), WAIT);
        assert_eq!(lead(&progress, &both), WAIT);
    }

    #[test]
    fn no_pod_is_left_when_the_certificate_of_another_epoch_is_written() {
        let mut progress = steady("new");
        let mut observed = cluster("old", false, &["old"]);
        (progress.is_from_other_epoch, progress.is_prepared) = (true, false);
        assert!(matches!(change(&progress, &observed), Some(Change::ScaleDown(_))));
        observed.workloads[0].replicas = 0;
        assert_eq!(change(&progress, &observed), None);
        observed.pods.clear();
        assert_eq!(change(&progress, &observed), Some(Change::Resync));
    }

    #[test]
    fn follower_changes_nothing_and_switches_only_after_the_leader() {
        let mut progress = steady("old");
        let both = cluster("new", true, &["old", "new"]);
        assert_eq!(follow(&progress, &both), WAIT);
        (progress.candidate, progress.applied) = (Some("new"), Some("new"));
        assert!(matches!(follow(&progress, &both), Step::Probe(..)));
        (progress.spare, progress.is_stuck) = (healthy("new"), true);
        assert_eq!(follow(&progress, &both), WAIT);
        (progress.active, progress.candidate) = ("new", None);
        assert_eq!(follow(&progress, &both), SWITCH);
        progress = Progress {
            active: "new keys",
            served: Some("new"),
            ..Progress::default()
        };
        assert!(matches!(follow(&progress, &both), Step::Serve(pod, _) if pod.fingerprint == "new"));
    }

    #[test]
    fn failed_candidate_is_replaced_and_never_serves() {
        let mut progress = steady("old");
        let mut observed = cluster("new", true, &["new"]);
        (progress.candidate, progress.applied, progress.serving) = (Some("new"), Some("new"), None);
        assert!(matches!(lead(&progress, &observed), Step::Probe(..)));
        observed.pods[0].ready_address = None;
        assert_eq!(lead(&progress, &observed), WAIT);
        observed.pods[0].problem = Some(Problem::Fatal(String::new()));
        assert_eq!(
            lead(&progress, &observed),
            Step::Rollout(Action::RollBack("no image".into()))
        );
        progress.candidate = None;
        assert_eq!(
            lead(&progress, &cluster("new", true, &["new"])),
            Step::Change(Change::Apply)
        );
        progress.applied = Some("old");
        observed.workloads = cluster("old", false, &[]).workloads;
        observed.workloads[0].is_stateful = true;
        assert!(matches!(lead(&progress, &observed), Step::Change(Change::DeletePod(_))));
    }

    #[test]
    fn interrupted_helm_run_is_repeated_after_requests_are_routed() {
        let mut progress = steady("old");
        let observed = cluster("old", false, &["old"]);
        progress.applied = None;
        assert_eq!(lead(&progress, &observed), Step::Change(Change::Apply));
        progress.serving = None;
        assert!(matches!(lead(&progress, &observed), Step::Serve(..)));
    }

    #[test]
    fn configuration_that_cannot_be_installed_does_not_block_an_upgrade() {
        let mut progress = Progress::default();
        assert_eq!(upgrade(&progress, &Observed::default()), Step::Change(Change::Apply));
        progress.is_stuck = true;
        assert_eq!(upgrade(&progress, &Observed::default()), START);
    }

    #[test]
    fn synced_pods_are_deleted_only_after_the_control_plane_has_stopped() {
        let mut observed = cluster("old", false, &["old"]);
        assert!(matches!(sleep(&observed, false), Stop::Change(Change::ScaleDown(_))));
        observed.workloads[0].replicas = 0;
        assert_eq!(sleep(&observed, false), Stop::Wait);
        observed.pods.clear();
        assert_eq!(sleep(&observed, false), Stop::Change(Change::DeleteSyncedPods));
        assert_eq!(sleep(&observed, true), Stop::Wait);
        observed.has_synced_pods = false;
        assert_eq!(sleep(&observed, true), Stop::Done);
    }

    #[test]
    fn removal_changes_only_an_owned_namespace() {
        for (namespace, is_uninstalled, expected) in [
            (NamespaceState::Foreign, false, Stop::Done),
            (NamespaceState::Owned, false, Stop::Change(Change::Uninstall)),
            (NamespaceState::Owned, true, Stop::Change(Change::DeleteNamespace)),
            (NamespaceState::Terminating(String::new()), true, Stop::Wait),
            (NamespaceState::Missing, true, Stop::Done),
        ] {
            let observed = Observed {
                namespace,
                ..Observed::default()
            };
            assert_eq!(remove(&observed, is_uninstalled), expected);
        }
    }

    #[test]
    fn pod_with_previous_keys_serves_until_its_successor_takes_over() {
        let progress = Progress {
            active: "new",
            ..steady("old")
        };
        let step = lead(&progress, &cluster("old", false, &["old"]));
        assert!(matches!(step, Step::Change(Change::Hold(_, true))));
        assert_eq!(
            lead(&progress, &cluster("old", true, &["old"])),
            Step::Change(Change::Apply)
        );
    }

    #[test]
    fn adopted_vcluster_is_woken_before_it_is_released() {
        let asleep = Workload {
            awake_replicas: Some(1),
            ..Workload::default()
        };
        for (namespace, workload, expected) in [
            (
                NamespaceState::Owned,
                asleep.clone(),
                Stop::Change(Change::ScaleUp(asleep.clone())),
            ),
            (
                NamespaceState::Owned,
                Workload::default(),
                Stop::Change(Change::Release),
            ),
            (NamespaceState::Foreign, asleep.clone(), Stop::Done),
        ] {
            let observed = Observed {
                namespace,
                workloads: vec![workload],
                ..Observed::default()
            };
            assert_eq!(super::release(&observed), expected);
        }
    }
}
