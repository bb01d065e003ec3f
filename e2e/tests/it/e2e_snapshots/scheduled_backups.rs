//! Scheduled backups of real servers.

use anyhow::{Result, ensure};
use hanse_e2e::loopback_machines::Machines;
use hanse_e2e::wait_for_text;
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use serde_json::Value;
use std::fs;

/// Runs shell code in the directory of the machines.
pub(crate) fn shell(machines: &Machines, script: &str) -> Result<()> {
    machines.command(&format!("{script}\nexit"), "").run().map(drop)
}

/// Adds the `storage` settings and a schedule that keeps one backup to server 1.
pub(crate) fn configure(machines: &Machines, storage: &str, schedule: &str) -> Result<()> {
    let path = machines.path("s1/server.toml");
    let config = fs::read_to_string(&path)?;
    let base = config.split("\n[storage]").next().unwrap_or_default();
    let backup = format!("schedule = '{schedule}'\nmax_backups = 1");
    Ok(fs::write(
        path,
        format!("{base}\n[storage]\n{storage}\n[backup]\n{backup}\n"),
    )?)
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
    configure(&machines, &storage, "never")?;
    machines.fails("config check s1/server.toml", "backup.schedule")?;
    configure(&machines, &storage, "0 0 29 2 *")?;
    restart(&mut machines)?;
    let first = wait_for(&machines, "Completed", None)?;
    ensure!(!doctor_warns(&machines)?);

    machines.run("server keyring add-encryption-key")?;
    machines.run("backup download first.backup --no-encrypt --config s1/server.toml")?;
    configure(&machines, &storage, "1 0 29 2 *")?;
    restart(&mut machines)?;
    let second = wait_for(&machines, "Completed", Some(&first))?;
    assert_eq!(second["backups"], serde_json::json!([second["latest"]]));
    assert_eq!(fs::read_dir(machines.path("storage/backups"))?.count(), 2);

    shell(&machines, "mv s1/server-key.keyring .")?;
    machines.fails(
        "backup download all.backup --no-encrypt --config s1/server.toml",
        "newer keyring",
    )?;
    shell(&machines, "mv server-key.keyring s1")?;
    lose_and_restore(&mut machines)
}
