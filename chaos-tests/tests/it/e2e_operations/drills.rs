//! Drains a region and runs a drill, and checks that neither is accepted if it would endanger the quorum.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use serde_json::Value;
use std::process::Stdio;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(180);

fn hanse(installation: &Installation, line: &str) -> Result<String> {
    installation.hanse(&Vec::from_iter(line.split_whitespace()))
}

fn document(installation: &Installation, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&hanse(installation, &format!("{line} -o json"))?)?)
}

fn host(installation: &Installation) -> Result<String> {
    let tenant = document(installation, "get work")?;
    let host = tenant["status"]["placement"]["cluster"].as_str();
    host.map(str::to_owned).context("the tenant has no host")
}

fn check_refused(installation: &Installation, line: &str, expected: &str) -> Result<()> {
    let error = hanse(installation, line).err();
    let error = format!("{:#}", error.with_context(|| format!("`hanse {line}` succeeded"))?);
    ensure!(error.contains(expected), "expected {expected:?} in: {error}");
    Ok(())
}

fn check_bad_input(installation: &Installation) -> Result<()> {
    for (line, expected) in [
        ("region drain mars", "the regions are: ap, eu, us"),
        ("drill region-loss --region mars", "the regions are: ap, eu, us"),
        ("drill region-loss --region us --for 1s", "must be between"),
        ("move work --to mars", "no connected cluster is named"),
        (
            "placement-policy create far --allowed-regions mars",
            "spec.allowedRegions",
        ),
        ("update work --placement-policy far", "there is no placement policy"),
    ] {
        check_refused(installation, line, expected)?;
    }
    Ok(())
}

fn check_drain(installation: &Installation, context: &str) -> Result<()> {
    hanse(installation, "placement-policy create only-us --allowed-regions us")?;
    hanse(installation, "update work --placement-policy only-us")?;
    check_refused(installation, "region drain us --dry-run", "cannot leave region us")?;
    let drill = "drill region-loss --region us --dry-run";
    check_refused(installation, drill, "cannot leave region us")?;
    hanse(installation, "update work --placement-policy=")?;
    let plan = document(installation, "region drain us --dry-run")?;
    ensure!(
        plan["tenants"][0]["name"] == "work" && plan["tenants"][0]["to"].is_string(),
        "{plan}"
    );
    ensure!(
        !hanse(installation, "region list")?.contains("Drained"),
        "the dry run drained the region"
    );

    hanse(installation, "region drain us")?;
    ensure!(host(installation)? != "us", "the tenant has not moved");
    for group in [0, 1] {
        ensure!(installation.leader(group)? != "us", "us still leads group {group}");
    }
    installation.kubectl(context, &["create", "configmap", "drained"])?;
    check_refused(installation, "region drain eu", "a quorum needs 2")?;
    check_refused(installation, "drill region-loss --region eu", "a quorum needs 2")?;
    check_refused(installation, "move work --to us", "its region is drained")?;
    hanse(installation, "region undrain us").map(drop)
}

/// Waits until the only drill is in one of `phases`, and returns it.
fn wait_for_drill(installation: &Installation, phases: &[&str]) -> Result<Value> {
    let mut drill = Value::Null;
    installation.wait_until("the drill", TIMEOUT, || {
        drill = document(installation, "drill list")?[0].clone();
        ensure!(phases.iter().any(|phase| drill["status"]["phase"] == *phase), "{drill}");
        Ok(())
    })?;
    Ok(drill)
}

fn check_drill(installation: &Installation, context: &str) -> Result<()> {
    let region = host(installation)?;
    let line = format!("drill region-loss --region {region} --for 25s");
    hanse(installation, &format!("{line} --dry-run"))?;
    ensure!(
        document(installation, "drill list")?[0].is_null(),
        "a drill was created"
    );

    let mut command = installation.hanse_command();
    let mut cli = command.args(line.split(' ')).stdout(Stdio::null()).spawn()?;
    let running = wait_for_drill(installation, &["Running", "Failed"]);
    cli.kill()?;
    cli.wait()?;
    running?;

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
    println!("{}", hanse(installation, &format!("drill show {name}"))?);
    installation.wait_until("a write through the restored region", TIMEOUT, || {
        let annotate = ["annotate", "--overwrite", "configmap", "drained", "restored=true"];
        installation
            .kubectl(&format!("{context}_{region}"), &annotate)
            .map(drop)
    })?;
    Ok(())
}

#[test]
fn region_is_drained_and_a_drill_ends_without_its_client() -> Result<()> {
    let installation = Installation::up(76)?;
    let context = installation.create_tenant("work", "us")?;
    check_bad_input(&installation)?;
    check_drain(&installation, &context)?;
    check_drill(&installation, &context)?;
    installation.finish()
}
