//! Logs, metrics and traces. Without the feature `server`, the crate has only logging, for the client.
//!
//! - [`logging`]: the format and filter of logs.
//! - [`metrics`], [`metrics_endpoint`]: Prometheus metrics, and the listener that Prometheus scrapes.
//! - [`traces`]: spans, and their export with OTLP.

pub mod logging;
#[cfg(feature = "server")]
pub mod metrics;
#[cfg(feature = "server")]
pub mod metrics_endpoint;
#[cfg(feature = "server")]
pub mod traces;
