//! Restores a tenant cluster from intact and from damaged snapshots.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use serde_json::Value;
use std::fs;

pub(crate) const MANAGEMENT: &str = "hanse_management";
pub(crate) const WORK: &str = "hanse_work_default";

/// Runs `hanse` with the words of `line`.
pub(crate) fn hanse(installation: &Installation, line: &str) -> Result<String> {
    installation.hanse(&Vec::from_iter(line.split(' ')))
}

/// Runs kubectl with the words of `line`.
pub(crate) fn kubectl(installation: &Installation, context: &str, line: &str) -> Result<String> {
    installation.kubectl(context, &Vec::from_iter(line.split(' ')))
}

pub(crate) fn status(installation: &Installation, name: &str) -> Result<Value> {
    let mut tenant: Value = serde_json::from_str(&installation.hanse(&["get", name, "-o=json"])?)?;
    Ok(tenant["status"].take())
}

pub(crate) fn expect_error(result: Result<String>, expected: &str) -> Result<()> {
    let error = format!(
        "{:#}",
        result.err().with_context(|| format!("no error with {expected:?}"))?
    );
    ensure!(error.contains(expected), "{error}");
    Ok(())
}

#[test]
fn only_an_intact_snapshot_replaces_the_data_and_the_restore_can_be_undone() -> Result<()> {
    let installation = Installation::up_with_regions(132, &["eu"])?;
    let run = |line: &str| hanse(&installation, line);
    let inside = |line: &str| kubectl(&installation, WORK, line);
    let names = || inside("get secrets -o=jsonpath={.items[*].metadata.name}");
    installation.create_tenant("work", "eu")?;
    expect_error(run("snapshot restore work --yes"), "no completed")?;
    inside("create secret generic old")?;
    let snapshot: Value = serde_json::from_str(&run("snapshot create work -o=json")?)?;
    inside("delete secret old")?;
    inside("create secret generic new")?;
    expect_error(run("snapshot restore work"), "--yes")?;

    let path = snapshot["status"]["file"]["path"]
        .as_str()
        .context("the snapshot has no file")?;
    let path = installation.home().join("storage").join(path);
    let intact = fs::read(&path)?;
    let mut tampered = intact.clone();
    *tampered.last_mut().context("the file is empty")? ^= 1;
    for damaged in [&intact[..intact.len() / 2], &tampered] {
        fs::write(&path, damaged)?;
        expect_error(run("snapshot restore work --yes"), "data is unchanged")?;
        ensure!(names()? == "new");
    }
    expect_error(run("snapshot restore work --into copy"), "does not start")?;

    fs::write(&path, intact)?;
    run("snapshot restore work --yes")?;
    ensure!(names()? == "old");
    let copy = status(&installation, "copy")?;
    ensure!(
        copy["phase"] == "Failed" && copy["kubernetesVersion"].is_null(),
        "{copy}"
    );

    run("sleep work")?;
    let restored = status(&installation, "work")?;
    let safety = restored["restore"]["safetySnapshot"]
        .as_str()
        .context("there is no safety snapshot")?;
    run(&format!("snapshot restore work {safety} --yes"))?;
    ensure!(status(&installation, "work")?["phase"] == "Sleeping");
    ensure!(installation.tenant_processes("eu")?.is_empty());
    run("wake work")?;
    ensure!(names()? == "new");

    run("sleep work")?;
    run("connect --management")?;
    let older = r#"{"status":{"kubernetesVersion":"v1.20.0"}}"#;
    kubectl(
        &installation,
        MANAGEMENT,
        &format!("-n p-default patch vci work --subresource=status --type=merge -p {older}"),
    )?;
    expect_error(run("snapshot restore work --yes"), "newer than")?;
    installation.finish()
}
