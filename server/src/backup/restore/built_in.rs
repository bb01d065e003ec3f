//! Copies the files of the built-in storage from the directories of lost servers to the restored one.
//!
//! That server then passes them on to those that join, as after the loss of any other copy.

use crate::backup::storage::{BUILT_IN_DIR, read_rules};
use crate::error::ServerError;
use crate::files::file_error;
use hanse_api::Timestamp;
use hanse_os::fs::sync_parent_dir;
use hanse_state::objects::{ObjectError, Objects};
use hanse_storage::built_in::Rule;
use hanse_storage::paths::Subject;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The location of each file on this machine, by its path within the storage.
pub(super) type Locations = BTreeMap<String, PathBuf>;

/// The files that the restored server gets.
#[derive(Debug, Default)]
pub(super) struct Import(Locations);

impl Import {
    /// Selects the files that the restored `objects` need, and that a server in `region` may have. Also returns the
    /// regions to which the others are bound.
    pub(super) async fn plan(
        objects: &Objects,
        found: Locations,
        region: &str,
        now: Timestamp,
    ) -> Result<(Self, BTreeSet<String>), ObjectError> {
        let paths = Vec::from_iter(found.keys().cloned());
        let rules = read_rules(objects, &paths, now).await?;

        let mut import = Self::default();
        let mut excluded = BTreeSet::new();
        for ((path, location), rule) in found.into_iter().zip(rules) {
            let Rule::Keep(placement) = rule else { continue };
            if let Some(bound) = placement.region.filter(|bound| bound != region) {
                excluded.insert(bound);
            } else {
                import.0.insert(path, location);
            }
        }
        Ok((import, excluded))
    }

    /// Returns the time of the newest backup of the store group `name`.
    pub(super) fn newest_backup_of(&self, name: &str) -> Option<Timestamp> {
        let times = self.0.keys().filter_map(|path| match Subject::of(path)? {
            Subject::GroupBackup { group, time, .. } if group == name => Some(time),
            _ => None,
        });
        times.max()
    }

    /// Copies the files that the built-in storage in `data_dir` lacks.
    pub(super) fn copy_into(&self, data_dir: &Path) -> Result<(), ServerError> {
        for (path, location) in &self.0 {
            let target = data_dir.join(BUILT_IN_DIR).join(path);
            if target.exists() {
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
