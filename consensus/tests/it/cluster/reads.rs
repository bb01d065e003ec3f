//! Tests of the messages that a linearizable read needs.

use super::TENANTS;
use super::authentication::read_index;
use super::harness::{Cluster, leaf, others, patient, wait_until_idle};
use hanse_consensus::codec::pb::{self, consensus_client::ConsensusClient};
use hanse_consensus::transport::tls::Tls;
use hanse_consensus::{NodeId, Settings};
use hanse_state::Store;
use hanse_testkit::eventually;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;

/// Returns a client for a server's Raft port.
fn client(cluster: &Cluster, id: NodeId) -> ConsensusClient<Channel> {
    let tls = Tls::new(&leaf(&cluster.ca, "hanse://server/x"), "x").unwrap();
    super::authentication::client(&tls, &cluster.machines[&id].member)
}

/// A single voter needs no ReadIndex round, and still sees every acknowledged write.
#[tokio::test]
async fn single_server_reads_without_a_read_index_round() {
    let cluster = Cluster::start(1, false, patient()).await;
    let rounds = || {
        let families = cluster.store(1, TENANTS).metric_families();
        let rounds = families
            .iter()
            .find(|one| one.name() == "hanse_store_read_index_requests_total");
        format!("{:?}", rounds.unwrap().get_metric())
    };
    cluster.put(1, "k0", "v").await.unwrap();
    let before = rounds();
    for n in 0..20 {
        let keys: Vec<String> = (0..8).map(|n_writer| format!("{n}-{n_writer}")).collect();
        let values = keys.iter().map(async |key| {
            cluster.put(1, key, "v").await.unwrap();
            cluster.get(1, key).await.unwrap()
        });
        for value in futures::future::join_all(values).await {
            assert_eq!(value.as_deref(), Some("v"));
        }
    }
    assert_eq!(rounds(), before);
}

/// A ReadIndex request shows that its sender has seen no later term. With three voters, that and the leader form a
/// majority. A request from a non-voter or for another term does not count.
#[tokio::test]
async fn read_index_request_counts_toward_the_quorum() {
    let settings = Settings {
        request_timeout: Duration::from_secs(3),
        ..patient()
    };
    let cluster = Cluster::start_linked(3, settings).await;
    let leader = cluster.leader(TENANTS).await;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != leader).collect();
    cluster.put_until_acknowledged(leader, "k", "v").await;
    let read = async |id| eventually("a read", async || cluster.get(id, "k").await).await.unwrap();
    for other in &others {
        // Make sure that the follower has caught up.
        assert_eq!(read(*other).await.as_deref(), Some("v"));
    }
    // Cut the leader's outgoing connections, and with them its heartbeats. Its incoming connections stay up.
    for other in &others {
        cluster.links[&(leader, *other)].cut(true);
    }
    assert_eq!(cluster.get(others[0], "k").await.unwrap().as_deref(), Some("v"));
    let term = cluster.store(leader, TENANTS).status().term;
    let is_confirmed = |member: NodeId, term: u64| {
        let mut client = client(&cluster, leader);
        async move {
            let request = pb::ReadIndexRequest {
                group: TENANTS.0,
                member,
                term,
                term_only: false,
            };
            read_index(&mut client, request).await.unwrap().is_leader
        }
    };
    let responses = tokio::join!(
        is_confirmed(others[0], term),
        is_confirmed(others[0], term - 1),
        is_confirmed(others[0], term + 1),
        is_confirmed(others[0], 0),
        is_confirmed(leader, term),
        is_confirmed(77, term),
    );
    assert_eq!(responses, (true, false, false, false, false, false));
}

/// Regression test. The late response to an entry was taken for the response to the next request, which carried only
/// the commit index and had been sent after the read.
#[tokio::test]
async fn responses_to_earlier_requests_do_not_confirm_a_read() {
    /// Time in which a wrong confirmation would arrive. A correct leader passes with any value.
    const CHANCE: Duration = Duration::from_millis(500);
    let cluster = Cluster::start_linked(3, patient()).await;
    wait_until_idle(&cluster).await;
    let leader = cluster.leader(TENANTS).await;
    let followers = others(&cluster, leader);
    let links = [0, 1].map(|n| &cluster.links[&(leader, followers[n])]);
    let last_index = |id| cluster.store(id, TENANTS).status().last_index;
    let before = last_index(leader);

    for link in links {
        link.mute(true);
    }
    let hold_back = async {
        eventually("the entry", async || {
            followers.iter().all(|id| last_index(*id) > before)
        })
        .await
        .unwrap();
        // No follower receives anything that the leader sends from now on.
        for link in links {
            link.hold(true);
        }
        let held_since = Instant::now();
        let mut read = std::pin::pin!(cluster.get(leader, "k"));
        timeout(CHANCE, &mut read).await.expect_err("no follower has responded");
        // The first response commits the entry, and the leader announces that to the second follower.
        for link in links {
            link.mute(false);
            timeout(CHANCE, &mut read)
                .await
                .expect_err("no follower has received a request since the read");
        }
        assert!(held_since.elapsed() <= cluster.store(leader, TENANTS).staleness());
        links[0].hold(false);
        read.await.unwrap();
    };
    let (written, ()) = tokio::join!(cluster.put(leader, "k", "new"), hold_back);
    written.unwrap();
}

/// The second read starts while the first awaits its response. Both complete without any further request.
#[tokio::test]
async fn overlapping_reads_take_one_round_trip() {
    /// Time for a message to cross a link. The attempt is repeated if the machine is too slow.
    const CHANCE: Duration = Duration::from_millis(300);
    let cluster = Cluster::start_linked(3, patient()).await;
    wait_until_idle(&cluster).await;
    for id in 1..=3 {
        let links = || others(&cluster, id).into_iter().map(|to| &cluster.links[&(id, to)]);
        let attempt = async || {
            cluster.get(id, "k").await.unwrap();
            links().for_each(|link| link.mute(true));
            let mut reads = [(); 2].map(|()| Box::pin(cluster.get(id, "k")));
            for read in &mut reads {
                timeout(CHANCE, read).await.expect_err("no peer has responded");
            }
            links().for_each(|link| link.hold(true));
            links().for_each(|link| link.mute(false));
            let values = timeout(CHANCE, futures::future::try_join_all(reads)).await;
            links().for_each(|link| link.hold(false));
            matches!(values, Ok(Ok(_)))
        };
        eventually("two reads in one round trip", attempt).await.unwrap();
    }
}
