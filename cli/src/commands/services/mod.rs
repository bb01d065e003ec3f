//! Commands for snapshots, cost and webhooks.

pub(crate) mod cost;
pub(crate) mod snapshot;
pub(crate) mod snapshot_restore;
pub(crate) mod webhook;
