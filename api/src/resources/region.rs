//! `hanse.dev/v1` Region: a failure domain that runs one or more servers.

use super::invalid;
use crate::meta::{Condition, Object};
use crate::name;
use crate::status::Cause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// Validates a region and returns all errors.
pub fn validate(region: &Region) -> Vec<Cause> {
    match name::check_label(&region.metadata.name) {
        Ok(()) => Vec::new(),
        Err(reason) => vec![invalid(
            "metadata.name",
            format!("Invalid value: {:?}: {reason}", region.metadata.name),
        )],
    }
}
