//! Tests of writes during a leadership transfer.

use super::TENANTS;
use super::harness::{Cluster, others, patient, wait_until_idle, without_election_timeouts};
use hanse_consensus::{NodeId, Settings};
use hanse_state::Store as _;
use hanse_testkit::{TIMEOUT, eventually};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Size of a value that stands out from all other traffic on a link.
const LARGE_VALUE_BYTES: usize = 500_000;

/// The retry delay is so long that a write would fail if it waited for anything but the new leader.
#[tokio::test]
async fn leadership_transfer_delays_writes_only_for_the_election() {
    let settings = Settings {
        retry_pause: TIMEOUT,
        ..patient()
    };
    let cluster = Cluster::start(3, false, settings).await;
    for round in 0..6 {
        let leader = cluster.leader(TENANTS).await;
        let next = others(&cluster, leader)[round % 2];
        let transferred =
            cluster.processes[&leader].run(move |node| async move { node.transfer_leadership(TENANTS, next).await });
        let writes = (0..8).flat_map(|_| [1, 2, 3]).map(|id| cluster.put(id, "k", "v"));
        let (transferred, written) = tokio::join!(transferred, futures::future::join_all(writes));
        transferred.unwrap().unwrap();
        for outcome in written {
            outcome.unwrap();
        }
        eventually("the next leader", async || cluster.leads(next, TENANTS))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn followers_open_both_connections_before_an_election() {
    let cluster = Cluster::start_linked(3, without_election_timeouts()).await;
    for link in cluster.links.values() {
        let both = async || link.connections.load(Ordering::SeqCst) >= 2;
        eventually("two connections", both).await.unwrap();
    }
}

/// Transfers leadership to a server that wins the votes but never receives the responses. Returns it and the third
/// server.
async fn start_stalled_election(cluster: &Cluster) -> (NodeId, NodeId) {
    wait_until_idle(cluster).await;
    let leader = cluster.leader(TENANTS).await;
    let candidate = others(cluster, leader)[0];
    let third = others(cluster, leader)[1];
    // Open the connections first, because a muted link cannot complete a handshake.
    let statuses = cluster.processes[&candidate].run(|node| async move { node.cluster_status().await });
    assert!(statuses.await.unwrap().iter().all(|member| member.online));
    for voter in [leader, third] {
        cluster.links[&(candidate, voter)].mute(true);
    }
    let transferred =
        cluster.processes[&leader].run(move |node| async move { node.transfer_leadership(TENANTS, candidate).await });
    transferred.await.unwrap().unwrap();
    let view = cluster.processes[&third].node.leadership(TENANTS).unwrap();
    eventually("the vote", async || view.borrow().leader.is_none())
        .await
        .unwrap();
    (candidate, third)
}

/// Writes on `from`, and calls `then` once the write has reached `to`. Asserts that it is applied exactly once.
async fn write_and_then(cluster: &Cluster, (from, to): (NodeId, NodeId), then: impl FnOnce()) {
    let sent = || cluster.links[&(from, to)].bytes.load(Ordering::SeqCst);
    let before = sent();
    let revision = cluster.store(from, TENANTS).revision();
    let value = "v".repeat(LARGE_VALUE_BYTES);
    let on_arrival = async {
        eventually("the write at the candidate", async || {
            sent() - before >= LARGE_VALUE_BYTES as u64
        })
        .await
        .unwrap();
        then();
    };
    let (written, ()) = tokio::join!(cluster.put(from, "k", &value), on_arrival);
    assert_eq!(written.unwrap(), revision + 1);
    assert_eq!(cluster.put(from, "after", "v").await.unwrap(), revision + 2);
}

#[tokio::test]
async fn candidate_buffers_forwarded_writes_until_it_wins() {
    let cluster = Cluster::start_linked(3, without_election_timeouts()).await;
    let (candidate, third) = start_stalled_election(&cluster).await;
    let sent = || cluster.links[&(third, candidate)].bytes.load(Ordering::SeqCst);
    let before = sent();
    write_and_then(&cluster, (third, candidate), || {
        cluster.links.values().for_each(|link| link.mute(false))
    })
    .await;
    assert!(
        sent() - before < 2 * LARGE_VALUE_BYTES as u64,
        "the write was rejected and sent again"
    );
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn write_buffered_by_a_losing_candidate_is_retried_at_the_next_leader() {
    let settings = Settings {
        // The stalled election must time out. A leader is still safe unless it is silent for eleven seconds.
        election_max: Duration::from_secs(6),
        ..patient()
    };
    let cluster = Cluster::start_linked(3, settings).await;
    let (candidate, third) = start_stalled_election(&cluster).await;
    write_and_then(&cluster, (third, candidate), || cluster.isolate(candidate, true)).await;
    cluster.links.values().for_each(|link| link.mute(false));
    cluster.isolate(candidate, false);
    cluster.assert_consistent().await;
}
