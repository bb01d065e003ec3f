//! The metrics of one shared resource.

use hanse_telemetry::metrics::{self, IntCounter, IntGauge, MetricFamily, Registry};

/// The metrics of one limit. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Meter {
    /// Name of the limit in metrics and messages.
    pub limit: &'static str,
    /// The amount in use.
    pub used: IntGauge,
    /// Number of requests for a share that were rejected.
    pub rejections: IntCounter,
    /// Number of shares that were taken away.
    pub evictions: IntCounter,
}

impl Meter {
    /// Creates the metrics of `limit`.
    pub fn new(limit: &'static str) -> Self {
        Self {
            limit,
            used: metrics::gauge("hanse_share_used", "Amount of a shared resource that is in use."),
            rejections: metrics::counter(
                "hanse_share_rejections_total",
                "Number of times that a holder was rejected because it had its share of a full resource.",
            ),
            evictions: metrics::counter(
                "hanse_share_evictions_total",
                "Number of times that the largest holder of a full resource lost a part of it.",
            ),
        }
    }

    /// Creates the metrics of `limit`, and adds them to `registry`.
    pub fn registered(limit: &'static str, registry: &Registry) -> Self {
        let meter = Self::new(limit);
        meter.register(registry);
        meter
    }

    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &Registry) {
        let meter = self.clone();
        // A callback needs a name that is valid for a metric. A process registers each limit once.
        let name = format!("share_{}", self.limit.replace('-', "_")).leak();
        metrics::register_callback(registry, name, move || meter.families());
    }

    fn families(&self) -> Vec<MetricFamily> {
        let families = metrics::collect(&[&self.used, &self.rejections, &self.evictions]);
        let labelled = |family| metrics::with_label(family, "limit", self.limit);
        families.into_iter().map(labelled).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_series_of_the_same_metrics() {
        let registry = Registry::new();
        Meter::registered("requests", &registry).used.set(1);
        Meter::registered("request-bytes", &registry).used.set(2);

        let text = metrics::encode(&registry.gather());
        assert_eq!(text.matches("# TYPE hanse_share_used").count(), 1, "{text}");
        assert!(text.contains(r#"hanse_share_used{limit="request-bytes"} 2"#), "{text}");
    }
}
