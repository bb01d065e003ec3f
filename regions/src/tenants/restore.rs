//! The status of a tenant cluster that is stopped for a restore, or waits for one
//! (docs/design/backups.md#restoring-a-tenant-cluster).

use hanse_api::fleet::TenantStoreSpec;
use hanse_api::fleet::intent::TenantState;
use hanse_api::fleet::store_group::restore_notice;
use hanse_api::services::restore::RestorePhase;
use hanse_api::tenants::VciStatus;
use hanse_api::{Condition, Timestamp};

use super::conditions::{DEPLOYED, ONLINE, READY, SYNCED};
use super::sleep_status::intent_state;
use crate::cache::ManagementCache;

/// Ends the `Stopping` phase once the host has stopped the control plane and a standby is fenced. Replaces the
/// `observed` conditions that the restore explains. Returns true for a clone that will never get its data.
pub(crate) fn observe(
    cache: &ManagementCache,
    store: &TenantStoreSpec,
    now: Timestamp,
    status: &mut VciStatus,
    observed: &mut [Condition],
) -> bool {
    let Some(restore) = status.restore.as_mut().filter(|restore| restore.holds_tenant()) else {
        return false;
    };
    let awaits_host = restore.phase == RestorePhase::Stopping && store.epochs.second().is_none();
    if awaits_host && (status.sleep.is_stopped() || has_stopped(cache, store)) {
        restore.enter(RestorePhase::Saving, now);
    }

    let has_failed = restore.phase == RestorePhase::Failed;
    let (reason, message) = if has_failed {
        ("RestoreFailed", restore.message.clone())
    } else if restore.from_backup {
        ("Restoring", "restoring a backup".to_owned())
    } else {
        ("Restoring", format!("restoring snapshot {}", restore.snapshot))
    };
    for condition in observed {
        if [SYNCED, DEPLOYED, READY, ONLINE].contains(&condition.kind.as_str()) {
            *condition = Condition::no(&condition.kind, reason, &message);
        }
    }
    has_failed
}

/// Replaces the `observed` symptoms of a tenant cluster whose data is missing with their cause and its remedy.
pub(crate) fn explain_missing_data(status: &VciStatus, observed: &mut [Condition]) {
    let command = &status.store.restore_command;
    if command.is_empty() {
        return;
    }

    let message = format!("its data is missing, and it {}", restore_notice(command));
    for condition in observed {
        if [DEPLOYED, READY, ONLINE].contains(&condition.kind.as_str()) && !condition.is_true() {
            *condition = Condition::no(&condition.kind, "WaitingForRestore", &message);
        }
    }
}

fn has_stopped(cache: &ManagementCache, store: &TenantStoreSpec) -> bool {
    let observation = cache.observations.get_by_name(&store.cluster);
    let report = observation.and_then(|observation| observation.object.spec.tenant(&store.tenant));
    intent_state(cache, store).has_applied_stop() && report.is_none_or(|report| report.state == TenantState::Sleeping)
}
