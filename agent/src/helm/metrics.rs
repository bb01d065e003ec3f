//! Metrics of the runs of helm, for vClusters and for apps.

use hanse_telemetry::metrics::{self, Histogram, IntCounterVec, IntGauge, MetricFamily};
use std::time::Duration;

pub(super) struct HelmMetrics {
    pub(super) pending: IntGauge,
    pub(super) sandboxed: IntGauge,
    runs: IntCounterVec,
    duration: Histogram,
}

impl Default for HelmMetrics {
    fn default() -> Self {
        let runs = metrics::counter_vec(
            "hanse_agent_helm_runs_total",
            "Number of finished runs of helm.",
            &["result"],
        );
        for result in ["success", "failure"] {
            runs.with_label_values(&[result]).reset();
        }

        Self {
            pending: metrics::gauge(
                "hanse_agent_helm_pending_runs",
                "Number of runs of helm that are queued or running.",
            ),
            sandboxed: metrics::gauge(
                "hanse_agent_helm_sandboxed",
                "1 if the kernel provides the sandbox for helm.",
            ),
            runs,
            duration: metrics::histogram(
                "hanse_agent_helm_run_duration_seconds",
                "Duration of the runs of helm.",
                vec![0.1, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0, 900.0],
            ),
        }
    }
}

impl HelmMetrics {
    pub(super) fn record(&self, has_failed: bool, elapsed: Duration) {
        let result = if has_failed { "failure" } else { "success" };
        self.runs.with_label_values(&[result]).inc();
        self.duration.observe(elapsed.as_secs_f64());
    }

    pub(super) fn families(&self) -> Vec<MetricFamily> {
        metrics::collect(&[&self.pending, &self.sandboxed, &self.runs, &self.duration])
    }
}
