//! Fair queueing of writes between key spaces.
//!
//! About a thousand writes may be in flight. The rest wait here, in one queue per key space. The queues are served by
//! deficit round robin over bytes, so a key space with a thousand writers gets no more of a busy log than one with a
//! single writer. While several key spaces write, each is subject to a concurrency limit, and all throttled key spaces
//! share one such limit.
//!
//! This module also enforces each key space's limit on writes per second. It allows a burst of one second, and rejects
//! writes that would wait longer than a second.

use super::concurrency_limit::AimdLimit;
use super::rate_limit::{RateLimited, RateLimiter};
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::time::Duration;

/// Bytes credited to a queue in each round.
const QUANTUM: usize = 1024;
/// Fixed cost in bytes added to every write, because even a tiny entry has overhead.
const ENTRY_OVERHEAD: usize = 256;
/// Time after its last write for which a key space still counts as active.
const ACTIVE_WINDOW: Duration = Duration::from_secs(10);
/// Number of tracked key spaces at which idle ones are evicted.
const MAX_TRACKED_FLOWS: usize = 1024;
/// Maximum time that a write waits for its key space's write rate limit.
const MAX_RATE_WAIT: Duration = Duration::from_secs(1);

/// Limits for flow control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of writes in flight.
    pub max_in_flight: usize,
    /// Initial concurrency limit of one key space while others are writing.
    pub concurrency_limit: usize,
    /// True if the concurrency limit adapts to write latency.
    pub adaptive: bool,
    /// Maximum number of queued writes per key space.
    pub max_queue_len: usize,
    /// Maximum queued bytes per key space. An empty queue accepts one larger write.
    pub max_queue_bytes: usize,
    /// Maximum queued bytes in total. Beyond it, each key space may queue only one write.
    pub max_total_bytes: usize,
    /// Minimum combined bytes per second of the throttled key spaces, however much the log stalls.
    pub min_throttled_rate: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_in_flight: 1024,
            concurrency_limit: 64,
            adaptive: true,
            max_queue_len: 8192,
            max_queue_bytes: 16 << 20,
            max_total_bytes: 256 << 20,
            min_throttled_rate: 512 << 10,
        }
    }
}

/// State of one key space.
#[derive(Debug)]
struct Flow<T> {
    queue: VecDeque<(usize, T)>,
    /// Total cost of the queued writes.
    bytes: usize,
    deficit: usize,
    /// True if the flow has received its quantum for the current round.
    has_quantum: bool,
    in_flight: usize,
    /// True if the key space is throttled.
    throttled: bool,
    /// Earliest time at which the write rate limit allows the next write.
    next: Duration,
}

impl<T> Flow<T> {
    /// Returns the in-flight writes that count against this flow's concurrency limit.
    const fn counted_in_flight(&self, throttled_in_flight: usize) -> usize {
        if self.throttled {
            throttled_in_flight
        } else {
            self.in_flight
        }
    }
}

/// Two key spaces and the times of their last writes, newest first.
#[derive(Debug)]
struct Recent<K>([Option<(K, Duration)>; 2]);

impl<K: Clone + Eq> Recent<K> {
    fn mark(&mut self, now: Duration, key: &K) {
        if self.0[0].as_ref().is_none_or(|(newest, _)| newest != key) {
            self.0.swap(0, 1);
        }
        self.0[0] = Some((key.clone(), now));
    }

    fn has_other(&self, now: Duration, key: &K) -> bool {
        let is_other = |(other, at): &(K, Duration)| other != key && now.saturating_sub(*at) < ACTIVE_WINDOW;
        self.0.iter().flatten().any(is_other)
    }
}

