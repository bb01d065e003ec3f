//! Snapshots, cost, load and integrations.

pub mod argocd;
pub mod cost;
pub mod history;
pub mod history_rules;
pub mod namespace_restore;
pub mod price_list;
pub mod restore;
pub mod retention;
pub mod snapshot;
pub mod snapshot_rules;
pub mod storage;
pub mod top;
pub mod webhook;

pub use snapshot::Snapshot;
