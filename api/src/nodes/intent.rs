//! The desired nodes of one tenant cluster, which a server streams to its agent.

use super::addons::Addons;
use super::claim::Allocation;
use super::devices::Devices;
use super::health::{RepairRule, ValidationRequest};
use super::pool_set::BufferStatus;
use super::scheduling::Taint;
use super::{Labels, ResourceList};
use crate::meta::is_default;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Path of the long-running store call whose response has one [`NodesIntent`] per line.
pub const WATCH_PATH: &str = "/hanse.Nodes/Watch";

/// The desired nodes of a tenant cluster. It has no `Debug`, because it contains bootstrap tokens.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodesIntent {
    /// Revision of the registry. An agent ignores an intent that is older than its latest.
    #[serde(skip_serializing_if = "is_default")]
    pub revision: i64,
    /// Identifies the delegation to a regional registry, or is 0. Revisions are comparable only if this is the same.
    #[serde(skip_serializing_if = "is_default")]
    pub delegation: u64,
    /// One entry per claim. A node of a claim that is not listed is deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub nodes: Vec<NodeIntent>,
    /// The node types with devices: those of dynamic pools, cheapest first, and then those of other claims.
    #[serde(skip_serializing_if = "is_default")]
    pub device_types: Vec<Allocation>,
    /// What to tell pending pods in events.
    #[serde(skip_serializing_if = "is_default")]
    pub notices: Vec<PodNotice>,
    /// What to write into the status of CapacityBuffers.
    #[serde(skip_serializing_if = "is_default")]
    pub buffers: Vec<BufferStatus>,
    /// What to install once there is a real node.
    #[serde(skip_serializing_if = "is_default")]
    pub addons: Addons,
}

/// The node of one claim.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeIntent {
    /// Name of the claim and of its node.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// UID of the claim.
    #[serde(skip_serializing_if = "is_default")]
    pub claim_uid: String,
    /// The provider ID that the node gets unless it has one.
    #[serde(skip_serializing_if = "is_default")]
    pub provider_id: String,
    /// Labels that the node must have.
    #[serde(skip_serializing_if = "is_default")]
    pub labels: Labels,
    /// Annotations that the node must have.
    #[serde(skip_serializing_if = "is_default")]
    pub annotations: Labels,
    /// Taints that the node must have.
    #[serde(skip_serializing_if = "is_default")]
    pub taints: Vec<Taint>,
    /// Taints that the node registers with. Something inside the tenant cluster removes them.
    #[serde(skip_serializing_if = "is_default")]
    pub startup_taints: Vec<Taint>,
    /// Set if the agent creates the node, for kwok to run.
    #[serde(skip_serializing_if = "is_default")]
    pub simulated: Option<SimulatedNode>,
    /// Token (`id.secret`) with which a real node's kubelet gets its certificate. Empty once it has joined.
    #[serde(skip_serializing_if = "is_default")]
    pub bootstrap_token: String,
    /// Set if the node is to be cordoned while its pods stay. The value identifies the decision to remove it.
    #[serde(skip_serializing_if = "is_default")]
    pub cordon: Option<Timestamp>,
    /// Set if the node is to be cordoned and drained.
    #[serde(skip_serializing_if = "is_default")]
    pub drain: Option<Drain>,
    /// True if the node is to be cordoned without a taint of its own, so that DaemonSets still start pods on it.
    #[serde(skip_serializing_if = "is_default")]
    pub unschedulable: bool,
    /// The rules that decide, with the defaults, which of the node's conditions are reported.
    #[serde(skip_serializing_if = "is_default")]
    pub repair_rules: Vec<RepairRule>,
    /// Set while the node is to be validated.
    #[serde(skip_serializing_if = "is_default")]
    pub validation: Option<ValidationRequest>,
}

impl NodeIntent {
    /// Returns true if the node must not get new pods.
    pub const fn is_cordoned(&self) -> bool {
        self.cordon.is_some() || self.drain.is_some()
    }
}

/// A node without a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SimulatedNode {
    /// Its capacity.
    #[serde(skip_serializing_if = "is_default")]
    pub capacity: ResourceList,
    /// Its allocatable resources.
    #[serde(skip_serializing_if = "is_default")]
    pub allocatable: ResourceList,
    /// The devices of its ResourceSlices. They appear together with its extended resources.
    #[serde(skip_serializing_if = "is_default")]
    pub devices: Vec<Devices>,
    /// Time before which it advertises no extended resources, like a node whose device plugin is starting.
    #[serde(skip_serializing_if = "is_default")]
    pub extended_resources_at: Option<Timestamp>,
}

/// A request to evict the pods of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Drain {
    /// Time after which pods are deleted despite disruption budgets and annotations.
    #[serde(skip_serializing_if = "is_default")]
    pub deadline: Option<Timestamp>,
}

/// An event for the pending pods of one shape.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodNotice {
    /// ID of the shape in the agent's report.
    #[serde(skip_serializing_if = "is_default")]
    pub shape: String,
    /// True if the pods keep waiting unless something changes.
    #[serde(skip_serializing_if = "is_default")]
    pub is_warning: bool,
    /// Reason of the event, such as `NoNodeTypeFits`.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// Why they wait, and what would help.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
}
