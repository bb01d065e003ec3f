//! Kills servers with `kill -9` while clients write and watch through the load balancer.
//!
//! A tenant hosted in `us` and the management API must recover without losing an acknowledged write. A write
//! that one region has acknowledged must be visible in the others at once.

use anyhow::{Context as _, Result, ensure};
use futures::FutureExt as _;
use futures::future::try_join_all;
use hanse_chaos_tests::load::{WriteOutcome, check_no_lost_writes};
use hanse_chaos_tests::writers::{
    config_map_names, management_writes, project_names, tenant_writes, write_and_read_project,
};
use hanse_chaos_tests::{Watcher, WriteLoad};
use hanse_e2e::{Installation, MANAGEMENT, REGIONS};
use std::sync::Arc;
use std::time::Instant;

/// Number of acknowledgements before and after each fault, for clients with a persistent connection and for the slower
/// kubectl.
const CLIENT_ACKS: usize = 30;
const KUBECTL_ACKS: usize = 4;
/// Number of passes over all pairs of regions.
const PASSES: usize = 12;

/// Creates a project in one region and reads it in another, for all pairs of `regions`.
async fn check_all_pairs(installation: &Installation, prefix: &str, regions: &[&str]) -> Result<()> {
    let mut clients = Vec::new();
    for region in regions {
        clients.push((region, installation.client(&format!("{MANAGEMENT}_{region}")).await?));
    }

    for pass in 0..PASSES {
        for (from, writer) in &clients {
            for (to, reader) in &clients {
                let name = format!("{prefix}-{pass}-{from}-{to}");
                write_and_read_project(writer, reader, &name)
                    .await
                    .with_context(|| format!("write {name} in {from} and read it in {to}"))?;
            }
        }
    }
    Ok(())
}

/// Checks that reads see all earlier writes right after the leader dies and after it returns.
async fn check_read_your_writes(installation: &Installation) -> Result<()> {
    let leader = installation.leader(0)?;
    installation.process("server", &leader)?.kill()?;
    installation.leader(0)?;
    let survivors: Vec<&str> = REGIONS.into_iter().filter(|region| *region != leader).collect();
    check_all_pairs(installation, "second", &survivors).await?;

    installation.hanse(&["start", &leader])?;
    check_all_pairs(installation, "third", &REGIONS).await
}

/// Starts a workload in which each attempt is a new kubectl process: a new connection, discovery, and a write.
fn kubectl_writes(installation: &Arc<Installation>, context: &str) -> WriteLoad {
    let installation = installation.clone();
    let context = context.to_owned();
    let write = move |name: String| {
        let command = installation.kubectl_command(&context, &["create", "configmap", &name]);
        async move {
            let output = tokio::process::Command::from(command).kill_on_drop(true).output().await;
            let output = match output {
                Ok(output) => output,
                Err(error) => return WriteOutcome::Failed(error.to_string()),
            };
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            match output.status.success() {
                true => WriteOutcome::Acknowledged,
                false if stderr.contains("already exists") => WriteOutcome::AlreadyExists,
                false => WriteOutcome::Failed(stderr),
            }
        }
        .boxed()
    };
    WriteLoad::start("kubectl", "k", Box::new(write))
}

/// Kills the server of `region`, checks that all workloads recover, and restarts it.
async fn kill_and_restart(
    installation: &Installation,
    what: &str,
    region: &str,
    loads: &mut [(&mut WriteLoad, usize)],
) -> Result<()> {
    try_join_all(loads.iter_mut().map(|(load, count)| load.wait_for_acks(*count))).await?;
    let server = installation.process("server", region)?;
    let killed_at = Instant::now();
    server.kill()?;
    try_join_all(loads.iter_mut().map(|(load, count)| load.wait_for_acks(*count))).await?;
    for (load, _) in loads {
        load.print_outage(what, killed_at);
    }
    let started = Instant::now();
    installation.hanse(&["start", region])?;
    println!("{what}: {region} is back after {:.1?}", started.elapsed());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_recover_when_a_server_is_killed() -> Result<()> {
    let installation = Arc::new(Installation::up()?);
    installation.disable_failover()?;
    check_all_pairs(&installation, "first", &REGIONS).await?;

    let context = installation.create_tenant("work", "us")?;
    let tenant = installation.client(&context).await?;
    let management = installation.client(MANAGEMENT).await?;
    let watcher = Watcher::start(tenant.clone()).await?;
    let mut w = tenant_writes(&tenant, "w");
    let mut m = management_writes(&management, "m");
    let mut k = kubectl_writes(&installation, &context);
    let mut loads = [(&mut w, CLIENT_ACKS), (&mut m, CLIENT_ACKS), (&mut k, KUBECTL_ACKS)];
    kill_and_restart(&installation, "server eu killed", "eu", &mut loads).await?;
    // The clients and the watch must also continue across a move of the store.
    ensure!(installation.store_group("work")?.0 == "us");
    installation.hanse("move work --store-group ap --yes")?;
    let (name, store) = installation.store_group("work")?;
    ensure!(name == "ap", "the store is in the group {name}");
    for (group, name) in [(0, "management group"), (store, "tenant store")] {
        let leader = installation.leader(group)?;
        let what = format!("leader of the {name} ({leader}) killed");
        kill_and_restart(&installation, &what, &leader, &mut loads).await?;
    }
    let w = w.stop().await?;
    let m = m.stop().await?;
    let k = k.stop().await?;
    watcher.check_seen_once(&[w.clone(), k.clone()].concat()).await?;
    for region in REGIONS {
        let found = config_map_names(&installation.client(&format!("{context}_{region}")).await?).await?;
        check_no_lost_writes(&format!("tenant writes through {region}"), &w, &found)?;
        check_no_lost_writes(&format!("kubectl writes through {region}"), &k, &found)?;
        let found = project_names(&installation.client(&format!("{MANAGEMENT}_{region}")).await?).await?;
        check_no_lost_writes(&format!("management writes through {region}"), &m, &found)?;
    }
    drop(watcher);

    check_read_your_writes(&installation).await?;
    Arc::into_inner(installation)
        .context("the installation is still in use")?
        .finish()
}
