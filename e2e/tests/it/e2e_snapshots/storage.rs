//! Storage and scheduled backups with a real S3 server, and with several servers.

use super::scheduled_backups::{configure, lose_and_restore, restart, schedule, shell, wait_for, wait_for_finding};
use crate::storage::conformance::{self, assert_fails, content, for_project};
use anyhow::{Result, ensure};
use hanse_e2e::loopback_machines::Machines;
use hanse_e2e::s3::S3Server;
use hanse_storage::Credentials;
use hanse_testkit::blocking::eventually;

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
fn wrong_credentials_are_reported_and_a_lost_installation_is_restored_from_s3() -> Result<()> {
    let s3 = S3Server::start();
    let mut machines = Machines::new()?;
    machines.start_server("s1", &machines.init(1))?;
    machines.login(1)?;
    machines.run("project create kept")?;
    let file = machines.path("s1/storage.env");
    let storage = format!("url = '{}'\ncredentials_file = '{}'", s3.url("prod"), file.display());
    configure(&machines, &storage)?;
    shell(
        &machines,
        &format!("echo '{}x' > s1/storage.env", S3Server::credentials().trim()),
    )?;
    restart(&mut machines)?;
    schedule(&machines)?;
    wait_for(&machines, "AccessDenied", None)?;
    wait_for_finding(&machines, "check the credentials")?;
    let metrics = format!(
        "curl -fsS --cacert s1/ca.pem -H \"Authorization: Bearer $(cat s1/admin.key)\" {}/metrics",
        machines.url(1)
    );
    eventually("the metric", || {
        shell(&machines, &format!("{metrics} | grep -x 'hanse_backup_failing 1'"))
    })?;
    ensure!(!std::fs::read_to_string(machines.path("s1.log"))?.contains(S3Server::SECRET_KEY));

    std::fs::write(file, S3Server::credentials())?;
    restart(&mut machines)?;
    wait_for(&machines, "Completed", None)?;
    eventually("the metric", || {
        shell(&machines, &format!("{metrics} | grep -x 'hanse_backup_failing 0'"))
    })?;
    lose_and_restore(&mut machines)
}

#[test]
fn next_leader_continues_a_failed_backup_and_an_unshared_directory_is_reported() -> Result<()> {
    let mut machines = Machines::new()?;
    machines.run(&machines.init(1))?;
    configure(&machines, &format!("url = '{}'", machines.path("storage").display()))?;
    // A file in the place of the folder makes backups fail.
    shell(&machines, "mkdir storage; touch storage/backups")?;
    machines.start_server("s1", &machines.init(1))?;
    machines.login(1)?;
    for n in [2, 3] {
        machines.run(&format!("server token create --region r{n} > token"))?;
        machines.start_server(&format!("s{n}"), &machines.join(n, 1))?;
        machines.wait_for_online("server", n.into())?;
    }
    machines.login(2)?;
    schedule(&machines)?;
    wait_for(&machines, "InvalidStorage", None)?;
    machines.kill("s1")?;
    shell(&machines, "rm storage/backups")?;
    wait_for(&machines, "Completed", None)?;

    shell(&machines, "mv storage unmounted")?;
    machines.spawn("s1", "server --config s1/server.toml")?;
    wait_for_finding(&machines, "the directory is not shared")
}
