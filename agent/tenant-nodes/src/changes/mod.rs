//! The changes that the agent makes inside a tenant cluster. Each module has one task.
//!
//! - `apply`: creates, updates and deletes Nodes, as the intent says.
//! - `drain`: evicts the pods of a node before its removal.
//! - `orphans`: removes the pods of a node whose machine is gone.
//! - `validation`: runs the Jobs that validate nodes.
//! - `events`: tells the owners of pending pods what the autoscaler does.
//! - `requests`: the definitions and the status of ProvisioningRequests and CapacityBuffers.
//! - `simulated_devices`: the ResourceSlices of simulated nodes.

pub(crate) mod apply;
pub(crate) mod drain;
pub(crate) mod events;
pub(crate) mod orphans;
pub(crate) mod requests;
pub(crate) mod simulated_devices;
pub(crate) mod validation;
