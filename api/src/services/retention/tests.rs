//! Tests of schedules, and properties of retention in simulated series.

use super::*;
use proptest::prelude::*;

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;
/// Number of tenants in a simulated series.
const TENANTS: usize = 3;

fn day(number: i64) -> Timestamp {
    Timestamp::from_millis((20_000 + number) * DAY)
}

/// One attempt to take a copy.
#[derive(Clone, Copy, Debug)]
struct Run {
    /// True milliseconds since the previous attempt.
    after: i64,
    /// Milliseconds by which the clock jumps before it.
    jump: i64,
    is_complete: bool,
    /// The tenants whose data it has.
    holds: [bool; TENANTS],
    bytes: u64,
}

const DAILY: Run = Run {
    after: DAY,
    jump: 0,
    is_complete: true,
    holds: [true; TENANTS],
    bytes: 1,
};
const EXTRA: Run = Run { after: 4000, ..DAILY };

#[derive(Clone, Debug, PartialEq)]
struct File {
    /// True milliseconds since the start.
    taken: i64,
    time: Timestamp,
    series_age: Duration,
    is_complete: bool,
    tenants: Vec<String>,
    bytes: u64,
}

/// A series with a daily schedule, to which retention is applied after each run.
struct Series {
    schedule: Schedule,
    retention: Retention,
    max_bytes: u64,
    files: Vec<File>,
    /// True milliseconds since the start.
    elapsed: i64,
    clock_error: i64,
}

impl Series {
    fn new(period_days: u32, max_count: u32) -> Self {
        Self {
            schedule: Schedule::parse("0 0 * * *", None).unwrap(),
            retention: Retention { period_days, max_count },
            max_bytes: u64::MAX,
            files: Vec::new(),
            elapsed: 0,
            clock_error: 0,
        }
    }

    fn run(&mut self, run: Run) {
        self.elapsed += run.after;
        self.clock_error += run.jump;
        let time = Timestamp::from_millis(day(0).as_millis() + self.elapsed + self.clock_error);

        let age_after = |previous: &File| previous.series_age + self.schedule.counted_time(previous.time, time);
        let held = (0..TENANTS).filter(|tenant| run.holds[*tenant]);
        let file = File {
            taken: self.elapsed,
            time,
            series_age: self.complete().last().map(age_after).unwrap_or_default(),
            is_complete: run.is_complete,
            tenants: held.map(|tenant| tenant.to_string()).collect(),
            bytes: run.bytes,
        };
        self.files.push(file);

        let copies = Vec::from_iter(self.files.iter().map(|file| StoredCopy {
            time: file.time,
            series_age: file.series_age,
            uptime: Duration::from_millis(file.taken.unsigned_abs()),
            is_complete: file.is_complete,
            tenants: &file.tenants,
        }));
        // The tenant 0 has been deleted.
        let is_needed = |tenant: &str, _: Timestamp| tenant != "0";
        let bytes_of = |index: usize| self.files[index].bytes;
        let retention = self.retention.within(self.max_bytes, &copies, bytes_of, is_needed);
        let expired = retention.expired(&copies, is_needed);
        for index in expired.into_iter().rev() {
            self.files.remove(index);
        }
    }

    fn repeat(&mut self, count: usize, run: Run) {
        (0..count).for_each(|_| self.run(run));
    }

    fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    fn complete(&self) -> Vec<File> {
        self.files.iter().filter(|file| file.is_complete).cloned().collect()
    }

    /// Returns the true milliseconds between the oldest and the newest complete copy.
    fn covered(&self) -> i64 {
        let complete = self.complete();
        let ends = complete.first().zip(complete.last());
        ends.map_or(0, |(oldest, newest)| newest.taken - oldest.taken)
    }
}

