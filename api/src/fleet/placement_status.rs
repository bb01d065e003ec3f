//! The part of a tenant cluster's status that says where it runs, and the body of its `move` subresource.

use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Number of host changes that a tenant cluster's status keeps.
pub const MAX_HOST_CHANGES: usize = 10;
/// Reason of the `Relocated` condition if a tenant cluster is back in a drained region, because it failed elsewhere.
pub const DRAIN_UNDONE: &str = "DrainUndone";
/// Message with which agents of all versions report a control plane that waits for its turn. That is not a failure.
pub const STARTUP_QUEUE_MESSAGE: &str = "waiting for other tenants on this host to start";

/// Current host of a tenant cluster, and its latest changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PlacementStatus {
    /// Connected cluster that hosts the control plane. After a move, it differs from `spec.clusterRef.cluster`.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster: String,
    /// Region of that cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub region: String,
    /// Requested region that it had to leave in an outage or a drain. It returns there, unless its policy turns
    /// failback off. A requested move clears this field.
    #[serde(skip_serializing_if = "is_default")]
    pub displaced_from: String,
    /// Host epoch. It increases with each change of host.
    #[serde(skip_serializing_if = "is_default")]
    pub epoch: u64,
    /// Connected cluster to which a user has asked to move it. It is cleared when the move is made or rejected.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_cluster: String,
    /// Fingerprint of the loss that this user has confirmed. The move is rejected if it would lose something else.
    #[serde(skip_serializing_if = "is_default")]
    pub confirmed_loss: String,
    /// Time since which the host has been trying to make the control plane ready. If that lasts, it fails over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<Timestamp>,
    /// Latest changes of host, oldest first.
    #[serde(skip_serializing_if = "is_default")]
    pub history: Vec<HostChange>,
}

impl PlacementStatus {
    /// Removes the request for a move, and its confirmation.
    pub fn end_request(&mut self) {
        self.requested_cluster = String::new();
        self.confirmed_loss = String::new();
    }
}

/// One change of a tenant cluster's host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HostChange {
    /// Cause of the change.
    pub reason: HostChangeReason,
    /// Previous connected cluster.
    pub from: String,
    /// Region of the previous cluster.
    pub from_region: String,
    /// New connected cluster.
    pub to: String,
    /// Region of the new cluster.
    pub to_region: String,
    /// Host epoch that began with this change.
    pub epoch: u64,
    /// Time at which the previous host was last heard from, or began to fail. It is set only for a failover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_at: Option<Timestamp>,
    /// Time of the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_at: Option<Timestamp>,
    /// Time at which the control plane was ready on the new host. It is absent until then, and if it was asleep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready_at: Option<Timestamp>,
    /// True if the tenant cluster was asleep, so that it was only reassigned.
    #[serde(skip_serializing_if = "is_default")]
    pub asleep: bool,
    /// Reason why the previous host could not run the control plane, although its agent was connected.
    #[serde(skip_serializing_if = "is_default")]
    pub failure: String,
    /// True if this failover undid a move or a drain.
    #[serde(skip_serializing_if = "is_default")]
    pub rollback: bool,
    /// True if no user asked for this move, which returned the tenant cluster to its requested region.
    #[serde(skip_serializing_if = "is_default")]
    pub failback: bool,
}

impl HostChange {
    /// Returns true if a user asked for this change.
    pub fn is_requested(&self) -> bool {
        self.reason == HostChangeReason::Move && !self.failback
    }
}

/// Cause of a change of host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum HostChangeReason {
    /// The previous host was unreachable, or could not run the control plane.
    #[default]
    Failover,
    /// A user asked for the move, or it is a failback.
    Move,
    /// The previous region was drained.
    Drain,
}

/// Request and response of the `move` subresource. With `?dryRun=All`, the move is checked but not made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MoveRequest {
    /// Connected cluster to move the tenant cluster to.
    pub cluster: String,
    /// Store group to move its data to, instead of moving the control plane. `from` then names a store group.
    #[serde(skip_serializing_if = "is_default")]
    pub store_group: String,
    /// If true, the move to another store group is aborted.
    #[serde(skip_serializing_if = "is_default")]
    pub abort: bool,
    /// Code with which the caller accepts what is lost. The response to a request that needs one has it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub confirm_loss: String,
    /// Connected cluster that hosts it now. In a request, it is an optional precondition.
    #[serde(skip_serializing_if = "is_default")]
    pub from: String,
    /// Region to which `storeGroup` binds the control plane, if that group is regional. Only the response has it.
    #[serde(skip_serializing_if = "is_default")]
    pub region: String,
}
