//! The paths of snapshots and backups. Each tells what its file belongs to.

use hanse_api::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// Folder of the installation's backups.
pub(crate) const BACKUPS: &str = "backups";
/// Folder with one folder of backups for each regional store group.
pub(crate) const STORE_GROUPS: &str = "store-groups";
/// Folder with one folder for each project, and in that one for each snapshot.
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// All of those folders.
pub(crate) const FOLDERS: [&str; 3] = [BACKUPS, STORE_GROUPS, SNAPSHOTS];
/// Format of the time with which the name of a backup begins.
pub(crate) const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// What a file belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// A backup of the installation.
    InstallationBackup,
    /// A backup of a regional store group.
    GroupBackup {
        /// Name of the group.
        group: &'a str,
        /// Time at which the backup was taken.
        time: Timestamp,
        /// Region to which its data was bound at that time, if any.
        region: Option<&'a str>,
    },
    /// A snapshot.
    Snapshot {
        /// Namespace of its project.
        namespace: &'a str,
        /// Its UID.
        uid: &'a str,
    },
}

impl<'a> Subject<'a> {
    /// Returns the subject of the file at `path`, or `None` if Hanse writes no such path.
    pub fn of(path: &'a str) -> Option<Self> {
        let segments = Vec::from_iter(path.split('/'));
        match *segments.as_slice() {
            [BACKUPS, _] => Some(Self::InstallationBackup),
            [STORE_GROUPS, group, file] => {
                let (name, time, _) = parse_file_name(file)?;
                let region = name.splitn(3, '-').nth(2);
                Some(Self::GroupBackup { group, time, region })
            }
            [SNAPSHOTS, namespace, uid, _] => Some(Self::Snapshot { namespace, uid }),
            _ => None,
        }
    }
}

/// Returns the folder of a snapshot.
pub fn snapshot_folder(namespace: &str, uid: &str) -> String {
    format!("{SNAPSHOTS}/{namespace}/{uid}")
}

/// Returns the namespace of the project whose snapshot is at `path`.
pub(crate) fn namespace_of(path: &str) -> Option<&str> {
    match Subject::of(path)? {
        Subject::Snapshot { namespace, .. } => Some(namespace),
        Subject::InstallationBackup | Subject::GroupBackup { .. } => None,
    }
}

/// Returns the folder of the file at `path`.
pub(crate) fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// Returns the name and time of the backup that a file belongs to, and the file's extensions.
///
/// The name is `TIME-RANDOM`, or `TIME-RANDOM-REGION` for a backup that must stay in a region.
pub(crate) fn parse_file_name(file: &str) -> Option<(&str, Timestamp, &str)> {
    let (name, extensions) = file.split_once('.')?;
    let time = DateTime::strptime(TIME_FORMAT, name.split_once('-')?.0).ok()?;
    let millis = Offset::UTC.to_timestamp(time).ok()?.as_millisecond();
    Some((name, Timestamp::from_millis(millis), extensions))
}
