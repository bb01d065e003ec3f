//! Counts the load on each tenant cluster for `hanse top` (docs/design/records.md#load).
//!
//! - `history`: the last hour of one tenant cluster.
//! - `tracker`: the histories of all tenant clusters, and their limits.
//! - `meter`: measures one request, and decides whether it counts.
//! - `metrics`: exports the busiest tenant clusters by name.
//! - `benchmark`: runs the counting of one request alone, with the feature `micro`.

#[cfg(feature = "micro")]
pub(crate) mod benchmark;
mod history;
mod meter;
pub(crate) mod metrics;
mod tracker;

pub(crate) use meter::{Measurement, RequestMeter};
pub use tracker::LoadTracker;
