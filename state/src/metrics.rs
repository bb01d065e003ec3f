//! Prometheus metrics of the store. They use etcd's names wherever etcd has an equivalent metric.

use crate::key_space::SpaceUsage;
use crate::pb::CommandResult;
use crate::pb::command::command::Op;
use crate::pb::{Command, Outcome, TxnRequest, request_op::Request};
use hanse_telemetry::metrics::{
    Histogram, IntCounter, MetricFamily, collect, counter, disk_buckets, gauge_value, gauge_vec, histogram,
    histogram_vec, request_buckets,
};

/// Metrics of the log writer.
#[derive(Debug)]
pub struct WriterMetrics {
    pub(crate) sync: Histogram,
    /// Number of requests made durable. Dividing it by the number of syncs gives the mean batch size.
    pub(crate) requests: IntCounter,
}

impl Default for WriterMetrics {
    fn default() -> Self {
        Self {
            sync: histogram(
                "etcd_disk_wal_fsync_duration_seconds",
                "Latency of syncing the write-ahead log.",
                disk_buckets(),
            ),
            requests: counter(
                "hanse_store_log_requests_total",
                "Number of write requests made durable. Concurrent requests share one sync.",
            ),
        }
    }
}

impl WriterMetrics {
    /// Returns the metric families to export.
    pub fn metric_families(&self) -> Vec<MetricFamily> {
        collect(&[&self.sync, &self.requests])
    }
}

/// Metrics of the state machine, counted since this member started.
#[derive(Debug)]
pub(crate) struct MachineMetrics {
    pub(crate) commit: Histogram,
    pub(crate) apply: Histogram,
    pub(crate) ranges: IntCounter,
    commands: IntCounter,
    rejected: IntCounter,
    puts: IntCounter,
    deletes: IntCounter,
    txns: IntCounter,
    leases_granted: IntCounter,
    leases_revoked: IntCounter,
    leases_renewed: IntCounter,
    leases_expired: IntCounter,
}

impl Default for MachineMetrics {
    fn default() -> Self {
        let apply = histogram_vec(
            "etcd_server_apply_duration_seconds",
            "Latency of applying a batch of log entries, including its commit.",
            &["version", "op", "success"],
            request_buckets(),
        );
        Self {
            commit: histogram(
                "etcd_disk_backend_commit_duration_seconds",
                "Latency of writing a batch of applied changes to the engine.",
                disk_buckets(),
            ),
            apply: apply.with_label_values(&["v3", "Batch", "true"]),
            ranges: counter("etcd_mvcc_range_total", "Number of range reads."),
            commands: counter("hanse_store_commands_applied_total", "Number of commands applied."),
            rejected: counter(
                "hanse_store_commands_rejected_total",
                "Number of commands that the state machine rejected.",
            ),
            puts: counter("etcd_mvcc_put_total", "Number of puts applied."),
            deletes: counter("etcd_mvcc_delete_total", "Number of deletes applied."),
            txns: counter("etcd_mvcc_txn_total", "Number of transactions applied."),
            leases_granted: counter("etcd_debugging_lease_granted_total", "Number of leases granted."),
            leases_revoked: counter("etcd_debugging_lease_revoked_total", "Number of leases revoked."),
            leases_renewed: counter("etcd_debugging_lease_renewed_total", "Number of lease renewals."),
            leases_expired: counter(
                "etcd_debugging_server_lease_expired_total",
                "Number of leases that expired.",
            ),
        }
    }
}

/// The kind of a command for metrics purposes. It is determined before the command is consumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandKind {
    Put,
    Delete,
    Txn,
    Grant,
    Revoke,
    KeepAlive,
    Expire,
    Other,
}

impl CommandKind {
    pub(crate) fn from_command(command: &Command) -> Self {
        match &command.op {
            Some(Op::Txn(txn)) => Self::from_txn(txn),
            Some(Op::AuditedTxn(_)) => Self::Txn,
            Some(Op::LeaseGrant(_)) => Self::Grant,
            Some(Op::LeaseRevoke(_)) => Self::Revoke,
            Some(Op::LeaseKeepAlive(_)) => Self::KeepAlive,
            Some(Op::ExpireLeases(_)) => Self::Expire,
            _ => Self::Other,
        }
    }

