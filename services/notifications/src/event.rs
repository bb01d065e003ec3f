//! The events, and which changes of an object cause them.

use hanse_api::Conditions;
use hanse_api::access::Owner;
use hanse_api::fleet::HostChangeReason;
use hanse_api::json::from_slice;
use hanse_api::kinds::{KindName, SNAPSHOTS, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::meta::Condition;
use hanse_api::services::snapshot::{Snapshot, SnapshotPhase};
use hanse_api::services::webhook::WebhookEventType;
use hanse_api::tenants::deleted::AUTO_DELETION_SCHEDULED;
use hanse_api::tenants::maintenance::MaintenanceChange;
use hanse_api::tenants::{Phase, VciStatus, VirtualClusterInstance};
use serde_json::{Value, json};

/// Kinds whose changes can cause events.
pub(crate) const SOURCES: [KindName; 3] = [VIRTUAL_CLUSTER_INSTANCES, SPACE_INSTANCES, SNAPSHOTS];
/// Maximum length of a text in an event. Up to eighty copies must fit into the transaction of the cause.
const MAX_TEXT_BYTES: usize = 1024;

/// Something that has happened in a project.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) kind: WebhookEventType,
    /// The payload's `data` object, without the project.
    pub(crate) data: Value,
}

/// Returns the events that a change of a stored object causes. An object that cannot be decoded causes none.
pub(crate) fn of_change(kind: KindName, old: Option<&[u8]>, new: &[u8]) -> Vec<Event> {
    let old = old.unwrap_or(b"{}");
    if kind == SNAPSHOTS {
        let decoded = from_slice(old).ok().zip(from_slice(new).ok());
        return Vec::from_iter(decoded.and_then(|(old, new)| of_snapshot(&old, &new)));
    }
    let decoded = from_slice::<VirtualClusterInstance>(old).ok().zip(from_slice(new).ok());
    if kind == SPACE_INSTANCES {
        return Vec::from_iter(decoded.and_then(|(old, new)| of_space(&old.status, &new)));
    }
    decoded
        .map(|(old, new)| of_tenant(&old.status, &new))
        .unwrap_or_default()
}

fn of_snapshot(old: &Snapshot, new: &Snapshot) -> Option<Event> {
    let has_failed = |snapshot: &Snapshot| snapshot.status.phase == SnapshotPhase::Failed;
    (has_failed(new) && !has_failed(old)).then(|| Event {
        kind: WebhookEventType::SnapshotFailed,
        data: json!({
            "tenant": new.spec.tenant, "tenantUID": new.spec.tenant_uid, "snapshot": new.metadata.name,
            "trigger": new.status.trigger, "message": truncated(&new.status.message),
        }),
    })
}

fn of_space(before: &VciStatus, space: &VirtualClusterInstance) -> Option<Event> {
    let warning = new_deletion_warning(before, &space.status)?;
    // Before the grace period, the scheduled time is that of the sleep.
    let deletion = &space.status.deletion;
    let delete_at = deletion.scheduled_at.filter(|_| deletion.grace_period.is_some());
    Some(Event {
        kind: WebhookEventType::SpaceAutoDeletionScheduled,
        data: json!({
            "space": space.metadata.name, "spaceUID": space.metadata.uid, "owner": owner_of(space),
            "cluster": space.spec.cluster_ref.cluster, "reason": warning.reason, "message": warning.message,
            "deleteAt": delete_at,
        }),
    })
}

/// Returns at most four events.
fn of_tenant(before: &VciStatus, tenant: &VirtualClusterInstance) -> Vec<Event> {
    let after = &tenant.status;
    let mut events = Vec::new();
    let mut add = |kind, mut data: Value| {
        data["tenant"] = json!(tenant.metadata.name);
        data["tenantUID"] = json!(tenant.metadata.uid);
        data["owner"] = owner_of(tenant);
        data["cluster"] = json!(after.placement.cluster);
        data["region"] = json!(after.placement.region);
        events.push(Event { kind, data });
    };

    let last_epoch = before.placement.history.last().map(|change| change.epoch);
    if let Some(change) = after.placement.history.last()
        && change.reason == HostChangeReason::Failover
        && Some(change.epoch) != last_epoch
    {
        let cause = if change.failure.is_empty() {
            "was lost"
        } else {
            "could not run it"
        };
        let message = format!("cluster {} {cause}; failed over to cluster {}", change.from, change.to);
        let data = json!({ "message": message, "fromCluster": change.from, "fromRegion": change.from_region });
        add(WebhookEventType::TenantFailedOver, data);
    }

    match after.phase {
        Phase::Ready if before.phase != Phase::Ready => {
            add(
                WebhookEventType::TenantReady,
                json!({ "message": "the tenant cluster is ready" }),
            );
        }
        Phase::Failed if before.phase != Phase::Failed => {
            add(
                WebhookEventType::TenantFailed,
                json!({ "reason": truncated(&after.reason), "message": truncated(&after.message) }),
            );
        }
        Phase::Ready | Phase::Failed | Phase::Pending | Phase::Sleeping | Phase::Unknown => {}
    }

    if let Some(warning) = new_deletion_warning(before, after) {
        let data = json!({
            "reason": warning.reason, "message": warning.message, "deleteAt": after.deletion.scheduled_at,
        });
        add(WebhookEventType::TenantAutoDeletionScheduled, data);
    }

    if let Some(maintenance) = &after.maintenance
        && let Some(change) = maintenance.change_from(before.maintenance.as_deref())
    {
        let kind = match change {
            MaintenanceChange::Scheduled => WebhookEventType::TenantMaintenanceScheduled,
            MaintenanceChange::Failed => WebhookEventType::TenantMaintenanceFailed,
        };
        let data = json!({
            "message": truncated(&maintenance.message), "version": truncated(&maintenance.version),
            "plannedAt": maintenance.planned_at, "deadline": maintenance.deadline,
        });
        add(kind, data);
    }
    events
}

