//! Restores one tenant from a backup while another tenant writes. kubectl must see the restored objects, the API server
//! must survive and serve no stale state, and the other tenant must lose nothing.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, tenant_writes};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Number of acknowledgements of the other tenant before and after the restore.
const ACKS_PER_PHASE: usize = 20;
/// Timeout for a tenant to show the restored state on a slow machine.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(180);
/// Number of objects that are deleted. It is enough for the restore to need several chunks.
const OBJECTS: usize = 12;

fn path_arg(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}

fn hanse_json(installation: &Installation, args: &[&str]) -> Result<Value> {
    let output = installation.hanse(&[args, &["-o", "json"]].concat())?;
    serde_json::from_str(&output).with_context(|| format!("read {output:?}"))
}

struct BackupFiles {
    backup: PathBuf,
    phrase: PathBuf,
    wrong: PathBuf,
}

impl BackupFiles {
    fn in_dir(dir: &Path) -> Result<Self> {
        let phrase = |name: &str, contents: &str| -> Result<PathBuf> {
            let path = dir.join(name);
            fs::write(&path, contents)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
            Ok(path)
        };
        Ok(Self {
            backup: dir.join("all.backup"),
            phrase: phrase("phrase", "correct horse battery staple\n")?,
            wrong: phrase("wrong", "another horse altogether\n")?,
        })
    }
}

/// Creates ConfigMaps of 100 kB, and objects that are later changed or deleted.
fn create_objects(installation: &Installation, context: &str, dir: &Path) -> Result<()> {
    let value = dir.join("value");
    fs::write(&value, "x".repeat(100_000))?;
    for n in 0..OBJECTS {
        let file = format!("--from-file=v={}", path_arg(&value));
        installation.kubectl(context, &["create", "configmap", &format!("big-{n}"), &file])?;
    }
    installation.kubectl(context, &["create", "configmap", "changed", "--from-literal=v=before"])?;
    installation.kubectl(context, &["create", "namespace", "kept"])?;
    installation.kubectl(
        context,
        &[
            "-n",
            "kept",
            "create",
            "secret",
            "generic",
            "s",
            "--from-literal=v=secret",
        ],
    )?;
    Ok(())
}

