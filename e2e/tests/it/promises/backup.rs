//! Takes a backup while clients write, and then destroys all servers. The restored installation must contain every
//! write that was acknowledged before the backup began, including tenant data. Corrupt backup files must be rejected.

use crate::e2e_recovery::restore_intents::lose_servers;
use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, tenant_writes};
use hanse_e2e::{Background, Installation, ensure_fails, wait_for_text};
use hanse_testkit::blocking::eventually;
use hanse_testkit::repo_path;
use serde_json::Value;
use std::fs;

/// Number of acknowledgements to wait for in each phase.
const ACKS_PER_PHASE: usize = 20;

/// Returns the command that restores the installation in us, from the backup file in `args`.
fn restore(args: &str) -> String {
    Installation::restore_line(&format!("--dir h/regions/us --backup-file {args}"))
}

/// Checks that every command refuses the data directory and the backup of an older build, and changes neither.
fn check_older_format_refused(installation: &Installation) -> Result<()> {
    let fixture = repo_path("e2e/fixtures/older-format");
    installation.run(&format!("cp -r {fixture:?} older; gunzip older/all.backup.gz"))?;
    let data = installation.scratch_path("older/data");
    installation.run(&format!(
        "sed 's|^data_dir = .*|data_dir = {data:?}|' h/regions/eu/server.toml > h/regions/eu/older.toml"
    ))?;
    let files = || installation.run("find older -printf '%p %T@\\n' -type f -exec sha256sum {} + | sort");
    let before = files()?;

    for command in [
        "server --config h/regions/eu/older.toml",
        "server recover --config h/regions/eu/older.toml",
        "store --data-dir older/data",
        &restore("older/all.backup"),
    ] {
        ensure_fails(
            installation.run(&format!("timeout 60 hanse {command}")),
            "an older build",
        )?;
        ensure!(files()? == before, "`hanse {command}` changed the older data");
    }
    Ok(())
}

/// Checks that `hanse server restore` rejects damaged files and a wrong passphrase, and leaves no data behind.
fn check_corrupt_backups_rejected(installation: &Installation) -> Result<()> {
    let check_rejected = |args: &str, expected: &str| {
        ensure_fails(installation.hanse(&restore(args)), expected)?;
        for entry in fs::read_dir(installation.region_dir("us").join("data"))? {
            let name = entry?.file_name();
            ensure!(name == "lock", "the rejected restore left {name:?}");
        }
        Ok(())
    };
    for (file, args) in [
        ("plain.backup", "bad"),
        ("encrypted.backup", "bad --backup-passphrase-file phrase"),
    ] {
        let intact = fs::read(installation.scratch_path(file))?;
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 4;
        for (bytes, expected) in [
            (&flipped[..], "damaged"),
            (&intact[..intact.len() * 2 / 3], "truncated"),
        ] {
            fs::write(installation.scratch_path("bad"), bytes)?;
            check_rejected(args, expected)?;
        }
    }
    installation.write("wrong", "another horse altogether\n")?;
    let wrong = "encrypted.backup --backup-passphrase-file wrong";
    check_rejected(wrong, "passphrase is not the one")
}

/// Destroys all servers while agents and tenants keep running, and restores the backup on one.
fn lose_and_restore(installation: &Installation) -> Result<()> {
    lose_servers(installation, "us")?;
    check_corrupt_backups_rejected(installation)?;
    check_older_format_refused(installation)?;

    installation.hanse(&restore("encrypted.backup --backup-passphrase-file phrase"))?;
    ensure_fails(
        installation.hanse(&restore("plain.backup")),
        "has the files of a server",
    )?;
    installation.hanse("start us").map(drop)
}

/// Checks that a tenant backup contains only that tenant, and that errors for a missing tenant or directory include the
/// remedy.
fn check_tenant_backup(installation: &Installation) -> Result<()> {
    let part = installation.json("backup create work --tenant work --no-encrypt")?;
    let spaces = part["spaces"].as_array().context("the output has no `spaces` array")?;
    ensure!(spaces.len() == 1 && spaces[0]["tenant"] == "default/work", "{part}");
    for (line, expected) in [
        ("backup create unasked", "--no-encrypt"),
        ("backup create none --tenant nope", "the tenant clusters are: work"),
        (
            "backup create no/such/folder --tenant work",
            "create the directory first",
        ),
    ] {
        ensure_fails(installation.hanse(line), expected)?;
    }
    Ok(())
}

