//! File helpers. Files are private to the agent's user and are replaced atomically.
//!
//! The exception is a directory made by [`tenant_dir`]. The directories, files and sockets that these helpers create
//! below it inherit its group, which may read them and connect to them. Callers need not know about tenants' users.

use crate::error::AgentError;
use hanse_os::fs::{FileMode, sync_parent_dir};
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::Path;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

/// Mode of all files. Some contain secrets, and no other user needs to read the rest.
const PRIVATE_FILE: u32 = 0o600;
const PRIVATE_DIR: u32 = 0o700;
/// Mode of a tenant's directories. The set-group-ID bit passes the group on to new entries. The sticky bit has no
/// effect here, and tells these directories apart from an operator's own set-group-ID directories.
const TENANT_DIR: u32 = 0o3750;
/// Modes of the files and sockets in a tenant's directories.
const TENANT_FILE: u32 = 0o640;
const TENANT_SOCKET: u32 = 0o660;

pub(crate) fn file_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> AgentError {
    let path = path.to_owned();
    move |source| AgentError::File { what, path, source }
}

/// Runs blocking disk I/O while another thread takes over the async runtime's tasks. The agent may have only one worker
/// thread.
#[expect(
    clippy::disallowed_methods,
    reason = "other tasks keep running, and the calling task has to wait anyway"
)]
pub(crate) fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|handle| handle.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(work),
        _single_threaded => work(),
    }
}

fn set_mode(path: &Path, mode: u32) -> Result<(), AgentError> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(file_error("set the mode of", path))
}

/// Creates `dir` such that the group `gid` can read, but not change, everything that is created below it.
///
/// # Errors
///
/// Returns [`AgentError::File`] if the directory cannot be created or given to the group.
pub fn tenant_dir(dir: &Path, gid: u32) -> Result<(), AgentError> {
    private_dir(dir)?;
    chown(dir, None, Some(gid)).map_err(file_error("set the group of", dir))?;
    set_mode(dir, TENANT_DIR)
}

/// Returns the group that can read `dir`, if it is a tenant's directory.
pub fn tenant_group(dir: &Path) -> Option<u32> {
    let metadata = fs::metadata(dir).ok()?;
    (metadata.uid() == 0 && metadata.mode() & 0o7777 == TENANT_DIR).then(|| metadata.gid())
}

/// Returns the mode for `path`: `tenant` in a tenant's directory, and `private` elsewhere.
fn mode_for(path: &Path, private: u32, tenant: u32) -> u32 {
    path.parent().and_then(tenant_group).map_or(private, |_gid| tenant)
}

/// Sets the mode of the socket at `path`, so that only the agent and, in a tenant's directory, that tenant can connect.
///
/// # Errors
///
/// Returns [`AgentError::File`] if the mode cannot be set.
pub fn restrict_socket(path: &Path) -> Result<(), AgentError> {
    set_mode(path, mode_for(path, PRIVATE_FILE, TENANT_SOCKET))
}

/// Creates `dir` and its parents with mode 0700, or restricts an existing `dir` to that mode. A tenant's directory, and
/// one directly below it, is also readable by that tenant.
///
/// # Errors
///
/// Returns [`AgentError::File`] if the directory cannot be created or its mode cannot be set.
pub fn private_dir(dir: &Path) -> Result<(), AgentError> {
    if tenant_group(dir).is_some() {
        return Ok(());
    }
    fs::DirBuilder::new()
        .recursive(true)
        .mode(PRIVATE_DIR)
        .create(dir)
        .map_err(file_error("create", dir))?;
    set_mode(dir, mode_for(dir, PRIVATE_DIR, TENANT_DIR))
}

/// Atomically replaces `path` with `content`, with mode 0600, or 0640 in a tenant's directory. A crash leaves either
/// the complete old file or the complete new one.
///
/// # Errors
///
/// Returns [`AgentError::File`] if writing, syncing or renaming fails.
pub fn write_atomic(path: &Path, content: &[u8]) -> Result<(), AgentError> {
    let mode = FileMode::Exact(mode_for(path, PRIVATE_FILE, TENANT_FILE));
    let write = || hanse_os::fs::write_atomic(path, content, mode);
    run_blocking(write).map_err(file_error("write", path))
}

/// Calls [`write_atomic`] unless the file already contains `content`. Returns true if it wrote the file.
///
/// # Errors
///
/// Returns [`AgentError::File`] if the write fails.
pub fn write_if_changed(path: &Path, content: &[u8]) -> Result<bool, AgentError> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    write_atomic(path, content)?;
    Ok(true)
}

/// Durably renames `from` to `to` within one directory, replacing any existing file.
///
/// # Errors
///
/// Returns [`AgentError::File`] if renaming or syncing fails.
pub fn rename(from: &Path, to: &Path) -> Result<(), AgentError> {
    let rename = || fs::rename(from, to).and_then(|()| sync_parent_dir(to));
    run_blocking(rename).map_err(file_error("replace", to))
}

/// Returns the contents of `path`, or `None` if the file does not exist.
///
/// # Errors
///
/// Returns [`AgentError::File`] on any other I/O error.
pub fn read_optional(path: &Path) -> Result<Option<Vec<u8>>, AgentError> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error("read", path)(error)),
    }
}

/// Removes the file at `path`, if it exists.
///
/// # Errors
///
/// Returns [`AgentError::File`] if the file exists and cannot be removed.
pub fn remove_file(path: &Path) -> Result<(), AgentError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error("remove", path)(error)),
        _removed => Ok(()),
    }
}

/// Recursively removes the directory at `path`, if it exists.
///
/// # Errors
///
/// Returns [`AgentError::File`] if the directory exists and cannot be removed.
pub fn remove_dir(path: &Path) -> Result<(), AgentError> {
    match run_blocking(|| fs::remove_dir_all(path)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error("remove", path)(error)),
        _removed => Ok(()),
    }
}

/// Returns the sorted names of the entries in `dir`. The list is empty if `dir` does not exist.
///
/// # Errors
///
/// Returns [`AgentError::File`] if the directory cannot be listed.
pub fn list_names(dir: &Path) -> Result<Vec<String>, AgentError> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(file_error("list", dir)(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(file_error("list", dir))?;
        names.extend(entry.file_name().into_string());
    }
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_private_and_written_only_when_changed() {
        let dir = tempfile::tempdir().unwrap();
        let sub = dir.path().join("a/b");
        private_dir(&sub).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&sub), 0o700);
        let file = sub.join("f");
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(write_if_changed(&file, b"new").unwrap());
        assert!(!write_if_changed(&file, b"new").unwrap());
        assert_eq!(mode(&file), 0o600);
        assert_eq!(list_names(&sub).unwrap(), ["f"]);
        assert_eq!(read_optional(&sub.join("g")).unwrap(), None);
        remove_file(&sub.join("g")).unwrap();
        remove_dir(&sub).unwrap();
        assert!(list_names(&sub).unwrap().is_empty());
    }
}
