//! Tests of replication: writes and reads on every member, across crashes, failovers and restarts.

use super::harness::{
    Cluster, access, eager_snapshots, get, open_rocks, patient, put, short_elections, short_timeouts,
};
use super::writers::Writers;
use super::{TENANTS, membership};
use hanse_consensus::{ConsensusError, GROUPS, GroupId, MembershipChange, NodeId, Settings};
use hanse_state::{Access, Store, StoreError, WatchItem, WatchRequest};
use hanse_testkit::eventually;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

#[tokio::test]
async fn every_member_writes_and_reads_both_groups() {
    let cluster = Cluster::start(3, false, patient()).await;
    cluster.move_leader(TENANTS, 2).await;
    let before = cluster.store(2, GroupId::MANAGEMENT).revision();
    for writer in 1..=3 {
        let key = format!("k{writer}");
        let revision = cluster.put(writer, &key, "v").await.unwrap();
        // The writing member sees its own write without a ReadIndex request.
        assert!(cluster.store(writer, TENANTS).revision() >= revision);
        for reader in 1..=3 {
            assert_eq!(
                cluster.get(reader, &key).await.unwrap().as_deref(),
                Some("v"),
                "{writer} -> {reader}"
            );
        }
    }
    let management = cluster.store(2, GroupId::MANAGEMENT);
    let done = cluster.processes[&2]
        .run(|_| async move { management.txn(&Access::registry(), put("/a", "1")).await })
        .await;
    assert_eq!(
        done.unwrap().unwrap().header.unwrap().revision,
        before + 1,
        "each group counts its own revisions"
    );
    let wrong = cluster.store(1, GroupId::MANAGEMENT);
    assert!(matches!(
        wrong.range(&access(), get("k1")).await,
        Err(StoreError::WrongGroup { .. })
    ));
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn single_server_keeps_its_data_across_a_restart() {
    let mut cluster = Cluster::start(1, true, patient()).await;
    for n in 0..20 {
        cluster.put(1, &format!("k{n}"), "v").await.unwrap();
    }
    cluster.kill(1);
    cluster.boot(1).await;
    cluster.ready().await;
    for n in 0..20 {
        assert_eq!(cluster.get(1, &format!("k{n}")).await.unwrap().as_deref(), Some("v"));
    }
}

/// Regression test. Replication had the timeout of a heartbeat, so this write was sent again forever.
#[tokio::test]
async fn large_write_crosses_a_slow_link_once() {
    const VALUE_BYTES: u64 = 1 << 20;

    let settings = Settings {
        heartbeat_timeout: Settings::default().heartbeat_timeout,
        ..patient()
    };
    let cluster = Cluster::start_linked(2, settings).await;
    let leader = cluster.leader(TENANTS).await;
    let follower = leader % 2 + 1;
    let link = &cluster.links[&(leader, follower)];
    let before = link.bytes.load(Ordering::SeqCst);

    // 2 Mbit/s, at which the value takes four seconds.
    link.nanos_per_byte.store(4000, Ordering::SeqCst);
    let value = "v".repeat(VALUE_BYTES as usize);
    cluster.put(leader, "large", &value).await.unwrap();
    // The second write queues behind any copy of the first.
    cluster.put(leader, "small", "v").await.unwrap();

    let sent = link.bytes.load(Ordering::SeqCst) - before;
    assert!(sent < VALUE_BYTES * 3 / 2, "{sent} bytes were sent");
    cluster.assert_consistent().await;
}

/// The keys and revisions that a watch of all keys has yielded, in order.
type WatchedEvents = Arc<Mutex<Vec<(String, i64)>>>;

fn watch_all(cluster: &Cluster, id: NodeId) -> (WatchedEvents, tokio::task::JoinHandle<()>) {
    let store = cluster.store(id, TENANTS);
    let observed = WatchedEvents::default();
    let sink = Arc::clone(&observed);
    let task = cluster.processes[&id].spawn(async move {
        let all = WatchRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: 1,
            ..Default::default()
        };
        let mut watch = store.watch(&access(), all).await.unwrap();
        while let Some(item) = watch.next().await {
            match item {
                WatchItem::Events { revision, events } => {
                    let keys = events.iter().map(|event| event.kv.as_ref().unwrap());
                    let keys = keys.map(|kv| (String::from_utf8(kv.key.to_vec()).unwrap(), revision));
                    sink.lock().unwrap().extend(keys);
                }
                WatchItem::Progress { .. } => {}
                other => panic!("the watch was interrupted: {other:?}"),
            }
        }
    });
    (observed, task)
}

