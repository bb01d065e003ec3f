//! Commands for snapshots, cost, load and webhooks.

pub(crate) mod cost;
mod namespace_restore;
pub(crate) mod snapshot;
pub(crate) mod snapshot_restore;
pub(crate) mod top;
pub(crate) mod webhook;
