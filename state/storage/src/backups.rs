//! The catalog of installation backups. It is entirely in the storage, so that it outlives the installation.
//!
//! A backup consists of `backups/NAME.age`, and the manifest `backups/NAME.json` with its sealed key and
//! description. The manifest is written last and deleted first. The name begins with the time, and the sealed parts are
//! bound to it.

use crate::error::StorageError;
use crate::paths::{TIME_FORMAT, parse_file_name};
use crate::storage::{ByteStream, Storage};
use futures::{StreamExt, TryStreamExt, stream};
use hanse_api::Timestamp;
use hanse_api::fleet::backup_status::BackupLocation;
use hanse_api::services::retention::{Retention, Schedule, StoredCopy};
use hanse_api::services::storage::StoredFile;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub use hanse_api::fleet::backup_status::Backup;

/// Number of manifests that are read at a time.
const CONCURRENT_READS: usize = 8;
/// Age from which a file without a manifest cannot belong to a backup in progress.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of missing tenant clusters that a backup names.
const MAX_MISSING_NAMES: usize = 3;

/// What a backup contains.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Contents {
    /// IDs of the tenants of which it has all data.
    pub tenants: Vec<String>,
    /// The tenant clusters whose data it lacks, as `project/name`.
    pub missing: Vec<String>,
    /// See [`Backup::unbound_only`].
    #[serde(default)]
    pub unbound_only: bool,
    /// Region that it must never leave, because a project in it is bound to regions. Its name ends with that region.
    pub region: Option<String>,
    /// The store revision of its regional store group, or 0 in a backup of the installation.
    pub revision: i64,
}

/// The sealed part of a manifest.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Description {
    /// Orders the backups. It is the time in milliseconds, unless an earlier backup has a later time.
    sequence: i64,
    series_age_seconds: u64,
    uptime_seconds: u64,
    contents: Contents,
}

#[derive(Debug)]
struct Entry {
    backup: Backup,
    description: Description,
    /// True if the file has been read to its end since the catalog was read.
    is_verified: bool,
}

impl Entry {
    fn new(name: String, time: Timestamp, manifest: Result<(StoredFile, Description), StorageError>) -> Self {
        let mut entry = Self {
            backup: Backup {
                name,
                time,
                size_bytes: 0,
                problem: None,
                missing: Vec::new(),
                unbound_only: false,
            },
            description: Description::default(),
            is_verified: false,
        };
        match manifest {
            Ok((file, description)) => {
                entry.backup.size_bytes = file.size_bytes;
                entry.backup.missing.clone_from(&description.contents.missing);
                entry.backup.unbound_only = description.contents.unbound_only;
                entry.description = description;
            }
            Err(error) => {
                entry.backup.problem = Some(error.to_string());
                entry.description.sequence = time.as_millis();
            }
        }
        entry
    }

    fn is_readable(&self) -> bool {
        self.backup.problem.is_none()
    }

    fn as_copy(&self) -> StoredCopy<'_> {
        StoredCopy {
            time: self.backup.time,
            series_age: Duration::from_secs(self.description.series_age_seconds),
            uptime: Duration::from_secs(self.description.uptime_seconds),
            is_complete: self.backup.is_complete(),
            tenants: &self.description.contents.tenants,
        }
    }
}

/// The outcome of [`Catalog::check_deletion`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Deletion {
    /// The backup may be deleted.
    Allowed,
    /// The catalog has no backup with that name.
    NotFound,
    /// The backup must remain, because no other one is complete and readable.
    Irreplaceable,
}

/// The backups in a storage, in the order in which they were taken.
#[derive(Debug)]
pub struct Catalog {
    storage: Storage,
    entries: Vec<Entry>,
}

impl Catalog {
    /// Reads the catalog. It checks the manifests and the sizes of the backups, but not their content.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails.
    pub async fn read(storage: &Storage) -> Result<Self, StorageError> {
        let files = storage.list(&storage.backup_folder).await?;
        let mut reads = Vec::new();
        for file in &files {
            if let Some((name, time, "json")) = parse_file_name(file) {
                let has_data = files.binary_search(&format!("{name}.age")).is_ok();
                reads.push(read_entry(storage, name.to_owned(), time, has_data));
            }
        }

        let mut entries: Vec<Entry> = stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;
        entries.sort_by_key(|entry| entry.description.sequence);
        Ok(Self {
            storage: storage.clone(),
            entries,
        })
    }