/// The queues of all key spaces. It reads no clock, and `T` is an opaque ticket that represents a queued write.
#[derive(Debug)]
pub(crate) struct FairQueue<K, T> {
    limits: Limits,
    flows: HashMap<K, Flow<T>>,
    /// Key spaces with queued writes, in service order.
    round: VecDeque<K>,
    in_flight: usize,
    /// Number of in-flight writes from throttled key spaces.
    throttled_in_flight: usize,
    /// Total cost of all queued writes.
    bytes: usize,
    /// The two most recently active key spaces.
    recent: Recent<K>,
    /// The same without the registry.
    recent_tenants: Recent<K>,
    /// The key space whose writes do not subject the others to the byte rate limit.
    pub(super) registry: Option<K>,
    concurrency_limit: AimdLimit,
    rate_limiter: RateLimiter<K>,
}

/// Time at which a write was dispatched, and the number of writes in flight then, including itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dispatch {
    at: Duration,
    concurrency: usize,
}

/// Statistics for metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlowStats {
    pub(crate) in_flight: usize,
    pub(crate) waiting: usize,
    pub(crate) concurrency_limit: usize,
    pub(crate) throttled: usize,
    /// Combined rate limit of the throttled key spaces, in bytes per second.
    pub(crate) rate_limit: u64,
}

