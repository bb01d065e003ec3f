//! Measures what idle agents cost one `hanse server` process, and how fast they return after it was killed.
//!
//! The agents run in this process. Each enrols for its own cluster, uses the real dialer with its default settings, and
//! reports as often as `hanse agent` does. None hosts a tenant.

use crate::measure::table::machine;
use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{AgentReport, Intent};
use hanse_e2e::usage::{cpu_time, memory_mib};
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_runtime::clock::SystemClock;
use hanse_runtime::pki::generate_key_pair;
use hanse_runtime::rng::SystemRng;
use hanse_runtime::supervisor::Supervisor;
use hanse_tunnel::{
    AgentEvents, Body, Credentials, Dialer, DialerConfig, EnrolmentToken, RequestHead, ServerAddress, Servers,
    Settings, TunnelDeps, UpgradeOutcome, Uplink as _, empty_body,
};
use http::{Request, Response};
use kube::Client;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use std::num::{NonZeroU64, NonZeroUsize};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::sleep;

const CLUSTERS: &str = "/apis/management.loft.sh/v1/clusters";
const REGION: &str = "eu";
/// An agent has a control connection and a store connection.
const CONNECTIONS_PER_AGENT: usize = 2;
const ENROL_CONCURRENCY: usize = 8;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time for the agents to connect, and for the writes that follow to end.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options of the measurement.
#[derive(clap::Args)]
pub(super) struct AgentOptions {
    /// Number of agents. Each has two connections
    #[arg(long, default_value = "2500")]
    agents: NonZeroUsize,
    /// Seconds for which Raft writes are counted, both without and with the agents
    #[arg(long, default_value = "20")]
    idle_seconds: NonZeroU64,
}

/// An agent without tenants, which holds its next report.
struct IdleAgent(watch::Sender<AgentReport>);

#[async_trait]
impl AgentEvents for IdleAgent {
    async fn request(&self, _server: &str, _head: RequestHead, _body: Body) -> Response<Body> {
        Response::new(empty_body())
    }

    async fn upgrade(&self, _server: &str, _head: RequestHead) -> UpgradeOutcome {
        UpgradeOutcome::NotSwitched(Response::new(empty_body()))
    }

    fn intent(&self, _server: &str, intent: Bytes) {
        match serde_json::from_slice::<Intent>(&intent) {
            Ok(intent) => self.0.send_modify(|report| {
                (report.intent_epoch, report.intent_revision) = (intent.epoch, intent.revision);
            }),
            Err(error) => eprintln!("cannot decode an intent: {error}"),
        }
    }
}

/// Runs the measurement and prints its results.
pub(super) async fn measure(options: &AgentOptions) -> Result<()> {
    println!("{}", machine());
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .context("raise the limit of open files")?;
    let (count, window) = (options.agents.get(), Duration::from_secs(options.idle_seconds.get()));
    let installation = Installation::up_with_regions(&[REGION])?;
    let client = installation.client(MANAGEMENT).await?;
    let server = installation.process("server", REGION)?;
    let address = format!("{}:8445", installation.ip(1, 1));
    let pids = [u32::try_from(server.pid)?];
    let baseline = count_writes(&installation, window).await?;

    println!("enrolling {count} agents");
    let enrolments = iter(0..count)
        .map(|n| enrol(&client, &address, n))
        .buffer_unordered(ENROL_CONCURRENCY);
    let credentials: Vec<Credentials> = enrolments.try_collect().await?;
    settle(&installation, (baseline, window)).await?;
    let before = memory_mib(&pids);
    let (started, deps) = (
        Instant::now(),
        TunnelDeps {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: Supervisor::default(),
        },
    );
    let dialers = credentials
        .into_iter()
        .map(|credentials| start_agent(&address, credentials, &deps));
    let dialers = dialers.collect::<Result<Vec<_>>>()?;
    let connections = count * CONNECTIONS_PER_AGENT;
    wait_for_connections(&dialers, Timestamp::default()).await?;
    println!("{connections} connections after {:.1?}", started.elapsed());

    settle(&installation, (baseline, window)).await?;
    let (idle_since, started, cpu) = (deps.clock.wall(), Instant::now(), cpu_time(&pids));
    let writes = count_writes(&installation, window).await?;
    let cpu = cpu_time(&pids).saturating_sub(cpu).div_duration_f64(started.elapsed()) * 100.0;
    let (after, redialled) = (memory_mib(&pids), connected_since(&dialers, idle_since));
    let each = after.saturating_sub(before) * 1024 / connections as u64;
    println!("server memory: from {before} to {after} MiB, {each} KiB per connection (target 64)");
    println!("Raft entries in {window:?}: {baseline} without the agents, {writes} with them (target: no more)");
    println!("while idle: server CPU {cpu:.0} % of a core, {redialled} connections were made again");

    server.kill()?;
    let (killed_at, started) = (deps.clock.wall(), Instant::now());
    installation.hanse(&["start", REGION])?;
    wait_for_connections(&dialers, killed_at).await?;
    println!(
        "all reconnected {:.1?} after the server was killed (target 60s)",
        started.elapsed()
    );
    installation.finish()
}

