//! Metrics of a Raft group on this member. They use etcd's metric names where etcd has an equivalent.

use crate::group::Group;
use crate::group::Leadership;
use crate::types::NodeId;
use hanse_runtime::BoxError;
use hanse_runtime::meter::{Family, Histogram, Stopwatch};
use hanse_state::meters::{Counter, InFlight};
use openraft::async_runtime::WatchReceiver;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Snapshot and log size metrics of one group.
#[derive(Debug, Default)]
pub struct SnapshotMetrics {
    pub(crate) sending: InFlight,
    pub(crate) sent_bytes: Counter,
    pub(crate) receiving: InFlight,
    pub(crate) received_bytes: Counter,
    /// Bytes received so far of the most recent snapshot.
    pub(crate) spooled_bytes: AtomicU64,
    /// Number of outgoing transfers that were resumed after an interruption.
    pub(crate) resumed: Counter,
    pub(crate) installing: InFlight,
    pub(crate) installed_bytes: Counter,
    pub(crate) installed: Counter,
    /// Size of the log in bytes.
    pub(crate) log_bytes: OnceLock<Arc<AtomicU64>>,
}

/// Linearizable read metrics of one group.
#[derive(Debug, Default)]
pub struct ReadMetrics {
    pub(crate) reads: Counter,
    pub(crate) rounds: Counter,
}

/// Proposal and leadership metrics of one group.
#[derive(Debug)]
pub struct GroupMetrics {
    pub(crate) stopwatch: Stopwatch,
    /// Time from proposing a write on this member until its outcome is known here.
    pub(crate) commit: Histogram,
    pub(crate) failed: Counter,
    leader_changes: Counter,
}

impl Default for GroupMetrics {
    fn default() -> Self {
        Self {
            stopwatch: Stopwatch::default(),
            commit: Histogram::of_disk(),
            failed: Counter::default(),
            leader_changes: Counter::default(),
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
                self.leader_changes.add(1);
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
pub(crate) fn families(group: &Group, metrics: &GroupMetrics) -> Vec<Family> {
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
        Family::gauge(
            "etcd_server_proposals_committed_total",
            "Highest log index that this member knows to be committed.",
            committed,
        ),
        Family::gauge(
            "etcd_server_proposals_pending",
            "Number of writes from this member that await their outcome.",
            group.pending.len() as u64,
        ),
        Family::counter(
            "etcd_server_proposals_failed_total",
            "Number of writes from this member that failed without an outcome.",
            metrics.failed.get(),
        ),
        Family::counter(
            "etcd_server_leader_changes_seen_total",
            "Number of leader changes seen by this member.",
            metrics.leader_changes.get(),
        ),
        Family::gauge(
            "hanse_store_feature_level",
            "Feature level in use. It rises once all members support a higher one.",
            u64::from(group.machine.level()),
        ),
        Family::counter(
            "hanse_store_linearizable_reads_total",
            "Number of linearizable reads on this member.",
            group.read_metrics.reads.get(),
        ),
        Family::counter(
            "hanse_store_read_rounds_total",
            "Number of ReadIndex requests. Concurrent linearizable reads share one.",
            group.read_metrics.rounds.get(),
        ),
        Family::histogram(
            "hanse_store_commit_duration_seconds",
            "Time from proposing a write on this member until its outcome is known.",
            Vec::new(),
            &metrics.commit,
        ),
    ]);
    families.extend(snapshot_families(snapshots));
    families
}

fn snapshot_families(metrics: &SnapshotMetrics) -> [Family; 10] {
    [
        Family::gauge(
            "hanse_store_log_bytes",
            "Size of the Raft log on this member in bytes.",
            metrics.log_bytes.get().map_or(0, |bytes| bytes.load(Ordering::Relaxed)),
        ),
        Family::gauge(
            "etcd_server_snapshot_apply_in_progress_total",
            "Number of snapshots being installed.",
            metrics.installing.get(),
        ),
        Family::gauge(
            "hanse_store_snapshots_sending",
            "Number of snapshots being sent.",
            metrics.sending.get(),
        ),
        Family::gauge(
            "hanse_store_snapshots_receiving",
            "Number of snapshots being received.",
            metrics.receiving.get(),
        ),
        Family::counter(
            "hanse_store_snapshot_sent_bytes_total",
            "Snapshot bytes read for sending.",
            metrics.sent_bytes.get(),
        ),
        Family::counter(
            "hanse_store_snapshot_received_bytes_total",
            "Snapshot bytes received.",
            metrics.received_bytes.get(),
        ),
        Family::gauge(
            "hanse_store_snapshot_held_bytes",
            "Bytes received so far of the most recent snapshot.",
            metrics.spooled_bytes.load(Ordering::Relaxed),
        ),
        Family::counter(
            "hanse_store_snapshots_resumed_total",
            "Number of outgoing snapshot transfers that were resumed after an interruption.",
            metrics.resumed.get(),
        ),
        Family::counter(
            "hanse_store_snapshot_installed_bytes_total",
            "Snapshot bytes installed.",
            metrics.installed_bytes.get(),
        ),
        Family::counter(
            "hanse_store_snapshots_installed_total",
            "Number of snapshots installed.",
            metrics.installed.get(),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_runtime::meter;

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
        let _in_flight = metrics.installing.begin();
        let text = meter::text(&snapshot_families(&metrics));
        assert!(
            text.contains("etcd_server_snapshot_apply_in_progress_total 1\n"),
            "{text}"
        );
    }
}
