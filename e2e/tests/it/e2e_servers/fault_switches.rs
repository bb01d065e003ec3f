//! The switches for fault injection in an ordinary debug build.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_testkit::Run as _;
use serde_json::json;

#[test]
fn ordinary_build_has_no_planted_bugs_and_logs_active_fault_switches() -> Result<()> {
    const WRITES: usize = 40;
    const SKEW: &str = "HANSE_CLOCK_SKEW_FILE";
    let installation = Installation::new()?;
    let mut up = installation.up_command("--regions=eu");
    up.env("HANSE_PLANTED_BUG", "LostWrite")
        .env(SKEW, installation.write("skew", 0)?)
        .run()?;
    installation.hanse("connect --management")?;
    let items = Vec::from_iter((0..WRITES).map(|n| {
        let metadata = json!({ "name": format!("write-{n}"), "namespace": "p-default" });
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata })
    }));
    installation.apply(
        MANAGEMENT,
        json!({ "apiVersion": "v1", "kind": "List", "items": items }),
    )?;
    let stored = installation.management("get configmaps -o name")?;
    ensure!(stored.matches("/write-").count() == WRITES, "{stored}");

    for file in ["log/server.log", "log/agent.log"] {
        let log = std::fs::read_to_string(installation.region_dir("eu").join(file))?;
        let is_warning = |line: &str| line.contains("fault injection is active") && line.contains(SKEW);
        ensure!(log.lines().any(is_warning), "{file}: {log}");
    }
    installation.finish()
}
