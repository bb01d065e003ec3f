//! Status conditions of tenant clusters, and the phase, reason and message derived from them.

use hanse_api::meta::Condition;
use hanse_api::tenants::{Phase, VciStatus};
use hanse_api::{Conditions, Timestamp, meta::ObjectMeta};

/// A host has been chosen.
pub const SCHEDULED: &str = "Scheduled";
/// The spec is valid and has reached the host's agent.
pub const SYNCED: &str = "VirtualClusterSynced";
/// The host's agent is running the control plane.
pub const DEPLOYED: &str = "VirtualClusterDeployed";
/// The API server is ready on its host.
pub const READY: &str = "VirtualClusterReady";
/// The API server is reachable through the agent.
pub const ONLINE: &str = "VirtualClusterOnline";
/// The tenant's files and processes are removed, and no finalizer remains. Present only during deletion.
pub const CLEANED_UP: &str = "CleanedUp";
/// Summary of all other conditions, for `kubectl wait --for=condition=Ready` and GitOps tools.
pub const SUMMARY: &str = "Ready";
/// Set to `False` when a controller has given up on the object. Absent otherwise.
pub const RECONCILED: &str = "Reconciled";

/// The tenant's store has limits, which the message lists. Absent if there are none.
pub const STORE_LIMITED: &str = "StoreLimited";
/// The control plane is isolated from its host and from other tenants. It does not affect readiness.
pub const ISOLATED: &str = "Isolated";
/// The control plane runs the requested version and settings. It does not affect the phase.
pub const CONFIGURATION_APPLIED: &str = "ConfigurationApplied";
/// Reason of that condition while the API server serves, but the controller manager or the scheduler keeps exiting.
pub const COMPONENT_FAILED: &str = "ComponentFailed";

/// Conditions in lifecycle order. The first one that is not `True` provides the reason and message of the status.
const ORDER: [&str; 7] = [CLEANED_UP, RECONCILED, SCHEDULED, SYNCED, DEPLOYED, READY, ONLINE];

/// Sets the `observed` conditions on a tenant cluster, and derives its phase, reason and message from all conditions.
///
/// `failed` means that the problem needs manual intervention, and sets the phase to `Failed`.
pub fn update_status(
    status: &mut VciStatus,
    meta: &ObjectMeta,
    now: Timestamp,
    observed: Vec<Condition>,
    failed: bool,
) {
    for condition in observed {
        status.conditions.set(condition, meta.generation, now);
    }

    let first_unmet = ORDER.iter().find_map(|kind| status.conditions.unmet(kind));
    let mut required = ORDER.iter().filter(|kind| !matches!(**kind, CLEANED_UP | RECONCILED));
    let is_ready = first_unmet.is_none() && required.all(|kind| status.conditions.is_true(kind));

    // The phase stays `Ready`, because the API server must remain reachable, and another host would not help.
    let crash = status.conditions.unmet(CONFIGURATION_APPLIED);
    let problem = first_unmet.or(crash.filter(|crash| crash.reason == COMPONENT_FAILED));
    status.reason = problem.map(|unmet| unmet.reason.clone()).unwrap_or_default();
    status.message = problem.map(|unmet| unmet.message.clone()).unwrap_or_default();

    status.phase = if failed {
        Phase::Failed
    } else if status.sleep.is_stopped() {
        Phase::Sleeping
    } else if is_ready {
        Phase::Ready
    } else {
        Phase::Pending
    };

    let (reason, message) = status_summary(status).unwrap_or_default();
    let is_healthy = status.phase == Phase::Ready && status.reason.is_empty();
    let summary = Condition::new(SUMMARY, is_healthy, reason, message);
    status.conditions.set(summary, meta.generation, now);
}

/// Returns the reason and message that summarize a status: those of the current problem, or else of the last condition
/// reached.
pub fn status_summary(status: &VciStatus) -> Option<(&str, &str)> {
    if !status.reason.is_empty() {
        return Some((&status.reason, &status.message));
    }
    let find_condition = |kind: &&str| status.conditions.find(kind);
    let last = ORDER.iter().rev().find_map(find_condition)?;
    Some((&last.reason, &last.message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_after(observed: Vec<Condition>, failed: bool) -> VciStatus {
        let mut status = VciStatus::default();
        update_status(
            &mut status,
            &ObjectMeta::default(),
            Timestamp::default(),
            observed,
            failed,
        );
        status
    }

    #[test]
    fn status_is_derived_from_the_first_unmet_condition() {
        let all = || {
            [SCHEDULED, SYNCED, DEPLOYED, READY, ONLINE]
                .map(|kind| Condition::yes(kind, "Ok", ""))
                .to_vec()
        };
        assert_eq!(status_after(all(), false).phase, Phase::Ready);
        assert_eq!(
            status_after(all()[..4].to_vec(), false).phase,
            Phase::Pending,
            "one condition is missing"
        );
        for (reason, shown) in [(COMPONENT_FAILED, COMPONENT_FAILED), ("RolledBack", "")] {
            let status = status_after(
                [all(), vec![Condition::no(CONFIGURATION_APPLIED, reason, "")]].concat(),
                false,
            );
            assert_eq!((status.phase, status.reason.as_str()), (Phase::Ready, shown));
            assert_eq!(status.conditions.is_true(SUMMARY), shown.is_empty());
        }
        let mut two = all();
        two[4] = Condition::no(ONLINE, "Late", "late");
        two[2] = Condition::no(DEPLOYED, "Early", "early");
        let status = status_after(two.clone(), false);
        assert_eq!(
            (status.phase, status.reason.as_str(), status.message.as_str()),
            (Phase::Pending, "Early", "early")
        );
        assert_eq!(status_after(two, true).phase, Phase::Failed);
    }
}
