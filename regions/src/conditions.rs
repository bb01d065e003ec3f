//! Status conditions of tenant clusters, and the phase, reason and message derived from them.

use hanse_api::meta::{Condition, set_condition};
use hanse_api::resources::{Phase, VciStatus};
use hanse_api::{Timestamp, meta::ObjectMeta};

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

/// Conditions in lifecycle order. The first one that is not `True` provides the reason and message of the status.
const ORDER: [&str; 7] = [CLEANED_UP, RECONCILED, SCHEDULED, SYNCED, DEPLOYED, READY, ONLINE];
/// Maximum length of a message, in bytes. Longer ones are truncated.
const MAX_MESSAGE_BYTES: usize = 1024;

/// An observed condition, without generation and transition time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedCondition {
    /// Type of the condition.
    pub kind: &'static str,
    /// `True`, `False` or `Unknown`.
    pub status: &'static str,
    /// Machine-readable reason, in CamelCase.
    pub reason: &'static str,
    /// Human-readable message.
    pub message: String,
}

impl ObservedCondition {
    /// Creates a condition with status `True`.
    pub fn yes(kind: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind,
            status: "True",
            reason,
            message: message.into(),
        }
    }

    /// Creates a condition with status `False`.
    pub fn no(kind: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind,
            status: "False",
            reason,
            message: message.into(),
        }
    }

    /// Creates a condition with status `Unknown`.
    pub fn unknown(kind: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind,
            status: "Unknown",
            reason,
            message: message.into(),
        }
    }

    /// Returns true if the status is `True`.
    pub fn is_true(&self) -> bool {
        self.status == "True"
    }
}

/// Adds or updates `observed` in `conditions`.
pub fn set(conditions: &mut Vec<Condition>, generation: i64, now: Timestamp, observed: ObservedCondition) {
    let mut message = observed.message;
    if message.len() > MAX_MESSAGE_BYTES {
        let end = (0..=MAX_MESSAGE_BYTES)
            .rev()
            .find(|at| message.is_char_boundary(*at))
            .unwrap_or(0);
        message.truncate(end);
    }
    set_condition(
        conditions,
        Condition {
            kind: observed.kind.to_owned(),
            status: observed.status.to_owned(),
            observed_generation: generation,
            last_transition_time: now,
            reason: observed.reason.to_owned(),
            message,
        },
    );
}

/// Removes the condition of type `kind`.
pub fn clear(conditions: &mut Vec<Condition>, kind: &str) {
    conditions.retain(|c| c.kind != kind);
}

/// Sets the `observed` conditions on a tenant cluster, and derives its phase, reason and message from all conditions.
///
/// `failed` means that the problem needs manual intervention, and sets the phase to `Failed`.
pub fn update_status(
    status: &mut VciStatus,
    meta: &ObjectMeta,
    now: Timestamp,
    observed: Vec<ObservedCondition>,
    failed: bool,
) {
    for condition in observed {
        set(&mut status.conditions, meta.generation, now, condition);
    }
    let required = |kind: &str| !matches!(kind, CLEANED_UP | RECONCILED);
    let first_unmet = ORDER
        .iter()
        .find_map(|kind| status.conditions.iter().find(|c| c.kind == **kind && !c.is_true()));
    let complete = ORDER
        .iter()
        .filter(|kind| required(kind))
        .all(|kind| status.conditions.iter().any(|c| c.kind == **kind && c.is_true()));
    (status.reason, status.message) =
        first_unmet.map_or_else(Default::default, |unmet| (unmet.reason.clone(), unmet.message.clone()));
    status.phase = match (failed, complete && first_unmet.is_none()) {
        (true, _) => Phase::Failed,
        (false, _) if status.sleep.is_stopped() => Phase::Sleeping,
        (false, true) => Phase::Ready,
        (false, false) => Phase::Pending,
    };
    let (reason, message) = status_summary(status).unwrap_or_default();
    let summary = Condition {
        kind: SUMMARY.to_owned(),
        status: if status.phase == Phase::Ready { "True" } else { "False" }.to_owned(),
        observed_generation: meta.generation,
        last_transition_time: now,
        reason: reason.to_owned(),
        message: message.to_owned(),
    };
    set_condition(&mut status.conditions, summary);
}

/// Returns the reason and message that summarize a status: those of the current problem, or else of the last condition
/// reached.
pub fn status_summary(status: &VciStatus) -> Option<(&str, &str)> {
    if !status.reason.is_empty() {
        return Some((&status.reason, &status.message));
    }
    let find_condition = |kind: &&str| status.conditions.iter().find(|c| c.kind == **kind);
    let last = ORDER.iter().rev().find_map(find_condition)?;
    Some((&last.reason, &last.message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_after(observed: Vec<ObservedCondition>, failed: bool) -> VciStatus {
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
                .map(|kind| ObservedCondition::yes(kind, "Ok", ""))
                .to_vec()
        };
        assert_eq!(status_after(all(), false).phase, Phase::Ready);
        assert_eq!(
            status_after(all()[..4].to_vec(), false).phase,
            Phase::Pending,
            "one condition is missing"
        );
        let mut two = all();
        two[4] = ObservedCondition::no(ONLINE, "Late", "late");
        two[2] = ObservedCondition::no(DEPLOYED, "Early", "early");
        let status = status_after(two.clone(), false);
        assert_eq!(
            (status.phase, status.reason.as_str(), status.message.as_str()),
            (Phase::Pending, "Early", "early")
        );
        assert_eq!(status_after(two, true).phase, Phase::Failed);
    }
}
