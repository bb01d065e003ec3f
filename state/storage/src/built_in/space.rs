//! Decides whether a server's disk may take more of a file, and how much of it a series of backups may keep. No I/O.

use crate::backend::FileSizes;
use crate::paths::Subject;
use hanse_api::fleet::diagnostics::facts::{DiskSpace, MIN_FREE_SPACE};
use hanse_api::quantity::format_bytes;

/// The default limit is this fraction of the disk.
const DEFAULT_LIMIT_DIVISOR: u64 = 4;
/// This fraction of the limit is only for the backups of the installation.
const INSTALLATION_DIVISOR: u64 = 4;
/// This fraction of the disk stays free for the store, within the next two bounds.
const RESERVE_DIVISOR: u64 = 10;
const MIN_RESERVE_BYTES: u64 = 2 * MIN_FREE_SPACE;
const MAX_RESERVE_BYTES: u64 = 2 << 30;

/// The one to whom a file is charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner<'a> {
    /// The installation, for its backups.
    Installation,
    /// The regional store groups, for their backups and for any unknown file.
    Groups,
    /// The project with this namespace, for its snapshots.
    Project(&'a str),
}

impl<'a> Owner<'a> {
    pub(super) fn of(path: &'a str) -> Self {
        match Subject::of(path) {
            Some(Subject::InstallationBackup) => Self::Installation,
            Some(Subject::GroupBackup { .. }) | None => Self::Groups,
            Some(Subject::Snapshot { namespace, .. }) => Self::Project(namespace),
        }
    }
}

/// An amount of data, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amount {
    installation: u64,
    groups: u64,
    snapshots: u64,
}

impl Amount {
    pub(super) const fn charge(&mut self, owner: Owner<'_>, bytes: u64) {
        match owner {
            Owner::Installation => self.installation += bytes,
            Owner::Groups => self.groups += bytes,
            Owner::Project(_) => self.snapshots += bytes,
        }
    }

    /// Returns what was charged after this amount had the value `earlier`.
    pub(super) const fn since(self, earlier: Self) -> Self {
        Self {
            installation: self.installation - earlier.installation,
            groups: self.groups - earlier.groups,
            snapshots: self.snapshots - earlier.snapshots,
        }
    }

    pub(super) const fn total(self) -> u64 {
        self.installation + self.outside_installation()
    }

    const fn outside_installation(self) -> u64 {
        self.groups + self.snapshots
    }
}

/// The files of a server at one moment, as one owner sees them.
#[derive(Debug)]
pub(super) struct Space<'a> {
    /// The limit without a setting.
    pub(super) default_limit: u64,
    /// Size that all files together may have if nothing else is on the disk.
    limit: u64,
    /// Size that they may have now.
    pub(super) capacity: u64,
    pub(super) used: Amount,
    owner: Owner<'a>,
    /// Size of the files of that owner.
    owned_bytes: u64,
}

impl<'a> Space<'a> {
    /// Measures `files` for `owner`.
    pub(super) fn new(files: &FileSizes, disk: DiskSpace, limit: Option<u64>, owner: Owner<'a>) -> Self {
        let mut used = Amount::default();
        let mut owned_bytes = 0;
        for (path, size) in files {
            let charged = Owner::of(path);
            used.charge(charged, *size);
            if charged == owner {
                owned_bytes += size;
            }
        }

        let default_limit = disk.total_bytes / DEFAULT_LIMIT_DIVISOR;
        let limit = limit.unwrap_or(default_limit);
        let reserve = (disk.total_bytes / RESERVE_DIVISOR).clamp(MIN_RESERVE_BYTES, MAX_RESERVE_BYTES);
        let available = (used.total() + disk.free_bytes).saturating_sub(reserve);
        Self {
            default_limit,
            limit: limit.min(disk.total_bytes.saturating_sub(reserve)),
            capacity: limit.min(available),
            used,
            owner,
            owned_bytes,
        }
    }

    /// Returns the reason why the write must stop, now that it and all concurrent ones have `added` this much.
    ///
    /// Snapshots get half of the capacity, and a project may have only as much as is left of that half. So every
    /// project leaves space for the next (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory
    /// packet switches", 1998).
    pub(super) fn refusal(&self, added: Amount) -> Option<String> {
        if self.used.total() + added.total() > self.capacity {
            return Some(format!("may use only {}", format_bytes(self.capacity)));
        }

        let outside_installation = self.used.outside_installation() + added.outside_installation();
        if self.owner != Owner::Installation && outside_installation > unreserved(self.capacity) {
            return Some("keeps its remaining space for the backups of the installation".to_owned());
        }

        let Owner::Project(_) = self.owner else {
            return None;
        };
        let of_project = self.owned_bytes + added.snapshots;
        let left = (self.capacity / 2).saturating_sub(self.used.snapshots + added.snapshots);
        (of_project > left).then(|| "has no more space for the snapshots of this project".to_owned())
    }

