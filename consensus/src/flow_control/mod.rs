//! Flow control for writes: decides whose write is proposed next.
//!
//! Every write that this member proposes first acquires a permit. A key space that writes alone can use all permits.
//! While several write, on this member or through others, three mechanisms protect light writers from noisy neighbours:
//!
//! - `fair_queue`: each key space has its own queue. A full queue rejects writes of that key space only.
//! - `concurrency_limit`: limits the writes in flight, because an entry in the log cannot be overtaken.
//! - `rate_limit`: limits bytes per second, because the engine has to flush and compact them later.
//!
//! A write whose caller has gone away keeps its permit until its outcome is known, because it still occupies the log.

mod concurrency_limit;
mod fair_queue;
mod rate_limit;

pub use fair_queue::Limits;

use fair_queue::{Dispatch, FairQueue};
use hanse_base::clock::{SharedClock, timeout};
use hanse_state::StoreError;
use hanse_telemetry::metrics::{
    Histogram, IntCounter, MetricFamily, collect, counter, gauge_value, histogram, request_buckets,
};
use parking_lot::Mutex;
use rate_limit::RateLimited;
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum number of key spaces whose throttled writes are counted until [`FlowController::take_throttled`] is called.
const MAX_COUNTED_SPACES: usize = 1024;

/// Origin of a write, which determines the limits that apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteClass {
    /// A write by the key space's own clients.
    Tenant {
        /// The key space's limit in writes per second, or 0 for no limit.
        per_second: u32,
    },
    /// A step of a restore. It is queued fairly, but exempt from both rate limits.
    Admin,
}

impl From<RateLimited> for StoreError {
    fn from(_: RateLimited) -> Self {
        Self::Overloaded
    }
}

/// Refunds a write's charge to the rate limiter if it is dropped without a permit. Otherwise cancelled writes could use
/// up the whole rate.
struct RefundGuard<'a, K: Clone + Eq + Hash> {
    inner: &'a Inner<K>,
    key: &'a K,
    bytes: usize,
    is_admitted: bool,
}

impl<K: Clone + Eq + Hash> Drop for RefundGuard<'_, K> {
    fn drop(&mut self) {
        if !self.is_admitted {
            self.inner.queue.lock().refund(self.key, self.bytes);
        }
    }
}

struct Inner<K: Clone + Eq + Hash> {
    queue: Mutex<FairQueue<K, oneshot::Sender<Permit<K>>>>,
    /// Maximum time that a write waits in its queue.
    max_wait: Duration,
    clock: SharedClock,
    wait_duration: Histogram,
    rejected: IntCounter,
    /// Number of writes of each key space that were delayed by a rate limit, or rejected.
    throttled: Mutex<HashMap<K, u64>>,
}

/// Flow controller of one group on this member. Cheap to clone.
#[derive(Clone)]
pub struct FlowController<K: Clone + Eq + Hash> {
    inner: Arc<Inner<K>>,
}

impl<K: Clone + Eq + Hash> std::fmt::Debug for FlowController<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FlowController(..)")
    }
}

/// Permission to have one write in flight. Dropping it admits the next write.
pub struct Permit<K: Clone + Eq + Hash> {
    key: Option<K>,
    dispatch: Dispatch,
    inner: Arc<Inner<K>>,
}

impl<K: Clone + Eq + Hash> std::fmt::Debug for Permit<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Permit(..)")
    }
}

impl<K: Clone + Eq + Hash> Inner<K> {
    /// Sends permits to admitted writes. The permit of a cancelled write is released immediately.
    fn grant_permits(self: &Arc<Self>, admitted: Vec<(K, oneshot::Sender<Permit<K>>)>, dispatch: Dispatch) {
        let mut admitted = VecDeque::from(admitted);
        while let Some((key, sender)) = admitted.pop_front() {
            let permit = Permit {
                key: Some(key),
                dispatch,
                inner: Arc::clone(self),
            };
            if let Err(mut undelivered) = sender.send(permit)
                && let Some(key) = undelivered.key.take()
            {
                let now = self.clock.mono();
                admitted.extend(self.queue.lock().release(now, &key));
            }
        }
    }
}

