//! The measurements of `wan --groups`.

use super::{BASELINE, Figures, HANSE, Options, PROJECT, SETTLE_TIME, programs, start_api_server, time_requests};
use crate::snapshot::fill;
use anyhow::{Context as _, Result};
use hanse_chaos_tests::lab::{Access, REGIONS};
use hanse_chaos_tests::writers::tenant_writes;
use hanse_e2e::store_cluster::{StoreCluster, StoreKind};
use hanse_e2e::usage::measure_usage;
use kube::Client;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Name of the regional group and of its tenant cluster.
const LOCAL: &str = "regional";
/// Number of idle groups that are added, and the time for which CPU time is counted before and after that.
const IDLE_GROUPS: usize = 10;
const IDLE_TIME: Duration = Duration::from_secs(15);
/// Names of the series and the results that have a target.
pub(super) const MULTI_REGION: &str = "Multi-region";
pub(super) const REGIONAL: &str = "Regional";
pub(super) const PAUSE: &str = "Move, pause (s)";
pub(super) const IDLE_CPU: &str = "Idle CPU per group and server (% of a core)";

/// Calls `add` with the system, the region and the figures of each measurement.
pub(super) async fn measure(
    access: &Access,
    options: &Options,
    add: &mut impl FnMut(&str, &str, Figures),
) -> Result<()> {
    let home = options.regions.first().context("--regions is empty")?;
    add(HANSE, "all regions", idle_cost(access).await?);

    for region in &options.regions {
        let client = create(access, region, region, "multi-region").await?;
        add(MULTI_REGION, region, time_requests(&client, options).await?);
        access.hanse(&["sleep", region, "--project", PROJECT]).await?;
    }

    if !options.no_baseline {
        let etcd = StoreCluster::start(StoreKind::Etcd, &programs(), 1).await?;
        let (server, _) = start_api_server(&etcd, 0, "/readyz").await?;
        sleep(SETTLE_TIME).await;
        add(BASELINE, home, time_requests(&server.client, options).await?);
    }

    access
        .hanse(&["store-group", "create", LOCAL, "--region", home])
        .await?;
    let client = create(access, LOCAL, home, "regional").await?;
    add(REGIONAL, home, time_requests(&client, options).await?);

    fill(client.clone(), options.megabytes).await?;
    add("To multi-region", home, time_move(access, &client, home).await?);
    add("To regional", home, time_move(access, &client, LOCAL).await?);
    Ok(())
}

async fn create(access: &Access, name: &str, region: &str, class: &str) -> Result<Client> {
    let line = format!("create {name} --project {PROJECT} --region {region} --store {class} --simulated-nodes 0");
    access.hanse(&Vec::from_iter(line.split(' '))).await?;
    sleep(SETTLE_TIME).await;
    access.tenant_client(region, PROJECT, name)
}

async fn time_move(access: &Access, client: &Client, group: &str) -> Result<Figures> {
    let mut writes = tenant_writes(client, group);
    writes.wait_for_acks(5).await?;

    let started = Instant::now();
    access
        .hanse(&["move", LOCAL, "--project", PROJECT, "--store-group", group, "--yes"])
        .await?;
    let time = started.elapsed();
    writes.wait_for_acks(5).await?;

    let figures = vec![
        ("Move (s)".to_owned(), time.as_secs_f64()),
        (PAUSE.to_owned(), writes.outage(started).as_secs_f64()),
        ("Move, failed writes".to_owned(), writes.failures().len() as f64),
    ];
    writes.stop().await?;
    Ok(figures)
}

async fn idle_cost(access: &Access) -> Result<Figures> {
    let pids: Vec<u32> = REGIONS
        .iter()
        .map(|region| access.server_pid(region))
        .collect::<Result<_>>()?;
    let percent = async || {
        sleep(SETTLE_TIME).await;
        let ((), usage) = measure_usage(&pids, sleep(IDLE_TIME)).await;
        100.0 * usage.cpu.div_duration_f64(IDLE_TIME) / pids.len() as f64
    };

    let before = percent().await;
    let names = Vec::from_iter((0..IDLE_GROUPS).map(|n| format!("idle-{n}")));
    for (name, region) in names.iter().zip(REGIONS.into_iter().cycle()) {
        access
            .hanse(&["store-group", "create", name, "--multi-region", "--region", region])
            .await?;
    }
    let cost = (percent().await - before) / IDLE_GROUPS as f64;

    for name in &names {
        access.hanse(&["store-group", "delete", name, "--yes"]).await?;
    }
    Ok(vec![(IDLE_CPU.to_owned(), cost)])
}
