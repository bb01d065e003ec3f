//! Keeps project secrets equal to their sources (docs/design/keys.md#sources-of-project-secrets).
//!
//! - `controller`: the reconciler, which reads a source and stores what has changed. `cache`: decides when it runs.
//! - `update`: the pure rule for what is stored. `problem`: why values are not current.
//! - `store`: what the controller needs from the API server. `vault`: the client of Vault.

mod cache;
mod controller;
mod problem;
mod store;
mod update;
mod vault;

pub use controller::SecretSources;
pub use store::SecretStore;