impl<K: Clone + Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        if let Some(key) = self.key.take() {
            let now = self.inner.clock.mono();
            let (admitted, dispatch) = {
                let mut queue = self.inner.queue.lock();
                (queue.complete(now, &key, self.dispatch), queue.dispatch(now))
            };
            self.inner.grant_permits(admitted, dispatch);
        }
    }
}

impl<K: Clone + Eq + Hash> FlowController<K> {
    /// Creates a controller in which a write is queued for at most `max_wait`.
    pub fn new(limits: Limits, max_wait: Duration, clock: SharedClock) -> Self {
        Self {
            inner: Arc::new(Inner {
                queue: Mutex::new(FairQueue::new(limits)),
                max_wait,
                clock,
                wait_duration: histogram(
                    "hanse_store_write_queue_wait_seconds",
                    "Time that a write waited for a permit.",
                    request_buckets(),
                ),
                rejected: counter(
                    "hanse_store_writes_rejected_total",
                    "Number of writes rejected by flow control.",
                ),
                throttled: Mutex::default(),
            }),
        }
    }

    /// Names the key space of the group's registry. It renews a lease all the time, so its writes do not subject a
    /// tenant to the byte rate limit. The concurrency limit still protects them.
    pub(crate) fn set_registry(&self, key: K) {
        self.inner.queue.lock().registry = Some(key);
    }

    /// Waits for a permit for a write of `bytes` to the key space `key`.
    ///
    /// # Errors
    ///
    /// Returns `Overloaded` if the queue is full, a rate limit is exceeded, or the wait times out.
    pub async fn acquire(&self, key: &K, bytes: usize, class: WriteClass) -> Result<Permit<K>, StoreError> {
        let _timer = self.inner.wait_duration.start_timer();
        let mut was_delayed = false;
        let result = self.wait_for_permit(key, bytes, class, &mut was_delayed).await;
        if was_delayed || result.is_err() {
            self.count_throttled(key);
        }
        result.inspect_err(|_| self.inner.rejected.inc())
    }

    fn count_throttled(&self, key: &K) {
        let mut throttled = self.inner.throttled.lock();
        if throttled.len() < MAX_COUNTED_SPACES || throttled.contains_key(key) {
            *throttled.entry(key.clone()).or_default() += 1;
        }
    }

    /// Returns how many writes of each key space a rate limit has delayed, or were rejected, since the last call.
    pub(crate) fn take_throttled(&self) -> Vec<(K, u64)> {
        self.inner.throttled.lock().drain().collect()
    }

    /// Records the sizes of committed writes that other members proposed.
    pub(crate) fn record_remote_writes(&self, writes: &[(K, usize)]) {
        if writes.is_empty() {
            return;
        }
        let mut queue = self.inner.queue.lock();
        let now = self.inner.clock.mono();
        for (key, bytes) in writes {
            queue.record_remote_write(now, key, *bytes);
        }
    }

    /// Sets `was_delayed` if a rate limit makes the write wait.
    async fn wait_for_permit(
        &self,
        key: &K,
        bytes: usize,
        class: WriteClass,
        was_delayed: &mut bool,
    ) -> Result<Permit<K>, StoreError> {
        let Inner {
            queue, clock, max_wait, ..
        } = self.inner.as_ref();
        let WriteClass::Tenant { per_second } = class else {
            return self.wait_in_queue(key, bytes).await;
        };

        if per_second > 0 {
            let pace = queue.lock().pace(clock.mono(), key, per_second);
            self.pause(pace?, was_delayed).await;
        }

        let charged = queue.lock().charge(clock.mono(), key, bytes, *max_wait);
        let Some(pause) = charged.transpose()? else {
            return self.wait_in_queue(key, bytes).await;
        };

        let inner = self.inner.as_ref();
        // The charge is refunded if the write gets no permit, or if the caller stops waiting.
        let mut guard = RefundGuard {
            inner,
            key,
            bytes,
            is_admitted: false,
        };
        self.pause(pause, was_delayed).await;
        let permit = self.wait_in_queue(key, bytes).await?;
        guard.is_admitted = true;
        Ok(permit)
    }

