//! Scheduled backups of real servers.

use crate::e2e_groups::{create_bank, repair, step};
use crate::e2e_recovery::restore_intents::{self, wait_for_restored_data, write};
use crate::storage::snapshots::LEAP_DAY;
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::loopback_machines::Machines;
use hanse_e2e::{Installation, wait_for_text};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};
use std::fs;

const BANK: &str = "hanse_bank_default";
/// The folder of the first server's backups.
const BACKUPS: &str = "s1/data/storage/backups";

/// Runs shell code in the directory of the machines.
pub(crate) fn shell(machines: &Machines, script: &str) -> Result<()> {
    machines.command(&format!("{script}\nexit"), "").run().map(drop)
}

/// Schedules backups so rarely that only the first one is taken.
pub(crate) fn schedule(machines: &Machines) -> Result<()> {
    eventually("the schedule", || {
        machines.run(&format!("backup schedule '{LEAP_DAY}'"))
    })
    .map(drop)
}

/// Waits until the condition has `reason`, and the latest backup is not `previous`. Returns the status.
pub(crate) fn wait_for(machines: &Machines, reason: &str, previous: Option<&Value>) -> Result<Value> {
    eventually(reason, || {
        let status: Value = serde_json::from_str(&machines.run("backup list -o json")?)?;
        let is_new = previous.is_none_or(|previous| previous["latest"] != status["latest"]);
        ensure!(status["conditions"][0]["reason"] == reason && is_new, "{status}");
        Ok(status)
    })
}

/// Waits until an attempt with a retention of `days` has succeeded, and returns the status.
fn wait_for_retention(machines: &Machines, days: u64) -> Result<Value> {
    eventually("the new settings", || {
        let status = wait_for(machines, "Completed", None)?;
        ensure!(status["settings"]["retentionDays"] == days, "{status}");
        Ok(status)
    })
}

/// Returns whether `hanse doctor` warns that there is no scheduled backup. Its other checks depend on the machine.
fn doctor_warns(machines: &Machines) -> Result<bool> {
    let report = String::from_utf8(machines.command("", "doctor").output()?.stdout)?;
    Ok(report.contains("there is no scheduled backup"))
}

/// Downloads the newest backup from the storage that the options in `source` name.
pub(crate) fn check_download(machines: &Machines, source: &str) -> Result<()> {
    let list = machines.run(&format!("backup list --config s1/server.toml {source}"))?;
    ensure!(list.contains("Completed"), "{list}");

    let download = &format!("backup download all.backup --config s1/server.toml {source}");
    machines.fails(download, "--no-encrypt")?;
    shell(machines, "umask 077; echo a long enough passphrase > phrase")?;
    machines.run(&format!("{download} --passphrase-file phrase"))?;
    ensure!(fs::read(machines.path("all.backup"))?.starts_with(b"age-encryption.org"));
    Ok(())
}

/// Destroys the only server, and restores it as the guide describes, with further `flags`. It must have the project
/// `kept`.
pub(crate) fn lose_and_restore(machines: &mut Machines, flags: &str) -> Result<()> {
    shell(machines, "umask 077; echo a long enough passphrase > phrase")?;
    machines.run("kit export kit --config s1/server.toml --passphrase-file phrase")?;
    machines.kill("s1")?;
    shell(machines, "mv s1 lost")?;

    let restore = format!("server restore --kit kit --passphrase-file phrase --dir s1 --yes {flags}");
    machines.start_server("s1", &restore)?;
    ensure!(eventually("the server", || machines.run("project list"))?.contains("kept"));
    Ok(())
}

