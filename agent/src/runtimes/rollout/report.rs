//! The part of a tenant's report that describes its rollout.

use super::{Configuration, Phase, Purpose, Rollout};
use hanse_api::fleet::intent::{ApplyResult, TenantIntent, TenantReport, TenantState, UpgradeStage};

/// What is left of the configuration that was active before the last switch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Previous {
    #[default]
    Gone,
    /// It still receives requests, because the agent has yet to reach its successor, or because its controllers are
    /// kept until the standby has been upgraded.
    Serving,
    /// It finishes its requests.
    Draining,
}

/// What a runtime is doing besides running the active configuration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    /// True if the candidate has started, and has yet to settle or to pass its checks.
    pub(crate) is_settling: bool,
    pub(crate) previous: Previous,
    /// True if the controller manager and the scheduler can be checked, and have not failed.
    pub(crate) can_verify: bool,
}

/// What a runtime knows about the health of a tenant.
pub(crate) struct Status {
    pub(crate) state: TenantState,
    pub(crate) message: String,
    pub(crate) stage: Option<UpgradeStage>,
    /// True if the active configuration is known to have served.
    pub(crate) has_served: bool,
    /// True if the state `Failed` counts against the desired configuration, because the tenant has not worked yet.
    pub(crate) is_first_start: bool,
    /// Describes the controller manager or the scheduler of the active configuration, if it does not work.
    pub(crate) component_failure: Option<String>,
}

fn failed(digest: &str, error: &str) -> ApplyResult {
    ApplyResult {
        digest: digest.to_owned(),
        error: error.to_owned(),
        ..ApplyResult::default()
    }
}

impl Status {
    /// Returns the fields of the report that all runtimes share. A tenant whose first configuration is invalid has no
    /// `rollout`.
    pub(in crate::runtimes) fn into_report<C: Configuration>(
        self,
        rollout: Option<&Rollout<C>>,
        desired: Option<&TenantIntent>,
    ) -> TenantReport {
        let active = rollout.map(|rollout| rollout.active.digest());

        let rolled_back = rollout.and_then(|rollout| rollout.upgrade_failure.as_ref());
        let rolled_back = rolled_back.map(|failure| failed(&failure.digest, &failure.error));

        let crashed = active.zip(self.component_failure.as_deref());
        let crashed = crashed.map(|(digest, error)| failed(digest, error));

        let is_untried = rollout.and_then(Rollout::upcoming).is_some();
        let cannot_start = self.state == TenantState::Failed && self.is_first_start && !is_untried;
        let not_started = desired.filter(|_| cannot_start);
        let not_started = not_started.map(|intent| failed(&intent.config_digest(), &self.message));

        TenantReport {
            config_digest: active.filter(|_| self.has_served).unwrap_or_default().to_owned(),
            failed_config: rolled_back.or(crashed).or(not_started),
            upgrade: desired.and(self.stage),
            state: self.state,
            message: self.message,
            ..TenantReport::default()
        }
    }
}

impl<C> Rollout<C> {
    /// Returns the stage of the upgrade, if there is one.
    pub(crate) fn stage(&self, activity: Activity) -> Option<UpgradeStage> {
        let last_switch = match activity.previous {
            Previous::Serving => return Some(UpgradeStage::Verifying),
            Previous::Draining => Some(UpgradeStage::Draining),
            Previous::Gone => (self.is_verifying && activity.can_verify).then_some(UpgradeStage::Verifying),
        };

        match &self.phase {
            Phase::Trying(_) if activity.is_settling => Some(UpgradeStage::Verifying),
            Phase::Trying(candidate) if candidate.purpose == Purpose::Upgrade => Some(UpgradeStage::Starting),
            // New keys do not change the digest, so the servers would take the last upgrade for complete.
            Phase::Trying(_) => last_switch.or(Some(UpgradeStage::Starting)),
            Phase::Waiting(_) => last_switch.or(Some(UpgradeStage::Waiting)),
            Phase::Unproven | Phase::Steady => last_switch,
        }
    }

    /// Returns the report on new keys that were rolled back.
    pub(crate) fn failed_keys(&self) -> Option<ApplyResult> {
        let failure = self.key_failure.as_ref()?;
        Some(failed(
            "",
            &format!("retrying at {}: {}", failure.retry_at, failure.error),
        ))
    }
}
