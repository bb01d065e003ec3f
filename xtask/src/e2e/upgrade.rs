//! Builds the earlier `hanse` from which the suite `upgrade` starts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::step::{self, Step};
use crate::tools::cache;
use crate::{build, cargo};

/// The full hash of the baseline, which must be a commit on `main`: the previous release, or before the first one a
/// commit with the frozen formats. See `docs/RELEASING.md`.
const COMMIT: &str = "ccb5ae44263f785aa6530da025fed800eebe0663";
const BINARY_VARIABLE: &str = "HANSE_PREVIOUS_BIN";

/// Gives `tests` the earlier binary, and the name for its backup fixture.
pub(super) fn prepare(tests: &mut Command) -> Result<()> {
    tests.env("HANSE_PREVIOUS_COMMIT", format!("{COMMIT:.8}"));

    let binary = if let Some(path) = std::env::var_os(BINARY_VARIABLE) {
        PathBuf::from(path)
    } else {
        let parent = cache::root()?.join("previous");
        cache::ensure("previous hanse", &parent, COMMIT, &["hanse"], install)?.join("hanse")
    };
    // Tests run in another directory.
    let binary = fs::canonicalize(&binary).with_context(|| format!("find {}", binary.display()))?;
    tests.env(BINARY_VARIABLE, binary);
    Ok(())
}

/// Builds [`COMMIT`] without the web UI, and leaves only the binary in `out`.
fn install(step: &Step, out: &Path) -> Result<()> {
    // Another clone would lack a commit that only this one has.
    let mut check = Command::new("git");
    check.args(["merge-base", "--is-ancestor", COMMIT, "HEAD"]);
    step::stdout(check.current_dir(cargo::root())).with_context(|| {
        let remedy = format!("in a shallow clone, run `git fetch --unshallow` or set {BINARY_VARIABLE}");
        format!("find {COMMIT:.8} in the history of this branch; {remedy}")
    })?;

    let source = out.join("source");
    fs::create_dir(&source).with_context(|| format!("create {}", source.display()))?;
    let mut export = Command::new("git");
    export.args(["archive", COMMIT, "--output"]).arg(source.join("all.tar"));
    step.run(export.current_dir(cargo::root()))?;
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