#[tokio::test]
async fn leader_failure_loses_no_acknowledged_write() {
    let mut cluster = Cluster::start(3, true, patient()).await;
    let leader = cluster.leader(TENANTS).await;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != leader).collect();
    let (observed, _watching) = watch_all(&cluster, others[0]);
    let writers = Writers::start(&cluster, &[1, 2, 3]);
    writers.wait_for_more_than(100).await;
    cluster.kill(leader);
    // Take the count after the kill, so that it includes all writes that the old leader acknowledged.
    let before = writers.count();
    writers.wait_for_more_than(before + 50).await;
    let next = cluster.leader(TENANTS).await;
    assert_ne!(next, leader);
    cluster.boot(leader).await;
    cluster.ready().await;
    let before = writers.count();
    writers.wait_for_more_than(before + 50).await;
    let (acknowledged, unknown) = writers.finish().await;
    assert_eq!(
        unknown,
        BTreeSet::new(),
        "the survivors learn the outcome of every write in the next term"
    );
    cluster.assert_consistent().await;
    // Every member has every acknowledged write, at the acknowledged revision.
    for id in 1..=3 {
        let store = cluster.store(id, TENANTS);
        for (key, revision) in &acknowledged {
            let found = store
                .range(
                    &access(),
                    hanse_state::pb::RangeRequest {
                        serializable: true,
                        ..get(key)
                    },
                )
                .await
                .unwrap();
            assert_eq!(
                found.kvs.first().map(|kv| kv.mod_revision),
                Some(*revision),
                "{key} on {id}"
            );
        }
    }
    // The follower's watch saw each write once, in order and without gaps, across the failover.
    let last = cluster.store(others[0], TENANTS).revision();
    eventually("the watch", async || {
        (observed.lock().unwrap().last()?.1 == last).then_some(())
    })
    .await
    .unwrap();
    let observed = observed.lock().unwrap().clone();
    let revisions: Vec<i64> = observed.iter().map(|(_, revision)| *revision).collect();
    assert_eq!(
        revisions,
        (2..=last).collect::<Vec<_>>(),
        "events are missing, repeated or out of order"
    );
    let keys: BTreeSet<&String> = observed.iter().map(|(key, _)| key).collect();
    assert!(acknowledged.keys().all(|key| keys.contains(key)));
    // A stored but unacknowledged write must come from the killed server or have an unknown outcome.
    let of_killed = format!("w{leader}-");
    let unexplained = keys
        .iter()
        .filter(|key| !acknowledged.contains_key(**key) && !unknown.contains(**key));
    assert!(
        unexplained.clone().all(|key| key.starts_with(&of_killed)),
        "{:?}",
        unexplained.collect::<Vec<_>>()
    );
}

#[tokio::test]
async fn simultaneous_crash_of_all_servers_loses_no_acknowledged_write() {
    let mut cluster = Cluster::start(3, true, patient()).await;
    let writers = Writers::start(&cluster, &[1, 2, 3]);
    writers.wait_for_more_than(300).await;
    for id in 1..=3 {
        cluster.kill(id);
    }
    let (acknowledged, _) = writers.finish().await;
    // No server sees its leader die, so only a timeout starts an election.
    cluster.settings = short_elections();
    cluster.boot_all().await;
    cluster.ready().await;
    for (key, _) in acknowledged.iter().rev().take(100) {
        assert_eq!(cluster.get(1, key).await.unwrap().as_deref(), Some("v"), "{key}");
    }
    let all = hanse_state::pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        count_only: true,
        ..Default::default()
    };
    let count = cluster.store(2, TENANTS).range(&access(), all).await.unwrap().count;
    assert!(usize::try_from(count).unwrap() >= acknowledged.len());
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn lagging_member_catches_up_from_a_snapshot() {
    let mut cluster = Cluster::start(3, true, eager_snapshots()).await;
    cluster.put(1, "first", "v").await.unwrap();
    let leader = cluster.leader(TENANTS).await;
    let behind = (1..=3).find(|id| *id != leader).unwrap();
    cluster.kill(behind);
    fill(&cluster, leader, 0, 400).await;
    cluster.boot(behind).await;
    cluster.ready().await;
    eventually("the state", async || cluster.store(behind, TENANTS).revision() >= 402)
        .await
        .unwrap();
    assert_eq!(cluster.get(behind, "f0399").await.unwrap().as_deref(), Some("v"));
    assert_eq!(cluster.get(behind, "first").await.unwrap().as_deref(), Some("v"));
    // It works as a full member, also after a restart from the installed snapshot.
    cluster.put(behind, "after", "v").await.unwrap();
    cluster.kill(behind);
    cluster.boot(behind).await;
    cluster.ready().await;
    assert_eq!(cluster.get(behind, "after").await.unwrap().as_deref(), Some("v"));
    cluster.assert_consistent().await;
}

