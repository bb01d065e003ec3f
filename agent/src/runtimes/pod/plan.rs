//! The planner: a pure function from the intent and the observed pods to the next stored state.

#[cfg(test)]
mod tests;

use super::pods::{Pods, ReadyPod, Target};
use super::resize::Resize;
use super::state::{State, revision};
use crate::error::AgentError;
use crate::runtimes::rollout::{Action, ActiveState, Observation, Permit, Successor};
use crate::runtimes::{KubernetesVersions, config};
use hanse_api::Timestamp;
use hanse_api::fleet::intent::TenantIntent;
use std::collections::BTreeSet;
use std::time::Duration;

/// Time for which all containers of a new configuration must stay ready before it receives requests.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(5);

/// What the worker knows besides the pods.
pub(super) struct Input<'a> {
    pub(super) intent: &'a TenantIntent,
    pub(super) versions: Option<KubernetesVersions>,
    /// See [`State::access`].
    pub(super) access: String,
    /// True if an API server passes the agent's probe.
    pub(super) is_ready: bool,
    /// True if the controller manager and the scheduler have just passed their check.
    pub(super) is_verified: bool,
    pub(super) is_isolated: bool,
    /// True if the last reconciliation has failed.
    pub(super) has_error: bool,
    /// The reason why a pod of the target is not ready, if waiting is unlikely to help.
    pub(super) failure: Option<String>,
    pub(super) now: Timestamp,
}

/// The state to store, and the transition of its rollout.
pub(super) struct Plan {
    pub(super) state: State,
    pub(super) action: Action,
}

/// Returns what follows the `stored` state.
///
/// # Errors
///
/// Returns an error if the tenant has never worked, and its version is not offered.
pub(super) fn plan<T>(
    stored: Option<&State>,
    pods: &mut Pods,
    permit: &mut Permit<T>,
    input: &Input<'_>,
) -> Result<Plan, AgentError> {
    let intent = input.intent;
    let proven = stored.filter(|state| state.rollout.is_proven() || input.is_ready);
    let kept = proven.map(|state| state.rollout.active().kept_versions());
    let versions = input.versions.clone().or(kept).ok_or(AgentError::NoVersions)?;
    let mut state = match proven {
        Some(state) => state.clone(),
        None => State {
            access: input.access.clone(),
            rollout: config::start(intent, &versions)?,
            size: intent.size,
            resize: None,
            retired: None,
            is_isolated: false,
            standby_revisions: BTreeSet::new(),
        },
    };

    state.is_isolated = input.is_isolated;
    if input.is_ready {
        state.rollout.mark_proven();
    }
    if input.is_verified {
        state.rollout.mark_verified();
    }
    if !pods.observed.pods.iter().any(|pod| state.is_retired(pod)) {
        state.retired = None;
    }

    if state.size != intent.size {
        state.resize = Resize::next(state.resize.take(), state.size, intent.size);
        state.size = intent.size;
        state.rollout.forget_failures();
        // The deadline starts again, so the tenant must not keep its permit.
        state.rollout.requeue(permit);
        pods.target = Target::default();
    }
    judge_resize(&mut state, pods, input);

    let request = state.rollout.active().request(intent, &versions);
    state.rollout.follow(request, input.now);

    let before = revision(state.rollout.active());
    let observation = observe(&state, pods, input);
    let action = state.rollout.advance(permit, &observation, input.now);
    if action == Action::Switch {
        state.retired = Some(before);
    }
    state.track_standby_revisions(intent);
    Ok(Plan { state, action })
}

/// Ends a change of resources once all pods have them, or rolls it back if only the old pods work.
fn judge_resize(state: &mut State, pods: &Pods, input: &Input<'_>) {
    let is_applied = !pods.target.fingerprint.is_empty() && !input.has_error && state.rollout.candidate().is_none();
    let open = state
        .resize
        .as_mut()
        .filter(|resize| is_applied && resize.error.is_none());
    let Some(resize) = open else { return };

    if pods.ready_target().is_some() {
        let mut live = pods.observed.pods.iter().filter(|pod| !pod.is_terminating);
        if live.all(|pod| pods.is_target(pod)) {
            state.resize = None;
        }
    } else if pods.observed.ready().next().is_some()
        && let Some(cause) = &input.failure
    {
        resize.fail(state.size, cause);
    }
}

/// Notes since when the pod of the candidate is ready, and returns the pods as the rollout sees them.
fn observe(state: &State, pods: &mut Pods, input: &Input<'_>) -> Observation {
    let candidate = state.rollout.candidate();
    let is_deployed = candidate.is_some_and(|config| pods.target.fingerprint.starts_with(&revision(config)));

    let known = pods.ready_candidate.take();
    let ready = pods.ready_target().filter(|_| is_deployed).cloned();
    pods.ready_candidate = ready.map(|instance| match known {
        Some(known) if known.instance == instance => known,
        _ => ReadyPod {
            instance,
            since: pods.observed_at,
        },
    });
    let successor = pods.ready_candidate.as_ref().map(|pod| Successor {
        ready_since: pod.since,
        settle_time: SETTLE_TIME,
        // The previous pods still have the leases.
        has_controllers: false,
    });

    let active = if input.is_ready {
        ActiveState::Serving
    } else if input.failure.is_some() {
        ActiveState::Failing
    } else {
        ActiveState::Starting
    };
    Observation {
        at: pods.observed_at,
        active,
        // Retired pods remain while their successors fail, and must not block the repair.
        has_capacity: true,
        successor,
        candidate_failure: input.failure.clone().filter(|_| is_deployed && successor.is_none()),
    }
}
