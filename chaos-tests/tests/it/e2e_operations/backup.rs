//! Takes a backup while clients write, and then destroys all servers. The restored installation must contain every
//! write that was acknowledged before the backup began, including tenant data. Corrupt backup files must be rejected.

use anyhow::{Context as _, Result, bail, ensure};
use hanse_chaos_tests::Installation;
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, tenant_writes};
use serde_json::Value;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
/// Number of acknowledgements to wait for in each phase.
const ACKS_PER_PHASE: usize = 20;
/// Timeout for tenants to recover after a restore on a slow machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

/// Converts a path to a command-line argument.
fn path_arg(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}

struct BackupFiles {
    plain: PathBuf,
    encrypted: PathBuf,
    passphrase: PathBuf,
}

impl BackupFiles {
    fn in_dir(dir: &Path) -> Result<Self> {
        let passphrase = dir.join("phrase");
        fs::write(&passphrase, "correct horse battery staple\n")?;
        fs::set_permissions(&passphrase, fs::Permissions::from_mode(0o600))?;
        Ok(Self {
            plain: dir.join("plain.backup"),
            encrypted: dir.join("encrypted.backup"),
            passphrase,
        })
    }
}

fn hanse_json(installation: &Installation, args: &[&str]) -> Result<Value> {
    let output = installation.hanse(&[args, &["-o", "json"]].concat())?;
    serde_json::from_str(&output).with_context(|| format!("read {output:?}"))
}

/// Checks that `hanse restore` fails with `expected` and leaves nothing in the data directory.
fn check_restore_rejected(
    installation: &Installation,
    file: &Path,
    passphrase: Option<&Path>,
    expected: &str,
) -> Result<()> {
    let config = installation.region_dir("eu").join("server.toml");
    let mut args = vec!["restore", path_arg(file), "--config", path_arg(&config)];
    if let Some(passphrase) = passphrase {
        args.extend(["--passphrase-file", path_arg(passphrase)]);
    }
    let error = match installation.hanse(&args) {
        Ok(message) => bail!("{} was restored: {message}", file.display()),
        Err(error) => format!("{error:#}"),
    };
    ensure!(error.contains(expected), "{expected:?} is not in {error:?}");
    let leftovers: Vec<_> =
        fs::read_dir(installation.region_dir("eu").join("server"))?.collect::<std::io::Result<_>>()?;
    let leftovers: Vec<_> = leftovers
        .iter()
        .map(|e| e.file_name())
        .filter(|name| name != "lock")
        .collect();
    ensure!(leftovers.is_empty(), "the refused restore left {leftovers:?}");
    Ok(())
}

/// Writes a copy of `file` with `change` applied.
fn modified_copy(file: &Path, name: &str, change: impl FnOnce(&mut Vec<u8>)) -> Result<PathBuf> {
    let mut bytes = fs::read(file)?;
    change(&mut bytes);
    let path = file.with_file_name(name);
    fs::write(&path, bytes)?;
    Ok(path)
}

fn check_corrupt_backups_rejected(installation: &Installation, files: &BackupFiles) -> Result<()> {
    let flip = |bytes: &mut Vec<u8>| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 4;
    };
    let cut = |bytes: &mut Vec<u8>| bytes.truncate(bytes.len() * 2 / 3);
    check_restore_rejected(
        installation,
        &modified_copy(&files.plain, "flipped", flip)?,
        None,
        "damaged",
    )?;
    check_restore_rejected(
        installation,
        &modified_copy(&files.plain, "cut", cut)?,
        None,
        "truncated",
    )?;
    let passphrase = Some(files.passphrase.as_path());
    check_restore_rejected(
        installation,
        &modified_copy(&files.encrypted, "flipped-encrypted", flip)?,
        passphrase,
        "damaged",
    )?;
    check_restore_rejected(
        installation,
        &modified_copy(&files.encrypted, "cut-encrypted", cut)?,
        passphrase,
        "truncated",
    )?;
    let wrong = files.passphrase.with_file_name("wrong");
    fs::write(&wrong, "another horse altogether\n")?;
    fs::set_permissions(&wrong, fs::Permissions::from_mode(0o600))?;
    check_restore_rejected(
        installation,
        &files.encrypted,
        Some(&wrong),
        "passphrase is not the one",
    )
}

/// Destroys all servers and their data while agents and tenants keep running, and restores the backup on each server.
fn lose_and_restore(installation: &Installation, files: &BackupFiles, expected: &Value) -> Result<()> {
    for region in REGIONS {
        installation.process("server", region)?.kill()?;
        fs::remove_dir_all(installation.region_dir(region).join("server"))?;
        fs::create_dir(installation.region_dir(region).join("server"))?;
    }
    check_corrupt_backups_rejected(installation, files)?;
    for region in REGIONS {
        let config = installation.region_dir(region).join("server.toml");
        let args = ["restore", path_arg(&files.encrypted), "--config", path_arg(&config)];
        let passphrase = ["--passphrase-file", path_arg(&files.passphrase)];
        let restored = hanse_json(installation, &[args.as_slice(), &passphrase].concat())?;
        ensure!(
            restored["hash"] == expected["hash"],
            "the restored hash differs: got {restored}, expected {expected}"
        );
    }
    let config = installation.region_dir("eu").join("server.toml");
    let again = installation.hanse(&["restore", path_arg(&files.plain), "--config", path_arg(&config)]);
    let error = again.err().context("a restore overwrote a non-empty data directory")?;
    ensure!(format!("{error:#}").contains("holds data"), "{error:#}");
    installation.ensure_up().map(|_| ())
}

