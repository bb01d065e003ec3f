//! Kubernetes events for status changes of tenant clusters, shown by `kubectl describe` and `kubectl events`.
//!
//! There is one event per tenant cluster and reason, with a count, so a flapping host does not flood the namespace. An
//! event is committed in the same transaction as the change that it describes.

use hanse_api::Timestamp;
use hanse_api::kinds::{EVENTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::{Phase, VciStatus, VirtualClusterInstance};
use hanse_controller::{ObjectRef, StepCtx, StepError, StepOutcome, encode};
use hanse_state::objects::{ObjectKey, Op};
use serde_json::{Value, json};

use crate::conditions::status_summary;

/// Name of the reporting component.
const REPORTER: &str = "hanse.dev/regions";

/// Type, reason and message of the event for a status change.
#[derive(Debug, PartialEq, Eq)]
struct StatusEvent<'a> {
    kind: &'static str,
    reason: &'a str,
    message: &'a str,
}

fn status_event<'a>(before: &VciStatus, tenant: &'a VirtualClusterInstance) -> Option<StatusEvent<'a>> {
    let now = &tenant.status;
    let (reason, message) = status_summary(now)?;
    if before.phase == now.phase && status_summary(before).is_some_and(|(before, _)| before == reason) {
        return None;
    }
    let was_ready = before.phase == Phase::Ready && tenant.metadata.deletion_timestamp.is_none();
    let kind = match now.phase {
        Phase::Failed => "Warning",
        Phase::Pending if was_ready && !now.is_asleep() && !now.is_held_by_restore() => "Warning",
        _ => "Normal",
    };
    Some(StatusEvent { kind, reason, message })
}

/// Builds the event to store under `key`. `existing` is the stored event, if any, and `new_uid` is used if there is
/// none.
fn event(
    key: &ObjectKey,
    tenant: &VirtualClusterInstance,
    news: &StatusEvent<'_>,
    (now, new_uid): (Timestamp, String),
    existing: Option<Value>,
) -> Value {
    let uid = &tenant.metadata.uid;
    // Ignore an event of a deleted tenant cluster that had the same name.
    let existing = existing.filter(|event| event["involvedObject"]["uid"] == **uid);
    let (metadata, first, count) = match &existing {
        Some(event) => (
            event["metadata"].clone(),
            event["firstTimestamp"].clone(),
            event["count"].as_i64().unwrap_or_default(),
        ),
        None => {
            let metadata = json!({
                "name": key.name, "namespace": key.namespace, "uid": new_uid, "creationTimestamp": now,
            });
            (metadata, json!(now), 0)
        }
    };
    json!({
        "apiVersion": EVENTS.version, "kind": EVENTS.kind, "metadata": metadata,
        "involvedObject": {
            "apiVersion": VIRTUAL_CLUSTER_INSTANCES.api_version(), "kind": VIRTUAL_CLUSTER_INSTANCES.kind,
            "namespace": key.namespace, "name": tenant.metadata.name, "uid": uid,
        },
        "type": news.kind, "reason": news.reason, "message": news.message,
        "firstTimestamp": first, "lastTimestamp": now, "count": count + 1,
        "source": { "component": REPORTER }, "reportingComponent": REPORTER, "reportingInstance": "",
    })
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
    let key = object_ref.key(VIRTUAL_CLUSTER_INSTANCES);
    let before = ctx.objects.get_local(&key).await.map_err(StepError::Management)?;
    let mut ops = vec![Op::Update {
        key,
        value: encode(tenant)?,
        expected,
    }];
    ops.extend(extra_ops);
    // If the stored revision differs, the commit fails anyway.
    let before = before.filter(|before| before.revision == expected);
    let before = before.and_then(|before| serde_json::from_slice::<VirtualClusterInstance>(&before.value).ok());
    if let Some(before) = &before {
        for (kind, reason, message) in crate::tenant_settings::events(&before.status, &tenant.status) {
            ops.push(event_op(ctx, object_ref, tenant, &StatusEvent { kind, reason, message }).await?);
        }
    }
    let woken = before
        .as_ref()
        .and_then(|before| crate::tenant_sleep::woken_message(&before.status, &tenant.status));
    if let Some(message) = &woken {
        let (kind, reason) = ("Normal", "Woken");
        ops.push(event_op(ctx, object_ref, tenant, &StatusEvent { kind, reason, message }).await?);
    }
    if let Some(news) = before.as_ref().and_then(|before| status_event(&before.status, tenant)) {
        ops.push(event_op(ctx, object_ref, tenant, &news).await?);
    }
    let upgrade = before
        .as_ref()
        .and_then(|before| crate::upgrades::event(&before.status, &tenant.status));
    if let Some((kind, reason, message)) = upgrade {
        ops.push(event_op(ctx, object_ref, tenant, &StatusEvent { kind, reason, message }).await?);
    }
    ctx.commit(ops).await
}

