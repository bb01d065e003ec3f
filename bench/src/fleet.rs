//! Benchmarks a large fleet in distant regions: what it costs the servers as it grows, and how fast the tenant clusters
//! of a lost region get new hosts. `docs/bench/distance.md` describes the method.

use crate::distance::{LEADER, Setup, TENANTS, create_project, parse_duration};
use crate::light_agent::{ENROL_CONCURRENCY, LightAgent, TUNNEL_PORT, enrol, raise_file_limit};
use crate::measure::Targets;
use crate::measure::curves::Curves;
use crate::measure::requests::{API, create, get, poll, wait_for_status};
use crate::measure::stats::median_time;
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use hanse_api::nodes::claim::INITIALIZED;
use hanse_chaos_tests::lab::{Access, Lab, REGIONS};
use hanse_e2e::usage::{cpu_time, memory_mib};
use hanse_tunnel::{ServerAddress, Servers, Settings};
use http::Request;
use kube::Client;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::num::{NonZeroU64, NonZeroUsize};
use std::ops::Range;
use std::time::{Duration, Instant};

/// Number of objects that are created at a time.
const CONCURRENCY: usize = 64;
/// Number of tenant clusters per list, and number of lists that are timed.
const PAGE_SIZE: usize = 1000;
const LISTS: usize = 5;
/// Region of the client. It has no leader, and is not lost.
const CLIENT_REGION: &str = REGIONS[1];
/// Names of the results and the series that have a target.
const IDLE_CPU: &str = "Idle CPU (% of a core)";
const TENANT_MEMORY: &str = "Memory per tenant cluster (KiB)";
const ASLEEP: &str = "asleep";
const ON_NEW_HOST: &str = "on a new host";
const CREATION: &str = "Creation (s per thousand)";

/// Options of the benchmark.
#[derive(clap::Args)]
pub struct Options {
    /// Round-trip time between regions
    #[arg(long, default_value = "100ms", value_parser = parse_duration)]
    rtt: Duration,
    /// Number of tenant clusters
    #[arg(long, default_value_t = 10_000)]
    tenants: usize,
    /// Number of those that are awake
    #[arg(long, default_value_t = 1000)]
    awake: usize,
    /// Number of agents
    #[arg(long, default_value_t = 100)]
    agents: usize,
    /// Number of node claims, which the awake tenant clusters share
    #[arg(long, default_value_t = 10_000)]
    claims: usize,
    /// Number of projects
    #[arg(long, default_value = "500")]
    projects: NonZeroUsize,
    /// Number of sleeping tenant clusters that are created between two measurements
    #[arg(long, default_value = "1000")]
    step: NonZeroUsize,
    /// Time for which an agent reports a control plane as starting
    #[arg(long, default_value = "3s", value_parser = parse_duration)]
    start_time: Duration,
    /// Seconds for which idle servers are measured: this long for the whole fleet, and a tenth after each step. The
    /// hourly resync of each tenant cluster needs 4320 to be included
    #[arg(long, default_value = "300")]
    idle_seconds: NonZeroU64,
    #[command(flatten)]
    setup: Setup,
}

