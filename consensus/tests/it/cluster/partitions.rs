//! Tests of network partitions.

use super::TENANTS;
use super::harness::{Cluster, access, create, patient, put, short_elections, short_timeouts};
use hanse_consensus::{NodeId, Settings};
use hanse_state::{Store, StoreError};
use hanse_testkit::{TIMEOUT, eventually};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

fn term(cluster: &Cluster, id: NodeId) -> u64 {
    cluster.store(id, TENANTS).status().term
}

#[tokio::test]
async fn isolated_follower_tells_its_watches_that_it_has_no_leader() {
    let mut cluster = Cluster::start_linked(3, patient()).await;
    let leader = cluster.leader(TENANTS).await;
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    cluster.restart_with(follower, short_elections()).await;
    let store = cluster.store(follower, TENANTS);
    eventually("the leader", async || store.has_leader()).await.unwrap();

    let on_follower = store.machine().leader_losses();
    let on_leader = cluster.store(leader, TENANTS).machine().leader_losses();
    cluster.isolate(follower, true);
    eventually("the loss of the leader", async || on_follower.has_changed().unwrap())
        .await
        .unwrap();
    assert!(!on_leader.has_changed().unwrap());
}

#[tokio::test]
async fn returning_follower_does_not_depose_the_leader() {
    let mut cluster = Cluster::start_linked(3, patient()).await;
    let leader = cluster.leader(TENANTS).await;
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    cluster.restart_with(follower, short_elections()).await;
    cluster.put(leader, "before", "v").await.unwrap();
    let before = term(&cluster, leader);
    cluster.isolate(follower, true);
    let store = cluster.store(follower, TENANTS);
    eventually("the loss of the leader", async || !store.has_leader())
        .await
        .unwrap();
    // Long enough for several election timeouts.
    tokio::time::sleep(Duration::from_secs(4)).await;
    // The time since the last contact shows how stale a local read may be.
    let on_follower = store.staleness();
    let on_leader = cluster.store(leader, TENANTS).staleness();
    assert!(on_follower >= Duration::from_secs(4), "{on_follower:?}");
    assert!(
        on_leader < on_follower,
        "{on_leader:?} on the leader, {on_follower:?} on the follower"
    );
    cluster.put(leader, "during", "v").await.unwrap();
    assert_eq!(
        term(&cluster, follower),
        before,
        "the follower must not raise its term without winning a pre-vote"
    );
    cluster.isolate(follower, false);
    eventually("the leader", async || store.has_leader()).await.unwrap();
    assert_eq!(cluster.get(follower, "during").await.unwrap().as_deref(), Some("v"));
    assert_eq!(term(&cluster, leader), before);
    assert_eq!(cluster.leader(TENANTS).await, leader);
    cluster.assert_consistent().await;
}

/// Regression test. Votes timed out after three quarters of the minimum election timeout.
#[tokio::test]
async fn leader_is_elected_when_a_round_trip_takes_most_of_the_election_timeout() {
    let settings = Settings {
        election_min: Duration::from_millis(1000),
        election_max: Duration::from_millis(2000),
        heartbeat_timeout: Duration::from_secs(5),
        ..Settings::default()
    };
    let cluster = Cluster::start_linked(3, settings).await;
    let old = cluster.leader(TENANTS).await;
    cluster.put_until_acknowledged(old, "before", "v").await;
    for link in cluster.links.values() {
        link.delay(Duration::from_millis(390));
        // The candidates must also connect first.
        link.close_connections();
    }
    cluster.isolate(old, true);
    let survivor = (1..=3).find(|id| *id != old).unwrap();
    cluster.put_until_acknowledged(survivor, "after", "v").await;
    cluster.assert_healthy();
}