    /// Returns all backups, oldest first.
    pub fn backups(&self) -> Vec<Backup> {
        self.entries.iter().map(|entry| entry.backup.clone()).collect()
    }

    /// Returns the IDs of the tenants in the newest complete backup.
    pub fn latest_tenants(&self) -> &[String] {
        let latest = self.latest();
        latest.map_or(&[], |entry| &entry.description.contents.tenants)
    }

    /// Returns the IDs of the tenants in the backup `name`. There are none if it does not exist.
    pub fn tenants_of(&self, name: &str) -> &[String] {
        let found = self.entries.iter().find(|entry| entry.backup.name == name);
        found.map_or(&[], |entry| &entry.description.contents.tenants)
    }

    /// Returns the [`Contents::revision`] of the backup `name`, or 0 if it does not exist.
    pub fn revision_of(&self, name: &str) -> i64 {
        let found = self.entries.iter().find(|entry| entry.backup.name == name);
        found.map_or(0, |entry| entry.description.contents.revision)
    }

    /// Reads the newest complete backup to its end, unless that was done since the catalog was read. If it is damaged,
    /// it gets a problem, and the one before it is read. Returns the backup that was intact, if any.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails.
    pub async fn verify_latest(&mut self) -> Result<Option<Backup>, StorageError> {
        // Each round verifies one more backup.
        loop {
            let name = match self.latest() {
                Some(entry) if !entry.is_verified => entry.backup.name.clone(),
                latest => return Ok(latest.map(|entry| entry.backup.clone())),
            };
            self.verify(&name).await?;
        }
    }

    fn latest(&self) -> Option<&Entry> {
        self.entries.iter().rfind(|entry| entry.backup.is_complete())
    }

