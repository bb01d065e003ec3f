//! Auditing, revocation and the handling of secrets.

mod audit_sinks;
mod revocation;
mod secret_leaks;
