//! The GPU capacity report. It is computed for each request, and all of its numbers count GPUs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The GPUs of one model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GpuCapacity {
    /// The model, as in the property `hanse.dev/gpu-model` of node types.
    pub model: String,
    /// True if the caller may not list the claims of all projects. All numbers then count only the caller's projects,
    /// and `capacity` and `available` are unset.
    pub own_projects_only: bool,
    /// GPUs of all of its node types. Unset if one of them has no `maxCapacity`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u64>,
    /// GPUs that claims hold.
    pub allocated: u64,
    /// Allocated GPUs that pods request.
    pub used: u64,
    /// GPUs of the reservations that are in effect, whether they are allocated or not.
    pub reserved: u64,
    /// GPUs that are neither allocated nor held for a reservation. Unset if `capacity` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub available: Option<u64>,
    /// The numbers of each region.
    pub regions: Vec<RegionGpus>,
    /// The numbers of each of the caller's projects that holds, reserves or limits the model.
    pub projects: Vec<ProjectGpus>,
}

/// The GPUs of one model in one region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RegionGpus {
    /// Name of the region. Empty for node types that any region can use, and for machines without a region.
    pub region: String,
    /// GPUs of the node types of this region. Unset if there is no such type, or if one has no `maxCapacity`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u64>,
    /// GPUs that claims hold.
    pub allocated: u64,
    /// Allocated GPUs that pods request.
    pub used: u64,
}

/// The GPUs of one model in one project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectGpus {
    /// Name of the project.
    pub project: String,
    /// Its limit across all regions. Unset if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<u64>,
    /// GPUs that its claims hold.
    pub allocated: u64,
    /// Allocated GPUs that pods request.
    pub used: u64,
    /// GPUs of its reservations that are in effect.
    pub reserved: u64,
    /// Its allocated GPUs by region. `capacity` is unset.
    pub regions: Vec<RegionGpus>,
}
