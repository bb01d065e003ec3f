//! Rolling upgrade tests.
//!
//! Members are replaced one by one under load. No put through the other members may fail, and in the end every member
//! must have every acknowledged key. The feature level rises once the last old member is gone. A feature that needs the
//! new level is rejected with a reason until then, and works afterwards.
//!
//! `HANSE_OLD_BINARY` is the older binary, which must have an earlier feature level for the second test. Without it,
//! the tests are skipped. `consensus/tests/cluster/levels.rs` tests a server next to a simulated older one.

#![allow(missing_docs, reason = "test code")]

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use hanse_chaos_tests::programs::binary;
use hanse_chaos_tests::standstill::Standstills;
use hanse_chaos_tests::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_state::machine::level::MAX_LEVEL;
use hanse_state::pb;
use hanse_state::pb::kv_client::KvClient;
use std::collections::HashSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tonic::transport::Channel;

const MEMBERS: usize = 3;
const WRITERS: usize = 6;
/// Value of `excluded` when all members are available.
const NO_MEMBER: usize = MEMBERS;
/// Loopback address block of the installation.
const BLOCK: u8 = 68;
/// Timeout for a region to restart with another binary.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout of a put.
const PUT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Shared {
    /// The member that clients must avoid.
    excluded: AtomicUsize,
    stop: AtomicBool,
    done: [AtomicUsize; WRITERS],
}

fn key_prefix(writer: usize) -> String {
    format!("/mixed/{writer}/")
}

/// Puts keys sequentially through the available members. Returns the keys, or the first failure.
async fn run_writer(writer: usize, channels: Vec<Channel>, shared: Arc<Shared>) -> Result<Vec<String>> {
    let standstills = Standstills::watch();
    let (mut number, mut keys) = (0, Vec::new());
    while !shared.stop.load(Ordering::SeqCst) {
        let member = (number + writer) % MEMBERS;
        if member != shared.excluded.load(Ordering::SeqCst) {
            let key = format!("{}{number}", key_prefix(writer));
            let put = pb::PutRequest {
                key: key.clone().into(),
                value: "x".into(),
                ..Default::default()
            };
            let result = tokio::time::timeout(PUT_TIMEOUT, KvClient::new(channels[member].clone()).put(put)).await;
            match result {
                Ok(Ok(_)) => keys.push(key),
                // Retry the put. Acknowledged keys are verified at the end.
                _ if standstills.excuse(Instant::now(), PUT_TIMEOUT) => continue,
                failed => anyhow::bail!("put {number} of writer {writer} through member {member}: {failed:?}"),
            }
        }
        number += 1;
        shared.done[writer].fetch_add(1, Ordering::SeqCst);
    }
    Ok(keys)
}

