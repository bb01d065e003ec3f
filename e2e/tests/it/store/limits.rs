//! Tests the resource limits of a running `hanse store`. Excessive requests are rejected with etcd's error messages or
//! are bounded, and other clients are still served.

use anyhow::{Context as _, Result, bail, ensure};
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_e2e::usage::memory_mib;
use hanse_state::pb::{self, request_op::Request, watch_request::RequestUnion};
use hanse_state::pb::{kv_client::KvClient, watch_client::WatchClient};
use hanse_testkit::{TIMEOUT, eventually, hanse_binary, tool};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

/// Limit on the store's open files.
const FILE_LIMIT: usize = 1400;
/// Number of connections that the test opens. It exceeds the file limit.
const CONNECTIONS: usize = 1800;
/// Maximum number of watches per stream.
const MAX_WATCHES: usize = 20_000;
/// Maximum nesting depth of transactions.
const MAX_TXN_DEPTH: usize = 40;

fn put(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: vec![b'x'; bytes].into(),
        ..Default::default()
    }
}

/// Builds a put inside `depth` nested transactions.
fn nested(depth: usize) -> pb::TxnRequest {
    let op = |request| pb::RequestOp { request: Some(request) };
    let txn_of = |op| pb::TxnRequest {
        success: vec![op],
        ..Default::default()
    };
    (0..depth).fold(txn_of(op(Request::RequestPut(put("deep", 1)))), |inner, _| {
        txn_of(op(Request::RequestTxn(inner)))
    })
}

fn create(key: &str, start_revision: i64) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        key: key.to_owned().into(),
        start_revision,
        ..Default::default()
    };
    pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

/// Opens a watch stream that sends `requests` and then stays open.
async fn watch(channel: Channel, requests: Vec<pb::WatchRequest>) -> Result<Streaming<pb::WatchResponse>, Status> {
    use futures::StreamExt as _;
    let requests = futures::stream::iter(requests).chain(futures::stream::pending());
    let responses = WatchClient::new(channel).watch(requests).await?;
    Ok(responses.into_inner())
}

/// Returns the store's errors for requests that are too large, too long or too deeply nested.
async fn rejection_messages(channel: &Channel) -> Result<Vec<String>> {
    let mut kv = KvClient::new(channel.clone());
    let many = pb::TxnRequest {
        success: (0..129).map(|_| nested(0).success.remove(0)).collect(),
        ..Default::default()
    };
    let describe = |what: &str, response: Option<Status>| {
        let status = response.with_context(|| format!("{what} was accepted"))?;
        Ok::<_, anyhow::Error>(format!("{what}: {:?} {}", status.code(), status.message()))
    };
    let mut all = vec![
        describe("a value of 1.6 MiB", kv.put(put("a", 1_700_000)).await.err())?,
        describe("a value of 3 MB", kv.put(put("a", 3_000_000)).await.err())?,
        describe("129 operations", kv.txn(many).await.err())?,
        describe("129 transactions within each other", kv.txn(nested(129)).await.err())?,
    ];
    let large = "k".repeat(3_000_000);
    let rejection = match watch(channel.clone(), vec![create("a", 0), create(&large, 0)]).await {
        Err(status) => Some(status),
        Ok(mut responses) => loop {
            match responses.message().await {
                Ok(Some(_)) => {}
                Ok(None) => break None,
                Err(status) => break Some(status),
            }
        },
    };
    all.push(describe("a watch of a key of 3 MB", rejection)?);
    Ok(all)
}

/// Checks that another client's write is not starved, and returns its revision.
async fn check_put_is_served(channel: &Channel) -> Result<i64> {
    let result = tokio::time::timeout(TIMEOUT / 6, KvClient::new(channel.clone()).put(put("other", 10))).await;
    let response = result.context("the put timed out")?.context("the put failed")?;
    Ok(response
        .into_inner()
        .header
        .context("the response has no header")?
        .revision)
}

/// Checks that overly deep transactions are rejected. An entry that could not be decoded from the log would stop the
/// store permanently.
async fn check_deep_transactions(cluster: &mut StoreCluster) -> Result<()> {
    let mut kv = KvClient::new(cluster.channel(0)?);
    kv.txn(nested(MAX_TXN_DEPTH))
        .await
        .context("the nested transaction failed")?;
    for depth in [MAX_TXN_DEPTH + 1, 48, 49, 50, 51, 100] {
        let status = kv
            .txn(nested(depth))
            .await
            .err()
            .with_context(|| format!("depth {depth}"))?;
        ensure!(
            status.message().contains("too many operations"),
            "depth {depth}: {status}"
        );
    }
    cluster.kill(0)?;
    cluster.launch(0)?;
    cluster.wait_ready().await
}

/// Opens the maximum number of watches on one stream, and one more.
async fn check_watch_limit(cluster: &StoreCluster) -> Result<()> {
    let started = Instant::now();
    let channel = cluster.channel(0)?;
    let mut responses = watch(channel, (0..=MAX_WATCHES).map(|_| create("other", 0)).collect()).await?;
    let mut created = 0;
    let rejection = loop {
        let response = responses.message().await?.context("the stream ended")?;
        ensure!(response.created, "{response:?}");
        if response.canceled {
            break response.cancel_reason;
        }
        created += 1;
    };
    ensure!(
        created == MAX_WATCHES,
        "unexpected number of watches ({created}) before the rejection: {rejection}"
    );
    ensure!(rejection == "etcdserver: too many requests", "{rejection}");
    println!("{created} watches on one stream in {:.1?}", started.elapsed());
    let started = Instant::now();
    let revision = check_put_is_served(&cluster.channel(0)?).await?;
    for _ in 0..MAX_WATCHES {
        let response = responses.message().await?.context("the stream ended")?;
        ensure!(response.events.len() == 1 && response.header.is_some_and(|header| header.revision == revision));
    }
    println!("all of them have heard of a change after {:.1?}", started.elapsed());
    drop(responses);
    check_put_is_served(&cluster.channel(0)?).await?;
    Ok(())
}