async fn fill(cluster: &Cluster, id: NodeId, from: usize, to: usize) {
    let store = cluster.store(id, TENANTS);
    let writes = async move {
        let puts = (from..to).map(|n| {
            let store = Arc::clone(&store);
            async move { store.txn(&access(), put(&format!("f{n:04}"), "v")).await.map(|_| ()) }
        });
        use futures::StreamExt;
        let done: Vec<Result<(), StoreError>> = futures::stream::iter(puts).buffer_unordered(20).collect().await;
        done.into_iter().collect::<Result<Vec<()>, _>>().unwrap();
    };
    cluster.processes[&id].run(|_| writes).await.unwrap();
}

#[tokio::test]
async fn wiped_server_is_rejected_and_can_be_added_under_a_new_id() {
    let mut cluster = Cluster::start(3, true, eager_snapshots()).await;
    let leader = cluster.leader(TENANTS).await;
    fill(&cluster, leader, 0, 300).await;
    let lost = (1..=3).find(|id| *id != leader && *id != 1).unwrap_or(1);
    cluster.kill(lost);
    cluster.wipe(lost);
    let error = cluster.try_boot(lost).await.unwrap_err();
    assert!(
        matches!(error, ConsensusError::DataGone { id, .. } if id == lost),
        "{error}"
    );
    cluster.machines.remove(&lost);
    cluster.add_machine(4);
    cluster.boot(4).await;
    let survivor = (1..=3).find(|id| *id != lost).unwrap();
    membership::change(&cluster, survivor, MembershipChange::Remove(lost))
        .await
        .unwrap();
    let added = membership::add_member(&cluster, 4, false);
    membership::change(&cluster, survivor, added).await.unwrap();
    let all: Vec<NodeId> = (1..=4).filter(|id| *id != lost).collect();
    membership::wait_for_voters(&cluster, survivor, &all).await;
    assert_eq!(cluster.get(4, "f0299").await.unwrap().as_deref(), Some("v"));
    cluster.put(4, "new", "v").await.unwrap();
    cluster.assert_consistent().await;
    // The new member counts toward the quorum: writes succeed with one of the old servers down.
    let stopped = (1..=3).find(|id| *id != lost).unwrap();
    cluster.kill(stopped);
    cluster.put(4, "still", "v").await.unwrap();
    let ids: Vec<NodeId> = cluster.processes[&4].node.members().keys().copied().collect();
    assert!(ids.contains(&4) && !ids.contains(&lost), "{ids:?}");
}

