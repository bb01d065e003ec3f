//! File helpers: atomic writes, and reads and removals that report errors with their path.

use crate::error::{Error, ErrorClass, Result};
use hanse_os::fs::{FileMode, sync_parent_dir, write_atomic_via};
use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

/// File mode that gives only the owner read and write access.
pub const PRIVATE: u32 = 0o600;
/// File mode that also gives all users read access.
pub const PUBLIC: u32 = 0o644;

/// Suffix of a temporary file. It follows the process ID of the writer, because commands may run concurrently.
const TEMP_SUFFIX: &str = ".tmp";

/// Atomically replaces the file at `path` with `content`. After a crash, either the old or the new file exists.
///
/// # Errors
///
/// Returns an error if the file system reports one.
pub fn write(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_os_string();
    name.push(format!(".{}{TEMP_SUFFIX}", std::process::id()));
    let temp_path = path.with_file_name(name);
    write_atomic_via(&temp_path, path, content, FileMode::Exact(mode)).map_err(|e| Error::io("write", path, &e))
}

/// Syncs the parent directory of `path`, which makes its entries durable.
///
/// # Errors
///
/// Returns an error if the file system reports one.
pub fn sync_dir(path: &Path) -> Result<()> {
    sync_parent_dir(path).map_err(|e| Error::io("sync the directory of", path, &e))
}

/// Reads the file at `path`. Returns `None` if it does not exist.
///
/// # Errors
///
/// Returns an error if the file system reports one.
pub fn read(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io("read", path, &error)),
    }
}

/// Reads a file that must exist.
///
/// # Errors
///
/// Returns an error if the file system reports one.
pub fn read_required(path: &Path) -> Result<String> {
    fs::read_to_string(path).map_err(|e| Error::io("read", path, &e))
}

/// Creates the directory `path` and its parents.
///
/// # Errors
///
/// Returns an error if the file system reports one.
pub fn create_dir(path: &Path) -> Result<()> {
    fs::create_dir_all(path).map_err(|e| Error::io("create", path, &e))
}

/// Creates the directory `path` and its parents. On Unix, only the owner can access `path`.
///
/// # Errors
///
/// Returns an error if the file system reports one.
pub fn create_private_dir(path: &Path) -> Result<()> {
    create_dir(path)?;

    #[cfg(unix)]
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .map_err(|e| Error::io("set permissions on", path, &e))?;
    Ok(())
}

/// Locks the directory `path` against other commands until the result is dropped. A missing directory is created for
/// its owner only. An existing one keeps its mode, because it may be a volume that belongs to another user.
///
/// # Errors
///
/// Returns an error if the directory cannot be opened, or another command holds the lock.
pub fn lock_dir(path: &Path) -> Result<File> {
    if !path.is_dir() {
        create_private_dir(path)?;
    }
    let dir = File::open(path).map_err(|e| Error::io("open", path, &e))?;
    match dir.try_lock() {
        Ok(()) => Ok(dir),
        Err(TryLockError::WouldBlock) => {
            let message = format!("another command is using {}", path.display());
            Err(Error::new(ErrorClass::Conflict, message).with_hint("wait until it has finished"))
        }
        Err(error) => Err(Error::io("lock", path, &error.into())),
    }
}

/// Returns `path` as an absolute path, without following symbolic links.
///
/// # Errors
///
/// Returns an error if the file system reports one.
pub fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|e| Error::io("resolve", path, &e))
}

/// Removes the file at `path` if it exists.
///
/// # Errors
///
/// Returns an error if the file system reports one.
pub fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io("remove", path, &error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Removes the file at `path` and any temporary files left by interrupted writes to it.
#[cfg(feature = "server")]
pub(crate) fn remove_with_leftovers(path: &Path) -> Result<()> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str())) else {
        return remove(path);
    };
    let is_temp_file = |file: &str| {
        let writer = file.strip_prefix(name).and_then(|rest| rest.strip_prefix('.'));
        let writer = writer.and_then(|rest| rest.strip_suffix(TEMP_SUFFIX));
        writer.is_some_and(|id| !id.is_empty() && id.bytes().all(|b| b.is_ascii_digit()))
    };
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Error::io("read", dir, &error)),
    };
    for entry in entries {
        let entry = entry.map_err(|error| Error::io("read", dir, &error))?;
        if entry.file_name().to_str().is_some_and(is_temp_file) {
            remove(&entry.path())?;
        }
    }
    remove(path)
}

/// Recursively removes the directory at `path` if it exists.
#[cfg(feature = "server")]
pub(crate) fn remove_dir(path: &Path) -> Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io("remove", path, &error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns the last `count` lines of the file at `path`, reading at most `TAIL_BYTES`.
pub fn tail(path: &Path, count: usize) -> String {
    /// Enough for a handful of log lines.
    const TAIL_BYTES: u64 = 16 * 1024;

    let Ok(bytes) = read_last_bytes(path, TAIL_BYTES) else {
        return String::new();
    };

    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

/// Reads at most `limit` bytes from the end of the file at `path`.
fn read_last_bytes(path: &Path, limit: u64) -> std::io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(limit)))?;

    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn write_sets_mode_and_leaves_no_temp_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        write(&path, b"new", PRIVATE).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn failed_write_keeps_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("taken");
        fs::create_dir(&path).unwrap();
        fs::write(path.join("inside"), "x").unwrap();
        assert!(write(&path, b"new", PUBLIC).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(path.join("inside").exists());
    }

    #[test]
    fn tail_returns_last_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        fs::write(&path, "a\nb\nc\n").unwrap();
        assert_eq!(tail(&path, 2), "b\nc");
        assert_eq!(tail(&dir.path().join("none"), 2), "");
    }
}
