//! Loses two of three servers, diagnoses that with `hanse doctor`, and recovers from the third. The survivor has missed
//! writes and a move of the tenant cluster.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::joining_server::{JoiningServer, path_arg, wait_for_voters};
use hanse_e2e::{Installation, wait_for_text};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

fn config(installation: &Installation, region: &str) -> String {
    installation
        .region_dir(region)
        .join("server.toml")
        .display()
        .to_string()
}

/// Starts the server of `region` alone.
fn start(installation: &Installation, region: &'static str) -> Result<JoiningServer> {
    let mut server = JoiningServer::new(installation, region, 0, region);
    fs::create_dir_all(&server.dir)?;
    fs::copy(config(installation, region), server.dir.join("server.toml"))?;
    server.start(installation)?;
    Ok(server)
}

fn wait_for_exit(server: &mut JoiningServer, reason: &str) -> Result<()> {
    let log = eventually("the server to exit", || server.exit_log())?;
    ensure!(log.contains(reason), "{log}");
    Ok(())
}

/// Waits until a command fails with `reason`.
fn refused(installation: &Installation, args: &[&str], reason: &str) -> Result<()> {
    wait_for_text(reason, || installation.hanse_command().args(args).run_failing())
}

/// Waits until `doctor` reports all of `expected`, each a prefix of `CHECK SUBJECT STATUS`.
fn diagnose(installation: &Installation, args: &[&str], expected: &[&str]) -> Result<()> {
    eventually("the diagnosis", || {
        let output = installation
            .hanse_command()
            .args(["doctor", "-o", "json"])
            .args(args)
            .output()?;
        let report: Value = serde_json::from_slice(&output.stdout)?;
        let line = |finding: &Value| {
            ["check", "subject", "status"]
                .map(|key| finding[key].as_str().unwrap_or_default())
                .join(" ")
        };
        let found: BTreeSet<String> = report["findings"].as_array().into_iter().flatten().map(line).collect();
        ensure!(output.status.success() != found.iter().any(|line| line.ends_with("Failed")));
        ensure!(
            expected
                .iter()
                .all(|prefix| found.iter().any(|line| line.starts_with(prefix))),
            "{report}"
        );
        Ok(())
    })
}

/// Creates a ConfigMap and returns its revision.
fn write(installation: &Installation, context: &str, name: &str) -> Result<u64> {
    let get = [
        "get",
        "configmap",
        name,
        "--output=jsonpath={.metadata.resourceVersion}",
    ];
    eventually("a write", || {
        let created = installation.kubectl(context, &["create", "configmap", name]);
        created.or_else(|_| installation.kubectl(context, &get))
    })?;
    Ok(installation.kubectl(context, &get)?.trim().parse()?)
}

/// Returns the host epoch and the revision of the tenant cluster.
fn position(installation: &Installation) -> Result<(u64, u64)> {
    let tenant: Value = installation.json("get shop")?;
    let revision = tenant["metadata"]["resourceVersion"].as_str().context("no revision")?;
    Ok((
        tenant["status"]["placement"]["epoch"].as_u64().context("no epoch")?,
        revision.parse()?,
    ))
}

/// Kills the recovery while it changes the data. If it finishes first, it is run again.
fn interrupt(installation: &Installation, args: &[&str]) -> Result<()> {
    let marker = installation.region_dir("us").join("server/recovering");
    eventually("an interrupted recovery", || {
        let mut child = installation.hanse_command().args(args).stderr(Stdio::null()).spawn()?;
        // The marker exists only briefly, so the growing interval of `eventually` would miss it.
        while !marker.exists() && child.try_wait()?.is_none() {
            std::thread::sleep(Duration::from_millis(2));
        }
        child.kill()?;
        child.wait()?;
        ensure!(marker.exists());
        Ok(())
    })
}

#[test]
fn one_survivor_recovers_the_installation_and_locks_out_the_others() -> Result<()> {
    let owner = Installation::up()?;
    let installation = &owner;
    installation.disable_failover()?;
    let shop = installation.create_tenant("shop", "us")?;
    write(installation, &shop, "kept")?;
    let survivor_config = config(installation, "us");
    let local = ["--config", &survivor_config];
    let recover = ["server", "recover", "--config", &survivor_config, "--yes"];
    let healthy = [
        "quorum installation Passed",
        "ports ap-1 Passed",
        "certificates ap-1 Passed",
        "clock",
        "fsync ap-1",
        "disk ap-1",
        "round-trip ap-1",
        "versions installation Passed",
    ];
    diagnose(installation, &[], &healthy)?;
    diagnose(installation, &local, &healthy)?;
    refused(installation, &recover, "in use by another server")?;

    installation.process("server", "us")?.kill()?;
    refused(installation, &recover[..4], "a quorum is reachable")?;
    write(installation, &shop, "lost")?;
    eventually("the move", || installation.hanse("move shop --to eu"))?;
    let lost_revision = write(installation, &shop, "lost-too")?;
    let lost_position = position(installation)?;
    for region in ["eu", "ap"] {
        installation.process("server", region)?.kill()?;
    }
    refused(installation, &["doctor"], "--config")?;
    diagnose(
        installation,
        &local,
        &["quorum installation Failed", "ports eu-1 Failed", "fsync us-1"],
    )?;
    let other_program = TcpListener::bind(&installation.gateways()[1])?;
    refused(
        installation,
        &["doctor", "--config", &survivor_config],
        "gateway.listen",
    )?;
    drop(other_program);

    refused(installation, &recover[..4], "pass --yes")?;
    interrupt(installation, &recover)?;
    wait_for_exit(&mut start(installation, "us")?, "was interrupted")?;
    installation.hanse(&recover)?;

    // The lost servers return first, and elect a leader among themselves.
    let mut returned = [start(installation, "eu")?, start(installation, "ap")?];
    diagnose(
        installation,
        &["--config", &config(installation, "eu")],
        &["quorum installation Warning"],
    )?;
    let survivor = start(installation, "us")?;
    for server in &mut returned {
        wait_for_exit(server, "was removed")?;
    }
    refused(
        installation,
        &["server", "recover", "--config", &config(installation, "eu")],
        "was removed",
    )?;
    wait_for_voters(installation, &["us-1"])?;

    ensure!(write(installation, &shop, "new")? > lost_revision + 1_000_000);
    eventually("the survivor's state", || {
        let list = installation.kubectl(&shop, "get configmaps")?;
        ensure!(list.contains("kept") && !list.contains("lost"), "{list}");
        let (epoch, revision) = position(installation)?;
        ensure!(epoch > lost_position.0 && revision > lost_position.1 + 1_000_000);
        ensure!(installation.tenant_processes("eu")?.is_empty());
        Ok(())
    })?;
    installation.hanse("audit verify")?;

    // The replacement has the name and the address of a lost server.
    let mut replacement = JoiningServer::new(installation, "eu-1", 1, "replacement");
    let token = replacement.token(installation, "eu")?;
    let url = format!("https://{}", installation.gateways()[1]);
    let join = ["server", "join", &url, "--name", "eu-1", "--address", &replacement.host];
    let files = ["--token-file", path_arg(&token), "--dir", path_arg(&replacement.dir)];
    eventually("the join", || installation.hanse(&[&join[..], &files].concat()))?;
    replacement.start(installation)?;
    wait_for_voters(installation, &["eu-1", "us-1"])?;
    write(installation, &shop, "replicated")?;
    drop((survivor, replacement));
    owner.finish()
}
