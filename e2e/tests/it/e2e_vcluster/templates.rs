//! Tests templates with the unmodified `vcluster` CLI, as a project user who is limited to them.

use super::{CliUser, create_bob, kubectl, print_kubeconfig};
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT, wait_for_output};
use hanse_testkit::blocking::eventually;
use std::fs;

/// Returns the arguments of `vcluster create`.
fn create(flags: &str) -> String {
    format!("create dev --driver platform --project default --connect=false {flags}")
}

#[test]
fn vcluster_cli_creates_and_upgrades_from_templates() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    installation
        .hanse("project update default --allowed-templates=standard --default-template=small --require-template")?;
    let bob = CliUser::new()?;
    bob.log_in(&installation.url(), &create_bob(&installation)?)?;
    let refused = bob.expect_failure(&create("--template gpu"))?;
    ensure!(refused.contains("allowed template"), "{refused}");

    bob.vcluster(&create("--set-params team=blue"))?;
    let printed = print_kubeconfig(&bob, "dev")?;
    let team = || {
        kubectl(
            &installation,
            &printed,
            "get configmap tenant-info -o jsonpath={.data.team}",
        )
    };
    wait_for_output("blue", team)?;
    fs::write(bob.path("team.yaml"), "team: red\n")?;
    bob.vcluster(&create("--upgrade --template small --params team.yaml"))?;
    wait_for_output("red", team)?;
    let described = bob.vcluster("describe dev --driver platform")?;
    ensure!(described.contains("afterInactivity"), "{described}");

    // Switch to a versioned template, and then change a parameter without naming the version again.
    fs::write(bob.path("pods.yaml"), "pods: 30\n")?;
    let standard = "--upgrade --template standard --params pods.yaml";
    for (flags, pods) in [("", "30"), ("--set-params pods=40", "40")] {
        bob.vcluster(&create(&format!("{standard} {flags}")))?;
        eventually("the new definition", || {
            let path = "jsonpath={.spec.templateRef.version} {.status.virtualCluster.helmRelease.values}";
            let actual = installation.kubectl(MANAGEMENT, &["get", "vci", "dev", "-n", "p-default", "-o", path])?;
            let quota = format!("count/pods: \"{pods}\"");
            ensure!(actual.starts_with("1.1.0 ") && actual.contains(&quota), "{actual}");
            Ok(())
        })?;
    }
    installation.hanse("project update default --allowed-templates=small")?;
    installation.hanse("member add --user admin --role viewer")?;
    bob.vcluster("platform share vcluster dev --project default --user admin")?;
    installation.finish()
}
