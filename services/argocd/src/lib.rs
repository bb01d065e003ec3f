//! Registers tenant clusters with Argo CD by writing its cluster Secrets, and configures its login and AppProjects
//! (docs/design/management-api.md#gitops-and-argo-cd).
//!
//! - `controller`: the reconciler, and the condition that it reports. `cache`: what it plans from.
//! - `sync`: one pass over a destination, which revokes and issues keys, and writes and removes Secrets.
//! - `access`: the permission checks. `client`: requests to the cluster in which Argo CD runs.
//! - `keys`, `secret`: the pure rules for access keys and cluster Secrets.
//! - `settings`: writes the login and the AppProject. `login`, `app_project`, `members`: their content.
//! - `registration`: the stored record of a destination and its keys. `deps`, `error`: dependencies and failures.

mod access;
mod app_project;
mod cache;
mod client;
mod controller;
mod deps;
mod error;
mod keys;
mod login;
mod members;
mod registration;
mod secret;
mod settings;
mod sync;

pub use controller::register;
pub use deps::{ArgoCd, Permissions};
