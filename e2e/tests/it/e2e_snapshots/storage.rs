//! Storage and scheduled backups with a real S3 server, and with several servers.

use super::scheduled_backups::{check_download, lose_and_restore, schedule, shell, wait_for};
use crate::e2e_recovery::restore_intents::{wait_for_restored_data, write};
use crate::storage::conformance::{self, assert_fails, content, for_project};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::loopback_machines::Machines;
use hanse_e2e::s3::S3Server;
use hanse_e2e::{Installation, REGIONS, wait_for_text};
use hanse_storage::Credentials;
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};
use std::fs;

#[tokio::test(flavor = "multi_thread")]
async fn s3_conforms_and_its_failures_are_explained() -> Result<()> {
    let s3 = S3Server::start();
    let keys = S3Server::credentials();
    let url = s3.url("");
    let allowed = Some(s3.address());
    conformance::run(&s3.url("a/prefix"), &Credentials::parse(&keys)?).await?;
    eventually("the end of all uploads", || {
        let uploads = s3.request("GET", "?uploads=")?;
        ensure!(!uploads.contains("<Upload>"), "an upload was not aborted: {uploads}");
        Ok(())
    })?;

    let storage = for_project(&url, &keys, allowed)?;
    let file = storage.put("file", content(2 << 20)).await?;
    for wrong in [S3Server::ACCESS_KEY, S3Server::SECRET_KEY] {
        let denied = for_project(&url, &keys.replace(wrong, "wrong"), allowed)?;
        assert_fails(denied.put("other", content(1)).await, "check the credentials");
        assert_fails(denied.verify(&file).await, "check the credentials");
        assert_fails(denied.delete(&file).await, "check the credentials");
    }
    let absent = for_project(&url.replace("hanse", "absent"), &keys, allowed)?;
    assert_fails(absent.verify(&file).await, "bucket does not exist");

    let rejected = hanse_testkit::eventually("a full bucket", async || {
        s3.enforce_quota().unwrap();
        Some(storage.put("other", content(1)).await).filter(Result::is_err)
    });
    assert_fails(rejected.await?, "quota");
    storage.verify(&file).await?;

    drop(s3);
    assert_fails(
        storage.verify(&file).await,
        "cannot reach the storage: connection refused",
    );
    Ok(())
}

#[test]
fn wrong_credentials_are_refused_and_a_lost_installation_is_restored_from_s3() -> Result<()> {
    let s3 = S3Server::start();
    let mut machines = Machines::new()?;
    machines.start_server("s1", &machines.init(1))?;
    machines.login(1)?;
    schedule(&machines)?;
    let built_in = wait_for(&machines, "Completed", None)?;
    machines.run("project create kept")?;

    let keys = S3Server::credentials();
    let keys = keys.trim();
    shell(
        &machines,
        &format!("echo '{keys}' > good.env; echo '{keys}x' > bad.env"),
    )?;
    let url = s3.url("prod");
    let set = |url: &str, file: &str| format!("storage set '{url}' --credentials-file {file}");
    machines.fails(&set(&url, "bad.env"), "check the credentials")?;
    machines.run(&set(&url, "good.env"))?;

    // A backup follows at once, and the earlier one stays.
    let status = wait_for(&machines, "Completed", Some(&built_in))?;
    ensure!(status["location"]["url"] == url.as_str(), "{status}");
    assert_eq!(status["backups"][0], built_in["backups"][0]);

    machines.fails(&set(&s3.url("other"), "good.env"), "lacks 2 file(s)")?;
    machines.fails("storage reset", "--force")?;
    ensure!(!machines.run("storage get -o json")?.contains(S3Server::SECRET_KEY));
    shell(
        &machines,
        &format!("if grep -rq '{}' s1 s1.log; then exit 1; fi", S3Server::SECRET_KEY),
    )?;

    let delete = |status: &Value| {
        let name = status["latest"]["name"].as_str().unwrap_or_default();
        format!("backup delete {name}")
    };
    machines.fails(&delete(&built_in), "--yes")?;
    machines.run(&format!("{} --yes", delete(&built_in)))?;
    machines.fails(&format!("{} --yes", delete(&status)), "would remain")?;
    let remaining = wait_for(&machines, "Completed", None)?;
    assert_eq!(remaining["backups"], json!([status["latest"]]));

    check_download(&machines, &format!("--storage '{url}' --credentials-file good.env"))?;
    // The kit names the bucket, and has its credentials.
    lose_and_restore(&mut machines, "")
}

#[test]
fn next_leader_continues_a_failed_backup_in_a_shared_directory() -> Result<()> {
    let mut machines = Machines::new()?;
    machines.start_server("s1", &machines.init(1))?;
    machines.login(1)?;
    for n in [2, 3] {
        machines.run(&format!("server token create --region r{n} > token"))?;
        machines.start_server(&format!("s{n}"), &machines.join(n, 1))?;
        machines.wait_for_online("server", n.into())?;
    }
    machines.login(2)?;

    // The backup from before the others joined reaches them too.
    eventually("three copies", || {
        let status = wait_for(&machines, "Completed", None)?;
        let servers = status["location"]["servers"].as_object();
        ensure!(servers.is_some_and(|servers| servers.len() == 3), "{status}");
        Ok(())
    })?;

    // The other servers could use this path.
    let in_data_dir = machines.path("s1/data/shared").display().to_string();
    machines.fails(&format!("storage set {in_data_dir}"), "outside data_dir")?;

    // A file in the place of the folder makes backups fail.
    shell(&machines, "mkdir storage; touch storage/backups")?;
    machines.run(&format!("storage set {}", machines.path("storage").display()))?;
    wait_for(&machines, "InvalidStorage", None)?;
    let doctor = || machines.command("", "doctor -o json").run_failing();
    wait_for_text("cannot use the storage directory", doctor)?;
    let metrics = format!(
        "curl -fsS --cacert s1/ca.pem -H \"Authorization: Bearer $(cat s1/admin.key)\" {}/metrics",
        machines.url(2)
    );
    eventually("the metric", || {
        shell(&machines, &format!("{metrics} | grep -x 'hanse_backup_failing 1'"))
    })?;

    machines.kill("s1")?;
    shell(&machines, "rm storage/backups")?;
    let status = wait_for(&machines, "Completed", None)?;
    ensure!(status["location"]["url"].is_string(), "{status}");
    Ok(())
}

#[test]
fn snapshot_is_restored_after_a_server_with_a_copy_is_destroyed() -> Result<()> {
    const WORK: &str = "hanse_work_default";
    let site = Installation::up()?;
    site.create_tenant("work", "eu")?;
    write(&site, WORK, "backed-up")?;
    let snapshot = site.json("snapshot create work first")?;
    write(&site, WORK, "lost")?;

    let path = snapshot["status"]["file"]["path"].as_str().context("no file")?;
    let mut copies = Vec::new();
    for region in REGIONS {
        if let Ok(metadata) = fs::metadata(site.region_dir(region).join("server/storage").join(path)) {
            copies.push((metadata.modified()?, region));
        }
    }
    ensure!(copies.len() == 2, "{copies:?}");

    // The server that took the snapshot has the older copy.
    let (_, lost) = copies.into_iter().min().context("no copy")?;
    site.process("server", lost)?.kill()?;
    fs::remove_dir_all(site.region_dir(lost).join("server"))?;

    eventually("the restore", || site.hanse("snapshot restore work first --yes"))?;
    wait_for_restored_data(&site, WORK)?;
    site.finish()
}
