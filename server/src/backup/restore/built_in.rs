//! Copies the files of the built-in storage from the directories of lost servers to the restored one.
//!
//! That server then passes them on to those that join, as after the loss of any other copy.

use super::copies::{Copies, GroupBackups};
use crate::backup::storage::{BUILT_IN_DIR, directory, read_rules};
use crate::error::ServerError;
use crate::files::file_error;
use hanse_api::Timestamp;
use hanse_api::services::Snapshot;
use hanse_os::fs::sync_parent_dir;
use hanse_state::objects::{ObjectError, Objects};
use hanse_storage::built_in::Rule;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The files that the restored server gets.
#[derive(Debug)]
pub(super) struct Import {
    /// The location of each file on this machine, by its path within the storage.
    locations: BTreeMap<String, PathBuf>,
    /// By the name of the store group.
    groups: BTreeMap<String, GroupBackups>,
}

impl Import {
    /// Selects the files that the restored `objects` need, and that a server in `region` may have. Also returns the
    /// regions to which the others are bound.
    pub(super) async fn plan(
        objects: &Objects,
        mut found: Copies,
        region: &str,
        now: Timestamp,
    ) -> Result<(Self, BTreeSet<String>), ObjectError> {
        let paths = found.paths();
        let rules = read_rules(objects, &paths, now).await?;

        let mut excluded = BTreeSet::new();
        for (path, rule) in paths.iter().zip(rules) {
            let Rule::Keep(placement) = rule else {
                found.remove(path);
                continue;
            };
            if let Some(bound) = placement.region.filter(|bound| bound != region) {
                found.remove(path);
                excluded.insert(bound);
            }
        }

        for snapshot in objects.api::<Snapshot>().local().select(|_| true).await? {
            if let Some(file) = &snapshot.object.status.file {
                found.check_snapshot(file).await;
            }
        }

        let groups = found.check_backups().await;
        let locations = found.into_best();
        Ok((Self { locations, groups }, excluded))
    }

    /// Returns what the store group `name` can be restored from.
    pub(super) fn backups_of(&self, name: &str) -> GroupBackups {
        self.groups.get(name).cloned().unwrap_or_default()
    }

    /// Copies the files that the built-in storage in `data_dir` lacks, or of which it has a worse copy.
    pub(super) fn copy_into(&self, data_dir: &Path) -> Result<(), ServerError> {
        let own = directory(&data_dir.join(BUILT_IN_DIR))?;
        for (path, location) in &self.locations {
            let target = Path::new(&own.url).join(path);
            if target == *location {
                continue;
            }

            let failed = |error| format!("cannot be copied to {}: {error}", target.display());
            copy(location, &target).map_err(|error| file_error("the file", location, failed(error)))?;
        }
        Ok(())
    }
}

fn copy(source: &Path, target: &Path) -> io::Result<()> {
    // This may run as root, and the lost server may have been compromised.
    if !fs::symlink_metadata(source)?.is_file() {
        return Err(io::Error::other("it is not a regular file, so delete it"));
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(target.with_file_name(""))?;

    // A server deletes the files with this extension when it starts.
    let partial = target.with_added_extension("partial");
    let mut file = File::create(&partial)?;
    io::copy(&mut File::open(source)?, &mut file)?;
    file.sync_all()?;

    fs::rename(&partial, target)?;
    sync_parent_dir(target)
}
