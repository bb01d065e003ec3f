//! Restores a tenant cluster from intact and from damaged snapshots.

use super::{control_plane, status, uid};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, ensure_fails};
use std::fs;

const WORK: &str = "hanse_work_restore";

#[test]
fn only_an_intact_snapshot_replaces_the_data_and_the_restore_can_be_undone() -> Result<()> {
    let installation = Installation::shared("restore")?;
    let run = |line: &str| installation.hanse(line);
    let inside = |line: &str| installation.kubectl(WORK, line);
    let names = || inside("get secrets -o=jsonpath={.items[*].metadata.name}");
    installation.create_tenant("work", "eu")?;
    ensure_fails(run("snapshot restore work --yes"), "no completed")?;
    inside("create secret generic old")?;
    let snapshot = installation.json("snapshot create work")?;
    inside("delete secret old")?;
    inside("create secret generic new")?;
    ensure_fails(run("snapshot restore work"), "--yes")?;

    let path = snapshot["status"]["file"]["path"]
        .as_str()
        .context("the snapshot has no file")?;
    let path = installation.home().join("storage").join(path);
    let intact = fs::read(&path)?;
    let mut tampered = intact.clone();
    *tampered.last_mut().context("the file is empty")? ^= 1;
    for damaged in [&intact[..intact.len() / 2], &tampered] {
        fs::write(&path, damaged)?;
        ensure_fails(run("snapshot restore work --yes"), "data is unchanged")?;
        ensure!(names()? == "new");
    }
    ensure_fails(run("snapshot restore work --into copy"), "does not start")?;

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
    ensure!(control_plane(&uid(&installation, "work")?).is_empty());
    run("wake work")?;
    ensure!(names()? == "new");

    run("sleep work")?;
    let older = r#"{"status":{"kubernetesVersion":"v1.20.0"}}"#;
    installation.management(&format!("patch vci work --subresource=status --type=merge -p {older}"))?;
    ensure_fails(run("snapshot restore work --yes"), "newer than")?;
    installation.finish()
}