/// Checks that a project's administrator cannot take a backup and is left with no file.
fn check_admin_only(installation: &Installation) -> Result<()> {
    let ann = installation.add_user("ann", "admin")?;
    let error = ensure_fails(ann.hanse("backup create ann.backup --no-encrypt"), "cannot get path")?;
    ensure!(error.starts_with("exit status: 4"), "{error}");
    ensure!(!ann.run("ls -A")?.contains("ann.backup"), "a file was left");
    Ok(())
}

/// Verifies the audit log with `flags`, and returns the flag for its new checkpoint.
fn verify_audit_log(installation: &Installation, flags: &str) -> Result<String> {
    let checked = installation.json(&format!("audit verify {flags}"))?;
    ensure!(checked["last"].as_u64() > Some(0), "nothing was audited: {checked}");
    let hash = checked["hash"].as_str().context("the output has no `hash`")?;
    // Denials are recorded after the response is sent.
    wait_for_text("/backup", || {
        installation.hanse("audit list --user ann --denied -o json")
    })?;
    Ok(format!("--checkpoint {}:{hash}", checked["last"]))
}

/// Checks that an export verifies offline, and fails to verify after it is modified.
fn check_audit_export(installation: &Installation) -> Result<()> {
    let verify = "audit verify --file audit.jsonl";
    installation.hanse("audit export audit.jsonl")?;
    ensure!(installation.json(verify)?["verified"] == true);
    let export = fs::read_to_string(installation.scratch_path("audit.jsonl"))?;
    installation.write("audit.jsonl", export.replacen("\"create\"", "\"delete\"", 1))?;
    ensure_fails(installation.hanse(verify), "audit log verification failed").map(drop)
}

/// Checks that `audit follow` shows events that occur after it starts.
fn check_audit_follow(installation: &Installation) -> Result<()> {
    let mut follow = installation.hanse_command();
    let output = installation.scratch_path("followed");
    follow.args("audit follow --resource users --verb create -o json".split(' '));
    let _follow = Background(follow.stdout(fs::File::create(&output)?).spawn()?);
    let mut created = 0;
    let event: Value = eventually("an event from `audit follow`", || {
        created += 1;
        installation.hanse(&format!("user create u{created}"))?;
        let text = fs::read_to_string(&output)?;
        serde_json::from_str(text.lines().next().unwrap_or_default()).context(text)
    })?;
    let name = event["status"]["objectRef"]["name"].as_str();
    ensure!(name.is_some_and(|name| name.starts_with('u')), "{event}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_installation_is_restored_from_a_backup_taken_under_load() -> Result<()> {
    let installation = Installation::up()?;
    installation.disable_failover()?;
    let context = installation.create_tenant("work", "us")?;
    installation.write("phrase", "correct horse battery staple\n")?;
    check_admin_only(&installation)?;
    let known = verify_audit_log(&installation, "")?;
    let mut writes = tenant_writes(&installation.client(&context).await?, "w");
    writes.wait_for_acks(ACKS_PER_PHASE).await?;
    let before = writes.acknowledged();
    // The writes continue on the worker threads.
    installation.hanse("backup create encrypted.backup --passphrase-file phrase")?;
    writes.wait_for_acks(ACKS_PER_PHASE).await?;
    let last = writes.stop().await?.pop().context("no write was recorded")?;
    installation.hanse("backup create plain.backup --no-encrypt")?;
    ensure!(
        installation.hanse("backup create plain.backup --no-encrypt").is_err(),
        "a backup overwrote an existing file"
    );
    check_tenant_backup(&installation)?;

    lose_and_restore(&installation)?;
    // The API server survived the loss, and must not keep serving its cached state.
    let client = installation.client(&context).await?;
    let found = hanse_testkit::eventually("the restored state in the tenant", async || {
        let names = config_map_names(&client).await?;
        ensure!(names.contains(&before[0]) && !names.contains(&last), "{names:?}");
        Ok(names)
    });
    check_no_lost_writes("writes acknowledged before the backup", &before, &found.await?)?;
    verify_audit_log(&installation, &known)?;
    installation.hanse("user create bert")?;
    ensure!(
        verify_audit_log(&installation, &known)? != known,
        "the restored audit log did not grow"
    );
    check_audit_export(&installation)?;
    check_audit_follow(&installation)?;
    let mut more = tenant_writes(&client, "after");
    more.wait_for_acks(ACKS_PER_PHASE).await?;
    more.stop().await?;
    installation.finish()
}
