//! Schedules and retention of snapshots and backups.

use crate::tenants::sleep::schedule as cron;
use crate::time::Timestamp;
use jiff::tz::TimeZone;
use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

pub use cron::ScheduleError;

/// A valid cron expression with its time zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    expression: String,
    zone: TimeZone,
}

impl Schedule {
    /// Parses a cron expression with five fields, and an IANA time zone whose default is UTC.
    ///
    /// # Errors
    ///
    /// Returns an error if either is invalid.
    pub fn parse(expression: &str, zone: Option<&str>) -> Result<Self, ScheduleError> {
        let zone = cron::parse_zone(zone)?;
        cron::validate(expression, &zone)?;
        let expression = expression.to_owned();
        Ok(Self { expression, zone })
    }

    /// Returns the first scheduled time after `time`.
    pub fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        self.cron().next_after(time).ok()
    }

    /// Returns the latest scheduled time after `last` and up to `now`. Several missed times thus result in one run.
    pub fn due(&self, last: Timestamp, now: Timestamp) -> Option<Timestamp> {
        self.cron().last_until(now).filter(|time| *time > last)
    }

    fn cron(&self) -> cron::Schedule<'_> {
        cron::Schedule {
            expression: &self.expression,
            zone: &self.zone,
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let expression = Vec::from_iter(self.expression.split_whitespace()).join(" ");
        match self.zone.iana_name() {
            Some(name) => write!(f, "{expression} ({name})"),
            None => write!(
                f,
                "{expression} (UTC{})",
                self.zone.to_offset(jiff::Timestamp::UNIX_EPOCH)
            ),
        }
    }
}

/// Limits on the snapshots or backups that are kept. Zero means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Maximum number.
    pub max_count: u32,
    /// Maximum age in days.
    pub max_age_days: u32,
}

impl Retention {
    /// Returns the items that exceed a limit, oldest first. The newest item never does, so `good` must contain only
    /// items that can be restored.
    pub fn expired<T>(&self, mut good: Vec<(Timestamp, T)>, now: Timestamp) -> Vec<T> {
        let max_age = Duration::from_secs(u64::from(self.max_age_days) * 86_400);
        let is_expired = |newer: usize, time: Timestamp| {
            (self.max_count > 0 && newer >= self.max_count as usize)
                || (!max_age.is_zero() && now.since(time) > max_age)
        };
        good.sort_by_key(|(time, _)| Reverse(*time));
        let candidates = good.into_iter().enumerate().skip(1).rev();
        candidates
            .filter_map(|(newer, (time, item))| is_expired(newer, time).then_some(item))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(number: i64) -> Timestamp {
        Timestamp::from_millis((20_000 + number) * 86_400_000)
    }

    #[test]
    fn retention_applies_both_limits_and_keeps_the_newest() {
        for (max_count, max_age_days, today, expected) in [
            (0, 0, 100, vec![]),
            (2, 0, 4, vec![1, 2]),
            (9, 2, 4, vec![1]),
            (1, 9, 4, vec![1, 2, 3]),
            (9, 1, 100, vec![1, 2, 3]),
            (9, 1, 0, vec![]),
        ] {
            let retention = Retention {
                max_count,
                max_age_days,
            };
            let good = [3, 1, 4, 2].map(|number| (day(number), number)).to_vec();
            assert_eq!(retention.expired(good, day(today)), expected, "{retention:?}");
        }
    }

    #[test]
    fn missed_times_result_in_one_run() {
        let daily = Schedule::parse("0 0 * * *", None).unwrap();
        assert_eq!(daily.due(day(1), day(5)), Some(day(5)));
        assert_eq!(daily.due(day(5), day(5)), None);
        assert_eq!(daily.next_after(day(5)), Some(day(6)));
    }
}