#[tokio::test]
async fn without_a_quorum_writes_fail_and_serializable_reads_succeed() {
    let mut cluster = Cluster::start(3, false, short_timeouts()).await;
    cluster.put_until_acknowledged(1, "k", "v").await;
    cluster.assert_consistent().await;
    cluster.kill(2);
    cluster.kill(3);
    let error = cluster.put(1, "k", "w").await.unwrap_err();
    assert!(error.retryable(), "{error}");
    assert!(cluster.get(1, "k").await.is_err(), "a linearizable read needs a quorum");
    let local = hanse_state::pb::RangeRequest {
        serializable: true,
        ..get("k")
    };
    let found = cluster.store(1, TENANTS).range(&access(), local).await.unwrap();
    assert_eq!(&found.kvs[0].value[..], b"v");
    let store = cluster.store(1, TENANTS);
    for (serializable, succeeds) in [(true, true), (false, false)] {
        let range = hanse_state::pb::RangeRequest {
            serializable,
            ..get("k")
        };
        let reads = hanse_state::pb::RequestOp {
            request: Some(hanse_state::pb::request_op::Request::RequestRange(range)),
        };
        let txn = hanse_state::pb::TxnRequest {
            success: vec![reads],
            ..Default::default()
        };
        assert_eq!(
            store.txn(&access(), txn).await.is_ok(),
            succeeds,
            "read-only transaction"
        );
    }
    eventually("the loss of the leader", async || !store.has_leader())
        .await
        .unwrap();
    let status = cluster.processes[&1]
        .run(|node| async move { node.cluster_status().await })
        .await
        .unwrap();
    let online: Vec<bool> = status.iter().map(|member| member.online).collect();
    assert_eq!(online, [true, false, false]);
}

#[tokio::test]
async fn leader_transfers_leadership_before_shutdown() {
    let mut cluster = Cluster::start(3, false, patient()).await;
    let leader = cluster.leader(TENANTS).await;
    let other = (1..=3).find(|id| *id != leader).unwrap();
    cluster.processes[&leader]
        .run(|node| async move { node.shutdown().await })
        .await
        .unwrap()
        .unwrap();
    cluster.put(other, "k", "v").await.unwrap();
    cluster.kill(leader);
    assert_eq!(cluster.get(other, "k").await.unwrap().as_deref(), Some("v"));
    let status = cluster.processes[&other]
        .run(|node| async move { node.cluster_status().await })
        .await
        .unwrap();
    let leaders = status
        .iter()
        .flat_map(|member| &member.groups)
        .filter(|group| group.role == "Leader")
        .count();
    assert_eq!(leaders, GROUPS.len());
    let round_trips = cluster.processes[&other].run(|node| async move { node.round_trips().current() });
    let measured: Vec<u64> = round_trips.await.unwrap().into_keys().collect();
    assert_eq!(
        measured,
        [6 - leader - other],
        "only the running peer has a round-trip time"
    );
}

#[tokio::test]
async fn leases_survive_a_failover_and_then_expire() {
    let mut cluster = Cluster::start(3, false, patient()).await;
    let leader = cluster.leader(TENANTS).await;
    let other = (1..=3).find(|id| *id != leader).unwrap();
    let store = cluster.store(other, TENANTS);
    let granted = cluster.processes[&other]
        .run(|_| async move {
            let lease = store.lease_grant(&access(), 0, 5).await?.id;
            let mut request = put("leased", "v");
            let Some(hanse_state::pb::request_op::Request::RequestPut(put)) = &mut request.success[0].request else {
                panic!()
            };
            put.lease = lease;
            store.txn(&access(), request).await
        })
        .await;
    granted.unwrap().unwrap();
    cluster.kill(leader);
    assert_eq!(
        cluster.get(other, "leased").await.unwrap().as_deref(),
        Some("v"),
        "the new leader must extend the lease"
    );
    let store = cluster.store(other, TENANTS);
    let expired = async || store.range(&access(), get("leased")).await.unwrap().kvs.is_empty();
    eventually("the lease to expire", expired).await.unwrap();
    assert!(store.leases(&access()).await.unwrap().is_empty());
}

#[tokio::test]
async fn lost_log_entries_prevent_startup() {
    let mut cluster = Cluster::start(1, true, patient()).await;
    cluster.put(1, "k", "v").await.unwrap();
    cluster.kill(1);
    // Wait until the killed server has released its files, because it may still write the watermark.
    drop(open_rocks(cluster.data_dir(1).join("db")).await);
    let watermark = cluster.data_dir(1).join("log-tenants.mark");
    hanse_state::engine::marker_file::write(&watermark, "hanse log mark 1\n100000\nterm 0\n").unwrap();
    let error = cluster.try_boot(1).await.unwrap_err();
    assert!(
        matches!(error, ConsensusError::LogLost { expected: 99_999, .. }),
        "{error}"
    );
    assert!(error.to_string().contains("under a new id"), "{error}");
}
