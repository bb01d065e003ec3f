//! Authentication and authorization for the gateway.
//!
//! - `authn`: turns access keys, session cookies, scoped tokens and ID tokens into an identity.
//! - `authz`: the `Authorizer`, which makes every access decision, including impersonation, the identity inside a
//!   cluster, filtered lists and the re-authorization of long-running requests.
//! - `rbac_cache`, `subject_index`, `permission_changes`: the caches and watches behind both.
//! - `freshness`: bounds the time for which a server without a quorum trusts its replica.
//! - `delegations`: finds the regional registry by which this server serves a tenant cluster.
//! - `references`: removes the credentials of a deleted user or team, and the references to it.
//! - `passwords`: password hashing, verification and reset; `throttle`: rate limits for failed logins.
//! - `sealed`: encrypted, expiring values that clients carry; `metrics`: login metrics.

pub mod authn;
pub mod authz;
pub mod delegations;
pub mod freshness;
pub mod metrics;
pub mod passwords;
pub mod permission_changes;
pub mod rbac_cache;
pub mod references;
pub mod sealed;
pub mod subject_index;
#[cfg(test)]
mod testing;
pub mod throttle;
