//! Runs `e2e/pod/steps.sh`, the suite of the `pod` runtime.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::build::{self, Profile};
use crate::tools::{cache, gpu_stack, kubernetes, local_node, packages, programs};
use crate::{cargo, dist};

/// Runs all steps with `run_tests`, or those up to `last_step`, after which the clusters keep running.
pub(super) fn run(last_step: Option<&str>, run_tests: impl FnOnce(&mut Command) -> Result<()>) -> Result<()> {
    let (dir, _lock) = suite_dir("e2e-pod")?;
    add_packages(&dir)?;
    cache::relink(&dir.join("bin/fake-gpu"), &gpu_stack::fake_gpu()?)?;
    let mut steps = Command::new(cargo::root().join("e2e/pod/steps.sh"));
    run_tests(steps.arg(dir).arg("all").args(last_step))
}

/// Returns a suite's directory and its lock. It has the Kubernetes programs, and kubectl and hanse in `bin`.
///
/// The directory is always the same, so that a run removes what an interrupted one has left.
pub(super) fn suite_dir(name: &str) -> Result<(PathBuf, File)> {
    let dir = cache::root()?.join(name);
    fs::create_dir_all(dir.join("bin")).with_context(|| format!("create {}", dir.display()))?;
    let lock = File::create(dir.join("lock")).context("create the lock file")?;
    lock.try_lock().context("this suite is already running")?;

    packages::install_chaos_packages()?;
    let hanse = build::under_test(Profile::Dev)?;
    cache::relink(&dir.join("bin/hanse"), &hanse)?;

    let tools = kubernetes::ensure_default()?.context("HANSE_KUBE_TOOLS must name a directory")?;
    cache::relink(&dir.join("bin/kubectl"), &tools.join("bin/kubectl"))?;
    cache::relink(&dir.join("kube-tools"), &tools)?;
    Ok((dir, lock))
}

/// Adds what `deploy/local-cluster/installation.sh` needs to a suite's directory.
pub(super) fn add_packages(dir: &Path) -> Result<()> {
    for (link, target) in [
        ("bin/etcd", programs::etcd()?),
        ("bin/helm", programs::helm()?),
        ("host-tools", local_node::ensure()?),
        ("addons", local_node::ensure_with_addons()?),
        ("control-plane", local_node::ensure_control_plane()?),
    ] {
        cache::relink(&dir.join(link), &target)?;
    }
    dist::package_for_kubernetes(&dir.join("bin/hanse"), &dist::image_tools()?, &dir.join("dist"))
}
