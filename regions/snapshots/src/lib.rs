//! Snapshots of tenant clusters (docs/design/0060-tenant-snapshots.md). The controllers run under the fleet lease.
//!
//! - [`transfers`]: writes and deletes the files. `queue` shares the capacity for that among projects, and
//!   `failure_budget` slows down a tenant cluster whose snapshots keep failing.
//! - [`schedules`], [`retention`]: request the snapshots of `snapshots.auto`, and delete old ones.
//! - [`restore`]: restores and clones tenant clusters.
//! - `files`, `records`, `cache`: access to the files, to the stored objects and to their cache.

mod cache;
mod error;
mod failure_budget;
mod files;
mod metrics;
mod queue;
mod records;
pub mod restore;
pub mod retention;
pub mod schedules;
#[cfg(test)]
mod tests;
pub mod transfers;

pub use cache::SnapshotCache;
pub use error::SnapshotError;
pub use files::{Files, Sources};
pub use metrics::SnapshotMetrics;
pub use queue::MAX_CONCURRENT_SNAPSHOTS;
pub use restore::Restores;
pub use retention::SnapshotRetention;
pub use schedules::Schedules;
pub use transfers::Transfers;

/// What the controllers of snapshots need from their server.
#[derive(Clone)]
pub struct Snapshots {
    /// Access to the files.
    pub files: Files,
    /// Metrics that last across tenures.
    pub metrics: SnapshotMetrics,
    /// The reconciler of restores.
    pub restores: Restores,
}
