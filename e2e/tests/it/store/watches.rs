//! Tests watches that require a leader, as kube-apiserver's do, during a `hanse store` election.

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_state::pb::{self, kv_client::KvClient, watch_client::WatchClient, watch_request::RequestUnion};
use hanse_testkit::{TIMEOUT, hanse_binary};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

const MEMBERS: usize = 3;
/// Link delay that makes an election long enough for many watches to start during it.
const LINK_DELAY: Duration = Duration::from_millis(25);
/// Time for which a new watch must wait for a leader.
const LEADER_WAIT: Duration = Duration::from_secs(3);

/// Opens and closes a watch. Returns the Raft term in which it was created, or `None` if there was no leader for
/// [`LEADER_WAIT`]. An earlier rejection is an error.
async fn watch(channel: Channel) -> Result<Option<u64>> {
    let create = pb::WatchCreateRequest {
        key: "k".into(),
        ..Default::default()
    };
    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let mut request = tonic::Request::new(futures::stream::iter([create]).chain(futures::stream::pending()));
    request.metadata_mut().insert("hasleader", "true".parse()?);
    let started = Instant::now();
    let mut responses = match WatchClient::new(channel).watch(request).await {
        Err(status) if status.message() == "etcdserver: no leader" && started.elapsed() >= LEADER_WAIT => {
            return Ok(None);
        }
        response => response
            .with_context(|| format!("rejected after {:?}", started.elapsed()))?
            .into_inner(),
    };
    let created = responses
        .message()
        .await?
        .context("the stream ended without a response")?;
    Ok(Some(created.header.context("the response has no header")?.raft_term))
}

/// Opens watches without a pause, until `is_done` accepts a result of [`watch`].
async fn watch_until(channel: &Channel, is_done: impl Fn(Option<u64>) -> bool) -> Result<()> {
    let started = Instant::now();
    while !is_done(watch(channel.clone()).await.context("start a watch")?) {
        ensure!(started.elapsed() < TIMEOUT, "no change of leader within {TIMEOUT:?}");
    }
    Ok(())
}

/// The watches of a killed member move to the others immediately. If one were rejected, kube-apiserver would
/// reinitialize its cache, which ends the watches of all its clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_created_during_an_election_is_not_rejected() -> Result<()> {
    let programs = StorePrograms {
        etcd: PathBuf::new(),
        hanse: hanse_binary(),
        data: std::env::temp_dir(),
    };
    let mut cluster = StoreCluster::start_with_links(StoreKind::Hanse, &programs, MEMBERS, LINK_DELAY).await?;
    let leader = cluster.leader().await?;
    let term = watch(cluster.channel(leader)?).await?.context("there is no leader")?;
    let [first, second] = [1, 2].map(|step| cluster.channel((leader + step) % MEMBERS));
    let first = first?;
    let second = second?;
    cluster.kill(leader)?;
    tokio::try_join!(
        watch_until(&first, |created| created > Some(term)),
        watch_until(&second, |created| created > Some(term))
    )?;
    let put = pb::PutRequest {
        key: "k".into(),
        ..Default::default()
    };
    KvClient::new(first.clone())
        .put(put)
        .await
        .context("write after the election")?;

    // Without a majority the election never ends, so a watch is rejected after the full wait.
    cluster.kill((leader + 2) % MEMBERS)?;
    watch_until(&first, |created| created.is_none()).await
}
