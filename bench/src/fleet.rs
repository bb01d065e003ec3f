//! Benchmarks a large fleet of sleeping tenant clusters: what it costs the servers, and how long a request to one of
//! them takes, compared with the start of kube-apiserver on etcd.
//!
//! ```text
//! cargo xtask bench fleet [--tenants N] [--projects N] [--idle-seconds S] [--wakes N]
//! ```

use crate::measure::table::machine;
use anyhow::{Context as _, Result, ensure};
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use hanse_e2e::api_server::ApiServer;
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_e2e::usage::{cpu_time, memory_mib};
use hanse_e2e::{Installation, MANAGEMENT, REGIONS};
use hanse_testkit::{eventually_within, hanse_binary, tool};
use http::Request;
use kube::Client;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const API: &str = "/apis/management.loft.sh/v1";
const CREATE_CONCURRENCY: usize = 16;
/// Number of tenant clusters per list, and number of lists that are timed.
const PAGE_SIZE: usize = 1000;
const LISTS: usize = 21;
/// Maximum time until a new tenant cluster is asleep.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Request that is timed after a start.
const FIRST_REQUEST: &str = "/api/v1/namespaces/default/pods";

/// Options of the benchmark.
#[derive(clap::Args)]
pub struct Options {
    /// Number of sleeping tenant clusters
    #[arg(long, default_value_t = 10_000)]
    tenants: usize,
    /// Number of projects
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    projects: u32,
    /// Seconds for which idle CPU time is measured. The default includes one resync of the controllers
    #[arg(long, default_value_t = 300)]
    idle_seconds: u64,
    /// Number of timed wakes
    #[arg(long, default_value_t = 5)]
    wakes: usize,
}

/// Runs the benchmark and prints its results.
///
/// # Errors
///
/// Returns an error if the installation does not start or a request fails.
pub fn run(options: &Options) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(measure(options))
}

async fn measure(options: &Options) -> Result<()> {
    println!("{}", machine());
    let installation = Installation::up()?;
    let client = installation.client(MANAGEMENT).await?;
    let mut servers = Vec::new();
    for region in REGIONS {
        servers.push(u32::try_from(installation.process("server", region)?.pid)?);
    }
    let empty = Vec::from_iter(servers.iter().map(|pid| memory_mib(&[*pid])));
    create_fleet(&client, options).await?;

    let window = Duration::from_secs(options.idle_seconds);
    println!("measuring the idle servers for {window:?}");
    let before = Vec::from_iter(servers.iter().map(|pid| cpu_time(&[*pid])));
    sleep(window).await;
    for (i, pid) in servers.iter().enumerate() {
        let cpu = cpu_time(&[*pid]).saturating_sub(before[i]).as_secs_f64() / window.as_secs_f64() * 100.0;
        let (memory, region) = (memory_mib(&[*pid]), REGIONS[i]);
        let per_tenant = memory.saturating_sub(empty[i]) * 1024 / options.tenants.max(1) as u64;
        println!(
            "server {region}: {memory} MiB, {per_tenant} KiB per tenant (target 50), idle CPU {cpu:.1} % (target 3)"
        );
    }
    let list = time_lists(&client).await?;
    println!("list of {PAGE_SIZE}: median {list:.0?} (target 100ms)");

    let wake = time_wakes(&installation, options.wakes).await?;
    let start = time_plain_starts(options.wakes).await?;
    let added = wake.as_secs_f64() - start.as_secs_f64();
    println!("request to a sleeping tenant: median {wake:.2?}");
    println!("start of kube-apiserver on etcd: median {start:.2?}; difference {added:.2}s (target 1s)");
    installation.finish()
}

async fn post(client: &Client, path: String, object: Value) -> Result<()> {
    let request = Request::post(&path).header("content-type", "application/json");
    let response = client
        .request_text(request.body(object.to_string().into_bytes())?)
        .await;
    response.map(drop).with_context(|| format!("POST {path}"))
}

async fn get(client: &Client, path: &str) -> Result<String> {
    let response = client.request_text(Request::get(path).body(Vec::new())?).await;
    response.with_context(|| format!("GET {path}"))
}