    fn readable(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.is_readable())
    }

    /// Stores a backup that `schedule` took at `time` and at the installation's `uptime_seconds`, and adds it to the
    /// catalog once it has been read back.
    ///
    /// # Errors
    ///
    /// Returns an error if `content` or the storage fails.
    pub async fn add(
        &mut self,
        schedule: &Schedule,
        time: Timestamp,
        uptime_seconds: u64,
        contents: Contents,
        content: ByteStream,
    ) -> Result<Backup, StorageError> {
        let storage = &self.storage;
        let utc = jiff::Timestamp::from_millisecond(time.as_millis()).map_err(StorageError::interrupted)?;
        let mut name = format!("{}-{}", utc.strftime(TIME_FORMAT), &storage.deps.rng.uuid()[..8]);
        if let Some(region) = &contents.region {
            name = format!("{name}-{region}");
        }

        // The name has only whole seconds.
        let time = Timestamp::from_millis(utc.as_second() * 1000);
        let description = self.describe(schedule, time, uptime_seconds, contents);

        let file = storage.put(&data_path(storage, &name), content).await?;
        let publish = async {
            storage.verify(&file).await?;
            let path = manifest_path(storage, &name);
            storage.put_manifest(&path, &file, &description).await
        };
        if let Err(error) = publish.await {
            if let Err(error) = delete(storage, &name).await {
                tracing::warn!(name, %error, "cannot delete an incomplete backup");
            }
            return Err(error);
        }

        let mut entry = Entry::new(name, time, Ok((file, description)));
        entry.is_verified = true;
        let backup = entry.backup.clone();
        self.entries.push(entry);
        Ok(backup)
    }

    /// Describes the next backup.
    fn describe(
        &self,
        schedule: &Schedule,
        time: Timestamp,
        uptime_seconds: u64,
        mut contents: Contents,
    ) -> Description {
        let after_newest = self.readable().last().map_or(0, |entry| entry.description.sequence + 1);
        let age_after = |previous: &Entry| {
            let counted = schedule.counted_time(previous.backup.time, time);
            previous.description.series_age_seconds + counted.as_secs()
        };
        contents.missing.truncate(MAX_MISSING_NAMES);
        Description {
            sequence: after_newest.max(time.as_millis()),
            series_age_seconds: self.latest().map_or(0, age_after),
            uptime_seconds,
            contents,
        }
    }

    /// Deletes the backups that `retention` does not keep, and the leftovers of those that were interrupted long before
    /// `now`. `is_needed` is as for [`Retention::expired`]. Backups above their [`share`] are thinned out further.
    ///
    /// Backups with a problem are kept, because they may belong to another installation or have another format.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails.
    pub async fn prune(
        &mut self,
        retention: Retention,
        is_needed: impl Fn(&str, Timestamp) -> bool + Sync,
        now: Timestamp,
    ) -> Result<(), StorageError> {
        let max_bytes = share(&self.storage, &self.backups()).await?;

        // Each round verifies one more backup.
        let expired = loop {
            let readable = Vec::from_iter(self.readable());
            let copies = Vec::from_iter(readable.iter().map(|entry| entry.as_copy()));
            let name_of = |index: usize| readable[index].backup.name.clone();
            let bytes_of = |index: usize| readable[index].backup.size_bytes;
            let retention = max_bytes.map_or(retention, |max| retention.within(max, &copies, bytes_of, &is_needed));

            let mut replacements = retention.replacements(&copies, &is_needed).into_iter();
            match replacements.find(|index| !readable[*index].is_verified).map(name_of) {
                Some(name) => self.verify(&name).await?,
                None => break Vec::from_iter(retention.expired(&copies, &is_needed).into_iter().map(name_of)),
            }
        };

        for name in expired {
            delete(&self.storage, &name).await?;
            tracing::info!(name, "deleted an expired backup");
            self.entries.retain(|entry| entry.backup.name != name);
        }
        delete_leftovers(&self.storage, now).await
    }

    /// Decides whether the backup `name` may be deleted. Unless it is known to be unreadable, another complete one must
    /// be among the `remaining` ones, and is read to its end.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails.
    pub async fn check_deletion(mut self, name: &str, remaining: &[Backup]) -> Result<Deletion, StorageError> {
        let Some(target) = self.entries.iter().find(|entry| entry.backup.name == name) else {
            return Ok(Deletion::NotFound);
        };
        if !target.is_readable() {
            return Ok(Deletion::Allowed);
        }

        self.entries.retain(|entry| {
            entry.backup.name != name && remaining.iter().any(|backup| backup.name == entry.backup.name)
        });
        Ok(match self.verify_latest().await? {
            Some(_) => Deletion::Allowed,
            None => Deletion::Irreplaceable,
        })
    }

    /// Reads those of the `earlier` backups again that had a problem, if their manifests and sizes show none.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails.
    pub async fn recheck(&mut self, earlier: &[Backup]) -> Result<(), StorageError> {
        for backup in earlier.iter().filter(|backup| backup.problem.is_some()) {
            if self.readable().any(|entry| entry.backup.name == backup.name) {
                self.verify(&backup.name).await?;
            }
        }
        Ok(())
    }

    /// Reads a backup to its end, and records the result.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails. A damaged file is not an error, but the `problem` of its backup.
    pub async fn verify(&mut self, name: &str) -> Result<(), StorageError> {
        let read = async { self.storage.verify(&manifest(&self.storage, name).await?.0).await };
        let problem = match read.await {
            Ok(()) => None,
            Err(error) if error.is_bad_file() => Some(error.to_string()),
            Err(error) => return Err(error),
        };

        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.backup.name == name) {
            entry.backup.problem = problem;
            entry.is_verified = true;
        }
        Ok(())
    }
}

async fn read_entry(storage: &Storage, name: String, time: Timestamp, has_data: bool) -> Result<Entry, StorageError> {
    let read = async {
        if !has_data {
            return Err(StorageError::NotFound);
        }
        let (file, description) = manifest(storage, &name).await?;
        storage.check_size(&file).await?;
        Ok((file, description))
    };

    match read.await {
        Err(error @ StorageError::Unreachable(_)) => Err(error),
        // One file that cannot be read must not prevent further backups.
        manifest => Ok(Entry::new(name, time, manifest)),
    }
}