async fn post(client: &Client, path: &str, object: Value) -> Result<Value> {
    let request = Request::post(path).header("content-type", "application/json");
    let response = client.request(request.body(object.to_string().into_bytes())?).await;
    response.with_context(|| format!("POST {path}"))
}

/// Creates the connected cluster with the number `n`, and enrols its agent.
async fn enrol(client: &Client, address: &str, n: usize) -> Result<Credentials> {
    let metadata = json!({ "name": format!("c-{n}"), "annotations": { hanse_api::kinds::ANNOTATION_REGION: REGION } });
    post(client, CLUSTERS, json!({ "metadata": metadata })).await?;
    let issued = post(client, &format!("{CLUSTERS}/c-{n}/enrolmenttoken"), json!({})).await?;
    let token = EnrolmentToken::parse(issued["status"]["token"].as_str().context("no token was issued")?)?;
    let (key, clock) = (generate_key_pair()?.key, SystemClock::shared());
    let enrolled = hanse_tunnel::enrol(address, &token, &key, &Settings::default(), &clock).await?;
    Ok(Credentials::from_pem(&enrolled.cert_pem, &key, &enrolled.ca_pem)?)
}

fn start_agent(address: &str, credentials: Credentials, deps: &TunnelDeps) -> Result<Dialer> {
    let server = ServerAddress {
        name: format!("{REGION}-1"),
        address: address.to_owned(),
    };
    let version = hanse_runtime::version().to_owned();
    let config = DialerConfig {
        servers: Servers {
            all: vec![server],
            ..Servers::default()
        },
        credentials,
        version: version.clone(),
        store: true,
        local: None,
        settings: Settings::default(),
    };
    let (sender, latest) = watch::channel(AgentReport {
        version,
        ..AgentReport::default()
    });
    let dialer = Dialer::start(config, deps.clone(), Arc::new(IdleAgent(sender)))?;
    let (uplink, deps) = (dialer.clone(), deps.clone());
    tokio::spawn(async move {
        sleep(REPORT_INTERVAL.mul_f64(deps.rng.unit())).await;
        loop {
            let report = AgentReport {
                observed_at: deps.clock.wall(),
                ..latest.borrow().clone()
            };
            uplink.report(json!(report).to_string().into());
            sleep(REPORT_INTERVAL).await;
        }
    });
    Ok(dialer)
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
    let (started, wanted) = (Instant::now(), dialers.len() * CONNECTIONS_PER_AGENT);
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
async fn settle(installation: &Installation, (baseline, window): (u64, Duration)) -> Result<()> {
    let started = Instant::now();
    while count_writes(installation, window / 2).await? > baseline {
        if started.elapsed() >= TIMEOUT {
            println!("the server is still writing after {TIMEOUT:?}");
            break;
        }
    }
    Ok(())
}
