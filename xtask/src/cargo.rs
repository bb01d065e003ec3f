//! Runs Cargo in the checkout, and builds the workspace's binaries.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::step::Step;

/// Selects the package that unifies dependency features. See `xtask/features/lib.rs`.
pub(crate) const UNIFY_FEATURES: &str = "--package=hanse-features";

/// Cargo profile of a build.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    /// Quick to build, and shared with the tests.
    Dev,
    /// Fully optimized.
    Release,
}

/// Returns the root of the checkout.
pub(crate) fn root() -> PathBuf {
    // The value at run time is preferred, because the checkout may have moved since this program was built.
    let manifest_dir = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&manifest_dir).parent().unwrap_or(Path::new(".")).to_owned()
}

/// Returns a command that runs Cargo in the checkout, with the toolchain that runs this program.
pub(crate) fn command() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    // `cargo run` sets these for xtask. Build scripts that watch them would otherwise run again whenever a developer
    // switches between `cargo xtask` and plain `cargo`, and everything that depends on them would be recompiled.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Returns `--locked` in CI. Elsewhere, an edit of a manifest may update the lock file.
pub(crate) fn locked() -> Option<&'static str> {
    std::env::var_os("CI").map(|_| "--locked")
}

/// Returns the output of `cargo metadata` for the workspace members, without their dependency graph.
pub(crate) fn metadata() -> Result<Value> {
    let output = command().args(["metadata", "--no-deps", "--format-version=1"]).output();
    let output = output.context("run cargo metadata")?;
    ensure!(
        output.status.success(),
        "cargo metadata failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_slice(&output.stdout).context("parse the output of cargo metadata")
}

/// Returns Cargo's target directory.
pub(crate) fn target_dir() -> Result<PathBuf> {
    let dir = metadata()?["target_directory"].as_str().map(PathBuf::from);
    dir.context("cargo metadata reports no target directory")
}

/// Builds the binary that has the same name as `package`, and returns its path.
pub(crate) fn build_binary(package: &'static str, profile: Profile) -> Result<PathBuf> {
    let (description, flag, dir) = match profile {
        Profile::Dev => ("building (up to 12 minutes on two cores)", UNIFY_FEATURES, "debug"),
        Profile::Release => (
            "building with optimization (up to 20 minutes on two cores)",
            "--release",
            "release",
        ),
    };
    let step = Step::start(package, description);
    step.run(
        command()
            .args(["build", "--package", package, "--bin", package, flag])
            .args(locked()),
    )?;
    step.finish("built");
    Ok(target_dir()?.join(dir).join(package))
}
