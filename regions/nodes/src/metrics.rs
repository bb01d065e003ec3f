//! Metrics of claims, of GPUs and of the calls to their providers.

use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::nodes::capacity::GpuSamples;
use hanse_autoscaler::capacity_report;
use hanse_providers::{Machine, ProviderError};
use hanse_telemetry::metrics::{self, HistogramVec, IntCounterVec, MetricFamily, gauge_value, with_label};

use crate::cache::{NodesCache, all};
use crate::gpu_activity::Measurements;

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
    pub(crate) fn record_call(
        &self,
        provider: &str,
        call: &str,
        outcome: &Result<Machine, ProviderError>,
        duration: Duration,
    ) {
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

    pub(crate) fn families(&self, cache: &NodesCache, samples: &GpuSamples, now: Timestamp) -> Vec<MetricFamily> {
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
        families.extend(quarantine_families(cache));
        families.extend(rollout_families(cache));
        families.extend(tenant_gpu_families(cache, samples));
        families
    }
}

fn rollout_families(cache: &NodesCache) -> Vec<MetricFamily> {
    let nodes = metrics::gauge_vec(
        "hanse_node_rollout_nodes",
        "Number of private nodes that are current, that wait for their replacement, or whose replacement is blocked.",
        &["state"],
    );
    for set in all(&cache.pool_sets) {
        let rollout = &set.status.rollout;
        let waiting = rollout.nodes.saturating_sub(rollout.current + rollout.blocked);
        for (state, count) in [
            ("current", rollout.current),
            ("waiting", waiting),
            ("blocked", rollout.blocked),
        ] {
            nodes.with_label_values(&[state]).add(count.into());
        }
    }
    metrics::collect(&[&nodes])
}

fn quarantine_families(cache: &NodesCache) -> Vec<MetricFamily> {
    let quarantined = metrics::gauge_vec(
        "hanse_node_machines_quarantined",
        "Number of quarantined machines.",
        &["provider"],
    );
    let skipped = metrics::counter_vec(
        "hanse_node_machines_not_quarantined_total",
        "Machines that were released with a fault after a limit on quarantine was reached.",
        &["provider"],
    );
    for provider in all(&cache.providers) {
        let labels = [provider.name()];
        let status = &provider.status;
        quarantined
            .with_label_values(&labels)
            .set(i64::try_from(status.quarantined.len()).unwrap_or(i64::MAX));
        skipped.with_label_values(&labels).inc_by(status.not_quarantined.into());
    }
    metrics::collect(&[&quarantined, &skipped])
}

fn oldest_unready(cache: &NodesCache) -> Option<Timestamp> {
    let claims = all(&cache.claims).into_iter();
    let unready = claims.filter(|claim| matches!(claim.status.phase.as_str(), "Provisioning" | "Joining"));
    unready.filter_map(|claim| claim.metadata.creation_timestamp).min()
}

/// Returns the numbers that `hanse gpus --by tenant` shows. An unknown one has no series.
fn tenant_gpu_families(cache: &NodesCache, samples: &GpuSamples) -> Vec<MetricFamily> {
    let prices = cache.prices.objects().next().map(|list| list.spec.clone());
    let prices = prices.unwrap_or_default();

    let mut families = Vec::new();
    for (model, project, gpus) in Measurements::new(&all(&cache.claims), samples, Some(&prices)).tenants() {
        let mut add = |name, help, value: u64, divisor| {
            let family = with_label(metrics::fraction_value(name, help, value, divisor), "model", model);
            let family = with_label(family, "project", project);
            families.push(with_label(family, "tenant", &gpus.tenant));
        };
        add("hanse_tenant_gpus_allocated", "GPUs of node claims.", gpus.allocated, 1);
        add("hanse_tenant_gpus_used", "GPUs that pods request.", gpus.used, 1);

        let Some(activity) = gpus.activity else {
            continue;
        };
        add("hanse_tenant_gpus_busy", "GPUs measured as busy.", activity.busy, 1);
        add("hanse_tenant_gpus_idle", "GPUs measured as idle.", activity.idle, 1);
        let percent = activity.utilization_percent;
        add("hanse_tenant_gpu_utilization_ratio", "Mean utilization.", percent, 100);
        if let Some(mib) = activity.memory_used_mib {
            add("hanse_tenant_gpu_memory_used_bytes", "Used GPU memory.", mib << 20, 1);
        }
        if let Some(micros) = activity.idle_cost_micros_per_hour {
            let help = "Hourly cost of idle GPUs, in the currency of the price list.";
            add("hanse_tenant_gpu_idle_hourly_cost", help, micros, 1_000_000);
        }
    }
    families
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