impl<K: Clone + Eq + Hash, T> FairQueue<K, T> {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            concurrency_limit: AimdLimit::new(limits.concurrency_limit, limits.max_in_flight),
            rate_limiter: RateLimiter::new(limits.min_throttled_rate),
            limits,
            flows: HashMap::new(),
            round: VecDeque::new(),
            in_flight: 0,
            throttled_in_flight: 0,
            bytes: 0,
            recent: Recent([None, None]),
            recent_tenants: Recent([None, None]),
            registry: None,
        }
    }

    fn mark_active(&mut self, now: Duration, key: &K) {
        self.recent.mark(now, key);
        if self.registry.as_ref() != Some(key) {
            self.recent_tenants.mark(now, key);
        }
    }

    fn touch_flow(&mut self, now: Duration, key: &K) -> &mut Flow<T> {
        self.mark_active(now, key);
        if self.flows.len() >= MAX_TRACKED_FLOWS && !self.flows.contains_key(key) {
            let used = |flow: &Flow<T>| flow.in_flight > 0 || !flow.queue.is_empty() || flow.next > now;
            self.flows.retain(|_, flow| used(flow));
        }
        self.flows.entry(key.clone()).or_insert_with(|| Flow {
            queue: VecDeque::new(),
            bytes: 0,
            deficit: 0,
            has_quantum: false,
            in_flight: 0,
            throttled: false,
            next: Duration::ZERO,
        })
    }

    /// Reserves a slot under the key space's write rate limit, and returns how long the write must wait for it.
    pub(crate) fn pace(&mut self, now: Duration, key: &K, per_second: u32) -> Result<Duration, RateLimited> {
        let Some(interval) = Duration::from_secs(1).checked_div(per_second) else {
            return Ok(Duration::ZERO);
        };

        let flow = self.touch_flow(now, key);
        // Unused capacity accumulates for at most one second.
        let next = flow.next.max(now.saturating_sub(MAX_RATE_WAIT));
        let wait = next.saturating_sub(now);
        if wait > MAX_RATE_WAIT {
            return Err(RateLimited);
        }

        flow.next = next + interval;
        Ok(wait)
    }

    /// Charges a write to the byte rate limiter and returns how long it must wait. Returns `None` if no other tenant
    /// is active, because no limit applies then.
    pub(crate) fn charge(
        &mut self,
        now: Duration,
        key: &K,
        bytes: usize,
        max_wait: Duration,
    ) -> Option<Result<Duration, RateLimited>> {
        let cost = bytes.saturating_add(ENTRY_OVERHEAD);
        let max_backlog = self.limits.max_queue_bytes;
        self.recent_tenants
            .has_other(now, key)
            .then(|| self.rate_limiter.charge(now, key, cost, max_wait, max_backlog))
    }

    /// Refunds a write that was charged but not proposed.
    pub(crate) fn refund(&mut self, key: &K, bytes: usize) {
        self.rate_limiter.refund(key, bytes.saturating_add(ENTRY_OVERHEAD));
    }

    /// Records a committed write that another member proposed.
    pub(crate) fn record_remote_write(&mut self, now: Duration, key: &K, bytes: usize) {
        self.mark_active(now, key);
        if self.recent_tenants.has_other(now, key) {
            self.rate_limiter
                .record_remote_write(now, key, bytes.saturating_add(ENTRY_OVERHEAD));
        }
    }

    /// Enqueues a write and returns the writes that may now proceed. Returns the ticket as an error if the queue is
    /// full.
    pub(crate) fn enqueue(&mut self, now: Duration, key: &K, bytes: usize, ticket: T) -> Result<Vec<(K, T)>, T> {
        let limits = self.limits;
        let total_bytes = self.bytes;
        let cost = bytes.saturating_add(ENTRY_OVERHEAD);
        let over_threshold = self.rate_limiter.is_throttled(key);

        let flow = self.touch_flow(now, key);
        let full = flow.queue.len() >= limits.max_queue_len
            || flow.bytes.saturating_add(cost) > limits.max_queue_bytes
            || total_bytes.saturating_add(cost) > limits.max_total_bytes;
        if full && !flow.queue.is_empty() {
            return Err(ticket);
        }

        // A key space stays throttled while it has a backlog. Its debt may be low only because its queue moves slowly.
        let was_empty = flow.queue.is_empty();
        let own_in_flight = flow.in_flight;
        let throttled = over_threshold || (flow.throttled && !was_empty);
        let was_throttled = std::mem::replace(&mut flow.throttled, throttled);
        flow.queue.push_back((cost, ticket));
        flow.bytes += cost;

        // The flow's writes in flight count against the shared limit for as long as it is throttled.
        if throttled && !was_throttled {
            self.throttled_in_flight += own_in_flight;
        } else if was_throttled && !throttled {
            self.throttled_in_flight -= own_in_flight;
        }

        if was_empty {
            self.round.push_back(key.clone());
        }
        self.bytes += cost;
        Ok(self.admit(now))
    }

    /// Records the latency of a completed write and releases its permit. Returns the writes that may now proceed.
    pub(crate) fn complete(&mut self, now: Duration, key: &K, dispatch: Dispatch) -> Vec<(K, T)> {
        if self.limits.adaptive {
            // The first writes of a burst are dispatched alone, but take as long as the rest of it.
            let latency = now.saturating_sub(dispatch.at);
            let concurrency = dispatch.concurrency.max(self.in_flight);
            if self.is_contended(now, key) {
                let own = self
                    .flows
                    .get(key)
                    .map_or(1, |flow| flow.counted_in_flight(self.throttled_in_flight));
                self.concurrency_limit.record(latency, concurrency, own);
                if let Some(baseline) = self.concurrency_limit.baseline()
                    && self.recent_tenants.has_other(now, key)
                {
                    self.rate_limiter.record_latency(now, latency, baseline);
                }
            } else {
                self.concurrency_limit.record_single_space(latency, concurrency);
            }
        }
        self.release(now, key)
    }

    /// Releases a permit without recording a latency. Returns the writes that may now proceed.
    pub(crate) fn release(&mut self, now: Duration, key: &K) -> Vec<(K, T)> {
        if let Some(flow) = self.flows.get_mut(key).filter(|flow| flow.in_flight > 0) {
            flow.in_flight -= 1;
            self.in_flight -= 1;
            self.throttled_in_flight -= usize::from(flow.throttled);
        }
        self.admit(now)
    }

    /// Returns true if a key space other than `key` is active.
    fn is_contended(&self, now: Duration, key: &K) -> bool {
        // Each key space is in the round only once, so this checks at most two.
        let waits = self.round.iter().any(|other| other != key);
        waits || self.recent.has_other(now, key)
    }

    fn admit(&mut self, now: Duration) -> Vec<(K, T)> {
        let mut admitted = Vec::new();
        // Flows at their limit keep their position at the front. Otherwise the same flow would always get the permits
        // that throttled flows share.
        let mut skipped = 0;
        while self.in_flight < self.limits.max_in_flight {
            let Some(key) = self.round.remove(skipped) else {
                break;
            };
            let limit = if self.is_contended(now, &key) {
                self.concurrency_limit.limit()
            } else {
                self.limits.max_in_flight
            };
            let Some(flow) = self.flows.get_mut(&key) else { continue };

            if flow.counted_in_flight(self.throttled_in_flight) >= limit {
                self.round.insert(skipped, key);
                skipped += 1;
                continue;
            }

            if !flow.has_quantum {
                flow.has_quantum = true;
                flow.deficit += QUANTUM;
            }
            while self.in_flight < self.limits.max_in_flight && flow.counted_in_flight(self.throttled_in_flight) < limit
            {
                let Some((cost, ticket)) = flow.queue.pop_front_if(|(cost, _)| *cost <= flow.deficit) else {
                    break;
                };
                flow.deficit -= cost;
                flow.bytes -= cost;
                flow.in_flight += 1;
                self.bytes -= cost;
                self.in_flight += 1;
                if flow.throttled {
                    self.throttled_in_flight += 1;
                }
                admitted.push((key.clone(), ticket));
            }

            match flow.queue.front() {
                // An empty queue does not keep its deficit.
                None => {
                    flow.deficit = 0;
                    flow.has_quantum = false;
                }
                Some((cost, _)) if *cost > flow.deficit => {
                    flow.has_quantum = false;
                    self.round.push_back(key);
                }
                // Its round continues when a permit is free.
                Some(_) => self.round.insert(skipped, key),
            }
        }
        admitted
    }

    /// Returns the dispatch record for writes that are admitted now.
    pub(crate) fn dispatch(&self, now: Duration) -> Dispatch {
        let concurrency = self.in_flight;
        Dispatch { at: now, concurrency }
    }

    pub(crate) fn stats(&mut self, now: Duration) -> FlowStats {
        let (throttled, rate_limit) = self.rate_limiter.stats(now);
        FlowStats {
            in_flight: self.in_flight,
            waiting: self.waiting(),
            concurrency_limit: self.concurrency_limit.limit(),
            throttled,
            rate_limit,
        }
    }

    fn waiting(&self) -> usize {
        self.flows.values().map(|flow| flow.queue.len()).sum()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: Duration = Duration::from_secs(100);

    pub(in crate::flow_control) fn limits(
        max_in_flight: usize,
        initial_concurrency_limit: usize,
        max_queue_len: usize,
    ) -> Limits {
        Limits {
            max_in_flight,
            concurrency_limit: initial_concurrency_limit,
            max_queue_len,
            ..Limits::default()
        }
    }

    #[test]
    fn concurrency_limit_applies_only_under_contention() {
        let mut queues = FairQueue::new(limits(10, 3, 100));
        let admitted: usize = (0..20).map(|n| queues.enqueue(NOW, &'a', 10, n).unwrap().len()).sum();
        assert_eq!(admitted, 10);
        let mut queues = FairQueue::new(limits(10, 3, 100));
        assert_eq!(queues.enqueue(NOW, &'b', 10, 0).unwrap(), [('b', 0)]);
        assert!(queues.release(NOW, &'b').is_empty());
        let admitted: usize = (1..20).map(|n| queues.enqueue(NOW, &'a', 10, n).unwrap().len()).sum();
        assert_eq!(admitted, 3, "another key space wrote recently");
        let later = NOW + ACTIVE_WINDOW;
        assert_eq!(
            queues.enqueue(later, &'a', 10, 99).unwrap().len(),
            7,
            "the other key space is now idle"
        );
    }

    /// Otherwise the baseline would be measured from a noisy neighbour's first writes, which all arrive at once.
    #[test]
    fn baseline_is_learned_without_contention() {
        let millis = Duration::from_millis;
        let mut queues = FairQueue::new(Limits::default());
        for n in 0..100 {
            let now = NOW + millis(10 * n);
            assert_eq!(queues.enqueue(now, &'a', 10, n).unwrap().len(), 1);
            let dispatch = queues.dispatch(now);
            queues.complete(now + millis(1), &'a', dispatch);
        }
        let now = NOW + millis(1000);
        let throttled: Vec<Dispatch> = (0..64)
            .map(|n| {
                assert_eq!(queues.enqueue(now, &'b', 10, n).unwrap().len(), 1);
                queues.dispatch(now)
            })
            .collect();
        for dispatch in throttled {
            queues.complete(now + millis(10), &'b', dispatch);
        }
        assert!(
            queues.concurrency_limit.limit() <= 32,
            "{}",
            queues.concurrency_limit.limit()
        );
    }

    #[test]
    fn first_writes_of_a_burst_do_not_set_the_baseline() {
        let mut queues = FairQueue::new(Limits::default());
        let mut now = NOW;
        let mut at_once = |key: char, writes: usize, millis: u64| {
            let enqueue = |n| {
                queues.enqueue(now, &key, 10, n).unwrap();
                queues.dispatch(now)
            };
            let all: Vec<Dispatch> = (0..writes).map(enqueue).collect();
            now += Duration::from_millis(millis);
            for dispatch in all {
                queues.complete(now, &key, dispatch);
            }
        };
        (0..100).for_each(|_| at_once('a', 1, 1));
        (0..400).for_each(|_| at_once('a', 64, 10));
        // Another key space starts writing, and latency is five times the baseline.
        at_once('b', 32, 5);
        assert!(
            queues.concurrency_limit.limit() <= 32,
            "{}",
            queues.concurrency_limit.limit()
        );
    }

    #[test]
    fn remote_writes_of_another_space_count_as_contention() {
        let mut queues = FairQueue::new(limits(10, 3, 100));
        queues.record_remote_write(NOW, &'a', 10);
        assert_eq!(
            queues.charge(NOW, &'a', 10, ACTIVE_WINDOW),
            None,
            "a key space does not contend with itself"
        );
        queues.record_remote_write(NOW, &'b', 10);
        let admitted: usize = (0..20).map(|n| queues.enqueue(NOW, &'a', 10, n).unwrap().len()).sum();
        assert_eq!(admitted, 3);
    }

    /// `q` also has a queue, which must not affect the order among the others.
    #[test]
    fn throttled_spaces_share_one_concurrency_limit_fairly() {
        let mut queues = FairQueue::new(limits(100, 2, 1000));
        let mut in_flight = VecDeque::new();
        queues.record_remote_write(NOW, &'q', 10);
        for key in ['a', 'b', 'c'] {
            queues.record_remote_write(NOW, &key, 1 << 20);
        }
        for key in ['a', 'b', 'q', 'c'].into_iter().flat_map(|key| [key; 500]) {
            in_flight.extend(queues.enqueue(NOW, &key, 256, ()).unwrap());
        }
        assert_eq!(String::from_iter(in_flight.iter().map(|(key, ())| key)), "aaqq");
        let mut grants = HashMap::<char, usize>::new();
        for _ in 0..600 {
            let (key, ()) = in_flight.pop_front().unwrap();
            *grants.entry(key).or_default() += 1;
            in_flight.extend(queues.release(NOW, &key));
            assert_eq!((queues.in_flight, queues.throttled_in_flight), (4, 2));
        }
        assert!(
            ['a', 'b', 'c'].iter().all(|key| grants[key].abs_diff(100) <= 4),
            "{grants:?}"
        );
    }

    #[test]
    fn full_queue_rejects_only_its_own_space() {
        let mut queues = FairQueue::new(limits(1, 1, 2));
        assert_eq!(queues.enqueue(NOW, &'a', 10, 0).unwrap(), [('a', 0)]);
        for n in 1..3 {
            assert!(queues.enqueue(NOW, &'a', 10, n).unwrap().is_empty());
        }
        assert_eq!(queues.enqueue(NOW, &'a', 10, 3), Err(3));
        assert_eq!(queues.enqueue(NOW, &'b', 10, 4), Ok(vec![]));
        let next: Vec<_> = (0..3).flat_map(|_| queues.release(NOW, &'a')).collect();
        assert_eq!(next, [('a', 1), ('a', 2), ('b', 4)]);
    }

    #[test]
    fn queues_are_bounded_in_bytes_but_an_empty_one_accepts_a_write() {
        let mut queues = FairQueue::new(Limits {
            max_queue_bytes: 3000,
            max_total_bytes: 4000,
            ..limits(1, 1, 100)
        });
        let mut enqueue = |key: char, bytes: usize| queues.enqueue(NOW, &key, bytes, ()).map(|admitted| admitted.len());
        assert_eq!(enqueue('a', 1000), Ok(1));
        assert_eq!(
            enqueue('a', 9000),
            Ok(0),
            "larger than the queue limit, but the queue is empty"
        );
        assert_eq!(enqueue('a', 0), Err(()));
        assert_eq!(
            enqueue('b', 1000),
            Ok(0),
            "the total limit is reached, but this queue is empty"
        );
        assert_eq!(enqueue('b', 0), Err(()));
        // Draining the queues frees capacity, both per queue and in total.
        let mut last = 'a';
        while queues.waiting() > 0 {
            let admitted = queues.release(NOW, &last);
            assert_eq!(admitted.len(), 1);
            last = admitted[0].0;
        }
        let mut enqueue = |key: char, bytes: usize| queues.enqueue(NOW, &key, bytes, ()).map(|admitted| admitted.len());
        assert_eq!((enqueue('a', 1000), enqueue('a', 1000)), (Ok(0), Ok(0)));
        assert_eq!(enqueue('a', 1000), Err(()), "its queue is full");
        assert_eq!(enqueue('b', 1000), Ok(0));
        assert_eq!(enqueue('b', 0), Err(()), "the total limit is reached");
    }

    #[test]
    fn write_rate_limit_allows_one_second_of_burst_and_of_waiting() {
        let mut queues: FairQueue<char, ()> = FairQueue::new(Limits::default());
        let mut waits = Vec::new();
        while let Ok(wait) = queues.pace(NOW, &'a', 10) {
            waits.push(wait);
            assert!(waits.len() < 100);
        }
        assert_eq!(
            waits.iter().filter(|wait| wait.is_zero()).count(),
            11,
            "a burst of one second, plus the first write"
        );
        assert_eq!(waits.len(), 21);
        assert_eq!(waits.last(), Some(&Duration::from_secs(1)));
        assert_eq!(
            queues.pace(NOW, &'b', 10),
            Ok(Duration::ZERO),
            "another key space is not delayed"
        );
        assert_eq!(
            queues.pace(NOW + Duration::from_millis(100), &'a', 10),
            Ok(Duration::from_secs(1))
        );
        assert_eq!(queues.pace(NOW, &'c', 0), Ok(Duration::ZERO));
    }

    #[test]
    fn idle_spaces_are_evicted() {
        let mut queues = FairQueue::new(Limits::default());
        for n in 0..10 * MAX_TRACKED_FLOWS {
            assert_eq!(queues.enqueue(NOW, &n, 1, ()).unwrap().len(), 1);
            queues.release(NOW, &n);
        }
        assert!(queues.flows.len() <= MAX_TRACKED_FLOWS);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Enqueue(u8, usize),
        /// Completes the in-flight write at this position.
        Release(usize),
        Later(u64),
        /// The key space has written a lot through another member.
        RemoteBurst(u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0..4_u8, 0..20_000_usize).prop_map(|(key, bytes)| Step::Enqueue(key, bytes)),
            3 => (0..20_usize).prop_map(Step::Release),
            1 => (0..2_000_u64).prop_map(Step::Later),
            1 => (0..2_u8).prop_map(Step::RemoteBurst),
        ]
    }

    proptest! {
        /// No write is lost or duplicated, each queue keeps its order, the limits are respected, and no write waits
        /// while a permit is free.
        #[test]
        fn every_write_is_admitted_exactly_once(steps in prop::collection::vec(step(), 1..300)) {
            let bounds = limits(6, 3, 8);
            let mut queues = FairQueue::new(bounds);
            let mut now = NOW;
            let mut number = 0;
            let mut in_flight: Vec<u8> = Vec::new();
            let mut waiting: Vec<VecDeque<usize>> = vec![VecDeque::new(); 4];
            let drain = (0..2_000).map(|_| Step::Release(0));
            for step in steps.into_iter().chain(drain) {
                let admitted = match step {
                    Step::Enqueue(key, bytes) => {
                        number += 1;
                        match queues.enqueue(now, &key, bytes, number) {
                            Ok(admitted) => {
                                waiting[usize::from(key)].push_back(number);
                                admitted
                            }
                            Err(ticket) => {
                                prop_assert_eq!(ticket, number);
                                prop_assert_eq!(waiting[usize::from(key)].len(), bounds.max_queue_len);
                                Vec::new()
                            }
                        }
                    }
                    Step::Release(_) if in_flight.is_empty() => Vec::new(),
                    Step::Release(at) => {
                        let key = in_flight.remove(at % in_flight.len());
                        queues.release(now, &key)
                    }
                    Step::Later(millis) => {
                        now += Duration::from_millis(millis);
                        Vec::new()
                    }
                    Step::RemoteBurst(key) => {
                        queues.record_remote_write(now, &key, 100_000);
                        Vec::new()
                    }
                };
                for (key, ticket) in admitted {
                    prop_assert_eq!(waiting[usize::from(key)].pop_front(), Some(ticket));
                    in_flight.push(key);
                }
                prop_assert!(in_flight.len() <= bounds.max_in_flight);
                prop_assert_eq!(queues.in_flight, in_flight.len());
                prop_assert_eq!(queues.waiting(), waiting.iter().map(VecDeque::len).sum::<usize>());
                prop_assert_eq!(queues.bytes, queues.flows.values().map(|flow| flow.bytes).sum::<usize>());
                prop_assert_eq!(queues.bytes == 0, queues.waiting() == 0);
                let throttled = |key: &u8| queues.flows[key].throttled;
                prop_assert_eq!(queues.throttled_in_flight, in_flight.iter().filter(|key| throttled(key)).count());
                let together = |one: &u8, other: &u8| one == other || (throttled(one) && throttled(other));
                let idle = |key: &u8| in_flight.iter().filter(|one| together(one, key)).count() < bounds.concurrency_limit;
                let blocked = (0..4_u8).any(|key| !waiting[usize::from(key)].is_empty() && idle(&key));
                prop_assert!(
                    !blocked || in_flight.len() == bounds.max_in_flight,
                    "a write is blocked although a permit is free"
                );
            }
            prop_assert!(in_flight.is_empty() && waiting.iter().all(VecDeque::is_empty));
        }

        /// Two backlogged key spaces get the same number of bytes, whatever the size and number of their writes.
        #[test]
        fn bytes_are_shared_evenly(small in 1..200_usize, large in 200..12_000_usize, max_in_flight in 1..20_usize) {
            let mut queues = FairQueue::new(limits(max_in_flight, max_in_flight, 1_000));
            let mut in_flight: VecDeque<(char, usize)> = VecDeque::new();
            for _ in 0..500 {
                for (key, bytes) in [('s', small), ('l', large)] {
                    in_flight.extend(queues.enqueue(NOW, &key, bytes, bytes).unwrap());
                }
            }
            // Until now one of them had all permits to itself.
            let alone = in_flight.len();
            let mut got = HashMap::from([('s', 0), ('l', 0)]);
            for _ in 0..(alone + 150) {
                let Some((key, _)) = in_flight.pop_front() else { break };
                for (key, bytes) in queues.release(NOW, &key) {
                    *got.get_mut(&key).unwrap() += bytes + ENTRY_OVERHEAD;
                    in_flight.push_back((key, bytes));
                }
            }
            let s: usize = got[&'s'];
            let l: usize = got[&'l'];
            let slack = 2 * (large + ENTRY_OVERHEAD).max(QUANTUM) + QUANTUM;
            prop_assert!(s.abs_diff(l) <= slack, "unfair shares: {} and {} bytes, allowed difference {}", s, l, slack);
        }
    }
}