    /// A single put or delete is logged as a transaction with one operation.
    fn from_txn(txn: &TxnRequest) -> Self {
        match (&txn.success[..], txn.compare.is_empty() && txn.failure.is_empty()) {
            ([one], true) => match one.request {
                Some(Request::RequestPut(_)) => Self::Put,
                Some(Request::RequestDeleteRange(_)) => Self::Delete,
                _ => Self::Txn,
            },
            _ => Self::Txn,
        }
    }
}

impl MachineMetrics {
    /// Records an applied command and its outcome.
    pub(crate) fn record_applied(&self, kind: CommandKind, outcome: &Outcome) {
        self.commands.inc();
        let expired = match &outcome.result {
            Some(CommandResult::Error(_)) | None => return self.rejected.inc(),
            Some(CommandResult::Expired(expired)) => u64::from(expired.leases),
            Some(_) => 0,
        };
        match kind {
            CommandKind::Put => self.puts.inc(),
            CommandKind::Delete => self.deletes.inc(),
            CommandKind::Txn => self.txns.inc(),
            CommandKind::Grant => self.leases_granted.inc(),
            CommandKind::Revoke => self.leases_revoked.inc(),
            CommandKind::KeepAlive => self.leases_renewed.inc(),
            CommandKind::Expire => self.leases_expired.inc_by(expired),
            CommandKind::Other => {}
        }
    }

    /// Returns the metric families to export.
    pub(crate) fn metric_families(&self) -> Vec<MetricFamily> {
        collect(&[
            &self.commit,
            &self.apply,
            &self.ranges,
            &self.commands,
            &self.rejected,
            &self.puts,
            &self.deletes,
            &self.txns,
            &self.leases_granted,
            &self.leases_revoked,
            &self.leases_renewed,
            &self.leases_expired,
        ])
    }
}

/// Maximum number of key spaces that are exported individually. The rest are summed into one series.
pub(crate) const MAX_EXPORTED_SPACES: usize = 100;

/// Returns usage metrics per key space. Only the largest are exported by name, to bound the cardinality when there are
/// thousands of tenants.
pub(crate) fn space_metrics(mut spaces: Vec<(String, SpaceUsage)>) -> Vec<MetricFamily> {
    spaces.retain(|(_, usage)| usage.keys > 0);
    spaces.sort_by(|(a, x), (b, y)| y.bytes.cmp(&x.bytes).then_with(|| a.cmp(b)));

    let bytes = gauge_vec(
        "hanse_store_keyspace_bytes",
        "Size of a key space's keys and history in bytes. The smallest key spaces are summed as \"others\".",
        &["keyspace"],
    );
    let keys = gauge_vec(
        "hanse_store_keyspace_keys",
        "Number of keys in a key space, including deleted keys that have not been pruned.",
        &["keyspace"],
    );

    for (rank, (tenant, usage)) in spaces.iter().enumerate() {
        let label = if rank >= MAX_EXPORTED_SPACES {
            "others".to_owned()
        } else if tenant.is_empty() {
            "registry".to_owned()
        } else {
            format!("tenant/{tenant}")
        };
        bytes.with_label_values(&[&label]).add(usage.bytes as i64);
        keys.with_label_values(&[&label]).add(usage.keys as i64);
    }

    let mut families = collect(&[&bytes, &keys]);
    families.push(gauge_value(
        "hanse_store_keyspaces",
        "Number of non-empty key spaces.",
        spaces.len() as u64,
    ));
    families
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_telemetry::metrics::encode;

    #[test]
    fn space_metrics_have_bounded_cardinality() {
        let usage = |n: u64| SpaceUsage {
            bytes: n,
            keys: 1,
            compact_revision: -1,
            ..SpaceUsage::default()
        };
        let spaces = (0..10_000).map(|n| (format!("t{n}"), usage(n))).collect();
        let families = space_metrics(spaces);
        assert!(
            families
                .iter()
                .all(|family| family.get_metric().len() <= MAX_EXPORTED_SPACES + 1)
        );
        let text = encode(&families);
        assert!(text.contains("hanse_store_keyspaces 10000\n"), "{text}");
        assert!(
            text.contains("hanse_store_keyspace_bytes{keyspace=\"tenant/t9999\"} 9999\n"),
            "{text}"
        );
        assert!(
            text.contains("hanse_store_keyspace_keys{keyspace=\"others\"} 9900\n"),
            "{text}"
        );
        let rest: u64 = (0..9_900).sum();
        assert!(text.contains(&format!("hanse_store_keyspace_bytes{{keyspace=\"others\"}} {rest}\n")));
    }
}