/// Checks that a tenant backup contains only that tenant, and that errors for a missing tenant or directory include the
/// remedy.
fn check_tenant_backup(installation: &Installation, dir: &Path) -> Result<()> {
    let part = hanse_json(
        installation,
        &["backup", path_arg(&dir.join("work")), "--tenant", "work"],
    )?;
    let spaces = part["spaces"].as_array().context("the output has no `spaces` array")?;
    ensure!(spaces.len() == 1 && spaces[0]["tenant"] == "default/work", "{part}");
    let refusals = [
        (dir.join("none"), "nope", "the tenant clusters are: work"),
        (dir.join("no/such/folder"), "work", "create the directory first"),
    ];
    for (file, tenant, expected) in refusals {
        let error = installation
            .hanse(&["backup", path_arg(&file), "--tenant", tenant])
            .err();
        let error = format!("{:#}", error.context("the backup succeeded unexpectedly")?);
        ensure!(error.contains(expected), "{expected:?} is not in {error:?}");
    }
    Ok(())
}

/// Checks that a non-administrator cannot take a backup and is left with no file.
fn check_admin_only(installation: &Installation, dir: &Path) -> Result<()> {
    installation.hanse(&["user", "create", "ann"])?;
    installation.hanse(&[
        "members",
        "add",
        "--user",
        "ann",
        "--role",
        "admin",
        "--project",
        "default",
    ])?;
    let created = hanse_json(installation, &["key", "create", "laptop", "--user", "ann"])?;
    let key = created
        .pointer("/spec/key")
        .and_then(Value::as_str)
        .context("no access key was returned")?;
    let file = dir.join("ann.backup");
    let key_file = dir.join("ann.key");
    fs::write(&key_file, key)?;
    let mut command = installation.hanse_command();
    command.env("HANSE_CONFIG", dir.join("ann-login.toml"));
    let ca = installation.home().join("pki/ca.pem");
    let url = installation.url();
    let args = [
        "login",
        &url,
        "--ca-file",
        path_arg(&ca),
        "--access-key-file",
        path_arg(&key_file),
    ];
    ensure!(command.args(args).output()?.status.success(), "ann cannot log in");
    let mut command = installation.hanse_command();
    command.env("HANSE_CONFIG", dir.join("ann-login.toml"));
    let output = command.args(["backup", path_arg(&file)]).output()?;
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(
        output.status.code() == Some(4) && message.contains("cannot get path"),
        "{message}"
    );
    let leftovers = fs::read_dir(dir)?
        .flatten()
        .filter(|e| e.file_name().to_string_lossy().contains("ann.backup"));
    ensure!(leftovers.count() == 0, "a refused backup left a file");
    Ok(())
}

