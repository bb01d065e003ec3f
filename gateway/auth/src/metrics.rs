//! Metrics of logins.

use hanse_api::access::IdentityState;
use hanse_shares::Meter;
use hanse_telemetry::metrics::{
    IntCounter, IntCounterVec, IntGaugeVec, Registry, counter, counter_vec, gauge_vec, register,
};

/// Metrics of logins and of the revalidation of identities. Cheap to clone.
#[derive(Clone)]
pub struct LoginMetrics {
    failed: IntCounter,
    throttled: IntCounterVec,
    emergency: IntCounter,
    identity_checks: IntCounterVec,
    identities: IntGaugeVec,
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
        let emergency = counter(
            "hanse_gateway_emergency_logins_total",
            "Number of password logins by emergency users while passwords are turned off.",
        );
        let identity_checks = counter_vec(
            "hanse_gateway_identity_checks_total",
            "Number of revalidations of identities by this server, by the resulting state.",
            &["state"],
        );
        let identities = gauge_vec(
            "hanse_gateway_identities",
            "Number of identities in the installation, by the result of their last revalidation.",
            &["state"],
        );
        Self {
            emergency: register(registry, emergency),
            identity_checks: register(registry, identity_checks),
            identities: register(registry, identities),
            failed: register(registry, failed),
            throttled: register(registry, throttled),
            hashes: Meter::registered("password-hashes", registry),
        }
    }

    /// Counts a failed login.
    pub fn login_failed(&self) {
        self.failed.inc();
    }

    /// Counts an emergency login.
    pub fn emergency_login(&self) {
        self.emergency.inc();
    }

    /// Counts a revalidation that has ended in `state`.
    pub fn identity_checked(&self, state: IdentityState) {
        self.identity_checks.with_label_values(&[state.as_str()]).inc();
    }

    /// Sets the number of identities in `state`.
    pub fn set_identities(&self, state: IdentityState, count: i64) {
        self.identities.with_label_values(&[state.as_str()]).set(count);
    }

    /// Counts a throttled login. `limit` names the limit that was exceeded: `address`, `account` or `requests`.
    pub fn login_throttled(&self, limit: &'static str) {
        self.throttled.with_label_values(&[limit]).inc();
    }
}
