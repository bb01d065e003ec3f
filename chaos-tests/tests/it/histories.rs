//! Checks that an installation removes old revisions and rotates its logs by itself.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use hanse_testkit::tool;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::time::Duration;

const MANAGEMENT: &str = "hanse_management";
/// Shorter than the five minutes after which kube-apiserver compacts.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the size of the management objects with their history.
fn registry_bytes(installation: &Installation) -> Result<f64> {
    let server = format!("--server=https://{}", installation.gateways()[0]);
    let metrics = installation.kubectl(MANAGEMENT, &[&server, "get", "--raw", "/metrics"])?;
    let is_wanted = |line: &&str| line.starts_with("hanse_store_keyspace_bytes") && line.contains("\"registry\"");
    let value = metrics.lines().find(is_wanted).and_then(|line| line.rsplit(' ').next());
    Ok(value.context("the metric is missing")?.parse()?)
}

#[test]
fn old_revisions_are_compacted_and_logs_are_rotated() -> Result<()> {
    let installation = Installation::up_with_regions(73, &["eu"])?;
    let region = installation.region_dir("eu");
    let mut config = OpenOptions::new().append(true).open(region.join("server.toml"))?;
    config.write_all(b"\n[history]\nmanagement_seconds = 5\ntenant_seconds = 5\n")?;
    installation.process("server", "eu")?.kill()?;
    installation.ensure_up()?;
    installation.create_tenant("work", "eu")?;
    installation.hanse(&["connect", "--management", "--no-switch"])?;
    let watch = "/apis/management.loft.sh/v1/projects?watch=1&resourceVersion=2&timeoutSeconds=1";
    installation.wait_until("410 for an old revision", TIMEOUT, || {
        let events = installation.kubectl(MANAGEMENT, &["get", "--raw", watch])?;
        ensure!(events.contains("\"code\":410"), "{events}");
        Ok(())
    })?;
    let socket = installation.store_sockets().pop().context("no API server runs")?;
    installation.wait_until("the compaction of the tenant", TIMEOUT, || {
        let mut etcdctl = installation.program_command(&tool("etcdctl"));
        let output = etcdctl.args(["--endpoints", &socket, "get", "k", "--rev=2"]).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(error.contains("has been compacted"), "{output:?}");
        Ok(())
    })?;
    // Lease renewals continue, so the size can only fall if their history is removed.
    for _ in 0..3 {
        let mut peak = 0.0;
        installation.wait_until("the idle store to shrink", TIMEOUT, || {
            let bytes = registry_bytes(&installation)?;
            peak = bytes.max(peak);
            ensure!(bytes < peak, "it has grown to {bytes} bytes");
            Ok(())
        })?;
    }
    let log = region.join("log/server.log");
    OpenOptions::new().write(true).open(&log)?.set_len(33 << 20)?;
    installation.wait_until("the rotation of a running server's log", TIMEOUT, || {
        ensure!(region.join("log/server.log.1").exists() && log.metadata()?.len() < 1 << 20);
        Ok(())
    })?;
    installation.finish()
}