/// Creates the projects and the tenant clusters, from a template and asleep.
async fn create_fleet(client: &Client, options: &Options) -> Result<()> {
    let (started, projects) = (Instant::now(), options.projects as usize);
    for project in 0..projects {
        let templates = json!([{ "kind": "VirtualClusterTemplate", "name": "*" }]);
        let spec = json!({ "allowedClusters": [{ "name": "*" }], "allowedTemplates": templates });
        let object = json!({ "metadata": { "name": format!("team-{project}") }, "spec": spec });
        post(client, format!("{API}/projects"), object).await?;
    }
    let collection = |n: usize| format!("{API}/namespaces/p-team-{}/virtualclusterinstances", n % projects);
    for first in (0..options.tenants).step_by(PAGE_SIZE) {
        let batch = first..options.tenants.min(first + PAGE_SIZE);
        let creates = batch.clone().map(|n| {
            let metadata = json!({ "name": format!("t-{n}"), "annotations": { "sleepmode.loft.sh/force": "true" } });
            let spec = json!({ "templateRef": { "name": "small" }, "parameters": format!("team: t{n}") });
            post(client, collection(n), json!({ "metadata": metadata, "spec": spec }))
        });
        iter(creates)
            .buffer_unordered(CREATE_CONCURRENCY)
            .try_collect::<()>()
            .await?;
        for n in batch.clone() {
            let path = format!("{}/t-{n}", collection(n));
            eventually_within("a tenant to sleep", SETTLE_TIMEOUT, || check_asleep(client, &path)).await?;
        }
        println!(
            "{} tenant clusters are asleep after {:.0?}",
            batch.end,
            started.elapsed()
        );
    }
    Ok(())
}

async fn check_asleep(client: &Client, path: &str) -> Result<()> {
    let tenant: Value = serde_json::from_str(&get(client, path).await?)?;
    let status = &tenant["status"];
    ensure!(
        status["phase"] == "Sleeping" && status["appliedTemplate"].is_object(),
        "{path}: {status}"
    );
    Ok(())
}

async fn time_lists(client: &Client) -> Result<Duration> {
    let mut times = Vec::new();
    for _ in 0..LISTS {
        let started = Instant::now();
        get(client, &format!("{API}/virtualclusterinstances?limit={PAGE_SIZE}")).await?;
        times.push(started.elapsed());
    }
    median(times)
}

/// Returns the median time of a request to a tenant cluster that has run before and is asleep.
async fn time_wakes(installation: &Installation, wakes: usize) -> Result<Duration> {
    let context = installation.create_tenant("sleeper", REGIONS[0])?;
    let client = installation.client(&context).await?;
    let mut times = Vec::new();
    for _ in 0..wakes {
        installation.hanse("sleep sleeper")?;
        let started = Instant::now();
        get(&client, FIRST_REQUEST).await?;
        times.push(started.elapsed());
    }
    installation.hanse("sleep sleeper")?;
    median(times)
}

/// Returns the median time until kube-apiserver is ready on an etcd that already has its data.
async fn time_plain_starts(starts: usize) -> Result<Duration> {
    let programs = StorePrograms {
        etcd: tool("etcd"),
        hanse: hanse_binary(),
        data: std::env::temp_dir(),
    };
    let etcd = StoreCluster::start(StoreKind::Etcd, &programs, 1).await?;
    let mut times = Vec::new();
    for _ in 0..=starts {
        let started = Instant::now();
        let mut server = ApiServer::start(&tool("kube-apiserver"), &etcd, &[])?;
        while get(&server.client, "/readyz").await.is_err() {
            server.ensure_running()?;
            ensure!(started.elapsed() < SETTLE_TIMEOUT, "kube-apiserver is not ready");
            sleep(Duration::from_millis(20)).await;
        }
        get(&server.client, FIRST_REQUEST).await?;
        times.push(started.elapsed());
    }
    // The first start creates the data.
    median(times.split_off(1))
}

fn median(mut times: Vec<Duration>) -> Result<Duration> {
    times.sort();
    times.get(times.len() / 2).copied().context("nothing was timed")
}
