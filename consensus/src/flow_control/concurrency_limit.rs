//! Adaptive concurrency limit for one key space, or for all throttled ones together, while others are writing.
//!
//! An entry in the log cannot be overtaken, so a quiet key space waits for whatever a noisy one has proposed before it.
//! How much is too much depends on disks, CPUs and distances, so the target is a latency and not a count. A round
//! consists of as many writes as were in flight together. It is late if their mean latency exceeds 1.5 times the
//! baseline. A late round lowers the limit sharply, and any other round raises it slightly. The ratio of the two steps
//! sets the long-run share of late rounds: about one in twenty, and more at small limits. This bounds tail latency,
//! which is what tenants notice. A limit that held the mean at the target would leave half of the writes above it.
//!
//! The baseline latency is a windowed minimum of mean write latency, like BBR's `min_rtt` (Cardwell et al., 2016). Any
//! sample can lower it. It rises only when nearly uncontended writes stay slower for several seconds, so neither
//! sustained load nor a brief disk stall becomes the baseline. If the true baseline rises, the limit falls to its
//! minimum, where the baseline is measured again. If it falls under load, periodic probes at a reduced limit detect
//! that.
//!
//! This module reads no clock. Callers pass in the latencies.

use std::time::Duration;

/// Minimum concurrency limit, however slow the log is.
const MIN_LIMIT: usize = 2;
/// Concurrency up to which a write counts as uncontended. It is also the minimum size of a round.
const UNCONTENDED_CONCURRENCY: usize = 4;
/// Target latency as a multiple of the baseline. It is below 2, because the slowest writes spread more widely than the
/// mean.
const TARGET_LATENCY_RATIO: f64 = 1.5;
/// Factor applied to the limit after a slightly late round. A very late round halves it.
const DECREASE_FACTOR: f64 = 0.8;
/// Relative increase of the limit after a round that was not late.
const GROWTH: f64 = 0.01;
/// Writes per second that are too few to be the cause of a slow log.
const NEGLIGIBLE_WRITE_RATE: f64 = 2000.0;
/// Relative increase while the limit allows fewer writes than that. A long link with occasional packet loss must not
/// starve a key space.
const FAST_GROWTH: f64 = 0.1;
/// Number of writes that are averaged into one baseline sample.
const BASELINE_BATCH: usize = 32;
/// Seconds of uncontended writes, all slower than the baseline, after which the baseline is replaced.
const BASELINE_WINDOW_SECONDS: f64 = 3.0;
/// Latency in seconds at which a key space at the minimum limit would starve.
const STARVATION_LATENCY_SECONDS: f64 = 0.01;
/// Seconds of log activity between baseline probes.
const PROBE_INTERVAL_SECONDS: f64 = 10.0;
/// Divisor applied to the limit during a baseline probe.
const PROBE_DIVISOR: usize = 4;
/// Number of writes before the first probe. On a long link, it would delay the burst of a new tenant by seconds.
const INITIAL_BURST: usize = 512;

/// Accumulates write latencies.
#[derive(Clone, Debug, Default)]
struct LatencyBatch {
    seconds: f64,
    count: usize,
}

impl LatencyBatch {
    /// Adds a sample. Once there are `enough`, returns their mean and resets.
    fn add(&mut self, seconds: f64, enough: usize) -> Option<f64> {
        self.seconds += seconds;
        self.count += 1;
        let Self { seconds, count } = (self.count >= enough).then(|| std::mem::take(self))?;
        Some(seconds / count as f64)
    }
}

/// Estimates the latency of an uncontended write.
#[derive(Clone, Debug, Default)]
struct BaselineLatency {
    seconds: Option<f64>,
    uncontended: LatencyBatch,
    contended: LatencyBatch,
    /// Lowest mean of uncontended writes since the baseline was last set.
    candidate: Option<f64>,
    /// Seconds that the log has spent on these writes.
    age: f64,
}

impl BaselineLatency {
    fn record(&mut self, seconds: f64, concurrency: usize) {
        if concurrency <= UNCONTENDED_CONCURRENCY {
            self.record_uncontended(seconds, concurrency);
        } else {
            self.record_contended(seconds);
        }
    }

