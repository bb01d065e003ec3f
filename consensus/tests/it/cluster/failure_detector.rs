//! Tests of leader failure detection, including false alarms.

use super::TENANTS;
use super::harness::{Cluster, others, patient, short_elections, wait_until_idle, without_election_timeouts};
use hanse_consensus::{GROUPS, NodeId, Settings};
use hanse_state::Store;
use hanse_testkit::eventually;
use std::time::{Duration, Instant};

fn term(cluster: &Cluster, id: NodeId) -> u64 {
    cluster.store(id, TENANTS).status().term
}

/// With random timeouts, two distant followers often campaign at once and split the vote.
///
/// From the second kill in a group onward, the next candidate has just granted a pre-vote to the killed leader.
#[tokio::test]
async fn next_voter_replaces_a_killed_leader_in_one_election() {
    let mut cluster = Cluster::start(3, false, without_election_timeouts()).await;
    for group in GROUPS.into_iter().flat_map(|group| [group; 3]) {
        wait_until_idle(&cluster).await;
        let leader = cluster.leader(group).await;
        let before = cluster.store(leader, group).status();
        cluster.kill(leader);
        let new = cluster.leader(group).await;
        let term = cluster.store(new, group).status().term;
        assert_eq!((new, term), (leader % 3 + 1, before.term + 1));
        cluster.put(new, "after", "v").await.unwrap();
        cluster.boot(leader).await;
        cluster.ready().await;
    }
    cluster.assert_consistent().await;
}

/// The first candidate's pre-vote is granted, but the response is lost. To the second, that looks like an election over
/// a slow link.
#[tokio::test]
async fn second_candidate_waits_after_granting_a_pre_vote() {
    let mut cluster = Cluster::start_linked(3, without_election_timeouts()).await;
    wait_until_idle(&cluster).await;
    let leader = cluster.leader(TENANTS).await;
    let first = leader % 3 + 1;
    let second = (leader + 1) % 3 + 1;
    // Open the connection first, because a muted link cannot complete a handshake.
    let statuses = cluster.processes[&first].run(|node| async move { node.cluster_status().await });
    assert!(statuses.await.unwrap().iter().all(|member| member.online));
    cluster.links[&(first, second)].mute(true);
    let killed = Instant::now();
    cluster.kill(leader);
    assert_eq!(cluster.leader(TENANTS).await, second);
    // The second candidate would otherwise campaign after a third of the timeout. A slow machine only lengthens the
    // wait.
    let waited = killed.elapsed();
    let round = cluster.settings.election_min / 2;
    assert!(
        waited >= round,
        "the server campaigned after {waited:?}, within the first candidate's {round:?}"
    );
}

/// A link accepts the connection and then closes it, like a load balancer without a backend.
#[tokio::test]
async fn failover_is_fast_behind_a_load_balancer_and_skips_a_lagging_voter() {
    let mut cluster = Cluster::start_linked(3, without_election_timeouts()).await;
    // A follower notices the leader's death only if the leader had connected to it.
    wait_until_idle(&cluster).await;
    let leader = cluster.leader(TENANTS).await;
    let lagging = leader % 3 + 1;
    cluster.links[&(leader, lagging)].cut(true);
    cluster.put(leader, "last", "v").await.unwrap();
    cluster.kill(leader);
    cluster.links[&(leader, lagging)].close_connections();
    assert_eq!(cluster.leader(TENANTS).await, lagging % 3 + 1);
    assert_eq!(cluster.get(lagging, "last").await.unwrap().as_deref(), Some("v"));
}

/// Each probe of a binary search would be a round trip in which nothing is committed.
#[tokio::test]
async fn new_leader_does_not_probe_for_the_end_of_its_voters_logs() {
    const VALUE: u64 = 10_000;
    let mut cluster = Cluster::start_linked(3, without_election_timeouts()).await;
    let leader = cluster.leader(TENANTS).await;
    // A binary search over this many entries takes six probes of eight entries.
    for _ in 0..700 {
        cluster.put(leader, "k", &"v".repeat(VALUE as usize)).await.unwrap();
    }
    cluster.assert_consistent().await;
    let between_the_others = |cluster: &Cluster| -> u64 {
        let links = cluster
            .links
            .iter()
            .filter(|((from, to), _)| *from != leader && *to != leader);
        links
            .map(|(_, link)| link.bytes.load(std::sync::atomic::Ordering::SeqCst))
            .sum()
    };
    let before = between_the_others(&cluster);
    cluster.kill(leader);
    cluster.put(cluster.leader(TENANTS).await, "after", "v").await.unwrap();
    let sent = between_the_others(&cluster) - before;
    assert!(sent < 4 * VALUE, "{sent} bytes were sent to an up-to-date follower");
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn leader_survives_broken_connections() {
    let mut cluster = Cluster::start_linked(3, patient()).await;
    let leader = cluster.leader(TENANTS).await;
    // With the product's minimum, a false alarm starts an election before the leader has reconnected.
    let election_min = Settings::default().election_min;
    for id in others(&cluster, leader) {
        cluster
            .restart_with(
                id,
                Settings {
                    election_min,
                    ..patient()
                },
            )
            .await;
    }
    let before = term(&cluster, leader);
    for _ in 0..5 {
        // Also close the connections on which the followers have probed the leader.
        for other in others(&cluster, leader) {
            cluster.links[&(other, leader)].close_connections();
        }
        let links = || {
            others(&cluster, leader)
                .into_iter()
                .map(|other| &cluster.links[&(leader, other)])
        };
        for link in links() {
            let connections = link.connections.load(std::sync::atomic::Ordering::SeqCst);
            link.close_connections();
            eventually("a new connection", async || {
                link.connections.load(std::sync::atomic::Ordering::SeqCst) > connections
            })
            .await
            .unwrap();
        }
        cluster.put(leader, "k", "v").await.unwrap();
    }
    assert_eq!(term(&cluster, leader), before);
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn leader_survives_a_false_alarm_on_one_follower() {
    let mut cluster = Cluster::start_linked(3, patient()).await;
    let leader = cluster.leader(TENANTS).await;
    let before = term(&cluster, leader);
    let misled = others(&cluster, leader)[0];
    cluster.restart_with(misled, short_elections()).await;
    // To this follower the leader appears dead until the leader reconnects.
    cluster.links[&(misled, leader)].stop_listening();
    cluster.links[&(leader, misled)].close_connections();
    // Long enough for all its election attempts, which the other follower rejects.
    tokio::time::sleep(Duration::from_secs(4)).await;
    cluster.put(leader, "k", "v").await.unwrap();
    assert_eq!(term(&cluster, leader), before);
    assert_eq!(cluster.leader(TENANTS).await, leader);
    cluster.assert_healthy();
}
