//! Metrics of snapshots.

use hanse_api::services::snapshot::SnapshotTrigger;
use hanse_telemetry::metrics::{self, Histogram, IntCounter, IntCounterVec, Registry};

/// Metrics of the snapshots that this server handles.
#[derive(Clone, Debug)]
pub struct SnapshotMetrics {
    finished: IntCounterVec,
    pub(crate) duration: Histogram,
    pub(crate) abandoned: IntCounter,
    pub(crate) archived_bytes: IntCounter,
    pub(crate) history_failures: IntCounter,
    pub(crate) history_gaps: IntCounter,
}

impl SnapshotMetrics {
    /// Creates the metrics, and exports them.
    pub fn register(registry: &Registry) -> Self {
        let finished = metrics::counter_vec("hanse_snapshots_total", "Finished snapshots.", &["trigger", "result"]);
        let buckets = vec![0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0, 300.0, 900.0];
        let duration = metrics::histogram("hanse_snapshot_duration_seconds", "Time to write a snapshot.", buckets);
        let help = "Deleted snapshots whose file could not be deleted.";
        let abandoned = metrics::counter("hanse_snapshot_files_abandoned_total", help);

        let help = "Size of the changes that were archived.";
        let archived_bytes = metrics::counter("hanse_history_archived_bytes_total", help);
        let help = "Attempts to archive changes that have failed.";
        let history_failures = metrics::counter("hanse_history_failures_total", help);
        let help = "Interruptions after which the times of some changes were not known.";
        let history_gaps = metrics::counter("hanse_history_gaps_total", help);

        let all = Self {
            finished: metrics::register(registry, finished),
            duration: metrics::register(registry, duration),
            abandoned: metrics::register(registry, abandoned),
            archived_bytes: metrics::register(registry, archived_bytes),
            history_failures: metrics::register(registry, history_failures),
            history_gaps: metrics::register(registry, history_gaps),
        };

        // Every series is exported from the start, with a count of zero.
        for trigger in [
            SnapshotTrigger::Manual,
            SnapshotTrigger::Schedule,
            SnapshotTrigger::Restore,
            SnapshotTrigger::History,
        ] {
            all.finished(trigger, true).reset();
            all.finished(trigger, false).reset();
        }
        all
    }

    pub(crate) fn finished(&self, trigger: SnapshotTrigger, has_completed: bool) -> IntCounter {
        let trigger = match trigger {
            SnapshotTrigger::Manual => "manual",
            SnapshotTrigger::Schedule => "schedule",
            SnapshotTrigger::Restore => "restore",
            SnapshotTrigger::History => "history",
        };
        let result = if has_completed { "completed" } else { "failed" };
        self.finished.with_label_values(&[trigger, result])
    }
}
