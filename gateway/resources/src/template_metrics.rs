//! The metric of templates in admission.

use hanse_api::status::{Reason, Status};
use hanse_telemetry::metrics::{IntCounterVec, Registry, counter_vec, register};

/// Counts admissions with a template. Cheap to clone.
#[derive(Clone)]
pub struct TemplateMetrics {
    admissions: IntCounterVec,
}

impl TemplateMetrics {
    /// Registers the metric.
    pub fn new(registry: &Registry) -> Self {
        let admissions = counter_vec(
            "hanse_gateway_template_admissions_total",
            "Number of times that a template was resolved to admit a tenant cluster, by result.",
            &["result"],
        );
        Self {
            admissions: register(registry, admissions),
        }
    }

    /// Counts the result of resolving a template for a tenant cluster.
    pub(crate) fn count_admission(&self, rejection: Option<&Status>) {
        let result = match rejection.map(|status| &status.reason) {
            None => "rendered",
            Some(Reason::Forbidden) => "forbidden",
            Some(Reason::Invalid) => "invalid",
            Some(_) => "error",
        };
        self.admissions.with_label_values(&[result]).inc();
    }
}
