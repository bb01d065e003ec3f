//! `hanse.dev/v1` NodePoolSet: the state of a tenant cluster's pools. Only the autoscaler writes it.

use crate::meta::{Object, is_default};
use crate::nodes::ResourceList;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Prefix of [`WaitingPods::example`] if it names a ProvisioningRequest.
pub const REQUEST_PREFIX: &str = "provisioningrequest:";
/// Reason of a ProvisioningRequest's pods: ready nodes have space for all of them.
pub const CAPACITY_BOOKED: &str = "CapacityBooked";
/// Reason of a ProvisioningRequest's pods: the space that was booked is no longer there.
pub const CAPACITY_LOST: &str = "CapacityLost";
/// Reason of a ProvisioningRequest's pods: a check has found too little space.
pub const CAPACITY_NOT_FOUND: &str = "CapacityIsNotFound";
/// Reason of a ProvisioningRequest's pods: waiting would not help.
pub const UNSATISFIABLE: &str = "Unsatisfiable";

/// The pools of the tenant cluster of the same name. They are declared in its `vcluster.yaml`.
pub type NodePoolSet = Object<(), NodePoolSetStatus>;

/// Maximum number of outdated nodes that a status lists.
pub const MAX_OUTDATED_NODES: usize = 50;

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
    /// The spare capacity that the tenant cluster's CapacityBuffers ask for.
    #[serde(skip_serializing_if = "is_default")]
    pub buffers: Vec<BufferStatus>,
    /// Pools and gangs for which no claim is created for a while, after failures.
    #[serde(skip_serializing_if = "is_default")]
    pub backoffs: Vec<Backoff>,
    /// Nodes that are cordoned for a voluntary removal. Their claims are deleted once they are empty.
    #[serde(skip_serializing_if = "is_default")]
    pub removals: Vec<Removal>,
    /// Nodes on which evicted pods are expected.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub arrivals: Vec<Arrival>,
    /// Progress of the replacement of outdated nodes.
    #[serde(skip_serializing_if = "is_default")]
    pub rollout: Rollout,
    /// What its next machines need of the limits that are divided between regions.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub wanted: crate::access::quota::Amounts,
}

/// Progress of the replacement of outdated nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Rollout {
    /// Version of the control plane that the nodes were compared with.
    #[serde(skip_serializing_if = "is_default")]
    pub kubernetes_version: String,
    /// Number of nodes. An outdated node and its replacement count as one.
    #[serde(skip_serializing_if = "is_default")]
    pub nodes: u32,
    /// Number of nodes that are not outdated.
    #[serde(skip_serializing_if = "is_default")]
    pub current: u32,
    /// Number of outdated nodes in the state `Blocked` or `Failed`.
    #[serde(skip_serializing_if = "is_default")]
    pub blocked: u32,
    /// The first 50 outdated nodes, by their state.
    #[serde(skip_serializing_if = "is_default")]
    pub outdated: Vec<OutdatedNode>,
}

/// A node that differs from a new one, or that has expired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OutdatedNode {
    /// Name of the node and of its claim.
    #[serde(skip_serializing_if = "is_default")]
    pub node: String,
    /// `Drifted`, `Expired` or `OldKubelet`.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// What has changed.
    #[serde(skip_serializing_if = "is_default")]
    pub cause: String,
    /// State of its replacement.
    pub state: RolloutState,
    /// What it waits for, and what would help.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
}

/// State of the replacement of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum RolloutState {
    /// A new machine has failed, so the rollout is stopped.
    Failed,
    /// Its replacement is starting, or it is being drained.
    Replacing,
    /// It stays unless something changes.
    Blocked,
    /// It stays until its jobs have ended.
    WaitingForJobs,
    /// It waits for other nodes.
    #[default]
    Queued,
}

impl RolloutState {
    /// Returns true if waiting may not be enough.
    pub const fn needs_attention(self) -> bool {
        matches!(self, Self::Failed | Self::Blocked)
    }
}

/// The voluntary removal of a node, while it can still be cancelled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Removal {
    /// Name of the node and of its claim.
    #[serde(skip_serializing_if = "is_default")]
    pub node: String,
    /// `Empty`, `Underutilized`, `Drifted`, `Expired` or `ScaledDown`.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// Human-readable explanation.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// True if the decision still held after the cordon, so that the pods are being evicted.
    #[serde(skip_serializing_if = "is_default")]
    pub is_evicting: bool,
    /// True if the node is only cordoned, until its jobs have ended and its other pods can move.
    #[serde(skip_serializing_if = "is_default")]
    pub is_waiting: bool,
    /// Start of the cordon, or of the eviction.
    #[serde(skip_serializing_if = "is_default")]
    pub since: Option<Timestamp>,
}

/// The expected arrival of evicted pods on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Arrival {
    /// Name of the node and of its claim.
    pub node: String,
    /// ID of the pods' shape.
    pub shape: String,
    /// Number of pods of that shape in the tenant cluster before the eviction. The node stays while there are fewer.
    pub total_pods: u32,
    /// Time at which the node stops waiting. Unset while no pod is missing.
    #[serde(skip_serializing_if = "is_default")]
    pub until: Option<Timestamp>,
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
    /// One of the pods as `namespace/name`, or `provisioningrequest:namespace/name` if they do not exist yet.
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

/// State of a CapacityBuffer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BufferStatus {
    /// Namespace and name, as `namespace/name`.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// ID of the shape of the pods for which it keeps space.
    #[serde(skip_serializing_if = "is_default")]
    pub shape: String,
    /// Number of pods for which it asks for space.
    #[serde(skip_serializing_if = "is_default")]
    pub replicas: u32,
    /// Number of those that could start now.
    #[serde(skip_serializing_if = "is_default")]
    pub ready: u32,
    /// True if it lacks space until something changes, and false if it has its space or nodes are on their way.
    #[serde(skip_serializing_if = "is_default")]
    pub is_blocked: bool,
    /// Machine-readable reason, such as `FitsExistingCapacity` or `GpuQuotaExceeded`.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// Human-readable explanation, with what would help.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
}

/// A pause after failures.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Backoff {
    /// What is paused: `pool/<name>`, `replace/<node>`, `boot/<node type>/<digest>`,
    /// `gang/<namespace>/<name>`, `shape/<id>/<pods>` or `buffer/<id>`.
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
