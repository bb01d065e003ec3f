//! Schedules and retention of snapshots and backups (`docs/design/backups.md#storage-and-retention`).
//!
//! A *series* is the sequence of copies that one schedule takes. Each copy records the age of its series, to which
//! [`Schedule::counted_time`] adds only the time that the schedule explains, and the installation's
//! [uptime](crate::fleet::uptime). [`Retention`] requires its period to pass in both and never reads the clock, so
//! neither an outage nor a clock that jumps makes a copy expire.

use crate::tenants::sleep::schedule as cron;
use crate::time::Timestamp;
use jiff::tz::TimeZone;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

pub use cron::ScheduleError;

/// Time between two copies that counts under any schedule, because taking one may last that long.
const ALWAYS_COUNTED: Duration = Duration::from_secs(3600);
/// Time by which the clocks of two servers may differ before a recorded time is considered wrong.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_secs(600);
/// Smallest number of copies that can cover a period: its start, the newest copy, and the start of the next period.
pub const MIN_COPIES_FOR_PERIOD: u32 = 3;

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

    /// Returns how much older a series is at `now` than at its `previous` complete copy. That is zero if a scheduled
    /// time was skipped in between, because then either no copy could be taken or the clock has jumped.
    pub fn counted_time(&self, previous: Timestamp, now: Timestamp) -> Duration {
        let gap = now.since(previous);
        let next_but_one = self.next_after(previous).and_then(|next| self.next_after(next));
        if gap <= ALWAYS_COUNTED || next_but_one.is_some_and(|time| now < time) {
            gap
        } else {
            Duration::ZERO
        }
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

/// A readable snapshot or backup, as retention sees it.
#[derive(Clone, Copy, Debug)]
pub struct StoredCopy<'a> {
    /// Time at which it was taken, by a clock that may have been wrong.
    pub time: Timestamp,
    /// Age of its series at that time.
    pub series_age: Duration,
    /// Uptime of the installation at that time.
    pub uptime: Duration,
    /// False if it lacks data that it should have.
    pub is_complete: bool,
    /// IDs of the tenants of which it has all data. It may be empty if the series has only one tenant.
    pub tenants: &'a [String],
}

impl StoredCopy<'_> {
    /// Returns the difference between the times of two copies, whichever is later.
    fn distance(&self, other: &Self) -> Duration {
        self.time.since(other.time).max(other.time.since(self.time))
    }
}

/// Returns the indexes of the `copies` that have no replacement: the newest complete one, and the newest one of each
/// tenant for which `is_needed` is true. That function also gets the time of the copy.
///
/// `copies` must be in the order in which they were taken.
pub fn irreplaceable(copies: &[StoredCopy<'_>], is_needed: impl Fn(&str, Timestamp) -> bool) -> BTreeSet<usize> {
    let mut indexes = BTreeSet::from_iter(copies.iter().rposition(|copy| copy.is_complete));
    let mut seen = BTreeSet::new();
    for (index, copy) in copies.iter().enumerate().rev() {
        for tenant in copy.tenants {
            if seen.insert(tenant) && is_needed(tenant, copy.time) {
                indexes.insert(index);
            }
        }
    }
    indexes
}

/// The snapshots or backups of a series that are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Number of days that the complete copies cover.
    pub period_days: u32,
    /// Maximum number of complete copies, and separately of incomplete ones. It makes the copies sparser, not the
    /// period shorter. It must be at least [`MIN_COPIES_FOR_PERIOD`].
    pub max_count: u32,
}

