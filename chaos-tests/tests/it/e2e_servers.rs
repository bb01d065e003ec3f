//! Tests automatic rejoin of a `hanse store` member that lost the end of its log. It rejoins as a new member with the
//! same command line, while a client writes through another member without a failed put. A second loss stops it until
//! an administrator has moved the old data away.

use anyhow::{Context as _, Result, bail, ensure};
use futures::FutureExt as _;
use hanse_chaos_tests::WriteLoad;
use hanse_chaos_tests::load::{WriteOutcome, check_no_lost_writes};
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_state::engine::{Cf, Engine as _, Reader as _, RocksEngine, RocksOptions, WriteBatch};
use hanse_state::keys::{GroupId, prefix_end};
use hanse_state::pb;
use hanse_state::pb::cluster_client::ClusterClient;
use hanse_state::pb::kv_client::KvClient;
use hanse_testkit::{eventually, hanse_binary};
use std::fs;
use std::path::{Path, PathBuf};
use tonic::transport::Channel;

/// Number of acknowledgements between two steps.
const ACKS_PER_PHASE: usize = 20;
/// Number of log entries that are removed.
const LOST_ENTRIES: u64 = 10;

fn puts(channel: Channel) -> WriteLoad {
    let write = move |name: String| {
        let mut client = KvClient::new(channel.clone());
        async move {
            let put = pb::PutRequest {
                key: name.into(),
                value: "x".into(),
                ..Default::default()
            };
            match client.put(put).await {
                Ok(_) => WriteOutcome::Acknowledged,
                Err(status) => WriteOutcome::Failed(status.to_string()),
            }
        }
        .boxed()
    };
    WriteLoad::start("puts", "/k", Box::new(write))
}

/// Removes the last entries of the management group's log, while the log watermark still covers them.
fn lose_entries(data: &Path) -> Result<()> {
    let engine = RocksEngine::open(&data.join("store"), &RocksOptions::default())?;
    let prefix = GroupId::MANAGEMENT.prefix();
    let end = prefix_end(&prefix);
    let last = engine.last(Cf::Log, &prefix, &end)?.context("the log is empty")?.0;
    let index = last.last_chunk().map(|bytes| u64::from_be_bytes(*bytes));
    let index = index.context("the log key has no index")?;
    let first = [prefix.as_slice(), &(index + 1 - LOST_ENTRIES).to_be_bytes()].concat();
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Log, first, end);
    engine.write(batch, true)?;
    let mark = format!("hanse log mark 1\n{}\nterm 0\n", index + 1);
    hanse_state::engine::marker_file::write(&data.join("raft/log-management.mark"), &mark)
        .context("write the watermark file")
}

/// Returns the member called `name`, as member `via` lists it.
async fn member(cluster: &StoreCluster, via: usize, name: &str) -> Result<pb::Member> {
    let request = pb::MemberListRequest { linearizable: true };
    let reply = ClusterClient::new(cluster.channel(via)?).member_list(request).await?;
    let mut named = reply.into_inner().members.into_iter().filter(|one| one.name == name);
    let found = named.next().with_context(|| format!("no member {name}"))?;
    ensure!(named.next().is_none(), "two members are called {name}");
    Ok(found)
}

/// Waits until member `n` has an ID other than `old` and accepts writes.
async fn wait_for_rejoin(cluster: &StoreCluster, (n, via): (usize, usize), old: u64) -> Result<u64> {
    let id = eventually("the member's new ID", async || {
        // The member list must be available and correct throughout, so an error ends the wait.
        match (member(cluster, via, &format!("m{n}")).await, cluster.id(n).await) {
            (Err(error), _) => Ok(Err(error)),
            (Ok(listed), Ok(id)) if id == listed.id && id != old => Ok(Ok(id)),
            (Ok(listed), id) => bail!("{listed:?} reports {id:?}; end of its log: {}", cluster.log_tail(n)),
        }
    })
    .await??;
    cluster.wait_member_ready(n).await?;
    Ok(id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_lost_entries_rejoins_without_a_failed_put() -> Result<()> {
    let programs = StorePrograms {
        etcd: PathBuf::new(),
        hanse: hanse_binary(),
        data: std::env::temp_dir(),
    };
    let mut cluster = StoreCluster::start(StoreKind::Hanse, &programs, 3).await?;
    let via = cluster.leader().await?;
    let lost = (via + 1) % 3;
    let data = cluster.dir().join(format!("m{lost}"));
    let mut load = puts(cluster.channel(via)?);
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    let first = cluster.id(lost).await?;
    cluster.kill(lost)?;
    lose_entries(&data)?;
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    cluster.launch(lost)?;
    let second = wait_for_rejoin(&cluster, (lost, via), first).await?;
    ensure!(data.join("lost-data/store").is_dir(), "the old data was not preserved");
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    // A restart with the same command line keeps the new ID.
    cluster.kill(lost)?;
    cluster.launch(lost)?;
    cluster.wait_member_ready(lost).await?;
    ensure!(cluster.id(lost).await? == second, "the member's ID changed again");
    // It rejoins only once, until an administrator moves the old data away.
    cluster.kill(lost)?;
    lose_entries(&data)?;
    cluster.launch(lost)?;
    let exited = eventually("the member's exit", async || cluster.has_exited(lost).unwrap()).await;
    let log = cluster.log_tail(lost);
    ensure!(exited.is_ok() && log.contains("move that directory away"), "{log}");
    fs::rename(data.join("lost-data"), cluster.dir().join("looked-at"))?;
    cluster.launch(lost)?;
    wait_for_rejoin(&cluster, (lost, via), second).await?;
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    let failures = load.failures();
    ensure!(failures.is_empty(), "{} puts failed: {failures:?}", failures.len());
    let written = load.stop().await?;
    let hashes = cluster.hashes().await?;
    ensure!(
        hashes.iter().all(|hash| *hash == hashes[0]),
        "contents differ: {hashes:?}"
    );
    let range = pb::RangeRequest {
        key: "/k".into(),
        range_end: "/l".into(),
        ..Default::default()
    };
    let reply = KvClient::new(cluster.channel(lost)?).range(range).await?.into_inner();
    let found: Vec<String> = reply
        .kvs
        .iter()
        .map(|kv| String::from_utf8_lossy(&kv.key).into_owned())
        .collect();
    check_no_lost_writes("puts, through the member that came back", &written, &found)
}
