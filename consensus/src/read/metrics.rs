//! Metrics of linearizable reads.

use hanse_telemetry::metrics::{IntCounter, counter};

/// Linearizable read metrics of one group.
#[derive(Debug)]
pub(crate) struct ReadMetrics {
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
