//! Project quotas under concurrent requests in three regions.

use crate::access::quotas::{create, pod, wait_for_usage};
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use hanse_testkit::blocking::eventually;
use serde_json::json;
use std::process::Stdio;

/// Runs kubectl commands at the same time. Returns the number that succeeded; a quota must have rejected the others.
fn race(installation: &Installation, commands: &[(&str, String)]) -> Result<usize> {
    let mut children = Vec::new();
    for (context, args) in commands {
        let mut command = installation.kubectl_command(context, args);
        children.push(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?);
    }
    let mut succeeded = 0;
    for child in children {
        let output = child.wait_with_output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        let is_rejected = error.contains("(Forbidden)") && error.contains("exceeded quota");
        ensure!(output.status.success() || is_rejected, "{error}");
        succeeded += usize::from(output.status.success());
    }
    Ok(succeeded)
}

#[test]
fn concurrent_requests_through_three_regions_never_exceed_a_quota() -> Result<()> {
    let installation = Installation::up()?;
    installation.disable_failover()?;
    installation.hanse("quota set virtualclusterinstances=3")?;
    let mut commands = Vec::new();
    for (i, gateway) in installation.gateways().iter().cycle().take(12).enumerate() {
        // The cluster does not exist, so that no control plane starts.
        let tenant =
            json!({ "metadata": { "name": format!("t{i}") }, "spec": { "clusterRef": { "cluster": "none" } } });
        let path = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances";
        installation.write(&format!("t{i}.json"), tenant)?;
        commands.push((
            MANAGEMENT,
            format!("--server=https://{gateway} create --raw {path} -f t{i}.json"),
        ));
    }
    ensure!(race(&installation, &commands)? == 3);
    wait_for_usage(&installation, "virtualclusterinstances", "3")?;
    installation.hanse("quota unset virtualclusterinstances")?;

    let contexts = [
        installation.create_tenant("a", "eu")?,
        installation.create_tenant("b", "us")?,
    ];
    for context in &contexts {
        eventually("a pod", || create(&installation, context, &pod("old", "1")))?;
    }
    installation.hanse("quota set pods=7")?;
    wait_for_usage(&installation, "pods", "2")?;
    let run = |i: usize| (contexts[i % 2].as_str(), format!("run p{i} --image=nginx"));
    ensure!(race(&installation, &(0..12).map(run).collect::<Vec<_>>())? == 5);
    let pods = installation.kubectl(&contexts[0], "get pods -o name")?.lines().count();

    installation.hanse("delete b --yes")?;
    wait_for_usage(&installation, "pods", &pods.to_string())?;
    create(&installation, &contexts[0], &pod("new", "1"))?;
    ensure_fails(installation.hanse("undelete b"), "exceeded quota: project")?;
    installation.finish()
}
