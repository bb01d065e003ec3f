//! Builds the workspace's binaries.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::step::{self, Step};
use crate::tools::{packages, rocksdb};
use crate::{cargo, jobs, web};

/// Cargo profile of a build.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    /// Quick to build, and shared with the tests.
    Dev,
    /// Optimized, with parallel code generation and without link-time optimization across crates.
    Release,
    /// Fully optimized, and slow to build.
    Lto,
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
        Profile::Lto => command.arg("--profile=release-lto"),
    };

    match profile {
        Profile::Dev => rocksdb::ensure()?,
        Profile::Release | Profile::Lto => {
            command.envs(rocksdb::optimized()?).envs([step::FIXED_TIME]);
        }
    }
    Ok(command)
}

/// Builds the binary that has the same name as `package`, and returns its path.
pub(crate) fn binary(package: &'static str, profile: Profile) -> Result<PathBuf> {
    let dir = match profile {
        Profile::Dev => "debug",
        Profile::Release => "release",
        Profile::Lto => "release-lto",
    };

    let mut build = command("build", profile)?;
    let step = Step::start(package, "building");
    step.run(build.args(["--package", package, "--bin", package]))?;
    step.finish("built");
    Ok(cargo::target_dir()?.join(dir).join(package))
}

/// Builds `hanse` with the bugs that the checkers of the chaos runs must catch, and returns its path.
pub(crate) fn hanse_with_planted_bugs() -> Result<PathBuf> {
    let selection = ["--package=hanse", "--features=hanse-base/planted-bugs"];
    Ok(variant("planted-bugs", Profile::Dev, &selection)?.join("debug/hanse"))
}

/// Builds the optimized client alone, and returns its path.
pub(crate) fn client() -> Result<PathBuf> {
    Ok(variant("client", Profile::Release, &cargo::CLIENT)?.join("release/hanse"))
}

/// Builds `hanse` with other features into the target directory `name`, and returns that directory.
fn variant(name: &str, profile: Profile, selection: &[&str]) -> Result<PathBuf> {
    let target = cargo::target_dir()?;
    let out = target.join(name);
    let mut build = command("build", profile)?;
    build.args(selection).args(["--bin=hanse", "--target-dir"]).arg(&out);
    // The dependencies are shared, but the binary never replaces the one that `up` has linked into PATH.
    build.env("CARGO_BUILD_BUILD_DIR", &target);

    let step = Step::start("hanse", &format!("building the variant {name}"));
    step.run(&mut build)?;
    step.finish("built");
    Ok(out)
}

/// Installs what the build needs, builds `hanse` with the web UI, and returns its path.
pub(crate) fn hanse(profile: Profile) -> Result<PathBuf> {
    prepare(profile)?;
    binary("hanse", profile)
}

/// Builds the parts of `hanse` that Cargo does not: the RocksDB library and the web UI.
pub(crate) fn prepare(profile: Profile) -> Result<()> {
    packages::install_build_packages()?;

    let build_rocksdb = || match profile {
        Profile::Dev => rocksdb::ensure(),
        Profile::Release | Profile::Lto => rocksdb::optimized().map(drop),
    };
    jobs::join(build_rocksdb, web::build)?;
    Ok(())
}

/// Returns the absolute path of the binary that the user has named in `HANSE_BIN`.
pub(crate) fn prebuilt() -> Result<Option<PathBuf>> {
    let path = std::env::var_os("HANSE_BIN").map(std::fs::canonicalize);
    path.transpose().context("find HANSE_BIN")
}

/// Returns `HANSE_BIN` if that is set, and builds `hanse` otherwise.
pub(crate) fn under_test(profile: Profile) -> Result<PathBuf> {
    prebuilt()?.map_or_else(|| hanse(profile), Ok)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::{cargo, step};

    /// Returns each crate that `selection` builds, with its features.
    fn crates(selection: &[&str]) -> BTreeSet<String> {
        let mut tree = cargo::command();
        tree.args(["tree", "--color=never", "--prefix=none", "--format={p} [{f}]"]);

        let output = step::stdout(tree.args(selection)).unwrap();
        BTreeSet::from_iter(output.lines().map(|line| line.trim_end_matches(" (*)").to_owned()))
    }

    /// Even the feature `default` makes Cargo compile a crate again, with all that depend on it.
    #[test]
    fn up_and_test_build_each_crate_with_the_same_features() {
        let of_up = crates(&["--package=hanse", cargo::UNIFY_FEATURES, "--edges=no-dev"]);
        let of_test = crates(&["--workspace"]);

        let compiled_twice = Vec::from_iter(of_up.difference(&of_test));
        assert!(compiled_twice.is_empty(), "{compiled_twice:#?}");
    }
}
