//! Offline restore: creates a data directory from a backup (`docs/design/backups.md`).
//!
//! The store is built in a temporary directory, and moved into place once its hash matches the backup's. A failed or
//! interrupted restore therefore leaves the data directory without data.

use super::storage::BUILT_IN_DIR;
use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::files::{self, LOCK_FILE};
use crate::keys::keyring::{Keyring, key_name};
use hanse_base::clock::SharedClock;
use hanse_base::format::MARKER_FILE;
use hanse_consensus::recovery::restore::initial_records;
use hanse_state::backup::{self, BackupError, Passphrase, Summary};
use hanse_state::engine::{RocksEngine, RocksOptions, SharedEngine};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

/// Subdirectory of the data directory in which the store is built.
const STAGING_DIR: &str = "restoring";

/// Result of a restore.
#[derive(Clone, Debug, PartialEq)]
pub struct RestoreSummary {
    /// Summary of the backup's content.
    pub summary: Summary,
    /// Names of the servers in the restored installation. The restore must be run on each of them.
    pub servers: Vec<String>,
    /// One warning for each tenant cluster whose data is not in the backup.
    pub warnings: Vec<String>,
}

/// Opens a backup file for reading.
///
/// # Errors
///
/// Returns an error if the file cannot be opened or decrypted.
pub fn open<'a>(path: &Path, passphrase: Option<&Passphrase>) -> Result<Box<dyn Read + 'a>, ServerError> {
    let map_error = |source| ServerError::Backup {
        path: path.to_owned(),
        source,
    };
    let file = File::open(path).map_err(|error| map_error(BackupError::Io(error)))?;
    backup::open(BufReader::new(file), passphrase).map_err(map_error)
}

/// Verifies the backup at `path` and returns a summary of its content.
///
/// # Errors
///
/// Returns an error if the file is unreadable, incomplete or corrupt.
pub fn verify(path: &Path, passphrase: Option<&Passphrase>) -> Result<Summary, ServerError> {
    backup::verify(open(path, passphrase)?).map_err(|source| ServerError::Backup {
        path: path.to_owned(),
        source,
    })
}

/// Restores the backup at `path` into the empty data directory of the server configured at `config`.
///
/// # Errors
///
/// Returns an error if the configuration or the backup is invalid, the seal key does not match, or the data directory
/// is not empty, in use or not writable.
pub async fn restore(
    config: &Path,
    path: &Path,
    passphrase: Option<&Passphrase>,
    clock: &SharedClock,
) -> Result<RestoreSummary, ServerError> {
    let config: ServerConfig = hanse_base::config::load(config)?;
    let summary = verify(path, passphrase)?;
    check_seal_keys(&config, &Keyring::load(&config.tls, clock).await?, &summary)?;

    check_empty(&config.data_dir)?;
    let _lock = files::lock_data_dir(&config.data_dir)?;
    files::check_free_space(&config.data_dir)?;

    let staging = config.data_dir.join(STAGING_DIR);
    clear(&staging)?;
    let built = build(&config, &staging, open(path, passphrase)?, path);
    let result = built.and_then(|restored| {
        files::mark_format(&config.data_dir)?;
        move_into_place(&staging, &config.data_dir)?;
        Ok(restored)
    });

    if result.is_err() {
        // Report the original error, not one from the cleanup.
        clear(&staging).ok();
    }
    result
}

/// Verifies that the server has the keys that sealed the backup's secrets.
fn check_seal_keys(config: &ServerConfig, keyring: &Keyring, summary: &Summary) -> Result<(), ServerError> {
    let is_missing = |id: &[u8]| !id.is_empty() && !keyring.has_key(id);
    let header = &summary.header;
    let needed = [&header.oldest_seal_key_id, &header.seal_key_id];
    let Some(missing) = needed.into_iter().find(|id| is_missing(id)) else {
        return Ok(());
    };

    let text = format!(
        "the secrets in the backup were sealed with another key ({}) than this server has: save a `hanse server \
         keyring export` with that key as {}. If the key was deleted, that is an export from before the deletion. \
         If the lost installation never had a keyring file, copy its seal key to {}",
        key_name(missing),
        config.tls.keyring_path().display(),
        config.tls.seal_key.display(),
    );
    Err(ServerError::Restore(text))
}

fn check_empty(data_dir: &Path) -> Result<(), ServerError> {
    let entries = match std::fs::read_dir(data_dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(data_dir_error(data_dir, format!("cannot be read: {error}"))),
    };
    for entry in entries {
        let name = entry
            .map_err(|error| data_dir_error(data_dir, format!("cannot be read: {error}")))?
            .file_name();
        // An interrupted restore may have left the marker, or its temporary file.
        let is_marker = Path::new(&name).file_stem().is_some_and(|stem| stem == MARKER_FILE);
        if name != LOCK_FILE && name != STAGING_DIR && name != BUILT_IN_DIR && !is_marker {
            let reason = format!(
                "holds data ({}): a backup is restored into an empty directory only; move it away first",
                name.display()
            );
            return Err(data_dir_error(data_dir, reason));
        }
    }
    Ok(())
}

fn data_dir_error(path: &Path, reason: String) -> ServerError {
    ServerError::File {
        description: "the data directory",
        path: path.to_owned(),
        reason,
    }
}

fn clear(dir: &Path) -> Result<(), ServerError> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(data_dir_error(dir, format!("cannot be removed: {error}")))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

fn build(config: &ServerConfig, dir: &Path, input: Box<dyn Read>, path: &Path) -> Result<RestoreSummary, ServerError> {
    let map_error = |error| ServerError::component("the store", error);
    std::fs::create_dir(dir).map_err(|error| data_dir_error(dir, format!("cannot be created: {error}")))?;
    let engine = RocksEngine::open(&files::store_dir(dir), &RocksOptions::default()).map_err(map_error)?;
    let engine: SharedEngine = Arc::new(engine);

    let filled = backup::restore_engine(&engine, input).map_err(|source| ServerError::Backup {
        path: path.to_owned(),
        source,
    })?;

    let members = config.initial_members();
    for (group, marker) in filled.markers {
        let batch =
            initial_records(group, marker, &members).map_err(|error| ServerError::component("consensus", error))?;
        engine.write(batch, true).map_err(map_error)?;
    }

    super::ownership::expire_epochs_and_keys(&engine).map_err(|error| ServerError::component("the store", error))?;
    let warnings = super::ownership::settle(&engine, super::ownership::RegionalData::Lost);
    Ok(RestoreSummary {
        warnings: warnings.map_err(|error| ServerError::component("the store", error))?,
        summary: filled.summary,
        servers: config.members.iter().map(|m| m.name.clone()).collect(),
    })
}

/// Moves the finished store into the data directory.
fn move_into_place(staging: &Path, data_dir: &Path) -> Result<(), ServerError> {
    let moved = || -> io::Result<()> {
        std::fs::rename(files::store_dir(staging), files::store_dir(data_dir))?;
        std::fs::remove_dir(staging)?;
        File::open(data_dir)?.sync_all()
    };
    moved().map_err(|error| data_dir_error(data_dir, format!("cannot move the restored store into place: {error}")))
}