fn damage(installation: &Installation, context: &str) -> Result<()> {
    let names: Vec<String> = (0..OBJECTS).map(|n| format!("big-{n}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    installation.kubectl(
        context,
        &[&["delete", "configmap", "--wait=false"], names.as_slice()].concat(),
    )?;
    let patch = r#"{"data":{"v":"after"}}"#;
    installation.kubectl(context, &["patch", "configmap", "changed", "-p", patch])?;
    installation.kubectl(context, &["delete", "-n", "kept", "secret", "s"])?;
    installation.kubectl(context, &["create", "configmap", "too-late", "--from-literal=v=1"])?;
    Ok(())
}

/// Checks that invalid restores fail with a reason and leave the tenant unchanged.
fn check_invalid_restores_rejected(installation: &Installation, context: &str, files: &BackupFiles) -> Result<()> {
    let flipped = files.backup.with_file_name("flipped");
    let mut bytes = fs::read(&files.backup)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    fs::write(&flipped, bytes)?;
    let (good, wrong) = (path_arg(&files.phrase), path_arg(&files.wrong));
    let cases = [
        (path_arg(&files.backup), "hurt", wrong, "passphrase is not the one"),
        (path_arg(&flipped), "hurt", good, "damaged"),
        (path_arg(&files.backup), "nope", good, "no tenant cluster"),
        (
            path_arg(&files.backup),
            "younger",
            good,
            "does not contain the key space",
        ),
    ];
    for (file, tenant, phrase, expected) in cases {
        let args = ["restore", file, "--tenant", tenant, "--passphrase-file", phrase];
        let error = installation
            .hanse(&args)
            .err()
            .with_context(|| format!("{args:?} was done"))?;
        let error = format!("{error:#}");
        ensure!(error.contains(expected), "{expected:?} is not in {error:?}");
    }
    installation
        .kubectl(context, &["get", "configmap", "too-late"])
        .map(|_| ())
}

/// Checks that kubectl sees the backed-up state through the API server that survived the restore.
fn check_restored(installation: &Installation, context: &str) -> Result<()> {
    let listed = installation.kubectl(context, &["get", "configmap", "-o", "name"])?;
    for n in 0..OBJECTS {
        ensure!(
            listed.lines().any(|line| line == format!("configmap/big-{n}")),
            "{listed}"
        );
    }
    ensure!(!listed.contains("too-late"), "{listed}");
    let value = installation.kubectl(context, &["get", "configmap", "changed", "-o", "jsonpath={.data.v}"])?;
    ensure!(value == "before", "{value:?}");
    let secret = installation.kubectl(
        context,
        &["-n", "kept", "get", "secret", "s", "-o", "jsonpath={.data.v}"],
    )?;
    ensure!(secret == "c2VjcmV0", "{secret:?}");
    let value = installation.kubectl(context, &["get", "configmap", "big-7", "-o", "jsonpath={.data.v}"])?;
    ensure!(value.len() == 100_000, "{} bytes", value.len());
    Ok(())
}

/// Checks that the audit log records the start and the end of the restore.
fn check_audited(installation: &Installation) -> Result<()> {
    let listed = hanse_json(installation, &["audit", "list", "--verb", "restore"])?.to_string();
    let (started, ended) = (listed.contains("RequestReceived"), listed.contains("ResponseComplete"));
    ensure!(started && ended && listed.contains("hurt"), "{listed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_tenant_is_restored_while_another_writes() -> Result<()> {
    let installation = Arc::new(Installation::up(33)?);
    let (damaged, healthy) = (
        installation.create_tenant("hurt", "us")?,
        installation.create_tenant("well", "eu")?,
    );
    let dir = tempfile::tempdir()?;
    let files = BackupFiles::in_dir(dir.path())?;
    create_objects(&installation, &damaged, dir.path())?;
    let (backup, phrase) = (path_arg(&files.backup), path_arg(&files.phrase));
    hanse_json(&installation, &["backup", backup, "--passphrase-file", phrase])?;
    damage(&installation, &damaged)?;
    installation.hanse(&["create", "younger", "--region", "eu"])?;
    check_invalid_restores_rejected(&installation, &damaged, &files)?;
    let client = installation.client(&healthy).await?;
    let mut writes = tenant_writes(&client, "w");
    writes.wait_for_acks(ACKS_PER_PHASE).await?;
    let shared = Arc::clone(&installation);
    let args = ["restore", backup, "--tenant", "hurt", "--passphrase-file", phrase].map(str::to_owned);
    let restored = tokio::task::spawn_blocking(move || hanse_json(&shared, &args.each_ref().map(String::as_str)));
    let restored = restored.await??;
    println!("restored: {restored}");
    ensure!(restored["keys"].as_u64() > Some(20), "{restored}");
    let elapsed = installation.wait_until("the tenant shows what was restored", RESTORE_TIMEOUT, || {
        check_restored(&installation, &damaged)
    })?;
    println!("kubectl sees it after {elapsed:.1?}");
    let after = ["create", "configmap", "after", "--from-literal=v=1"];
    installation.wait_until("the restored tenant takes writes", RESTORE_TIMEOUT, || {
        installation.kubectl(&damaged, &after).map(|_| ())
    })?;
    check_restored(&installation, &damaged).context("check that the restored data is still intact")?;
    writes.wait_for_acks(ACKS_PER_PHASE).await?;
    let acknowledged = writes.stop().await?;
    check_no_lost_writes(
        "the other tenant's writes",
        &acknowledged,
        &config_map_names(&client).await?,
    )?;
    installation.wait_until("the restore is in the audit log", RESTORE_TIMEOUT, || {
        check_audited(&installation)
    })?;
    Arc::into_inner(installation)
        .context("the installation is still in use")?
        .finish()
}
