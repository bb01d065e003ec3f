//! Measures what idle agents cost one `hanse server` process, and how fast they return after it was killed.
//!
//! The agents run in this process. Each enrols for its own cluster, and hosts no tenant.

use crate::light_agent::{ENROL_CONCURRENCY, LightAgent, TUNNEL_PORT, enrol, raise_file_limit};
use crate::measure::Targets;
use crate::measure::table::machine;
use anyhow::{Context as _, Result, ensure};
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use hanse_api::Timestamp;
use hanse_base::clock::SystemClock;
use hanse_e2e::usage::{cpu_time, memory_mib};
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_tunnel::{Credentials, Dialer, ServerAddress, Servers, Settings};
use serde_json::Value;
use std::num::{NonZeroU64, NonZeroUsize};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const REGION: &str = "eu";
/// An agent has a control connection and a store connection.
const CONNECTIONS_PER_AGENT: usize = 2;
/// Number of agents that first connect at a time. A server allows 200 handshakes from one address.
const CONNECT_CONCURRENCY: usize = 50;
/// Number of agents that connect between two intermediate results.
const STEP: usize = 500;
/// Maximum time for the agents to connect, and for the writes that follow to end.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options of the measurement.
#[derive(clap::Args)]
pub(super) struct AgentOptions {
    /// Number of agents. Each has two connections
    #[arg(long, default_value = "5000")]
    agents: NonZeroUsize,
    /// Seconds for which Raft writes are counted, both without and with the agents
    #[arg(long, default_value = "20")]
    idle_seconds: NonZeroU64,
    /// Let agents wait this many times longer for a silent server, on a machine that they overload
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=8))]
    patience: u32,
}

/// Runs the measurement and prints its results.
pub(super) async fn measure(options: &AgentOptions) -> Result<Targets> {
    println!("{}", machine());
    raise_file_limit()?;

    let mut settings = Settings::default();
    settings.store.idle *= options.patience;
    settings.suspect_after *= options.patience;
    settings.watchdog_step *= options.patience;
    println!("agents send a keep-alive every {:?}", settings.idle_keep_alive);

    let count = options.agents.get();
    let window = Duration::from_secs(options.idle_seconds.get());
    let installation = Installation::up_with_regions(&[REGION])?;
    let client = installation.client(MANAGEMENT).await?;
    let server = installation.process("server", REGION)?;
    let address = format!("{}:{TUNNEL_PORT}", installation.ip(1, 1));
    let pids = [u32::try_from(server.pid)?];
    let baseline = count_writes(&installation, window).await?;

    println!("enrolling {count} agents");
    let enrolments = iter(0..count)
        .map(|n| enrol(&client, &address, format!("c-{n}"), REGION))
        .buffer_unordered(ENROL_CONCURRENCY);
    let credentials: Vec<Credentials> = enrolments.try_collect().await?;
    settle(&installation, baseline, window).await?;

    let before = memory_mib(&pids);
    let started = Instant::now();
    let clock = SystemClock::shared();
    let mut servers = Servers::default();
    let name = format!("{REGION}-1");
    servers.all.push(ServerAddress { name, address });

    let mut dialers = Vec::new();
    for credentials in credentials {
        dialers.push(LightAgent::default().start(servers.clone(), credentials, settings.clone())?);
        let agents = dialers.len();
        if agents.is_multiple_of(CONNECT_CONCURRENCY) {
            wait_for_connections(&dialers[agents - CONNECT_CONCURRENCY..], Timestamp::default()).await?;
        }
        if agents.is_multiple_of(STEP) {
            println!(
                "{agents} agents: server memory from {before} to {} MiB",
                memory_mib(&pids)
            );
        }
    }

    let connections = count * CONNECTIONS_PER_AGENT;
    wait_for_connections(&dialers, Timestamp::default()).await?;
    println!("{connections} connections after {:.1?}", started.elapsed());

    settle(&installation, baseline, window).await?;

    let idle_since = clock.wall();
    let started = Instant::now();
    let cpu = cpu_time(&pids);
    let writes = count_writes(&installation, window).await?;
    let cpu = cpu_time(&pids).saturating_sub(cpu).div_duration_f64(started.elapsed()) * 100.0;

    let after = memory_mib(&pids);
    let redialled = connected_since(&dialers, idle_since);
    let each = after.saturating_sub(before) * 1024 / count as u64;
    println!("server memory: from {before} to {after} MiB, {each} KiB per agent");
    println!("Raft entries in {window:?}: {baseline} without the agents, {writes} with them");
    println!("while idle: server CPU {cpu:.0} % of a core, {redialled} connections were made again");

    server.kill()?;
    let killed_at = clock.wall();
    let started = Instant::now();
    installation.hanse(&["start", REGION])?;
    wait_for_connections(&dialers, killed_at).await?;
    let reconnection = started.elapsed();
    println!("all reconnected {reconnection:.1?} after the server was killed");
    installation.finish()?;

    let mut targets = Targets::default();
    targets.at_most("Memory per agent (KiB)", each as f64, 64.0);
    targets.at_most("Raft entries with idle agents", writes as f64, baseline as f64);
    targets.at_most("Reconnection (s)", reconnection.as_secs_f64(), 60.0);
    Ok(targets)
}

/// Returns the number of open connections that were made after `since`.
fn connected_since(dialers: &[Dialer], since: Timestamp) -> usize {
    dialers
        .iter()
        .flat_map(Dialer::connections)
        .filter(|connection| connection.connected_at > since)
        .count()
}

async fn wait_for_connections(dialers: &[Dialer], since: Timestamp) -> Result<()> {
    let started = Instant::now();
    let wanted = dialers.len() * CONNECTIONS_PER_AGENT;
    loop {
        let open = connected_since(dialers, since);
        if open == wanted {
            return Ok(());
        }
        ensure!(
            started.elapsed() < TIMEOUT,
            "only {open} of {wanted} connections are open after {TIMEOUT:?}"
        );
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the number of entries that all Raft groups apply during `window`. Lease renewals are among them.
async fn count_writes(installation: &Installation, window: Duration) -> Result<u64> {
    let applied = || {
        let server = installation.kubectl(MANAGEMENT, "get servers -o json")?;
        let server: Value = serde_json::from_str(&server)?;
        let groups = server["items"][0]["status"]["groups"]
            .as_array()
            .context("the server reports no groups")?;
        let indexes = groups.iter().map(|group| group["appliedIndex"].as_u64());
        indexes.sum::<Option<u64>>().context("a group reports no applied index")
    };
    let before = applied()?;
    sleep(window).await;
    Ok(applied()?.saturating_sub(before))
}

/// Waits until the controllers have processed a change: until the rate of writes is at most twice that of `baseline`
/// writes per `window`. If that never happens, the measurement goes on and shows it.
async fn settle(installation: &Installation, baseline: u64, window: Duration) -> Result<()> {
    let started = Instant::now();
    while count_writes(installation, window / 2).await? > baseline {
        if started.elapsed() >= TIMEOUT {
            println!("the server is still writing after {TIMEOUT:?}");
            break;
        }
    }
    Ok(())
}
