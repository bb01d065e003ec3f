//! Watches that ask for a leader, as kube-apiserver's do, while `hanse store` elects one.

#![allow(missing_docs, reason = "test code")]

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use hanse_chaos_tests::programs::binary;
use hanse_chaos_tests::store_cluster::{Cluster, Peer, Programs};
use hanse_state::pb::{self, kv_client::KvClient, watch_client::WatchClient, watch_request::RequestUnion};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

const MEMBERS: usize = 3;
/// So an election takes long enough for many watches to begin in it.
const ONE_WAY: Duration = Duration::from_millis(25);
/// For another leader.
const PATIENCE: Duration = Duration::from_secs(60);

/// Begins a watch and ends it; says in which term it began.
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
    let mut answers = WatchClient::new(channel).watch(request).await?.into_inner();
    let created = answers.message().await?.context("the stream ended without a word")?;
    Ok(created.header.context("no header")?.raft_term)
}

/// Begins one watch after the other, until one is in a term after `term`.
async fn watch_beyond(channel: Channel, term: u64) -> Result<()> {
    let begun = Instant::now();
    while watch(channel.clone()).await.context("begin a watch")? <= term {
        ensure!(begun.elapsed() < PATIENCE, "no election within {PATIENCE:?}");
    }
    Ok(())
}

/// The watches of a killed member move to the others at once. kube-apiserver answers a refusal by filling its cache anew, which ends
/// the watches of all its own clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_moves_during_an_election_is_not_refused() -> Result<()> {
    let programs = Programs {
        etcd: PathBuf::new(),
        hanse: binary()?,
        data: std::env::temp_dir(),
    };
    let mut cluster = Cluster::start_with_links(Peer::Hanse, &programs, MEMBERS, ONE_WAY).await?;
    let leader = cluster.leader().await?;
    let term = watch(cluster.channel(leader)?).await?;
    let [first, second] = [1, 2].map(|step| cluster.channel((leader + step) % MEMBERS));
    let (first, second) = (first?, second?);
    cluster.kill(leader)?;
    tokio::try_join!(watch_beyond(first.clone(), term), watch_beyond(second, term))?;
    let put = pb::PutRequest {
        key: "k".into(),
        ..Default::default()
    };
    KvClient::new(first).put(put).await.context("write afterwards")?;
    Ok(())
}
