//! Rotates and deletes the encryption key of an installation that has tenant clusters.

use crate::e2e_groups::{create_bank, step};
use anyhow::{Context as _, Result, ensure};
use hanse_api::Timestamp;
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_e2e::{Installation, ensure_fails, wait_for_text};
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};

const BANK: &str = "hanse_bank_default";

fn oldest_key(site: &Installation) -> Result<Value> {
    let status = site.json("server keyring get")?;
    let keys = status["encryptionKeys"].as_array().context("no keys")?;
    keys.last().cloned().context("no keys")
}

fn check_tenant_secret(site: &Installation) -> Result<()> {
    wait_for_text("c2VjcmV0", || {
        site.kubectl(BANK, "get secret marker -o jsonpath={.data.key}")
    })
}

#[test]
fn rotation_disturbs_no_tenant_and_the_old_key_is_deleted_once_nothing_needs_it() -> Result<()> {
    let site = Installation::up()?;
    step(&site, "store-group create eu-local --region eu")?;
    create_bank(&site)?;
    site.kubectl(BANK, "create secret generic marker --from-literal=key=secret")?;
    site.management("create secret generic marker -n p-default --from-literal=key=secret")?;
    step(&site, "create gone --region us --simulated-nodes 0")?;
    step(&site, "delete gone --yes")?;
    step(&site, "snapshot create bank before")?;
    step(&site, "backup create before.backup --no-encrypt")?;

    let processes = site.tenant_processes("eu")?;
    site.hanse("server keyring rotate-encryption-key")?;
    let old = oldest_key(&site)?;
    let snapshot = json!([{ "kind": "Snapshot", "name": "default/before" }]);
    ensure!(old["role"] == "Retired", "{old}");
    ensure!(old["retirement"]["dependents"][0]["kind"] == "Backup", "{old}");
    ensure!(site.hanse("server keyring get")?.contains("Snapshot default/before"));

    // Times are stored in whole seconds, so a snapshot from the second of the retirement counts as an earlier one.
    let retired_at: Timestamp = serde_json::from_value(old["retirement"]["time"].clone())?;
    let clock = SystemClock::new();
    eventually("the next second", || clock.wall().floor_to_second() > retired_at)?;
    step(&site, "snapshot create bank after")?;

    // New settings make the leaders read the storage, and replace the backups that are gone.
    site.run("rm -rf h/regions/*/server/storage/{backups,store-groups}")?;
    step(&site, "backup schedule --retention-days 15")?;
    eventually("the end of the old backups", || {
        let old = oldest_key(&site)?;
        ensure!(old["retirement"]["dependents"] == snapshot, "{old}");
        Ok(())
    })?;

    let delete = format!(
        "server keyring delete-encryption-key {} --yes",
        old["id"].as_str().context("no ID")?
    );
    ensure_fails(site.hanse(&delete), "still need the key")?;
    step(&site, "snapshot delete bank before --yes")?;
    eventually("the deletion of the key", || site.hanse(&delete))?;
    ensure!(oldest_key(&site)?["role"] == "Active");
    ensure!(!site.home().join("pki/seal.key").exists());
    ensure!(
        site.tenant_processes("eu")? == processes,
        "the tenant cluster has restarted"
    );

    site.export_kit("--config h/regions/eu/server.toml")?;

    // After a restart, no cache has what the old key had opened.
    for region in ["eu", "us", "ap"] {
        site.process("server", region)?.kill()?;
    }
    let restore = Installation::restore_line("--backup-file before.backup --dir restored");
    ensure_fails(site.hanse(&restore), "after it was deleted")?;
    site.ensure_up()?;

    wait_for_text("c2VjcmV0", || {
        site.management("get secret marker -n p-default -o jsonpath={.data.key}")
    })?;
    // The deleted key had sealed the token in the kubeconfig.
    ensure_fails(site.kubectl(BANK, "get --raw /api"), "You must be logged in")?;
    step(&site, "connect bank")?;
    check_tenant_secret(&site)?;
    site.kubectl(BANK, "delete secret marker")?;
    step(&site, "snapshot restore bank after --yes")?;
    check_tenant_secret(&site)?;
    step(&site, "undelete gone")?;
    step(&site, "snapshot create gone again")?;
    site.finish()
}

#[test]
fn backups_that_a_deleted_key_leaves_unreadable_are_replaced() -> Result<()> {
    const LISTS: [&str; 2] = ["backup list", "backup list --store-group eu-local"];

    let site = Installation::up()?;
    step(&site, "store-group create eu-local --region eu")?;
    for list in LISTS {
        wait_for_text("Completed", || site.hanse(list))?;
    }

    site.hanse("server keyring rotate-encryption-key")?;
    ensure!(site.hanse("server keyring get")?.contains("Backup eu-local/"));

    let old = oldest_key(&site)?;
    let id = old["id"].as_str().context("no ID")?;
    let delete = format!("server keyring delete-encryption-key {id} --force --yes");
    eventually("the deletion of the key", || site.hanse(&delete))?;

    for list in LISTS {
        eventually("a new backup beside the unreadable one", || {
            let text = site.hanse(list)?;
            ensure!(text.contains("Unreadable") && text.contains("Completed"), "{text}");
            Ok(())
        })?;
    }
    site.finish()
}
