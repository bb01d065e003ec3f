//! `hanse.dev/v1` GpuReservation: GPUs of one model that are held for a project during a time window.

use crate::meta::{Condition, Object, is_default};
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A reservation of GPUs. It has no namespace, because only administrators may make one.
pub type GpuReservation = Object<GpuReservationSpec, GpuReservationStatus>;

/// Numbers of machines, by the name of their node type.
pub type Machines = BTreeMap<String, u32>;

/// What is reserved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GpuReservationSpec {
    /// Name of the project.
    #[serde(skip_serializing_if = "is_default")]
    pub project: String,
    /// GPU model, as in the property `hanse.dev/gpu-model` of node types.
    #[serde(skip_serializing_if = "is_default")]
    pub model: String,
    /// Number of GPUs.
    #[serde(skip_serializing_if = "is_default")]
    pub gpus: u32,
    /// Start of the window. The default is the time of creation.
    #[serde(skip_serializing_if = "is_default")]
    pub start: Option<Timestamp>,
    /// End of the window. It is required.
    #[serde(skip_serializing_if = "is_default")]
    pub end: Option<Timestamp>,
}

/// Observed state of a reservation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GpuReservationStatus {
    /// `Upcoming`, `Active` or `Ended`.
    #[serde(skip_serializing_if = "is_default")]
    pub phase: String,
    /// Number of machines that are held for the project, by node type.
    #[serde(skip_serializing_if = "is_default")]
    pub machines: Machines,
    /// Number of the reserved GPUs that the project's claims hold.
    #[serde(skip_serializing_if = "is_default")]
    pub used: u32,
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}
