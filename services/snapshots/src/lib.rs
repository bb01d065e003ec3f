//! Snapshots of tenant clusters (docs/design/backups.md#snapshots). The controllers run under the fleet lease.
//! Data that must stay in a region is transferred under that region's lease, and only by a server of that region.
//!
//! - [`transfers`]: writes and deletes the files. `queue` shares the capacity for that among projects, and
//!   `failure_budget` slows down a tenant cluster whose snapshots keep failing.
//! - [`schedules`], [`retention`]: request scheduled snapshots, and delete old ones.
//! - `checks`: notices files that are lost or damaged.
//! - `history`: archives the changes after snapshots, in the format of `change_file`.
//! - `contents`: reads a snapshot, or a time after it.
//! - [`restore`]: restores and clones tenant clusters, and imports backup files for that.
//! - `files`, `records`, `cache`: access to the files, to the stored objects and to their cache.

mod cache;
mod change_file;
mod checks;
mod contents;
mod error;
mod failure_budget;
mod files;
mod history;
mod metrics;
mod queue;
mod records;
pub mod restore;
pub mod retention;
pub mod schedules;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub mod transfers;

pub use cache::SnapshotCache;
pub use contents::Contents;
pub use error::SnapshotError;
pub use files::{Files, Sources};
pub use metrics::SnapshotMetrics;
pub use queue::MAX_CONCURRENT_SNAPSHOTS;
pub use restore::{Importer, NamespaceReader, Restores};
pub use retention::SnapshotRetention;
pub use schedules::Schedules;
pub use transfers::Transfers;

use checks::Checks;
use hanse_controller::{Manager, Scope};
use hanse_telemetry::metrics::Registry;
use history::{Archiver, HistoryPlanner};
use restore::RestoreCache;
use std::sync::Arc;

/// Registers the controllers and their metrics.
pub fn register(manager: &mut Manager, files: Files, registry: &Registry) {
    let metrics = SnapshotMetrics::register(registry);
    let restores = Restores::new(files.clone(), registry);

    let cache = manager.cache(SnapshotCache::default());
    cache.export_gauges(registry, "snapshots", SnapshotCache::gauges);
    let restore_cache = manager.cache(RestoreCache::default());
    restore_cache.export_gauges(registry, "restores", RestoreCache::gauges);
    // A cache exports its gauges while it is in use, and only the fleet's coordinator should.
    let regional = manager.cache(SnapshotCache::default());
    let regional_restores = manager.cache(RestoreCache::default());

    manager.on_every_lease(move |tenure| {
        let (region, cache, restore_cache) = match tenure.scope() {
            Scope::Fleet => ("", &cache, &restore_cache),
            Scope::Region(name) if name == files.region => (files.region.as_str(), &regional, &regional_restores),
            Scope::Region(_) => return,
        };

        tenure.run(restore_cache, restores.for_region(region));
        let transfers = Transfers::new(files.clone(), region, metrics.clone(), Arc::clone(cache));
        tenure.run(cache, transfers);
        let checks = Checks {
            files: files.clone(),
            region: region.to_owned(),
        };
        tenure.run(cache, checks);
        let archiver = Archiver::new(tenure, files.clone(), region, metrics.clone(), Arc::clone(cache));
        tenure.run(cache, archiver);
        if region.is_empty() {
            tenure.run(cache, Schedules);
            tenure.run(cache, SnapshotRetention);
            tenure.run(cache, HistoryPlanner);
        }
    });
}
