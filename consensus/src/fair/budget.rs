//! How many bytes loud spaces may write in a second while other spaces write as well.
//!
//! A byte costs twice: a little at once, in the log, and far more later, when the engine writes it out and merges it. Syncs wait for that, and
//! nothing that is done then can undo the writes that caused it. So beside the share, which follows every round, there is a rate that follows minutes.
//!
//! Each space has a debt: what it wrote, less what time has paid. One that owes much is loud. Loud ones divide the rate evenly, as flows do a line in
//! fair queueing (Demers and others, 1989), and a write waits while its space owes more than a burst. The rate grows while somebody waits for it, and sinks while the
//! log stalls; both are even when it stalls for one part in two hundred of the time, which leaves the 99th percentile of everybody's writes alone.
//!
//! Pure: times are arguments.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

/// Bytes per second that every space has, however many are loud: the leases of a thousand nodes.
const OWN: f64 = 65_536.0;
/// A space that owes more is loud.
const LOUD: f64 = OWN;
/// What a space may owe before its writes wait: more than the largest of them.
const BURST: f64 = 2_097_152.0;
/// A write that costs no more goes before its space's others, one in each [`TICK`]: a control plane that cannot renew its leases ends.
const SMALL: f64 = 2048.0;
/// Between two payments.
const TICK: Duration = Duration::from_millis(100);
/// By which part the rate grows in a second.
const GROWTH: f64 = 0.05;
/// The part of the time in which the log may stall.
const STALLED: f64 = 0.005;
/// The log stalls while a write takes twice its time at rest, and at least so much longer than that time: less is any disk's own noise.
const NOTICED: Duration = Duration::from_millis(4);
/// No more of one stall counts: so long ones are elections or lost packets.
const LONGEST: Duration = Duration::from_millis(100);
/// Stalls at the least rate are remembered, as a rate down to this part of it: the engine's work comes in heaps, a minute apart.
const DEPTH: f64 = 0.05;
/// Bytes per second that no log takes.
const MOST: f64 = 1e9;

/// A rate was used up for longer than a write waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooFast;

#[derive(Clone, Copy, Debug, Default)]
struct Debt {
    bytes: f64,
    /// Whether a small write went first in this tick.
    overtaken: bool,
}

/// The rate, and who owes what.
#[derive(Debug)]
pub(crate) struct Budget<K> {
    least: f64,
    rate: f64,
    debts: HashMap<K, Debt>,
    /// Loud spaces at the last payment.
    loud: usize,
    paid: Duration,
    /// Until when somebody waits for the rate.
    wanted: Duration,
    /// Up to when stalls are counted: all writes under way see the same one.
    stalled: Duration,
}

impl<K: Clone + Eq + Hash> Budget<K> {
    /// Begins with `least` bytes per second, and never has fewer.
    pub(crate) fn new(least: u64) -> Self {
        let least = (least as f64).clamp(OWN, MOST);
        Self {
            least,
            rate: least,
            debts: HashMap::new(),
            loud: 0,
            paid: Duration::ZERO,
            wanted: Duration::ZERO,
            stalled: Duration::ZERO,
        }
    }

    /// Bytes per second of one loud space.
    fn each(&self) -> f64 {
        (self.rate.max(self.least) / self.loud.max(1) as f64).max(OWN)
    }

    fn pay(&mut self, now: Duration) {
        let since = now.saturating_sub(self.paid);
        if since < TICK {
            return;
        }
        self.loud = self.debts.values().filter(|debt| debt.bytes > LOUD).count();
        let (own, each) = (OWN * since.as_secs_f64(), self.each() * since.as_secs_f64());
        self.debts.retain(|_, debt| {
            // The rate is for what a space owes beyond the little that anybody may.
            debt.bytes = (debt.bytes - each).max((debt.bytes - own).min(LOUD));
            debt.overtaken = false;
            debt.bytes > 0.0
        });
        self.change(GROWTH * self.wanted.min(now).saturating_sub(self.paid).as_secs_f64());
        self.paid = now;
    }

    fn change(&mut self, exponent: f64) {
        self.rate = (self.rate * exponent.exp()).clamp(self.least * DEPTH, MOST);
    }

    /// Charges a write, and says how long it must wait. It is refused if that is longer than `patience`, or if more than `line` bytes wait before it.
    pub(crate) fn charge(
        &mut self,
        now: Duration,
        key: &K,
        cost: usize,
        (patience, line): (Duration, usize),
    ) -> Result<Duration, TooFast> {
        self.pay(now);
        let (cost, each) = (cost as f64, self.each());
        let debt = self.debts.entry(key.clone()).or_default();
        let before = (debt.bytes - BURST).max(0.0);
        let mut wait = Duration::from_secs_f64(before / each).saturating_sub(now.saturating_sub(self.paid));
        if before > 0.0 && cost <= SMALL && !std::mem::replace(&mut debt.overtaken, true) {
            wait = Duration::ZERO;
        } else if wait > patience || before > line as f64 {
            return Err(TooFast);
        }
        debt.bytes += cost;
        if debt.bytes > BURST {
            let even = self.paid + Duration::from_secs_f64((debt.bytes - BURST) / each);
            self.wanted = self.wanted.max(even);
        }
        Ok(wait)
    }

