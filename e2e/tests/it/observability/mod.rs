//! What an installation reports: costs, metrics, traces and events.

pub mod cost;
pub mod metrics;
mod traces;
pub mod webhooks;
