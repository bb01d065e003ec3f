//! The nodes and pending pods of one tenant cluster, as its agent reports them. The tenant's administrator controls all
//! of it, so it may only affect that tenant's own claims.

pub use super::health::NodeProblem;
use super::health::ValidationReport;
use super::scheduling::{Requirement, Taint, Toleration};
use super::{Labels, ResourceList};
use crate::meta::{Object, is_default};
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Path of the store call whose request is a [`NodesReport`].
pub const REPORT_PATH: &str = "/hanse.Nodes/Report";
/// Maximum size of a report in bytes.
pub const MAX_REPORT_BYTES: usize = 1 << 20;
/// Maximum number of shapes in a report. Pods of further shapes wait for a later one.
pub const MAX_SHAPES: usize = 1000;
/// Maximum number of each of a shape's rules, groups and exclusive keys.
pub const MAX_CONSTRAINTS: usize = 32;
/// Maximum number of CapacityBuffers in a report.
pub const MAX_BUFFERS: usize = 64;
/// Prefix of the resource that counts the volumes of a CSI driver. A node that does not report it has no limit.
pub const ATTACHMENTS_PREFIX: &str = "attachable-volumes-";

/// A node selector: a node must meet all requirements of any one term. Without terms, it selects every node.
pub type Terms = Vec<Vec<Requirement>>;

/// The latest report of a tenant cluster, under the tenant cluster's name. It is never served.
pub type NodeObservation = Object<NodesReport, ()>;

/// The complete observed state. It has no time of its own, so that an unchanged state causes no write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodesReport {
    /// ID of the tenant's key space. The server sets it from the call.
    #[serde(skip_serializing_if = "is_default")]
    pub tenant: String,
    /// Host epoch. The server sets it from the call.
    #[serde(skip_serializing_if = "is_default")]
    pub epoch: u64,
    /// Present if this is only a summary: the token of the lease whose holder keeps the whole report. Servers set it.
    #[serde(skip_serializing_if = "is_default")]
    pub kept_under: Option<i64>,
    /// Revision of the intent that the agent has applied.
    #[serde(skip_serializing_if = "is_default")]
    pub intent_revision: i64,
    /// The shapes that the other fields refer to, by a digest of their content.
    #[serde(skip_serializing_if = "is_default")]
    pub shapes: BTreeMap<String, PodShape>,
    /// Unschedulable pods, by shape.
    #[serde(skip_serializing_if = "is_default")]
    pub pending: BTreeMap<String, PendingPods>,
    /// The spare capacity that CapacityBuffers ask for. Among those of one shape, the oldest is first.
    #[serde(skip_serializing_if = "is_default")]
    pub buffers: Vec<BufferReport>,
    /// The shape of each DaemonSet's pods.
    #[serde(skip_serializing_if = "is_default")]
    pub daemon_sets: Vec<String>,
    /// The nodes of claims, sorted by name.
    #[serde(skip_serializing_if = "is_default")]
    pub nodes: Vec<NodeReport>,
    /// The labels, taints and `other_pods` of the nodes without a claim, if any shape has rules.
    #[serde(skip_serializing_if = "is_default")]
    pub other_nodes: Vec<NodeReport>,
}

