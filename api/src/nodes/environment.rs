//! `management.loft.sh/v1` NodeEnvironment: infrastructure that the machines of one tenant cluster and provider share.

use crate::meta::{Condition, Object, is_default};
use crate::nodes::Labels;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A node environment. A controller creates it before the first claim that needs it, and deletes it with the tenant.
pub type NodeEnvironment = Object<NodeEnvironmentSpec, NodeEnvironmentStatus>;

/// Description of a node environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeEnvironmentSpec {
    /// Name of the NodeProvider.
    #[serde(skip_serializing_if = "is_default")]
    pub provider_ref: String,
    /// Name of the tenant cluster. Empty for the project's standalone machines.
    #[serde(skip_serializing_if = "is_default")]
    pub v_cluster_ref: String,
    /// Properties that are passed to the provider as data.
    #[serde(skip_serializing_if = "is_default")]
    pub properties: Labels,
}

/// Observed state of a node environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeEnvironmentStatus {
    /// `Pending`, `Available`, `Releasing` or `Failed`.
    #[serde(skip_serializing_if = "is_default")]
    pub phase: String,
    /// What it waits for or why it failed.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// UID of the tenant cluster.
    #[serde(rename = "tenantUID", skip_serializing_if = "is_default")]
    pub tenant_uid: String,
    /// Region whose coordinator manages the environment. Empty for the fleet.
    #[serde(skip_serializing_if = "is_default")]
    pub coordinator: String,
    /// Number of times that the current operation of the provider has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub attempts: u32,
    /// Time of the next attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub retry_at: Option<Timestamp>,
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}
