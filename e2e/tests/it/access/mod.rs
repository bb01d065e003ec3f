//! Grants, quotas, auditing, revocation and the handling of secrets.

mod audit_sinks;
pub(crate) mod grants;
pub(crate) mod quota_races;
pub mod quotas;
mod revocation;
mod secret_leaks;
