//! Installs prebuilt programs from conda-forge.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};

use super::cache;
use super::packages::on_path;
use crate::step::Step;

/// Lock for the client's package cache, which not every client protects from concurrent installations.
static PACKAGE_CACHE: Mutex<()> = Mutex::new(());

/// Returns the first conda client on `PATH`.
pub(super) fn client() -> Option<PathBuf> {
    ["micromamba", "mamba", "conda"].into_iter().find_map(on_path)
}

/// Installs `packages` (as `name=version`) into `out/env`, and links `programs` into `out/bin`.
///
/// The environment is kept because some programs load libraries from it, by a path relative to their own.
pub(super) fn install(step: &Step, out: &Path, packages: &[String], programs: &[&str]) -> Result<()> {
    let mut create = Command::new(client().context("none of micromamba, mamba and conda is on PATH")?);
    create.args([
        "create",
        "--yes",
        "--override-channels",
        "--channel=conda-forge",
        "--prefix",
    ]);

    step.report(&format!("downloading {} from conda-forge", packages.join(", ")));
    let _guard = PACKAGE_CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    step.run(create.arg(out.join("env")).args(packages))?;

    let bin = out.join("bin");
    fs::create_dir_all(&bin).with_context(|| format!("create {}", bin.display()))?;
    for program in programs {
        cache::relink(&bin.join(program), &Path::new("../env/bin").join(program))?;
    }
    Ok(())
}
