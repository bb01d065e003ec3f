//! Kills the region of a tenant cluster, which must then serve from another region, and moves it back under load.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, tenant_writes};
use hanse_e2e::Installation;
use hanse_testkit::blocking::eventually;
use serde_json::Value;
use std::time::Instant;

/// Number of acknowledged writes before and after the move.
const ACKS: usize = 20;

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_fails_over_and_moves_back_without_losing_a_write() -> Result<()> {
    let installation = Installation::up()?;
    let context = installation.create_tenant("work", "us")?;
    for name in ["a", "b"] {
        installation.kubectl(&context, &["create", "configmap", name, "--from-literal=key=value"])?;
    }
    let before = objects(&installation, &context)?;

    installation.hanse("kill us")?;
    let killed_at = Instant::now();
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

    let client = installation.client(&context).await?;
    let mut writes = tenant_writes(&client, "w");
    writes.wait_for_acks(ACKS).await?;
    let started = Instant::now();
    installation.hanse("move work --to us")?;
    writes.wait_for_acks(ACKS).await?;
    writes.print_outage("tenant moved", started);
    let acknowledged = writes.stop().await?;
    check_no_lost_writes(
        "writes during the move",
        &acknowledged,
        &config_map_names(&client).await?,
    )?;
    let back = placement(&installation)?;
    ensure!(
        back["cluster"] == "us" && back["history"][1]["reason"] == "Move",
        "{back}"
    );
    ensure!(
        objects(&installation, &context)? == before,
        "the move changed the objects"
    );
    wait_for_no_processes(&installation, host)?;
    installation.finish()
}
