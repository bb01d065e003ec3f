//! Fault benchmarks: failover after `kill -9` of the leader of three members, and restart with many keys.

use super::client::closed_loop;
use super::requests::put;
use super::workloads::{Puts, preload};
use crate::measure::{RunStats, Window};
use anyhow::{Result, ensure};
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_e2e::usage::{ResourceUsage, measure_usage, memory_mib};
use hanse_state::pb::kv_client::KvClient;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// Interval between probe writes during a fault.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout of one probe write.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for writes to resume.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest round-trip time that the default Raft timing is designed for.
pub(super) const WAN_ROUND_TRIP: Duration = Duration::from_millis(50);
/// Round-trip times between members: on one machine, and across regions.
pub(super) const ROUND_TRIPS: [Duration; 2] = [Duration::ZERO, WAN_ROUND_TRIP];

/// Failover times, from the leader's death until a surviving member acknowledges a write.
#[derive(Debug, Serialize)]
pub(super) struct FailoverStats {
    pub times: usize,
    pub round_trip: Duration,
    pub etcd: RunStats,
    pub hanse: RunStats,
}

impl FailoverStats {
    pub(super) async fn measure(programs: &StorePrograms, times: usize, round_trip: Duration) -> Result<Self> {
        Ok(Self {
            times,
            round_trip,
            etcd: leader_kills(StoreKind::Etcd, programs, times, round_trip).await?,
            hanse: leader_kills(StoreKind::Hanse, programs, times, round_trip).await?,
        })
    }
}

async fn leader_kills(
    store: StoreKind,
    programs: &StorePrograms,
    kills: usize,
    round_trip: Duration,
) -> Result<RunStats> {
    let mut cluster = if round_trip.is_zero() {
        StoreCluster::start(store, programs, 3).await?
    } else {
        StoreCluster::start_with_links(store, programs, 3, round_trip / 2).await?
    };

    // Fill the log first, because a new leader's work may grow with it.
    closed_loop(&cluster, 512, Window::from_seconds(5.0), Puts).await?;

    let mut failover_times = Vec::new();
    for _ in 0..kills {
        let leader = cluster.leader().await?;
        let survivors: Vec<usize> = (0..cluster.nodes()).filter(|n| *n != leader).collect();

        let started = Instant::now();
        cluster.kill(leader)?;
        let writes = survivors.iter().map(|n| Box::pin(wait_for_write(&cluster, *n)));
        let (first, _, _) = futures::future::select_all(writes).await;
        first?;
        failover_times.push(started.elapsed());

        cluster.launch(leader)?;
        cluster.wait_ready().await?;
    }

    Ok(RunStats::from_latencies(
        failover_times,
        Duration::from_secs(1),
        0,
        ResourceUsage::default(),
    ))
}

async fn wait_for_write(cluster: &StoreCluster, member: usize) -> Result<()> {
    let channel = cluster.channel(member)?;
    let started = Instant::now();
    let mut probes = std::pin::pin!(futures::stream::FuturesUnordered::new());
    // Send a probe every 10 ms, as many clients would, so that a hung probe does not delay the next.
    let mut ticks = tokio::time::interval(PROBE_INTERVAL);

    loop {
        ensure!(
            started.elapsed() < RECOVERY_TIMEOUT,
            "no write succeeded within {RECOVERY_TIMEOUT:?}"
        );
        tokio::select! {
            _ = ticks.tick() => {
                let mut kv = KvClient::new(channel.clone());
                probes.push(async move {
                    let put = put("/fault/probe".to_owned(), b"x".to_vec());
                    tokio::time::timeout(PROBE_TIMEOUT, kv.put(put)).await.is_ok_and(|put| put.is_ok())
                });
            }
            Some(done) = futures::StreamExt::next(&mut probes), if !probes.is_empty() => if done {
                return Ok(());
            },
        }
    }
}

/// Memory use and restart time of a member with many keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct BulkStats {
    pub keys: u64,
    pub memory_mib: u64,
    /// Peak memory while the keys were written. Memory afterwards depends on the timing of the last flush.
    pub peak_mib: u64,
    pub restart_seconds: f64,
}

/// Fills one member, measures its memory, and then kills and restarts it.
pub(super) async fn measure_bulk(store: StoreKind, programs: &StorePrograms, keys: u64) -> Result<BulkStats> {
    let mut cluster = StoreCluster::start(store, programs, 1).await?;
    let (filled, usage) = measure_usage(&cluster.pids(), preload(&cluster, "/bulk/", keys)).await;
    filled?;
    let memory_mib = memory_mib(&cluster.pids());

    cluster.kill(0)?;
    let started = Instant::now();
    cluster.launch(0)?;
    // This wait is the measurement, so it polls at a fixed interval, unlike `StoreCluster::wait_ready`.
    wait_for_write(&cluster, 0).await?;
    Ok(BulkStats {
        keys,
        memory_mib,
        peak_mib: usage.memory_mib,
        restart_seconds: started.elapsed().as_secs_f64(),
    })
}
