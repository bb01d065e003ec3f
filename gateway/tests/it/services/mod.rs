//! Tests of snapshots, restores and webhooks.

pub(crate) mod restore;
pub(crate) mod snapshots;
pub(crate) mod webhook_receiver;
pub(crate) mod webhooks;
