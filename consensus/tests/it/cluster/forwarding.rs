//! Writes that a follower forwards to the leader.

use super::TENANTS;
use super::harness::*;
use hanse_state::Store as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Enough writes to exceed the limits that HTTP/2 libraries place on reset streams.
const WRITES: usize = 6_000;
const WRITERS: usize = 64;

/// A forwarded write is often applied locally before the leader responds. Its call must not be cancelled then, because
/// that resets a stream, and too many resets close the connection with all other writes on it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_forwarded_writes_keep_their_connection() {
    let cluster = Cluster::start_linked(3, patient()).await;
    let leader = cluster.leader(TENANTS).await;
    let follower = cluster.processes.keys().copied().find(|id| *id != leader).unwrap();
    cluster.put(follower, "first", "").await.unwrap();
    let connections = || cluster.links[&(follower, leader)].connections.load(Ordering::SeqCst);
    let before = connections();
    let next = Arc::new(AtomicUsize::new(0));
    let writers = (0..WRITERS).map(|_| {
        let store = cluster.store(follower, TENANTS);
        let next = Arc::clone(&next);
        cluster.processes[&follower].spawn(async move {
            loop {
                let n = next.fetch_add(1, Ordering::Relaxed);
                if n >= WRITES {
                    return;
                }
                store.txn(&access(), put(&format!("k{n}"), "v")).await.unwrap();
            }
        })
    });
    for writer in futures::future::join_all(writers).await {
        writer.unwrap();
    }
    assert_eq!(connections(), before, "the follower had to connect to the leader again");
    cluster.assert_consistent().await;
}