/// Returns the plain content of a backup, as [`Storage::get`] does.
///
/// # Errors
///
/// Returns an error if the backup is inaccessible or damaged, or if it needs another key.
pub async fn get(storage: &Storage, name: &str) -> Result<ByteStream, StorageError> {
    let (file, _) = manifest(storage, name).await?;
    storage.get(&file).await
}

/// Returns the file that the manifest at `path` refers to. That file need not be in the same `storage`.
///
/// # Errors
///
/// Returns an error if the manifest is inaccessible or damaged, or if it needs another key.
pub async fn file_of_manifest(storage: &Storage, path: &str) -> Result<StoredFile, StorageError> {
    Ok(read_manifest(storage, path).await?.0)
}

/// Returns where a backup is kept now. A server counts if it responds, and has both the file and its manifest.
///
/// # Errors
///
/// Returns an error if the backup is missing or inaccessible.
pub async fn locate(storage: &Storage, name: &str) -> Result<BackupLocation, StorageError> {
    let mut holders = storage.holders(&data_path(storage, name)).await?;
    if holders.is_empty() {
        return Ok(BackupLocation {
            url: storage.url().to_owned(),
            ..BackupLocation::default()
        });
    }

    let with_manifest = storage.holders(&manifest_path(storage, name)).await?;
    holders.retain(|holder| with_manifest.contains(holder));
    Ok(BackupLocation {
        url: String::new(),
        servers: holders.into_iter().map(|holder| (holder.name, holder.region)).collect(),
    })
}

/// Returns the bytes that the readable ones of `backups`, which are all of their series, may have together. It is
/// `None` if there are none, or if the storage is external.
///
/// # Errors
///
/// Returns an error if this server's part of the built-in storage cannot be measured.
pub async fn share(storage: &Storage, backups: &[Backup]) -> Result<Option<u64>, StorageError> {
    let readable = backups.iter().filter(|backup| backup.problem.is_none());
    let paths = Vec::from_iter(readable.map(|backup| data_path(storage, &backup.name)));
    storage.share(&paths).await
}

async fn delete_leftovers(storage: &Storage, now: Timestamp) -> Result<(), StorageError> {
    let files = storage.list(&storage.backup_folder).await?;
    for file in &files {
        if let Some((name, time, "age" | "age.partial" | "json.partial")) = parse_file_name(file)
            && now.since(time) > ABANDONED_AFTER
            && files.binary_search(&format!("{name}.json")).is_err()
        {
            storage
                .delete_path(&format!("{}/{file}", storage.backup_folder))
                .await?;
        }
    }
    Ok(())
}

async fn manifest(storage: &Storage, name: &str) -> Result<(StoredFile, Description), StorageError> {
    read_manifest(storage, &manifest_path(storage, name)).await
}

async fn read_manifest(storage: &Storage, path: &str) -> Result<(StoredFile, Description), StorageError> {
    let (file, description) = storage.get_manifest(path).await?;
    if path.strip_suffix(".json").map(|stem| format!("{stem}.age")).as_ref() != Some(&file.path) {
        return Err(StorageError::Damaged("its manifest belongs to another file".into()));
    }
    Ok((file, description))
}

/// Deletes the backup `name`, even if it is the last one. See [`Catalog::check_deletion`].
///
/// # Errors
///
/// Returns an error if the storage fails.
pub async fn delete(storage: &Storage, name: &str) -> Result<(), StorageError> {
    storage.delete_path(&manifest_path(storage, name)).await?;
    storage.delete_path(&data_path(storage, name)).await
}

fn data_path(storage: &Storage, name: &str) -> String {
    format!("{}/{name}.age", storage.backup_folder)
}

fn manifest_path(storage: &Storage, name: &str) -> String {
    format!("{}/{name}.json", storage.backup_folder)
}
