//! Tests that agents and the load balancer follow membership changes.
//!
//! Under tenant writes, an installation grows from one server to three and then shrinks to one of the new servers. The
//! agent and the load balancer must reconnect after a restart, although none of their configured servers is left.
//! A service account token must survive the removals, and become invalid after `hanse server report-compromise`.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::joining_server::{JoiningServer, join_under_load, path_arg, servers, wait_for_voters};
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, tenant_writes};
use hanse_e2e::{Background, Installation, wait_for_text};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use std::fs::File;
use std::path::Path;

const ACKS_PER_PHASE: usize = 20;

/// Starts a process of the installation without `hanse up`.
fn start(installation: &Installation, role: &str, config: &Path) -> Result<Background> {
    let log = File::create(installation.scratch_path(&format!("{role}.log")))?;
    let mut command = installation.hanse_command();
    command
        .args([role, "--config", path_arg(config)])
        .stdout(log.try_clone()?);
    command.stderr(log).spawn().map(Background).context("start a process")
}

/// Waits until the agent has sessions with exactly these servers.
fn wait_for_agent_sessions(installation: &Installation, expected: &[&str]) -> Result<()> {
    eventually(&format!("sessions with {expected:?}"), || {
        let all = servers(installation)?;
        let has = |server: &&serde_json::Value| server["status"]["agents"][0] == "eu";
        let names: Vec<&str> = all
            .iter()
            .filter(has)
            .filter_map(|server| server["metadata"]["name"].as_str())
            .collect();
        ensure!(names == expected, "unexpected set of servers: {names:?}");
        Ok(())
    })
}

/// Waits until the tenant issues a service account token that works through the gateway, and returns it.
fn working_token(installation: &Installation, context: &str) -> Result<String> {
    eventually("a working service account token", || {
        let token = installation.kubectl(context, "create token default")?.trim().to_owned();
        installation.kubectl(context, &["--token", token.as_str(), "get", "--raw", "/api"])?;
        anyhow::Ok(token)
    })
}

/// Waits until `token` gets 401.
fn wait_for_unauthorized(installation: &Installation, context: &str, token: &str) -> Result<()> {
    let args = ["--token", token, "get", "--raw", "/api"];
    wait_for_text("You must be logged in", || {
        installation.kubectl_command(context, &args).run_failing()
    })
}

/// Checks that only new tokens work after the removed servers are reported as compromised.
fn check_key_rotation(installation: &Installation, context: &str, old_token: &str) -> Result<()> {
    installation.hanse("server report-compromise --yes")?;
    wait_for_unauthorized(installation, context, old_token)?;
    working_token(installation, context)?;
    // The old token must stay invalid once the API server has the new key.
    wait_for_unauthorized(installation, context, old_token)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_and_load_balancer_follow_membership_changes_across_a_restart() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let context = installation.create_tenant("work", "eu")?;
    let client = installation.client(&context).await?;
    let mut load = tenant_writes(&client, "w");
    let mut us = JoiningServer::new(&installation, "us-1", 2, "us");
    join_under_load(&installation, &mut load, (&mut us, "us"), &["eu-1", "us-1"]).await?;
    let mut ap = JoiningServer::new(&installation, "ap-1", 3, "ap");
    join_under_load(&installation, &mut load, (&mut ap, "ap"), &["ap-1", "eu-1", "us-1"]).await?;
    wait_for_agent_sessions(&installation, &["ap-1", "eu-1", "us-1"])?;
    let token = working_token(&installation, &context)?;
    for (removed, remaining) in [("eu-1", &["ap-1", "us-1"][..]), ("us-1", &["ap-1"])] {
        installation.hanse(&["server", "remove", removed, "--yes"])?;
        wait_for_voters(&installation, remaining)?;
        load.wait_for_acks(ACKS_PER_PHASE).await?;
        eventually("the acceptance of the old token", || {
            installation.kubectl(&context, &["--token", token.as_str(), "get", "--raw", "/api"])
        })?;
    }
    wait_for_agent_sessions(&installation, &["ap-1"])?;
    println!("tries that failed meanwhile: {:?}", load.failures());
    for (role, region) in [("agent", "eu"), ("load-balancer", "")] {
        installation.process(role, region)?.kill()?;
    }
    let _load_balancer = start(
        &installation,
        "load-balancer",
        &installation.home().join("load-balancer.toml"),
    )?;
    let _agent = start(
        &installation,
        "agent",
        &installation.region_dir("eu").join("agent.toml"),
    )?;
    wait_for_agent_sessions(&installation, &["ap-1"])?;
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    let written = load.stop().await?;
    check_no_lost_writes("tenant writes", &written, &config_map_names(&client).await?)?;
    check_key_rotation(&installation, &context, &token)?;
    drop((_load_balancer, _agent));
    ap.stop()?;
    installation.finish()
}
