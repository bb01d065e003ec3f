//! Requests to tenant clusters.

pub(crate) mod audit;
pub(crate) mod host_names;
pub(crate) mod revocation;
pub(crate) mod smuggling;
mod standby;
pub(crate) mod streams;
pub(crate) mod tenant_authority;
pub(crate) mod tenant_impersonation;
mod tenant_keys;
pub(crate) mod upgrades;
pub(crate) mod vulnerabilities;
