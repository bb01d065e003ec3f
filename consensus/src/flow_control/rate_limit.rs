//! Adaptive limit on the bytes per second that throttled key spaces may write while others are writing.
//!
//! A byte costs a little when it is appended to the log, and much more later, when the engine flushes and compacts it.
//! Log syncs stall during that work, and by then it is too late to hold back the writes that caused it. The concurrency
//! limit reacts within one round. This rate limit complements it and adapts over minutes.
//!
//! Each key space has a debt: the bytes that it wrote, minus what has drained over time. A key space with a large debt
//! is throttled. Throttled key spaces split the rate evenly, as flows do in fair queueing (Demers et al., 1989). A
//! write waits while its key space's debt exceeds the burst size. The rate increases while writes wait for it, and
//! decreases while the log stalls. The two balance when the log stalls 0.5% of the time, which leaves the 99th
//! percentile of write latency unaffected.
//!
//! This module reads no clock. Callers pass in the time.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

/// Bytes per second guaranteed to every key space. It is enough for the leases of a thousand nodes.
const GUARANTEED_RATE: f64 = 65_536.0;
/// Debt in bytes above which a key space is throttled.
const THROTTLE_THRESHOLD: f64 = GUARANTEED_RATE;
/// Debt in bytes above which writes wait. It exceeds the size of the largest write.
const BURST_BYTES: f64 = 2_097_152.0;
/// Size up to which one write per [`DRAIN_INTERVAL`] may skip the wait. A control plane that cannot renew its leases
/// exits.
const SMALL_WRITE_BYTES: f64 = 2048.0;
/// Interval at which debts are drained.
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);
/// Relative increase of the rate per second.
const GROWTH_PER_SECOND: f64 = 0.05;
/// Target fraction of time during which the log stalls.
const TARGET_STALL_FRACTION: f64 = 0.005;
/// Minimum extra latency that counts as a stall. Less is normal disk jitter. The latency must also be twice the
/// baseline.
const MIN_STALL: Duration = Duration::from_millis(4);
/// Maximum duration counted for one stall. Longer stalls are caused by elections or packet loss.
const MAX_STALL: Duration = Duration::from_millis(100);
/// Fraction of the minimum rate to which the internal rate may fall. This remembers stalls that occur at the minimum
/// rate, because the engine works in bursts about a minute apart.
const RATE_FLOOR_FRACTION: f64 = 0.05;
/// Upper bound of the rate in bytes per second, beyond what any log can sustain.
const MAX_RATE: f64 = 1e9;

/// Error for a write that would have to wait too long for a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RateLimited;

#[derive(Clone, Copy, Debug, Default)]
struct Debt {
    bytes: f64,
    /// True if a small write has skipped the wait in this interval.
    small_write_skipped: bool,
}

/// The shared rate and each key space's debt.
#[derive(Debug)]
pub(crate) struct RateLimiter<K> {
    min_rate: f64,
    rate: f64,
    debts: HashMap<K, Debt>,
    /// Number of throttled key spaces at the last drain.
    throttled: usize,
    last_drain: Duration,
    /// Time until which some write is waiting for the rate.
    demand_until: Duration,
    /// Time up to which stalls have been counted. All writes in flight observe the same stall.
    stalled: Duration,
}

impl<K: Clone + Eq + Hash> RateLimiter<K> {
    /// Creates a limiter that starts at `min_rate` bytes per second and never allows less.
    pub(crate) fn new(min_rate: u64) -> Self {
        let min_rate = (min_rate as f64).clamp(GUARANTEED_RATE, MAX_RATE);
        Self {
            min_rate,
            rate: min_rate,
            debts: HashMap::new(),
            throttled: 0,
            last_drain: Duration::ZERO,
            demand_until: Duration::ZERO,
            stalled: Duration::ZERO,
        }
    }

    /// Returns the bytes per second available to one throttled key space.
    fn rate_per_space(&self) -> f64 {
        (self.rate.max(self.min_rate) / self.throttled.max(1) as f64).max(GUARANTEED_RATE)
    }

