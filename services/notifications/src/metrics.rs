//! Prometheus metrics of deliveries. The label `scope` tells the webhooks of projects from those of the platform.

use hanse_api::kinds::PLATFORM_NAMESPACE;
use hanse_telemetry::metrics::{IntCounter, Registry, counter_vec, register};

#[derive(Clone, Debug)]
pub(crate) struct ScopeMetrics {
    pub(crate) successes: IntCounter,
    pub(crate) failures: IntCounter,
    pub(crate) expired: IntCounter,
    pub(crate) overflowed: IntCounter,
}

#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    project: ScopeMetrics,
    platform: ScopeMetrics,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let help = "Attempts to deliver an event to a webhook.";
        let requests = register(
            registry,
            counter_vec("hanse_webhook_requests_total", help, &["scope", "result"]),
        );
        let help = "Events that were discarded before a webhook acknowledged them.";
        let dropped = register(
            registry,
            counter_vec("hanse_webhook_events_dropped_total", help, &["scope", "reason"]),
        );

        let [project, platform] = ["project", "platform"].map(|scope| ScopeMetrics {
            successes: requests.with_label_values(&[scope, "success"]),
            failures: requests.with_label_values(&[scope, "failure"]),
            expired: dropped.with_label_values(&[scope, "expired"]),
            overflowed: dropped.with_label_values(&[scope, "overflow"]),
        });
        Self { project, platform }
    }

    /// Returns the metrics of the webhooks in `namespace`.
    pub(crate) fn of(&self, namespace: &str) -> &ScopeMetrics {
        if namespace == PLATFORM_NAMESPACE {
            &self.platform
        } else {
            &self.project
        }
    }
}
