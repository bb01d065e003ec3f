//! Metrics of claims, of GPUs and of the calls to their providers.

use std::time::Duration;

use hanse_api::Timestamp;
use hanse_autoscaler::capacity_report;
use hanse_providers::ProviderError;
use hanse_runtime::metrics::{self, HistogramVec, IntCounterVec, MetricFamily, gauge_value, with_label};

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

    pub(crate) fn families(&self, cache: &NodesCache, now: Timestamp) -> Vec<MetricFamily> {
        // A series that starts at 0 lets `increase` see the first machines of a provider.
        for (provider, _) in cache.providers.iter() {
            for call in ["create", "delete"] {
                for result in ["ok", "no_capacity", "invalid", "failed"] {
                    self.calls.with_label_values(&[provider.name.as_str(), call, result]);
                }
            }
        }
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
        let mut families = metrics::collect(&[&self.calls, &self.call_duration, &claims]);
        families.push(metrics::seconds_value(
            "hanse_node_claim_oldest_unready_age_seconds",
            "Age of the oldest node claim that is being provisioned or is joining, or 0 if there is none.",
            oldest_unready(cache).map_or(Duration::ZERO, |created| now.since(created)),
        ));
        families.extend(gpu_families(cache, now));
        families
    }
}

fn oldest_unready(cache: &NodesCache) -> Option<Timestamp> {
    let claims = all(&cache.claims).into_iter();
    let unready = claims.filter(|claim| matches!(claim.status.phase.as_str(), "Provisioning" | "Joining"));
    unready.filter_map(|claim| claim.metadata.creation_timestamp).min()
}

/// Returns the numbers that `hanse gpus` shows for each model.
fn gpu_families(cache: &NodesCache, now: Timestamp) -> Vec<MetricFamily> {
    let mut families = Vec::new();
    for gpus in capacity_report(
        now,
        &all(&cache.types),
        &all(&cache.claims),
        &all(&cache.reservations),
        &[],
    ) {
        for (name, help, value) in [
            ("hanse_gpus_capacity", "GPUs of all node types.", gpus.capacity),
            ("hanse_gpus_allocated", "GPUs of node claims.", Some(gpus.allocated)),
            ("hanse_gpus_used", "GPUs that pods request.", Some(gpus.used)),
            ("hanse_gpus_reserved", "GPUs of reservations.", Some(gpus.reserved)),
            ("hanse_gpus_available", "GPUs that are free.", gpus.available),
        ] {
            families.extend(value.map(|value| with_label(gauge_value(name, help, value), "model", &gpus.model)));
        }
    }
    families
}
