//! Tests `hanse server join` and `remove` with real processes. One server grows to three and shrinks back to one while
//! a client writes through the API, without a failed request. New servers enrol with one-time tokens.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::joining_server::{JoiningServer, join_under_load, servers, wait_for_voters};
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{management_writes, project_names};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use hanse_testkit::blocking::eventually;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

/// Number of acknowledgements between two changes.
const ACKS_PER_PHASE: usize = 20;

/// Retries `request` until it fails with all of `expected`. On a busy machine, it may first fail for another reason.
fn wait_for_rejection(expected: &[&str], request: impl Fn() -> Result<String>) -> Result<()> {
    eventually(&format!("a rejection with {expected:?}"), || {
        let error = ensure_fails(request(), expected[0])?;
        ensure!(expected.iter().all(|text| error.contains(text)), "{error}");
        Ok(())
    })
}

/// Checks that a token works only once and only for servers, and that a rejected join leaves nothing behind.
fn check_token_rules(installation: &Installation, used: &JoiningServer) -> Result<()> {
    let thief = JoiningServer::new(installation, "th-1", 9, "thief");
    let used_token = used.dir.with_extension("token");
    wait_for_rejection(&["used by another key"], || thief.join(installation, &used_token))?;
    let other_token = thief.dir.with_extension("token");
    let body = installation.write("body.json", "{}")?;
    let path = "/apis/management.loft.sh/v1/clusters/eu/enrolmenttoken";
    let created = installation.management(&["create", "--raw", path, "-f", &body])?;
    let created: Value = serde_json::from_str(&created)?;
    fs::write(
        &other_token,
        created["status"]["token"]
            .as_str()
            .context("the response has no token")?,
    )?;
    fs::set_permissions(&other_token, fs::Permissions::from_mode(0o600))?;
    wait_for_rejection(&["not valid, or not for a server"], || {
        thief.join(installation, &other_token)
    })?;
    fs::write(
        &other_token,
        fs::read_to_string(&used_token)?.replace("het1.", "het1.x"),
    )?;
    wait_for_rejection(&["not valid, or not for a server"], || {
        thief.join(installation, &other_token)
    })?;
    ensure!(
        !thief.dir.join("server.toml").exists(),
        "a rejected server wrote a configuration file"
    );
    eventually("no entry of the thief", || {
        let names: Vec<_> = servers(installation)?
            .iter()
            .map(|s| s["metadata"]["name"].clone())
            .collect();
        ensure!(!names.contains(&Value::from("th-1")), "{names:?}");
        Ok(())
    })
}

/// Moves a server's Raft port to another address, as an administrator would.
fn relocate(installation: &Installation, server: &mut JoiningServer, raft: &str) -> Result<()> {
    server.stop()?;
    let args = ["server", "update", &server.name, "--peer-address", raft];
    eventually("the move", || installation.hanse(&args))?;
    let file = server.dir.join("server.toml");
    let old = format!("{}:8444", server.host);
    fs::write(&file, fs::read_to_string(&file)?.replace(&old, raft))?;
    server.start(installation)?;
    eventually("the new address", || {
        let all = servers(installation)?;
        let addresses: Vec<&Value> = all.iter().map(|server| &server["status"]["address"]).collect();
        ensure!(addresses.contains(&&Value::from(raft)), "{addresses:?}");
        Ok(())
    })
}

/// Checks that a removed server exits by itself, and exits again when it is restarted.
fn check_removed_server_exits(installation: &Installation, server: &mut JoiningServer) -> Result<()> {
    eventually(&format!("end of {}", server.name), || server.exit_log())?;
    let log = server.exit_log()?;
    ensure!(log.contains("was removed from the cluster"), "{log}");
    server.start(installation)?;
    eventually(&format!("second end of {}", server.name), || server.exit_log())?;
    Ok(())
}

/// Checks that the key of a removed server cannot be used to join again.
fn check_removed_key_rejected(installation: &Installation, server: &JoiningServer) -> Result<()> {
    fs::remove_file(server.dir.join("server.toml"))?;
    fs::remove_dir_all(server.dir.join("data"))?;
    let token = server.token(installation, "us")?;
    wait_for_rejection(&["a server that was permanently removed"], || {
        server.join(installation, &token)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn cluster_grows_to_three_and_shrinks_to_one_without_a_failed_request() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let mut load = management_writes(&installation.client(MANAGEMENT).await?, "m");
    wait_for_voters(&installation, &["eu-1"])?;
    wait_for_rejection(&["of the 0 voters", "a quorum needs 1 "], || {
        installation.hanse("server remove eu-1 --no-wait --yes")
    })?;
    let mut us = JoiningServer::new(&installation, "us-1", 2, "us");
    join_under_load(&installation, &mut load, (&mut us, "us"), &["eu-1", "us-1"]).await?;
    check_token_rules(&installation, &us)?;
    let mut ap = JoiningServer::new(&installation, "ap-1", 3, "ap");
    join_under_load(&installation, &mut load, (&mut ap, "ap"), &["ap-1", "eu-1", "us-1"]).await?;
    // Refresh the regional contexts for the new servers.
    installation.hanse("connect --management")?;
    let before = load.acknowledged();
    let seen = project_names(&installation.client(&format!("{MANAGEMENT}_us")).await?).await?;
    check_no_lost_writes("writes, through the server that joined", &before, &seen)?;
    relocate(&installation, &mut us, &format!("{}:8444", installation.ip(2, 2)))?;
    wait_for_voters(&installation, &["ap-1", "eu-1", "us-1"])?;
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    // With one server down, removing a live one would lose quorum. The unresponsive one can be removed.
    ap.stop()?;
    let numbers = [
        "of the 2 voters",
        "a quorum needs 2 ",
        "only 1 are reachable: 1 too few",
    ];
    wait_for_rejection(&numbers, || installation.hanse("server remove us-1 --no-wait --yes"))?;
    installation.hanse("server remove ap-1 --yes")?;
    wait_for_voters(&installation, &["eu-1", "us-1"])?;
    let mut replacement = JoiningServer::new(&installation, "ap-1", 3, "ap2");
    join_under_load(
        &installation,
        &mut load,
        (&mut replacement, "ap"),
        &["ap-1", "eu-1", "us-1"],
    )
    .await?;
    installation.hanse("server remove us-1 --yes")?;
    wait_for_voters(&installation, &["ap-1", "eu-1"])?;
    check_removed_server_exits(&installation, &mut us)?;
    check_removed_key_rejected(&installation, &us)?;
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    let long_timeout = "--request-timeout=60s";
    let ignore_not_found = "--ignore-not-found";
    let delete = ["delete", "servers.hanse.dev", "ap-1", long_timeout, ignore_not_found];
    eventually("the deletion", || installation.management(&delete))?;
    wait_for_voters(&installation, &["eu-1"])?;
    check_removed_server_exits(&installation, &mut replacement)?;
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    let failures = load.failures();
    ensure!(failures.is_empty(), "{} requests failed: {failures:?}", failures.len());
    let written = load.stop().await?;
    check_no_lost_writes(
        "writes",
        &written,
        &project_names(&installation.client(MANAGEMENT).await?).await?,
    )?;
    installation.finish()
}
