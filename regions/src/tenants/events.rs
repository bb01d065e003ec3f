//! Kubernetes events for status changes of tenant clusters.

use hanse_api::event::Notice;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::tenants::{Phase, VciStatus, VirtualClusterInstance};
use hanse_controller::{ObjectRef, StepCtx, StepError, StepOutcome};
use hanse_state::objects::Op;

use super::conditions::status_summary;

fn status_event(before: &VciStatus, tenant: &VirtualClusterInstance) -> Option<Notice> {
    let now = &tenant.status;
    let (reason, message) = status_summary(now)?;
    // `upgrades::event` reports this one, as a warning.
    if reason == super::conditions::COMPONENT_FAILED {
        return None;
    }
    if before.phase == now.phase && status_summary(before).is_some_and(|(before, _)| before == reason) {
        return None;
    }

    let was_ready = before.phase == Phase::Ready && tenant.metadata.deletion_timestamp.is_none();
    let is_outage = now.phase == Phase::Pending && was_ready && !now.is_asleep() && !now.is_held_by_restore();
    Some(Notice::new(is_outage || now.phase == Phase::Failed, reason, message))
}

/// Commits an update of a tenant cluster at revision `expected`, together with `extra_ops` and an event for the
/// status change.
pub(crate) async fn update_tenant(
    ctx: &StepCtx,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    expected: i64,
    extra_ops: Vec<Op>,
) -> Result<StepOutcome, StepError> {
    let tenants = ctx
        .objects
        .api::<VirtualClusterInstance>()
        .within(&object_ref.namespace);
    let mut ops = vec![Op::put(tenants.key(&object_ref.name), tenant, Some(expected))?];
    ops.extend(extra_ops);

    let before = tenants.local().get_opt(&object_ref.name).await?;
    if before.as_ref().is_some_and(|before| before.revision > expected) {
        // The cache lags behind the replica. The commit would fail too, but only after a round trip.
        return Err(StepError::Conflict(format!("VirtualClusterInstance {object_ref}")));
    }

    // If the stored revision differs, the commit fails anyway.
    if let Some(before) = before.filter(|before| before.revision == expected) {
        let before = &before.status;
        let after = &tenant.status;
        let mut notices = super::settings::events(before, after);
        notices.extend(super::sleep_status::woken_message(before, after).map(|text| Notice::normal("Woken", text)));
        notices.extend(status_event(before, tenant));
        notices.extend(super::upgrades::event(before, after));
        notices.extend(super::versions::event(before, after));
        notices.extend(super::maintenance::event(before, after));

        let events = ctx.events();
        let about = &tenant.metadata;
        ops.extend(events.record(VIRTUAL_CLUSTER_INSTANCES, about, &notices).await?);
    }
    ctx.commit(ops).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::conditions::{DEPLOYED, ONLINE, READY, SCHEDULED, SYNCED, update_status};
    use hanse_api::{Condition, Timestamp};

    fn tenant(observed: Vec<Condition>, broken: bool) -> VirtualClusterInstance {
        let mut tenant = VirtualClusterInstance::default();
        tenant.metadata.name = "web".into();
        tenant.metadata.uid = "u1".into();
        let meta = tenant.metadata.clone();
        update_status(&mut tenant.status, &meta, Timestamp::default(), observed, broken);
        tenant
    }

    fn up() -> Vec<Condition> {
        let yes = |kind| Condition::yes(kind, "Fine", "it is fine");
        let mut all = [SCHEDULED, SYNCED, DEPLOYED, READY].map(yes).to_vec();
        all.push(Condition::yes(ONLINE, "Reachable", "it can be reached"));
        all
    }

    fn with(unmet: Condition) -> Vec<Condition> {
        let mut all = up();
        all.retain(|observed| observed.kind != unmet.kind);
        all.push(unmet);
        all
    }

    #[test]
    fn events_are_recorded_for_phase_and_reason_changes() {
        let placed = tenant(vec![Condition::yes(SCHEDULED, "ClusterChosen", "placed on eu")], false);
        let starting = tenant(with(Condition::no(READY, "Starting", "it starts")), false);
        let still = tenant(with(Condition::no(READY, "Starting", "it starts, 40 s")), false);
        let ready = tenant(up(), false);
        let offline = tenant(with(Condition::no(ONLINE, "AgentOffline", "its agent is away")), false);
        let failed = tenant(with(Condition::no(DEPLOYED, "DeployFailed", "no disk")), true);
        let mut leaving = offline.clone();
        leaving.metadata.deletion_timestamp = Some(Timestamp::default());
        let initial = VirtualClusterInstance::default();
        for (before, after, expected) in [
            (&initial, &initial, None),
            (&initial, &placed, Some(("Normal", "ClusterChosen"))),
            (&placed, &starting, Some(("Normal", "Starting"))),
            (&starting, &still, None),
            (&starting, &ready, Some(("Normal", "Reachable"))),
            (&ready, &offline, Some(("Warning", "AgentOffline"))),
            (&ready, &leaving, Some(("Normal", "AgentOffline"))),
            (&starting, &failed, Some(("Warning", "DeployFailed"))),
        ] {
            let news = status_event(&before.status, after);
            assert_eq!(news.as_ref().map(|n| (n.event_type.as_str(), &*n.reason)), expected);
        }
    }
}
