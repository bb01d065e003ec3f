//! `hanse.dev/v1` Region: a failure domain that runs one or more servers.

use crate::meta::{Condition, Object};
use crate::name;
use crate::status::Cause;
use crate::tenants::Phase;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum of [`RegionSpec::autonomy_seconds`]: seven days.
pub const MAX_AUTONOMY_SECONDS: u32 = 7 * 24 * 3600;
/// Path at which a `POST` ends the autonomy of the server's own region. The parameter `region` must name it.
pub const END_AUTONOMY_PATH: &str = "/region/end-autonomy";

/// A region.
pub type Region = Object<RegionSpec, RegionStatus>;

/// Desired state of a region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RegionSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Raft groups whose leader should be in this region whenever a server here can lead. Write latency is lowest near
    /// the leader. `management` stores the objects of the management API, and `tenants` those of all tenant clusters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leader_preference: Vec<RaftGroupName>,
    /// If true, Raft leaders, coordinators and tenant clusters move to other regions, and nothing new is placed here.
    /// The region's servers keep voting and serving requests.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drain: bool,
    /// Time for which existing credentials stay valid for this region's regional tenant clusters while it is cut off,
    /// at most seven days. Revocations reach them up to that much later. If unset, the servers' own bound applies.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub autonomy_seconds: u32,
}

/// A Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RaftGroupName {
    /// Stores the objects of the management API.
    Management,
    /// Stores the objects of tenant clusters.
    Tenants,
}

/// Observed state of a region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RegionStatus {
    /// Server that currently runs the region's controllers.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub coordinator: String,
    /// Fencing token of the coordinator's lease.
    pub coordinator_epoch: i64,
    /// Time of the last contact between its regional store groups and the management group, if it is cut off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut_off_since: Option<crate::time::Timestamp>,
    /// Time until which a server that has missed a reduction of `spec.autonomySeconds` can apply the earlier value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier_autonomy_until: Option<crate::time::Timestamp>,
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// What remains in a region, and where a drain would move it. It is the response of the `drainplan` subresource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DrainPlan {
    /// Reason why a drain would be rejected, with the remedy. Empty if it would be accepted.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub refusal: String,
    /// How a drain would lower what tenant clusters survive. Empty once it has begun.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lowers: Vec<String>,
    /// Raft groups whose leader is in the region, apart from its regional store groups.
    pub leaders: Vec<String>,
    /// Coordinator leases that the region's servers hold.
    pub leases: Vec<String>,
    /// Tenant clusters that the region hosts, or whose standby it runs.
    pub tenants: Vec<PlannedMove>,
}

/// A tenant cluster that a drain has to move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PlannedMove {
    /// Name of its project.
    pub project: String,
    /// Name of the tenant cluster.
    pub name: String,
    /// Connected cluster that hosts it.
    pub from: String,
    /// Connected cluster that it would move to. Empty if none fits.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub to: String,
    /// Reason why it cannot move, with the remedy.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub blocked: String,
    /// True if it is asleep, so that it is only reassigned.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub asleep: bool,
    /// True if `from` is only its standby, or its previous host that is finishing requests. That always leaves the
    /// region, and `to` is empty.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

/// What a server knows about its own region, even without the management quorum. It is the response of `GET /region`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RegionReport {
    /// Name of the server.
    pub server: String,
    /// Name of its region.
    pub region: String,
    /// Time of its last contact with the management quorum, if it has lost contact.
    pub cut_off_since: Option<crate::time::Timestamp>,
    /// Time at which it will stop accepting credentials, if it is cut off.
    pub credentials_expire: Option<crate::time::Timestamp>,
    /// The tenant clusters that it serves without the quorum, and that the caller may get.
    pub tenants: Vec<RegionalTenant>,
}

/// The response of [`END_AUTONOMY_PATH`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AutonomyEnd {
    /// Servers of the region that have not confirmed the end, and may keep accepting credentials.
    pub unconfirmed: Vec<String>,
}

/// The status of a tenant cluster in its own region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RegionalTenant {
    /// Name of its project.
    pub project: String,
    /// Name of the tenant cluster.
    pub name: String,
    /// Lifecycle phase.
    pub phase: Phase,
    /// Explanation of the phase.
    pub message: String,
    /// Connected cluster that hosts it.
    pub cluster: String,
    /// Time since the server last heard from the leader of its store group.
    pub age_seconds: u64,
}

/// Validates a region and returns all errors.
pub fn validate(region: &Region) -> Vec<Cause> {
    let mut causes = match name::check_label(&region.metadata.name) {
        Ok(()) => Vec::new(),
        Err(reason) => vec![Cause::invalid(
            "metadata.name",
            format!("Invalid value: {:?}: {reason}", region.metadata.name),
        )],
    };
    if region.spec.autonomy_seconds > MAX_AUTONOMY_SECONDS {
        let message = format!("Invalid value: must be at most {MAX_AUTONOMY_SECONDS} (seven days)");
        causes.push(Cause::invalid("spec.autonomySeconds", message));
    }
    causes
}
