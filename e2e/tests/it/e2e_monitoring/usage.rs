//! Kills the coordinator that meters usage. The bill must match the tenant cluster's timestamps to the second.

use crate::services::cost::{quantity, wait_for_report};
use anyhow::{Context as _, Result, ensure};
use hanse_api::services::cost::MeteredResource::{ControlPlane, Cpu, Memory};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::{Conditions, Timestamp};
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_testkit::blocking::eventually;
use serde_json::json;

fn tenant(installation: &Installation) -> Result<VirtualClusterInstance> {
    Ok(serde_json::from_str(&installation.hanse("get work -o=json")?)?)
}

/// Returns the region whose server has metered most recently.
fn coordinator(installation: &Installation) -> Result<&'static str> {
    let mut latest = (0_i64, "");
    for (region, gateway) in ["us", "eu", "ap"].into_iter().zip(installation.gateways()) {
        let server = format!("--server=https://{gateway}");
        let metrics = installation.kubectl(MANAGEMENT, &[&server, "get", "--raw", "/metrics"])?;
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix("hanse_usage_metered_until_seconds "));
        latest = latest.max((value.context("the metric is missing")?.parse()?, region));
    }
    Ok(latest.1)
}

#[test]
fn usage_has_no_gap_and_no_double_count_when_the_coordinator_is_killed() -> Result<()> {
    let installation = Installation::up_with_regions(&["us", "eu", "ap"])?;
    let context = installation.create_tenant("work", "us")?;
    let conditions = tenant(&installation)?.status.conditions;
    let scheduled = conditions.find("Scheduled");
    let placed = scheduled.context("the tenant is not scheduled")?.last_transition_time;
    // The project has no quota. The first pod fits no node, and must not count.
    for (name, cpu) in [("pending", "9000"), ("running", "500m")] {
        let requests = json!({ "cpu": cpu, "memory": "1000Mi" });
        let spec =
            json!({ "containers": [{ "name": "main", "image": "nginx", "resources": { "requests": requests } }] });
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec });
        eventually("a pod", || installation.apply(&context, &pod))?;
    }
    wait_for_report(&installation, |report| quantity(&report.total, Cpu) > 0)?;

    installation.process("server", coordinator(&installation)?)?.kill()?;
    let sleep = || installation.hanse("sleep work --no-wait").map(drop);
    eventually("the sleep", sleep)?;
    let asleep = tenant(&installation)?
        .status
        .sleep
        .sleeping_since
        .context("the tenant is awake")?;

    let report = wait_for_report(&installation, |report| report.metered_until > asleep)?;
    let total = &report.total;
    let between = |start, end: Timestamp| end.since(start).as_secs();
    ensure!(
        quantity(total, ControlPlane) == between(placed, asleep),
        "{placed} to {asleep}: {report:?}"
    );
    ensure!(
        total.sleep_seconds == between(asleep, report.metered_until),
        "{asleep}: {report:?}"
    );
    ensure!(quantity(total, Memory) == 2 * quantity(total, Cpu), "{report:?}");
    ensure!(total.savings_micros > 0 && report.warnings.is_empty(), "{report:?}");
    installation.finish()
}
