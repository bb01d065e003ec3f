//! Atomic and durable file replacement: write a temporary file, sync it, rename it, and sync the directory.
//!
//! Windows has no permission bits. A new file inherits the access control list of its directory there.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;

/// Permissions of a written file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileMode {
    /// The permissions that the umask gives a new file.
    Umask,
    /// Exactly these permission bits, whatever the umask.
    Exact(u32),
}

/// Replaces the file at `path` with `content`. A crash leaves either the complete old file or the complete new one.
///
/// The temporary file is `path` with `.tmp` appended, so calls for the same path must not overlap.
///
/// # Errors
///
/// Returns an error if writing, syncing or renaming fails.
pub fn write_atomic(path: &Path, content: &[u8], mode: FileMode) -> io::Result<()> {
    write_atomic_via(&path.with_added_extension("tmp"), path, content, mode)
}

/// Same as [`write_atomic`], with a temporary file that the caller names. It must be in the directory of `path`.
///
/// # Errors
///
/// Returns an error if writing, syncing or renaming fails.
pub fn write_atomic_via(temp_path: &Path, path: &Path, content: &[u8], mode: FileMode) -> io::Result<()> {
    if let Err(error) = write_synced(temp_path, content, mode).and_then(|()| fs::rename(temp_path, path)) {
        // Cleanup is best effort: the write error is the one to report.
        let _removed = fs::remove_file(temp_path).is_ok();
        return Err(error);
    }
    sync_parent_dir(path)
}

/// Returns options that open a file for writing. A file that they create gets at most the permission bits `mode`.
#[cfg_attr(not(unix), allow(unused_variables, reason = "only Unix has permission bits"))]
pub fn write_options(mode: u32) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    options
}

fn write_synced(path: &Path, content: &[u8], mode: FileMode) -> io::Result<()> {
    let mut file = match mode {
        FileMode::Umask => File::create(path)?,
        FileMode::Exact(bits) => {
            let file = write_options(bits).create(true).truncate(true).open(path)?;
            // The `mode` option is masked by the umask and has no effect on an existing file.
            #[cfg(unix)]
            file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(bits))?;
            file
        }
    };
    file.write_all(content)?;
    file.sync_all()
}

/// Syncs the directory that contains `path`, which makes a creation, rename or removal of `path` durable.
///
/// # Errors
///
/// Returns an error if the directory cannot be opened or synced.
pub fn sync_parent_dir(path: &Path) -> io::Result<()> {
    match path.parent() {
        // Windows cannot open a directory as a file.
        _ if cfg!(windows) => Ok(()),
        Some(dir) if dir.as_os_str().is_empty() => File::open(".")?.sync_all(),
        Some(dir) => File::open(dir)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn write_replaces_a_leftover_temp_file_and_sets_the_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.key");
        let leftover = dir.path().join("a.key.tmp");
        fs::write(&leftover, "left by a crash").unwrap();
        fs::set_permissions(&leftover, Permissions::from_mode(0o644)).unwrap();
        write_atomic(&path, b"new", FileMode::Exact(0o600)).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn failed_write_leaves_no_temp_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        fs::create_dir(&path).unwrap();
        assert!(write_atomic(&path, b"new", FileMode::Umask).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
