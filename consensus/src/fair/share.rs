//! How many writes of one space, or of all loud ones together, may be under way while other spaces write as well.
//!
//! What is in the log cannot be overtaken: a quiet space's write waits for whatever a loud one has put there before it. How much of that
//! is too much depends on disks, processors and distances, so it is not a number but a time. As many writes as were under way together are a
//! round, and a round is late if they took one and a half times what a write takes at rest. A late round cuts the number by much, any other adds
//! a little, so the two steps decide how many rounds are late in the long run: about one in twenty, more at a small number. That bounds the slow writes, which is what
//! a tenant feels; a number that holds the mean at that time lets half of them be later.
//!
//! The time at rest is the lowest mean that writes had lately, as BBR finds a path's round trip (Cardwell and others, 2016). Any writes
//! can lower it. It rises only by those that had (almost) no company, and only when all of them were slower for seconds: neither a load that goes on
//! for hours nor a bad moment of the disk becomes the measure. If rest itself gets slower, the number sinks to its least, and there it is learned anew.
//! If it gets faster under load, a dip of the number now and then shows that.
//!
//! Pure: times are arguments.

use std::time::Duration;

/// A space may always have so many, however slow it is.
const LEAST: usize = 2;
/// A write under way with no more than so many, itself included, shows what one takes at rest. A round has at least as many.
const COMPANY: usize = 4;
/// How many times its time at rest the writes of a round may take: less than twice, because the slowest ones spread wider.
const STRETCH: f64 = 1.5;
/// What is left of the number after a round that was just late; half of it after one that was far too late.
const CUT: f64 = 0.8;
/// By which part it grows in any other round.
const GROWTH: f64 = 0.01;
/// Writes per second that are hardly the reason when the log is slow.
const HARMLESS: f64 = 2000.0;
/// By which part the number grows while it allows fewer than that: a long line that loses a packet now and then must not starve anybody.
const CATCH_UP: f64 = 0.1;
/// Writes whose mean may be the time at rest.
const BATCH: usize = 32;
/// Seconds that the log must have worked for writes at rest, none of their means as low as the known one, before that is forgotten.
const REMEMBERED: f64 = 3.0;
/// Seconds of a write from which a space that stays at its least would starve.
const LONG: f64 = 0.01;
/// Seconds of the log's work between two dips.
const DIP_EVERY: f64 = 10.0;
/// In a dip, a space has one in so many parts of the number.
const DIP: usize = 4;

/// Times of some writes.
#[derive(Clone, Debug, Default)]
struct Batch {
    seconds: f64,
    count: usize,
}

impl Batch {
    /// Adds one. Once there are `enough` it answers their mean, and begins anew.
    fn add(&mut self, seconds: f64, enough: usize) -> Option<f64> {
        self.seconds += seconds;
        self.count += 1;
        let Self { seconds, count } = (self.count >= enough).then(|| std::mem::take(self))?;
        Some(seconds / count as f64)
    }
}

/// What a write takes when nothing is in its way.
#[derive(Clone, Debug, Default)]
struct Rest {
    seconds: Option<f64>,
    alone: Batch,
    in_company: Batch,
    /// The lowest mean of writes at rest since `seconds` was last reached.
    next: Option<f64>,
    /// Seconds that the log has worked for these.
    age: f64,
}

impl Rest {
    fn took(&mut self, seconds: f64, company: usize) {
        if company <= COMPANY {
            self.shown(seconds, company);
        } else {
            self.bounded(seconds);
        }
    }

    /// A write took so long, and its company was not the reason.
    fn shown(&mut self, seconds: f64, company: usize) {
        self.age += seconds / company.max(1) as f64;
        let Some(mean) = self.alone.add(seconds, BATCH) else {
            return;
        };
        let next = self.next.map_or(mean, |next| next.min(mean));
        self.next = Some(next);
        if self.age >= REMEMBERED || self.seconds.is_none_or(|known| next <= known) {
            self.is(next);
        }
    }

    /// A write in company took so long: one at rest takes no longer.
    fn bounded(&mut self, seconds: f64) {
        let mean = self.in_company.add(seconds, BATCH);
        if let Some(mean) = mean.filter(|mean| self.seconds.is_some_and(|known| *mean < known)) {
            self.is(mean);
        }
    }

    fn is(&mut self, seconds: f64) {
        (self.seconds, self.next, self.age) = (Some(seconds), None, 0.0);
    }
}

/// The number, and what it is moved by.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    limit: f64,
    most: f64,
    rest: Rest,
    round: Batch,
    /// The most that one space had under way in this round.
    used: usize,
    /// Seconds that the log has worked since the last dip.
    worked: f64,
    /// Writes that must end before this dip does.
    dip: usize,
}

