//! Cost reports, load, metrics, traces, restores and integrations.

pub mod cost;
pub mod gitops;
pub(crate) mod history;
pub mod metrics;
pub(crate) mod restore;
mod top;
pub mod traces;
pub mod webhooks;
