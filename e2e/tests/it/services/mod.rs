//! Cost reports, metrics, traces, restores and integrations.

pub mod cost;
pub mod gitops;
pub(crate) mod history;
pub mod metrics;
pub(crate) mod restore;
pub mod traces;
pub mod webhooks;