#[test]
fn lost_installation_is_restored_from_its_storage_after_a_key_rotation() -> Result<()> {
    let mut machines = Machines::new()?;
    machines.start_server("s1", &machines.init(1))?;
    machines.login(1)?;

    // Nothing has been configured.
    let first = wait_for(&machines, "Completed", None)?;
    ensure!(first["location"] == json!({ "servers": { "s1": "r1" } }), "{first}");
    ensure!(first["verifiedAt"].is_string() && !doctor_warns(&machines)?);
    wait_for_text("only here", || machines.run("storage get"))?;

    machines.run("project create kept")?;
    schedule(&machines)?;
    machines.fails("backup schedule never", "spec.schedule")?;

    // Neither a pause nor new settings cause another backup.
    ensure!(machines.run("backup schedule --off")?.contains("not scheduled"));
    eventually("the warning", || doctor_warns(&machines).is_ok_and(|warns| warns))?;
    schedule(&machines)?;
    machines.fails("backup schedule --retention-days 7", "--yes")?;
    ensure!(
        machines
            .run("backup schedule --retention-days 7 --yes")?
            .contains("7 days")
    );
    let paused = wait_for_retention(&machines, 7)?;
    assert_eq!(paused["backups"], first["backups"]);

    // An empty storage needs a backup, whatever the status says.
    machines.run("server keyring rotate-encryption-key")?;
    machines.run("backup download first.backup --no-encrypt --config s1/server.toml")?;
    shell(&machines, &format!("mv {BACKUPS} earlier"))?;
    machines.run("backup schedule --retention-days 8")?;
    let second = wait_for_retention(&machines, 8)?;
    assert_ne!(second["latest"], first["latest"]);
    let second = second["latest"]["name"].as_str().context("no name")?;

    let download = "backup download older.backup --no-encrypt --config s1/server.toml";
    shell(&machines, "mv s1/server-key.keyring .")?;
    machines.fails(download, "newer keyring")?;
    shell(&machines, "mv server-key.keyring s1")?;

    // A damaged file is not the default.
    shell(
        &machines,
        &format!("mv earlier/* {BACKUPS}; echo >> {BACKUPS}/{second}.age"),
    )?;
    machines.fails(&format!("{download} --name {second}"), "damaged")?;
    machines.run(download)?;
    shell(
        &machines,
        &format!("cmp first.backup older.backup && truncate -s -1 {BACKUPS}/{second}.age"),
    )?;
    check_download(&machines, "--storage s1/data/storage")?;
    lose_and_restore(&mut machines, "--storage lost/data/storage")
}

/// Waits until the condition of the backups of `eu-local` has `reason`, and returns their status.
fn wait_for_group_backups(site: &Installation, reason: &str) -> Result<Value> {
    eventually(reason, || {
        let status = site.json("backup list --store-group eu-local")?;
        ensure!(status["conditions"][0]["reason"] == reason, "{status}");
        Ok(status)
    })
}

#[test]
fn group_that_waits_for_a_restore_keeps_its_backups() -> Result<()> {
    let site = Installation::up()?;
    let storage = site.scratch_path("storage").display().to_string();
    site.hanse(&["storage", "set", &storage, "--region", "eu"])?;
    site.hanse("backup schedule --off")?;
    step(&site, "store-group create eu-local --region eu")?;
    create_bank(&site)?;
    write(&site, BANK, "backed-up")?;
    site.hanse(&["backup", "schedule", LEAP_DAY])?;
    let good = wait_for_group_backups(&site, "Completed")?["latest"].take();
    write(&site, BANK, "lost")?;

    step(&site, "backup schedule --off")?;
    step(&site, "backup create all.backup --no-encrypt")?;

    // Servers that find the backups restore the group by themselves.
    site.run(&format!("mv {storage} hidden"))?;
    restore_intents::lose_and_restore(&site, "eu", "all.backup")?;
    repair(&site, "eu-local", "no data")?;
    site.run(&format!("mv hidden {storage}"))?;

    site.hanse(&["backup", "schedule", "* * * * *"])?;
    let status = wait_for_group_backups(&site, "Incomplete")?;
    site.hanse(&["backup", "schedule", LEAP_DAY])?;
    assert_eq!(status["latest"], good);
    ensure!(step(&site, "backup list --store-group eu-local")?.contains("default/bank"));

    let command = "hanse backup restore FILE --store-group eu-local";
    for line in ["get bank", "store-group list", "store-group get eu-local"] {
        wait_for_text(command, || step(&site, line))?;
    }
    wait_for_text(command, || site.run("hanse doctor || true"))?;
    let ready = r#"get vci bank -o=jsonpath={.status.conditions[?(@.type=="Ready")].message}"#;
    wait_for_text(command, || site.management(ready))?;

    let config = site.region_dir("eu").join("server.toml");
    let config = config.display();
    step(
        &site,
        &format!("backup download eu.backup --no-encrypt --store-group eu-local --config {config} --storage {storage}"),
    )?;
    step(&site, "backup restore eu.backup --store-group eu-local --yes")?;
    wait_for_restored_data(&site, BANK)?;

    // A complete backup follows without waiting for the schedule.
    let status = wait_for_group_backups(&site, "Completed")?;
    assert_ne!(status["latest"], good);
    assert_eq!(status["backups"][0], good);
    for line in ["get bank", "store-group list"] {
        eventually("the end of the notice", || {
            site.hanse(line).is_ok_and(|text| !text.contains(command))
        })?;
    }
    site.finish()
}
