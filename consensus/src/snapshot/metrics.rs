//! Metrics of snapshot transfers.

use hanse_telemetry::metrics::{IntCounter, IntGauge, MetricFamily, collect, counter, gauge, gauge_value};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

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
    /// Size in bytes of the entries that the log store caches.
    pub(crate) log_cache_bytes: OnceLock<Arc<AtomicU64>>,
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
            log_cache_bytes: OnceLock::new(),
        }
    }
}

impl SnapshotMetrics {
    pub(crate) fn metric_families(&self) -> Vec<MetricFamily> {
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
        families.push(gauge_value(
            "hanse_store_log_cache_bytes",
            "Memory in bytes that holds the most recent entries of the Raft log.",
            self.log_cache_bytes
                .get()
                .map_or(0, |bytes| bytes.load(Ordering::Relaxed)),
        ));
        families
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_telemetry::metrics::{GaugeGuard, encode};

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