/// What decides where a pod can run. Pods of one shape are interchangeable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodShape {
    /// Effective requests, including init containers and overhead, and `pods: 1`.
    #[serde(skip_serializing_if = "is_default")]
    pub requests: ResourceList,
    /// Node selector and required node affinity.
    #[serde(skip_serializing_if = "is_default")]
    pub terms: Terms,
    /// The nodes that reach each of its volumes, and those that have its devices.
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: Vec<Terms>,
    /// Its priority.
    #[serde(skip_serializing_if = "is_default")]
    pub priority: i32,
    /// True if its `preemptionPolicy` is `Never`.
    #[serde(skip_serializing_if = "is_default")]
    pub never_preempts: bool,
    /// IDs of the groups that it belongs to. A group is the set of pods that a rule selects.
    #[serde(skip_serializing_if = "is_default")]
    pub groups: Vec<u64>,
    /// Its required relations to other pods, including the anti-affinity of other pods to it.
    #[serde(skip_serializing_if = "is_default")]
    pub rules: Vec<TopologyRule>,
    /// Tolerations.
    #[serde(skip_serializing_if = "is_default")]
    pub tolerations: Vec<Toleration>,
    /// Keys that at most one pod per node can have, such as host ports.
    #[serde(skip_serializing_if = "is_default")]
    pub exclusive: Vec<String>,
    /// Its gang.
    #[serde(skip_serializing_if = "is_default")]
    pub gang: Option<Gang>,
    /// Why no node can be planned for it, such as a missing volume claim or an invalid gang annotation. Usually empty.
    #[serde(skip_serializing_if = "is_default")]
    pub unsupported: String,
    /// True if `unsupported` is about a volume claim.
    #[serde(skip_serializing_if = "is_default")]
    pub lacks_volume: bool,
    /// True if `volumes` or `unsupported` is about its ResourceClaims.
    #[serde(skip_serializing_if = "is_default")]
    pub has_devices: bool,
}

/// A required relation between a pod and a group of pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopologyRule {
    /// What the pod requires of its domain.
    pub relation: Relation,
    /// ID of the group.
    pub group: u64,
    /// The node label whose values are the domains.
    pub key: String,
}

/// What a pod requires of the pods of a group in its topology domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// There is one, unless the pod is the first of the group.
    Affinity,
    /// There is none.
    AntiAffinity,
    /// There are not many more than in any other domain.
    Spread(Spread),
}

/// The settings of a topology spread constraint (KEP-895, KEP-3022 and KEP-3094).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Spread {
    /// Maximum difference to the domain with the fewest pods.
    #[serde(skip_serializing_if = "is_default")]
    pub max_skew: u32,
    /// Number of domains below which the fewest pods count as zero.
    #[serde(skip_serializing_if = "is_default")]
    pub min_domains: u32,
    /// True if nodes count that the pod does not select.
    #[serde(skip_serializing_if = "is_default")]
    pub ignores_node_affinity: bool,
    /// True if only nodes count whose taints the pod tolerates.
    #[serde(skip_serializing_if = "is_default")]
    pub honors_taints: bool,
}

/// Pods that get all of their nodes, or none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Gang {
    /// Namespace and name, as `namespace/name`.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Number of its pods.
    #[serde(skip_serializing_if = "is_default")]
    pub size: u32,
    /// The node label whose value all of its nodes share. Empty if they can be anywhere.
    #[serde(skip_serializing_if = "is_default")]
    pub topology_key: String,
}

/// The unschedulable pods of one shape.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PendingPods {
    /// Their number.
    #[serde(skip_serializing_if = "is_default")]
    pub count: u32,
    /// Creation time of the oldest.
    #[serde(skip_serializing_if = "is_default")]
    pub since: Option<Timestamp>,
    /// The oldest, as `namespace/name`.
    #[serde(skip_serializing_if = "is_default")]
    pub example: String,
    /// Set if they are the gang of a ProvisioningRequest.
    #[serde(skip_serializing_if = "is_default")]
    pub request: Option<RequestStage>,
}

impl PendingPods {
    /// Returns true if the pods do not exist yet.
    pub fn are_planned(&self) -> bool {
        self.request.is_some_and(|stage| stage != RequestStage::Consuming)
    }
}

/// What a ProvisioningRequest needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestStage {
    /// Space on nodes that are ready.
    Check,
    /// Space on any nodes, including new ones.
    ScaleUp,
    /// It is provisioned. Its space is kept, but not replaced.
    Booked,
    /// Nodes for those of its pods that exist and are unschedulable.
    Consuming,
}