    fn drain(&mut self, now: Duration) {
        let since = now.saturating_sub(self.last_drain);
        if since < DRAIN_INTERVAL {
            return;
        }

        self.throttled = self
            .debts
            .values()
            .filter(|debt| debt.bytes > THROTTLE_THRESHOLD)
            .count();

        let guaranteed = GUARANTEED_RATE * since.as_secs_f64();
        let per_space = self.rate_per_space() * since.as_secs_f64();
        self.debts.retain(|_, debt| {
            // The shared rate drains only the debt above the threshold. The rest drains at the guaranteed rate.
            debt.bytes = (debt.bytes - per_space).max((debt.bytes - guaranteed).min(THROTTLE_THRESHOLD));
            debt.small_write_skipped = false;
            debt.bytes > 0.0
        });

        self.scale_rate(GROWTH_PER_SECOND * self.demand_until.min(now).saturating_sub(self.last_drain).as_secs_f64());
        self.last_drain = now;
    }

    fn scale_rate(&mut self, exponent: f64) {
        self.rate = (self.rate * exponent.exp()).clamp(self.min_rate * RATE_FLOOR_FRACTION, MAX_RATE);
    }

    /// Charges a write and returns how long it must wait. Fails if that exceeds `max_wait`, or if more than
    /// `max_backlog` bytes are waiting before it.
    pub(crate) fn charge(
        &mut self,
        now: Duration,
        key: &K,
        cost: usize,
        max_wait: Duration,
        max_backlog: usize,
    ) -> Result<Duration, RateLimited> {
        self.drain(now);

        let cost = cost as f64;
        let per_space = self.rate_per_space();
        let debt = self.debts.entry(key.clone()).or_default();
        let backlog = (debt.bytes - BURST_BYTES).max(0.0);
        let mut wait = Duration::from_secs_f64(backlog / per_space).saturating_sub(now.saturating_sub(self.last_drain));

        if backlog > 0.0 && cost <= SMALL_WRITE_BYTES && !debt.small_write_skipped {
            debt.small_write_skipped = true;
            wait = Duration::ZERO;
        } else if wait > max_wait || backlog > max_backlog as f64 {
            return Err(RateLimited);
        }

        debt.bytes += cost;
        if debt.bytes > BURST_BYTES {
            let drained_at = self.last_drain + Duration::from_secs_f64((debt.bytes - BURST_BYTES) / per_space);
            self.demand_until = self.demand_until.max(drained_at);
        }
        Ok(wait)
    }

    /// Refunds a write that was charged but not proposed.
    pub(crate) fn refund(&mut self, key: &K, cost: usize) {
        if let Some(debt) = self.debts.get_mut(key) {
            debt.bytes -= cost as f64;
        }
    }

    /// Records a write that another member proposed. That member applies its own limit, so the debt here is capped at
    /// the burst size.
    pub(crate) fn record_remote_write(&mut self, now: Duration, key: &K, cost: usize) {
        self.drain(now);
        let debt = self.debts.entry(key.clone()).or_default();
        debt.bytes = debt.bytes.max((debt.bytes + cost as f64).min(BURST_BYTES));
    }

    pub(crate) fn is_throttled(&self, key: &K) -> bool {
        self.debts.get(key).is_some_and(|debt| debt.bytes > THROTTLE_THRESHOLD)
    }

    /// Records the `latency` of a completed write, and lowers the rate if it indicates a stall.
    pub(crate) fn record_latency(&mut self, now: Duration, latency: Duration, baseline: Duration) {
        let excess = latency.saturating_sub(baseline + baseline.max(MIN_STALL));
        // A stall while no key space is throttled is not caused by the rate.
        if excess.is_zero() || self.throttled == 0 {
            return;
        }
        let new = excess.min(now.saturating_sub(self.stalled)).min(MAX_STALL);
        self.stalled = now;
        self.scale_rate(-GROWTH_PER_SECOND / TARGET_STALL_FRACTION * new.as_secs_f64());
    }

