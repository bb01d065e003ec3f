//! Builds programs from the pinned Go modules in `deploy/kube-tools`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::versions::{Versions, modules_dir};
use super::{cache, conda, packages};

/// Whether the compiler optimizes a program. Packages are shared in Go's build cache only among builds that agree.
#[derive(Clone, Copy)]
pub(super) enum Optimization {
    /// For servers that are under load, and for the peers of benchmarks.
    On,
    /// For programs that mostly wait. They compile in about half the time.
    Off,
}

/// Returns the `go` program. Installs it if the one on `PATH` is missing or too old.
pub(crate) fn ensure() -> Result<PathBuf> {
    if packages::has_go() || conda::client().is_none() {
        packages::install_go()?;
        return Ok("go".into());
    }

    let version = Versions::read()?.prebuilt.go;
    let parent = cache::root()?.join("tools");
    let key = format!("go-{version}");
    let dir = cache::ensure("Go", &parent, &key, &["bin/go"], |step, out| {
        conda::install(step, out, &[format!("go-nocgo={version}")], &["go"])
    })?;
    Ok(dir.join("bin/go"))
}

/// Returns a `go` command that runs in the directory of `module`.
pub(crate) fn command(module: &str) -> Result<Command> {
    let mut go = Command::new(ensure()?);
    go.current_dir(modules_dir().join(module));
    go.env("CGO_ENABLED", "0").env("GOFLAGS", "-mod=readonly -trimpath");
    // The compiler is a Go program too, and otherwise spends much of its time collecting garbage.
    go.env("GOGC", "400").env("GOMEMLIMIT", "2GiB");
    Ok(go)
}

/// Returns a command that builds `package`, as pinned by `module`, into the file `out`.
pub(super) fn build(
    module: &str,
    package: &str,
    optimization: Optimization,
    linker_flags: &str,
    out: &Path,
) -> Result<Command> {
    compile(&["build", "-v"], module, package, optimization, linker_flags, out)
}

/// Returns a command like [`build`] that builds the tests of `package`, without optimization.
pub(super) fn build_tests(module: &str, package: &str, linker_flags: &str, out: &Path) -> Result<Command> {
    let subcommand = ["test", "-c", "-vet=off"];
    compile(&subcommand, module, package, Optimization::Off, linker_flags, out)
}

fn compile(
    subcommand: &[&str],
    module: &str,
    package: &str,
    optimization: Optimization,
    linker_flags: &str,
    out: &Path,
) -> Result<Command> {
    let compiler_flags = match optimization {
        Optimization::On => "-gcflags=all=-dwarf=false",
        Optimization::Off => "-gcflags=all=-dwarf=false -N -l",
    };

    let mut go = command(module)?;
    go.args(subcommand);
    // Beside a Rust build, the compiler gets the cores that Cargo leaves idle. Downloads keep their priority.
    go.arg("-toolexec=nice -n 19");
    go.args([compiler_flags, "-ldflags", &format!("-s -w {linker_flags}"), "-o"]);
    go.arg(out).arg(package);
    Ok(go)
}

/// Returns the source directory of `dependency`, as pinned by `module`. Downloads it if necessary.
pub(crate) fn module_dir(module: &str, dependency: &str) -> Result<PathBuf> {
    let output = command(module)?.args(["mod", "download", "-json", dependency]).output();
    let output = output.context("run go mod download")?;
    ensure!(
        output.status.success(),
        "cannot download {dependency}: {}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );

    let info: serde_json::Value = serde_json::from_slice(&output.stdout).context("parse go's output")?;
    let dir = info["Dir"].as_str().map(PathBuf::from);
    dir.with_context(|| format!("go reports no directory for {dependency}"))
}
