//! Tests that agents and the load balancer follow membership changes.
//!
//! Under tenant writes, an installation grows from one server to three and then shrinks to one of the new servers. The
//! agent and the load balancer must reconnect after a restart, although none of their configured servers is left.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use hanse_chaos_tests::joining_server::{JoiningServer, join_under_load, path_arg, servers, wait_for_voters};
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, tenant_writes};
use std::fs::File;
use std::path::Path;
use std::process::Child;
use std::time::Duration;

const BLOCK: u8 = 61;
const ACKS_PER_PHASE: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A process of the installation that the test started itself. It is killed on drop.
struct ChildGuard(Child);

impl ChildGuard {
    fn start(installation: &Installation, role: &str, config: &Path) -> Result<Self> {
        let log = File::create(installation.scratch_path(&format!("{role}.log")))?;
        let mut command = installation.hanse_command();
        command
            .args([role, "--config", path_arg(config)])
            .stdout(log.try_clone()?);
        command.stderr(log).spawn().map(Self).context("start a process")
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ended = self.0.kill().is_ok() && self.0.wait().is_ok();
    }
}

/// Waits until the agent has sessions with exactly these servers.
fn wait_for_agent_sessions(installation: &Installation, expected: &[&str]) -> Result<()> {
    let elapsed = installation.wait_until(&format!("sessions with {expected:?}"), TIMEOUT, || {
        let all = servers(installation)?;
        let has = |server: &&serde_json::Value| server["status"]["agents"][0] == "eu";
        let names: Vec<&str> = all
            .iter()
            .filter(has)
            .filter_map(|server| server["metadata"]["name"].as_str())
            .collect();
        ensure!(names == expected, "unexpected set of servers: {names:?}");
        Ok(())
    })?;
    println!("the agent is at {expected:?} after {elapsed:.1?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_and_load_balancer_follow_membership_changes_across_a_restart() -> Result<()> {
    let installation = Installation::up_with_regions(BLOCK, &["eu"])?;
    let context = installation.create_tenant("work", "eu")?;
    let client = installation.client(&context).await?;
    let mut load = tenant_writes(&client, "w");
    let mut us = JoiningServer::new(&installation, "us-1", (BLOCK, 2), "us");
    join_under_load(&installation, &mut load, (&mut us, "us"), &["eu-1", "us-1"]).await?;
    let mut ap = JoiningServer::new(&installation, "ap-1", (BLOCK, 3), "ap");
    join_under_load(&installation, &mut load, (&mut ap, "ap"), &["ap-1", "eu-1", "us-1"]).await?;
    wait_for_agent_sessions(&installation, &["ap-1", "eu-1", "us-1"])?;
    for (removed, remaining) in [("eu-1", &["ap-1", "us-1"][..]), ("us-1", &["ap-1"])] {
        installation.hanse(&["server", "remove", removed, "--wait"])?;
        wait_for_voters(&installation, remaining)?;
        load.wait_for_acks(ACKS_PER_PHASE).await?;
    }
    wait_for_agent_sessions(&installation, &["ap-1"])?;
    println!("tries that failed meanwhile: {:?}", load.failures());
    for (role, region) in [("agent", "eu"), ("load-balancer", "")] {
        installation.process(role, region)?.kill()?;
    }
    let _load_balancer = ChildGuard::start(
        &installation,
        "load-balancer",
        &installation.home().join("load-balancer.toml"),
    )?;
    let _agent = ChildGuard::start(
        &installation,
        "agent",
        &installation.region_dir("eu").join("agent.toml"),
    )?;
    wait_for_agent_sessions(&installation, &["ap-1"])?;
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    let written = load.stop().await?;
    check_no_lost_writes("tenant writes", &written, &config_map_names(&client).await?)?;
    drop((_load_balancer, _agent));
    ap.stop(&installation)?;
    installation.finish()
}
