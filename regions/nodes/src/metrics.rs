//! Metrics of claims and of the calls to their providers.

use std::time::Duration;

use hanse_providers::ProviderError;
use hanse_runtime::metrics::{self, HistogramVec, IntCounterVec, MetricFamily};

use crate::cache::{NodesCache, all};
use crate::calls::Outcome;

pub(crate) struct Metrics {
    calls: IntCounterVec,
    call_duration: HistogramVec,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            calls: metrics::counter_vec(
                "hanse_node_provider_calls_total",
                "Calls of this server to node providers, by result.",
                &["provider", "call", "result"],
            ),
            call_duration: metrics::histogram_vec(
                "hanse_node_provider_call_duration_seconds",
                "Duration of the calls of this server to node providers.",
                &["provider", "call"],
                vec![0.1, 1.0, 5.0, 15.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1800.0, 3600.0],
            ),
        }
    }
}

impl Metrics {
    pub(crate) fn record_call(&self, provider: &str, call: &str, outcome: &Outcome, duration: Duration) {
        let result = match outcome {
            Ok(_) => "ok",
            Err(ProviderError::NoCapacity(_)) => "no_capacity",
            Err(ProviderError::Invalid(_)) => "invalid",
            Err(ProviderError::Failed(_)) => "failed",
            Err(ProviderError::Cancelled) => "cancelled",
        };
        self.calls.with_label_values(&[provider, call, result]).inc();
        let durations = self.call_duration.with_label_values(&[provider, call]);
        durations.observe(duration.as_secs_f64());
    }

    pub(crate) fn families(&self, cache: &NodesCache) -> Vec<MetricFamily> {
        let claims = metrics::gauge_vec(
            "hanse_node_claims",
            "Number of node claims, by node type and phase.",
            &["node_type", "phase"],
        );
        for claim in all(&cache.claims) {
            let node_type = claim.status.allocation.as_ref().map_or("", |held| &held.node_type);
            claims
                .with_label_values(&[node_type, claim.status.phase.as_str()])
                .inc();
        }
        metrics::collect(&[&self.calls, &self.call_duration, &claims])
    }
}
