//! Tests of low disk space protection and log size limits.

use super::TENANTS;
use super::harness::*;
use hanse_consensus::{Disk, GroupId, NodeId, Settings};
use hanse_state::pb::{self, request_op::Request};
use hanse_state::{Store as _, StoreError};
use hanse_testkit::eventually;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A disk whose free space the test controls.
#[derive(Clone)]
pub(crate) struct FakeDisk(pub(crate) Arc<AtomicU64>);

impl Disk for FakeDisk {
    fn free(&self) -> io::Result<u64> {
        Ok(self.0.load(Ordering::SeqCst))
    }
}

pub(crate) const LIMIT: u64 = 1000;

pub(crate) async fn watch_disk(cluster: &Cluster, id: NodeId) -> FakeDisk {
    let fake_disk = FakeDisk(Arc::new(AtomicU64::new(10 * LIMIT)));
    let process = &cluster.processes[&id];
    let disk = fake_disk.clone();
    let supervisor = process.supervisor.clone();
    let watched = process.run(|node| async move { node.watch_disk(disk, LIMIT, &supervisor) });
    watched.await.unwrap();
    fake_disk
}

/// Repeats a write until it has the `expected` result.
async fn write_until(cluster: &Cluster, id: NodeId, expected: Result<(), StoreError>) {
    let matches = async || cluster.put(id, "k", "v").await.map(|_| ()) == expected;
    eventually(&format!("{expected:?} from server {id}"), matches)
        .await
        .unwrap();
}

async fn delete_key(cluster: &Cluster, key: &'static str) {
    let delete = pb::DeleteRangeRequest {
        key: key.into(),
        ..Default::default()
    };
    let delete = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(Request::RequestDeleteRange(delete)),
        }],
        ..Default::default()
    };
    cluster.store(1, TENANTS).txn(&access(), delete).await.unwrap();
}

#[tokio::test]
async fn nearly_full_disk_accepts_the_marks_of_deletions_within_a_budget() {
    const POD: usize = 500_000;
    let cluster = Cluster::start(1, false, patient()).await;
    let write = async |key: &str, size: usize| cluster.put(1, key, &"x".repeat(size)).await.map(|_| ());
    let disk = watch_disk(&cluster, 1).await;
    for (key, size) in [("k", 1), ("pod", POD), ("filler", POD)] {
        write(key, size).await.unwrap();
    }

    disk.0.store(LIMIT - 1, Ordering::SeqCst);
    write_until(&cluster, 1, Err(StoreError::NoSpace)).await;
    assert_eq!(write("new", 1).await, Err(StoreError::NoSpace));
    assert_eq!(write("pod", POD + 5000).await, Err(StoreError::NoSpace));

    for growth in [100, 0, 100, 0] {
        write("pod", POD + growth).await.unwrap();
    }
    assert_eq!(write("pod", POD + 100).await, Err(StoreError::NoSpace));
    delete_key(&cluster, "filler").await;
    write("pod", POD + 100).await.unwrap();

    // The rest of the disk is for the management group.
    disk.0.store(LIMIT * 3 / 4 - 1, Ordering::SeqCst);
    let is_rejected = async || write("k", 2).await.and(write("k", 3).await).is_err();
    eventually("the end of cleanups", is_rejected).await.unwrap();
    assert_eq!(write("k", 4).await, Err(StoreError::NoSpace));
    delete_key(&cluster, "pod").await;
}

#[tokio::test]
async fn two_nearly_full_disks_reject_growth_and_one_stops_only_its_server() {
    let cluster = Cluster::start(3, false, patient()).await;
    let mut disks = Vec::new();
    for id in 1..=3 {
        disks.push(watch_disk(&cluster, id).await);
        cluster.put(id, "k", "v").await.unwrap();
    }
    disks[1].0.store(LIMIT - 1, Ordering::SeqCst);
    disks[2].0.store(LIMIT - 1, Ordering::SeqCst);
    for id in 1..=3 {
        write_until(&cluster, id, Err(StoreError::NoSpace)).await;
        assert_eq!(cluster.get(id, "k").await.unwrap().as_deref(), Some("v"));
    }
    // Deletions are accepted, and so are management writes while some space remains.
    delete_key(&cluster, "k").await;
    let management = cluster.store(1, GroupId::MANAGEMENT);
    management
        .txn(&hanse_state::Access::registry(), put("k", "v"))
        .await
        .unwrap();
    disks[1].0.store(2 * LIMIT, Ordering::SeqCst);
    for id in 1..=3 {
        write_until(&cluster, id, Ok(())).await;
    }
    cluster.assert_healthy();
    disks[2].0.store(1, Ordering::SeqCst);
    let has_stopped = async || cluster.processes[&3].supervisor.failure().is_some();
    eventually("server 3 to stop", has_stopped).await.unwrap();
    cluster.put_until_acknowledged(2, "k", "v").await;
}

/// There are so few entries that only the byte limit can trigger a purge.
#[tokio::test]
async fn log_of_few_large_entries_is_purged_by_size() {
    const LARGE: usize = 256 << 10;
    let settings = Settings {
        keep_bytes: 4 << 20,
        max_retained_bytes: 8 << 20,
        ..patient()
    };
    let mut cluster = Cluster::start(3, true, settings).await;
    let leader = cluster.leader(TENANTS).await;
    let behind = (1..=3).find(|id| *id != leader).unwrap();
    let value = "x".repeat(LARGE);
    let metric = |cluster: &Cluster, id: NodeId, name: &str| {
        let text = hanse_telemetry::metrics::encode(&cluster.store(id, TENANTS).metric_families());
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().trim().parse::<f64>().unwrap()
    };
    let purged = |cluster: &Cluster| metric(cluster, leader, "hanse_store_log_bytes ") < 9.0 * f64::from(1 << 20);
    for n in 0..40 {
        cluster.put(leader, &format!("k{n}"), &value).await.unwrap();
    }
    eventually("a purge", async || purged(&cluster)).await.unwrap();
    let cached = metric(&cluster, leader, "hanse_store_log_cache_bytes ") as usize;
    assert!((LARGE..=4 << 20).contains(&cached), "{cached}");

    // The log is retained for an absent member only up to the limit. It then catches up from a snapshot.
    cluster.kill(behind);
    for n in 0..60 {
        cluster.put(leader, &format!("l{n}"), &value).await.unwrap();
    }
    eventually("a purge", async || purged(&cluster)).await.unwrap();
    cluster.boot(behind).await;
    cluster.ready().await;
    eventually("the state", async || cluster.store(behind, TENANTS).revision() >= 101)
        .await
        .unwrap();
    assert!(metric(&cluster, behind, "hanse_store_snapshots_installed_total ") >= 1.0);
    assert_eq!(
        cluster.get(behind, "l59").await.unwrap().map(|value| value.len()),
        Some(LARGE)
    );
    cluster.assert_consistent().await;
}
