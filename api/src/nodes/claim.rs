//! `management.loft.sh/v1` NodeClaim: a request for one machine, and the record that it exists.

use super::devices::Devices;
use super::power::{PowerSpec, PowerStatus};
use crate::access::grantors::Grantors;
use crate::fleet::requests::{Request, Requests};
use crate::meta::{Condition, Object, is_default};
use crate::nodes::scheduling::{Requirement, Taint};
use crate::nodes::{Labels, ResourceList};
use crate::quantity::quantities;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A node claim, in its project's namespace. Its node has the same name. Deleting it drains the node and releases the
/// machine.
pub type NodeClaim = Object<NodeClaimSpec, NodeClaimStatus>;

/// Separator in the name of a pool's claim. Users' claims cannot have it, so they never take the name of a node that a
/// region has added while it was cut off.
pub const POOL_NAME_SEPARATOR: &str = "--";
/// Finalizer that keeps a claim or an environment until its provider has released everything.
pub const FINALIZER: &str = "hanse.dev/machine";
/// Reason of the condition with which a claim waits for its node environment.
pub const WAITING_FOR_ENVIRONMENT: &str = "WaitingForEnvironment";
/// Condition: the claim has a node type, within all quotas and reservations.
pub const SCHEDULED: &str = "Scheduled";
/// Condition: the provider has created the machine.
pub const LAUNCHED: &str = "Launched";
/// Condition: the node exists in the tenant cluster.
pub const REGISTERED: &str = "Registered";
/// Condition: the node is ready, advertises all of its resources, and has no startup taints.
pub const INITIALIZED: &str = "Initialized";
/// Condition: the validation Job of the node's profile has succeeded.
pub const VALIDATED: &str = "Validated";
/// Reason of the release of a new node that has not passed its validation.
pub const VALIDATION_FAILED: &str = "ValidationFailed";
/// Condition: the node reports no fault.
pub const HEALTHY: &str = "Healthy";
/// Condition of a deleted claim: its node has no pods left to evict.
pub const DRAINED: &str = "Drained";
/// Condition of a deleted claim: the provider is releasing the machine.
pub const TERMINATING: &str = "InstanceTerminating";

/// The request. It cannot be changed, except for `displayName` and `power`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeClaimSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "is_default")]
    pub display_name: String,
    /// Name of the NodeProvider. Empty for a machine of the user's own, which joins with a token.
    #[serde(skip_serializing_if = "is_default")]
    pub provider_ref: String,
    /// Name of the NodeType. If it is empty, the cheapest type that meets the requirements is chosen.
    #[serde(skip_serializing_if = "is_default")]
    pub type_ref: String,
    /// Requirements on the properties of the node type.
    #[serde(skip_serializing_if = "is_default")]
    pub requirements: Vec<Requirement>,
    /// Resources that the machine must have at least.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "quantities")]
    #[schemars(extend("additionalProperties" = { "type": "string", "format": "quantity" }))]
    pub desired_capacity: ResourceList,
    /// Name of the tenant cluster that the machine joins. Empty for a standalone machine.
    #[serde(skip_serializing_if = "is_default")]
    pub v_cluster_ref: String,
    /// Name of the NodeProfile.
    #[serde(skip_serializing_if = "is_default")]
    pub profile_ref: String,
    /// Properties that are passed to the provider as data.
    #[serde(skip_serializing_if = "is_default")]
    pub properties: Labels,
    /// For a standalone machine: name of a ProjectSecret whose key `user-data` is passed to cloud-init.
    #[serde(skip_serializing_if = "is_default")]
    pub user_data_secret: String,
    /// Labels of the node.
    #[serde(skip_serializing_if = "is_default")]
    pub node_labels: Labels,
    /// Taints of the node.
    #[serde(skip_serializing_if = "is_default")]
    pub taints: Vec<Taint>,
    /// Taints that the node registers with.
    #[serde(skip_serializing_if = "is_default")]
    pub startup_taints: Vec<Taint>,
    /// Power of a standalone machine. The annotation `machines.vcluster.com/reboot` requests one reboot.
    #[serde(skip_serializing_if = "is_default")]
    pub power: PowerSpec,
}

