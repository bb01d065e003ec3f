//! Bounds the bytes that a namespace keeps in the cluster's etcd, with a count and a size for each resource.
//!
//! A ResourceQuota enforces the counts. `storage.yaml` enforces the sizes, and rejects resources that have no count.

use crate::config::{LimitsConfig, ObjectLimit};
use hanse_api::access::quota::Amounts;
use hanse_api::quantity::Quantity;
use hanse_k8s::{ApiClient, ApiError};
use serde_json::Value;
use std::collections::BTreeMap;

/// Annotation that tells the admission policy to reject new Events in a namespace.
pub(super) const TOO_MANY_EVENTS: &str = "hanse.dev/too-many-events";
/// The resource that ResourceQuotas ignore.
const EVENTS: &str = "events";
/// Number of further objects of each resource that a quota admits, for the agent and a vCluster's control plane.
/// `reserve.yaml` keeps others from using them.
const RESERVE: u64 = 20;
/// Maximum size in KiB of an object that the cluster's controllers create, if its resource has no limit.
pub(super) const OTHER_KIB: u32 = 128;
/// Size in KiB that admits 1 MiB of data in Base64, with its metadata.
const DATA_KIB: u32 = 1408;
/// Maximum number of levels in an entry of `managedFields`. A CronJob has fewer than 20.
const MAX_FIELD_DEPTH: usize = 28;
/// Maximum number of keys on one of those levels.
const MAX_FIELD_KEYS: usize = 5000;

const DEFAULTS: [(&str, ObjectLimit); 26] = [
    ("configmaps", limit(100, DATA_KIB)),
    ("controllerrevisions.apps", limit(200, 64)),
    ("cronjobs.batch", limit(50, 64)),
    ("daemonsets.apps", limit(20, 64)),
    ("deployments.apps", limit(100, 64)),
    ("endpoints", limit(300, 64)),
    ("endpointslices.discovery.k8s.io", limit(400, 64)),
    (EVENTS, limit(2000, 8)),
    ("horizontalpodautoscalers.autoscaling", limit(100, 16)),
    ("ingresses.networking.k8s.io", limit(100, 32)),
    ("jobs.batch", limit(200, 64)),
    ("leases.coordination.k8s.io", limit(100, 16)),
    ("limitranges", limit(20, 16)),
    ("networkpolicies.networking.k8s.io", limit(100, 16)),
    ("persistentvolumeclaims", limit(200, 16)),
    ("poddisruptionbudgets.policy", limit(100, 16)),
    ("pods", limit(500, 128)),
    ("replicasets.apps", limit(400, 64)),
    ("replicationcontrollers", limit(20, 64)),
    ("resourcequotas", limit(20, 32)),
    ("rolebindings.rbac.authorization.k8s.io", limit(100, 16)),
    ("roles.rbac.authorization.k8s.io", limit(100, 16)),
    ("secrets", limit(150, DATA_KIB)),
    ("serviceaccounts", limit(100, 16)),
    ("services", limit(300, 32)),
    ("statefulsets.apps", limit(50, 64)),
];

const fn limit(count: u32, kib: u32) -> ObjectLimit {
    ObjectLimit { count, kib }
}

/// The limit of each resource that customers may create.
pub(super) struct StorageLimits<'a>(BTreeMap<&'a str, ObjectLimit>);

impl<'a> StorageLimits<'a> {
    /// Returns the defaults, with the changes and additions of `config`.
    pub(super) fn new(config: &'a LimitsConfig) -> Self {
        let configured = config.objects.iter().map(|(name, limit)| (name.as_str(), *limit));
        let mut limits = BTreeMap::from(DEFAULTS);
        limits.extend(configured);
        Self(limits)
    }

    /// Returns the resources that customers may create.
    pub(super) fn resources(&self) -> Vec<&'a str> {
        Vec::from_iter(self.0.keys().copied())
    }

    /// Returns the maximum number of objects of each resource that a ResourceQuota can count.
    pub(super) fn counts(&self) -> BTreeMap<&str, u32> {
        let counted = self.0.iter().filter(|(name, _)| **name != EVENTS);
        counted.map(|(name, limit)| (*name, limit.count)).collect()
    }

    /// Returns the hard limits of a namespace's ResourceQuotas.
    pub(super) fn hard(&self) -> Amounts {
        let mut hard = Amounts::new();
        for (name, count) in self.counts() {
            hard.insert(format!("count/{name}"), Quantity::whole(u64::from(count) + RESERVE));
            // The difference between the two counts reveals pods that have outlived their grace period.
            if name == "pods" {
                hard.insert(name.to_owned(), Quantity::whole(count.into()));
            }
        }
        hard
    }

    /// Returns the maximum size in KiB of an object of each resource.
    pub(super) fn sizes(&self) -> BTreeMap<&str, u32> {
        self.0.iter().map(|(name, limit)| (*name, limit.kib)).collect()
    }

    /// Returns true if `namespace` has as many Events as it may have.
    pub(super) async fn has_too_many_events(&self, api: &ApiClient, namespace: &str) -> Result<bool, ApiError> {
        let path = format!("/api/v1/namespaces/{namespace}/{EVENTS}?limit=1");
        let page: Value = api.get(&path).await?;
        let listed = page["items"].as_array().map_or(0, Vec::len) as u64;
        let remaining = page["metadata"]["remainingItemCount"].as_u64().unwrap_or(0);

        let count = listed.saturating_add(remaining);
        Ok(self.0.get(EVENTS).is_some_and(|limit| count >= u64::from(limit.count)))
    }
}

/// Returns an expression that bounds the depth of `managedFields`, the only part of a built-in object that a user can
/// nest without limit. The API server copies the text of an object once for each level, which could take many seconds.
pub(super) fn is_measurable() -> String {
    // CEL has no recursion, so each level has its own loop. The time of a loop grows with the square of its length.
    let mut check = "false".to_owned();
    for depth in (0..MAX_FIELD_DEPTH).rev() {
        let outer = format!("level{depth}");
        let inner = format!("level{}", depth + 1);
        check = format!("size({outer}) <= {MAX_FIELD_KEYS} && {outer}.all(key, [{outer}[key]].all({inner}, {check}))");
    }

    let entry = format!("[entry.?fieldsV1.orValue({{}})].all(level0, {check})");
    format!("object.?metadata.?managedFields.orValue([]).all(entry, {entry})")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The guide states this bound.
    #[test]
    fn defaults_admit_at_most_800_mib() {
        const ETCD_REQUEST_KIB: u64 = 1536;
        let most = |limit: ObjectLimit| {
            let kib = u64::from(limit.kib) * 3 / 2;
            (u64::from(limit.count) + RESERVE) * kib.min(ETCD_REQUEST_KIB)
        };
        let kib: u64 = DEFAULTS.into_iter().map(|(_, limit)| most(limit)).sum();
        assert!(kib <= 800 << 10, "{kib} KiB");
    }

    #[test]
    fn operator_changes_and_adds_limits() {
        let objects = json!({"secrets": {"count": 1000, "kib": 64}, "widgets.example.com": {"count": 5, "kib": 1}});
        let config: LimitsConfig = serde_json::from_value(json!({"objects": objects})).unwrap();

        let hard = StorageLimits::new(&config).hard();
        assert_eq!(hard["count/secrets"], Quantity::whole(1020));
        assert_eq!(hard["count/widgets.example.com"], Quantity::whole(25));
        assert_eq!(hard["count/configmaps"], Quantity::whole(120));
        assert!(!hard.contains_key("count/events"));
    }
}