/// Lists the tenant's ConfigMaps once they include `wanted` and exclude `unwanted`. The API server survived the loss
/// and must not keep serving its cached state.
async fn list_restored(
    installation: &Installation,
    context: &str,
    wanted: &str,
    unwanted: &str,
) -> Result<Vec<String>> {
    let client = installation.client(context).await?;
    let started = Instant::now();
    loop {
        let reason = match config_map_names(&client).await {
            Ok(names) => {
                let has = |name: &str| names.iter().any(|n| n == name);
                if has(wanted) && !has(unwanted) {
                    println!("the tenant shows the restored state after {:.1?}", started.elapsed());
                    return Ok(names);
                }
                format!("{wanted}: {}, {unwanted}: {}", has(wanted), has(unwanted))
            }
            Err(error) => error.to_string(),
        };
        ensure!(
            started.elapsed() < RECOVERY_TIMEOUT,
            "the tenant does not match the restored backup: {reason}"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Verifies the audit log, starting from the checkpoint `known` if it is given. Returns the new checkpoint.
async fn verify_audit_log(installation: &Installation, known: Option<&str>) -> Result<String> {
    let mut args = vec!["audit", "verify"];
    args.extend(known.iter().flat_map(|known| ["--checkpoint", known]));
    let checked = hanse_json(installation, &args)?;
    let (last, hash) = (checked["last"].as_u64(), checked["hash"].as_str());
    let checkpoint = format!(
        "{}:{}",
        last.context("the output has no `last`")?,
        hash.context("the output has no `hash`")?
    );
    ensure!(last > Some(0), "nothing was audited: {checked}");
    let started = Instant::now();
    loop {
        // Denials are recorded after the response is sent.
        let denied = hanse_json(installation, &["audit", "list", "--user", "ann", "--denied"])?;
        if denied.to_string().contains("/backup") {
            return Ok(checkpoint);
        }
        ensure!(
            started.elapsed() < RECOVERY_TIMEOUT,
            "ann's denied backup is not in the audit log: {denied}"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Checks that an export verifies offline, and fails to verify after it is modified.
fn check_audit_export(installation: &Installation, dir: &Path) -> Result<()> {
    let file = dir.join("audit.jsonl");
    installation.hanse(&["audit", "export", path_arg(&file)])?;
    let checked = hanse_json(installation, &["audit", "verify", "--file", path_arg(&file)])?;
    ensure!(checked["verified"] == true, "{checked}");
    let forged = fs::read_to_string(&file)?.replacen("\"create\"", "\"delete\"", 1);
    fs::write(&file, forged)?;
    let error = installation
        .hanse(&["audit", "verify", "--file", path_arg(&file)])
        .err();
    let error = format!("{:#}", error.context("a forged export passed verification")?);
    ensure!(error.contains("audit log verification failed"), "{error}");
    Ok(())
}

/// Checks that `audit follow` shows events that occur after it starts.
fn check_audit_follow(installation: &Installation) -> Result<()> {
    let args = [
        "audit",
        "follow",
        "--resource",
        "users",
        "--verb",
        "create",
        "-o",
        "json",
    ];
    let mut follow = installation.hanse_command().args(args).stdout(Stdio::piped()).spawn()?;
    let (sender, seen) = std::sync::mpsc::channel();
    let out = follow.stdout.take().context("capture the child's stdout")?;
    let reader = std::thread::spawn(move || {
        let mut line = String::new();
        let read = BufReader::new(out).read_line(&mut line).map(|_| line);
        sender.send(read).is_ok()
    });
    let started = Instant::now();
    let mut created = 0;
    let line = loop {
        installation.hanse(&["user", "create", &format!("u{created}")])?;
        created += 1;
        match seen.recv_timeout(Duration::from_millis(500)) {
            Ok(line) => break line?,
            Err(_) if started.elapsed() < RECOVERY_TIMEOUT => {}
            Err(error) => bail!("{created} users were created, but `audit follow` showed none: {error}"),
        }
    };
    follow.kill()?;
    follow.wait()?;
    ensure!(reader.join().is_ok(), "the reader thread panicked");
    let event: Value = serde_json::from_str(&line).with_context(|| format!("read {line:?}"))?;
    let name = event.pointer("/status/objectRef/name").and_then(Value::as_str);
    ensure!(name.is_some_and(|name| name.starts_with('u')), "{event}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_installation_is_restored_from_a_backup_taken_under_load() -> Result<()> {
    let installation = Arc::new(Installation::up(32)?);
    installation.disable_failover()?;
    let context = installation.create_tenant("work", "us")?;
    let dir = tempfile::tempdir()?;
    let files = BackupFiles::in_dir(dir.path())?;
    check_admin_only(&installation, dir.path())?;
    let known = verify_audit_log(&installation, None).await?;
    let mut writes = tenant_writes(&installation.client(&context).await?, "w");
    writes.wait_for_acks(ACKS_PER_PHASE).await?;
    let before = writes.acknowledged();
    let shared = Arc::clone(&installation);
    let (encrypted, passphrase) = (files.encrypted.clone(), files.passphrase.clone());
    let backup = tokio::task::spawn_blocking(move || {
        hanse_json(
            &shared,
            &[
                "backup",
                path_arg(&encrypted),
                "--passphrase-file",
                path_arg(&passphrase),
            ],
        )
    });
    let backup = backup.await??;
    writes.wait_for_acks(ACKS_PER_PHASE).await?;
    let all = writes.stop().await?;
    installation.hanse(&["backup", path_arg(&files.plain)])?;
    let again = installation.hanse(&["backup", path_arg(&files.plain)]);
    ensure!(again.is_err(), "a backup overwrote an existing file");
    check_tenant_backup(&installation, dir.path())?;
    lose_and_restore(&installation, &files, &backup)?;
    let (first, last) = (
        before.first().context("no write was recorded")?,
        all.last().context("no write was recorded")?,
    );
    let found = list_restored(&installation, &context, first, last).await?;
    check_no_lost_writes("writes acknowledged before the backup", &before, &found)?;
    verify_audit_log(&installation, Some(&known)).await?;
    installation.hanse(&["user", "create", "bert"])?;
    ensure!(
        verify_audit_log(&installation, Some(&known)).await? != known,
        "the restored audit log did not grow"
    );
    check_audit_export(&installation, dir.path())?;
    check_audit_follow(&installation)?;
    let mut more = tenant_writes(&installation.client(&context).await?, "after");
    more.wait_for_acks(ACKS_PER_PHASE)
        .await
        .context("write to the restored installation")?;
    more.stop().await?;
    Arc::into_inner(installation)
        .context("the installation is still in use")?
        .finish()
}
