//! Scheduled backups of real servers.

use crate::e2e_groups::{create_bank, repair, step};
use crate::e2e_recovery::restore_intents::{self, wait_for_restored_data, write};
use crate::storage::snapshots::LEAP_DAY;
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::loopback_machines::Machines;
use hanse_e2e::{Installation, wait_for_text};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use serde_json::Value;
use std::fs;

const BANK: &str = "hanse_bank_default";

/// Runs shell code in the directory of the machines.
pub(crate) fn shell(machines: &Machines, script: &str) -> Result<()> {
    machines.command(&format!("{script}\nexit"), "").run().map(drop)
}

/// Adds the `storage` settings to server 1.
pub(crate) fn configure(machines: &Machines, storage: &str) -> Result<()> {
    let path = machines.path("s1/server.toml");
    let config = fs::read_to_string(&path)?;
    let base = config.split("\n[storage]").next().unwrap_or_default();
    Ok(fs::write(path, format!("{base}\n[storage]\n{storage}\n"))?)
}

/// Schedules backups so rarely that only the first one is taken.
pub(crate) fn schedule(machines: &Machines) -> Result<()> {
    eventually("the schedule", || {
        machines.run(&format!("backup schedule '{LEAP_DAY}'"))
    })
    .map(drop)
}

pub(crate) fn restart(machines: &mut Machines) -> Result<()> {
    machines.kill("s1")?;
    machines.spawn("s1", "server --config s1/server.toml")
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

/// Waits until `hanse doctor` fails with `expected`.
pub(crate) fn wait_for_finding(machines: &Machines, expected: &str) -> Result<()> {
    wait_for_text(expected, || machines.command("", "doctor -o json").run_failing())
}

/// Returns whether `hanse doctor` warns that there is no scheduled backup. Its other checks depend on the machine.
fn doctor_warns(machines: &Machines) -> Result<bool> {
    let report = String::from_utf8(machines.command("", "doctor").output()?.stdout)?;
    Ok(report.contains("there is no scheduled backup"))
}

/// Destroys the data of the only server, and restores it as the guide describes. It must have the project `kept`.
pub(crate) fn lose_and_restore(machines: &mut Machines) -> Result<()> {
    machines.kill("s1")?;
    shell(
        machines,
        "tar -C s1 --exclude ./data -czf keys.tgz .; rm -r s1; mkdir s1; tar -C s1 -xzf keys.tgz",
    )?;
    ensure!(
        machines
            .run("backup list --config s1/server.toml")?
            .contains("Completed")
    );
    let download = "backup download all.backup --config s1/server.toml";
    machines.fails(download, "--no-encrypt")?;
    shell(machines, "umask 077; echo a long enough passphrase > phrase")?;
    machines.run(&format!("{download} --passphrase-file phrase"))?;
    ensure!(fs::read(machines.path("all.backup"))?.starts_with(b"age-encryption.org"));
    machines.run("backup restore all.backup --config s1/server.toml --passphrase-file phrase")?;
    machines.run("server recover --config s1/server.toml --yes")?;
    machines.spawn("s1", "server --config s1/server.toml")?;
    ensure!(eventually("the server", || machines.run("project list"))?.contains("kept"));
    Ok(())
}

#[test]
fn lost_installation_is_restored_from_its_storage_after_a_key_rotation() -> Result<()> {
    let mut machines = Machines::new()?;
    let storage = format!("url = '{}'", machines.path("storage").display());
    machines.start_server("s1", &machines.init(1))?;
    machines.login(1)?;
    machines.run("project create kept")?;
    ensure!(doctor_warns(&machines)?);
    configure(&machines, &storage)?;
    restart(&mut machines)?;
    schedule(&machines)?;
    machines.fails("backup schedule never", "spec.schedule")?;
    let first = wait_for(&machines, "Completed", None)?;
    ensure!(!doctor_warns(&machines)?);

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
    let paused = eventually("the new settings", || {
        let status = wait_for(&machines, "Completed", None)?;
        ensure!(status["settings"]["retentionDays"] == 7, "{status}");
        Ok(status)
    })?;
    assert_eq!(paused["backups"], first["backups"]);

    // An empty storage needs a backup, whatever the status says.
    machines.run("server keyring rotate-encryption-key")?;
    machines.run("backup download first.backup --no-encrypt --config s1/server.toml")?;
    shell(&machines, "mv storage/backups earlier")?;
    machines.run("backup schedule --retention-days 8")?;
    let second = wait_for(&machines, "Completed", Some(&first))?;
    let second = second["latest"]["name"].as_str().context("no name")?;

    let download = "backup download older.backup --no-encrypt --config s1/server.toml";
    shell(&machines, "mv s1/server-key.keyring .")?;
    machines.fails(download, "newer keyring")?;
    shell(&machines, "mv server-key.keyring s1")?;

    // A damaged file is not the default.
    shell(
        &machines,
        &format!("mv earlier/* storage/backups; echo >> storage/backups/{second}.age"),
    )?;
    machines.fails(&format!("{download} --name {second}"), "damaged")?;
    machines.run(download)?;
    shell(
        &machines,
        &format!("cmp first.backup older.backup && truncate -s -1 storage/backups/{second}.age"),
    )?;
    lose_and_restore(&mut machines)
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
    step(&site, "store-group create eu-local --region eu")?;
    create_bank(&site)?;
    write(&site, BANK, "backed-up")?;
    site.hanse(&["backup", "schedule", LEAP_DAY])?;
    let good = wait_for_group_backups(&site, "Completed")?["latest"].take();
    write(&site, BANK, "lost")?;

    step(&site, "backup schedule --off")?;
    step(&site, "backup create all.backup --no-encrypt")?;
    restore_intents::lose_and_restore(&site, "all.backup")?;

    // A repair that finds the backups restores the group by itself.
    let storage = "h/regions/eu/storage";
    site.run(&format!("mv {storage} hidden"))?;
    repair(&site, "eu-local", "no data")?;
    site.run(&format!("mkdir -p {storage} && cp -a hidden/. {storage}"))?;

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
        &format!("backup download eu.backup --no-encrypt --store-group eu-local --config {config}"),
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
