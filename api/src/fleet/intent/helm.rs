//! The parts of intents and reports that concern the `helm` runtime.

use super::adoption::Adoption;
use crate::meta::is_default;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The way in which an agent runs tenant control planes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Runtime {
    /// Processes on the agent's machine.
    #[default]
    Process,
    /// Releases of the vCluster chart in the agent's Kubernetes cluster.
    Helm,
    /// Deployments of the upstream Kubernetes images in the agent's Kubernetes cluster.
    Pod,
}

impl std::fmt::Display for Runtime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Process => "process",
            Self::Helm => "helm",
            Self::Pod => "pod",
        })
    }
}

/// The place where a vCluster stores its Kubernetes objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BackingStore {
    /// The replicated tenant store of Hanse. The tenant cluster can move and fail over.
    #[default]
    Platform,
    /// The store that the chart deploys in the connected cluster. The tenant cluster stays there.
    Cluster,
}

/// A tenant cluster that runs as a release of the vCluster chart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HelmIntent {
    /// Host namespace, which the agent creates or adopts. It never changes.
    pub namespace: String,
    /// Set if the namespace and the release existed before the tenant cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Box<Adoption>>,
    /// Name of the release. It never changes.
    pub release: String,
    /// Place of the tenant's state. It never changes.
    #[serde(skip_serializing_if = "is_default")]
    pub backing_store: BackingStore,
    /// True if the release is scaled to zero. `config` is then empty, and nothing is installed or upgraded.
    #[serde(skip_serializing_if = "is_default")]
    pub sleeping: bool,
    /// True if a compute quota applies. The agent then asks a server for the limits of the namespace.
    #[serde(skip_serializing_if = "is_default")]
    pub has_quota: bool,
    /// Labels and annotations of the namespace.
    #[serde(skip_serializing_if = "is_default")]
    pub host_metadata: crate::tenants::definition::Metadata,
    /// Digest of the objects to apply in the namespace. The agent fetches them with a store call.
    #[serde(skip_serializing_if = "is_default")]
    pub host_objects_digest: String,
    /// Desired chart and values.
    #[serde(skip_serializing_if = "is_default")]
    pub config: HelmConfig,
    /// The chart and values that last worked, if they are not the desired ones. A host that has no release installs
    /// them first, and then upgrades.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<HelmConfig>,
}

/// A chart and its values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HelmConfig {
    /// Chart to install.
    pub chart: ChartRef,
    /// Values that have passed the policy, with the Kubernetes version, and without what Hanse implements itself.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub values: Map<String, Value>,
    /// True if a user has turned on the sync of Ingresses. A host that does not limit their domains refuses that.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_ingress_policy: bool,
}

impl HelmConfig {
    /// Returns the digest by which reports refer to this configuration.
    pub fn digest(&self) -> String {
        let mut config = serde_json::json!(self);
        config.sort_all_objects();
        super::short_digest(&config)
    }
}

/// Source and version of the vCluster chart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChartRef {
    /// URL of a chart repository or OCI registry, from a template. Empty for the agent's own source.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub repo: String,
    /// Name of the chart, from a template. Empty for `vcluster`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Exact version, such as `0.36.1`.
    pub version: String,
}