/// Runs the benchmark and writes its results.
///
/// # Errors
///
/// Returns an error if the sizes contradict each other, the installation does not start or a request fails.
pub fn run(options: &Options) -> Result<Targets> {
    let tenants = options.tenants;
    let awake = options.awake;
    let claims = options.claims;
    ensure!(awake <= tenants, "--awake must not exceed --tenants");
    ensure!(awake > 0 || claims == 0, "--awake=0 needs --claims=0");
    ensure!(options.agents >= REGIONS.len(), "--agents must be at least 3");

    let mut curves = Curves::new("tenants");
    raise_file_limit()?;
    let outcome = options.setup.run(options.rtt, async |lab| {
        let access = lab.access();
        let agents = REGIONS.into_iter().cycle().take(options.agents).map(|region| {
            let intent = Default::default();
            let start_time = options.start_time;
            (region, LightAgent { intent, start_time })
        });
        let agents = Vec::from_iter(agents);

        let servers = REGIONS.iter().map(|region| access.server_pid(region));
        let mut fleet = Fleet {
            options,
            client: access.client(CLIENT_REGION)?,
            servers: servers.collect::<Result<_>>()?,
            empty_mib: Vec::new(),
            agents: &agents,
            curves: &mut curves,
        };

        tokio::select! {
            failed = try_join_all(REGIONS.map(|region| run_agents(&access, region, &agents))) => failed.map(drop),
            measured = fleet.measure(lab) => measured,
        }
    });

    let size = format!(
        "{tenants} tenant clusters in {} projects, of which the last {awake} are awake, with {claims} node claims.\n\
         - {} agents, on which a start takes {:?}. The round-trip time is {:?}",
        options.projects, options.agents, options.start_time, options.rtt
    );
    options.setup.write("fleet", &size, &curves, outcome)?;
    Ok(check_targets(options, &curves))
}

/// Compares the results with the targets in `docs/bench/distance.md`. The server that uses most counts.
fn check_targets(options: &Options, curves: &Curves) -> Targets {
    let mut targets = Targets::default();
    let asleep = options.tenants - options.awake;

    let first = curves.highest(CREATION, ASLEEP, options.step.get());
    let last = curves
        .highest(CREATION, ASLEEP, asleep)
        .filter(|_| asleep > options.step.get());
    let slowdown = last.zip(first).map(|(last, first)| last / first);
    targets.at_most("Creation (ratio of the last step to the first)", slowdown, 1.1);

    for tenants in BTreeSet::from([asleep, options.tenants]) {
        let memory = curves.highest(TENANT_MEMORY, "", tenants);
        targets.at_most(&format!("{TENANT_MEMORY}, with {tenants}"), memory, 25.0);
    }
    targets.at_most(IDLE_CPU, curves.highest(IDLE_CPU, "", options.tenants), 5.0);

    let failover = curves.highest(&options.setup.failover_title(), ON_NEW_HOST, options.tenants);
    let after_wait = failover.map(|seconds| seconds - f64::from(options.setup.failover_seconds));
    targets.at_most("New hosts, after the wait (s)", after_wait, 5.0);
    targets
}

async fn concurrently(requests: impl Iterator<Item = impl Future<Output = Result<()>>>) -> Result<()> {
    iter(requests).buffer_unordered(CONCURRENCY).try_collect().await
}

/// Enrols the agents of `region`, and runs them in its network until the future is dropped.
async fn run_agents(access: &Access, region: &'static str, agents: &[(&'static str, LightAgent)]) -> Result<()> {
    let address = |region| anyhow::Ok(format!("{}:{TUNNEL_PORT}", access.ip(region)?));
    let mut servers = Servers::default();
    servers.preferred.insert(format!("{region}-1"));
    for region in REGIONS {
        let name = format!("{region}-1");
        let address = address(region)?;
        servers.all.push(ServerAddress { name, address });
    }

    let client = access.client(region)?;
    let address = address(region)?;
    let agents = agents.to_vec();
    let run = async move || {
        let own = agents.into_iter().enumerate().filter(|(_, (own, _))| *own == region);
        let starts = iter(own.map(async |(n, (_, agent))| {
            let credentials = enrol(&client, &address, format!("c-{n}"), region).await?;
            agent.start(servers.clone(), credentials, Settings::default()).map(drop)
        }));
        starts.buffer_unordered(ENROL_CONCURRENCY).try_collect::<()>().await?;
        std::future::pending().await
    };
    access.run_in(region, run).await
}

/// A fleet that is being measured.
struct Fleet<'a> {
    options: &'a Options,
    client: Client,
    /// The PID of each region's server, and its memory before the first tenant cluster.
    servers: Vec<u32>,
    empty_mib: Vec<u64>,
    /// The agents, each with its region.
    agents: &'a [(&'static str, LightAgent)],
    curves: &'a mut Curves,
}

