//! Cache outside the checkout for everything that is slow to build or download.
//!
//! An entry is built in a scratch directory and published with one rename, so readers see all of it or nothing. A file
//! lock per entry makes a second process wait instead of building it again.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::step::Step;

/// Returns `$XDG_CACHE_HOME/hanse`, or `~/.cache/hanse`.
pub(crate) fn root() -> Result<PathBuf> {
    // The XDG specification says to ignore relative paths.
    if let Some(dir) = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from)
        && dir.is_absolute()
    {
        return Ok(dir.join("hanse"));
    }
    let home = std::env::var_os("HOME").context("cannot locate the cache: set XDG_CACHE_HOME or HOME")?;
    Ok(PathBuf::from(home).join(".cache/hanse"))
}

/// Returns the directory of the entry `key` under `parent`, and creates it first if any of `files` is missing.
///
/// `install` fills the empty directory that it is given. Its progress is shown as a step called `name`.
pub(crate) fn ensure(
    name: &'static str,
    parent: &Path,
    key: &str,
    files: &[impl AsRef<Path>],
    install: impl FnOnce(&Step, &Path) -> Result<()>,
) -> Result<PathBuf> {
    let key = file_name(key);
    let dir = parent.join(&key);
    let is_complete = |dir: &Path| files.iter().all(|file| dir.join(file).is_file());
    if is_complete(&dir) {
        return Ok(dir);
    }

    let step = Step::start(name, "");
    fs::create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
    // The lock is released when the process ends, even if it is killed.
    let lock = File::create(parent.join(format!(".{key}.lock"))).context("create the lock file")?;
    if lock.try_lock().is_err() {
        step.report("waiting for another process that installs it");
        lock.lock().context("lock the cache entry")?;
    }

    // Another process may have installed it while this one waited for the lock.
    if !is_complete(&dir) {
        let scratch = parent.join(format!(".{key}.part"));
        remove_dir(&scratch)?;
        fs::create_dir(&scratch).with_context(|| format!("create {}", scratch.display()))?;
        step.log_to(&parent.join(format!("{key}.log")))?;
        install(&step, &scratch)?;

        ensure!(
            is_complete(&scratch),
            "the installation in {} is incomplete",
            scratch.display()
        );
        remove_dir(&dir)?;
        fs::rename(&scratch, &dir).with_context(|| format!("publish {}", dir.display()))?;
    }

    step.finish(&format!("installed in {}", dir.display()));
    Ok(dir)
}

/// Replaces every character of `key` that is unusual in a file name with `_`.
fn file_name(key: &str) -> String {
    key.replace(|c: char| !c.is_ascii_alphanumeric() && !".-".contains(c), "_")
}

/// Removes `dir` and its contents, if it exists.
pub(crate) fn remove_dir(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

/// Atomically creates or replaces the symbolic link `link`.
pub(crate) fn relink(link: &Path, target: &Path) -> Result<()> {
    let temporary = link.with_added_extension(std::process::id().to_string());
    if temporary.is_symlink() {
        fs::remove_file(&temporary).with_context(|| format!("remove {}", temporary.display()))?;
    }
    std::os::unix::fs::symlink(target, &temporary).with_context(|| format!("create {}", temporary.display()))?;
    fs::rename(&temporary, link).with_context(|| format!("replace {}", link.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    fn temp_dir(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("hanse-xtask-{name}-{}", std::process::id()));
        remove_dir(&dir).unwrap();
        dir
    }

    #[test]
    fn concurrent_callers_install_an_entry_once() {
        let parent = temp_dir("concurrent");
        let installs = AtomicU32::new(0);
        let install = |_: &Step, out: &Path| {
            installs.fetch_add(1, Ordering::Relaxed);
            assert!(
                !parent.join("key").exists(),
                "the entry is visible before it is complete"
            );
            Ok(fs::write(out.join("file"), "")?)
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    assert!(
                        ensure("test", &parent, "key", &["file"], install)
                            .unwrap()
                            .join("file")
                            .exists()
                    )
                });
            }
        });
        assert_eq!(installs.into_inner(), 1);
        remove_dir(&parent).unwrap();
    }

    #[test]
    fn incomplete_installation_is_not_published() {
        let parent = temp_dir("incomplete");
        assert!(ensure("test", &parent, "key", &["file"], |_, _| Ok(())).is_err());
        assert!(!parent.join("key").exists());
        remove_dir(&parent).unwrap();
    }

    #[test]
    fn keys_become_file_names() {
        assert_eq!(file_name("sys-0.19.0+11.8.1/c++ 12"), "sys-0.19.0_11.8.1_c___12");
    }
}
