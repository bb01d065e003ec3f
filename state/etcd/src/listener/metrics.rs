//! The `/metrics` endpoint. It exports the applicable etcd metrics under etcd's names, so that existing dashboards and
//! alerts keep working. Counters and histograms come from [`Store::metric_families`].
//!
//! [`Store::metric_families`]: hanse_state::Store::metric_families

use crate::rpc::{Service, VERSION};
use hanse_state::store::{Access, Role, SpaceUsage, StoreStatus};
use hanse_telemetry::metrics::{MetricFamily, encode, gauge_value, process_families, with_label};

/// Renders the metrics of this member and of the client's key space in the Prometheus text format.
pub(super) fn render(service: &Service, access: &Access) -> String {
    let status = service.store.status();
    let machine = service.store.machine();
    let usage = machine.usage(access).unwrap_or_default();

    let mut families: Vec<MetricFamily> = member_metrics(&status).into();
    families.extend(space_metrics(&status, &usage));
    families.extend(service.store.metric_families());
    families.extend(service.grpc_metrics.metric_families());
    if let Some(admin) = &service.admin {
        families.extend(admin.metric_families());
    }
    families.push(gauge_value(
        "etcd_server_quota_backend_bytes",
        "Quota for keys and history in bytes, or 0 if unlimited.",
        service.settings.quota.unwrap_or_default(),
    ));

    let alarms = machine.alarms(access).unwrap_or_default().len() as u64;
    families.push(gauge_value("hanse_store_alarms", "Number of active alarms.", alarms));
    families.extend(process_families());
    encode(&families)
}

/// Returns the metrics derived from a member's status.
fn member_metrics(status: &StoreStatus) -> [MetricFamily; 7] {
    let info = |name, help, label, value: &str| with_label(gauge_value(name, help, 1), label, value);
    [
        gauge_value(
            "etcd_server_has_leader",
            "Whether this member is in contact with a leader (1) or not (0).",
            u64::from(status.leader.is_some()),
        ),
        gauge_value(
            "etcd_server_is_leader",
            "Whether this member is the leader (1) or not (0).",
            u64::from(status.role == Role::Leader),
        ),
        gauge_value(
            "etcd_server_is_learner",
            "Whether this member is a learner (1) or not (0).",
            u64::from(status.role == Role::Learner),
        ),
        gauge_value(
            "etcd_server_proposals_applied_total",
            "Last Raft index that this member has applied.",
            status.applied_index,
        ),
        gauge_value("hanse_store_raft_term", "Raft term.", status.term),
        info(
            "etcd_server_id",
            "ID of this member, in the server_id label.",
            "server_id",
            &format!("{:x}", status.member_id),
        ),
        info(
            "etcd_server_version",
            "etcd version reported to clients, in the server_version label.",
            "server_version",
            VERSION,
        ),
    ]
}

fn space_metrics(status: &StoreStatus, usage: &SpaceUsage) -> [MetricFamily; 5] {
    [
        gauge_value(
            "etcd_mvcc_db_total_size_in_bytes",
            "Size of the engine's files and memtables in bytes, including the Raft log.",
            status.db_size.max(usage.bytes),
        ),
        gauge_value(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Uncompressed size of keys and history in bytes.",
            usage.bytes,
        ),
        gauge_value(
            "etcd_debugging_mvcc_keys_total",
            "Number of keys, including deleted keys that have not been compacted.",
            usage.keys as u64,
        ),
        gauge_value(
            "etcd_debugging_mvcc_current_revision",
            "Current revision of the store.",
            status.revision,
        ),
        gauge_value(
            "etcd_debugging_mvcc_compact_revision",
            "Oldest readable revision, or -1 before the first compaction.",
            usage.compact_revision,
        ),
    ]
}
