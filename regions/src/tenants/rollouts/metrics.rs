//! Metrics of rollouts. They are read from the cache, so every server exports the same values.

use std::sync::Arc;

use hanse_api::tenants::rollout::{RolloutPhase, RolloutStatus};
use hanse_controller::SharedCache;
use hanse_telemetry::metrics::{self, IntGaugeVec, MetricFamily, Registry};

use crate::cache::ManagementCache;

/// Exports the progress of each template's latest rollout, and of the rollout of each patch release.
pub fn export_metrics(registry: &Registry, cache: &Arc<SharedCache<ManagementCache>>) {
    let cache = Arc::clone(cache);
    metrics::register_callback(registry, "rollouts", move || cache.read(families));
}

pub(super) fn families(cache: &ManagementCache) -> Vec<MetricFamily> {
    let phases = metrics::gauge_vec(
        "hanse_template_rollout_phase",
        "1 for the phase of a template's latest rollout, and 0 for the other phases.",
        &["template", "phase"],
    );
    let tenants = metrics::gauge_vec(
        "hanse_template_rollout_tenants",
        "Number of tenant clusters in a template's latest rollout, by state.",
        &["template", "state"],
    );

    for (name, template) in cache.templates.iter() {
        if let Some(rollout) = &template.object.status.rollout {
            record(&phases, &tenants, name, rollout);
        }
    }

    let patch_phases = metrics::gauge_vec(
        "hanse_kubernetes_patch_rollout_phase",
        "1 for the phase of the rollout of a Kubernetes patch release, and 0 for the other phases.",
        &["version", "phase"],
    );
    let patch_tenants = metrics::gauge_vec(
        "hanse_kubernetes_patch_rollout_tenants",
        "Number of tenant clusters in the rollout of a Kubernetes patch release, by state.",
        &["version", "state"],
    );
    for entry in cache.versions.objects() {
        if let Some(rollout) = &entry.status.rollout {
            record(&patch_phases, &patch_tenants, entry.name(), rollout);
        }
    }
    metrics::collect(&[&phases, &tenants, &patch_phases, &patch_tenants])
}

fn record(phases: &IntGaugeVec, tenants: &IntGaugeVec, name: &str, rollout: &RolloutStatus) {
    for (label, phase) in [
        ("Progressing", RolloutPhase::Progressing),
        ("Paused", RolloutPhase::Paused),
        ("Complete", RolloutPhase::Complete),
    ] {
        let gauge = phases.with_label_values(&[name, label]);
        gauge.set(i64::from(rollout.phase == phase));
    }
    for (state, count) in [
        ("pending", rollout.pending),
        ("updating", rollout.batch.len()),
        ("verified", rollout.verified),
        ("failed", rollout.failures.len()),
        ("skipped", rollout.skipped.len()),
        ("render_error", rollout.render_errors),
    ] {
        let gauge = tenants.with_label_values(&[name, state]);
        gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}
