//! Runs Cargo in the checkout.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::step;

/// Selects the package that unifies dependency features. See `xtask/features/lib.rs`.
pub(crate) const UNIFY_FEATURES: &str = "--package=hanse-features";

/// Selects the client alone.
pub(crate) const CLIENT: [&str; 2] = ["--package=hanse", "--no-default-features"];

/// Returns the root of the checkout.
pub(crate) fn root() -> PathBuf {
    // `cargo run` sets this variable. Without it, the working directory is taken for the checkout.
    let Some(manifest_dir) = std::env::var_os("CARGO_MANIFEST_DIR") else {
        return std::env::current_dir().unwrap_or_default();
    };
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
    let output = step::stdout(command().args(["metadata", "--no-deps", "--format-version=1"]))?;
    serde_json::from_str(&output).context("parse the output of cargo metadata")
}

/// Returns Cargo's target directory.
pub(crate) fn target_dir() -> Result<PathBuf> {
    let dir = metadata()?["target_directory"].as_str().map(PathBuf::from);
    dir.context("cargo metadata reports no target directory")
}