/// Waits until each writer has completed the put that it had in flight.
async fn wait_for_progress(shared: &Shared) -> Result<()> {
    let started = Instant::now();
    for done in &shared.done {
        let before = done.load(Ordering::SeqCst);
        while done.load(Ordering::SeqCst) < before + 2 {
            ensure!(started.elapsed() < PUT_TIMEOUT * 4, "the load is not making progress");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    Ok(())
}

/// Checks with a serializable read that `member` has all of a writer's keys.
async fn check_keys_present(cluster: &StoreCluster, member: usize, writer: usize, keys: &[String]) -> Result<()> {
    let mut range_end = key_prefix(writer).into_bytes();
    *range_end.last_mut().context("empty prefix")? += 1;
    let range = pb::RangeRequest {
        key: key_prefix(writer).into(),
        range_end: range_end.into(),
        keys_only: true,
        serializable: true,
        ..Default::default()
    };
    let reply = KvClient::new(cluster.channel(member)?).range(range).await;
    let reply = reply
        .with_context(|| format!("read from member {member}"))?
        .into_inner();
    let present: HashSet<&[u8]> = reply.kvs.iter().map(|kv| kv.key.as_ref()).collect();
    let lost: Vec<&String> = keys.iter().filter(|key| !present.contains(key.as_bytes())).collect();
    ensure!(lost.is_empty(), "acknowledged, but not on member {member}: {lost:?}");
    Ok(())
}

fn old_binary() -> Option<PathBuf> {
    let old = std::env::var_os("HANSE_OLD_BINARY").filter(|path| !path.is_empty());
    if old.is_none() {
        println!("skipped: HANSE_OLD_BINARY names no older program");
    }
    old.map(Into::into)
}

/// Returns the feature level from the metrics of a member that runs the newer build.
fn feature_level(url: &str) -> Result<u32> {
    let address = url.strip_prefix("http://").context("no http URL")?;
    let mut stream = TcpStream::connect(address).context("reach a member")?;
    write!(stream, "GET /metrics HTTP/1.0\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let found = text
        .lines()
        .find_map(|line| line.strip_prefix("hanse_store_feature_level "));
    found
        .context("no level among the metrics")?
        .trim()
        .parse()
        .context("read the level")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_completes_without_a_failed_put() -> Result<()> {
    let Some(old) = old_binary() else { return Ok(()) };
    let new = binary()?;
    let programs = StorePrograms {
        etcd: PathBuf::new(),
        hanse: old,
        data: std::env::temp_dir(),
    };
    let mut cluster = StoreCluster::start(StoreKind::Hanse, &programs, MEMBERS).await?;
    let channels: Vec<Channel> = (0..MEMBERS).map(|n| cluster.channel(n)).collect::<Result<_>>()?;
    let shared = Arc::new(Shared::default());
    shared.excluded.store(NO_MEMBER, Ordering::SeqCst);
    let writers: Vec<_> = (0..WRITERS)
        .map(|n| tokio::spawn(run_writer(n, channels.clone(), shared.clone())))
        .collect();
    let first = cluster.leader().await?;
    let mut levels = Vec::new();
    // Upgrade the leader last, so that it first replicates to newer followers.
    for n in [(first + 1) % MEMBERS, (first + 2) % MEMBERS, first] {
        shared.excluded.store(n, Ordering::SeqCst);
        wait_for_progress(&shared).await?;
        cluster.stop(n).await?;
        cluster.set_binary(n, new.clone());
        cluster.launch(n)?;
        cluster.wait_member_ready(n).await?;
        shared.excluded.store(NO_MEMBER, Ordering::SeqCst);
        wait_for_progress(&shared).await?;
        let hashes = cluster.hashes().await?;
        ensure!(
            hashes.windows(2).all(|pair| pair[0] == pair[1]),
            "contents differ: {hashes:?}"
        );
        levels.push(feature_level(cluster.urls()[n])?);
        println!(
            "member {n} runs the newer build; content hash {:08x} on all, feature level {:?}",
            hashes[0],
            levels.last()
        );
    }
    let started = Instant::now();
    // If the older binary has the same feature level, there is nothing to wait for.
    while levels[1] < MAX_LEVEL && feature_level(cluster.urls()[first])? <= levels[1] {
        ensure!(started.elapsed() < PUT_TIMEOUT, "the level stays at {}", levels[1]);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    ensure!(
        levels[0] == levels[1],
        "it rose before the last old member was gone: {levels:?}"
    );
    println!(
        "all run the newer build, and the level is {}",
        feature_level(cluster.urls()[first])?
    );
    shared.stop.store(true, Ordering::SeqCst);
    let writers = futures::future::try_join_all(writers).await?;
    // This waits until every member has applied the last put, and so all earlier ones.
    cluster.hashes().await?;
    for (number, keys) in writers.into_iter().enumerate() {
        let keys = keys.context("a put failed")?;
        ensure!(!keys.is_empty(), "writer {number} put nothing");
        for member in 0..MEMBERS {
            check_keys_present(&cluster, member, number, &keys).await?;
        }
        println!("{} puts of one client: none failed, all are on each member", keys.len());
    }
    Ok(())
}

/// Restores a tenant from a backup, which the older binary does not support.
fn restore_tenant(installation: &Installation, file: &str) -> std::result::Result<(), String> {
    let done = installation.hanse(&["restore", file, "--tenant", "t"]);
    done.map(drop).map_err(|error| format!("{error:#}"))
}

#[test]
fn new_feature_is_rejected_until_all_servers_are_upgraded() -> Result<()> {
    let Some(old) = old_binary() else { return Ok(()) };
    let new = binary()?;
    let mut installation = Installation::new(BLOCK)?;
    installation.set_binary(old);
    installation.ensure_up()?;
    let context = installation.create_tenant("t", "eu")?;
    installation.kubectl(&context, &["create", "configmap", "kept", "--from-literal=v=1"])?;
    let file = installation.scratch_path("all.backup").display().to_string();
    installation.hanse(&["backup", &file])?;
    installation.kubectl(&context, &["delete", "configmap", "kept"])?;
    installation.set_binary(new);
    for (region, others) in [("eu", 2), ("us", 1), ("ap", 0)] {
        installation.hanse(&["kill", region])?;
        installation.wait_until("the start", UPGRADE_TIMEOUT, || {
            installation.hanse(&["start", region]).map(drop)
        })?;
        if others == 0 {
            break;
        }
        // The request may reach an old or a new server, and the old ones do not know it.
        let mut message = String::new();
        installation.wait_until("a refusal with its reason", UPGRADE_TIMEOUT, || {
            message = restore_tenant(&installation, &file)
                .err()
                .context("it was done beside an old server")?;
            ensure!(
                message.contains("upgrade all servers to a version that supports it"),
                "{message}"
            );
            Ok(())
        })?;
        println!(
            "{region} runs the newer build, {others} do not: {}",
            message.lines().last().unwrap_or_default()
        );
    }
    let elapsed = installation.wait_until("the restore", UPGRADE_TIMEOUT, || {
        restore_tenant(&installation, &file).map_err(anyhow::Error::msg)
    })?;
    println!("all run the newer build: the tenant was put back after {elapsed:.1?}");
    installation.wait_until("what was restored", UPGRADE_TIMEOUT, || {
        installation.kubectl(&context, &["get", "configmap", "kept"]).map(drop)
    })?;
    installation.finish()
}
