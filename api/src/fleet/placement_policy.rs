//! `hanse.dev/v1` PlacementPolicy: where tenant clusters may run, and whether they fail over.

use crate::meta::{Object, is_default};
use crate::name;
use crate::status::Cause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Seconds for which a host must be unreachable before its tenant clusters fail over, unless a policy says otherwise.
pub const DEFAULT_FAILOVER_AFTER_SECONDS: u32 = 10;
/// The default under the `helm` runtime. It leaves time for a restart of the agent's pod.
pub const DEFAULT_HELM_FAILOVER_AFTER_SECONDS: u32 = 60;
/// Seconds for which a region must be healthy before its tenant clusters return, unless a policy says otherwise.
pub const DEFAULT_FAILBACK_AFTER_SECONDS: u32 = 300;
/// Shortest wait, in seconds. A shorter one would mistake a leader election or a burst of packet loss for a failure.
pub const MIN_FAILOVER_AFTER_SECONDS: u32 = 3;
/// Longest wait, in seconds.
pub const MAX_FAILOVER_AFTER_SECONDS: u32 = 86_400;
/// Maximum number of regions in each list of a policy.
pub const MAX_POLICY_REGIONS: usize = 64;

/// A placement policy. It has no namespace, because only administrators may write one.
pub type PlacementPolicy = Object<PlacementPolicySpec, ()>;

/// Rules for the placement of tenant clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PlacementPolicySpec {
    /// Regions in which the control plane may run. Empty means all regions.
    #[serde(skip_serializing_if = "is_default")]
    pub allowed_regions: Vec<String>,
    /// Regions to try first, in this order.
    #[serde(skip_serializing_if = "is_default")]
    pub preferred_regions: Vec<String>,
    /// What happens when the host becomes unreachable, or cannot run the control plane.
    #[serde(skip_serializing_if = "is_default")]
    pub failover: FailoverPolicy,
    /// Whether a tenant cluster returns to its requested region after a failover or a drain.
    #[serde(skip_serializing_if = "is_default")]
    pub failback: FailbackPolicy,
    /// True if each tenant cluster gets a standby API server, unless it sets `spec.standby`. The default is false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<bool>,
    /// True if a failover or a drain may move a vCluster that has volume claims, which deletes its volumes. The default
    /// is false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discard_volumes: Option<bool>,
    /// Place of the state of new tenant clusters under the `helm` runtime. The default is `Platform`. A tenant
    /// cluster's policy cannot override the project's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backing_store: Option<super::intent::BackingStore>,
}

/// Settings of automatic failover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct FailoverPolicy {
    /// True if the tenant cluster gets another host. The default is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Seconds for which the host must be unreachable first, from 3 to 86400. The default is 10, or 60 under the
    /// `helm` runtime. A control plane that fails on a reachable host gets this time too, but at least 60 seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_seconds: Option<u32>,
}

/// Settings of automatic failback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct FailbackPolicy {
    /// True if the tenant cluster returns, as in a requested move. The default is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Seconds for which a host in the region must be connected first, from 3 to 86400. The default is 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_seconds: Option<u32>,
}

/// Validates a placement policy and returns all errors. It does not check that the regions exist.
pub fn validate(policy: &PlacementPolicy) -> Vec<Cause> {
    let mut errors = Vec::new();
    let name = &policy.metadata.name;
    if let Err(reason) = name::check_label(name) {
        errors.push(Cause::invalid(
            "metadata.name",
            format!("Invalid value: {name:?}: {reason}"),
        ));
    }

    let spec = &policy.spec;
    let allowed = &spec.allowed_regions;
    let preferred = &spec.preferred_regions;
    errors.extend(validate_regions("spec.allowedRegions", allowed, &[]));
    errors.extend(validate_regions("spec.preferredRegions", preferred, allowed));

    let min = MIN_FAILOVER_AFTER_SECONDS;
    let max = MAX_FAILOVER_AFTER_SECONDS;
    for (field, seconds) in [
        ("spec.failover.afterSeconds", spec.failover.after_seconds),
        ("spec.failback.afterSeconds", spec.failback.after_seconds),
    ] {
        if let Some(seconds) = seconds.filter(|n| !(min..=max).contains(n)) {
            let message = format!("Invalid value: {seconds}: must be from {min} to {max}");
            errors.push(Cause::invalid(field, message));
        }
    }
    errors
}

/// Validates a list of regions, which must be among `allowed` unless that is empty.
pub(crate) fn validate_regions(field: &str, regions: &[String], allowed: &[String]) -> Vec<Cause> {
    if regions.len() > MAX_POLICY_REGIONS {
        let message = format!("Too many: must have at most {MAX_POLICY_REGIONS} items");
        return vec![Cause::invalid(field, message)];
    }
    let mut errors = Vec::new();
    for (index, region) in regions.iter().enumerate() {
        let reason = if let Err(reason) = name::check_label(region) {
            format!("Invalid value: {region:?}: {reason}")
        } else if regions.iter().take(index).any(|earlier| earlier == region) {
            format!("Duplicate value: {region:?}")
        } else if !allowed.is_empty() && !allowed.contains(region) {
            format!("Invalid value: {region:?}: must be one of spec.allowedRegions")
        } else {
            continue;
        };
        errors.push(Cause::invalid(format!("{field}[{index}]"), reason));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn errors_name_the_field() {
        let many = Vec::from_iter((0..=MAX_POLICY_REGIONS).map(|n| format!("r{n}")));
        let cases = [
            (json!({}), ""),
            (json!({"preferredRegions": ["eu"], "failover": {"afterSeconds": 3}}), ""),
            (json!({"allowedRegions": ["EU"]}), "spec.allowedRegions[0]"),
            (json!({"allowedRegions": ["eu", "eu"]}), "spec.allowedRegions[1]"),
            (json!({"allowedRegions": many}), "spec.allowedRegions"),
            (
                json!({"allowedRegions": ["eu"], "preferredRegions": ["us"]}),
                "spec.preferredRegions[0]",
            ),
            (json!({"failover": {"afterSeconds": 2}}), "spec.failover.afterSeconds"),
            (json!({"failback": {"afterSeconds": 0}}), "spec.failback.afterSeconds"),
        ];
        for (spec, expected) in cases {
            let mut policy = PlacementPolicy::default();
            policy.metadata.name = "policy".into();
            policy.spec = serde_json::from_value(spec).unwrap();
            let fields = String::from_iter(validate(&policy).into_iter().map(|cause| cause.field));
            assert_eq!(fields, expected);
        }
    }
}
