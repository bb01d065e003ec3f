//! Drains a region and runs a drill, and checks that neither is accepted if it would endanger the quorum.
//! The tenant fails back after the drain, and a user cancels its failback after the drill.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Background, Installation, ensure_fails};
use hanse_testkit::blocking::eventually;
use serde_json::Value;
use std::process::Stdio;

fn host(installation: &Installation) -> Result<String> {
    let tenant = installation.json("get work")?;
    let host = tenant["status"]["placement"]["cluster"].as_str();
    host.map(str::to_owned).context("the tenant has no host")
}

fn check_bad_input(installation: &Installation) -> Result<()> {
    for (line, expected) in [
        ("region drain mars", "the regions are: ap, eu, us"),
        ("drill region-loss --region mars", "the regions are: ap, eu, us"),
        ("drill region-loss --region us --for 1s", "must be between"),
        ("move work --to mars", "there is no cluster"),
        (
            "placement-policy create far --allowed-regions mars",
            "spec.allowedRegions",
        ),
        ("update work --placement-policy far", "there is no placement policy"),
    ] {
        ensure_fails(installation.hanse(line), expected)?;
    }
    Ok(())
}

fn check_drain(installation: &Installation, context: &str) -> Result<()> {
    installation.hanse("placement-policy create only-us --allowed-regions us")?;
    installation.hanse("update work --placement-policy only-us --yes")?;
    ensure_fails(
        installation.hanse("region drain us --dry-run"),
        "cannot leave region us",
    )?;
    let drill = "drill region-loss --region us --dry-run";
    ensure_fails(installation.hanse(drill), "cannot leave region us")?;
    installation.hanse("update work --placement-policy=")?;
    let plan = installation.json("region drain us --dry-run")?;
    ensure!(
        plan["tenants"][0]["name"] == "work" && plan["tenants"][0]["to"].is_string(),
        "{plan}"
    );
    ensure!(
        !installation.hanse("region list")?.contains("Drain"),
        "the dry run drained the region"
    );

    installation.hanse("region drain us --yes")?;
    ensure!(host(installation)? != "us", "the tenant has not moved");
    // The two built-in groups, and that of each region.
    for group in 0..5 {
        ensure!(installation.leader(group)? != "us", "us still leads group {group}");
    }
    installation.kubectl(context, "create configmap drained")?;
    ensure_fails(installation.hanse("region drain eu"), "a quorum needs 2")?;
    ensure_fails(installation.hanse("drill region-loss --region eu"), "a quorum needs 2")?;
    ensure_fails(installation.hanse("move work --to us"), "its region is drained")?;
    installation.hanse("region undrain us").map(drop)
}

fn check_failback(installation: &Installation, context: &str) -> Result<()> {
    installation.hanse("placement-policy create soon --failback-after 5s")?;
    installation.hanse("update work --placement-policy soon")?;
    eventually("the failback", || {
        let tenant = installation.json("get work")?;
        let change = &tenant["status"]["placement"]["history"][1];
        ensure!(change["failback"] == true && change["to"] == "us", "{tenant}");
        let has_left = tenant["status"]["placement"]["leavingCluster"].is_null();
        ensure!(change["promoted"] == true && has_left, "{tenant}");
        installation.kubectl(context, "get configmap drained")
    })?;
    installation.hanse("update work --placement-policy=").map(drop)
}

/// Waits until the only drill is in one of `phases`, and returns it.
fn wait_for_drill(installation: &Installation, phases: &[&str]) -> Result<Value> {
    eventually("the drill", || {
        let drill = installation.json("drill list")?[0].clone();
        ensure!(phases.iter().any(|phase| drill["status"]["phase"] == *phase), "{drill}");
        Ok(drill)
    })
}

fn check_drill(installation: &Installation, context: &str) -> Result<()> {
    let region = host(installation)?;
    let line = format!("drill region-loss --region {region} --for 25s");
    installation.hanse(&format!("{line} --dry-run"))?;
    ensure!(installation.json("drill list")?[0].is_null(), "a drill was created");

    let mut command = installation.hanse_command();
    let cli = Background(command.args(line.split(' ')).stdout(Stdio::null()).spawn()?);
    wait_for_drill(installation, &["Running", "Failed"])?;
    drop(cli);

    let drill = wait_for_drill(installation, &["Succeeded", "Failed"])?;
    ensure!(drill["status"]["phase"] == "Succeeded", "{drill:#}");
    let probes = drill["status"]["probes"]
        .as_array()
        .context("the drill has no results")?;
    let probe = |target: &str| probes.iter().find(|probe| probe["target"] == target);
    let (management, tenant) = probe("management")
        .zip(probe("default/work"))
        .context("a probe is missing")?;
    ensure!(
        management["available"] == true && tenant["available"] == true,
        "{drill:#}"
    );
    ensure!(tenant["movedTo"].as_str().is_some_and(|to| to != region), "{drill:#}");
    let name = drill["metadata"]["name"].as_str().context("the drill has no name")?;
    println!("{}", installation.hanse(&format!("drill get {name}"))?);
    eventually("a write through the restored region", || {
        let annotate = ["annotate", "--overwrite", "configmap", "drained", "restored=true"];
        installation.kubectl(&format!("{context}_{region}"), &annotate)
    })?;
    Ok(())
}

#[test]
fn region_is_drained_and_a_drill_ends_without_its_client() -> Result<()> {
    let installation = Installation::up()?;
    let context = installation.create_tenant("work", "us")?;
    check_bad_input(&installation)?;
    check_drain(&installation, &context)?;
    check_failback(&installation, &context)?;
    check_drill(&installation, &context)?;
    let output = installation.hanse(&format!("move work --to {}", host(&installation)?))?;
    ensure!(output.contains("does not return to region us"), "{output}");
    installation.finish()
}
