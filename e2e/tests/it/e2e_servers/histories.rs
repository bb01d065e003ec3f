//! Checks that an installation removes old revisions and rotates its logs by itself.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_text};
use hanse_testkit::blocking::{eventually, eventually_within};
use hanse_testkit::{Run as _, tool};
use std::fs::OpenOptions;
use std::io::Write as _;
use std::time::Duration;

/// Returns the size of the management objects with their history.
fn registry_bytes(installation: &Installation) -> Result<f64> {
    let server = format!("--server=https://{}", installation.gateways()[0]);
    let metrics = installation.management(&[&server, "get", "--raw", "/metrics"])?;
    let is_wanted = |line: &&str| line.starts_with("hanse_store_keyspace_bytes") && line.contains("\"registry\"");
    let value = metrics.lines().find(is_wanted).and_then(|line| line.rsplit(' ').next());
    Ok(value.context("the metric is missing")?.parse()?)
}

#[test]
fn old_revisions_are_compacted_and_logs_are_rotated() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let region = installation.region_dir("eu");
    let mut config = OpenOptions::new().append(true).open(region.join("server.toml"))?;
    config.write_all(b"\n[history]\nmanagement_seconds = 5\ntenant_seconds = 5\n")?;
    installation.process("server", "eu")?.kill()?;
    installation.ensure_up()?;
    installation.create_tenant("work", "eu")?;
    let watch = "/apis/management.loft.sh/v1/projects?watch=1&resourceVersion=2&timeoutSeconds=1";
    wait_for_text("\"code\":410", || installation.management(&["get", "--raw", watch]))?;
    let socket = installation.store_sockets().pop().context("no API server runs")?;
    // After five minutes, kube-apiserver would compact it.
    eventually_within("the compaction of the tenant", Duration::from_secs(180), || {
        let mut etcdctl = installation.command(tool("etcdctl"));
        ensure_fails(
            etcdctl.args(["--endpoints", &socket, "get", "k", "--rev=2"]).run(),
            "has been compacted",
        )
    })?;
    // Lease renewals continue, so the size can only fall if their history is removed.
    for _ in 0..3 {
        let mut peak = 0.0;
        eventually("the idle store to shrink", || {
            let bytes = registry_bytes(&installation)?;
            peak = bytes.max(peak);
            ensure!(bytes < peak, "it has grown to {bytes} bytes");
            Ok(())
        })?;
    }
    let log = region.join("log/server.log");
    OpenOptions::new().write(true).open(&log)?.set_len(33 << 20)?;
    eventually("the rotation of a running server's log", || {
        ensure!(region.join("log/server.log.1").exists() && log.metadata()?.len() < 1 << 20);
        Ok(())
    })?;
    installation.finish()
}
