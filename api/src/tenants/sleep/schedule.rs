//! Cron schedules in a time zone.
//!
//! A time of day that a change to daylight saving time skips fires at the end of the gap. One that the change back
//! repeats fires once.

use super::{from_unix_seconds, unix_seconds};
use crate::time::Timestamp;
use croner::parser::CronParser;
use jiff::Zoned;
use jiff::tz::{Offset, TimeZone};

/// Maximum length of a cron expression, in bytes.
const MAX_EXPRESSION_BYTES: usize = 256;
/// Number of years that are searched in each direction. Leap days are at most eight years apart.
const SEARCHED_YEARS: i16 = 8;
/// Time from which validation searches, so that its result does not depend on the clock.
const VALIDATION_START: Timestamp = from_unix_seconds(1_767_225_600);
const NEVER_FIRES: &str = "the schedule never fires";

/// Reason why a schedule is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum ScheduleError {
    /// The cron expression is invalid or never fires.
    Expression(String),
    /// The time zone is unknown.
    Zone(String),
}

/// A cron expression with its time zone.
pub(crate) struct Schedule<'a> {
    pub(crate) expression: &'a str,
    pub(crate) zone: &'a TimeZone,
}

impl Schedule<'_> {
    /// Returns the first time after `time`, or the reason why there is none.
    pub(crate) fn next_after(&self, time: Timestamp) -> Result<Timestamp, ScheduleError> {
        let (cron, start) = self.parse(time).map_err(ScheduleError::Expression)?;
        let next = cron.find_next_occurrence(&start, false);
        let next = next.map_err(|_| ScheduleError::Expression(NEVER_FIRES.to_owned()))?;
        Ok(from_unix_seconds(next.timestamp().as_second()))
    }

    /// Returns the last time up to and including `time`.
    pub(crate) fn last_until(&self, time: Timestamp) -> Option<Timestamp> {
        let (cron, start) = self.parse(time).ok()?;
        let last = cron.find_previous_occurrence(&start, true).ok()?;
        Some(from_unix_seconds(last.timestamp().as_second()))
    }

    fn parse(&self, time: Timestamp) -> Result<(croner::Cron, Zoned), String> {
        let start = jiff::Timestamp::from_second(unix_seconds(time)).map_err(|error| error.to_string())?;
        let start = start.to_zoned(self.zone.clone());

        let expression = self.expression.trim();
        if expression.len() > MAX_EXPRESSION_BYTES || !expression.is_ascii() {
            return Err(format!("must have at most {MAX_EXPRESSION_BYTES} ASCII characters"));
        }
        let pattern = match expression.split_whitespace().count() {
            1 if expression.starts_with('@') => expression.to_owned(),
            // The range of years bounds the search.
            5 => {
                let year = start.year();
                format!("0 {expression} {}-{}", year - SEARCHED_YEARS, year + SEARCHED_YEARS)
            }
            _ => return Err("must be a cron expression with five fields, such as \"0 20 * * 1-5\"".to_owned()),
        };

        let cron = CronParser::builder().sloppy_ranges(true).build().parse(&pattern);
        let cron = cron.map_err(|error| format!("not a cron expression: {error}"))?;
        if !can_match(&cron.pattern) {
            return Err(NEVER_FIRES.to_owned());
        }
        Ok((cron, start))
    }
}

/// Returns true if each field matches something. `croner` does not look at the range of years while it searches for a
/// month or a day, so it would otherwise search through thousands of years.
fn can_match(pattern: &croner::CronPattern) -> bool {
    let matches_day = |(year, month): (i32, u32), day| {
        let mut weekdays = (0..7).map(croner::Weekday::from_days_from_sunday);
        weekdays.any(|weekday| matches!(pattern.day_match(year, month, day, weekday), Ok(true)))
    };
    let months_of_each_length = [(2028, 1), (2028, 4), (2028, 2), (2027, 2)];
    (0..60).any(|minute| matches!(pattern.minute_match(minute), Ok(true)))
        && (0..24).any(|hour| matches!(pattern.hour_match(hour), Ok(true)))
        && (1..=12).any(|month| matches!(pattern.month_match(month), Ok(true)))
        && months_of_each_length
            .into_iter()
            .any(|month| (1..=31).any(|day| matches_day(month, day)))
}

/// Returns the last time up to and including `time` at which a cron expression fires in UTC. Returns `None` if it is
/// invalid or never fires.
pub fn last_occurrence(expression: &str, time: Timestamp) -> Option<Timestamp> {
    let zone = &TimeZone::UTC;
    Schedule { expression, zone }.last_until(time)
}

