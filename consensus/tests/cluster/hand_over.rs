//! Writes while leadership is handed over.

use crate::TENANTS;
use crate::harness::{Cluster, SOON, at_rest, no_election_by_time, others, patient, wait_for};
use hanse_consensus::{NodeId, Settings};
use hanse_state::Store as _;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bytes of a value that can be told from everything else on a link.
const LARGE: usize = 500_000;

/// A write that has to pause on its way would fail here: it waits for the new leader, and for nothing else.
#[tokio::test]
async fn a_planned_hand_over_holds_writes_up_for_the_election_only() {
    let settings = Settings {
        retry_pause: SOON,
        request_timeout: Duration::from_secs(20),
        ..Settings::default()
    };
    let cluster = Cluster::start(3, false, settings).await;
    for round in 0..6 {
        let leader = cluster.leader(TENANTS).await;
        let next = others(&cluster, leader)[round % 2];
        let handed =
            cluster.processes[&leader].run(move |node| async move { node.transfer_leadership(TENANTS, next).await });
        let writes = (0..8).flat_map(|_| [1, 2, 3]).map(|id| cluster.put(id, "k", "v"));
        let (handed, written) = tokio::join!(handed, futures::future::join_all(writes));
        handed.unwrap().unwrap();
        for outcome in written {
            outcome.unwrap();
        }
        wait_for("the next leader", || {
            let view = cluster.processes[&next].node.leadership(TENANTS).unwrap();
            let here = view.borrow().here;
            here.then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn followers_have_both_connections_before_one_of_them_stands() {
    let cluster = Cluster::start_linked(3, no_election_by_time()).await;
    for link in cluster.links.values() {
        let both = || (link.connections.load(Ordering::SeqCst) >= 2).then_some(());
        wait_for("two connections", both).await;
    }
}

/// Hands over to a server that gets its votes but does not hear so. Answers it, and the third server.
async fn undecided(cluster: &Cluster) -> (NodeId, NodeId) {
    at_rest(cluster).await;
    let leader = cluster.leader(TENANTS).await;
    let (heir, third) = (others(cluster, leader)[0], others(cluster, leader)[1]);
    // No connection can be made without answers.
    let asked = cluster.processes[&heir].run(|node| async move { node.cluster_status().await });
    assert!(asked.await.unwrap().iter().all(|member| member.online));
    for voter in [leader, third] {
        cluster.links[&(heir, voter)].mute(true);
    }
    let handed =
        cluster.processes[&leader].run(move |node| async move { node.transfer_leadership(TENANTS, heir).await });
    handed.await.unwrap().unwrap();
    let view = cluster.processes[&third].node.leadership(TENANTS).unwrap();
    wait_for("the vote", || view.borrow().leader.is_none().then_some(())).await;
    (heir, third)
}

/// Writes at `from`, and does `then` once the write has got to `to`. It must be applied, and only once.
async fn write_and(cluster: &Cluster, (from, to): (NodeId, NodeId), then: impl FnOnce()) {
    let sent = || cluster.links[&(from, to)].bytes.load(Ordering::SeqCst);
    let (before, revision, value) = (sent(), cluster.store(from, TENANTS).revision(), "v".repeat(LARGE));
    let there = async {
        wait_for("the write at the candidate", || {
            (sent() - before >= LARGE as u64).then_some(())
        })
        .await;
        then();
    };
    let (written, ()) = tokio::join!(cluster.put(from, "k", &value), there);
    assert_eq!(written.unwrap(), revision + 1);
    assert_eq!(cluster.put(from, "after", "v").await.unwrap(), revision + 2);
}

#[tokio::test]
async fn a_candidate_keeps_the_writes_of_its_voters_until_it_has_won() {
    let settings = Settings {
        request_timeout: SOON,
        ..no_election_by_time()
    };
    let cluster = Cluster::start_linked(3, settings).await;
    let (heir, third) = undecided(&cluster).await;
    let sent = || cluster.links[&(third, heir)].bytes.load(Ordering::SeqCst);
    let before = sent();
    write_and(&cluster, (third, heir), || {
        cluster.links.values().for_each(|link| link.mute(false))
    })
    .await;
    assert!(
        sent() - before < 2 * LARGE as u64,
        "the write was sent back, and came again"
    );
    cluster.agree().await;
}

#[tokio::test]
async fn a_write_that_a_lost_candidate_kept_goes_to_the_next_leader() {
    let settings = Settings {
        request_timeout: SOON,
        ..patient(Settings::default())
    };
    let cluster = Cluster::start_linked(3, settings).await;
    let (heir, third) = undecided(&cluster).await;
    write_and(&cluster, (third, heir), || cluster.isolate(heir, true)).await;
    cluster.links.values().for_each(|link| link.mute(false));
    cluster.isolate(heir, false);
    cluster.agree().await;
}
