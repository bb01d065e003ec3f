//! Reads key and certificate files at startup, and locks and checks the data directory.

use crate::error::ServerError;
use hanse_api::fleet::diagnostics::facts::{DiskSpace, MIN_FREE_SPACE};
use hanse_base::format::{self, MARKER_FILE, OtherFormat};
use hanse_consensus::Disk;
use hanse_os::fs::{FileMode, write_atomic};
use hanse_state::engine::{RocksEngine, RocksOptions, SharedEngine};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Reads a text file that is not secret. `description` names it in errors.
///
/// # Errors
///
/// Returns an error if the file cannot be read.
pub fn read_public(description: &'static str, path: &Path) -> Result<String, ServerError> {
    std::fs::read_to_string(path).map_err(|error| file_error(description, path, format!("cannot be read: {error}")))
}

/// Reads a text file that must be accessible only to its owner.
///
/// # Errors
///
/// Returns an error if the file cannot be read or its permissions are too open.
pub fn read_secret(description: &'static str, path: &Path) -> Result<String, ServerError> {
    check_secret(description, path)?;
    read_public(description, path)
}

/// Verifies that a file is accessible only to its owner. A file of root may also be readable by another group.
///
/// # Errors
///
/// Returns an error if the file cannot be inspected or its permissions are too open.
pub fn check_secret(description: &'static str, path: &Path) -> Result<(), ServerError> {
    let meta =
        std::fs::metadata(path).map_err(|error| file_error(description, path, format!("cannot be read: {error}")))?;
    let mode = meta.permissions().mode() & 0o777;
    // Kubernetes mounts a Secret as root, and gives the pod's group read access.
    let forbidden = if meta.uid() == 0 && meta.gid() != 0 {
        0o037
    } else {
        0o077
    };
    if mode & forbidden == 0 {
        return Ok(());
    }
    Err(file_error(
        description,
        path,
        format!("others can read it (mode {mode:o}): chmod 600 it, and replace the secret if it leaked"),
    ))
}

/// Returns the engine's directory within a data directory.
pub fn store_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("store")
}

/// Exclusive lock on a data directory. Two servers on one directory would corrupt it.
#[derive(Debug)]
pub struct DataDirLock {
    _file: File,
}

/// Name of the empty lock file in the data directory.
pub const LOCK_FILE: &str = "lock";

/// Creates and locks the data directory. The lock is released on drop or when the process exits.
///
/// # Errors
///
/// Returns an error if the directory cannot be created or written, is already locked, or has another format.
pub fn lock_data_dir(path: &Path) -> Result<DataDirLock, ServerError> {
    check_format(path)?;

    let description = "the data directory";
    std::fs::create_dir_all(path)
        .map_err(|error| file_error(description, path, format!("cannot be created: {error}")))?;
    let opened = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path.join(LOCK_FILE));
    let file = opened.map_err(|error| file_error(description, path, format!("cannot be written: {error}")))?;
    rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive).map_err(|error| {
        file_error(
            description,
            path,
            format!("is in use by another server ({error}): stop that one first"),
        )
    })?;
    Ok(DataDirLock { _file: file })
}

/// Fails if a data directory holds data in another format. It changes nothing, whereas opening the engine writes files.
fn check_format(data_dir: &Path) -> Result<(), ServerError> {
    let error = |reason| file_error("the data directory", data_dir, reason);
    let unreadable = |source: io::Error| error(format!("cannot be read: {source}"));
    if !has_store_files(data_dir).map_err(unreadable)? {
        return Ok(());
    }

    let marker = match std::fs::read_to_string(data_dir.join(MARKER_FILE)) {
        Ok(text) => Some(text),
        Err(source) if source.kind() == io::ErrorKind::NotFound => None,
        Err(source) => return Err(unreadable(source)),
    };
    format::check_text(marker.as_deref()).map_err(|other| {
        let mut reason =
            format!("was written by {other}, and is unchanged: run that build, or install anew in an empty directory");
        if other == OtherFormat::Unmarked {
            reason = format!(
                "{reason}. If this build has run on it before, only its file `{MARKER_FILE}` is damaged: write {} into \
                 that",
                format::VERSION
            );
        }
        error(reason)
    })
}

