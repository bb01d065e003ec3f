//! `management.loft.sh/v1` Cluster: a connected cluster, where one agent runs tenant control planes.

use super::intent::{PodOffer, Runtime};
use crate::access::{AccessEntry, Owner};
use crate::meta::{Condition, Object, is_default};
use crate::name;
use crate::status::Cause;
use crate::tenants::version_catalog::Download;
use crate::time::Timestamp;
use hanse_meta::Conditions;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// Cluster condition: the agent runs the version of the servers.
pub const AGENT_UP_TO_DATE: &str = "AgentUpToDate";
/// Cluster condition, present only while it is false: the last agent with a valid token was allowed to enrol.
pub const AGENT_ENROLLED: &str = "AgentEnrolled";

/// A connected cluster.
pub type Cluster = Object<ClusterSpec, ClusterStatus>;

/// Desired state of a connected cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Name of the region that the cluster is in.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub region: String,
    /// True if the cluster is connected through an agent that dials out.
    pub network_peer: bool,
    /// If true, no new tenant clusters are placed on this cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unusable: bool,
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// User or team that owns the object.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    /// Access list: the verbs that users and teams may use on the object.
    #[serde(skip_serializing_if = "is_default")]
    pub access: Vec<AccessEntry>,
    /// Limits that replace the defaults, by name. Changing them needs the verb `update` on `limits.hanse.dev`.
    #[serde(skip_serializing_if = "is_default")]
    #[serde(deserialize_with = "crate::quantity::quantities")]
    #[schemars(extend("additionalProperties" = { "type": "string", "format": "quantity" }))]
    pub limits: BTreeMap<String, String>,
    /// Fields that Hanse does not read, preserved as they are.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: BTreeMap<String, Value>,
}

/// Observed state of a connected cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterStatus {
    /// Lifecycle phase: empty (no agent yet), `Initialized` or `Failed`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub phase: String,
    /// Machine-readable reason for the phase.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Human-readable explanation of the phase.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// True if the cluster's agent is connected to the coordinator of its region.
    pub online: bool,
    /// UID of the namespace `kube-system` of the Kubernetes cluster that the agent runs in. It is unique among
    /// connected clusters.
    #[serde(rename = "kubernetesUID", skip_serializing_if = "String::is_empty")]
    pub kubernetes_uid: String,
    /// Version of the agent's binary, as last reported.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub agent_version: String,
    /// Upgrade that the platform has requested from the agent, until it is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_upgrade: Option<AgentUpgrade>,
    /// Runtime of the tenant clusters here. Absent if the agent has not reported that it can run any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime: Option<Runtime>,
    /// Present if tenant clusters with private nodes can run here under the `pod` runtime, besides those of `runtime`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodOffer>,
    /// Version of the vCluster chart for new tenant clusters that request none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub default_chart_version: String,
    /// Kubernetes versions that tenant clusters can run here, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kubernetes_versions: Vec<String>,
    /// Kubernetes version of new tenant clusters that request none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub default_kubernetes_version: String,
    /// The offered Kubernetes versions that the agent has not downloaded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kubernetes_downloads: Vec<Download>,
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

impl ClusterStatus {
    /// Returns true if this status includes a report of the agent, and so what the cluster offers.
    pub const fn has_report(&self) -> bool {
        !self.agent_version.is_empty()
    }

    /// Iterates over the runtimes that the agent offers.
    pub fn runtimes(&self) -> impl Iterator<Item = Runtime> {
        let has_both = self.runtime == Some(Runtime::Helm) && self.pod.is_some();
        self.runtime.into_iter().chain(has_both.then_some(Runtime::Pod))
    }

    /// Returns the runtime that a tenant cluster would have here. `current` is the one that it has had so far.
    pub fn runtime_for(&self, current: Option<Runtime>, has_private_nodes: bool) -> Runtime {
        match (self.runtime.unwrap_or_default(), current) {
            (Runtime::Helm, Some(Runtime::Process | Runtime::Pod)) => Runtime::Pod,
            (Runtime::Helm, None) if has_private_nodes && self.pod.is_some() => Runtime::Pod,
            (own, _) => own,
        }
    }

    /// Returns the Kubernetes versions of `runtime`, and the default among them.
    pub fn versions_of(&self, runtime: Runtime) -> (&[String], &str) {
        match (runtime, &self.pod) {
            (Runtime::Pod, Some(pod)) => (&pod.kubernetes_versions, &pod.default_kubernetes_version),
            (Runtime::Pod, None) if self.runtime != Some(runtime) => (&[], ""),
            _ => (&self.kubernetes_versions, &self.default_kubernetes_version),
        }
    }

    /// Returns the condition that compares the agent's version with that of the servers.
    pub fn agent_up_to_date(&self) -> Option<&Condition> {
        self.conditions.find(AGENT_UP_TO_DATE)
    }
}

/// An upgrade of an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AgentUpgrade {
    /// Version to upgrade to.
    pub version: String,
    /// Time at which the upgrade was requested.
    pub start_time: Timestamp,
}

/// Validates a connected cluster and returns all errors.
pub fn validate(cluster: &Cluster) -> Vec<Cause> {
    let mut errors = Vec::new();
    if let Err(reason) = name::check_label(&cluster.metadata.name) {
        errors.push(Cause::invalid(
            "metadata.name",
            format!("Invalid value: {:?}: {reason}", cluster.metadata.name),
        ));
    }
    let region = &cluster.spec.region;
    if !region.is_empty()
        && let Err(reason) = name::check_label(region)
    {
        errors.push(Cause::invalid(
            "spec.region",
            format!("Invalid value: {region:?}: {reason}"),
        ));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_regions_are_labels() {
        let mut cluster = Cluster::default();
        cluster.metadata.name = "eu-1".into();
        assert!(validate(&cluster).is_empty());
        cluster.metadata.name = "EU".into();
        cluster.spec.region = "not a region".into();
        let fields: Vec<String> = validate(&cluster).into_iter().map(|f| f.field).collect();
        assert_eq!(fields, ["metadata.name", "spec.region"]);
    }
}
