//! Restores one tenant from a backup while another tenant writes. kubectl must see the restored objects, the API server
//! must serve no stale state, and the other tenant must lose nothing.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, tenant_writes};
use hanse_e2e::{Installation, ensure_fails};
use hanse_testkit::blocking::eventually;
use std::fs;

/// Number of acknowledgements of the other tenant before and after the restore.
const ACKS_PER_PHASE: usize = 20;
/// Number of objects that are deleted. It is enough for the restore to need several chunks.
const OBJECTS: usize = 12;

/// Creates ConfigMaps of 100 kB, and objects that are later changed or deleted.
fn create_objects(installation: &Installation, context: &str) -> Result<()> {
    installation.write("v", "x".repeat(100_000))?;
    for n in 0..OBJECTS {
        installation.kubectl(context, &format!("create configmap big-{n} --from-file=v"))?;
    }
    installation.kubectl(context, "create configmap changed --from-literal=v=before")?;
    installation.kubectl(context, "create namespace kept")?;
    installation.kubectl(context, "-n kept create secret generic s --from-literal=v=secret")?;
    Ok(())
}

fn damage(installation: &Installation, context: &str) -> Result<()> {
    let names: Vec<String> = (0..OBJECTS).map(|n| format!("big-{n}")).collect();
    installation.kubectl(context, &format!("delete configmap --wait=false {}", names.join(" ")))?;
    let patch = r#"{"data":{"v":"after"}}"#;
    installation.kubectl(context, &["patch", "configmap", "changed", "-p", patch])?;
    installation.kubectl(context, "delete -n kept secret s")?;
    installation.kubectl(context, "create configmap too-late --from-literal=v=1")?;
    Ok(())
}

/// Checks that invalid restores fail with a reason and leave the tenant unchanged.
fn check_invalid_restores_rejected(installation: &Installation, context: &str) -> Result<()> {
    let mut bytes = fs::read(installation.scratch_path("all.backup"))?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    fs::write(installation.scratch_path("flipped"), bytes)?;
    installation.write("wrong", "another horse altogether\n")?;
    let cases = [
        ("all.backup", "hurt", "wrong", "passphrase is not the one"),
        ("flipped", "hurt", "good", "damaged"),
        ("all.backup", "nope", "good", "no tenant cluster"),
        ("all.backup", "younger", "good", "does not contain the key space"),
    ];
    for (file, tenant, phrase, expected) in cases {
        let args = [
            "backup",
            "restore",
            file,
            "--tenant",
            tenant,
            "--passphrase-file",
            phrase,
            "--yes",
        ];
        ensure_fails(installation.hanse(&args), expected)?;
    }
    installation.kubectl(context, "get configmap too-late").map(|_| ())
}

/// Checks that kubectl sees the backed-up state.
fn check_restored(installation: &Installation, context: &str) -> Result<()> {
    let listed = installation.kubectl(context, "get configmap -o name")?;
    for n in 0..OBJECTS {
        ensure!(
            listed.lines().any(|line| line == format!("configmap/big-{n}")),
            "{listed}"
        );
    }
    ensure!(!listed.contains("too-late"), "{listed}");
    let value = installation.kubectl(context, "get configmap changed -o jsonpath={.data.v}")?;
    ensure!(value == "before", "{value:?}");
    let secret = installation.kubectl(context, "-n kept get secret s -o jsonpath={.data.v}")?;
    ensure!(secret == "c2VjcmV0", "{secret:?}");
    let value = installation.kubectl(context, "get configmap big-7 -o jsonpath={.data.v}")?;
    ensure!(value.len() == 100_000, "{} bytes", value.len());
    Ok(())
}

/// Checks that the audit log records the start and the end of the upload.
fn check_audited(installation: &Installation) -> Result<()> {
    let listed = installation.json("audit list --verb restore")?.to_string();
    let started = listed.contains("RequestReceived");
    let ended = listed.contains("ResponseComplete");
    ensure!(started && ended && listed.contains("hurt"), "{listed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_tenant_is_restored_while_another_writes() -> Result<()> {
    let installation = Installation::up()?;
    let damaged = installation.create_tenant("hurt", "us")?;
    let healthy = installation.create_tenant("well", "eu")?;
    create_objects(&installation, &damaged)?;
    installation.write("good", "correct horse battery staple\n")?;
    installation.json("backup create all.backup --passphrase-file good")?;
    damage(&installation, &damaged)?;
    installation.hanse("create younger --region eu")?;
    check_invalid_restores_rejected(&installation, &damaged)?;
    let client = installation.client(&healthy).await?;
    let mut writes = tenant_writes(&client, "w");
    writes.wait_for_acks(ACKS_PER_PHASE).await?;
    let restored = installation.json("backup restore all.backup --tenant hurt --passphrase-file good --yes")?;
    println!("restored: {restored}");
    ensure!(restored["keys"].as_u64() > Some(20), "{restored}");
    eventually("the tenant shows what was restored", || {
        check_restored(&installation, &damaged)
    })?;
    let after = ["create", "configmap", "after", "--from-literal=v=1"];
    eventually("the restored tenant takes writes", || {
        installation.kubectl(&damaged, &after)
    })?;
    check_restored(&installation, &damaged).context("check that the restored data is still intact")?;
    writes.wait_for_acks(ACKS_PER_PHASE).await?;
    let acknowledged = writes.stop().await?;
    check_no_lost_writes(
        "the other tenant's writes",
        &acknowledged,
        &config_map_names(&client).await?,
    )?;
    eventually("the restore is in the audit log", || check_audited(&installation))?;
    installation.finish()
}