/// Returns an error unless `expression` is a cron expression that fires in `zone`.
pub(crate) fn validate(expression: &str, zone: &TimeZone) -> Result<(), ScheduleError> {
    Schedule { expression, zone }.next_after(VALIDATION_START).map(drop)
}

/// Parses an IANA name, or `NAME#SECONDS` with the offset from UTC, which the `vcluster` CLI sends. The default is UTC.
pub(crate) fn parse_zone(text: Option<&str>) -> Result<TimeZone, ScheduleError> {
    let named = |name: &str| TimeZone::get(name).ok().filter(|zone| !zone.is_unknown());
    let zone = match text.map(|text| (text, text.split_once('#'))) {
        None | Some(("" | "UTC", _)) => Some(TimeZone::UTC),
        Some((name, None)) => named(name),
        Some((_, Some((name, seconds)))) => {
            let offset = seconds.parse().ok().and_then(|s| Offset::from_seconds(s).ok());
            // An abbreviation is ambiguous, so only a full name takes precedence over the offset.
            let full_name = Some(name).filter(|name| name.contains('/')).and_then(named);
            offset.map(|offset| full_name.unwrap_or_else(|| TimeZone::fixed(offset)))
        }
    };
    zone.ok_or_else(|| ScheduleError::Zone("unknown time zone; use an IANA name such as Europe/Berlin".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::sleep::tests::at;

    #[test]
    fn next_time_follows_the_zone_and_daylight_saving_time() {
        const BERLIN: &str = "Europe/Berlin";
        for (expression, zone, after, expected) in [
            ("0 6 * * *", "UTC", "2026-06-01T06:00", "2026-06-02T06:00"),
            ("0 6 * * *", "CEST#7200", "2026-01-01T00:00", "2026-01-01T04:00"),
            ("0 6 * * *", "-03#-10800", "2026-01-01T00:00", "2026-01-01T09:00"),
            ("0 6 * * *", BERLIN, "2026-01-01T00:00", "2026-01-01T05:00"),
            ("0 6 * * *", BERLIN, "2026-07-01T00:00", "2026-07-01T04:00"),
            (
                "0 6 * * *",
                "Europe/Berlin#3600",
                "2026-07-01T00:00",
                "2026-07-01T04:00",
            ),
            // 02:30 does not exist on that day.
            ("30 2 * * *", BERLIN, "2026-03-28T12:00", "2026-03-29T01:00"),
            // 02:30 occurs twice on that day.
            ("30 2 * * *", BERLIN, "2026-10-24T12:00", "2026-10-25T00:30"),
            ("30 2 * * *", BERLIN, "2026-10-25T00:30", "2026-10-26T01:30"),
            ("0 20 * * MON-FRI", "UTC", "2026-06-05T21:00", "2026-06-08T20:00"),
            ("0/15 * * * *", "UTC", "2026-06-01T06:01", "2026-06-01T06:15"),
            ("0 0 29 2 *", "UTC", "2026-06-01T00:00", "2028-02-29T00:00"),
            ("@daily", "UTC", "2026-06-01T06:00", "2026-06-02T00:00"),
        ] {
            let zone = &parse_zone(Some(zone)).unwrap();
            let schedule = Schedule { expression, zone };
            assert_eq!(schedule.next_after(at(after)), Ok(at(expected)), "{expression} {after}");
        }
    }

    #[test]
    fn invalid_schedules_and_zones_are_rejected() {
        let long = format!("{}0 0 * * *", "0,".repeat(200));
        for bad in [
            "",
            "x",
            "* * * *",
            "* * * * * *",
            "61 * * * *",
            "*/0 * * * *",
            "@reboot",
            &long,
        ] {
            assert!(validate(bad, &TimeZone::UTC).is_err(), "{bad}");
        }
        for never in ["0 0 30 2 *", "0 0 31 4,6 *"] {
            assert_eq!(
                validate(never, &TimeZone::UTC).unwrap_err().to_string(),
                "the schedule never fires"
            );
        }
        for bad in [
            "Mars/Olympus",
            "CEST",
            "CEST#",
            "X#999999",
            "../etc/passwd",
            "Etc/Unknown",
        ] {
            assert!(parse_zone(Some(bad)).is_err(), "{bad}");
        }
    }

    #[test]
    fn field_that_matches_nothing_is_rejected_without_a_search() {
        for expression in [
            ", * * * *",
            "0 , * * *",
            "0 0 , * *",
            "0 0 * , *",
            "0 0 * * ,",
            "0 0 1 * +1#5",
        ] {
            let schedule = Schedule {
                expression,
                zone: &TimeZone::UTC,
            };
            assert!(schedule.parse(VALIDATION_START).is_err(), "{expression}");
        }
    }
}