/// Returns the owner with truncated names, because a member can put text of any size into that field.
fn owner_of(tenant: &VirtualClusterInstance) -> Value {
    let owner = tenant.spec.owner.as_ref().filter(|owner| **owner != Owner::default());
    let owner = owner.map(|owner| Owner {
        user: truncated(&owner.user).to_owned(),
        team: truncated(&owner.team).to_owned(),
    });
    json!(owner)
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

fn new_deletion_warning<'a>(before: &VciStatus, after: &'a VciStatus) -> Option<&'a Condition> {
    let warning = after.conditions.find(AUTO_DELETION_SCHEDULED)?;
    let old = before.conditions.find(AUTO_DELETION_SCHEDULED);
    let is_known = old.is_some_and(|old| old.reason == warning.reason && old.message == warning.message);
    (!is_known).then_some(warning)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn types(kind: KindName, before: &Value, after: &Value) -> String {
        let [old, new] = [before, after].map(|status| json!({ "status": status }).to_string());
        let events = of_change(kind, Some(old.as_bytes()), new.as_bytes());
        events.iter().map(|event| event.kind.as_str()).collect()
    }

    #[test]
    fn a_member_cannot_make_an_event_large() {
        let padding = "x".repeat(100_000);
        let tenant = json!({
            "spec": { "owner": { "user": "ann", "padding": padding } },
            "status": { "phase": "Failed", "message": padding },
        });
        let events = of_change(VIRTUAL_CLUSTER_INSTANCES, None, tenant.to_string().as_bytes());
        assert_eq!(events[0].data["owner"], json!({ "user": "ann" }));
        assert!(events[0].data.to_string().len() < 2 * MAX_TEXT_BYTES);
    }

    #[test]
    fn space_causes_only_warnings_which_name_its_deletion_from_the_grace_period_on() {
        let time = "2027-01-10T02:00:00Z";
        let grace_period = json!({ "since": "2027-01-09T02:00:00Z" });
        for (deletion, expected) in [
            (json!({ "scheduledAt": time }), Value::Null),
            (json!({ "scheduledAt": time, "gracePeriod": grace_period }), json!(time)),
        ] {
            let conditions = [Condition::yes(AUTO_DELETION_SCHEDULED, "Final", "")];
            let status = json!({ "phase": "Ready", "deletion": deletion, "conditions": conditions });
            assert_eq!(
                types(SPACE_INSTANCES, &json!({}), &status),
                "space.auto_deletion_scheduled"
            );
            assert_eq!(types(SPACE_INSTANCES, &status, &status), "");

            let space = json!({ "status": status }).to_string();
            let events = of_change(SPACE_INSTANCES, None, space.as_bytes());
            assert_eq!(events[0].data["deleteAt"], expected);
        }
    }

    #[test]
    fn only_transitions_cause_events() {
        let phase = |phase| json!({ "phase": phase });
        let moved = |reason, epoch| json!({ "placement": { "history": [{ "reason": reason, "epoch": epoch }] } });
        let warned = |reason: &str| {
            let kind = AUTO_DELETION_SCHEDULED.into();
            let reason = reason.into();
            json!({ "conditions": [Condition { kind, reason, ..Condition::default() }] })
        };
        let patch = |phase: &str, day: u8| {
            let planned_at = format!("2027-01-{day}T02:00:00Z");
            json!({ "maintenance": { "version": "1.36.9", "phase": phase, "plannedAt": planned_at } })
        };
        for (before, after, expected) in [
            (json!({}), patch("Scheduled", 10), "tenant.maintenance_scheduled"),
            (patch("Due", 10), patch("Scheduled", 17), "tenant.maintenance_scheduled"),
            (patch("Scheduled", 10), patch("Due", 10), ""),
            (patch("Started", 10), patch("Failed", 10), "tenant.maintenance_failed"),
            (patch("Started", 10), json!({}), ""),
            (phase("Pending"), phase("Ready"), "tenant.ready"),
            (phase("Ready"), phase("Failed"), "tenant.failed"),
            (phase("Ready"), phase("Sleeping"), ""),
            (moved("Failover", 2), moved("Failover", 3), "tenant.failed_over"),
            (moved("Failover", 2), moved("Drain", 3), ""),
            (json!({}), warned("Early"), "tenant.auto_deletion_scheduled"),
            (warned("Early"), warned("Final"), "tenant.auto_deletion_scheduled"),
            (warned("Final"), json!({}), ""),
        ] {
            assert_eq!(types(VIRTUAL_CLUSTER_INSTANCES, &before, &after), expected, "{after}");
            assert_eq!(types(VIRTUAL_CLUSTER_INSTANCES, &after, &after), "", "{after}");
        }
        assert_eq!(types(SNAPSHOTS, &phase("Running"), &phase("Failed")), "snapshot.failed");
        assert_eq!(types(SNAPSHOTS, &phase("Failed"), &phase("Failed")), "");
    }
}