/// Observed state of a node claim. Only servers write it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeClaimStatus {
    /// `Pending`, `Provisioning`, `Joining`, `Available`, `Rebooting`, `PoweringOff`, `Off`, `PoweringOn`, `Draining`,
    /// `Releasing` or `Failed`.
    #[serde(skip_serializing_if = "is_default")]
    pub phase: String,
    /// What the claim waits for or why it failed, and what would help.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// UID of the tenant cluster. A claim never joins another one of the same name.
    #[serde(rename = "tenantUID", skip_serializing_if = "is_default")]
    pub tenant_uid: String,
    /// Region whose coordinator manages the claim. It follows the tenant cluster. Empty for the fleet.
    #[serde(skip_serializing_if = "is_default")]
    pub coordinator: String,
    /// UID of the NodeEnvironment that the machine is in. The environment is not released before the machine.
    #[serde(rename = "environmentUID", skip_serializing_if = "is_default")]
    pub environment_uid: String,
    /// Name of the pool that created the claim. Empty if a user did.
    #[serde(skip_serializing_if = "is_default")]
    pub pool: String,
    /// The gang that it was created for, as `namespace/name`.
    #[serde(skip_serializing_if = "is_default")]
    pub gang: String,
    /// Name of the claim whose node it was created to replace.
    #[serde(skip_serializing_if = "is_default")]
    pub replaces: String,
    /// The Kubernetes version and the digests of the settings with which its pool created it. It has drifted once they
    /// change.
    #[serde(skip_serializing_if = "is_default")]
    pub created_from: Labels,
    /// Version that its kubelet last reported.
    #[serde(skip_serializing_if = "is_default")]
    pub kubelet_version: String,
    /// Number of the pending pods that it was created for, by the ID of their shape.
    #[serde(skip_serializing_if = "is_default")]
    pub nominated: BTreeMap<String, u32>,
    /// What it holds. Quotas and reservations count it until the claim is gone.
    #[serde(skip_serializing_if = "is_default")]
    pub allocation: Option<Allocation>,
    /// Time at which the machine was allocated. It is billed from then until it is released.
    #[serde(skip_serializing_if = "is_default")]
    pub billed_since: Option<Timestamp>,
    /// The provider's ID of the machine.
    #[serde(rename = "providerID", skip_serializing_if = "is_default")]
    pub provider_id: String,
    /// Addresses of the machine.
    #[serde(skip_serializing_if = "is_default")]
    pub addresses: Vec<String>,
    /// Number of times that the current operation of the provider has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub attempts: u32,
    /// Time of the next attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub retry_at: Option<Timestamp>,
    /// Progress of a reboot, or of another change of power. Unset means that the machine is on.
    #[serde(skip_serializing_if = "is_default")]
    pub power: PowerStatus,
    /// The fault for which the machine is quarantined if it is released now.
    #[serde(skip_serializing_if = "is_default")]
    pub fault: String,
    /// Time at which its pool last began to reboot the machine.
    #[serde(skip_serializing_if = "is_default")]
    pub rebooted_at: Option<Timestamp>,
    /// Why a controller deleted the claim.
    #[serde(skip_serializing_if = "is_default")]
    pub release: Option<Release>,
    /// Physical GPUs that the pods on its node request, rounded up.
    #[serde(skip_serializing_if = "is_default")]
    pub requested: ResourceList,
    /// Time at which `requested` or `kubeletVersion` last changed.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_at: Option<Timestamp>,
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
    /// The user or team that added the machine, if it is their own.
    #[serde(skip_serializing_if = "is_default")]
    pub grantors: Grantors,
    /// The requests that its region has yet to answer. Until then, the status shows their expected effect.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "serde_json::Value", extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub requests: Requests<ClaimRequest>,
}

/// A request to the registry that runs the tenant cluster of a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ClaimRequest {
    /// Deletes the claim, or brings the deadline of its deletion forward.
    Release {
        /// The reason and the deadline.
        release: Release,
        /// Time of the request.
        time: Timestamp,
    },
    /// Shows what a server has learned from the machine.
    Report {
        /// The condition to set.
        condition: Condition,
        /// Time of the request.
        time: Timestamp,
    },
}

impl Request for ClaimRequest {
    fn supersedes(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Release { .. }, Self::Release { .. }) => true,
            (Self::Report { condition, .. }, Self::Report { condition: old, .. }) => condition.kind == old.kind,
            _ => false,
        }
    }
}

/// A copy of a node type from the time at which a claim was scheduled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Allocation {
    /// Name of the NodeType.
    #[serde(skip_serializing_if = "is_default")]
    pub node_type: String,
    /// Its properties.
    #[serde(skip_serializing_if = "is_default")]
    pub properties: Labels,
    /// Capacity of the machine.
    #[serde(skip_serializing_if = "is_default")]
    pub resources: ResourceList,
    /// Capacity without the overhead.
    #[serde(skip_serializing_if = "is_default")]
    pub allocatable: ResourceList,
    /// Devices that pods request with ResourceClaims.
    #[serde(skip_serializing_if = "is_default")]
    pub devices: Vec<Devices>,
    /// Cost of the machine.
    #[serde(skip_serializing_if = "is_default")]
    pub cost: u64,
    /// Region of the machine: that of its type, or else that of its tenant cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub region: String,
    /// Model of its GPUs. Empty if it has none.
    #[serde(skip_serializing_if = "is_default")]
    pub gpu_model: String,
    /// Number of its physical GPUs.
    #[serde(skip_serializing_if = "is_default")]
    pub gpus: u32,
}

impl Allocation {
    /// Returns the name of the node type for display. It always shows whether the node is simulated.
    pub fn type_label(&self) -> String {
        if self.properties.contains_key(super::labels::SIMULATED) && !self.node_type.starts_with("simulated.") {
            format!("{} (simulated)", self.node_type)
        } else {
            self.node_type.clone()
        }
    }
}

/// Returns the name of the Job that validates a claim's node. It changes with each reboot.
pub fn validation_job(claim: &NodeClaim) -> String {
    let boot = claim.status.rebooted_at.map_or(0, |time| time.as_millis() / 1000);
    format!("validate-{}-{boot}", claim.metadata.uid)
}

/// The reason for the deletion of a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Release {
    /// `Empty`, `Underutilized`, `Drifted`, `ScaledDown`, `Unhealthy`, `GangTimeout`, `Reserved`, `NoCapacity`,
    /// `Expired`, `Interrupted`, `LaunchFailed`, `NotJoined`, `ValidationFailed`, `TenantAsleep` or `TenantDeleted`.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// Human-readable explanation.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// Time after which pods are deleted despite disruption budgets and annotations.
    #[serde(skip_serializing_if = "is_default")]
    pub deadline: Option<Timestamp>,
}

impl Release {
    /// Returns true if the machine never became a usable node, for a cause that the next one may share.
    pub fn is_failed_start(&self) -> bool {
        matches!(self.reason.as_str(), "LaunchFailed" | "NotJoined" | VALIDATION_FAILED)
    }
}
