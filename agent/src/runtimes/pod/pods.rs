//! What an agent has observed of the pods in one namespace, and what follows from that. It does no I/O.

use super::manifests::Strategy;
use super::state::State;
use crate::runtimes::hosted::observed::{Instance, Observed, Pod, Problem};
use crate::tenant::component::Component;
use std::time::Duration;

/// The pods that should run.
#[derive(Default)]
pub(super) struct Target {
    /// Empty until their manifests are rendered.
    pub(super) fingerprint: String,
    /// Monotonic time by which they should be ready.
    pub(super) deadline: Option<Duration>,
}

/// A pod that has been ready without a restart.
pub(super) struct ReadyPod {
    pub(super) instance: Instance,
    pub(super) since: Duration,
}

/// The pods of one tenant. Times are monotonic.
#[derive(Default)]
pub(super) struct Pods {
    pub(super) observed: Observed,
    pub(super) observed_at: Duration,
    pub(super) target: Target,
    pub(super) ready_candidate: Option<ReadyPod>,
    /// True if the retired pods serve, because no pod of the active configuration does.
    pub(super) needs_retired: bool,
    /// The time until which the retired pods are kept for the other agents.
    pub(super) held_until: Duration,
    pub(super) was_ready: bool,
    /// Description of the last exit of a failing pod.
    pub(super) last_exit: Option<(Instance, String)>,
}

impl Pods {
    /// Makes the pods with `fingerprint` the target. If they already are, they keep their deadline.
    pub(super) fn aim_at(&mut self, fingerprint: &str, deadline: Duration) {
        if self.target.fingerprint != fingerprint {
            self.target = Target {
                fingerprint: fingerprint.to_owned(),
                deadline: Some(deadline),
            };
        }
    }

    pub(super) fn is_target(&self, pod: &Pod) -> bool {
        pod.instance.fingerprint == self.target.fingerprint
    }

    pub(super) fn is_overdue(&self, now: Duration) -> bool {
        self.target.deadline.is_some_and(|deadline| now >= deadline)
    }

    /// Returns a ready pod of the target.
    pub(super) fn ready_target(&self) -> Option<&Instance> {
        let mut ready = self.observed.ready().map(|(pod, _)| pod);
        ready.find(|pod| pod.fingerprint == self.target.fingerprint)
    }

    /// Returns the reason why a pod of the target is not ready.
    pub(super) fn problem(&self) -> Option<Problem> {
        self.observed.problem(&self.target.fingerprint)
    }

    /// Returns how the Deployment should replace its pods.
    pub(super) fn strategy(&self, state: &State, now: Duration) -> Strategy {
        if state.rollout.candidate().is_some() || self.needs_retired || now < self.held_until {
            Strategy::Hold
        } else if state.rollout.is_proven() {
            Strategy::Proceed
        } else {
            Strategy::Replace
        }
    }

    /// Returns the number of ready pods of the desired size. During an upgrade, it counts those that may serve.
    pub(super) fn ready_replicas(&self, state: Option<&State>) -> u32 {
        let counts = |pod: &&Pod| match state {
            Some(state) if state.rollout.candidate().is_some() => state.is_active(pod),
            _ => self.is_target(pod),
        };
        let pods = self.observed.pods.iter().filter(counts);
        pods.map(|pod| u32::from(pod.ready_address.is_some())).sum()
    }

    /// Returns true if the upgrade waits for a pod of the previous configuration to end.
    pub(super) fn has_retired(&self, state: &State, now: Duration) -> bool {
        // A pod on a lost node never ends, and must not keep the upgrade open.
        let is_left = |pod: &Pod| state.is_retired(pod) && !(pod.is_terminating && self.is_overdue(now));
        self.observed.pods.iter().any(is_left)
    }

    /// Returns true if no replica has a controller manager and a scheduler that keep running.
    pub(super) fn are_crashing(&self) -> bool {
        let crashes = |pod: &Pod| match &pod.problem {
            Some(Problem::Crashing { container, .. }) => container != Component::ApiServer.name(),
            _ => false,
        };
        !self.observed.pods.is_empty() && self.observed.pods.iter().all(crashes)
    }
}
