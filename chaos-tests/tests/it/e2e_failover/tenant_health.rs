//! Keeps killing a tenant's API server on one host, whose agent stays connected.

use anyhow::{Result, ensure};
use hanse_e2e::Installation;
use hanse_testkit::blocking::eventually;
use serde_json::Value;

/// Kills every API server in `us` until the change of host with `index` is complete, and returns that change.
fn crash_until_change(installation: &Installation, index: usize) -> Result<Value> {
    eventually("the tenant on another host", || {
        for (name, process) in installation.tenant_processes("us")? {
            if name.ends_with("/kube-apiserver") {
                process.kill()?;
            }
        }
        let status = installation.json("get work")?["status"].take();
        let change = &status["placement"]["history"][index];
        ensure!(change["readyAt"].is_string(), "{status}");
        Ok(change.clone())
    })
}

#[test]
fn tenant_leaves_a_host_that_cannot_run_it_and_a_move_back_is_undone() -> Result<()> {
    let installation = Installation::up()?;
    let context = installation.create_tenant("work", "us")?;
    installation.kubectl(&context, "create configmap kept")?;
    let left = crash_until_change(&installation, 0)?;
    ensure!(left["from"] == "us" && left["failure"].is_string(), "{left}");

    installation.hanse("move work --to us --no-wait")?;
    let undone = crash_until_change(&installation, 2)?;
    ensure!(undone["rollback"] == true && undone["to"] == left["to"], "{undone}");
    installation.kubectl(&context, "get configmap kept")?;
    let shown = installation.hanse("get work")?;
    ensure!(shown.contains("Rollback"), "{shown}");
    installation.finish()
}
