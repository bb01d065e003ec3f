//! Metrics of logins.

use hanse_shares::Meter;
use hanse_telemetry::metrics::{IntCounter, IntCounterVec, Registry, counter, counter_vec, register};

/// Counters of failed and throttled logins. Cheap to clone.
#[derive(Clone)]
pub struct LoginMetrics {
    failed: IntCounter,
    throttled: IntCounterVec,
    pub(crate) hashes: Meter,
}

impl LoginMetrics {
    /// Creates the counters and registers them.
    pub fn new(registry: &Registry) -> Self {
        let failed = counter(
            "hanse_gateway_logins_failed_total",
            "Number of invalid credentials and rejected logins.",
        );
        let throttled = counter_vec(
            "hanse_gateway_logins_throttled_total",
            "Number of failed logins and login requests that were throttled, by the limit exceeded.",
            &["limit"],
        );
        Self {
            failed: register(registry, failed),
            throttled: register(registry, throttled),
            hashes: Meter::registered("password-hashes", registry),
        }
    }

    /// Counts a failed login.
    pub fn login_failed(&self) {
        self.failed.inc();
    }

    /// Counts a throttled login. `limit` names the limit that was exceeded: `address`, `account` or `requests`.
    pub fn login_throttled(&self, limit: &'static str) {
        self.throttled.with_label_values(&[limit]).inc();
    }
}
