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

/// Opens and closes a watch, and returns the Raft term in which it was created.
async fn watch(channel: Channel) -> Result<u64> {
    let create = pb::WatchCreateRequest {
        key: "k".into(),
        ..Default::default()
    };
    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let mut request = tonic::Request::new(futures::stream::iter([create]).chain(futures::stream::pending()));
    request.metadata_mut().insert("hasleader", "true".parse()?);
    let mut responses = WatchClient::new(channel).watch(request).await?.into_inner();
    let created = responses
        .message()
        .await?
        .context("the stream ended without a response")?;
    Ok(created.header.context("the response has no header")?.raft_term)
}

/// Opens watches without a pause, until one is created in a term after `term`.
async fn watch_until_new_term(channel: Channel, term: u64) -> Result<()> {
    let started = Instant::now();
    while watch(channel.clone()).await.context("start a watch")? <= term {
        ensure!(started.elapsed() < TIMEOUT, "no election within {TIMEOUT:?}");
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
    let term = watch(cluster.channel(leader)?).await?;
    let [first, second] = [1, 2].map(|step| cluster.channel((leader + step) % MEMBERS));
    let (first, second) = (first?, second?);
    cluster.kill(leader)?;
    tokio::try_join!(
        watch_until_new_term(first.clone(), term),
        watch_until_new_term(second, term)
    )?;
    let put = pb::PutRequest {
        key: "k".into(),
        ..Default::default()
    };
    KvClient::new(first)
        .put(put)
        .await
        .context("write after the election")?;
    Ok(())
}
