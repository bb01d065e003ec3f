//! The catalog of installation backups. It is entirely in the storage, so that it outlives the installation.
//!
//! A backup consists of `backups/NAME.age`, and the manifest `backups/NAME.json` with its sealed key. The manifest is
//! written last and deleted first. The name begins with the time, and the sealed key is bound to it.

use crate::error::StorageError;
use crate::storage::{ByteStream, Storage};
use futures::{StreamExt, TryStreamExt, stream};
use hanse_api::Timestamp;
use hanse_api::services::retention::Retention;
use hanse_api::services::storage::StoredFile;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use std::time::Duration;

pub use hanse_api::fleet::backup_status::Backup;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// Number of manifests that are read at a time.
const CONCURRENT_READS: usize = 8;
/// Age from which a file without a manifest cannot belong to a backup in progress.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Stores a backup that was taken at `time`, and adds it to the catalog once it has been read back.
///
/// # Errors
///
/// Returns an error if `content` or the storage fails.
pub async fn add(storage: &Storage, time: Timestamp, content: ByteStream) -> Result<Backup, StorageError> {
    let utc = jiff::Timestamp::from_millisecond(time.as_millis()).map_err(StorageError::interrupted)?;
    let name = format!("{}-{}", utc.strftime(TIME_FORMAT), &storage.deps.rng.uuid()[..8]);
    let file = storage.put(&data_path(storage, &name), content).await?;
    let publish = async {
        storage.verify(&file).await?;
        storage.put_manifest(&manifest_path(storage, &name), &file).await
    };
    if let Err(error) = publish.await {
        if let Err(error) = delete(storage, &name).await {
            tracing::warn!(name, %error, "cannot delete an incomplete backup");
        }
        return Err(error);
    }
    Ok(Backup {
        name,
        time,
        size_bytes: file.size_bytes,
        problem: None,
    })
}

/// Returns all backups, oldest first. It checks their manifests, but not their content.
///
/// # Errors
///
/// Returns an error if the storage fails.
pub async fn list(storage: &Storage) -> Result<Vec<Backup>, StorageError> {
    let files = storage.list(&storage.backup_folder).await?;
    let mut entries = Vec::new();
    for file in &files {
        if let Some((name, time, "json")) = parse_file_name(file) {
            let has_data = files.binary_search(&format!("{name}.age")).is_ok();
            entries.push(describe(storage, name.to_owned(), time, has_data));
        }
    }
    stream::iter(entries).buffered(CONCURRENT_READS).try_collect().await
}

async fn describe(storage: &Storage, name: String, time: Timestamp, has_data: bool) -> Result<Backup, StorageError> {
    let file = if has_data {
        manifest(storage, &name).await
    } else {
        Err(StorageError::NotFound)
    };
    let (size_bytes, problem) = match file {
        Ok(file) => (file.size_bytes, None),
        Err(error @ (StorageError::WrongKey | StorageError::Damaged(_) | StorageError::NotFound)) => {
            (0, Some(error.to_string()))
        }
        Err(error) => return Err(error),
    };
    Ok(Backup {
        name,
        time,
        size_bytes,
        problem,
    })
}

/// Returns the plain content of a backup, as [`Storage::get`] does.
///
/// # Errors
///
/// Returns an error if the backup is inaccessible or damaged, or if it needs another key.
pub async fn get(storage: &Storage, name: &str) -> Result<ByteStream, StorageError> {
    storage.get(&manifest(storage, name).await?).await
}

/// Deletes expired backups and the leftovers of interrupted ones, and returns the readable backups that remain.
///
/// `verified` is the result of [`add`], and is always kept. So are backups with a problem, which may belong to another
/// installation.
///
/// # Errors
///
/// Returns an error if the storage fails.
pub async fn prune(storage: &Storage, retention: Retention, verified: &Backup) -> Result<Vec<Backup>, StorageError> {
    let mut backups = list(storage).await?;
    backups.retain(|backup| backup.problem.is_none());
    let good = backups
        .iter()
        .map(|backup| (backup.time, backup.name.clone()))
        .collect();
    for name in retention.expired::<String>(good, verified.time) {
        if name != verified.name {
            delete(storage, &name).await?;
            tracing::info!(name, "deleted an expired backup");
            backups.retain(|backup| backup.name != name);
        }
    }
    let files = storage.list(&storage.backup_folder).await?;
    for file in &files {
        if let Some((name, time, "age" | "age.partial" | "json.partial")) = parse_file_name(file)
            && verified.time.since(time) > ABANDONED_AFTER
            && files.binary_search(&format!("{name}.json")).is_err()
        {
            storage
                .delete_path(&format!("{}/{file}", storage.backup_folder))
                .await?;
        }
    }
    Ok(backups)
}

async fn manifest(storage: &Storage, name: &str) -> Result<StoredFile, StorageError> {
    let file = storage.get_manifest(&manifest_path(storage, name)).await?;
    if file.path != data_path(storage, name) {
        return Err(StorageError::Damaged("its manifest belongs to another file".into()));
    }
    Ok(file)
}

async fn delete(storage: &Storage, name: &str) -> Result<(), StorageError> {
    storage.delete_path(&manifest_path(storage, name)).await?;
    storage.delete_path(&data_path(storage, name)).await
}

fn data_path(storage: &Storage, name: &str) -> String {
    format!("{}/{name}.age", storage.backup_folder)
}

fn manifest_path(storage: &Storage, name: &str) -> String {
    format!("{}/{name}.json", storage.backup_folder)
}

/// Returns the name and time of the backup that a file belongs to, and the file's extensions.
fn parse_file_name(file: &str) -> Option<(&str, Timestamp, &str)> {
    let (name, extensions) = file.split_once('.')?;
    let time = DateTime::strptime(TIME_FORMAT, name.split_once('-')?.0).ok()?;
    let millis = Offset::UTC.to_timestamp(time).ok()?.as_millisecond();
    Some((name, Timestamp::from_millis(millis), extensions))
}