#[tokio::test]
async fn silent_leader_is_replaced_and_reported_with_default_settings_at_300_ms() {
    let cluster = Cluster::start_linked(3, Settings::default()).await;
    for link in cluster.links.values() {
        link.delay(Duration::from_millis(150));
    }
    // Each server measures its links.
    for process in cluster.processes.values().flat_map(|process| [process; 3]) {
        let statuses = process.run(|node| async move { node.cluster_status().await });
        statuses.await.unwrap();
    }
    let old = cluster.leader(TENANTS).await;
    cluster.isolate(old, true);
    cluster.put_until_acknowledged(old % 3 + 1, "k", "v").await;
    let is_reported = async || {
        let mut lost = Vec::new();
        for process in cluster.processes.values() {
            lost.extend(process.run(|node| async move { node.lost_members() }).await.unwrap());
        }
        lost == [cluster.machines[&old].member.name.clone()]
    };
    eventually("the lost member", is_reported).await.unwrap();
}

/// After a leadership transfer starts, the leader accepts no more writes. If the target is unreachable, another server
/// must take over.
#[tokio::test]
async fn writes_resume_after_a_transfer_to_an_unreachable_member() {
    let cluster = Cluster::start_linked(3, short_timeouts()).await;
    let leader = cluster.leader(TENANTS).await;
    let target = (1..=3).find(|id| *id != leader).unwrap();
    cluster.isolate(target, true);
    let transferred =
        cluster.processes[&leader].run(move |node| async move { node.transfer_leadership(TENANTS, target).await });
    transferred.await.unwrap().unwrap();
    cluster.put_until_acknowledged(leader, "after", "v").await;
    cluster.isolate(target, false);
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn isolated_leader_acknowledges_nothing_and_steps_down() {
    let cluster = Cluster::start_linked(3, short_timeouts()).await;
    let old = cluster.leader(TENANTS).await;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != old).collect();
    cluster.put_until_acknowledged(old, "k", "0").await;
    cluster.isolate(old, true);
    // Retry until the new leader accepts the write. It must be applied at most once.
    let store = cluster.store(others[0], TENANTS);
    let created = eventually("a write that is not rejected", async || {
        match store.txn(&access(), create("once", "v")).await {
            Err(error) if error.retryable() && !error.outcome_unknown() => Err(error),
            result => Ok(result),
        }
    });
    let lost = cluster.put(old, "lost", "v");
    let (created, lost) = tokio::join!(created, lost);
    match created.unwrap() {
        Ok(response) => assert!(response.succeeded),
        // The request was in flight to the old leader, so its outcome is unknown.
        Err(error) => assert!(error.outcome_unknown(), "{error}"),
    }
    assert!(lost.is_err(), "a write was acknowledged without a quorum");
    assert!(matches!(
        cluster.get(old, "k").await,
        Err(StoreError::Timeout | StoreError::NoLeader)
    ));
    let new = async || others.iter().copied().find(|id| cluster.leads(*id, TENANTS));
    let new = eventually("a new leader", new).await.unwrap();
    cluster.put_until_acknowledged(new, "k", "1").await;
    cluster.isolate(old, false);
    eventually("the old leader to follow", async || {
        term(&cluster, old) == term(&cluster, new)
    })
    .await
    .unwrap();
    let read = eventually("a read", async || cluster.get(old, "k").await)
        .await
        .unwrap();
    assert_eq!(read.as_deref(), Some("1"));
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn leader_in_an_asymmetric_partition_is_replaced() {
    // Followers receive the leader's heartbeats, but their responses are lost (openraft #2080).
    let cluster = Cluster::start_linked(3, short_timeouts()).await;
    let old = cluster.leader(TENANTS).await;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != old).collect();
    // Cut the leader's outgoing connections. The followers' connections to it stay up.
    for other in &others {
        cluster.links[&(old, *other)].cut(true);
    }
    cluster.put_until_acknowledged(others[0], "k", "v").await;
    for other in &others {
        cluster.links[&(old, *other)].cut(false);
    }
    cluster.put_until_acknowledged(old, "after", "v").await;
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn reads_are_never_stale_across_leader_changes() {
    let cluster = Cluster::start_linked(3, short_timeouts()).await;
    let acknowledged = Arc::new(AtomicI64::new(0));
    let reads = Arc::new(AtomicUsize::new(0));
    let mut tasks = Vec::new();
    for id in 1..=3 {
        let store = cluster.store(id, TENANTS);
        let acknowledged = Arc::clone(&acknowledged);
        let reads = Arc::clone(&reads);
        tasks.push(cluster.processes[&id].spawn(async move {
            loop {
                let lower_bound = acknowledged.load(Ordering::SeqCst);
                if let Ok(response) = store.range(&access(), super::harness::get("n")).await {
                    let read = response
                        .kvs
                        .first()
                        .map_or(0, |kv| String::from_utf8_lossy(&kv.value).parse().unwrap());
                    assert!(
                        read >= lower_bound,
                        "member {id} read {read} after {lower_bound} was acknowledged"
                    );
                    reads.fetch_add(1, Ordering::SeqCst);
                }
                // Pause, so that reads that never wait do not starve other tasks.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }));
    }
    let mut number = 0;
    for round in 0..3 {
        let leader = cluster.leader(TENANTS).await;
        let writer = (1..=3).find(|id| *id != leader).unwrap();
        for _ in 0..20 {
            number += 1;
            let store = cluster.store(writer, TENANTS);
            let request = put("n", &number.to_string());
            // A write with an unknown outcome only leaves the lower bound lower than it could be.
            if cluster.processes[&writer]
                .run(|_| async move { store.txn(&access(), request).await })
                .await
                .unwrap()
                .is_ok()
            {
                acknowledged.store(number, Ordering::SeqCst);
            }
        }
        let before = acknowledged.load(Ordering::SeqCst);
        let observed = reads.load(Ordering::SeqCst);
        cluster.isolate(leader, true);
        number += 1;
        cluster.put_until_acknowledged(writer, "n", &number.to_string()).await;
        acknowledged.store(number, Ordering::SeqCst);
        cluster.isolate(leader, false);
        eventually("more reads", async || reads.load(Ordering::SeqCst) > observed + 20)
            .await
            .unwrap();
        assert!(before > 0, "round {round}");
    }
    for task in tasks {
        assert!(!task.is_finished(), "{:?}", task.await);
        task.abort();
    }
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn server_without_a_quorum_shuts_down_promptly() {
    let settings = Settings {
        request_timeout: TIMEOUT * 4,
        ..patient()
    };
    let mut cluster = Cluster::start(3, false, settings).await;
    let last = cluster.leader(TENANTS).await;
    for other in (1..=3).filter(|id| *id != last) {
        cluster.kill(other);
    }
    let process = &cluster.processes[&last];
    let store = cluster.store(last, TENANTS);
    let supervisor = process.supervisor.clone();
    let ended = process.run(|_| async move {
        // The caller cancels, but the write stays in flight.
        let tenant = access();
        let write = store.txn(&tenant, put("k", "v"));
        let cancelled = tokio::time::timeout(Duration::from_millis(100), write).await;
        assert!(cancelled.is_err(), "a write was acknowledged without a quorum");
        tokio::time::timeout(TIMEOUT, supervisor.shut_down(TIMEOUT * 2)).await
    });
    assert!(ended.await.unwrap().is_ok(), "shutdown waited for a cancelled write");
}

#[tokio::test]
async fn blocked_leader_is_replaced_and_catches_up_when_it_is_unblocked() {
    let cluster = Cluster::start(3, false, short_timeouts()).await;
    let old = cluster.leader(TENANTS).await;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != old).collect();
    let block = |names: &[String]| {
        for id in &others {
            cluster.processes[id].node.block_peers(names.iter().cloned().collect());
        }
    };
    block(std::slice::from_ref(&cluster.machines[&old].member.name));
    let store = cluster.store(old, TENANTS);
    eventually("the loss of the quorum", async || !store.has_leader())
        .await
        .unwrap();
    let new = async || others.iter().copied().find(|id| cluster.leads(*id, TENANTS));
    let new = eventually("a new leader", new).await.unwrap();
    let revision = cluster.put_until_acknowledged(new, "during", "v").await;
    assert!(store.revision() < revision);
    block(&[]);
    eventually("the old leader to catch up", async || store.revision() >= revision)
        .await
        .unwrap();
    cluster.assert_healthy();
}
