//! The shared directory: the part of an agent's files that tenants' users can reach (see [`crate::paths`]).
//!
//! Root owns everything in it and above it, and no other user can write there. A tenant's process therefore cannot
//! plant a link or a FIFO for the agent to follow. The agent can create all of its contents again.

use super::users::{self, CLAIMS_DIR};
use crate::config::UidRange;
use crate::error::AgentError;
use crate::files::{self, file_error};
use crate::paths::{Layout, TenantDir};
use hanse_base::supervisor::error_chain;
use rustix::fs::{CWD, FlockOperation, RenameFlags, flock, renameat_with};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// Mode of the directories that all tenants pass through. They cannot list them.
const TRAVERSABLE_DIR: u32 = 0o711;
/// Prefix of the name of an agent's shared directory.
const AGENT_PREFIX: &str = "agent-";
/// File in a shared directory that contains the path of the agent's data directory.
const OWNER_FILE: &str = "owner";

/// Returns the shared directory of the agent with the data directory `data_dir`, if it has one.
///
/// # Errors
///
/// Returns an error if the link to it exists and cannot be read.
pub fn shared_dir_of(data_dir: &Path) -> Result<Option<PathBuf>, AgentError> {
    let link = Layout::new(data_dir).shared_link();
    match fs::read_link(&link) {
        Ok(shared) => Ok(Some(shared)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error("read", &link)(error)),
    }
}

/// Creates `directory` if necessary, checks it, and returns the path of an agent's shared directory in it.
pub(super) fn locate(directory: &Path, agent_id: &str) -> Result<PathBuf, AgentError> {
    trusted_dir(Path::new(CLAIMS_DIR))?;
    Ok(trusted_dir(directory)?.join(format!("{AGENT_PREFIX}{agent_id}")))
}

/// Creates the shared directory of the agent with `data_dir`, and removes abandoned ones. Returns a lock that the agent
/// must hold while it runs.
pub(super) fn open(shared: &Path, data_dir: &Path) -> Result<File, AgentError> {
    let layout = Layout::new(data_dir).with_shared_dir(shared);
    // The link comes first, so that the directory is found and removed even after a crash.
    replace_with_link(&layout.shared_link(), shared)?;
    trusted_dir(shared)?;
    let lock = lock(shared, FlockOperation::LockShared).map_err(file_error("lock", shared))?;
    files::write_if_changed(&shared.join(OWNER_FILE), data_dir.as_os_str().as_bytes())?;

    let tenants = trusted_dir(&shared.join("tenants"))?;
    // An earlier agent may have had a data directory with the same path.
    let known = files::list_names(&layout.tenants())?;
    let known = Vec::from_iter(known.iter().map(|name| layout.tenant(name).readable().to_owned()));
    for name in files::list_names(&tenants)? {
        let dir = tenants.join(name);
        if !known.contains(&dir) {
            log_failure(&dir, remove_if_unused(&dir));
        }
    }

    let directory = shared.parent().unwrap_or(shared);
    for name in files::list_names(directory)? {
        let other = directory.join(&name);
        if name.starts_with(AGENT_PREFIX)
            && let Ok(_lock) = self::lock(&other, FlockOperation::NonBlockingLockExclusive)
            && owner(&other).is_some_and(|owner| matches!(owner.try_exists(), Ok(false)))
        {
            log_failure(&other, remove_if_unused(&other));
        }
    }
    Ok(lock)
}

fn lock(dir: &Path, operation: FlockOperation) -> io::Result<File> {
    let file = File::open(dir)?;
    flock(&file, operation)?;
    Ok(file)
}

fn owner(shared: &Path) -> Option<PathBuf> {
    let bytes = fs::read(shared.join(OWNER_FILE)).ok()?;
    Some(OsStr::from_bytes(&bytes).into())
}

fn remove_if_unused(dir: &Path) -> Result<(), AgentError> {
    let claims = Path::new(CLAIMS_DIR);
    if users::has_processes(claims, dir)? {
        return Ok(());
    }
    users::release(claims, dir)
}

fn log_failure(dir: &Path, removal: Result<(), AgentError>) {
    if let Err(error) = removal {
        let error = error_chain(&error);
        tracing::warn!(path = %dir.display(), error, "failed to remove an abandoned directory");
    }
}

/// Removes the shared directory of the agent with `data_dir` and the links to it, and releases its user IDs.
pub(super) fn release(data_dir: &Path) -> Result<(), AgentError> {
    let Some(shared) = shared_dir_of(data_dir)? else {
        return Ok(());
    };

    // A copy of a data directory has a link to the shared directory of the original.
    let original = owner(&shared).and_then(|owner| owner.canonicalize().ok());
    let is_own = original.is_none() || original == data_dir.canonicalize().ok();
    // The link is not trusted further than its owner: root may be removing the installation of another user.
    let layout = Layout::new(data_dir);
    let is_trusted = fs::symlink_metadata(layout.shared_link()).is_ok_and(|link| link.uid() == 0);
    let name = shared.file_name().and_then(OsStr::to_str).unwrap_or_default();
    if is_own && is_trusted && name.starts_with(AGENT_PREFIX) {
        users::release(Path::new(CLAIMS_DIR), &shared)?;
    }

    for tenant in files::list_names(&layout.tenants())? {
        for (link, _target) in layout.tenant(&tenant).links() {
            files::remove_dir(&link)?;
        }
    }
    files::remove_file(&layout.shared_link())
}

