//! `kill -9` of the leader of three, and a restart with many keys.

use crate::load::closed_loop;
use crate::works::{Puts, fill, put};
use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::bench::usage::{Used, during, memory_mib};
use hanse_chaos_tests::bench::{Figures, Window};
use hanse_chaos_tests::store_cluster::{Cluster, Peer, Programs};
use hanse_state::pb::kv_client::KvClient;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// Between two tries of a client that writes during a fault.
const EVERY: Duration = Duration::from_millis(10);
/// For one try.
const TRY: Duration = Duration::from_secs(1);
/// For writes to resume.
const PATIENCE: Duration = Duration::from_secs(60);

/// The longest round trip that the default timing is for.
pub const APART: Duration = Duration::from_millis(50);
/// Between any two members: on one machine, and far apart.
pub const ROUND_TRIPS: [Duration; 2] = [Duration::ZERO, APART];

/// From the death of the leader until a surviving member acknowledges a write.
#[derive(Debug, Serialize)]
pub struct Kills {
    pub times: usize,
    pub round_trip: Duration,
    pub etcd: Figures,
    pub hanse: Figures,
}

impl Kills {
    pub async fn of_both(programs: &Programs, times: usize, round_trip: Duration) -> Result<Self> {
        Ok(Self {
            times,
            round_trip,
            etcd: leader_kills(Peer::Etcd, programs, times, round_trip).await?,
            hanse: leader_kills(Peer::Hanse, programs, times, round_trip).await?,
        })
    }
}

async fn leader_kills(peer: Peer, programs: &Programs, kills: usize, round_trip: Duration) -> Result<Figures> {
    let mut cluster = if round_trip.is_zero() {
        Cluster::start(peer, programs, 3).await?
    } else {
        Cluster::start_with_links(peer, programs, 3, round_trip / 2).await?
    };
    // Members that have served: what a new leader has to do may grow with the log.
    closed_loop(&cluster, 512, Window::of_seconds(5.0), Puts).await?;
    let mut times = Vec::new();
    for _ in 0..kills {
        let leader = cluster.leader().await?;
        let survivors: Vec<usize> = (0..cluster.nodes()).filter(|n| *n != leader).collect();
        let begun = Instant::now();
        cluster.kill(leader)?;
        let writes = survivors.iter().map(|n| Box::pin(resumes(&cluster, *n)));
        let (first, _, _) = futures::future::select_all(writes).await;
        first?;
        times.push(begun.elapsed());
        cluster.launch(leader)?;
        cluster.answers().await?;
    }
    Ok(Figures::of(times, Duration::from_secs(1), 0, Used::default()))
}

async fn resumes(cluster: &Cluster, member: usize) -> Result<()> {
    let (channel, begun) = (cluster.channel(member)?, Instant::now());
    let tries = futures::stream::FuturesUnordered::new();
    // A try that hangs must not keep the next one from being made: one is sent every 10 ms, as many clients would.
    let mut ticks = tokio::time::interval(EVERY);
    let mut tries = std::pin::pin!(tries);
    loop {
        ensure!(begun.elapsed() < PATIENCE, "no write for {PATIENCE:?}");
        tokio::select! {
            _ = ticks.tick() => {
                let mut kv = KvClient::new(channel.clone());
                tries.push(async move {
                    let put = put("/fault/probe".to_owned(), b"x".to_vec());
                    tokio::time::timeout(TRY, kv.put(put)).await.is_ok_and(|put| put.is_ok())
                });
            }
            Some(done) = futures::StreamExt::next(&mut tries), if !tries.is_empty() => if done {
                return Ok(());
            },
        }
    }
}

/// Memory with many keys, and how long a member takes to answer again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Bulk {
    pub keys: u64,
    pub memory_mib: u64,
    /// The most while they were written: what is resident afterwards depends on when memory was last written out.
    pub peak_mib: u64,
    pub restart_seconds: f64,
}

/// Fills one node, looks at its memory, kills it and starts it again.
pub async fn bulk(peer: Peer, programs: &Programs, keys: u64) -> Result<Bulk> {
    let mut cluster = Cluster::start(peer, programs, 1).await?;
    let (filled, used) = during(&cluster.processes(), fill(&cluster, "/bulk/", keys)).await;
    filled?;
    let memory_mib = memory_mib(&cluster.processes());
    cluster.kill(0)?;
    let begun = Instant::now();
    cluster.launch(0)?;
    cluster.answers().await.context("after the restart")?;
    Ok(Bulk {
        keys,
        memory_mib,
        peak_mib: used.memory_mib,
        restart_seconds: begun.elapsed().as_secs_f64(),
    })
}
