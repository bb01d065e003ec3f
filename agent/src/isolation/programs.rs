//! The Kubernetes programs and kwok's stages in the shared directory. The originals may be in a home directory, which
//! tenants' users cannot reach.

use super::shared_dir::trusted_dir;
use crate::error::AgentError;
use crate::files::{self, file_error};
use crate::paths::short_hash;
use crate::tools::{KubeTools, Kwok};
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Permission bits that other users need on a program.
const EXECUTE: u32 = 0o005;
/// Permission bits that other users need on any other file.
const READ: u32 = 0o004;

/// Links or copies the programs of all `versions` into `dir`, removes any others, and returns the new paths.
pub(super) fn install(versions: Vec<KubeTools>, dir: &Path) -> Result<Vec<KubeTools>, AgentError> {
    let mut current = BTreeSet::new();
    let installed = versions
        .into_iter()
        .map(|tools| install_version(tools, dir, &mut current));
    let installed = installed.collect::<Result<Vec<_>, _>>()?;
    // A running process keeps its program, even if the file is removed.
    for name in files::list_names(dir)?.iter().filter(|name| !current.contains(*name)) {
        files::remove_dir(&dir.join(name))?;
    }
    Ok(installed)
}

/// Installs the programs of one version, and adds the names of their directories to `current`.
pub(super) fn install_version(
    tools: KubeTools,
    dir: &Path,
    current: &mut BTreeSet<String>,
) -> Result<KubeTools, AgentError> {
    let mut add = |source: &Path, access: u32| -> Result<PathBuf, AgentError> {
        // The new path changes with the original one, which restarts the processes.
        let name = short_hash(&source.to_string_lossy());
        let target = trusted_dir(&dir.join(&name))?.join(source.file_name().unwrap_or_default());
        current.insert(name);
        link_or_copy(source, &target, access).map_err(file_error("install", &target))?;
        Ok(target)
    };

    let kwok = tools.kwok.map(|kwok| -> Result<Kwok, AgentError> {
        let stages: Result<_, _> = kwok.stages.iter().map(|stage| add(stage, READ)).collect();
        Ok(Kwok {
            program: add(&kwok.program, EXECUTE)?,
            stages: stages?,
        })
    });
    Ok(KubeTools {
        apiserver: add(&tools.apiserver, EXECUTE)?,
        controller_manager: add(&tools.controller_manager, EXECUTE)?,
        scheduler: add(&tools.scheduler, EXECUTE)?,
        kwok: kwok.transpose()?,
    })
}

/// Removes the links or copies of the Kubernetes programs of `tools`.
pub(super) fn remove_version(tools: &KubeTools, dir: &Path) -> Result<(), AgentError> {
    let names = tools.programs().map(|source| short_hash(&source.to_string_lossy()));
    names.iter().try_for_each(|name| files::remove_dir(&dir.join(name)))
}

/// Returns true if a file may be hard-linked. A link has the owner and mode of the original, which are never changed.
fn may_link(owner: u32, group: u32, mode: u32, access: u32) -> bool {
    let forbidden = if group == 0 { 0o6002 } else { 0o6022 };
    owner == 0 && mode & forbidden == 0 && mode & access == access
}

fn link_or_copy(source: &Path, target: &Path, access: u32) -> io::Result<()> {
    let source = source.canonicalize()?;
    let original = fs::metadata(&source)?;
    let modified = original.modified()?;
    let is_usable = |file: &fs::Metadata| may_link(file.uid(), file.gid(), file.mode(), access);
    if let Ok(present) = fs::metadata(target)
        && (present.len(), present.modified()?) == (original.len(), modified)
        && is_usable(&present)
    {
        return Ok(());
    }

    let temporary = target.with_added_extension("tmp");
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _removed => {}
    }

    // Linking fails across file systems.
    if !is_usable(&original) || fs::hard_link(&source, &temporary).is_err() {
        let mut copy = File::create_new(&temporary)?;
        copy.set_permissions(Permissions::from_mode(0o600))?;
        io::copy(&mut File::open(&source)?, &mut copy)?;
        copy.set_permissions(Permissions::from_mode(0o600 | (access * 0o111)))?;
        copy.set_modified(modified)?;
        copy.sync_all()?;
    }
    fs::rename(&temporary, target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_root_alone_can_change_are_linked() {
        for (owner, group, mode, expected) in [
            (0, 0, 0o755, true),
            (0, 0, 0o775, true),
            (0, 50, 0o775, false),
            (0, 0, 0o757, false),
            (0, 0, 0o4755, false),
            (0, 0, 0o750, false),
            (1000, 0, 0o755, false),
        ] {
            assert_eq!(may_link(owner, group, mode, EXECUTE), expected, "{owner} {mode:o}");
        }
    }

    #[test]
    fn private_program_is_copied_and_follows_its_original() {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("a");
        let target = dir.path().join("b");
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o7777;
        for content in ["one", "another"] {
            fs::write(&source, content).unwrap();
            fs::set_permissions(&source, Permissions::from_mode(0o700)).unwrap();
            link_or_copy(&source, &target, EXECUTE).unwrap();
            assert_eq!(fs::read_to_string(&target).unwrap(), content);
            assert_eq!((mode(&source), mode(&target)), (0o700, 0o755));
        }
    }
}