impl Share {
    /// Begins with `limit`; never more than `most`.
    pub(crate) fn new(limit: usize, most: usize) -> Self {
        Self {
            limit: limit.clamp(1, most.max(1)) as f64,
            most: most.max(1) as f64,
            rest: Rest::default(),
            round: Batch::default(),
            used: 0,
            worked: 0.0,
            dip: 0,
        }
    }

    /// How many now.
    pub(crate) fn limit(&self) -> usize {
        let limit = self.limit as usize;
        match (self.dip, self.rest.seconds) {
            (0, _) => limit,
            (_, None) => limit.min(LEAST),
            (_, Some(_)) => (limit / DIP).max(limit.min(LEAST)),
        }
    }

    /// What a write takes when nothing is in its way, once that is known.
    pub(crate) fn rest(&self) -> Option<Duration> {
        self.rest.seconds.map(Duration::from_secs_f64)
    }

    /// A write took so long while several spaces wrote. `company`: how many were under way with it, itself included; `own`: how many of
    /// its own space.
    pub(crate) fn took(&mut self, time: Duration, company: usize, own: usize) {
        let seconds = time.as_secs_f64();
        // Where several spaces have their least, nobody is ever without company; but so few writes in a second are not what makes them slow.
        let starves = self.limit().max(own) <= LEAST && seconds >= LONG;
        if starves && company as f64 <= HARMLESS * seconds {
            self.rest.shown(seconds, company);
        } else {
            self.rest.took(seconds, company);
        }
        self.dip = self.dip.saturating_sub(1);
        self.worked += seconds / company.max(1) as f64;
        // A member that has had nothing but loud writes since its start has never seen one at rest.
        if self.worked >= DIP_EVERY || (self.rest.seconds.is_none() && company > COMPANY) {
            // Those under way end first; then one whole batch at least is of the dip.
            (self.worked, self.dip) = (0.0, company + 2 * BATCH);
        }
        self.used = self.used.max(own);
        if let Some(mean) = self.round.add(seconds, company.max(COMPANY)) {
            let used = std::mem::take(&mut self.used);
            self.move_by(mean, used);
        }
    }

    /// A write took so long while no other space wrote: that moves nothing, but tells of the time at rest.
    pub(crate) fn took_alone(&mut self, time: Duration, company: usize) {
        self.rest.took(time.as_secs_f64(), company);
    }

