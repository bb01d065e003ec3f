//! Metrics of tenant clusters, connected clusters and controllers.
//!
//! Gauges are read at scrape time, so none outlives its object or its lease.

use hanse_api::fleet::placement_status::{STANDBY_READY, STANDBY_STARTING, STANDBY_UNAVAILABLE};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::addons::ADDONS_READY;
use hanse_api::tenants::VciStatus;
use hanse_api::tenants::adoption::has_own_keys;
use hanse_api::tenants::virtual_cluster_instance::Phase;
use hanse_api::{Conditions, Timestamp};
use hanse_controller::{ControllerStats, Scope};
use hanse_telemetry::metrics::{self, Histogram, MetricFamily, counter_value, gauge_value, with_label};
use std::time::Duration;

use crate::cache::ManagementCache;

/// Number of tenant clusters for which the expiry of the CA is exported.
const MAX_EXPORTED_CAS: usize = 20;
/// Upper bounds of the buckets for the start of a control plane, in seconds.
const START_BUCKETS: [f64; 14] = [
    1.0, 2.0, 3.0, 5.0, 7.5, 10.0, 15.0, 20.0, 30.0, 45.0, 60.0, 120.0, 300.0, 600.0,
];

/// Durations of wakes and failovers. Only the server that commits the end of one records it. Clones share their values.
#[derive(Clone, Debug)]
pub struct LifecycleMetrics {
    wake: Histogram,
    failover: Histogram,
}

impl Default for LifecycleMetrics {
    fn default() -> Self {
        Self {
            wake: metrics::histogram(
                "hanse_tenant_wake_duration_seconds",
                "Time from the wake of a tenant cluster until it is ready.",
                START_BUCKETS.to_vec(),
            ),
            failover: metrics::histogram(
                "hanse_tenant_failover_duration_seconds",
                "Time from the loss of a tenant cluster's host until it is ready on another.",
                START_BUCKETS.to_vec(),
            ),
        }
    }
}

impl LifecycleMetrics {
    /// Records the wake or the failover that a committed change of status has completed.
    pub(crate) fn observe(&self, before: &VciStatus, after: &VciStatus, now: Timestamp) {
        if before.sleep.is_waking()
            && !after.sleep.is_waking()
            && after.phase == Phase::Ready
            && let Some(wake) = &after.sleep.last_wake
        {
            self.wake.observe(now.since(wake.time).as_secs_f64());
        }
        if let Some(duration) = completed_failover(before, after) {
            self.failover.observe(duration.as_secs_f64());
        }
    }

    pub(crate) fn families(&self) -> Vec<MetricFamily> {
        metrics::collect(&[&self.wake, &self.failover])
    }
}

/// Returns the duration of the failover that a change of status completes. A promotion begins and ends in one change.
fn completed_failover(before: &VciStatus, after: &VciStatus) -> Option<Duration> {
    let change = after.placement.history.last()?;
    let duration = change.ready_at?.since(change.lost_at?);

    let earlier = before.placement.history.last();
    let was_complete = earlier.is_some_and(|earlier| earlier.epoch == change.epoch && earlier.ready_at.is_some());
    (!was_complete).then_some(duration)
}

/// Returns the label for the standby of a tenant cluster, or `None` if it neither has nor needs one.
fn standby_state(status: &VciStatus) -> Option<&'static str> {
    let condition = status.conditions.find(STANDBY_READY)?;
    Some(match condition.reason.as_str() {
        _ if condition.is_true() => "ready",
        STANDBY_STARTING => "starting",
        STANDBY_UNAVAILABLE => "unavailable",
        _ => "missing",
    })
}

/// Returns the gauges of all tenant clusters and connected clusters.
pub(crate) fn fleet_families(cache: &ManagementCache) -> Vec<MetricFamily> {
    let tenants = metrics::gauge_vec(
        "hanse_tenants",
        "Number of tenant clusters in the installation, by phase.",
        &["phase"],
    );
    for phase in [
        Phase::Pending,
        Phase::Ready,
        Phase::Sleeping,
        Phase::Failed,
        Phase::Unknown,
    ] {
        let in_phase = cache
            .tenants
            .iter()
            .filter(|(_, tenant)| tenant.object.status.phase == phase);
        let count = i64::try_from(in_phase.count()).unwrap_or(i64::MAX);
        tenants.with_label_values(&[&format!("{phase:?}")]).set(count);
    }

    let addons = metrics::gauge_vec(
        "hanse_tenant_addons_failing",
        "Number of tenant clusters whose condition AddonsReady is false, by its reason.",
        &["reason"],
    );
    for (_, tenant) in cache.tenants.iter() {
        let conditions = &tenant.object.status.conditions;
        if let Some(failed) = conditions.find(ADDONS_READY).filter(|c| c.is_false()) {
            addons.with_label_values(&[failed.reason.as_str()]).inc();
        }
    }

    let standbys = metrics::gauge_vec(
        "hanse_tenant_standbys",
        "Number of tenant clusters that have or need a standby, by its state.",
        &["state"],
    );
    for (_, tenant) in cache.tenants.iter() {
        if let Some(state) = standby_state(&tenant.object.status) {
            standbys.with_label_values(&[state]).inc();
        }
    }

    let mut families = metrics::collect(&[&tenants, &addons, &standbys]);
    families.extend(key_families(cache));
    for (key, cluster) in cache.clusters.iter() {
        let name = &key.name;
        let status = &cluster.object.status;
        if status.phase.is_empty() || cache.is_revoked(name) {
            continue;
        }
        let gauges = [
            gauge_value(
                "hanse_cluster_online",
                "1 if the agent of a connected cluster is online.",
                status.online,
            ),
            gauge_value(
                "hanse_cluster_tenants",
                "Number of tenant clusters that are assigned to a connected cluster.",
                cache.tenants_on(name) as u64,
            ),
        ];
        families.extend(gauges.map(|gauge| with_label(gauge, "agent", name)));
    }
    families
}

