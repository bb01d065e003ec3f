//! Metrics of a Raft group on this member. They use etcd's metric names where etcd has an equivalent.

use crate::group::Group;
use crate::group::Leadership;
use crate::types::NodeId;
use hanse_runtime::BoxError;
use hanse_runtime::metrics::{
    Histogram, IntCounter, IntGauge, MetricFamily, collect, counter, disk_buckets, gauge, gauge_value, histogram,
};
use openraft::async_runtime::WatchReceiver;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Snapshot and log size metrics of one group.
#[derive(Debug)]
pub struct SnapshotMetrics {
    pub(crate) sending: IntGauge,
    pub(crate) sent_bytes: IntCounter,
    pub(crate) receiving: IntGauge,
    pub(crate) received_bytes: IntCounter,
    pub(crate) spooled_bytes: IntGauge,
    pub(crate) resumed: IntCounter,
    pub(crate) installing: IntGauge,
    pub(crate) installed_bytes: IntCounter,
    pub(crate) installed: IntCounter,
    /// Size of the log in bytes, as counted by the log store.
    pub(crate) log_bytes: OnceLock<Arc<AtomicU64>>,
}

impl Default for SnapshotMetrics {
    fn default() -> Self {
        Self {
            sending: gauge("hanse_store_snapshots_sending", "Number of snapshots being sent."),
            sent_bytes: counter(
                "hanse_store_snapshot_sent_bytes_total",
                "Snapshot bytes read for sending.",
            ),
            receiving: gauge("hanse_store_snapshots_receiving", "Number of snapshots being received."),
            received_bytes: counter("hanse_store_snapshot_received_bytes_total", "Snapshot bytes received."),
            spooled_bytes: gauge(
                "hanse_store_snapshot_spooled_bytes",
                "Bytes received so far of the most recent snapshot.",
            ),
            resumed: counter(
                "hanse_store_snapshots_resumed_total",
                "Number of outgoing snapshot transfers that were resumed after an interruption.",
            ),
            installing: gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "Number of snapshots being installed.",
            ),
            installed_bytes: counter(
                "hanse_store_snapshot_installed_bytes_total",
                "Snapshot bytes installed.",
            ),
            installed: counter(
                "hanse_store_snapshots_installed_total",
                "Number of snapshots installed.",
            ),
            log_bytes: OnceLock::new(),
        }
    }
}

impl SnapshotMetrics {
    fn metric_families(&self) -> Vec<MetricFamily> {
        let mut families = collect(&[
            &self.sending,
            &self.sent_bytes,
            &self.receiving,
            &self.received_bytes,
            &self.spooled_bytes,
            &self.resumed,
            &self.installing,
            &self.installed_bytes,
            &self.installed,
        ]);
        families.push(gauge_value(
            "hanse_store_log_bytes",
            "Size of the Raft log on this member in bytes.",
            self.log_bytes.get().map_or(0, |bytes| bytes.load(Ordering::Relaxed)),
        ));
        families
    }
}

/// Linearizable read metrics of one group.
#[derive(Debug)]
pub struct ReadMetrics {
    pub(crate) reads: IntCounter,
    pub(crate) read_index_requests: IntCounter,
}

impl Default for ReadMetrics {
    fn default() -> Self {
        Self {
            reads: counter(
                "hanse_store_linearizable_reads_total",
                "Number of linearizable reads on this member.",
            ),
            read_index_requests: counter(
                "hanse_store_read_index_requests_total",
                "Number of ReadIndex requests. Concurrent linearizable reads share one.",
            ),
        }
    }
}

/// Proposal and leadership metrics of one group.
#[derive(Debug)]
pub struct GroupMetrics {
    pub(crate) commit: Histogram,
    pub(crate) failed: IntCounter,
    leader_changes: IntCounter,
}

impl Default for GroupMetrics {
    fn default() -> Self {
        Self {
            commit: histogram(
                "hanse_store_commit_duration_seconds",
                "Time from proposing a write on this member until its outcome is known.",
                disk_buckets(),
            ),
            failed: counter(
                "etcd_server_proposals_failed_total",
                "Number of writes from this member that failed without an outcome.",
            ),
            leader_changes: counter(
                "etcd_server_leader_changes_seen_total",
                "Number of leader changes seen by this member.",
            ),
        }
    }
}

impl GroupMetrics {
    /// Counts leader changes until `stop` is cancelled. As in etcd, regaining contact with the same leader is not a
    /// change.
    pub(crate) async fn count_leader_changes(
        self: Arc<Self>,
        mut leadership: watch::Receiver<Leadership>,
        stop: CancellationToken,
    ) -> Result<(), BoxError> {
        let mut last: Option<(NodeId, u64)> = None;
        loop {
            let (leader, term) = {
                let now = leadership.borrow_and_update();
                (now.leader, now.term)
            };
            if let Some(leader) = leader
                && last != Some((leader, term))
            {
                last = Some((leader, term));
                self.leader_changes.inc();
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(()),
                changed = leadership.changed() => if changed.is_err() { return Ok(()) },
            }
        }
    }
}

/// Returns all metrics of a group on this member.
pub(crate) fn families(group: &Group, metrics: &GroupMetrics) -> Vec<MetricFamily> {
    let committed = group
        .raft
        .metrics()
        .borrow_watched()
        .local_committed
        .as_ref()
        .map_or(0, |id| id.index);
    let snapshots = group.snapshot_receiver.spool().metrics();
    let mut families = group.machine.metric_families();
    families.extend([
        gauge_value(
            "etcd_server_proposals_committed_total",
            "Highest log index that this member knows to be committed.",
            committed,
        ),
        gauge_value(
            "etcd_server_proposals_pending",
            "Number of writes from this member that await their outcome.",
            group.pending.len() as u64,
        ),
        gauge_value(
            "hanse_store_feature_level",
            "Feature level in use. It rises once all members support a higher one.",
            u64::from(group.machine.level()),
        ),
    ]);
    families.extend(collect(&[&metrics.commit, &metrics.failed, &metrics.leader_changes]));
    families.extend(collect(&[
        &group.read_metrics.reads,
        &group.read_metrics.read_index_requests,
    ]));
    families.extend(snapshots.metric_families());
    families
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_runtime::metrics::{GaugeGuard, encode};

    #[tokio::test]
    async fn each_new_leader_or_term_is_counted_once() {
        let metrics = Arc::new(GroupMetrics::default());
        let (sender, receiver) = watch::channel(Leadership::default());
        let stop = CancellationToken::new();
        let counting = Arc::clone(&metrics).count_leader_changes(receiver, stop.clone());
        let publish = async {
            for (leader, term, expected) in [
                (Some(1), 1, 1),
                (None, 2, 1),
                (Some(1), 1, 1),
                (Some(1), 3, 2),
                (Some(2), 4, 3),
            ] {
                sender.send_replace(Leadership {
                    leader,
                    term,
                    ..Leadership::default()
                });
                while metrics.leader_changes.get() != expected {
                    tokio::task::yield_now().await;
                }
                tokio::task::yield_now().await;
            }
            stop.cancel();
        };
        let (done, ()) = tokio::join!(counting, publish);
        done.unwrap();
        assert_eq!(metrics.leader_changes.get(), 3);
    }

    #[test]
    fn snapshot_installation_in_progress_is_exported() {
        let metrics = SnapshotMetrics::default();
        let _in_flight = GaugeGuard::new(&metrics.installing);
        let text = encode(&metrics.metric_families());
        assert!(
            text.contains("etcd_server_snapshot_apply_in_progress_total 1\n"),
            "{text}"
        );
    }
}