    /// A write that was charged is not made.
    pub(crate) fn refund(&mut self, key: &K, cost: usize) {
        if let Some(debt) = self.debts.get_mut(key) {
            debt.bytes -= cost as f64;
        }
    }

    /// A space wrote through another member. That one has a rate of its own, so no more than a burst is owed for it here.
    pub(crate) fn saw(&mut self, now: Duration, key: &K, cost: usize) {
        self.pay(now);
        let debt = self.debts.entry(key.clone()).or_default();
        debt.bytes = debt.bytes.max((debt.bytes + cost as f64).min(BURST));
    }

    pub(crate) fn is_loud(&self, key: &K) -> bool {
        self.debts.get(key).is_some_and(|debt| debt.bytes > LOUD)
    }

    /// A write ended that took `time`, where one at rest takes `rest`.
    pub(crate) fn took(&mut self, now: Duration, time: Duration, rest: Duration) {
        let late = time.saturating_sub(rest + rest.max(NOTICED));
        // What stalls while nobody is loud is not the rate's doing.
        if late.is_zero() || self.loud == 0 {
            return;
        }
        let new = late.min(now.saturating_sub(self.stalled)).min(LONGEST);
        self.stalled = now;
        self.change(-GROWTH / STALLED * new.as_secs_f64());
    }

