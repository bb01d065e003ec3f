//! Registers tenant clusters with Argo CD by writing its cluster Secrets
//! (docs/design/management-api.md#gitops-and-argo-cd).
//!
//! - `controller`: the reconciler, and the condition that it reports. `cache`: what it plans from.
//! - `sync`: one pass over a destination, which revokes and issues keys, and writes and removes Secrets.
//! - `access`: the permission checks. `client`: requests to the cluster in which Argo CD runs.
//! - `keys`, `secret`: the pure rules for access keys and cluster Secrets.
//! - `registration`: the stored record of a destination and its keys. `deps`, `error`: dependencies and failures.

mod access;
mod cache;
mod client;
mod controller;
mod deps;
mod error;
mod keys;
mod registration;
mod secret;
mod sync;

pub use controller::register;
pub use deps::{ArgoCd, Permissions};
