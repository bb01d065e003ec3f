//! The installation that the feature tests of one run share.
//!
//! nextest runs each test in its own process, so no test can own it. The first one starts it, together with a detached
//! shell that removes it when the test runner has ended.

use super::{Installation, MANAGEMENT, Ownership};
use anyhow::{Context as _, Result};
use hanse_testkit::{AddressBlock, Run as _};
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::path::Path;
use std::process::Stdio;

/// Waits for the process `$1`, and removes the installation in `$2`. Only a failed test leaves its directory there.
const CLEANUP: &str = r#"
    cd "$2" || exit
    while kill -0 "$1"; do sleep 0.5; done
    if ls -d hanse-*; then "$0" down; else "$0" down --delete && rm -r "$2"; fi"#;

impl Installation {
    /// Logs in as the administrator of the shared installation, whose only region is `eu`, and creates `project`.
    /// Commands use that project, and it is deleted with its tenants when the test ends.
    ///
    /// The names of the project, and of other global objects such as users, must differ from those of other tests. A
    /// test that stops or reconfigures a server or an agent needs [`Self::up`].
    ///
    /// # Errors
    ///
    /// Returns an error if the installation does not start, or if the project exists.
    pub fn shared(project: &str) -> Result<Self> {
        let mut installation = Self::shared_without_project()?;
        installation.create_project(project)?;
        installation.defer(&format!(
            "kubectl --context {MANAGEMENT} delete project {project} --ignore-not-found --wait=false"
        ));
        Ok(installation)
    }

    /// Logs in like [`Self::shared`], for a test of a guide that chooses its own project.
    ///
    /// # Errors
    ///
    /// Returns an error if the installation does not start.
    pub fn shared_without_project() -> Result<Self> {
        let (runner, run) = match std::env::var("NEXTEST_RUN_ID") {
            Ok(id) => (parent_id(), id),
            Err(_) => (std::process::id(), std::process::id().to_string()),
        };
        // Each repetition of `--stress-count` uses the same names again.
        let repetition = std::env::var("NEXTEST_STRESS_CURRENT").unwrap_or_default();
        let root = std::env::temp_dir().join(format!("hanse-shared-{run:.8}-{repetition}"));
        fs::create_dir_all(&root)?;

        let home = root.join("h");
        let lock = File::create(root.join("lock"))?;
        lock.lock().context("lock the shared installation")?;
        if !home.exists() {
            Self::start_shared(&root, runner)?;
        }
        drop(lock);
        Self::log_in_as_admin(&root, &home, Ownership::Shared)
    }

    /// Returns the only loopback address to which the shared installation may send webhooks. One test may listen on it.
    pub fn webhook_address(&self) -> SocketAddr {
        (self.ip(99, 1), 9000).into()
    }

    /// Returns the address to which the shared installation exports spans, with OTLP over HTTP. It samples only the
    /// requests that ask for it. One test may listen on it.
    pub fn trace_address(&self) -> SocketAddr {
        (self.ip(99, 1), 4318).into()
    }

    fn start_shared(root: &Path, runner: u32) -> Result<()> {
        // A block in which servers listen is not leased again, so the lease can end with this function.
        let lease = AddressBlock::lease()?;
        let starter = Self::prepare(root, Some(&root.join("h")), lease.number(), Ownership::Shared)?;
        let mut cleanup = starter.command("sh");
        cleanup
            .args(["-c", CLEANUP])
            .arg(&starter.binary)
            .arg(runner.to_string())
            .arg(root);
        cleanup.env("HANSE_HOME", &starter.home).process_group(0);
        cleanup.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;

        starter
            .up_command(&format!("--regions=eu --allow-outbound={}", starter.webhook_address()))
            .env(
                "OTEL_EXPORTER_OTLP_ENDPOINT",
                format!("http://{}", starter.trace_address()),
            )
            .env("OTEL_TRACES_SAMPLER", "parentbased_always_off")
            .env("OTEL_BSP_SCHEDULE_DELAY", "100")
            .run()?;
        starter.finish()
    }
}