/// Returns the operation that records a warning about a tenant cluster.
pub(crate) async fn warning_op(
    ctx: &StepCtx,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    reason: &str,
    message: &str,
) -> Result<Op, StepError> {
    let kind = "Warning";
    event_op(ctx, object_ref, tenant, &StatusEvent { kind, reason, message }).await
}

async fn event_op(
    ctx: &StepCtx,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    news: &StatusEvent<'_>,
) -> Result<Op, StepError> {
    let name = format!("{}.{}", object_ref.name, news.reason.to_lowercase());
    let key = ObjectKey::new(&EVENTS, &object_ref.namespace, name);
    let existing = ctx.objects.get_local(&key).await.map_err(StepError::Management)?;
    let (revision, existing) = match existing {
        Some(existing) => (Some(existing.revision), serde_json::from_slice(&existing.value).ok()),
        None => (None, None),
    };
    let value = event(&key, tenant, news, (ctx.clock.wall(), ctx.rng.uuid()), existing)
        .to_string()
        .into();
    Ok(match revision {
        Some(expected) => Op::Update { key, value, expected },
        None => Op::Create { key, value },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conditions::{DEPLOYED, ONLINE, ObservedCondition, READY, SCHEDULED, SYNCED, update_status};

    fn tenant(observed: Vec<ObservedCondition>, broken: bool) -> VirtualClusterInstance {
        let mut tenant = VirtualClusterInstance::default();
        tenant.metadata.name = "web".into();
        tenant.metadata.uid = "u1".into();
        let meta = tenant.metadata.clone();
        update_status(&mut tenant.status, &meta, Timestamp::default(), observed, broken);
        tenant
    }

    fn up() -> Vec<ObservedCondition> {
        let yes = |kind| ObservedCondition::yes(kind, "Fine", "it is fine");
        let mut all = [SCHEDULED, SYNCED, DEPLOYED, READY].map(yes).to_vec();
        all.push(ObservedCondition::yes(ONLINE, "Reachable", "it can be reached"));
        all
    }

    fn with(unmet: ObservedCondition) -> Vec<ObservedCondition> {
        let mut all = up();
        all.retain(|observed| observed.kind != unmet.kind);
        all.push(unmet);
        all
    }

    #[test]
    fn events_are_recorded_for_phase_and_reason_changes() {
        let placed = tenant(
            vec![ObservedCondition::yes(SCHEDULED, "ClusterChosen", "placed on eu")],
            false,
        );
        let starting = tenant(with(ObservedCondition::no(READY, "Starting", "it starts")), false);
        let still = tenant(with(ObservedCondition::no(READY, "Starting", "it starts, 40 s")), false);
        let ready = tenant(up(), false);
        let offline = tenant(
            with(ObservedCondition::no(ONLINE, "AgentOffline", "its agent is away")),
            false,
        );
        let failed = tenant(with(ObservedCondition::no(DEPLOYED, "DeployFailed", "no disk")), true);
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
            assert_eq!(news.map(|news| (news.kind, news.reason)), expected);
        }
    }

    #[test]
    fn repeated_event_is_counted_and_recreated_tenant_starts_over() {
        let key = ObjectKey::new(&EVENTS, "p-shop", "web.agentoffline");
        let mut offline = tenant(
            with(ObservedCondition::no(ONLINE, "AgentOffline", "its agent is away")),
            false,
        );
        let at = Timestamp::from_millis;
        let record = |tenant: &VirtualClusterInstance, now, existing| {
            event(
                &key,
                tenant,
                &status_event(&VciStatus::default(), tenant).unwrap(),
                (now, "e1".into()),
                existing,
            )
        };
        let first = record(&offline, at(1000), None);
        let second = record(&offline, at(5000), Some(first.clone()));
        assert_eq!((&first["count"], &second["count"]), (&json!(1), &json!(2)));
        assert_eq!(
            (&second["metadata"], &second["firstTimestamp"]),
            (&first["metadata"], &first["firstTimestamp"])
        );
        assert_eq!(second["lastTimestamp"], json!(at(5000)));
        offline.metadata.uid = "u2".into();
        assert_eq!(record(&offline, at(9000), Some(second))["count"], 1);
    }
}
