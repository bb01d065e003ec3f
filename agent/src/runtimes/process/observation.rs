//! The processes of a tenant, as its rollout sees them.

use crate::runtimes::process::plan::{ObservedState, Plan, Spare};
use crate::runtimes::rollout::{ActiveState, Observation, Successor};
use crate::tenant::render::DesiredState;
use std::time::Duration;

/// Returns the observation at `now`. `plan` is what [`super::plan::plan`] returns for the other arguments.
pub(super) fn observe(
    desired: &DesiredState,
    candidate: Option<&str>,
    observed: &ObservedState,
    plan: &Plan,
    now: Duration,
) -> Observation {
    let active = if observed.serving {
        ActiveState::Serving
    } else if observed.stalled {
        ActiveState::Failing
    } else {
        ActiveState::Starting
    };
    let mut observation = Observation {
        at: now,
        active,
        // A candidate needs the files, the store socket and the free slot.
        has_capacity: plan.steps.is_empty() && observed.spare.is_none(),
        successor: None,
        candidate_failure: None,
    };

    if let Some(Spare::Candidate { spec, ready, failure }) = &observed.spare
        && candidate == Some(spec.as_str())
        && !observed.is_from_other_epoch(desired.epoch)
    {
        observation.successor = ready.then_some(Successor {
            ready_since: now,
            // The other programs have had their trial, and do not run yet.
            settle_time: Duration::ZERO,
            has_controllers: false,
        });
        observation.candidate_failure.clone_from(failure);
    }
    observation
}