    async fn pause(&self, time: Duration, was_delayed: &mut bool) {
        if !time.is_zero() {
            *was_delayed = true;
            self.inner.clock.sleep(time).await;
        }
    }

    async fn wait_in_queue(&self, key: &K, bytes: usize) -> Result<Permit<K>, StoreError> {
        let Inner {
            queue, clock, max_wait, ..
        } = self.inner.as_ref();

        let (sender, permit) = oneshot::channel();
        let (admitted, dispatch) = {
            let mut queue = queue.lock();
            let now = clock.mono();
            (queue.enqueue(now, key, bytes, sender), queue.dispatch(now))
        };
        self.inner
            .grant_permits(admitted.map_err(|_| StoreError::Overloaded)?, dispatch);

        // Nothing has been proposed yet, so a timeout is a rejection and not an unknown outcome.
        let permit = timeout(clock.as_ref(), *max_wait, permit).await;
        permit
            .map_err(|_| StoreError::Overloaded)?
            .map_err(|_| StoreError::Stopped)
    }

    /// Returns the flow control metrics.
    pub(crate) fn families(&self) -> Vec<MetricFamily> {
        let stats = self.inner.queue.lock().stats(self.inner.clock.mono());
        let mut families = vec![
            gauge_value(
                "hanse_store_writes_in_flight",
                "Number of writes from this member that are in flight.",
                stats.in_flight as u64,
            ),
            gauge_value(
                "hanse_store_writes_waiting",
                "Number of writes from this member that are queued for a permit.",
                stats.waiting as u64,
            ),
            gauge_value(
                "hanse_store_write_concurrency_limit",
                "Concurrency limit for the writes of one key space while others are writing.",
                stats.concurrency_limit as u64,
            ),
            gauge_value(
                "hanse_store_throttled_keyspaces",
                "Number of throttled key spaces. They share one concurrency limit and one rate limit.",
                stats.throttled as u64,
            ),
            gauge_value(
                "hanse_store_throttle_limit_bytes_per_second",
                "Combined rate limit of the throttled key spaces, in bytes per second.",
                stats.rate_limit,
            ),
        ];
        families.extend(collect(&[&self.inner.rejected, &self.inner.wait_duration]));
        families
    }
}

#[cfg(test)]
mod tests {
    use super::fair_queue::tests::limits;
    use super::*;
    use hanse_base::clock::SystemClock;
    use hanse_base::clock::testing::ManualClock;

    const MAX_WAIT: Duration = Duration::from_secs(60);
    const UNLIMITED: WriteClass = WriteClass::Tenant { per_second: 0 };

    fn in_flight(controller: &FlowController<char>) -> usize {
        controller
            .inner
            .queue
            .lock()
            .stats(controller.inner.clock.mono())
            .in_flight
    }

    #[tokio::test]
    async fn only_contended_tenant_writes_are_rate_limited() {
        let controller = FlowController::new(Limits::default(), MAX_WAIT, Arc::new(ManualClock::default()));
        let is_admitted = |class| futures::FutureExt::now_or_never(controller.acquire(&'a', 1 << 20, class)).is_some();
        assert!(
            (0..10).all(|_| is_admitted(UNLIMITED)),
            "an uncontended key space must always be admitted"
        );
        controller.record_remote_writes(&[('b', 1)]);
        assert!((0..10).all(|_| is_admitted(WriteClass::Admin)));
        assert_eq!(
            [is_admitted(UNLIMITED), is_admitted(UNLIMITED), is_admitted(UNLIMITED)],
            [true, true, false]
        );
    }

    #[tokio::test]
    async fn registry_neither_throttles_a_lone_tenant_nor_hides_a_second_one() {
        let controller = FlowController::new(Limits::default(), MAX_WAIT, Arc::new(ManualClock::default()));
        controller.set_registry('r');
        let write = |_| {
            controller.record_remote_writes(&[('r', 1)]);
            futures::FutureExt::now_or_never(controller.acquire(&'a', 1 << 20, UNLIMITED)).map(Result::unwrap)
        };
        assert_eq!((0..10).filter_map(write).count(), 10);
        controller.record_remote_writes(&[('b', 1)]);
        assert_eq!((0..10).filter_map(write).count(), 2);
    }