    /// Returns the bytes that a series of the owner may keep beside the measured files, which must not include its own.
    /// It then has as much as remains free for it.
    ///
    /// The free space of the disk does not count, so that a disk that something else fills deletes no backup.
    pub(super) fn share(&self) -> u64 {
        let mut left = self.limit.saturating_sub(self.used.total());
        if self.owner != Owner::Installation {
            left = left.min(unreserved(self.limit).saturating_sub(self.used.outside_installation()));
        }
        left / 2
    }
}

/// Returns the part of `limit` that snapshots and the backups of regional store groups may use together.
const fn unreserved(limit: u64) -> u64 {
    limit - limit / INSTALLATION_DIVISOR
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const BACKUP: &str = "backups/one.age";
    const GROUP_BACKUP: &str = "store-groups/eu/20270101T000000Z-a.age";
    const SNAPSHOT: &str = "snapshots/p-big/uid/file.age";

    /// Measures a disk of 400 GiB. All sizes are in GiB.
    fn measure<'a>(files: &[(&str, u64)], free: u64, limit: Option<u64>, owner: Owner<'a>) -> Space<'a> {
        let files = FileSizes::from_iter(files.iter().map(|&(path, size)| (path.to_owned(), size * GIB)));
        let disk = DiskSpace {
            free_bytes: free * GIB,
            total_bytes: 400 * GIB,
        };
        Space::new(&files, disk, limit.map(|limit| limit * GIB), owner)
    }

    fn fits_exactly(space: &Space<'_>, gib: u64) -> bool {
        let fits = |bytes: u64| {
            let mut added = Amount::default();
            added.charge(space.owner, bytes);
            space.refusal(added).is_none()
        };
        fits(gib * GIB) && !fits(gib * GIB + 1)
    }

    #[test]
    fn write_leaves_space_for_the_store_for_backups_and_for_other_projects() {
        for (case, free, limit, owner, fits) in [
            (
                "backup within a quarter of the disk",
                300,
                None,
                Owner::Installation,
                66,
            ),
            ("backup within a limit", 300, Some(40), Owner::Installation, 6),
            ("backup on a nearly full disk", 5, Some(1000), Owner::Installation, 3),
            ("largest project", 300, None, Owner::Project("p-big"), 1),
            ("another project", 300, None, Owner::Project("p-new"), 13),
        ] {
            let space = measure(&[(BACKUP, 10), (SNAPSHOT, 24)], free, limit, owner);
            assert!(fits_exactly(&space, fits), "{case}");
        }
    }

    #[test]
    fn groups_and_snapshots_together_leave_a_quarter_to_the_installation() {
        for (owner, fits) in [
            (Owner::Groups, 5),
            (Owner::Project("p-new"), 5),
            (Owner::Installation, 30),
        ] {
            let space = measure(&[(GROUP_BACKUP, 60), (SNAPSHOT, 10)], 300, None, owner);
            assert!(fits_exactly(&space, fits), "{owner:?}");
        }
    }

    #[test]
    fn share_is_half_of_the_space_under_the_limit_however_full_the_disk_is() {
        for (case, free, limit, owner, share) in [
            ("installation", 300, None, Owner::Installation, 35),
            ("full disk", 0, None, Owner::Installation, 35),
            ("limit above the disk", 300, Some(1000), Owner::Installation, 184),
            ("limit below the other files", 300, Some(20), Owner::Installation, 0),
            ("group", 300, None, Owner::Groups, 25),
        ] {
            let space = measure(&[(BACKUP, 5), (SNAPSHOT, 25)], free, limit, owner);
            assert_eq!(space.share(), share * GIB, "{case}");
        }
    }

    #[test]
    fn two_series_converge_to_shares_that_leave_space_for_either() {
        let mut installation = 50;
        let mut group = 0;
        for _ in 0..10 {
            group = measure(&[(BACKUP, installation)], 300, None, Owner::Groups).share() / GIB;
            installation = measure(&[(GROUP_BACKUP, group)], 300, None, Owner::Installation).share() / GIB;
        }
        assert_eq!((installation, group), (33, 33));
    }
}
