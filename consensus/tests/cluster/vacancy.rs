//! A leader whose process is gone, and leaders that only seem to be.

use crate::harness::{Cluster, at_rest, no_election_by_time, others, wait_for};
use hanse_consensus::{GROUPS, GroupId, NodeId, Settings};
use hanse_state::Store;
use std::time::{Duration, Instant};

const TENANTS: GroupId = GroupId::TENANTS;

fn term(cluster: &Cluster, id: NodeId) -> u64 {
    cluster.store(id, TENANTS).status().term
}

/// Where chance says who stands first, two that are far apart often stand at once, and neither wins.
///
/// From the second kill in a group on, the next in line has just backed the election of the one who is killed.
#[tokio::test]
async fn a_killed_leader_is_followed_by_the_next_in_line_in_one_election() {
    let mut cluster = Cluster::start(3, false, no_election_by_time()).await;
    for group in GROUPS.into_iter().flat_map(|group| [group; 3]) {
        at_rest(&cluster).await;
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
    cluster.agree().await;
}

/// The first in line gets its pre-vote but never hears so, which to the second looks like an election across a long line.
#[tokio::test]
async fn the_second_in_line_lets_an_election_that_it_backed_take_its_time() {
    let mut cluster = Cluster::start_linked(3, no_election_by_time()).await;
    at_rest(&cluster).await;
    let leader = cluster.leader(TENANTS).await;
    let (first, second) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    // No connection can be made without answers, so it must be there.
    let asked = cluster.processes[&first].run(|node| async move { node.cluster_status().await });
    assert!(asked.await.unwrap().iter().all(|member| member.online));
    cluster.links[&(first, second)].mute(true);
    let killed = Instant::now();
    cluster.kill(leader);
    assert_eq!(cluster.leader(TENANTS).await, second);
    // Its turn is after a third. A slow machine only makes this longer.
    let (waited, round) = (killed.elapsed(), cluster.settings.election_min / 2);
    assert!(
        waited >= round,
        "it stood after {waited:?}, within the {round:?} of the first"
    );
}

/// A link refuses nobody: it takes the connection and closes it, as a load balancer without a backend does.
#[tokio::test]
async fn a_killed_leader_behind_a_load_balancer_is_not_waited_for_nor_is_a_successor_that_lags() {
    let mut cluster = Cluster::start_linked(3, no_election_by_time()).await;
    let leader = cluster.leader(TENANTS).await;
    let lags = leader % 3 + 1;
    cluster.links[&(leader, lags)].cut(true);
    cluster.put(leader, "k", "v").await.unwrap();
    cluster.kill(leader);
    cluster.links[&(leader, lags)].break_off();
    assert_eq!(cluster.leader(TENANTS).await, lags % 3 + 1);
    assert_eq!(cluster.get(lags, "k").await.unwrap().as_deref(), Some("v"));
}

/// Each append of a search would be a round trip in which nothing is committed.
#[tokio::test]
async fn a_new_leader_does_not_search_for_the_end_of_its_voters_log() {
    const VALUE: u64 = 10_000;
    let mut cluster = Cluster::start_linked(3, no_election_by_time()).await;
    let leader = cluster.leader(TENANTS).await;
    // A search through so many takes six probes of eight entries.
    for _ in 0..700 {
        cluster.put(leader, "k", &"v".repeat(VALUE as usize)).await.unwrap();
    }
    cluster.agree().await;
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
    assert!(
        sent < 4 * VALUE,
        "{sent} bytes were sent to a follower that had everything"
    );
    cluster.agree().await;
}

#[tokio::test]
async fn a_leader_whose_connections_break_stays() {
    let cluster = Cluster::start_linked(3, Settings::default()).await;
    let leader = cluster.leader(TENANTS).await;
    let before = term(&cluster, leader);
    for _ in 0..5 {
        // Also those on which the followers have asked after it.
        for other in others(&cluster, leader) {
            cluster.links[&(other, leader)].break_off();
        }
        let links = || {
            others(&cluster, leader)
                .into_iter()
                .map(|other| &cluster.links[&(leader, other)])
        };
        for link in links() {
            let made = link.connections.load(std::sync::atomic::Ordering::SeqCst);
            link.break_off();
            wait_for("a new connection", || {
                (link.connections.load(std::sync::atomic::Ordering::SeqCst) > made).then_some(())
            })
            .await;
        }
        cluster.put(leader, "k", "v").await.unwrap();
    }
    assert_eq!(term(&cluster, leader), before);
    cluster.agree().await;
}

#[tokio::test]
async fn a_leader_that_refuses_only_one_follower_stays() {
    let cluster = Cluster::start_linked(3, Settings::default()).await;
    let leader = cluster.leader(TENANTS).await;
    let before = term(&cluster, leader);
    let misled = others(&cluster, leader)[0];
    // To this follower it looks as if the leader's process were gone, until the leader reaches it again.
    cluster.links[&(misled, leader)].close();
    cluster.links[&(leader, misled)].break_off();
    // Long enough for all the elections it stands for, which the other follower does not want.
    tokio::time::sleep(Duration::from_secs(4)).await;
    cluster.put(leader, "k", "v").await.unwrap();
    assert_eq!(term(&cluster, leader), before);
    assert_eq!(cluster.leader(TENANTS).await, leader);
    cluster.healthy();
}