    /// Records a latency that was not caused by contention.
    fn record_uncontended(&mut self, seconds: f64, concurrency: usize) {
        self.age += seconds / concurrency.max(1) as f64;
        let Some(mean) = self.uncontended.add(seconds, BASELINE_BATCH) else {
            return;
        };
        let candidate = self.candidate.map_or(mean, |candidate| candidate.min(mean));
        self.candidate = Some(candidate);
        if self.age >= BASELINE_WINDOW_SECONDS || self.seconds.is_none_or(|current| candidate <= current) {
            self.set(candidate);
        }
    }

    /// Records a contended latency, which is an upper bound for the baseline.
    fn record_contended(&mut self, seconds: f64) {
        let mean = self.contended.add(seconds, BASELINE_BATCH);
        if let Some(mean) = mean.filter(|mean| self.seconds.is_some_and(|current| *mean < current)) {
            self.set(mean);
        }
    }

    fn set(&mut self, seconds: f64) {
        (self.seconds, self.candidate, self.age) = (Some(seconds), None, 0.0);
    }
}

/// Concurrency limit that grows gradually and shrinks sharply with write latency.
#[derive(Clone, Debug)]
pub(crate) struct AimdLimit {
    limit: f64,
    max_limit: f64,
    baseline: BaselineLatency,
    round: LatencyBatch,
    /// Highest number of in-flight writes of one key space in this round.
    peak_in_flight: usize,
    /// Seconds of log activity since the last baseline probe.
    seconds_since_probe: f64,
    /// Number of writes that must complete before the current probe ends.
    probe_writes_left: usize,
    /// What remains of [`INITIAL_BURST`].
    burst_left: usize,
}

impl AimdLimit {
    /// Creates a limit that starts at `limit` and never exceeds `max_limit`.
    pub(crate) fn new(limit: usize, max_limit: usize) -> Self {
        Self {
            limit: limit.clamp(1, max_limit.max(1)) as f64,
            max_limit: max_limit.max(1) as f64,
            baseline: BaselineLatency::default(),
            round: LatencyBatch::default(),
            peak_in_flight: 0,
            seconds_since_probe: 0.0,
            probe_writes_left: 0,
            burst_left: INITIAL_BURST,
        }
    }

    /// Returns the current limit.
    pub(crate) fn limit(&self) -> usize {
        let limit = self.limit as usize;
        match (self.probe_writes_left, self.baseline.seconds) {
            (0, _) => limit,
            (_, None) => limit.min(MIN_LIMIT),
            (_, Some(_)) => (limit / PROBE_DIVISOR).max(limit.min(MIN_LIMIT)),
        }
    }

    /// Returns the baseline latency, once it is known.
    pub(crate) fn baseline(&self) -> Option<Duration> {
        self.baseline.seconds.map(Duration::from_secs_f64)
    }

    /// Records the latency of a write while several key spaces were active. `concurrency` is the number of writes in
    /// flight, including this one. `own` is how many of them count against its limit.
    pub(crate) fn record(&mut self, latency: Duration, concurrency: usize, own: usize) {
        let seconds = latency.as_secs_f64();
        // With several key spaces at the minimum limit, no write is ever uncontended. But so few writes per second
        // cannot be what makes them slow.
        let starves = self.limit().max(own) <= MIN_LIMIT && seconds >= STARVATION_LATENCY_SECONDS;
        if starves && concurrency as f64 <= NEGLIGIBLE_WRITE_RATE * seconds {
            self.baseline.record_uncontended(seconds, concurrency);
        } else {
            self.baseline.record(seconds, concurrency);
        }

        self.probe_writes_left = self.probe_writes_left.saturating_sub(1);
        self.burst_left = self.burst_left.saturating_sub(1);
        self.seconds_since_probe += seconds / concurrency.max(1) as f64;

        // A member that has been under heavy load since startup has no baseline yet.
        let lacks_baseline =
            self.baseline.seconds.is_none() && self.burst_left == 0 && concurrency > UNCONTENDED_CONCURRENCY;
        if self.seconds_since_probe >= PROBE_INTERVAL_SECONDS || lacks_baseline {
            self.seconds_since_probe = 0.0;
            // Let the writes in flight complete first, then collect at least one full batch.
            self.probe_writes_left = concurrency + 2 * BASELINE_BATCH;
        }

        self.peak_in_flight = self.peak_in_flight.max(own);
        if let Some(mean) = self.round.add(seconds, concurrency.max(UNCONTENDED_CONCURRENCY)) {
            let peak_in_flight = std::mem::take(&mut self.peak_in_flight);
            self.adjust(mean, peak_in_flight);
        }
    }

