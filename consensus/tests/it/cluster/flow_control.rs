//! Tests of flow control between a noisy tenant and a quiet one.

use super::TENANTS;
use super::harness::*;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hanse_consensus::{ReplicatedStore, Settings, flow_control};
use hanse_state::{Access, Store as _, StoreError};
use hanse_testkit::eventually;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

/// Number of writes submitted at once. Together with [`BACKLOG`] they still fit in one queue.
const NOISY_WRITES: usize = 5_000;
/// Queue length that exceeds the number of writes that a new write may have to wait for.
const BACKLOG: usize = 3_000;

/// Returns the value of one of the store's metrics.
fn metric(store: &ReplicatedStore, name: &str) -> f64 {
    let text = hanse_telemetry::metrics::encode(&store.metric_families());
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap().trim().parse().unwrap()
}

/// A new write waits for the writes in flight, but not for another key space's whole queue.
#[tokio::test]
async fn single_write_overtakes_the_backlog_of_another_space() {
    // At the minimum concurrency limit, a slow machine would not drain the queue in time.
    let limits = flow_control::Limits {
        adaptive: false,
        ..flow_control::Limits::default()
    };
    let settings = Settings {
        flow_control: limits,
        ..patient()
    };
    let cluster = Cluster::start(1, false, settings).await;
    let store = cluster.store(1, TENANTS);
    let noisy = Access::tenant("noisy");
    let quiet = Access::tenant("quiet");
    let mut noise = FuturesUnordered::new();
    let mut sent = 0;
    // Keep submitting until a backlog forms, however fast the log is.
    while metric(&store, "hanse_store_writes_waiting") < BACKLOG as f64 {
        assert!(sent < 20 * NOISY_WRITES, "the writes never formed a backlog");
        let more = (sent..sent + NOISY_WRITES).map(|n| store.txn(&noisy, put(&format!("k{n}"), "v")));
        let mut more: Vec<_> = more.collect();
        // Every write must be enqueued, so disable tokio's cooperative yielding.
        let once = poll_fn(|cx| {
            more.retain_mut(|write| match write.as_mut().poll(cx) {
                Poll::Ready(done) => done.map(|_| false).unwrap(),
                Poll::Pending => true,
            });
            Poll::Ready(())
        });
        tokio::task::unconstrained(once).await;
        noise.extend(more);
        sent += NOISY_WRITES;
    }
    let mut single = std::pin::pin!(store.txn(&quiet, put("k", "v")));
    let mut before = 0;
    loop {
        tokio::select! {
            biased;
            done = &mut single => {
                done.unwrap();
                break;
            }
            done = noise.next() => {
                done.expect("the single write should complete before the noisy tenant's backlog").unwrap();
                before += 1;
            }
        }
    }
    let flow_control::Limits {
        max_in_flight,
        concurrency_limit,
        ..
    } = flow_control::Limits::default();
    assert!(
        before <= 2 * max_in_flight + concurrency_limit,
        "{before} of {sent} noisy writes completed before the quiet one"
    );
    while let Some(done) = noise.next().await {
        done.unwrap();
    }
}

#[tokio::test]
async fn full_queue_rejects_only_the_noisy_space() {
    let settings = Settings {
        flow_control: flow_control::Limits {
            max_queue_len: 100,
            ..flow_control::Limits::default()
        },
        ..patient()
    };
    let cluster = Cluster::start(1, false, settings).await;
    let store = cluster.store(1, TENANTS);
    let noisy = Access::tenant("noisy");
    let quiet = Access::tenant("quiet");
    let writes = (0..3_000).map(|n| store.txn(&noisy, put(&format!("k{n}"), "v")));
    let single = store.txn(&quiet, put("k", "v"));
    let (responses, single) = tokio::join!(futures::future::join_all(writes), single);
    single.unwrap();
    let rejected: Vec<_> = responses
        .iter()
        .filter_map(|response| response.as_ref().err())
        .collect();
    assert!(rejected.len() >= 1_500, "{}  rejected", rejected.len());
    for error in rejected {
        assert_eq!(error.status().message(), "etcdserver: too many requests");
    }
}