    #[tokio::test]
    async fn delayed_write_is_counted_once_for_its_key_space() {
        let clock = ManualClock::default();
        let controller = FlowController::new(Limits::default(), MAX_WAIT, Arc::new(clock.clone()));
        let limited = WriteClass::Tenant { per_second: 1 };
        controller.acquire(&'a', 1, limited).await.unwrap();
        controller.acquire(&'b', 1, UNLIMITED).await.unwrap();
        assert!(controller.take_throttled().is_empty());

        let mut delayed = Box::pin(controller.acquire(&'a', 1, limited));
        assert!(futures::FutureExt::now_or_never(&mut delayed).is_none());
        clock.advance(Duration::from_secs(1));
        delayed.await.unwrap();
        assert_eq!(controller.take_throttled(), [('a', 1)]);
        assert!(controller.take_throttled().is_empty());
    }

    #[tokio::test]
    async fn cancelled_write_is_refunded() {
        let clock = ManualClock::default();
        let controller = FlowController::new(Limits::default(), MAX_WAIT, Arc::new(clock.clone()));
        controller.record_remote_writes(&[('b', 1)]);
        let is_admitted =
            || futures::FutureExt::now_or_never(controller.acquire(&'a', 1 << 20, UNLIMITED)).map(Result::unwrap);
        assert_eq!((0..100).filter_map(|_| is_admitted()).count(), 2);
        clock.advance(Duration::from_secs(1));
        assert!(is_admitted().is_some());
    }

    #[tokio::test]
    async fn cancelled_write_does_not_block_others() {
        let controller = FlowController::new(limits(1, 1, 10), MAX_WAIT, SystemClock::shared());
        let first = controller.acquire(&'a', 1, UNLIMITED).await.unwrap();
        for _ in 0..5 {
            let waits = controller.acquire(&'a', 1, UNLIMITED);
            assert!(futures::FutureExt::now_or_never(waits).is_none());
        }
        let last = controller.acquire(&'b', 1, UNLIMITED);
        let (permit, ()) = tokio::join!(last, async { drop(first) });
        drop(permit.unwrap());
        assert_eq!(in_flight(&controller), 0);
        drop(controller.acquire(&'a', 1, UNLIMITED).await.unwrap());
    }

    #[tokio::test]
    async fn queued_write_times_out() {
        let clock = ManualClock::default();
        let controller = FlowController::new(limits(1, 1, 10), MAX_WAIT, Arc::new(clock.clone()));
        let first = controller.acquire(&'a', 1, UNLIMITED).await.unwrap();
        let mut second = std::pin::pin!(controller.acquire(&'b', 1, UNLIMITED));
        assert!(futures::poll!(second.as_mut()).is_pending());
        clock.advance(MAX_WAIT);
        assert_eq!(second.await.unwrap_err(), StoreError::Overloaded);
        drop(first);
        drop(controller.acquire(&'c', 1, UNLIMITED).await.unwrap());
        assert_eq!(in_flight(&controller), 0);
    }

    #[tokio::test]
    async fn full_queue_returns_too_many_requests() {
        let controller = FlowController::new(limits(1, 1, 1), MAX_WAIT, SystemClock::shared());
        let _first = controller.acquire(&'a', 1, UNLIMITED).await.unwrap();
        let mut second = std::pin::pin!(controller.acquire(&'a', 1, UNLIMITED));
        assert!(futures::poll!(second.as_mut()).is_pending());
        let third = controller.acquire(&'a', 1, UNLIMITED).await.unwrap_err();
        assert_eq!(third, StoreError::Overloaded);
        assert_eq!(third.status().message(), "etcdserver: too many requests");
        assert!(
            futures::poll!(std::pin::pin!(controller.acquire(&'b', 1, UNLIMITED))).is_pending(),
            "another key space can still queue a write"
        );
    }
}
