//! Partitions the server in a tenant's region from the other servers, but not from the agent. The tenant must keep
//! working through the other servers.

use anyhow::{Context as _, Result};
use hanse_chaos_tests::Watcher;
use hanse_chaos_tests::partition::PartitionProxy;
use hanse_chaos_tests::writers::tenant_writes;
use hanse_e2e::Installation;
use std::fs;
use std::net::SocketAddr;
use std::time::Instant;

/// Regions and the third byte of their addresses.
const REGIONS: [(&str, u8); 3] = [("eu", 1), ("us", 2), ("ap", 3)];
/// The region that is partitioned.
const PARTITIONED: u8 = 2;
const ACKS_BEFORE: usize = 20;
const ACKS_DURING: usize = 150;

/// Inserts a proxy into each link between the partitioned server and the others. The servers must be stopped.
async fn insert_proxies(installation: &Installation) -> Result<Vec<PartitionProxy>> {
    let raft_address = |region| SocketAddr::from((installation.ip(region, 1), 8444));
    let mut proxies = Vec::new();
    for (name, from) in REGIONS {
        let file = installation.region_dir(name).join("server.toml");
        let mut config = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
        for (_, to) in REGIONS {
            if from != to && (from == PARTITIONED || to == PARTITIONED) {
                let proxy_address = SocketAddr::from((installation.ip(100 + from, to), 8444));
                proxies.push(PartitionProxy::open(proxy_address, raft_address(to)).await?);
                config = config.replace(
                    &format!("raft = \"{}\"", raft_address(to)),
                    &format!("raft = \"{proxy_address}\""),
                );
            }
        }
        fs::write(&file, config)?;
    }
    Ok(proxies)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_fails_over_when_its_regions_server_is_partitioned() -> Result<()> {
    let installation = Installation::up()?;
    installation.hanse("down")?;
    let proxies = insert_proxies(&installation).await?;
    installation.ensure_up()?;
    let context = installation.create_tenant("work", "us")?;
    let client = installation.client(&format!("{context}_eu")).await?;
    let watcher = Watcher::start(client.clone()).await?;
    let mut load = tenant_writes(&client, "w");
    load.wait_for_acks(ACKS_BEFORE).await?;
    let partitioned_at = Instant::now();
    proxies.iter().for_each(PartitionProxy::cut);
    // The first of these may have been acknowledged before the partition.
    load.wait_for_acks(3).await?;
    load.print_outage("us is cut off", partitioned_at);
    let recovered_at = Instant::now();
    load.wait_for_acks(ACKS_DURING).await?;
    println!("{ACKS_DURING} writes took {:.1?}", recovered_at.elapsed());
    load.print_outage("while us is cut off", recovered_at);
    let written = load.stop().await?;
    watcher.check_seen_once(&written).await?;
    drop(watcher);
    installation.finish()
}