/// Tenants in different regions write through different members, so no member receives requests from both.
#[tokio::test]
async fn space_is_throttled_when_another_writes_through_a_different_member() {
    let settings = Settings {
        // At the minimum rate, a debt lasts for many seconds.
        flow_control: flow_control::Limits {
            min_throttled_rate: 0,
            ..flow_control::Limits::default()
        },
        ..patient()
    };
    let cluster = Cluster::start(3, false, settings).await;
    let tenant = Access::tenant("noisy");
    let value = "v".repeat(1 << 20);
    let throttled_after_a_write = async || {
        cluster.store(2, TENANTS).txn(&tenant, put("k", &value)).await.unwrap();
        cluster.get(3, "k").await.unwrap();
        [2, 3].map(|id| metric(&cluster.store(id, TENANTS), "hanse_store_throttled_keyspaces") > 0.0)
    };
    assert_eq!(
        throttled_after_a_write().await,
        [false; 2],
        "a tenant is not throttled without contention"
    );
    cluster.put(1, "k", "v").await.unwrap();
    cluster.get(2, "k").await.unwrap();
    assert_eq!(throttled_after_a_write().await, [true; 2]);
}

/// A client that cancels immediately gets no more writes in flight than one that waits.
#[tokio::test]
async fn cancelled_writes_keep_their_permits() {
    let settings = Settings {
        // The abandoned writes end at this timeout.
        request_timeout: Duration::from_secs(5),
        ..patient()
    };
    let mut cluster = Cluster::start(3, false, settings).await;
    let leader = cluster.leader(TENANTS).await;
    let store = cluster.store(leader, TENANTS);
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.kill(id);
    }
    let noisy = Access::tenant("noisy");
    let mut writes: Vec<_> = (0..NOISY_WRITES)
        .map(|n| store.txn(&noisy, put(&format!("k{n}"), "v")))
        .collect();
    let once = poll_fn(|cx| {
        for write in &mut writes {
            assert!(
                write.as_mut().poll(cx).is_pending(),
                "nothing is committed without a majority"
            );
        }
        Poll::Ready(())
    });
    tokio::task::unconstrained(once).await;
    let max_in_flight = flow_control::Limits::default().max_in_flight as f64;
    assert!(metric(&store, "hanse_store_writes_in_flight") >= max_in_flight);
    drop(writes);
    assert!(
        metric(&store, "hanse_store_writes_in_flight") >= max_in_flight,
        "cancelled writes keep their permits"
    );
    eventually("the end of the abandoned writes", async || {
        let remaining = metric(&store, "hanse_store_writes_in_flight") + metric(&store, "hanse_store_writes_waiting");
        remaining < 1.0
    })
    .await
    .unwrap();
    let more = store.txn(&noisy, put("k", "v")).await;
    assert!(
        !matches!(more, Ok(_) | Err(StoreError::Overloaded)),
        "must not be rejected for lack of a permit: {more:?}"
    );
}

/// A fence must not queue behind the writes that it is meant to stop.
#[tokio::test]
async fn fence_bypasses_flow_control() {
    let settings = Settings {
        flow_control: flow_control::Limits {
            max_in_flight: 2,
            concurrency_limit: 1,
            max_queue_len: 1,
            ..flow_control::Limits::default()
        },
        ..patient()
    };
    let cluster = Cluster::start(1, false, settings).await;
    let store = cluster.store(1, TENANTS);
    let noisy = Access::tenant("noisy").with_epoch(1);
    // Take all permits and fill the queue, then stop polling these writes.
    let mut writes: Vec<_> = (0..10)
        .map(|n| Box::pin(store.txn(&noisy, put(&format!("k{n}"), "v"))))
        .collect();
    let rejected = writes
        .iter_mut()
        .filter_map(|write| futures::FutureExt::now_or_never(write.as_mut()))
        .filter(|response| matches!(response, Err(StoreError::Overloaded)))
        .count();
    // Two writes are in flight and one is queued. Some may have completed in the meantime.
    assert!((1..=7).contains(&rejected), "{rejected}  rejected");
    store.set_fence("noisy", hanse_meta::HostFence::at(2)).await.unwrap();
    drop(writes);
    // A cancelled write leaves the queue when it reaches the front.
    eventually("an empty queue", async || {
        metric(&store, "hanse_store_writes_waiting") < 1.0
    })
    .await
    .unwrap();
    let late = store.txn(&noisy, put("k", "v")).await;
    assert!(matches!(late, Err(StoreError::Fenced { .. })), "{late:?}");
}
