//! Loses all servers, and follows "Restore an installation" in docs/guides/backup.md. The agents survive.

use super::restore_intents::{lose_servers, wait_for_restored_data, write};
use crate::e2e_groups::step;
use crate::storage::snapshots::LEAP_DAY;
use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::joining_server::{JoiningServer, wait_for_voters};
use hanse_e2e::{Installation, ensure_fails, wait_for_text};
use hanse_testkit::blocking::eventually;
use std::fs;

const BANK: &str = "hanse_bank_default";
const EU_CONFIG: &str = "--config h/regions/eu/server.toml";
/// Lists the keys and the data that a restore has written in eu.
const LEFTOVERS: &str = "find h/regions/eu -maxdepth 2 -path '*/eu/data/*' ! -name lock -o -path '*/eu/server*'";

/// Waits until `hanse doctor` prints a line that matches `pattern`. Its exit code depends on the machine.
fn wait_for_finding(site: &Installation, pattern: &str) -> Result<()> {
    site.wait_for(&format!("(hanse doctor || true) | grep '{pattern}'"))
        .map(drop)
}

/// Replaces the backups that the installation began with. Returns the name of its only one.
fn back_up(site: &Installation) -> Result<String> {
    site.run("rm -rf h/regions/*/server/storage/{backups,store-groups}")?;
    site.hanse(&["backup", "schedule", LEAP_DAY])?;

    let wait_for_backup = |flags: &str| {
        eventually("a backup", || {
            let status = site.json(&format!("backup list {flags}"))?;
            ensure!(status["settings"]["schedule"] == LEAP_DAY, "{status}");
            let name = status["latest"]["name"].as_str().context("there is no backup")?;
            anyhow::Ok(name.to_owned())
        })
    };
    wait_for_backup("--store-group us-local")?;
    wait_for_backup("")
}

/// Checks that each mistake is named, and leaves nothing behind.
fn check_mistakes(site: &Installation, backup: &str) -> Result<()> {
    let other = site.ip(9, 1);
    site.write("wrong.phrase", "another passphrase\n")?;
    site.run(&format!(
        "hanse server init --region moon --address {other} --dir other
        hanse kit export other.kit --offline --config other/server.toml --passphrase-file kit.phrase
        cp -r old-eu flipped
        printf damaged | dd of=flipped/backups/{backup}.age bs=1 seek=4000 conv=notrunc
        cp -r old-eu newer
        for part in age json; do cp newer/backups/{backup}.$part newer/backups/29990101T000000Z-a.$part; done"
    ))?;

    let restore = |storage: &str| Installation::restore_line(&format!("--dir h/regions/eu {storage}"));
    let good = restore("--storage old-eu");
    let offer = format!("add --backup {backup}");
    for (line, expected) in [
        (good.replace("kit.phrase", "wrong.phrase"), "another passphrase"),
        (good.replace("hanse.kit", "other.kit"), "another installation"),
        (restore(""), "pass --storage"),
        (restore("--storage flipped"), "is damaged"),
        (restore("--storage newer"), offer.as_str()),
        (good.replace("--yes", ""), "all data of store group us-local"),
    ] {
        ensure_fails(site.hanse(&line), expected)?;
        let left = site.run(LEFTOVERS)?;
        ensure!(left.is_empty(), "`{line}` has left {left}");
    }
    Ok(())
}

/// Restores eu after an interruption. The directory of us is at hand, but its files must not leave their region.
fn restore_eu(site: &Installation) -> Result<()> {
    let line = Installation::restore_line("--dir h/regions/eu --storage old-eu --storage old-us");
    // A directory has the name of a temporary file, so the command stops before it writes that file.
    let interrupted = site.run(&format!("mkdir h/regions/eu/server.toml.$$.tmp; exec hanse {line}"));
    ensure_fails(interrupted, "cannot write")?;

    for expected in ["must stay in region us", "already been restored"] {
        let output = site.run(&format!("hanse {line} 2>&1"))?;
        ensure!(output.contains(expected) && output.contains("server join"), "{output}");
    }

    let storage = site.region_dir("eu").join("data/storage");
    ensure!(storage.join("backups").exists() && !storage.join("store-groups").exists());
    step(site, "start eu").map(drop)
}

/// Adds a server in us, with the files of the lost one.
fn replace_us(site: &Installation) -> Result<()> {
    site.erase_server("us")?;
    site.run("mkdir h/regions/us/data; cp -r old-us h/regions/us/data/storage")?;

    let mut server = JoiningServer::new(site, "us-2", 2, "us-2");
    server.dir = site.region_dir("us");
    let token = server.token(site, "us")?;
    eventually("the join", || server.join(site, &token))?;

    step(site, "start us")?;
    wait_for_voters(site, &["eu-1", "us-2"])
}

#[test]
fn one_command_restores_a_lost_installation_with_its_regional_group() -> Result<()> {
    let site = Installation::up()?;
    step(&site, "backup schedule --off")?;
    step(&site, "store-group create us-local --region us")?;
    step(&site, "create bank --region us --store regional --simulated-nodes 0")?;
    step(&site, "project update default --residency us --yes")?;
    step(&site, "connect bank")?;
    write(&site, BANK, "backed-up")?;

    wait_for_finding(&site, "^kit .* Advice")?;
    site.export_kit(EU_CONFIG)?;
    wait_for_finding(&site, "^kit .* Passed")?;
    ensure!(site.hanse("audit list --resource recoverykits")?.contains("create"));
    ensure_fails(site.hanse(&Installation::restore_line("--dir early")), "still runs on")?;

    let backup = back_up(&site)?;
    write(&site, BANK, "lost")?;
    site.run("for region in eu us; do cp -r h/regions/$region/server/storage old-$region; done")?;
    lose_servers(&site, "eu")?;

    check_mistakes(&site, &backup)?;
    restore_eu(&site)?;
    wait_for_finding(&site, "once a server of region us can read")?;

    // A lost server returns.
    let returned = site.run("! timeout 120 hanse server --config h/regions/ap/server.toml 2>&1")?;
    ensure!(returned.contains("was removed"), "{returned}");

    replace_us(&site)?;
    wait_for_restored_data(&site, BANK)?;
    eventually("a write", || write(&site, BANK, "new"))?;
    // No agent has a token, so none can have enrolled again.
    site.wait_for("[ $(hanse agent list -o json | grep -c '\"online\": true') = 3 ]")?;

    let key = fs::read_to_string(site.region_dir("eu").join("admin.key"))?;
    site.as_user(&key)?.hanse("server list")?;

    // The kit names servers that have been replaced.
    wait_for_finding(&site, "^kit .* is stale")?;
    site.export_kit(EU_CONFIG)?;
    wait_for_finding(&site, "^kit .* Passed")?;
    step(&site, "server keyring rotate-encryption-key")?;
    wait_for_text("the keyring has changed", || site.run("hanse doctor || true"))?;
    site.finish()
}
