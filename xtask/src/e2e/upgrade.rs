//! Builds the earlier `hanse` from which the suite `upgrade` starts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::step::{self, Step};
use crate::tools::cache;
use crate::{build, cargo};

/// The commit of the previous release. Without one, the current build acts as both releases. See `docs/RELEASING.md`.
const COMMIT: Option<&str> = None;
const BINARY_VARIABLE: &str = "HANSE_PREVIOUS_BIN";

/// Gives `tests` the earlier binary, and the name for its backup fixture.
pub(super) fn prepare(tests: &mut Command) -> Result<()> {
    if let Some(commit) = COMMIT {
        tests.env("HANSE_PREVIOUS_COMMIT", format!("{commit:.8}"));
    }

    let binary = match (std::env::var_os(BINARY_VARIABLE), COMMIT) {
        (Some(path), _) => PathBuf::from(path),
        (None, Some(commit)) => {
            let parent = cache::root()?.join("previous");
            let install = |step: &Step, out: &Path| install(step, commit, out);
            cache::ensure("previous hanse", &parent, commit, &["hanse"], install)?.join("hanse")
        }
        (None, None) => return Ok(()),
    };
    // Tests run in another directory.
    let binary = fs::canonicalize(&binary).with_context(|| format!("find {}", binary.display()))?;
    tests.env(BINARY_VARIABLE, binary);
    Ok(())
}

/// Builds `commit` without the web UI, and leaves only the binary in `out`.
fn install(step: &Step, commit: &str, out: &Path) -> Result<()> {
    let source = out.join("source");
    fs::create_dir(&source).with_context(|| format!("create {}", source.display()))?;
    let mut export = Command::new("git");
    export.args(["archive", commit, "--output"]).arg(source.join("all.tar"));
    step::stdout(export.current_dir(cargo::root())).with_context(|| {
        format!("export {commit:.8}; in a shallow clone, run `git fetch --unshallow` or set {BINARY_VARIABLE}")
    })?;
    // With the time of the commit, Cargo would take the output of any later build for current.
    let extract = ["--extract", "--touch", "--file=all.tar"];
    step.run(Command::new("tar").args(extract).current_dir(&source))?;

    step.report("building");
    let target = cargo::target_dir()?.join("previous");
    // Cargo runs in this checkout, whose `.cargo/local.toml` names the prebuilt RocksDB.
    let mut build = build::command("build", build::Profile::Dev)?;
    build.arg("--manifest-path").arg(source.join("Cargo.toml"));
    build.args(["--package=hanse", "--bin=hanse", "--target-dir"]);
    step.run(build.arg(&target).env("CARGO_BUILD_BUILD_DIR", &target))?;
    fs::copy(target.join("debug/hanse"), out.join("hanse")).context("copy the binary")?;
    cache::remove_dir(&source)?;
    cache::remove_dir(&target)
}