/// Checks that memory stays bounded for unread watches that replay a history much larger than their buffers.
async fn check_unread_watches(cluster: &StoreCluster) -> Result<()> {
    const HISTORY: usize = 60;
    const UNREAD_WATCHES: usize = 1500;
    let mut kv = KvClient::new(cluster.channel(0)?);
    for _ in 0..HISTORY {
        kv.put(put("large", 1_000_000)).await?;
    }
    let process = [cluster.pid(0)?];
    let before = memory_mib(&process);
    let unread = watch(
        cluster.channel(0)?,
        (0..UNREAD_WATCHES).map(|_| create("large", 1)).collect(),
    )
    .await?;
    let started = Instant::now();
    let mut peak = before;
    while started.elapsed() < Duration::from_secs(6) {
        check_put_is_served(&cluster.channel(0)?).await?;
        peak = peak.max(memory_mib(&process));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    println!("{UNREAD_WATCHES} unread watches: {before} MiB before, {peak} MiB at most");
    ensure!(
        peak < before + 900,
        "{UNREAD_WATCHES} unread watches used {} MiB",
        peak - before
    );
    drop(unread);
    Ok(())
}

/// Requests all keys without reading the response.
async fn start_unread_list(channel: Channel) -> Result<Streaming<pb::RangeResponse>> {
    let mut call = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    call.ready().await?;
    let all = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..Default::default()
    };
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Range");
    let response = call.server_streaming(tonic::Request::new(all), path, ProstCodec::default());
    Ok(response.await?.into_inner())
}

/// Checks that memory stays bounded for large unread lists, and that the newest one can still be read.
async fn check_unread_lists(cluster: &StoreCluster) -> Result<()> {
    const KEYS: usize = 60;
    const LISTS: usize = 60;
    let mut kv = KvClient::new(cluster.channel(0)?);
    for key in 0..KEYS {
        kv.put(put(&format!("long/{key}"), 1_000_000)).await?;
    }
    let process = [cluster.pid(0)?];
    let before = memory_mib(&process);
    let mut unread = Vec::new();
    let mut peak = before;
    for _ in 0..LISTS {
        unread.push(start_unread_list(cluster.channel(0)?).await?);
        peak = peak.max(memory_mib(&process));
    }
    check_put_is_served(&cluster.channel(0)?).await?;
    println!("{LISTS} unread lists of {KEYS} MB: {before} MiB before, {peak} MiB at most");
    // The limit is 1 GiB. Lists under construction and memory retained by the allocator add to that.
    ensure!(peak < before + 1800, "unread lists used {} MiB", peak - before);
    let first = unread.remove(0).message().await;
    let status = first.err().context("the oldest unread list was not evicted")?;
    ensure!(status.code() == tonic::Code::ResourceExhausted, "{status}");
    let last = unread
        .pop()
        .context("no list was started")?
        .message()
        .await?
        .context("the list stream returned no response")?;
    ensure!(last.kvs.len() > KEYS, "{} keys", last.kvs.len());
    Ok(())
}

/// Opens more connections than the file limit. The excess must wait, and the store must keep spare file descriptors.
async fn check_connection_limit(cluster: &StoreCluster) -> Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("raise the limit on open files")?;
    let address = cluster.urls()[0].trim_start_matches("http://").to_owned();
    let existing = cluster.channel(0)?;
    check_put_is_served(&existing).await?;
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        // Connections in the kernel's accept queue also count as connected, until that queue is full.
        match tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(&address)).await {
            Ok(connection) => connections.push(connection.context("connect")?),
            Err(_) => break,
        }
    }
    let dir = format!("/proc/{}/fd", cluster.pid(0)?);
    let files = std::fs::read_dir(&dir).context("count the store's files")?.count();
    println!(
        "{} connections, and the store has {files} of {FILE_LIMIT} files open",
        connections.len()
    );
    ensure!(files < FILE_LIMIT - 200, "{files} of {FILE_LIMIT} files are open");
    check_put_is_served(&existing).await?;
    drop(connections);
    eventually("a new client to be served", async || {
        check_put_is_served(&cluster.channel(0)?).await
    })
    .await?;
    Ok(())
}

/// Writes a wrapper script that runs the binary with a low file limit.
fn file_limit_wrapper(dir: &Path) -> Result<std::path::PathBuf> {
    let script = dir.join("hanse");
    let text = format!(
        "#!/bin/sh\nulimit -n {FILE_LIMIT}\nexec '{}' \"$@\"\n",
        hanse_binary().display()
    );
    std::fs::write(&script, text)?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excessive_requests_are_rejected_like_etcd_or_bounded() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let programs = StorePrograms {
        etcd: tool("etcd"),
        hanse: file_limit_wrapper(dir.path())?,
        data: std::env::temp_dir(),
    };
    let mut cluster = StoreCluster::start(StoreKind::Hanse, &programs, 1).await?;
    let etcd = StoreCluster::start(StoreKind::Etcd, &programs, 1).await?;
    let ours = rejection_messages(&cluster.channel(0)?).await?;
    let theirs = rejection_messages(&etcd.channel(0)?).await?;
    drop(etcd);
    if ours != theirs {
        bail!("the rejections differ\nHanse: {ours:#?}\netcd: {theirs:#?}");
    }
    check_deep_transactions(&mut cluster).await?;
    check_watch_limit(&cluster).await?;
    check_unread_watches(&cluster).await?;
    check_unread_lists(&cluster).await?;
    check_connection_limit(&cluster).await
}
