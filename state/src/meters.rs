//! Prometheus metrics of the store. They use etcd's names wherever etcd has an equivalent metric.

use crate::pb::command::{command::Op, outcome::Answer};
use crate::pb::{Command, Outcome, TxnRequest, request_op::Request};
use hanse_runtime::meter::{Family, Histogram, Kind, Stopwatch};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A monotonic counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Increments the counter by `delta`.
    pub fn add(&self, delta: u64) {
        self.0.fetch_add(delta, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Gauge of in-flight operations. An operation is counted until its guard is dropped.
#[derive(Debug, Default)]
pub struct InFlight(Arc<AtomicU64>);

/// Guard returned by [`InFlight::begin`].
#[derive(Debug)]
pub struct InFlightGuard(Arc<AtomicU64>);

impl InFlight {
    /// Counts one operation until the guard is dropped.
    pub fn begin(&self) -> InFlightGuard {
        self.0.fetch_add(1, Ordering::Relaxed);
        InFlightGuard(Arc::clone(&self.0))
    }

    /// Returns the number of operations in flight.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Metrics of the log writer.
#[derive(Debug)]
pub struct WriterMetrics {
    pub(crate) stopwatch: Stopwatch,
    /// Duration of each sync.
    pub(crate) sync: Histogram,
    /// Number of requests made durable. Dividing it by the number of syncs gives the mean batch size.
    pub(crate) requests: Counter,
}

impl Default for WriterMetrics {
    fn default() -> Self {
        Self {
            stopwatch: Stopwatch::default(),
            sync: Histogram::of_disk(),
            requests: Counter::default(),
        }
    }
}

impl WriterMetrics {
    /// Returns the metric families to export.
    pub fn metric_families(&self) -> Vec<Family> {
        vec![
            Family::histogram(
                "etcd_disk_wal_fsync_duration_seconds",
                "Latency of syncing the write-ahead log.",
                Vec::new(),
                &self.sync,
            ),
            Family::counter(
                "hanse_store_log_requests_total",
                "Number of write requests made durable. Concurrent requests share one sync.",
                self.requests.get(),
            ),
        ]
    }
}

/// Metrics of the state machine, counted since this member started.
#[derive(Debug)]
pub(crate) struct MachineMetrics {
    pub(crate) stopwatch: Stopwatch,
    /// Time taken to write a batch of applied changes to the engine.
    pub(crate) commit: Histogram,
    /// Time taken to apply a batch, including its commit.
    pub(crate) apply: Histogram,
    pub(crate) commands: Counter,
    pub(crate) rejected: Counter,
    pub(crate) puts: Counter,
    pub(crate) deletes: Counter,
    pub(crate) txns: Counter,
    pub(crate) ranges: Counter,
    pub(crate) leases: LeaseMetrics,
}

/// Counters of lease operations.
#[derive(Debug, Default)]
pub(crate) struct LeaseMetrics {
    pub(crate) granted: Counter,
    pub(crate) revoked: Counter,
    pub(crate) renewed: Counter,
    pub(crate) expired: Counter,
}

impl Default for MachineMetrics {
    fn default() -> Self {
        Self {
            stopwatch: Stopwatch::default(),
            commit: Histogram::of_disk(),
            apply: Histogram::of_requests(),
            commands: Counter::default(),
            rejected: Counter::default(),
            puts: Counter::default(),
            deletes: Counter::default(),
            txns: Counter::default(),
            ranges: Counter::default(),
            leases: LeaseMetrics::default(),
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
        self.commands.add(1);
        let expired = match &outcome.answer {
            Some(Answer::Refusal(_)) | None => return self.rejected.add(1),
            Some(Answer::Expired(expired)) => u64::from(expired.leases),
            Some(_) => 0,
        };
        match kind {
            CommandKind::Put => self.puts.add(1),
            CommandKind::Delete => self.deletes.add(1),
            CommandKind::Txn => self.txns.add(1),
            CommandKind::Grant => self.leases.granted.add(1),
            CommandKind::Revoke => self.leases.revoked.add(1),
            CommandKind::KeepAlive => self.leases.renewed.add(1),
            CommandKind::Expire => self.leases.expired.add(expired),
            CommandKind::Other => {}
        }
    }

    /// Returns the metric families to export.
    pub(crate) fn metric_families(&self) -> Vec<Family> {
        let applied = |op: &str| {
            vec![
                ("version", "v3".to_owned()),
                ("op", op.to_owned()),
                ("success", "true".to_owned()),
            ]
        };
        let mut families = vec![
            Family::histogram(
                "etcd_disk_backend_commit_duration_seconds",
                "Latency of writing a batch of applied changes to the engine.",
                Vec::new(),
                &self.commit,
            ),
            Family::histogram(
                "etcd_server_apply_duration_seconds",
                "Latency of applying a batch of log entries, including its commit.",
                applied("Batch"),
                &self.apply,
            ),
        ];
        let counters = [
            ("etcd_mvcc_put_total", "Number of puts applied.", &self.puts),
            ("etcd_mvcc_delete_total", "Number of deletes applied.", &self.deletes),
            ("etcd_mvcc_txn_total", "Number of transactions applied.", &self.txns),
            ("etcd_mvcc_range_total", "Number of range reads.", &self.ranges),
            (
                "etcd_debugging_lease_granted_total",
                "Number of leases granted.",
                &self.leases.granted,
            ),
            (
                "etcd_debugging_lease_revoked_total",
                "Number of leases revoked.",
                &self.leases.revoked,
            ),
            (
                "etcd_debugging_lease_renewed_total",
                "Number of lease renewals.",
                &self.leases.renewed,
            ),
            (
                "etcd_debugging_server_lease_expired_total",
                "Number of leases that expired.",
                &self.leases.expired,
            ),
            (
                "hanse_store_commands_applied_total",
                "Number of commands applied.",
                &self.commands,
            ),
            (
                "hanse_store_commands_refused_total",
                "Number of commands that the state machine rejected.",
                &self.rejected,
            ),
        ];
        families.extend(counters.map(|(name, help, count)| Family::counter(name, help, count.get())));
        families
    }
}

/// Maximum number of key spaces that are exported individually. The rest are summed into one sample.
pub(crate) const MAX_EXPORTED_SPACES: usize = 100;

/// Returns usage metrics per key space. Only the largest are exported by name, to bound the cardinality when there are
/// thousands of tenants.
pub(crate) fn space_metrics(mut spaces: Vec<(String, crate::store::SpaceUsage)>) -> Vec<Family> {
    spaces.retain(|(_, usage)| usage.keys > 0);
    spaces.sort_by(|(a, x), (b, y)| y.bytes.cmp(&x.bytes).then_with(|| a.cmp(b)));
    let mut bytes = Family::new(
        "hanse_store_space_bytes",
        "Size of a key space's keys and history in bytes. The smallest key spaces are summed as \"others\".",
        Kind::Gauge,
    );
    let mut keys = Family::new(
        "hanse_store_space_keys",
        "Number of keys in a key space, including deleted keys that have not been pruned.",
        Kind::Gauge,
    );
    let count = spaces.len() as u64;
    let rest = spaces.split_off(spaces.len().min(MAX_EXPORTED_SPACES));
    for (name, usage) in spaces {
        let name = if name.is_empty() {
            "registry".to_owned()
        } else {
            format!("tenant/{name}")
        };
        bytes = bytes.and(vec![("space", name.clone())], usage.bytes);
        keys = keys.and(vec![("space", name)], usage.keys as u64);
    }
    if !rest.is_empty() {
        let sum = |field: fn(&crate::store::SpaceUsage) -> u64| rest.iter().map(|(_, usage)| field(usage)).sum();
        let name = vec![("space", "others".to_owned())];
        bytes = bytes.and(name.clone(), sum(|usage| usage.bytes));
        keys = keys.and(name, sum(|usage| usage.keys as u64));
    }
    let spaces = Family::gauge("hanse_store_spaces", "Number of non-empty key spaces.", count);
    vec![spaces, bytes, keys]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::SpaceUsage;
    use hanse_runtime::meter;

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
                .all(|family| family.samples.len() <= MAX_EXPORTED_SPACES + 1)
        );
        let text = meter::text(&families);
        assert!(text.contains("hanse_store_spaces 10000\n"), "{text}");
        assert!(
            text.contains("hanse_store_space_bytes{space=\"tenant/t9999\"} 9999\n"),
            "{text}"
        );
        assert!(
            text.contains("hanse_store_space_keys{space=\"others\"} 9900\n"),
            "{text}"
        );
        let rest: u64 = (0..9_900).sum();
        assert!(text.contains(&format!("hanse_store_space_bytes{{space=\"others\"}} {rest}\n")));
    }

    #[test]
    fn in_flight_operation_is_counted_until_guard_is_dropped() {
        let in_flight = InFlight::default();
        let (first, second) = (in_flight.begin(), in_flight.begin());
        assert_eq!(in_flight.get(), 2);
        drop(first);
        assert_eq!(in_flight.get(), 1);
        drop(second);
        assert_eq!(in_flight.get(), 0);
    }
}
