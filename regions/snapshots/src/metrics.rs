//! Metrics of snapshots.

use hanse_api::resources::snapshot::SnapshotTrigger;
use hanse_runtime::metrics::{self, Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry};

/// Metrics of the snapshots that this server handles. The gauges are 0 unless it holds the fleet lease.
#[derive(Clone, Debug)]
pub struct SnapshotMetrics {
    finished: IntCounterVec,
    pub(crate) duration: Histogram,
    pub(crate) abandoned: IntCounter,
    failing_schedules: IntGaugeVec,
    pub(crate) stored_bytes: IntGauge,
}

impl SnapshotMetrics {
    /// Creates the metrics, and exports them.
    pub fn register(registry: &Registry) -> Self {
        let finished = metrics::counter_vec("hanse_snapshots_total", "Finished snapshots.", &["trigger", "result"]);
        let buckets = vec![0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0, 300.0, 900.0];
        let duration = metrics::histogram("hanse_snapshot_duration_seconds", "Time to write a snapshot.", buckets);
        let help = "Deleted snapshots whose file could not be deleted.";
        let abandoned = metrics::counter("hanse_snapshot_files_abandoned_total", help);
        let help = "Tenant clusters whose last scheduled snapshot failed.";
        let failing = metrics::gauge_vec("hanse_snapshot_schedules_failing", help, &["storage"]);
        let stored = metrics::gauge(
            "hanse_snapshot_storage_bytes",
            "Size of the snapshots in the installation's storage.",
        );
        let all = Self {
            finished: metrics::register(registry, finished),
            duration: metrics::register(registry, duration),
            abandoned: metrics::register(registry, abandoned),
            failing_schedules: metrics::register(registry, failing),
            stored_bytes: metrics::register(registry, stored),
        };
        for trigger in [
            SnapshotTrigger::Manual,
            SnapshotTrigger::Schedule,
            SnapshotTrigger::Restore,
        ] {
            all.finished(trigger, true).reset();
            all.finished(trigger, false).reset();
        }
        all.failing_schedules(true).set(0);
        all.failing_schedules(false).set(0);
        all
    }

    /// Returns the gauge for one kind of storage, so that a project's broken bucket hides no other failure.
    pub(crate) fn failing_schedules(&self, has_own_bucket: bool) -> IntGauge {
        let storage = if has_own_bucket { "project" } else { "installation" };
        self.failing_schedules.with_label_values(&[storage])
    }

    pub(crate) fn finished(&self, trigger: SnapshotTrigger, has_completed: bool) -> IntCounter {
        let trigger = match trigger {
            SnapshotTrigger::Manual => "manual",
            SnapshotTrigger::Schedule => "schedule",
            SnapshotTrigger::Restore => "restore",
        };
        let result = if has_completed { "completed" } else { "failed" };
        self.finished.with_label_values(&[trigger, result])
    }
}