    /// Loud spaces, and their bytes per second.
    pub(crate) fn figures(&mut self, now: Duration) -> (usize, u64) {
        self.pay(now);
        let loud = self.debts.values().filter(|debt| debt.bytes > LOUD).count();
        (loud, self.rate.max(self.least) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MIB: usize = 1 << 20;
    const LEAST: u64 = 1 << 20;
    const BOUNDS: (Duration, usize) = (Duration::from_secs(5), 16 * MIB);
    const REST: Duration = Duration::from_millis(2);
    /// Of the time in a [`Bench`].
    const STEP: Duration = Duration::from_millis(1);

    /// Spaces that each write one value after the other, as soon as they are let.
    struct Bench {
        budget: Budget<usize>,
        now: Duration,
        /// Size of each one's values, and when he writes the next.
        writers: Vec<(usize, Duration)>,
    }

    impl Bench {
        fn new(sizes: &[usize]) -> Self {
            Self {
                budget: Budget::new(LEAST),
                now: Duration::ZERO,
                writers: sizes.iter().map(|size| (*size, Duration::ZERO)).collect(),
            }
        }

        /// Goes on for so many seconds; after `heap` bytes the log stalls for `stall` steps. Answers bytes per second by space, and the part of the time in stalls.
        fn run(&mut self, seconds: u32, (heap, stall): (usize, u32)) -> (Vec<f64>, f64) {
            let (mut written, mut piled, mut left, mut stalled) = (vec![0; self.writers.len()], 0, 0, 0);
            for _ in 0..seconds * 1000 {
                self.now += STEP;
                for (key, (size, next)) in self.writers.iter_mut().enumerate() {
                    if *next <= self.now
                        && let Ok(wait) = self.budget.charge(self.now, &key, *size, BOUNDS)
                    {
                        *next = self.now + wait;
                        written[key] += *size;
                        piled += *size;
                    }
                }
                if piled >= heap {
                    (piled, left) = (piled - heap, left + stall);
                }
                if left > 0 {
                    (left, stalled) = (left - 1, stalled + 1);
                    self.budget.took(self.now, REST + NOTICED + STEP, REST);
                }
            }
            let rates = written.iter().map(|bytes| *bytes as f64 / f64::from(seconds));
            (rates.collect(), f64::from(stalled) / f64::from(seconds * 1000))
        }
    }

    /// Whatever is written, the log stalls.
    const ALWAYS: (usize, u32) = (0, 1);
    const NEVER: (usize, u32) = (usize::MAX, 0);

    #[test]
    fn loud_spaces_divide_the_rate_evenly_whatever_their_sizes() {
        let mut bench = Bench::new(&[1000, 4096, 65_536, MIB]);
        bench.run(20, ALWAYS);
        for rate in bench.run(200, ALWAYS).0 {
            assert!((rate / (LEAST / 4) as f64 - 1.0).abs() < 0.05, "{rate}");
        }
    }

    #[test]
    fn however_many_are_loud_each_has_a_little_and_a_quiet_one_never_waits() {
        let mut bench = Bench::new(&[8192; 100]);
        for _ in 0..3000 {
            bench.now += Duration::from_millis(10);
            for key in 0..100 {
                bench.budget.charge(bench.now, &key, 8192, BOUNDS).ok();
            }
            assert_eq!(bench.budget.charge(bench.now, &100, 500, BOUNDS), Ok(Duration::ZERO));
            assert!(!bench.budget.is_loud(&100));
        }
        for rate in bench.run(30, ALWAYS).0 {
            assert!(rate > 0.8 * OWN && rate < 1.1 * OWN, "{rate}");
        }
        let largest = hanse_state::machine::MAX_REQUEST_BYTES;
        for size in [largest, 4096] {
            assert_eq!(bench.budget.charge(bench.now, &100, size, BOUNDS), Ok(Duration::ZERO));
        }
    }

    #[test]
    fn the_rate_grows_while_it_is_wanted_and_nothing_stalls() {
        let mut bench = Bench::new(&[65_536]);
        bench.run(60, NEVER);
        let (loud, rate) = bench.budget.figures(bench.now);
        assert!(loud == 1 && rate > 15 * LEAST, "{loud} loud, {rate}");
        let mut modest = Bench::new(&[500]);
        modest.run(60, NEVER);
        assert_eq!(modest.budget.figures(modest.now).1, LEAST, "nobody has waited");
    }

    /// As an engine does that writes its memory out: the harm comes long after most of its cause.
    #[test]
    fn stalls_that_come_in_heaps_take_their_part_of_the_time_and_no_more() {
        for stall in [20, 50, 150] {
            let mut bench = Bench::new(&[65_536]);
            bench.run(300, (48 * MIB, stall));
            let (_, stalled) = bench.run(1000, (48 * MIB, stall));
            assert!((stalled / STALLED - 1.0).abs() < 0.25, "{stall} ms: {stalled}");
        }
    }

    #[test]
    fn a_stall_counts_once_and_only_beside_a_loud_space() {
        let after = |writes: usize, loud: bool| {
            let mut bench = Bench::new(&[65_536]);
            bench.run(30, NEVER);
            if !loud {
                bench.writers[0].0 = 10;
                bench.run(10, NEVER);
                bench.now += TICK;
            }
            let before = bench.budget.figures(bench.now).1;
            (0..writes).for_each(|_| bench.budget.took(bench.now, Duration::from_millis(26), REST));
            bench.budget.figures(bench.now).1 * 100 / before
        };
        assert_eq!([after(1, true), after(100, true), after(100, false)], [81, 81, 100]);
    }

    #[test]
    fn a_space_that_is_refused_can_still_renew_its_leases() {
        let (mut budget, mut now) = (Budget::new(LEAST), Duration::ZERO);
        for _ in 0..100 {
            now += TICK;
            let taken = (0..100)
                .take_while(|_| budget.charge(now, &0, MIB, BOUNDS).is_ok())
                .count();
            assert!(taken < 10, "{taken}");
            assert_eq!(budget.charge(now, &0, 700, BOUNDS), Ok(Duration::ZERO));
            assert_ne!(budget.charge(now, &0, 700, BOUNDS), Ok(Duration::ZERO));
        }
    }

    #[test]
    fn who_is_loud_through_another_member_takes_his_part() {
        let (mut bench, mut rate) = (Bench::new(&[4096]), 0.0);
        for _ in 0..10 {
            bench.budget.saw(bench.now, &1, 100 * MIB);
            rate = bench.run(1, ALWAYS).0[0];
        }
        assert!((rate / (LEAST / 2) as f64 - 1.0).abs() < 0.1, "{rate}");
        bench.run(10, ALWAYS);
        assert!(!bench.budget.is_loud(&1), "he has stopped");
    }

    proptest! {
        /// Nobody waits beyond the bounds, nobody owes without end, and whoever has stopped is forgotten.
        #[test]
        fn it_keeps_its_bounds(
            steps in prop::collection::vec((0..4_usize, 0..2 * MIB, 0..200_u64, 0..300_u64), 1..500),
            least in prop_oneof![Just(0), Just(LEAST), any::<u64>()],
        ) {
            let (mut budget, mut now) = (Budget::new(least), Duration::ZERO);
            for (key, cost, later, took) in steps {
                now += Duration::from_millis(later);
                prop_assert!(budget.charge(now, &key, cost, BOUNDS).unwrap_or_default() <= BOUNDS.0);
                budget.took(now, Duration::from_millis(took), REST);
                prop_assert!(budget.debts[&key].bytes <= BURST + (BOUNDS.1 + 2 * MIB) as f64);
            }
            prop_assert_eq!(budget.figures(now + Duration::from_secs(3600)).0, 0);
            prop_assert!(budget.debts.is_empty());
        }
    }
}
