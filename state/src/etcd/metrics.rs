//! The `/metrics` endpoint. It exports the applicable etcd metrics under etcd's names, so that existing dashboards and
//! alerts keep working. Counters and histograms come from [`Store::metric_families`].
//!
//! [`Store::metric_families`]: crate::Store::metric_families

use super::{Service, VERSION};
use crate::store::{Access, Role, SpaceUsage, StoreStatus};
use hanse_runtime::meter::{self, Family, Kind, Sample, Value};

/// Renders the metrics of this member and of the client's key space in the Prometheus text format.
pub(super) fn render(service: &Service, access: &Access) -> String {
    let (status, machine) = (service.store.status(), service.store.machine());
    let usage = machine.usage(access).unwrap_or_default();
    let mut families: Vec<Family> = member_metrics(&status).into();
    families.extend(space_metrics(&status, &usage));
    families.extend(service.store.metric_families());
    families.extend(service.grpc_metrics.metric_families());
    families.extend(service.admin.iter().flat_map(|admin| admin.metric_families()));
    families.push(Family::gauge(
        "etcd_server_quota_backend_bytes",
        "Quota for keys and history in bytes, or 0 if unlimited.",
        service.settings.quota.unwrap_or_default(),
    ));
    let alarms = machine.alarms(access).unwrap_or_default().len() as u64;
    families.push(Family::gauge("hanse_store_alarms", "Number of active alarms.", alarms));
    families.extend(meter::process());
    meter::text(&families)
}

/// Returns the metrics derived from a member's status.
fn member_metrics(status: &StoreStatus) -> [Family; 7] {
    let labelled = |name, help, label| Family::new(name, help, Kind::Gauge).and(vec![label], 1);
    [
        Family::gauge(
            "etcd_server_has_leader",
            "Whether this member is in contact with a leader (1) or not (0).",
            u64::from(status.leader.is_some()),
        ),
        Family::gauge(
            "etcd_server_is_leader",
            "Whether this member is the leader (1) or not (0).",
            u64::from(status.role == Role::Leader),
        ),
        Family::gauge(
            "etcd_server_is_learner",
            "Whether this member is a learner (1) or not (0).",
            u64::from(status.role == Role::Learner),
        ),
        Family::gauge(
            "etcd_server_proposals_applied_total",
            "Last Raft index that this member has applied.",
            status.applied_index,
        ),
        Family::gauge("hanse_store_raft_term", "Raft term.", status.term),
        labelled(
            "etcd_server_id",
            "ID of this member, in the server_id label.",
            ("server_id", format!("{:x}", status.member_id)),
        ),
        labelled(
            "etcd_server_version",
            "etcd version reported to clients, in the server_version label.",
            ("server_version", VERSION.to_owned()),
        ),
    ]
}

#[expect(
    clippy::cast_precision_loss,
    reason = "precision beyond 2^53 does not matter for metrics"
)]
fn signed_gauge(name: &'static str, help: &'static str, value: i64) -> Family {
    let value = Value::Number(value as f64);
    let labels = Vec::new();
    let mut family = Family::new(name, help, Kind::Gauge);
    family.samples.push(Sample { labels, value });
    family
}

fn space_metrics(status: &StoreStatus, usage: &SpaceUsage) -> [Family; 5] {
    [
        Family::gauge(
            "etcd_mvcc_db_total_size_in_bytes",
            "Size of the engine's files and memtables in bytes, including the Raft log.",
            status.db_size.max(usage.bytes),
        ),
        Family::gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Uncompressed size of keys and history in bytes.",
            usage.bytes,
        ),
        Family::gauge(
            "etcd_debugging_mvcc_keys_total",
            "Number of keys, including deleted keys that have not been compacted.",
            usage.keys as u64,
        ),
        signed_gauge(
            "etcd_debugging_mvcc_current_revision",
            "Current revision of the store.",
            status.revision,
        ),
        signed_gauge(
            "etcd_debugging_mvcc_compact_revision",
            "Oldest readable revision, or -1 before the first compaction.",
            usage.compact_revision,
        ),
    ]
}
