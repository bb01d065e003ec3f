//! `hanse.dev/v1` NodePoolSet: the state of a tenant cluster's pools. Only the autoscaler writes it.

use crate::meta::{Object, is_default};
use crate::nodes::ResourceList;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The pools of the tenant cluster of the same name. They are declared in its `vcluster.yaml`.
pub type NodePoolSet = Object<(), NodePoolSetStatus>;

/// The result of the autoscaler's latest plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodePoolSetStatus {
    /// The state of each pool.
    #[serde(skip_serializing_if = "is_default")]
    pub pools: Vec<PoolStatus>,
    /// Pending pods, and what they wait for.
    #[serde(skip_serializing_if = "is_default")]
    pub waiting: Vec<WaitingPods>,
    /// Pools and gangs for which no claim is created for a while, after failures.
    #[serde(skip_serializing_if = "is_default")]
    pub backoffs: Vec<Backoff>,
    /// Nodes that are cordoned for a voluntary removal. Their claims are deleted once they are empty.
    #[serde(skip_serializing_if = "is_default")]
    pub removals: Vec<Removal>,
}

/// The voluntary removal of a node, while it can still be cancelled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Removal {
    /// Name of the node and of its claim.
    #[serde(skip_serializing_if = "is_default")]
    pub node: String,
    /// `Empty`, `Underutilized`, `Drifted` or `ScaledDown`.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// Human-readable explanation.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// True if the decision still held after the cordon, so that the pods are being evicted.
    #[serde(skip_serializing_if = "is_default")]
    pub is_evicting: bool,
    /// Start of the cordon, or of the eviction.
    #[serde(skip_serializing_if = "is_default")]
    pub since: Option<Timestamp>,
}

/// Observed state of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PoolStatus {
    /// Name of the pool.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Name of its NodeProvider.
    #[serde(skip_serializing_if = "is_default")]
    pub provider: String,
    /// Desired number of nodes of a static pool.
    #[serde(skip_serializing_if = "is_default")]
    pub quantity: Option<u32>,
    /// Number of its claims.
    #[serde(skip_serializing_if = "is_default")]
    pub nodes: u32,
    /// Number of its nodes that are initialized and healthy.
    #[serde(skip_serializing_if = "is_default")]
    pub ready: u32,
    /// Total capacity of its claims. `nvidia.com/gpu` and `amd.com/gpu` count physical GPUs.
    #[serde(skip_serializing_if = "is_default")]
    pub capacity: ResourceList,
    /// Its limits.
    #[serde(skip_serializing_if = "is_default")]
    pub limits: ResourceList,
    /// Machine-readable reason why it is not at its target, such as `RepairPaused`. Usually empty.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// Human-readable explanation, with what would help.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
}

/// Pending pods of one shape.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WaitingPods {
    /// ID of the shape.
    #[serde(skip_serializing_if = "is_default")]
    pub shape: String,
    /// One of the pods, as `namespace/name`.
    #[serde(skip_serializing_if = "is_default")]
    pub example: String,
    /// Number of pods.
    #[serde(skip_serializing_if = "is_default")]
    pub count: u32,
    /// True if they keep waiting unless something changes, and false if nodes are on their way.
    #[serde(skip_serializing_if = "is_default")]
    pub is_blocked: bool,
    /// Machine-readable reason, such as `NoNodeTypeFits` or `GpuQuotaExceeded`.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// Why they wait, and what would help.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
}

/// A pause after failures.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Backoff {
    /// What is paused: `pool/<name>`, `replace/<node>`, `gang/<namespace>/<name>` or `shape/<id>/<pods>`.
    #[serde(skip_serializing_if = "is_default")]
    pub key: String,
    /// Number of consecutive failures.
    #[serde(skip_serializing_if = "is_default")]
    pub failures: u32,
    /// End of the pause.
    #[serde(skip_serializing_if = "is_default")]
    pub until: Option<Timestamp>,
    /// The latest failure.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
}
