//! Keeps machines within quotas and capacities, on top of [`hanse_ledger`].
//!
//! - `allocation_guard`: the preconditions with which an allocation commits.
//! - `allowances`: the controller that divides the limits between the management group and the regional registries.
//! - `pod_quota`: what the compute quotas leave for the pods of a ProvisioningRequest.

pub(crate) mod allocation_guard;
pub(crate) mod allowances;
pub(crate) mod pod_quota;