    /// Returns the number of throttled key spaces and their combined rate in bytes per second.
    pub(crate) fn stats(&mut self, now: Duration) -> (usize, u64) {
        self.drain(now);
        let throttled = self
            .debts
            .values()
            .filter(|debt| debt.bytes > THROTTLE_THRESHOLD)
            .count();
        (throttled, self.rate.max(self.min_rate) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MIB: usize = 1 << 20;
    const MIN_RATE: u64 = 1 << 20;
    const MAX_WAIT: Duration = Duration::from_secs(5);
    const MAX_BACKLOG: usize = 16 * MIB;
    const BASELINE: Duration = Duration::from_millis(2);
    /// Time step of a [`Simulation`].
    const STEP: Duration = Duration::from_millis(1);

    /// Simulates key spaces that each write sequentially, as fast as the limiter allows.
    struct Simulation {
        limiter: RateLimiter<usize>,
        now: Duration,
        /// Value size and next write time of each key space.
        writers: Vec<(usize, Duration)>,
    }

    impl Simulation {
        fn new(sizes: &[usize]) -> Self {
            Self {
                limiter: RateLimiter::new(MIN_RATE),
                now: Duration::ZERO,
                writers: sizes.iter().map(|size| (*size, Duration::ZERO)).collect(),
            }
        }

        /// Runs for `seconds`. After every `stall_every` bytes the log stalls for `stall` steps. Returns each key
        /// space's bytes per second, and the fraction of time spent stalled.
        fn run(&mut self, seconds: u32, (stall_every, stall): (usize, u32)) -> (Vec<f64>, f64) {
            let mut written = vec![0; self.writers.len()];
            let mut unflushed = 0;
            let mut left = 0;
            let mut stalled = 0;
            for _ in 0..seconds * 1000 {
                self.now += STEP;
                for (key, (size, next)) in self.writers.iter_mut().enumerate() {
                    if *next <= self.now
                        && let Ok(wait) = self.limiter.charge(self.now, &key, *size, MAX_WAIT, MAX_BACKLOG)
                    {
                        *next = self.now + wait;
                        written[key] += *size;
                        unflushed += *size;
                    }
                }
                if unflushed >= stall_every {
                    (unflushed, left) = (unflushed - stall_every, left + stall);
                }
                if left > 0 {
                    (left, stalled) = (left - 1, stalled + 1);
                    self.limiter
                        .record_latency(self.now, BASELINE + MIN_STALL + STEP, BASELINE);
                }
            }
            let rates = written.iter().map(|bytes| *bytes as f64 / f64::from(seconds));
            (rates.collect(), f64::from(stalled) / f64::from(seconds * 1000))
        }
    }

    /// The log stalls regardless of what is written.
    const ALWAYS: (usize, u32) = (0, 1);
    const NEVER: (usize, u32) = (usize::MAX, 0);

    #[test]
    fn throttled_spaces_split_the_rate_evenly_regardless_of_write_size() {
        let mut simulation = Simulation::new(&[1000, 4096, 65_536, MIB]);
        simulation.run(20, ALWAYS);
        for rate in simulation.run(200, ALWAYS).0 {
            assert!((rate / (MIN_RATE / 4) as f64 - 1.0).abs() < 0.05, "{rate}");
        }
    }

    #[test]
    fn every_throttled_space_gets_the_guaranteed_rate_and_a_quiet_one_never_waits() {
        let mut simulation = Simulation::new(&[8192; 100]);
        for _ in 0..3000 {
            simulation.now += Duration::from_millis(10);
            for key in 0..100 {
                simulation
                    .limiter
                    .charge(simulation.now, &key, 8192, MAX_WAIT, MAX_BACKLOG)
                    .ok();
            }
            assert_eq!(
                simulation
                    .limiter
                    .charge(simulation.now, &100, 500, MAX_WAIT, MAX_BACKLOG),
                Ok(Duration::ZERO)
            );
            assert!(!simulation.limiter.is_throttled(&100));
        }
        for rate in simulation.run(30, ALWAYS).0 {
            assert!(rate > 0.8 * GUARANTEED_RATE && rate < 1.1 * GUARANTEED_RATE, "{rate}");
        }
        let largest = hanse_state::mvcc::MAX_REQUEST_BYTES;
        for size in [largest, 4096] {
            assert_eq!(
                simulation
                    .limiter
                    .charge(simulation.now, &100, size, MAX_WAIT, MAX_BACKLOG),
                Ok(Duration::ZERO)
            );
        }
    }

    #[test]
    fn rate_grows_under_demand_without_stalls() {
        let mut simulation = Simulation::new(&[65_536]);
        simulation.run(60, NEVER);
        let (throttled, rate) = simulation.limiter.stats(simulation.now);
        assert!(throttled == 1 && rate > 15 * MIN_RATE, "{throttled} throttled, {rate}");
        let mut modest = Simulation::new(&[500]);
        modest.run(60, NEVER);
        assert_eq!(
            modest.limiter.stats(modest.now).1,
            MIN_RATE,
            "the rate must be the minimum if no write has waited"
        );
    }

    /// Models an engine that flushes its memtable: the stall comes long after most of the writes that caused it.
    #[test]
    fn bursty_stalls_converge_to_the_target_fraction() {
        for stall in [20, 50, 150] {
            let mut simulation = Simulation::new(&[65_536]);
            simulation.run(300, (48 * MIB, stall));
            let (_, stalled) = simulation.run(1000, (48 * MIB, stall));
            assert!(
                (stalled / TARGET_STALL_FRACTION - 1.0).abs() < 0.25,
                "{stall} ms: {stalled}"
            );
        }
    }

    #[test]
    fn stall_counts_once_and_only_while_a_space_is_throttled() {
        let after = |writes: usize, throttled: bool| {
            let mut simulation = Simulation::new(&[65_536]);
            simulation.run(30, NEVER);
            if !throttled {
                simulation.writers[0].0 = 10;
                simulation.run(10, NEVER);
                simulation.now += DRAIN_INTERVAL;
            }
            let before = simulation.limiter.stats(simulation.now).1;
            (0..writes).for_each(|_| {
                simulation
                    .limiter
                    .record_latency(simulation.now, Duration::from_millis(26), BASELINE)
            });
            simulation.limiter.stats(simulation.now).1 * 100 / before
        };
        assert_eq!([after(1, true), after(100, true), after(100, false)], [81, 81, 100]);
    }

    #[test]
    fn rate_limited_space_can_still_renew_its_leases() {
        let mut limiter = RateLimiter::new(MIN_RATE);
        let mut now = Duration::ZERO;
        for _ in 0..100 {
            now += DRAIN_INTERVAL;
            let taken = (0..100)
                .take_while(|_| limiter.charge(now, &0, MIB, MAX_WAIT, MAX_BACKLOG).is_ok())
                .count();
            assert!(taken < 10, "{taken}");
            assert_eq!(limiter.charge(now, &0, 700, MAX_WAIT, MAX_BACKLOG), Ok(Duration::ZERO));
            assert_ne!(limiter.charge(now, &0, 700, MAX_WAIT, MAX_BACKLOG), Ok(Duration::ZERO));
        }
    }

    #[test]
    fn remote_writer_counts_toward_the_shared_rate() {
        let mut simulation = Simulation::new(&[4096]);
        let mut rate = 0.0;
        for _ in 0..10 {
            simulation.limiter.record_remote_write(simulation.now, &1, 100 * MIB);
            rate = simulation.run(1, ALWAYS).0[0];
        }
        assert!((rate / (MIN_RATE / 2) as f64 - 1.0).abs() < 0.1, "{rate}");
        simulation.run(10, ALWAYS);
        assert!(
            !simulation.limiter.is_throttled(&1),
            "an idle key space must not stay throttled"
        );
    }

    proptest! {
        /// Waits and debts are bounded, and idle key spaces are forgotten.
        #[test]
        fn waits_and_debts_stay_bounded(
            steps in prop::collection::vec((0..4_usize, 0..2 * MIB, 0..200_u64, 0..300_u64), 1..500),
            min_rate in prop_oneof![Just(0), Just(MIN_RATE), any::<u64>()],
        ) {
            let mut limiter = RateLimiter::new(min_rate);
            let mut now = Duration::ZERO;
            for (key, cost, later, latency) in steps {
                now += Duration::from_millis(later);
                prop_assert!(limiter.charge(now, &key, cost, MAX_WAIT, MAX_BACKLOG).unwrap_or_default() <= MAX_WAIT);
                limiter.record_latency(now, Duration::from_millis(latency), BASELINE);
                prop_assert!(limiter.debts[&key].bytes <= BURST_BYTES + (MAX_BACKLOG + 2 * MIB) as f64);
            }
            prop_assert_eq!(limiter.stats(now + Duration::from_secs(3600)).0, 0);
            prop_assert!(limiter.debts.is_empty());
        }
    }
}
