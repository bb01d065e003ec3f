//! Keeps killing a tenant's API server on one host, whose agent stays connected.

use anyhow::{Result, ensure};
use hanse_e2e::Installation;
use hanse_testkit::blocking::eventually_within;
use serde_json::Value;
use std::time::Duration;

/// It includes the five minutes that a standby gets to become ready.
const CRASH_TIMEOUT: Duration = Duration::from_secs(480);

/// Kills every API server in `us` until the tenant's placement `is_done`, and returns that placement.
fn crash_until(installation: &Installation, what: &str, is_done: fn(&Value) -> bool) -> Result<Value> {
    eventually_within(what, CRASH_TIMEOUT, || {
        for (name, process) in installation.tenant_processes("us")? {
            if name.ends_with("/kube-apiserver") {
                process.kill()?;
            }
        }
        let status = installation.json("get work")?["status"].take();
        ensure!(is_done(&status["placement"]), "{status}");
        Ok(status["placement"].clone())
    })
}

#[test]
fn tenant_leaves_a_host_that_cannot_run_it_and_a_move_back_is_rejected() -> Result<()> {
    let installation = Installation::up()?;
    let context = installation.create_tenant("work", "us")?;
    installation.kubectl(&context, "create configmap kept")?;
    let left = crash_until(&installation, "the tenant on another host", |placement| {
        placement["history"][0]["readyAt"].is_string()
    })?;
    let change = &left["history"][0];
    ensure!(change["from"] == "us" && change["failure"].is_string(), "{left}");

    installation.hanse("move work --to us --no-wait")?;
    let stayed = crash_until(&installation, "the end of the move", |placement| {
        placement["standbyFailures"][0]["cluster"] == "us" && placement["requestedCluster"].is_null()
    })?;
    ensure!(
        stayed["cluster"] == left["cluster"] && stayed["epoch"] == left["epoch"],
        "{left} became {stayed}"
    );

    installation.kubectl(&context, "get configmap kept")?;
    let reason =
        installation.management("get vci work -o=jsonpath={.status.conditions[?(@.type=='Relocated')].reason}")?;
    ensure!(reason == "MoveRejected", "{reason}");
    installation.finish()
}
