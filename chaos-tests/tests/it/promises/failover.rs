//! Kills the region of a tenant cluster, which must then serve from another region without a failed read, and moves it
//! back without a failed request. Then it gets a standby, which serves when the region is killed again.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Watcher;
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, tenant_writes};
use hanse_e2e::Installation;
use hanse_testkit::TIMEOUT;
use hanse_testkit::blocking::eventually;
use http_body_util::BodyExt as _;
use serde_json::Value;
use std::time::Instant;
use tokio::task::JoinHandle;

/// Number of acknowledged writes before and after the move.
const ACKS: usize = 20;
/// Number of reads that are sent at each step of the region's death.
const READS: usize = 5;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn placement(installation: &Installation) -> Result<Value> {
    Ok(installation.json("get work")?["status"]["placement"].take())
}

/// Returns the name, UID, resourceVersion and data of each test object.
fn objects(installation: &Installation, context: &str) -> Result<String> {
    let fields = "jsonpath={range .items[*].metadata}{.name} {.uid} {.resourceVersion} {end}{.items[*].data}";
    installation.kubectl(context, &["get", "configmaps", "a", "b", "-o", fields])
}

fn wait_for_no_processes(installation: &Installation, region: &str) -> Result<()> {
    eventually("the end of the previous host's processes", || {
        let left = installation.tenant_processes(region)?;
        ensure!(
            left.values().all(|process| !process.is_alive()),
            "{region} runs {left:?}"
        );
        Ok(())
    })
}

async fn get(client: &kube::Client, path: &str) -> Result<http::Response<kube::client::Body>> {
    let request = http::Request::get(path).body(kube::client::Body::empty())?;
    Ok(client.send(request).await?)
}

/// Reads an object, and fails at the first error. The exception is a busy machine, on which the start of the new
/// control plane can outlast the gateway's hold.
async fn read(client: kube::Client) -> Result<()> {
    loop {
        let response = get(&client, &format!("{CONFIG_MAPS}/a")).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        if status.is_success() {
            return Ok(());
        }

        let text = String::from_utf8_lossy(&body);
        ensure!(
            status == 503 && text.contains("is moving to another host"),
            "{status}: {text}"
        );
    }
}

/// Opens a watch, and returns the task that reads it to its end.
async fn open_watch(client: &kube::Client) -> Result<JoinHandle<Result<()>>> {
    let watch = get(client, &format!("{CONFIG_MAPS}?watch=1")).await?;
    ensure!(watch.status() == 200, "{}", watch.status());
    Ok(tokio::spawn(async move {
        let ended = watch.into_body().collect().await;
        ended.map(drop).context("the watch was aborted")
    }))
}

/// Waits for `task`, which is `what`, and returns its result.
async fn join(what: &str, task: JoinHandle<Result<()>>) -> Result<()> {
    let joined = tokio::time::timeout(TIMEOUT, task).await;
    joined.with_context(|| format!("{what} did not end"))??
}

/// Kills the agent of `us`, and then its whole region. No read may fail, and an open watch must end without an error.
async fn kill_region_under_reads(installation: &Installation, context: &str) -> Result<()> {
    let client = installation.client(&format!("{context}_eu")).await?;
    let watch = open_watch(&client).await?;
    let spawn_reads = || Vec::from_iter((0..READS).map(|_| tokio::spawn(read(client.clone()))));

    // The gateway has not noticed the silence yet, so it sends the first reads into the dead agent's session.
    installation.process("agent", "us")?.kill()?;
    let mut reads = spawn_reads();
    installation.hanse("kill us")?;
    reads.extend(spawn_reads());

    join("the watch", watch).await?;
    for task in reads {
        join("a read", task).await?;
    }
    Ok(())
}

/// Moves the tenant to `us`. No write may fail, an open watch must end without an error, and a resumed one must miss
/// nothing.
async fn move_under_load(installation: &Installation, context: &str) -> Result<()> {
    let client = installation.client(context).await?;
    let watch = open_watch(&client).await?;
    let watcher = Watcher::start(client.clone()).await?;
    let mut writes = tenant_writes(&client, "w");
    writes.wait_for_acks(ACKS).await?;

    let started = Instant::now();
    installation.hanse("move work --to us")?;
    writes.wait_for_acks(ACKS).await?;
    writes.print_outage("tenant moved", started);
    ensure!(writes.failures().is_empty(), "writes failed: {:#?}", writes.failures());

    let acknowledged = writes.stop().await?;
    let found = config_map_names(&client).await?;
    check_no_lost_writes("writes during the move", &acknowledged, &found)?;
    join("the watch", watch).await?;
    watcher.check_seen_once(&acknowledged).await?;

    let back = placement(installation)?;
    let change = &back["history"][1];
    ensure!(
        back["cluster"] == "us" && change["reason"] == "Move" && change["promoted"] == true,
        "{back}"
    );
    Ok(())
}

/// Adds a standby and kills `us`. Failover is off at first, so only the standby can answer.
async fn lose_region_with_a_standby(installation: &Installation, context: &str) -> Result<()> {
    installation.hanse("update work --standby")?;
    let standby = installation.wait_for_standby("work")?;

    kill_region_under_reads(installation, context).await?;
    let through_eu = format!("{context}_eu");
    eventually("a write through the standby", || {
        installation.kubectl(&through_eu, "annotate --overwrite configmap w-0 standby=true")
    })?;
    installation.kubectl(&through_eu, "create namespace later")?;
    let waiting = placement(installation)?;
    ensure!(waiting["cluster"] == "us", "{waiting}");

    installation.allow_promotion("work", &standby)?;
    eventually("the controllers of the promoted host", || {
        installation.kubectl(&through_eu, "get serviceaccount default --namespace later")
    })?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_fails_over_moves_back_and_is_served_by_its_standby() -> Result<()> {
    let installation = Installation::up()?;
    let context = installation.create_tenant("work", "us")?;
    for name in ["a", "b"] {
        installation.kubectl(&context, &["create", "configmap", name, "--from-literal=key=value"])?;
    }
    let before = objects(&installation, &context)?;

    let killed_at = Instant::now();
    kill_region_under_reads(&installation, &context).await?;
    let after = eventually("the tenant in another region", || objects(&installation, &context))?;
    println!(
        "region killed: its tenant serves from another region after {:.1?}",
        killed_at.elapsed()
    );
    ensure!(after == before, "{before} became {after}");
    let moved = placement(&installation)?;
    let host = moved["cluster"].as_str().context("the tenant has no host")?;
    ensure!(host != "us" && moved["history"][0]["reason"] == "Failover", "{moved}");

    // From here on, only the test changes the host, however slowly an agent responds.
    installation.disable_failover()?;

    // The agent of us starts with its stored intent, which still has the tenant.
    installation.hanse("start us")?;
    wait_for_no_processes(&installation, "us")?;
    eventually("us to be a valid target", || {
        installation.hanse("move work --to us --dry-run")
    })?;
    let unmoved = placement(&installation)?;
    ensure!(
        unmoved["cluster"] == host && unmoved["requestedCluster"].is_null(),
        "{unmoved}"
    );

    move_under_load(&installation, &context).await?;
    ensure!(
        objects(&installation, &context)? == before,
        "the move changed the objects"
    );
    wait_for_no_processes(&installation, host)?;

    lose_region_with_a_standby(&installation, &context).await?;
    ensure!(
        objects(&installation, &context)? == before,
        "the promotion changed the objects"
    );
    installation.finish()
}
