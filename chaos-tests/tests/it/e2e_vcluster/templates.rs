//! Tests templates with the unmodified `vcluster` CLI, as a project user who is limited to them.

use super::{CliUser, MANAGEMENT, create_bob, kubectl, print_kubeconfig};
use anyhow::{Result, ensure};
use hanse_chaos_tests::Installation;
use std::fs;
use std::time::Duration;

const BLOCK: u8 = 153;
/// Timeout for a change to reach a tenant cluster on a slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the arguments of `vcluster create`.
fn create<'a>(name: &'a str, flags: &[&'a str]) -> Vec<&'a str> {
    let mut args = vec![
        "create",
        name,
        "--driver",
        "platform",
        "--project",
        "default",
        "--connect=false",
    ];
    args.extend_from_slice(flags);
    args
}

#[test]
fn vcluster_cli_creates_and_upgrades_from_templates() -> Result<()> {
    let installation = Installation::up_with_regions(BLOCK, &["eu"])?;
    installation.hanse(&["connect", "--management"])?;
    let policy = [
        "--allowed-templates=standard",
        "--default-template=small",
        "--require-template",
    ];
    installation.hanse(&[&["project", "update", "default"], &policy[..]].concat())?;
    let bob = CliUser::new()?;
    bob.log_in(&installation.url(), &create_bob(&installation)?)?;
    let refused = bob.expect_failure(&create("dev", &["--template", "gpu"]))?;
    ensure!(refused.contains("allowed template"), "{refused}");

    bob.vcluster(&create("dev", &["--set-params", "team=blue"]))?;
    let printed = print_kubeconfig(&bob, "dev")?;
    let wait_for_team = |team: &str| {
        installation.wait_until("the template's object", TIMEOUT, || {
            let args = ["get", "configmap", "tenant-info", "-o", "jsonpath={.data.team}"];
            let actual = kubectl(&installation, &printed, &args)?;
            ensure!(actual == team, "{actual}");
            Ok(())
        })
    };
    wait_for_team("blue")?;
    fs::write(bob.path("team.yaml"), "team: red\n")?;
    bob.vcluster(&create(
        "dev",
        &["--upgrade", "--template", "small", "--params", "team.yaml"],
    ))?;
    wait_for_team("red")?;
    let described = bob.vcluster(&["describe", "dev", "--driver", "platform"])?;
    ensure!(described.contains("afterInactivity"), "{described}");

    // Switch to a versioned template, and then change a parameter without naming the version again.
    fs::write(bob.path("pods.yaml"), "pods: 30\n")?;
    let standard = ["--upgrade", "--template", "standard", "--params", "pods.yaml"];
    for (flags, pods) in [(&[][..], "30"), (&["--set-params", "pods=40"][..], "40")] {
        bob.vcluster(&create("dev", &[&standard[..], flags].concat()))?;
        installation.wait_until("the new definition", TIMEOUT, || {
            let path = "jsonpath={.spec.templateRef.version} {.status.virtualCluster.helmRelease.values}";
            let actual = installation.kubectl(MANAGEMENT, &["get", "vci", "dev", "-n", "p-default", "-o", path])?;
            let quota = format!("count/pods: \"{pods}\"");
            ensure!(actual.starts_with("1.1.0 ") && actual.contains(&quota), "{actual}");
            Ok(())
        })?;
    }
    installation.hanse(&["project", "update", "default", "--allowed-templates=small"])?;
    bob.vcluster(&[
        "platform",
        "share",
        "vcluster",
        "dev",
        "--project",
        "default",
        "--user",
        "admin",
    ])?;
    installation.finish()
}
