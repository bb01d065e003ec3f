//! Hours, days and months in UTC, and how long usage is kept at each resolution. Times are Unix seconds.

use hanse_api::Timestamp;
use jiff::tz::Offset;

pub(crate) const HOUR: i64 = 3600;
pub(crate) const DAY: i64 = 24 * HOUR;
/// Time after the end of a day at which its hours are rolled up.
const HOURLY_RETENTION: i64 = 3 * DAY;
/// Time after the end of a month at which its days are rolled up.
const DAILY_RETENTION: i64 = 95 * DAY;
/// Time after the end of a year at which its months are deleted.
const MONTHLY_RETENTION: i64 = 731 * DAY;

pub(crate) const fn seconds(time: Timestamp) -> i64 {
    time.as_millis().div_euclid(1000)
}

pub(crate) const fn timestamp(seconds: i64) -> Timestamp {
    Timestamp::from_millis(seconds.saturating_mul(1000))
}

fn date(time: i64) -> jiff::civil::Date {
    let time = jiff::Timestamp::from_second(time).unwrap_or(jiff::Timestamp::MAX);
    Offset::UTC.to_datetime(time).date()
}

/// The length of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resolution {
    Hour,
    Day,
    Month,
}

impl Resolution {
    const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Month];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Hour => "hour",
            Self::Day => "day",
            Self::Month => "month",
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|resolution| resolution.name() == name)
    }

    /// Returns the resolution that usage at `time` has by `now`, or `None` if it has expired.
    pub(crate) fn at(time: i64, now: i64) -> Option<Self> {
        Self::ALL.into_iter().find(|resolution| time >= resolution.oldest(now))
    }

    /// Returns the earliest time that is still kept at this resolution.
    pub(crate) fn oldest(self, now: i64) -> i64 {
        let retention = match self {
            Self::Hour => HOURLY_RETENTION,
            Self::Day => DAILY_RETENTION,
            Self::Month => MONTHLY_RETENTION,
        };
        self.partition(now - retention).start
    }

    /// Returns the start of the bucket that contains `time`.
    pub(crate) fn floor(self, time: i64) -> i64 {
        match self {
            Self::Hour => time - time.rem_euclid(HOUR),
            Self::Day => time - time.rem_euclid(DAY),
            Self::Month => Self::Day.floor(time) - i64::from(date(time).day() - 1) * DAY,
        }
    }

    /// Returns the exclusive end of the bucket that contains `time`.
    pub(crate) fn end(self, time: i64) -> i64 {
        let length = match self {
            Self::Hour => HOUR,
            Self::Day => DAY,
            Self::Month => i64::from(date(time).days_in_month()) * DAY,
        };
        self.floor(time) + length
    }

    /// Returns the partition that contains `time`.
    pub(crate) fn partition(self, time: i64) -> Partition {
        let start = match self {
            Self::Hour => Self::Day.floor(time),
            Self::Day => Self::Month.floor(time),
            Self::Month => Self::Day.floor(time) - i64::from(date(time).day_of_year() - 1) * DAY,
        };
        Partition {
            resolution: self,
            start,
        }
    }
}

/// The buckets that are stored together: the hours of a day, the days of a month, or the months of a year.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Partition {
    pub(crate) resolution: Resolution,
    pub(crate) start: i64,
}

impl Partition {
    /// Returns its exclusive end.
    pub(crate) fn end(self) -> i64 {
        match self.resolution {
            Resolution::Hour => Resolution::Day.end(self.start),
            Resolution::Day => Resolution::Month.end(self.start),
            Resolution::Month => self.start + i64::from(date(self.start).days_in_year()) * DAY,
        }
    }

    /// Returns the namespace in which its records are stored.
    pub(crate) fn namespace(self) -> String {
        format!("{}-{}", self.resolution.name(), self.start)
    }

    pub(crate) fn from_namespace(namespace: &str) -> Option<Self> {
        let (resolution, start) = namespace.split_once('-')?;
        Some(Resolution::parse(resolution)?.partition(start.parse().ok()?))
    }
}
