//! Metrics of a Raft group on this member. They use etcd's metric names where etcd has an equivalent.

use crate::replica::Replica;
use crate::types::{Leadership, NodeId};
use hanse_base::BoxError;
use hanse_telemetry::metrics::{
    Histogram, IntCounter, MetricFamily, collect, counter, disk_buckets, gauge_value, histogram,
};
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Proposal and leadership metrics of one group.
#[derive(Debug)]
pub(crate) struct GroupMetrics {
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
pub(crate) fn families(replica: &Replica, metrics: &GroupMetrics) -> Vec<MetricFamily> {
    let group = &replica.group;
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
        &replica.reader.metrics.reads,
        &replica.reader.metrics.read_index_requests,
    ]));
    families.extend(snapshots.metric_families());
    families
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
