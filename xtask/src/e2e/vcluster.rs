//! Starts the installation and the Kubernetes cluster that the tests of the `vcluster` suite share.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::build::{self, Profile};
use crate::dist;
use crate::local_clusters::LocalClusters;
use crate::step::Step;
use crate::tools::{cache, local_node, programs};

#[path = "../../../base/testkit/src/lease.rs"]
#[allow(
    unreachable_pub,
    dead_code,
    reason = "the file is shared with hanse-testkit, which is slower to compile"
)]
mod lease;

/// Environment variable that tells the tests the home directory of the installation.
pub(super) const HOME_VARIABLE: &str = "HANSE_TEST_HOME";
const CLUSTER: &str = "prod-us";

/// Calls `tests` with the home of a temporary installation, or of the one that the user has named in the environment.
pub(super) fn with_installation(tests: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    programs::vcluster()?;
    programs::informer()?;
    local_node::ensure_control_plane()?;
    let hanse = build::under_test(Profile::Dev)?;
    if let Some(home) = std::env::var_os(HOME_VARIABLE).map(PathBuf::from) {
        return tests(&std::path::absolute(home)?);
    }

    // The directory is always the same, so that a run removes what an interrupted one has left.
    let dir = cache::root()?.join("e2e-vcluster");
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    let lock = File::create(dir.join("lock")).context("create the lock file")?;
    lock.try_lock().context("this suite is already running")?;

    let clusters = LocalClusters::isolated(&dir);
    let run_hanse = |args: &[&str], result: &str| -> Result<()> {
        let step = Step::start("test installation", &format!("hanse {}", args.join(" ")));
        step.run(clusters.command(&hanse).args(args))?;
        step.finish(result);
        Ok(())
    };
    let remove = || {
        clusters.remove_all()?;
        run_hanse(&["down", "--delete", "--yes"], "removed")
    };

    if clusters.home().exists() {
        remove()?;
    }

    let home = clusters.home().display();
    eprintln!("if you interrupt this suite, clean up with `HANSE_HOME={home} cargo xtask down --delete`");
    let block = lease::AddressBlock::lease()?;
    let layout = ["--regions=us".to_owned(), format!("--address-block={}", block.number())];
    let outcome = clusters
        .start(&hanse, &layout, &[CLUSTER.to_owned()])
        .and_then(|()| run_hanse(&["up", "--no-tenant"], "running"))
        .and_then(|()| add_debug_image(clusters.home()))
        .and_then(|()| tests(clusters.home()));
    if outcome.is_ok() {
        return remove();
    }

    let stopped = clusters
        .remove_all()
        .and(run_hanse(&["down"], &format!("stopped; its logs are in {home}")));
    if let Err(error) = stopped {
        eprintln!("cannot clean up: {error:#}");
    }
    outcome
}

/// Adds an image of the debug build if another build is under test, because only that can act as an outdated agent.
fn add_debug_image(home: &Path) -> Result<()> {
    if build::prebuilt()?.is_none() {
        return Ok(());
    }

    let debug = build::binary("hanse", Profile::Dev)?;
    dist::write_image(&debug, &home.join("kubernetes/debug.tar"))
}