/// Creates the directory that the tenant's user can read, unless it exists. Returns that user.
pub(super) fn prepare(dir: &TenantDir, range: UidRange) -> Result<u32, AgentError> {
    let claims = Path::new(CLAIMS_DIR);
    let readable = dir.readable();
    let current = files::tenant_group(readable)
        .filter(|uid| (range.first..=range.last).contains(uid) && users::is_claimed_by(claims, *uid, readable));
    let uid = match current {
        Some(uid) => uid,
        None => {
            users::release(claims, readable)?;
            let uid = users::claim(claims, readable, range, &users::ids_in_use()?)?;
            files::tenant_dir(readable, uid)?;
            uid
        }
    };

    for (link, target) in dir.links() {
        replace_with_link(&link, &target)?;
    }
    Ok(uid)
}

/// Makes `link` a symbolic link to `target`. It replaces a directory that an agent without separate users created.
fn replace_with_link(link: &Path, target: &Path) -> Result<(), AgentError> {
    if fs::read_link(link).is_ok_and(|current| current == target) {
        return Ok(());
    }
    files::remove_dir(link)?;
    symlink(target, link).map_err(file_error("create", link))
}

/// Creates `dir` and its missing parents, and checks that only root controls the path and that every user can pass
/// through it. Returns the path without symbolic links. The mode of an existing directory is never changed.
pub(super) fn trusted_dir(dir: &Path) -> Result<PathBuf, AgentError> {
    let real = resolve_or_create(dir)?;
    check_path(&real, true)?;
    Ok(real)
}

fn resolve_or_create(dir: &Path) -> Result<PathBuf, AgentError> {
    match (dir.canonicalize(), dir.parent().zip(dir.file_name())) {
        (Err(error), Some((parent, name))) if error.kind() == io::ErrorKind::NotFound => {
            let parent = resolve_or_create(parent)?;
            check_path(&parent, false)?;
            let real = parent.join(name);
            create_traversable(&real).map_err(file_error("create", &real))?;
            Ok(real)
        }
        (resolved, _) => resolved.map_err(file_error("resolve", dir)),
    }
}

/// Creates `dir` with its final mode, so that another agent never sees it with the mode that the umask gives.
fn create_traversable(dir: &Path) -> io::Result<()> {
    let temporary = dir.with_added_extension(rustix::thread::gettid().as_raw_nonzero().to_string());
    fs::create_dir(&temporary)?;
    fs::set_permissions(&temporary, Permissions::from_mode(TRAVERSABLE_DIR))?;
    match renameat_with(CWD, &temporary, CWD, dir, RenameFlags::NOREPLACE) {
        Err(rustix::io::Errno::EXIST) => fs::remove_dir(&temporary),
        renamed => Ok(renamed?),
    }
}

fn check_path(dir: &Path, is_final: bool) -> Result<(), AgentError> {
    for path in dir.ancestors() {
        let metadata = fs::symlink_metadata(path).map_err(file_error("inspect", path))?;
        if let Some(problem) = problem(metadata.uid(), metadata.mode(), is_final && path == dir) {
            return Err(AgentError::UnsafeDirectory {
                path: path.to_owned(),
                problem,
            });
        }
    }
    Ok(())
}

/// Returns why a directory with `owner` and `mode` cannot be, or lead to, a shared directory.
fn problem(owner: u32, mode: u32, is_final: bool) -> Option<&'static str> {
    // In a sticky directory, other users cannot replace what root owns.
    let is_protected = mode & 0o022 == 0 || mode & 0o1000 != 0 && !is_final;
    if owner != 0 {
        Some("is not owned by root")
    } else if !is_protected {
        Some("is writable by other users")
    } else if mode & 0o001 == 0 {
        Some("is not accessible to other users")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_may_control_the_path_and_every_user_must_reach_it() {
        for (owner, mode, is_final, is_accepted) in [
            (0, 0o755, true, true),
            (0, 0o711, true, true),
            (0, 0o1777, false, true),
            (0, 0o1777, true, false),
            (0, 0o777, false, false),
            (0, 0o775, false, false),
            (0, 0o700, false, false),
            (1000, 0o755, false, false),
        ] {
            assert_eq!(
                problem(owner, mode, is_final).is_none(),
                is_accepted,
                "{owner} {mode:o}"
            );
        }
    }

    #[test]
    fn private_parent_is_rejected_and_not_loosened() {
        let home = tempfile::tempdir().unwrap();
        fs::set_permissions(home.path(), Permissions::from_mode(0o700)).unwrap();
        let error = trusted_dir(&home.path().join("a/b")).unwrap_err();
        assert!(error.to_string().contains("isolation.directory"), "{error}");
        assert_eq!(fs::metadata(home.path()).unwrap().mode() & 0o777, 0o700);
        assert!(!home.path().join("a").exists());
    }
}
