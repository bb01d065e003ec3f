//! Derives from its host's reports how far a tenant cluster has stopped or started after a sleep or a wake.

use hanse_api::Condition;
use hanse_api::fleet::TenantStoreSpec;
use hanse_api::fleet::intent::{TenantReport, TenantState};
use hanse_api::tenants::sleep::{
    REASON_FALLING_ASLEEP, REASON_SLEEPING, SleepTransition, describe_sleep, describe_wake,
};
use hanse_api::tenants::{VciStatus, VirtualClusterInstance};

use super::conditions::{DEPLOYED, ONLINE, READY, SYNCED};
use super::observed_conditions::HostState;
use crate::cache::ManagementCache;

/// What the intent of a tenant's host says about the tenant.
#[derive(Clone, Copy, Default)]
pub(crate) struct IntentState {
    /// True if the intent runs the tenant.
    pub(crate) runs_tenant: bool,
    /// True if the host's agent has applied the intent.
    is_applied: bool,
}

impl IntentState {
    /// Returns true if the agent has applied an intent that runs the tenant.
    const fn has_applied_start(self) -> bool {
        self.is_applied && self.runs_tenant
    }

    /// Returns true if the agent has applied an intent that does not run the tenant.
    pub(crate) const fn has_applied_stop(self) -> bool {
        self.is_applied && !self.runs_tenant
    }
}

pub(crate) fn intent_state(cache: &ManagementCache, store: &TenantStoreSpec) -> IntentState {
    let Some(intent) = cache.intents.get_by_name(&store.cluster) else {
        return IntentState::default();
    };

    let mut tenants = intent.object.spec.tenants.iter();
    let observation = cache.observations.get_by_name(&store.cluster);
    IntentState {
        runs_tenant: tenants.any(|t| t.tenant == store.tenant && !t.is_sleeping()),
        is_applied: observation.is_some_and(|o| o.object.spec.intent_revision >= intent.revision),
    }
}

/// Advances `status.sleep.transition`. Returns the host's `report` if the conditions may be derived from it: not while
/// the tenant cluster is asleep, and not if it may describe the processes from before the sleep.
///
/// Once a tenant has stopped, only a report changes that. Its host's other changes therefore cause no writes.
pub(crate) fn advance<'a>(
    cache: &ManagementCache,
    store: &TenantStoreSpec,
    report: Option<&'a TenantReport>,
    status: &mut VciStatus,
) -> Option<&'a TenantReport> {
    let report = report.filter(|report| report.state != TenantState::Sleeping);
    let is_asleep = status.is_asleep();
    let transition = &mut status.sleep.transition;
    if is_asleep {
        if report.is_some() {
            *transition = Some(SleepTransition::Stopping);
        } else if transition.is_some() && intent_state(cache, store).has_applied_stop() {
            *transition = None;
        }
        return None;
    }

    if transition.is_some_and(|current| current != SleepTransition::Starting) {
        if !intent_state(cache, store).has_applied_start() {
            return None;
        }
        *transition = Some(SleepTransition::Starting);
    }
    if report.is_some_and(|report| !matches!(report.state, TenantState::Starting | TenantState::Stopping)) {
        *transition = None;
    }
    report
}

/// Replaces the `observed` conditions that would call a sleeping tenant cluster late or unreachable.
pub(crate) fn explain(host: &HostState<'_>, tenant: &mut VirtualClusterInstance, observed: &mut [Condition]) {
    if !tenant.status.is_asleep() {
        return;
    }

    let (reason, message) = match host.unavailable() {
        Some(removed) if !host.exists => removed,
        _ if tenant.status.sleep.is_stopped() => (REASON_SLEEPING, describe_sleep(tenant)),
        Some((reason, _)) => {
            let message = format!(
                "it was put to sleep, but the agent of cluster {} is not connected, so its control plane may still \
                 run; start the agent or restore its network",
                host.cluster
            );
            (reason, message)
        }
        None => {
            let message = format!("the control plane is stopping; {}", describe_sleep(tenant));
            (REASON_FALLING_ASLEEP, message)
        }
    };

    for condition in observed {
        if [DEPLOYED, READY, ONLINE].contains(&condition.kind.as_str()) {
            *condition = Condition::no(&condition.kind, reason, &message);
        } else if condition.kind == SYNCED && (condition.is_true() || condition.reason == "Configuring") {
            *condition = Condition::yes(SYNCED, "Asleep", "the spec is applied when the tenant cluster wakes");
            tenant.status.observed_generation = tenant.metadata.generation;
        }
    }
}

/// Returns the message of the `Woken` event, if a status change completes a wake.
pub(crate) fn woken_message(before: &VciStatus, after: &VciStatus) -> Option<String> {
    let is_complete = before.sleep.is_waking() && !after.sleep.is_waking() && !after.is_asleep();
    let wake = after.sleep.last_wake.as_ref().filter(|_| is_complete)?;
    Some(format!("woken {}", describe_wake(wake)))
}