/// Returns the gauges of the tenants' CAs and encryption keys.
fn key_families(cache: &ManagementCache) -> Vec<MetricFamily> {
    let expiry = metrics::gauge_vec(
        "hanse_tenant_ca_expiry_timestamp_seconds",
        "Unix time at which the oldest trusted CA of a tenant cluster expires, for those that expire first.",
        &["project", "tenant"],
    );
    let rotations = metrics::gauge_vec(
        "hanse_tenant_key_rotations",
        "Number of tenant clusters whose keys are being rotated, by phase.",
        &["phase"],
    );

    let mut authorities = Vec::new();
    let mut compromised = 0;
    let mut unencrypted = 0;
    for (key, _) in cache.stores.iter() {
        // An external or adopted tenant cluster has its own CA.
        let Some((tenant, store)) = cache.placed(key).filter(|(tenant, _)| !has_own_keys(&tenant.object)) else {
            continue;
        };

        let keys = &store.spec.keys;
        let oldest = keys.previous.as_ref().unwrap_or(&keys.newest);
        authorities.push((oldest.status.ca_expires_at.as_millis() / 1000, key));
        if let Some(phase) = keys.phase() {
            rotations.with_label_values(&[format!("{phase:?}").as_str()]).inc();
        }
        if keys.compromise().is_some() {
            compromised += 1;
        }
        if keys.encryption.is_none() && !tenant.object.status.has_state_in_cluster() {
            unencrypted += 1;
        }
    }

    authorities.sort_unstable();
    for (seconds, key) in authorities.into_iter().take(MAX_EXPORTED_CAS) {
        let project = project_of_namespace(&key.namespace).unwrap_or_default();
        expiry.with_label_values(&[project, key.name.as_str()]).set(seconds);
    }

    let mut families = metrics::collect(&[&expiry, &rotations]);
    families.extend([
        gauge_value(
            "hanse_tenant_compromised_credentials",
            "Number of tenant clusters whose API server still trusts a compromised CA and signing key.",
            compromised,
        ),
        gauge_value(
            "hanse_tenant_unencrypted",
            "Number of tenant clusters with their state in the store, and no key for their Secrets.",
            unencrypted,
        ),
    ]);
    families
}

/// Returns the metrics of a controller that runs on this server.
pub(crate) fn controller_families(scope: &Scope, controller: &str, stats: &ControllerStats) -> [MetricFamily; 5] {
    [
        gauge_value(
            "hanse_controller_queue_depth",
            "Number of keys that are due.",
            stats.due as u64,
        ),
        gauge_value(
            "hanse_controller_failing_keys",
            "Number of keys whose last run failed.",
            stats.failing as u64,
        ),
        counter_value("hanse_controller_reconciles_total", "Number of runs.", stats.plans),
        counter_value(
            "hanse_controller_changes_total",
            "Number of runs that changed something.",
            stats.steps,
        ),
        counter_value(
            "hanse_controller_errors_total",
            "Number of failed runs, without conflicts.",
            stats.errors,
        ),
    ]
    .map(|family| {
        with_label(
            with_label(family, "controller", controller),
            "lease",
            scope.lease_name(),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn status(value: &Value) -> VciStatus {
        hanse_api::json::decode(value).unwrap()
    }

    #[test]
    fn failover_is_recorded_once_with_or_without_a_standby() {
        let lost = "2040-01-01T00:00:00Z";
        let ready = "2040-01-01T00:00:11Z";
        let starting = json!([{ "epoch": 3, "lostAt": lost }]);
        let complete = json!([{ "epoch": 3, "lostAt": lost, "readyAt": ready }]);
        let older = json!([{ "epoch": 2, "readyAt": lost }]);
        let none = json!([]);

        for (before, after, expected) in [
            (&none, &starting, None),
            (&starting, &complete, Some(11)),
            (&complete, &complete, None),
            (&none, &complete, Some(11)),
            (&older, &complete, Some(11)),
            (&none, &older, None),
        ] {
            let [old, new] = [before, after].map(|history| status(&json!({ "placement": { "history": history } })));
            let expected = expected.map(Duration::from_secs);
            assert_eq!(completed_failover(&old, &new), expected, "{before} {after}");
        }
    }

    #[test]
    fn standby_that_is_not_known_to_work_counts_as_missing() {
        assert_eq!(standby_state(&VciStatus::default()), None);
        for (holds, reason, expected) in [
            ("True", "Ready", "ready"),
            ("False", STANDBY_STARTING, "starting"),
            ("False", STANDBY_UNAVAILABLE, "unavailable"),
            ("False", "NoHost", "missing"),
            ("Unknown", "", "missing"),
        ] {
            let condition = json!({ "type": STANDBY_READY, "status": holds, "reason": reason });
            let state = standby_state(&status(&json!({ "conditions": [condition] })));
            assert_eq!(state, Some(expected), "{condition}");
        }
    }
}