/// A CapacityBuffer: free space for pods that do not exist. They are called placeholders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BufferReport {
    /// Namespace and name, as `namespace/name`.
    pub name: String,
    /// ID of the shape of its placeholders.
    pub shape: String,
    /// Their number.
    pub replicas: u32,
}

/// The observed state of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeReport {
    /// Name of the node and of its claim.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// True if its condition `Ready` is true.
    #[serde(skip_serializing_if = "is_default")]
    pub ready: bool,
    /// True if it is cordoned, unless that is only for a removal that is not certain yet or was cancelled.
    #[serde(skip_serializing_if = "is_default")]
    pub unschedulable: bool,
    /// Those of its labels that differ from the intent or that it lacks, if any shape refers to them.
    #[serde(skip_serializing_if = "is_default")]
    pub labels: Labels,
    /// Its taints.
    #[serde(skip_serializing_if = "is_default")]
    pub taints: Vec<Taint>,
    /// Its allocatable resources.
    #[serde(skip_serializing_if = "is_default")]
    pub allocatable: ResourceList,
    /// True if `allocatable` includes the devices of its type once they are published. That needs Kubernetes 1.34.
    #[serde(skip_serializing_if = "is_default")]
    pub has_device_api: bool,
    /// Total requests of its pods that have not finished, including those of DaemonSets.
    #[serde(skip_serializing_if = "is_default")]
    pub requested: ResourceList,
    /// Number of its unfinished pods by shape, without DaemonSets and static pods.
    #[serde(skip_serializing_if = "is_default")]
    pub pods: BTreeMap<String, u32>,
    /// Number of the pods that need no other node but restrict their neighbours, such as those of DaemonSets, by shape.
    #[serde(skip_serializing_if = "is_default")]
    pub other_pods: BTreeMap<String, u32>,
    /// Time at which `pods` last changed, or at which the agent first saw the node.
    #[serde(skip_serializing_if = "is_default")]
    pub pods_changed_at: Option<Timestamp>,
    /// Why it must not be removed voluntarily or cannot be drained: an annotation, a PodDisruptionBudget, a local
    /// volume, or a pod without a controller. Usually empty.
    #[serde(skip_serializing_if = "is_default")]
    pub blocked: String,
    /// Why one of its pods may not run on another node that has space for it. Usually empty.
    #[serde(skip_serializing_if = "is_default")]
    pub immovable: String,
    /// True if the shapes describe all causes of `immovable`, so that the pods may move to nodes that meet them. The
    /// node therefore stays if the agent or a server does not know this field.
    #[serde(skip_serializing_if = "is_default")]
    pub is_modelled: bool,
    /// True if the data of a PersistentVolume may be on its machine.
    #[serde(skip_serializing_if = "is_default")]
    pub has_local_volumes: bool,
    /// True if `blocked` and `immovable` end with its jobs: pods that run to completion, or that were placed together.
    #[serde(skip_serializing_if = "is_default")]
    pub is_kept_by_jobs: bool,
    /// True if one of its jobs has another pod that is unschedulable.
    #[serde(skip_serializing_if = "is_default")]
    pub has_partial_job: bool,
    /// Version of its kubelet. Empty if that is no Kubernetes version, as on a simulated node.
    #[serde(skip_serializing_if = "is_default")]
    pub kubelet_version: String,
    /// The intent's `cordon`, once it is in effect and `pods` includes all pods that were bound before.
    #[serde(skip_serializing_if = "is_default")]
    pub cordon: Option<Timestamp>,
    /// Its conditions that indicate a fault.
    #[serde(skip_serializing_if = "is_default")]
    pub problems: Vec<NodeProblem>,
    /// The progress of the validation that the intent requests.
    #[serde(skip_serializing_if = "is_default")]
    pub validation: Option<ValidationReport>,
    /// True if it is cordoned for the intent, and has no pod left to evict.
    #[serde(skip_serializing_if = "is_default")]
    pub drained: bool,
}
