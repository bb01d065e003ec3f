//! Enforces project quotas (docs/design/quotas.md). This crate counts, and `hanse_ledger` decides.
//!
//! - `instances`: checks the number of tenant clusters in the transaction that changes it.
//! - `store`: the [`QuotaStore`], through which tenants write. It admits growth only with a reservation.
//! - `reserve`: makes reservations in the tenant's registry.
//! - `count`: counts a tenant's usage in its key space, and voids its reservations.
//! - `hosts`: the allotments, which host clusters enforce as limits, for vClusters and spaces.
//! - `restore`: checks the objects of a snapshot before they replace those of a tenant.
//! - `controller`: decides when to count, from the watches in `changes`, and adjusts allowances.
//! - `holders`: reads quotas and accounts; `usage`, `devices`: what a stored pod, claim or service counts for.
//! - `requests`: what a tenant's pods request, for metering.
//! - `status`: the usage that a project's status shows.

mod changes;
mod controller;
mod count;
mod devices;
mod holders;
mod hosts;
mod instances;
mod requests;
mod reserve;
mod restore;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod usage;

pub use controller::register;
pub use hosts::Hosted;
pub use instances::{InstanceQuotas, admit, commit};
pub use requests::PodRequests;
pub use restore::admit_staged;
pub use status::{project_quotas, project_status};
pub use store::{Directory, QuotaStore, Subject};
