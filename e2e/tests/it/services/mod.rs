//! What an installation reports: costs, metrics, traces and events.

pub mod cost;
pub mod gitops;
pub mod metrics;
pub(crate) mod restore;
mod traces;
pub mod webhooks;