    fn move_by(&mut self, mean: f64, used: usize) {
        let Some(rest) = self.rest.seconds else { return };
        let factor = if mean > STRETCH * rest {
            (STRETCH * rest / mean).clamp(0.5, CUT)
        } else if used.saturating_mul(2) <= self.limit as usize {
            // A number that nobody uses has not been tried, and the next burst would have all of it (RFC 7661).
            1.0
        } else if self.limit < HARMLESS * rest {
            1.0 + CATCH_UP
        } else {
            1.0 + GROWTH
        };
        self.limit = (self.limit * factor).clamp(self.most.min(LEAST as f64), self.most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A log on which a write takes so many milliseconds, and so much longer for every other that is under way.
    #[derive(Clone, Copy, Debug)]
    struct Log {
        alone: f64,
        each: f64,
    }

    /// Next door, and it has to work for each write.
    const NEAR: Log = Log { alone: 1.5, each: 0.15 };
    /// 80 ms of way, and hardly any work.
    const FAR: Log = Log {
        alone: 80.0,
        each: 0.05,
    };
    const FAST: Log = Log { alone: 1.0, each: 0.01 };
    const SLOW: Log = Log { alone: 30.0, each: 0.3 };

    impl Log {
        fn time(self, under_way: usize) -> Duration {
            Duration::from_secs_f64((self.alone + self.each * under_way as f64) / 1000.0)
        }

        /// A share that has seen this log at rest.
        fn known(self, begin: usize) -> Share {
            let mut share = Share::new(begin, 1024);
            (0..100).for_each(|_| share.took_alone(self.time(1), 1));
            share
        }

        /// So many loud spaces have all they may, and a quiet one writes. Answers how many times its time at rest that took, by round.
        fn goes_on(self, share: &mut Share, loud: usize, rounds: usize) -> Vec<f64> {
            let round = |_| {
                let (own, company) = (share.limit(), share.limit() * loud + 1);
                (0..company).for_each(|_| share.took(self.time(company), company, own));
                self.time(company).div_duration_f64(self.time(1))
            };
            (0..rounds).map(round).collect()
        }
    }

    #[test]
    fn rest_is_learned_under_a_load_that_was_there_from_the_start() {
        for (log, wanted) in [(FAR, 640..=830), (NEAR, 3..=8)] {
            let mut share = Share::new(64, 1024);
            log.goes_on(&mut share, 1, 500);
            assert!(wanted.contains(&(share.limit as usize)), "{log:?}: {}", share.limit);
        }
    }

    #[test]
    fn it_begins_within_its_bounds() {
        assert_eq!(Share::new(64, 1024).limit(), 64);
        assert_eq!(Share::new(64, 10).limit(), 10);
        assert_eq!(Share::new(0, 0).limit(), 1);
    }

    #[test]
    fn a_far_log_takes_many_and_a_busy_one_few() {
        for (log, wanted) in [(FAR, 640..=810), (NEAR, 3..=6)] {
            let mut share = log.known(64);
            log.goes_on(&mut share, 1, 500);
            assert!(wanted.contains(&(share.limit as usize)), "{log:?}: {}", share.limit);
        }
    }

    #[test]
    fn when_rest_gets_slower_that_is_learned_within_seconds() {
        for loud in [1, 2, 5] {
            let mut share = FAST.known(64);
            FAST.goes_on(&mut share, loud, 200);
            SLOW.goes_on(&mut share, loud, 10);
            assert_eq!(share.limit(), LEAST);
            // Some ten seconds.
            SLOW.goes_on(&mut share, loud, 400);
            assert!(share.limit as usize * loud > 25, "{loud} loud ones: {}", share.limit);
        }
    }

    #[test]
    fn a_bad_moment_of_the_disk_is_not_the_measure() {
        let mut share = NEAR.known(LEAST);
        // A second, of a quiet space and a loud one.
        (0..100).for_each(|_| share.took(SLOW.time(LEAST + 1), LEAST + 1, LEAST));
        let stretches = NEAR.goes_on(&mut share, 1, 500);
        assert!(stretches.iter().all(|stretch| *stretch < 1.7), "{stretches:?}");
    }

    #[test]
    fn a_long_bad_time_is_forgotten_under_load() {
        let mut share = NEAR.known(LEAST);
        SLOW.goes_on(&mut share, 1, 1000);
        // Less than a minute.
        NEAR.goes_on(&mut share, 1, 10_000);
        let stretches = NEAR.goes_on(&mut share, 1, 500);
        // Nobody is ever alone here, so what a few take together passes for rest.
        assert!(stretches.iter().all(|stretch| *stretch < 2.2), "{stretches:?}");
    }

    #[test]
    fn many_loud_spaces_are_not_the_measure() {
        let mut share = NEAR.known(64);
        NEAR.goes_on(&mut share, 20, 2000);
        assert_eq!(share.limit(), LEAST);
    }

    #[test]
    fn a_first_write_that_waited_for_a_leader_is_not_the_measure() {
        let mut share = Share::new(64, 1024);
        share.took_alone(Duration::from_secs(5), 1);
        (0..100).for_each(|_| share.took_alone(NEAR.time(1), 1));
        NEAR.goes_on(&mut share, 1, 500);
        assert!(share.limit() <= 6, "{}", share.limit());
    }

    #[test]
    fn a_long_line_that_loses_packets_starves_nobody() {
        let (again, mut share) = (Log { alone: 160.0, ..FAR }, FAR.known(64));
        for _ in 0..100 {
            again.goes_on(&mut share, 1, 1);
            FAR.goes_on(&mut share, 1, 9);
        }
        assert!(share.limit() >= 160, "{}", share.limit());
    }

    #[test]
    fn what_nobody_uses_does_not_grow() {
        let mut share = FAST.known(8);
        (0..10_000).for_each(|_| share.took(FAST.time(1), 1, 1));
        assert_eq!(share.limit(), 8);
    }

    proptest! {
        /// However slow a log is for one and for each, few rounds are late and none by much, and the log is used, where the bounds allow it.
        #[test]
        fn it_finds_the_number(alone in 0.2..100.0_f64, each in 0.01..2.0_f64, begin in 1..1024_usize) {
            let log = Log { alone, each };
            let mut share = log.known(begin);
            log.goes_on(&mut share, 1, 600);
            let mut stretches = log.goes_on(&mut share, 1, 200);
            stretches.sort_by(f64::total_cmp);
            let (middle, high) = (stretches[100], stretches[199]);
            // What a few take together may pass for rest.
            let allowed = STRETCH * log.time(COMPANY).div_duration_f64(log.time(1));
            let late = stretches.iter().filter(|stretch| **stretch > allowed).count();
            // The number is a whole one.
            let steps = 2.0 * each / (alone + each);
            prop_assert!(high < allowed * 1.1 + steps && late <= 200 / 3, "up to {high}, {late} late");
            prop_assert!(middle > 1.25 || share.limit >= 1024.0, "{middle} with {}", share.limit);
        }

        #[test]
        fn it_keeps_its_bounds(times in prop::collection::vec((0..10_000_000_u64, 0..40_usize), 0..1000), most in 1..100_usize) {
            let mut share = Share::new(64, most);
            for (micros, company) in times {
                share.took(Duration::from_micros(micros), company, company / 3 + 1);
                prop_assert!((1..=most).contains(&share.limit()));
            }
        }
    }
}
