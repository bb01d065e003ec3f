//! Builds the workspace's binaries.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::step::Step;
use crate::tools::{packages, rocksdb};
use crate::{cargo, web};

/// Cargo profile of a build.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    /// Quick to build, and shared with the tests.
    Dev,
    /// Optimized, with parallel code generation and without link-time optimization across crates.
    Release,
    /// Fully optimized, and slow to build.
    Dist,
}

impl Profile {
    /// Returns the profile that the flag `--release` selects.
    pub(crate) fn from_flag(release: bool) -> Self {
        if release { Self::Release } else { Self::Dev }
    }
}

/// Returns a Cargo command for `profile`. Builds the RocksDB library of that profile first, if it is not cached.
pub(crate) fn command(subcommand: &str, profile: Profile) -> Result<Command> {
    let mut command = cargo::command();
    command.arg(subcommand).args(cargo::locked());
    match profile {
        Profile::Dev => command.arg(cargo::UNIFY_FEATURES),
        Profile::Release => command.args(["--profile=release", cargo::UNIFY_FEATURES]),
        Profile::Dist => command.arg("--profile=release-lto"),
    };
    match profile {
        Profile::Dev => rocksdb::ensure()?,
        Profile::Release | Profile::Dist => drop(command.envs(rocksdb::optimized()?)),
    }
    Ok(command)
}

/// Builds the binary that has the same name as `package`, and returns its path.
pub(crate) fn binary(package: &'static str, profile: Profile) -> Result<PathBuf> {
    let (minutes, dir) = match profile {
        Profile::Dev => (10, "debug"),
        Profile::Release => (30, "release"),
        Profile::Dist => (60, "release-lto"),
    };
    let mut build = command("build", profile)?;
    let description = format!("building (the first time, about {minutes} minutes on two cores)");
    let step = Step::start(package, &description);
    step.run(build.args(["--package", package, "--bin", package]))?;
    step.finish("built");
    Ok(cargo::target_dir()?.join(dir).join(package))
}

/// Builds `hanse` with the bugs that the checkers of the chaos runs must catch, and returns its path.
pub(crate) fn hanse_with_planted_bugs() -> Result<PathBuf> {
    let target = cargo::target_dir()?;
    let out = target.join("planted-bugs");
    let mut build = command("build", Profile::Dev)?;
    build.args([
        "--package=hanse",
        "--bin=hanse",
        "--features=hanse-runtime/planted-bugs",
    ]);
    // The dependencies are shared, but the binary never replaces the one that `up` has linked into PATH.
    build
        .env("CARGO_BUILD_BUILD_DIR", &target)
        .arg("--target-dir")
        .arg(&out);
    let step = Step::start("hanse with planted bugs", "building");
    step.run(&mut build)?;
    step.finish("built");
    Ok(out.join("debug/hanse"))
}

/// Installs what the build needs, builds `hanse` with the web UI, and returns its path.
pub(crate) fn hanse(profile: Profile) -> Result<PathBuf> {
    packages::install_build_packages()?;
    web::build()?;
    binary("hanse", profile)
}