impl Fleet<'_> {
    async fn measure(&mut self, lab: &mut Lab) -> Result<()> {
        let options = self.options;
        self.prepare().await?;
        self.measure_idle(0).await;

        let asleep = options.tenants - options.awake;
        let step = options.step.get();
        for first in (0..asleep).step_by(step) {
            let end = asleep.min(first + step);
            self.create_asleep(first..end).await?;
            self.measure_idle(end).await;
        }

        let mut times = Vec::new();
        for _ in 0..LISTS {
            let started = Instant::now();
            get(&self.client, &format!("{API}/{TENANTS}?limit={PAGE_SIZE}")).await?;
            times.push(started.elapsed());
        }
        let title = format!("List of up to {PAGE_SIZE} (ms)");
        let time = median_time(times)?;
        self.curves.add(&title, "median", asleep, time.as_secs_f64() * 1000.0);

        if options.awake > 0 {
            self.create_awake(asleep..options.tenants).await?;
            self.measure_idle(options.tenants).await;
            self.fail_over(lab).await?;
        }
        Ok(())
    }

    /// Closes the real hosts, creates the projects and the node provider, and waits for the agents.
    async fn prepare(&self) -> Result<()> {
        let client = &self.client;
        for cluster in REGIONS {
            let request = Request::patch(format!("{API}/clusters/{cluster}"))
                .header("content-type", "application/merge-patch+json")
                .body(json!({ "spec": { "unusable": true } }).to_string().into_bytes())?;
            client.request_text(request).await?;
        }

        concurrently((0..self.options.projects.get()).map(|n| create_project(client, format!("team-{n}")))).await?;

        let node_type = json!({ "name": "gpu", "resources": { "cpu": "8", "memory": "32Gi", "nvidia.com/gpu": "1" } });
        let simulated = json!({ "provisioningSeconds": 0, "gpuStartupSeconds": 0, "nodeTypes": [node_type] });
        let provider = json!({ "metadata": { "name": "bench" }, "spec": { "simulated": simulated } });
        create(client, &format!("{API}/nodeproviders"), provider).await?;

        let clusters = self.agents.len() + REGIONS.len();
        wait_for_status(client, "clusters", "", clusters, |status| status["online"] == true).await
    }

    async fn measure_idle(&mut self, tenants: usize) {
        let divisor = if tenants == self.options.tenants { 1 } else { 10 };
        let window = Duration::from_secs(self.options.idle_seconds.get()) / divisor;
        let before = Vec::from_iter(self.servers.iter().map(|pid| cpu_time(&[*pid])));
        tokio::time::sleep(window).await;
        for (index, pid) in self.servers.iter().enumerate() {
            let mut add = |title, value| self.curves.add(title, REGIONS[index], tenants, value);
            let cpu = cpu_time(&[*pid]).saturating_sub(before[index]);
            let memory = memory_mib(&[*pid]);
            add(IDLE_CPU, cpu.div_duration_f64(window) * 100.0);
            add("Memory (MiB)", memory as f64);
            if let Some(empty) = self.empty_mib.get(index) {
                let kib = memory.saturating_sub(*empty) * 1024;
                add(TENANT_MEMORY, kib as f64 / tenants as f64);
            } else {
                self.empty_mib.push(memory);
            }
        }
    }

    /// Creates the tenant cluster with the number `n` and the label `batch`. Regions and projects take turns.
    async fn create(&self, n: usize, batch: &str, annotations: Value, mut spec: Value) -> Result<()> {
        spec["region"] = REGIONS[n % REGIONS.len()].into();
        let metadata = json!({ "name": format!("t-{n}"), "labels": { batch: "true" }, "annotations": annotations });
        let path = format!("{API}/namespaces/p-team-{}/{TENANTS}", n % self.options.projects);
        create(&self.client, &path, json!({ "metadata": metadata, "spec": spec })).await
    }

    async fn create_asleep(&mut self, numbers: Range<usize>) -> Result<()> {
        let started = Instant::now();
        let batch = format!("from-{}", numbers.start);
        let count = numbers.len();
        concurrently(numbers.clone().map(|n| {
            let spec = json!({ "templateRef": { "name": "small" }, "parameters": format!("team: t{n}") });
            self.create(n, &batch, json!({ "sleepmode.loft.sh/force": "true" }), spec)
        }))
        .await?;

        let mut add = |series| {
            self.curves
                .add(CREATION, series, numbers.end, per_thousand(started, count))
        };
        add("stored");
        let is_asleep = |status: &Value| status["phase"] == "Sleeping" && status["appliedTemplate"].is_object();
        wait_for_status(&self.client, TENANTS, &batch, count, is_asleep).await?;
        add(ASLEEP);
        Ok(())
    }

    async fn create_awake(&mut self, numbers: Range<usize>) -> Result<()> {
        let started = Instant::now();
        let count = numbers.len();
        let claims = self.options.claims;
        concurrently(numbers.clone().enumerate().map(|(index, n)| {
            // These quantities add up to `claims`.
            let pool = json!({ "name": "gpu", "quantity": (claims + index) / count });
            let nodes = json!({ "enabled": true, "autoNodes": [{ "provider": "bench", "static": [pool] }] });
            let values = if claims > 0 {
                json!({ "privateNodes": nodes }).to_string()
            } else {
                String::new()
            };
            let spec = json!({ "template": { "helmRelease": { "values": values } } });
            self.create(n, "awake", json!({}), spec)
        }))
        .await?;

        let mut add = |series, count| {
            self.curves
                .add(CREATION, series, numbers.end, per_thousand(started, count))
        };
        let is_ready = |status: &Value| status["phase"] == "Ready";
        wait_for_status(&self.client, TENANTS, "awake", count, is_ready).await?;
        add("awake and ready", count);

        if claims > 0 {
            let is_initialized = |status: &Value| {
                let mut conditions = status["conditions"].as_array().into_iter().flatten();
                conditions.any(|condition| condition["type"] == INITIALIZED && condition["status"] == "True")
            };
            wait_for_status(&self.client, "nodeclaims", "", claims, is_initialized).await?;
            add("node claims", claims);
        }
        Ok(())
    }

    async fn fail_over(&mut self, lab: &mut Lab) -> Result<()> {
        let options = self.options;
        let agents = self.agents;
        let without_host = || {
            let mut hosted = BTreeSet::new();
            for (_, agent) in agents.iter().filter(|(region, _)| *region != LEADER) {
                hosted.extend(agent.intent.borrow().tenants.iter().map(|tenant| tenant.name.clone()));
            }
            options.awake.saturating_sub(hosted.len())
        };

        let lost = without_host();
        let title = options.setup.failover_title();
        ensure!(lost > 0, "no tenant cluster runs in {LEADER}; raise --awake");

        let lost_at = options.setup.lose_region(lab, LEADER).await?;
        let mut add = |series: String| {
            self.curves
                .add(&title, &series, options.tenants, lost_at.elapsed().as_secs_f64())
        };
        for moved in [1, lost] {
            poll(async || {
                let left = without_host();
                ensure!(left <= lost - moved, "{left} tenant clusters have no new host");
                Ok(())
            })
            .await?;
            add(format!("{moved} {ON_NEW_HOST}"));
        }

        let is_ready = |status: &Value| status["phase"] == "Ready" && status["placement"]["region"] != LEADER;
        wait_for_status(&self.client, TENANTS, "awake", options.awake, is_ready).await?;
        add(format!("{lost} ready"));
        Ok(())
    }
}

/// Returns the seconds per thousand objects, if `count` were created since `started`.
fn per_thousand(started: Instant, count: usize) -> f64 {
    started.elapsed().as_secs_f64() * 1000.0 / count as f64
}