    /// Records the latency of a write while no other key space was active. It updates only the baseline.
    pub(crate) fn record_single_space(&mut self, latency: Duration, concurrency: usize) {
        self.baseline.record(latency.as_secs_f64(), concurrency);
    }

    fn adjust(&mut self, mean: f64, peak_in_flight: usize) {
        let Some(baseline) = self.baseline.seconds else { return };
        let factor = if mean > TARGET_LATENCY_RATIO * baseline {
            (TARGET_LATENCY_RATIO * baseline / mean).clamp(0.5, DECREASE_FACTOR)
        } else if peak_in_flight.saturating_mul(2) <= self.limit as usize {
            // An unused limit is untested, so do not raise it: the next burst would use all of it (RFC 7661).
            1.0
        } else if self.limit < NEGLIGIBLE_WRITE_RATE * baseline {
            1.0 + FAST_GROWTH
        } else {
            1.0 + GROWTH
        };
        self.limit = (self.limit * factor).clamp(self.max_limit.min(MIN_LIMIT as f64), self.max_limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Model of a log: the base latency in milliseconds, and the additional latency per write in flight.
    #[derive(Clone, Copy, Debug)]
    struct Log {
        alone: f64,
        each: f64,
    }

    /// A nearby log with a significant cost per write.
    const NEAR: Log = Log { alone: 1.5, each: 0.15 };
    /// A log 80 ms away with almost no cost per write.
    const FAR: Log = Log {
        alone: 80.0,
        each: 0.05,
    };
    const FAST: Log = Log { alone: 1.0, each: 0.01 };
    const SLOW: Log = Log { alone: 30.0, each: 0.3 };

    impl Log {
        fn time(self, in_flight: usize) -> Duration {
            Duration::from_secs_f64((self.alone + self.each * in_flight as f64) / 1000.0)
        }

        /// Returns a limit that has learned this log's baseline.
        fn calibrated(self, begin: usize) -> AimdLimit {
            let mut limiter = AimdLimit::new(begin, 1024);
            (0..100).for_each(|_| limiter.record_single_space(self.time(1), 1));
            limiter
        }

        /// Runs `noisy` key spaces at their limit, plus one quiet writer. Returns each round's latency as a multiple of
        /// the baseline.
        fn simulate(self, limiter: &mut AimdLimit, noisy: usize, rounds: usize) -> Vec<f64> {
            let round = |_| {
                let own = limiter.limit();
                let concurrency = limiter.limit() * noisy + 1;
                (0..concurrency).for_each(|_| limiter.record(self.time(concurrency), concurrency, own));
                self.time(concurrency).div_duration_f64(self.time(1))
            };
            (0..rounds).map(round).collect()
        }
    }

    #[test]
    fn baseline_is_learned_under_load_from_startup() {
        for (log, expected) in [(FAR, 640..=830), (NEAR, 3..=8)] {
            let mut limiter = AimdLimit::new(64, 1024);
            log.simulate(&mut limiter, 1, 500);
            assert!(
                expected.contains(&(limiter.limit as usize)),
                "{log:?}: {}",
                limiter.limit
            );
        }
    }

    #[test]
    fn first_burst_is_not_slowed_by_a_probe() {
        let mut limiter = AimdLimit::new(64, 1024);
        FAR.simulate(&mut limiter, 1, 4);
        assert_eq!(limiter.limit(), 64);
    }

    #[test]
    fn initial_limit_is_clamped() {
        assert_eq!(AimdLimit::new(64, 1024).limit(), 64);
        assert_eq!(AimdLimit::new(64, 10).limit(), 10);
        assert_eq!(AimdLimit::new(0, 0).limit(), 1);
    }

    #[test]
    fn limit_is_high_for_a_distant_log_and_low_for_a_busy_one() {
        for (log, expected) in [(FAR, 640..=810), (NEAR, 3..=6)] {
            let mut limiter = log.calibrated(64);
            log.simulate(&mut limiter, 1, 500);
            assert!(
                expected.contains(&(limiter.limit as usize)),
                "{log:?}: {}",
                limiter.limit
            );
        }
    }

    #[test]
    fn slower_baseline_is_learned_within_seconds() {
        for noisy in [1, 2, 5] {
            let mut limiter = FAST.calibrated(64);
            FAST.simulate(&mut limiter, noisy, 200);
            SLOW.simulate(&mut limiter, noisy, 10);
            assert_eq!(limiter.limit(), MIN_LIMIT);
            // About ten seconds.
            SLOW.simulate(&mut limiter, noisy, 400);
            assert!(
                limiter.limit as usize * noisy > 25,
                "{noisy} noisy key spaces: {}",
                limiter.limit
            );
        }
    }

    #[test]
    fn brief_disk_stall_does_not_become_the_baseline() {
        let mut limiter = NEAR.calibrated(MIN_LIMIT);
        // One second of a quiet and a noisy key space.
        (0..100).for_each(|_| limiter.record(SLOW.time(MIN_LIMIT + 1), MIN_LIMIT + 1, MIN_LIMIT));
        let ratios = NEAR.simulate(&mut limiter, 1, 500);
        assert!(ratios.iter().all(|ratio| *ratio < 1.7), "{ratios:?}");
    }

    #[test]
    fn long_slowdown_is_forgotten_under_load() {
        let mut limiter = NEAR.calibrated(MIN_LIMIT);
        SLOW.simulate(&mut limiter, 1, 1000);
        // Less than a minute.
        NEAR.simulate(&mut limiter, 1, 10_000);
        let ratios = NEAR.simulate(&mut limiter, 1, 500);
        // No write is ever alone here, so the latency at low concurrency becomes the baseline.
        assert!(ratios.iter().all(|ratio| *ratio < 2.2), "{ratios:?}");
    }

    #[test]
    fn many_noisy_spaces_do_not_raise_the_baseline() {
        let mut limiter = NEAR.calibrated(64);
        NEAR.simulate(&mut limiter, 20, 2000);
        assert_eq!(limiter.limit(), MIN_LIMIT);
    }

    #[test]
    fn first_write_delayed_by_an_election_does_not_set_the_baseline() {
        let mut limiter = AimdLimit::new(64, 1024);
        limiter.record_single_space(Duration::from_secs(5), 1);
        (0..100).for_each(|_| limiter.record_single_space(NEAR.time(1), 1));
        NEAR.simulate(&mut limiter, 1, 500);
        assert!(limiter.limit() <= 6, "{}", limiter.limit());
    }

    #[test]
    fn lossy_long_link_does_not_starve_writers() {
        let lossy = Log { alone: 160.0, ..FAR };
        let mut limiter = FAR.calibrated(64);
        for _ in 0..100 {
            lossy.simulate(&mut limiter, 1, 1);
            FAR.simulate(&mut limiter, 1, 9);
        }
        assert!(limiter.limit() >= 160, "{}", limiter.limit());
    }

    #[test]
    fn unused_limit_does_not_grow() {
        let mut limiter = FAST.calibrated(8);
        (0..10_000).for_each(|_| limiter.record(FAST.time(1), 1, 1));
        assert_eq!(limiter.limit(), 8);
    }

    proptest! {
        /// For any log, few rounds are late, none by much, and the log is well utilized within the limit's bounds.
        #[test]
        fn limit_converges_for_any_log(alone in 0.2..100.0_f64, each in 0.01..2.0_f64, begin in 1..1024_usize) {
            let log = Log { alone, each };
            let mut limiter = log.calibrated(begin);
            log.simulate(&mut limiter, 1, 600);
            let mut ratios = log.simulate(&mut limiter, 1, 200);
            ratios.sort_by(f64::total_cmp);
            let middle = ratios[100];
            let high = ratios[199];
            // The latency at low concurrency may become the baseline.
            let allowed = TARGET_LATENCY_RATIO * log.time(UNCONTENDED_CONCURRENCY).div_duration_f64(log.time(1));
            let late = ratios.iter().filter(|ratio| **ratio > allowed).count();
            // The limit is an integer.
            let steps = 2.0 * each / (alone + each);
            prop_assert!(
                high < allowed * 1.1 + steps && late <= 200 / 3,
                "the limit peaked at {high}, and {late} writes were late"
            );
            prop_assert!(middle > 1.25 || limiter.limit >= 1024.0, "{middle} with {}", limiter.limit);
        }

        #[test]
        fn limit_stays_within_bounds(times in prop::collection::vec((0..10_000_000_u64, 0..40_usize), 0..1000), max_limit in 1..100_usize) {
            let mut limiter = AimdLimit::new(64, max_limit);
            for (micros, concurrency) in times {
                limiter.record(Duration::from_micros(micros), concurrency, concurrency / 3 + 1);
                prop_assert!((1..=max_limit).contains(&limiter.limit()));
            }
        }
    }
}
