//! Tests of snapshots, restores, load reports and webhooks.

pub(crate) mod restore;
pub(crate) mod snapshots;
mod top;
pub(crate) mod webhook_receiver;
pub(crate) mod webhooks;
