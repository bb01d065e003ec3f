//! Decides whether a server's disk may take more of a file. No I/O.

use crate::backend::FileSizes;
use crate::paths::namespace_of;
use hanse_api::fleet::diagnostics::facts::{DiskSpace, MIN_FREE_SPACE};
use hanse_api::quantity::format_bytes;

/// The default limit is this fraction of the disk.
const DEFAULT_LIMIT_DIVISOR: u64 = 4;
/// This fraction of the disk stays free for the store, within the next two bounds.
const RESERVE_DIVISOR: u64 = 10;
const MIN_RESERVE_BYTES: u64 = 2 * MIN_FREE_SPACE;
const MAX_RESERVE_BYTES: u64 = 2 << 30;

/// An amount of data.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amount {
    /// All bytes.
    pub(super) total: u64,
    /// Those that belong to snapshots.
    pub(super) snapshots: u64,
}

/// The files of a server when a write began.
#[derive(Debug)]
pub(super) struct Space {
    /// Size that all files together may have.
    pub(super) capacity: u64,
    pub(super) used: Amount,
    /// Size of the snapshots of the project that writes. `None` for a backup.
    project_bytes: Option<u64>,
}

impl Space {
    /// Measures `files` for a write by the project with `namespace`, or for a backup.
    pub(super) fn new(files: &FileSizes, disk: DiskSpace, limit: Option<u64>, namespace: Option<&str>) -> Self {
        let mut used = Amount::default();
        let mut project_bytes = 0;
        for (path, size) in files {
            let owner = namespace_of(path);
            used.total += size;
            if owner.is_some() {
                used.snapshots += size;
            }
            if owner == namespace {
                project_bytes += size;
            }
        }

        let reserve = (disk.total_bytes / RESERVE_DIVISOR).clamp(MIN_RESERVE_BYTES, MAX_RESERVE_BYTES);
        let available = (used.total + disk.free_bytes).saturating_sub(reserve);
        let limit = limit.unwrap_or(disk.total_bytes / DEFAULT_LIMIT_DIVISOR);
        Self {
            capacity: limit.min(available),
            used,
            project_bytes: namespace.map(|_| project_bytes),
        }
    }

    /// Returns the reason why the write must stop, now that it and all concurrent ones have `added` this much.
    ///
    /// Snapshots get half of the capacity, and a project may have only as much as is left of that half. So every
    /// project leaves space for the next (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory
    /// packet switches", 1998).
    pub(super) fn refusal(&self, added: Amount) -> Option<String> {
        if self.used.total + added.total > self.capacity {
            return Some(format!("may use only {}", format_bytes(self.capacity)));
        }

        let of_project = self.project_bytes? + added.snapshots;
        let left = (self.capacity / 2).saturating_sub(self.used.snapshots + added.snapshots);
        (of_project > left).then(|| "has no more space for the snapshots of this project".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn write_leaves_space_for_the_store_for_backups_and_for_other_projects() {
        let files = FileSizes::from([
            ("backups/one.age".to_owned(), 10 * GIB),
            ("snapshots/p-big/uid/file.age".to_owned(), 24 * GIB),
        ]);
        for (case, free, limit, namespace, fits) in [
            ("backup within a quarter of the disk", 300, None, None, 66),
            ("backup within a limit", 300, Some(40), None, 6),
            ("backup on a nearly full disk", 5, Some(1000), None, 3),
            ("largest project", 300, None, Some("p-big"), 1),
            ("another project", 300, None, Some("p-new"), 13),
        ] {
            let disk = DiskSpace {
                free_bytes: free * GIB,
                total_bytes: 400 * GIB,
            };
            let space = Space::new(&files, disk, limit.map(|limit: u64| limit * GIB), namespace);
            let refusal = |total: u64| {
                let snapshots = namespace.map_or(0, |_| total);
                space.refusal(Amount { total, snapshots })
            };
            assert_eq!(refusal(fits * GIB), None, "{case}");
            assert!(refusal(fits * GIB + 1).is_some(), "{case}");
        }
    }
}