/// Returns true if the engine or Raft has a file. Their directories may be empty mount points.
fn has_store_files(data_dir: &Path) -> io::Result<bool> {
    for dir in [store_dir(data_dir), data_dir.join("raft")] {
        if !dir.is_dir() {
            continue;
        }
        for entry in std::fs::read_dir(dir)? {
            if entry?.file_name() != "lost+found" {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Records this build's format in a locked data directory, unless it already has a store.
pub(crate) fn mark_format(data_dir: &Path) -> Result<(), ServerError> {
    let unwritable =
        |source: io::Error| file_error("the data directory", data_dir, format!("cannot be written: {source}"));
    if has_store_files(data_dir).map_err(unwritable)? {
        return Ok(());
    }

    let path = data_dir.join(MARKER_FILE);
    write_atomic(&path, format::marker().as_bytes(), FileMode::Umask).map_err(unwritable)
}

/// Opens the engine of a locked data directory, and creates it if there is none.
pub(crate) fn open_engine(data_dir: &Path) -> Result<SharedEngine, ServerError> {
    mark_format(data_dir)?;

    let engine = RocksEngine::open(&store_dir(data_dir), &RocksOptions::default())
        .map_err(|error| ServerError::component("the store", error))?;
    Ok(Arc::new(engine))
}

/// Name of the file that is in the data directory while `hanse server recover` changes it.
pub(crate) const RECOVERY_MARKER: &str = "recovering";

/// Name of the directory that is in the data directory until `hanse server restore` has written all files.
pub(crate) const RESTORE_MARKER: &str = "restoring";

/// Fails if a restore or a recovery has left the data directory partly changed.
pub(crate) fn check_recovery_complete(path: &Path) -> Result<(), ServerError> {
    let reason = if path.join(RESTORE_MARKER).exists() {
        "`hanse server restore` was interrupted: run it again"
    } else if path.join(RECOVERY_MARKER).exists() {
        "`hanse server recover` was interrupted: run it again"
    } else {
        return Ok(());
    };
    Err(file_error("the data directory", path, reason.to_owned()))
}

/// Free space below which tenant writes are rejected. It leaves a reserve for in-flight writes and compaction.
pub const LOW_FREE_SPACE: u64 = MIN_FREE_SPACE / 2;

/// The disk that stores a data directory.
#[derive(Clone, Debug)]
pub struct DataDisk(pub PathBuf);

impl Disk for DataDisk {
    fn free(&self) -> io::Result<u64> {
        free_space(&self.0).map_err(io::Error::other)
    }
}

/// Returns the free bytes on the disk that stores `path`.
///
/// # Errors
///
/// Returns an error if the file system cannot be queried.
pub fn free_space(path: &Path) -> Result<u64, ServerError> {
    let map_error = |error| file_error("the data directory", path, format!("cannot be examined: {error}"));
    Ok(disk_space(path).map_err(map_error)?.free_bytes)
}

/// Measures the disk that stores `path`.
pub(crate) fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(DiskSpace {
        free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
    })
}

/// Verifies that the disk has enough free space to start.
///
/// # Errors
///
/// Returns an error if less than [`MIN_FREE_SPACE`] is free or the file system cannot be queried.
pub fn check_free_space(path: &Path) -> Result<(), ServerError> {
    let free = free_space(path)?;
    if free >= MIN_FREE_SPACE {
        return Ok(());
    }

    let has = free >> 20;
    let needs = MIN_FREE_SPACE >> 20;
    Err(file_error(
        "the data directory",
        path,
        format!("its disk has {has} MiB free and a server needs {needs} MiB: free some space"),
    ))
}

pub(crate) fn file_error(description: &'static str, path: &Path, reason: String) -> ServerError {
    ServerError::File {
        description,
        path: path.to_owned(),
        reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_with_open_permissions_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        std::fs::write(&path, "secret").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        let message = read_secret("a key", &path).unwrap_err().to_string();
        assert!(
            message.contains("644") && message.contains("chmod 600") && !message.contains("secret\""),
            "{message}"
        );
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(read_secret("a key", &path).unwrap(), "secret");
    }

    #[test]
    fn data_directory_can_be_locked_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let first = lock_data_dir(dir.path()).unwrap();
        assert!(
            lock_data_dir(dir.path())
                .unwrap_err()
                .to_string()
                .contains("in use by another server")
        );
        drop(first);
        assert!(lock_data_dir(dir.path()).is_ok());
    }

    #[test]
    fn data_of_another_format_is_refused_before_anything_is_written() {
        for (part, marker, expected) in [
            ("store", None, "an older build"),
            ("raft", None, "an older build"),
            ("store", Some(0), "only its file `format` is damaged"),
            ("store", Some(1), "an older build"),
            ("store", Some(format::VERSION + 1), "a newer build"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::create_dir(dir.path().join(part)).unwrap();
            std::fs::write(dir.path().join(part).join("file"), "data").unwrap();
            if let Some(version) = marker {
                std::fs::write(dir.path().join(MARKER_FILE), version.to_string()).unwrap();
            }

            let message = lock_data_dir(dir.path()).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
            assert!(!dir.path().join(LOCK_FILE).exists());
        }
    }

    #[test]
    fn store_that_this_build_has_created_is_accepted() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("store/lost+found")).unwrap();
        for _start in 0..2 {
            let _lock = lock_data_dir(dir.path()).unwrap();
            open_engine(dir.path()).unwrap();
        }
    }
}
