//! The share of time asleep. The history has one number per day, and changes only when a sleep ends.

use super::{from_unix_seconds, unix_seconds};
use crate::tenants::sleep_status::{SleepHistory, SleepStatus};
use crate::time::Timestamp;
use std::collections::BTreeMap;

const DAY_SECONDS: i64 = 86_400;
/// Number of days in the history. A period of 30 days touches 31 of them.
const MAX_DAYS: i64 = 31;

/// Returns the seconds asleep on each of the last [`MAX_DAYS`] days, by day since the epoch, with the current sleep.
fn seconds_by_day(sleep: &SleepStatus, now: i64) -> BTreeMap<i64, i64> {
    let today = now.div_euclid(DAY_SECONDS);
    let days = today - MAX_DAYS + 1..=today;

    let mut seconds = BTreeMap::new();
    if let Some(history) = &sleep.history {
        let recorded = (unix_seconds(history.start).div_euclid(DAY_SECONDS)..).zip(&history.seconds);
        let recent = recorded.filter(|(day, _)| days.contains(day));
        seconds.extend(recent.map(|(day, slept)| (day, (*slept).clamp(0, DAY_SECONDS))));
    }

    if let Some(since) = sleep.sleeping_since.map(unix_seconds) {
        for day in days {
            let slept = now.min((day + 1) * DAY_SECONDS) - since.max(day * DAY_SECONDS);
            if slept > 0 {
                *seconds.entry(day).or_default() += slept;
            }
        }
    }

    seconds.retain(|_, slept| *slept > 0);
    seconds
}

/// Adds the current sleep, which ends at `now`, to the history.
pub(super) fn end_sleep(sleep: &mut SleepStatus, now: Timestamp) {
    let seconds = seconds_by_day(sleep, unix_seconds(now));
    let range = seconds.keys().next().zip(seconds.keys().next_back());
    sleep.history = range.map(|(&first, &last)| SleepHistory {
        start: from_unix_seconds(first * DAY_SECONDS),
        seconds: (first..=last).map(|day| *seconds.get(&day).unwrap_or(&0)).collect(),
    });
}

/// Returns the percentage of the last `days` days, at most 30, for which a tenant cluster was asleep. For a younger
/// one, it refers to the time since it was `created`. The period's first day counts proportionally.
pub fn percent_asleep(sleep: &SleepStatus, created: Timestamp, days: u8, now: Timestamp) -> f64 {
    let created = unix_seconds(created);
    let now = unix_seconds(now);
    let start = created.max(now - i64::from(days) * DAY_SECONDS);

    let in_period = |(day, slept): (i64, i64)| {
        let day_start = created.max(day * DAY_SECONDS);
        let day_end = now.min((day + 1) * DAY_SECONDS);
        let covered = (day_end - day_start.max(start)).max(0);
        slept as f64 * covered as f64 / (day_end - day_start).max(1) as f64
    };

    let slept = seconds_by_day(sleep, now)
        .into_iter()
        .map(in_period)
        .fold(0.0, |a, b| a + b);
    let share = (slept / (now - start).max(1) as f64).min(1.0);
    (share * 1000.0).round() / 10.0
}