impl Retention {
    /// Returns the indexes of the `copies` to delete, in ascending order. It never includes an [`irreplaceable`] one.
    ///
    /// `copies` must be in the order in which they were taken, and must omit those that cannot be read.
    pub fn expired(&self, copies: &[StoredCopy<'_>], is_needed: impl Fn(&str, Timestamp) -> bool) -> Vec<usize> {
        let start = self.start_of_period(copies).unwrap_or(0);
        let in_period = copies.iter().enumerate().skip(start);
        let (complete, incomplete) = in_period.partition(|(_, copy)| copy.is_complete);

        let mut kept = irreplaceable(copies, is_needed);
        kept.extend(self.thin(complete));
        kept.extend(self.thin(incomplete));
        (0..copies.len()).filter(|index| !kept.contains(index)).collect()
    }

    /// Returns this retention with a `max_count` at which the remaining `copies` have at most `max_bytes`, and one more
    /// would not fit. It is never lower than [`MIN_COPIES_FOR_PERIOD`], even if those are too large.
    ///
    /// `bytes_of` returns the size of the copy with an index. The other arguments are as for [`Self::expired`].
    #[must_use]
    pub fn within(
        self,
        max_bytes: u64,
        copies: &[StoredCopy<'_>],
        bytes_of: impl Fn(usize) -> u64,
        is_needed: impl Fn(&str, Timestamp) -> bool,
    ) -> Self {
        let fits = |max_count: u32| {
            let expired = Self { max_count, ..self }.expired(copies, &is_needed);
            let remaining = (0..copies.len()).filter(|index| expired.binary_search(index).is_err());
            remaining.map(&bytes_of).sum::<u64>() <= max_bytes
        };
        if fits(self.max_count) {
            return self;
        }

        let mut max_count = MIN_COPIES_FOR_PERIOD;
        let mut too_many = self.max_count;
        while max_count + 1 < too_many {
            let middle = max_count.midpoint(too_many);
            if fits(middle) {
                max_count = middle;
            } else {
                too_many = middle;
            }
        }
        Self { max_count, ..self }
    }

    /// Returns the indexes of the `copies` that replace the [expired](Self::expired) ones: the [`irreplaceable`] ones,
    /// and the complete ones that remain before and after each expired one. It is empty if none has expired.
    ///
    /// The caller must have read these files to their end before it deletes anything.
    pub fn replacements(
        &self,
        copies: &[StoredCopy<'_>],
        is_needed: impl Fn(&str, Timestamp) -> bool,
    ) -> BTreeSet<usize> {
        let expired = self.expired(copies, &is_needed);
        if expired.is_empty() {
            return BTreeSet::new();
        }

        let remains = |index: &usize| copies[*index].is_complete && expired.binary_search(index).is_err();
        let remaining = BTreeSet::from_iter((0..copies.len()).filter(remains));

        let mut replacements = irreplaceable(copies, is_needed);
        for &index in &expired {
            replacements.extend(remaining.range(..index).next_back());
            replacements.extend(remaining.range(index..).next());
        }
        replacements
    }

    /// Returns the index of the newest complete copy that is a whole period older than the newest complete one.
    fn start_of_period(&self, copies: &[StoredCopy<'_>]) -> Option<usize> {
        let period = Duration::from_secs(u64::from(self.period_days) * 86_400);
        let newest = copies.iter().rfind(|copy| copy.is_complete)?;
        copies.iter().rposition(|copy| {
            // The age of the series leaves out failed runs, and the uptime leaves out jumps of the clock.
            let counted = newest.series_age.saturating_sub(copy.series_age);
            let elapsed = newest.uptime.saturating_sub(copy.uptime);
            copy.is_complete && counted.min(elapsed) >= period
        })
    }

    /// Returns the indexes of at most `max_count` of the `copies`. Half of them are the newest ones. The others include
    /// the oldest, and are as evenly spaced as possible.
    fn thin(&self, mut copies: Vec<(usize, &StoredCopy<'_>)>) -> Vec<usize> {
        let max_count = self.max_count.max(MIN_COPIES_FOR_PERIOD) as usize;
        while copies.len() > max_count {
            let gap_without = |position: &usize| {
                let (_, copy) = copies[*position];
                let (_, before) = copies[position - 1];
                let (_, after) = copies[position + 1];
                before.distance(copy).saturating_add(copy.distance(after))
            };
            let Some(surplus) = (1..copies.len() - max_count / 2).min_by_key(gap_without) else {
                break;
            };
            copies.remove(surplus);
        }
        copies.into_iter().map(|(index, _)| index).collect()
    }
}

#[cfg(test)]
mod tests;
