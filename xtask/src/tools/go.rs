//! Builds programs from the pinned Go modules in `deploy/kube-tools`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::versions::modules_dir;

/// Returns a `go` command that runs in the directory of `module`.
pub(super) fn command(module: &str) -> Command {
    let mut go = Command::new("go");
    go.current_dir(modules_dir().join(module));
    go.env("CGO_ENABLED", "0").env("GOFLAGS", "-mod=readonly -trimpath");
    go
}

/// Returns a command that builds `package`, as pinned by `module`, into the file `out`.
pub(super) fn build(module: &str, package: &str, linker_flags: &str, out: &Path) -> Command {
    let mut go = command(module);
    go.args(["build", "-v", "-ldflags", &format!("-s -w {linker_flags}"), "-o"]);
    go.arg(out).arg(package);
    go
}

/// Returns the source directory of `dependency`, as pinned by `module`. Downloads it if necessary.
pub(crate) fn module_dir(module: &str, dependency: &str) -> Result<PathBuf> {
    let output = command(module).args(["mod", "download", "-json", dependency]).output();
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