/// Generates runs at any interval. Most are complete, and some follow one of the `jumps` of the clock.
fn runs(jumps: impl Strategy<Value = i64> + 'static) -> impl Strategy<Value = Vec<Run>> {
    let after = prop_oneof![4 => Just(DAY), 4 => 1000..HOUR, 1 => HOUR..40 * DAY];
    let jump = prop_oneof![4 => Just(0), 1 => jumps];
    let parts = (after, jump, prop::bool::weighted(0.8), any::<[bool; TENANTS]>());
    let run = parts.prop_map(|(after, jump, is_complete, holds)| Run {
        after,
        jump,
        is_complete,
        holds,
        bytes: 1,
    });
    prop::collection::vec(run, 1..60)
}

/// Checks that the complete copies cover the period, or else reach back to the first one.
fn check_period(mut series: Series, runs: Vec<Run>) -> Result<(), TestCaseError> {
    let period = i64::from(series.retention.period_days) * DAY;
    series.run(DAILY);
    let first = series.complete();
    for run in runs {
        series.run(run);
        prop_assert!(series.covered() >= period || series.complete().starts_with(&first));
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn extra_runs_and_jumps_never_shorten_the_period(
        runs in runs(prop_oneof![-400 * DAY..400 * DAY, -DAY..DAY]),
        period in 1..10_u32,
        max in MIN_COPIES_FOR_PERIOD..12,
    ) {
        check_period(Series::new(period, max), runs)?;
    }

    #[test]
    fn small_forward_jumps_never_shorten_the_period(
        runs in runs(1..DAY),
        period in 1..10_u32,
        max in MIN_COPIES_FOR_PERIOD..12,
    ) {
        check_period(Series::new(period, max), runs)?;
    }

    #[test]
    fn lack_of_space_never_shortens_the_period(runs in runs(-DAY..DAY), period in 1..10_u32, max_bytes in 0..12_u64) {
        let mut series = Series::new(period, 100);
        series.max_bytes = max_bytes;
        check_period(series, runs)?;
    }

    #[test]
    fn series_keeps_its_share_or_only_the_fewest_copies(sizes in prop::collection::vec(1..60_u64, 1..60)) {
        let mut series = Series::new(14, 100);
        series.max_bytes = 100;
        for bytes in sizes {
            let before = series.files.len();
            series.run(Run { bytes, ..DAILY });
            prop_assert!(series.bytes() <= 100 || series.files.len() <= MIN_COPIES_FOR_PERIOD as usize);
            prop_assert!(before < 2 || series.files.len() >= 2);
            prop_assert_eq!(series.files.last().map(|file| file.taken), Some(series.elapsed));
        }
    }

    /// Two servers with different clocks take turns, as after elections.
    #[test]
    fn alternating_clocks_never_shorten_the_period(
        mut runs in runs(Just(1)),
        difference in prop_oneof![1..2 * DAY, 50 * DAY..400 * DAY],
        period in 1..10_u32,
    ) {
        let mut jump = difference;
        for run in runs.iter_mut().filter(|run| run.jump != 0) {
            run.jump = jump;
            jump = -jump;
        }
        check_period(Series::new(period, 5), runs)?;
    }

    #[test]
    fn incomplete_copy_replaces_no_complete_one(runs in runs(-400 * DAY..400 * DAY), max in 3..12_u32) {
        let mut series = Series::new(3, max);
        for mut run in runs {
            run.holds = [run.is_complete; TENANTS];
            let before = series.complete();
            series.run(run);
            prop_assert!(run.is_complete || series.complete() == before);
        }
    }

    #[test]
    fn newest_copy_of_each_tenant_stays_and_the_number_is_bounded(
        runs in runs(-400 * DAY..400 * DAY),
        max in 3..12_u32,
    ) {
        let mut series = Series::new(3, max);
        let mut newest = [None; TENANTS];
        for run in runs {
            series.run(run);
            for (tenant, taken) in newest.iter_mut().enumerate().skip(1) {
                if run.holds[tenant] {
                    *taken = Some(series.elapsed);
                }
                let holder = series.files.iter().rfind(|file| file.tenants.contains(&tenant.to_string()));
                prop_assert_eq!(holder.map(|file| file.taken), *taken);
            }
            prop_assert_eq!(series.files.last().map(|file| file.taken), Some(series.elapsed));
            prop_assert!(series.complete().len() < max as usize + TENANTS);
            prop_assert!(series.files.len() < 2 * max as usize + TENANTS);
        }
    }

    #[test]
    fn old_copies_expire_after_any_history(runs in runs(-400 * DAY..400 * DAY), period in 1..10_u32, max in 3..12_u32) {
        let mut series = Series::new(period, max);
        runs.into_iter().for_each(|run| series.run(run));
        series.repeat(5 * period as usize + 5, DAILY);
        prop_assert!(series.covered() <= (2 * i64::from(period) + 1) * DAY);
    }
}

#[test]
fn loop_of_runs_displaces_no_daily_copy() {
    let mut series = Series::new(14, 40);
    series.repeat(30, DAILY);
    let daily = series.files.clone();
    assert_eq!(daily.len(), 15);

    series.repeat(200, EXTRA);
    assert_eq!(series.files.len(), 40);
    assert!(series.files.starts_with(&daily));
}

#[test]
fn growing_series_always_has_space_for_its_next_copy() {
    const LIMIT: u64 = 1000;
    let mut series = Series::new(14, 100);
    series.max_bytes = LIMIT / 2;
    for bytes in 1..=LIMIT / 4 {
        assert!(series.bytes() + bytes <= LIMIT, "day {bytes}");
        series.run(Run { bytes, ..DAILY });
        assert!(bytes < 15 || series.covered() >= 14 * DAY, "day {bytes}");
    }
}

#[test]
fn outsized_copy_displaces_only_what_exceeds_the_share() {
    for (bytes, remaining) in [(10, 11), (14, 7), (18, 3), (500, 3)] {
        let mut series = Series::new(14, 100);
        series.max_bytes = 20;
        series.repeat(10, DAILY);
        let oldest = series.files[0].clone();

        series.run(Run { bytes, ..DAILY });
        assert_eq!(series.files.len(), remaining, "{bytes} bytes");
        assert_eq!(series.files[0], oldest);
    }
}

#[test]
fn copy_after_an_outage_replaces_nothing() {
    let mut series = Series::new(14, 40);
    series.repeat(30, DAILY);
    let before = series.files.clone();

    series.run(Run {
        after: 20 * DAY,
        ..DAILY
    });
    assert!(series.files.starts_with(&before));
}

#[test]
fn missed_times_result_in_one_run() {
    let daily = Schedule::parse("0 0 * * *", None).unwrap();
    assert_eq!(daily.due(day(1), day(5)), Some(day(5)));
    assert_eq!(daily.due(day(5), day(5)), None);
    assert_eq!(daily.next_after(day(5)), Some(day(6)));
}

#[test]
fn expired_copy_is_replaced_by_the_complete_ones_around_it() {
    let retention = Retention {
        period_days: 10,
        max_count: 4,
    };
    let copy = |number: i64| {
        let age = Duration::from_millis((number * DAY).unsigned_abs());
        StoredCopy {
            time: day(number),
            series_age: age,
            uptime: age,
            is_complete: true,
            tenants: &[],
        }
    };

    for (days, expired, replacements) in [
        (&[0, 1, 2][..], &[][..], &[][..]),
        (&[0, 1, 5, 11], &[0], &[1, 3]),
        (&[0, 1, 4, 7, 8], &[1], &[0, 2, 4]),
    ] {
        let copies = Vec::from_iter(days.iter().copied().map(copy));
        assert_eq!(retention.expired(&copies, |_, _| true), expired);
        assert_eq!(
            Vec::from_iter(retention.replacements(&copies, |_, _| true)),
            replacements
        );
    }
}
