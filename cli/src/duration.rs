//! Parsers for flags that take a duration. The etcd flags of `hanse store` have their own, which follows Go's syntax.

use jiff::{Span, SpanRelativeTo};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum value of `--timeout`.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Maximum lifetime that can be requested for a key or token.
const MAX_TTL: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Parses a duration such as `30m`, `1d` or `1h30m`. A plain number is in seconds, and a day has 24 hours.
fn parse(text: &str) -> Result<Duration, String> {
    if let Ok(seconds) = text.parse() {
        return Ok(Duration::from_secs(seconds));
    }
    text.parse::<Span>()
        .and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()))
        .and_then(Duration::try_from)
        .map_err(|_| "must be a duration such as 90s, 30m, 1h30m or 7d".to_owned())
}

/// Parses a duration within `range`. The error names the range as `bounds`.
fn parse_within(text: &str, range: RangeInclusive<Duration>, bounds: &str) -> Result<Duration, String> {
    let duration = parse(text)?;
    if range.contains(&duration) {
        Ok(duration)
    } else {
        Err(format!("must be {bounds}"))
    }
}

/// Parses a timeout of at most one day.
pub(crate) fn parse_timeout(text: &str) -> Result<Duration, String> {
    parse_within(text, Duration::ZERO..=MAX_TIMEOUT, "at most 24h")
}

/// Parses a lifetime of at least one second.
pub(crate) fn parse_ttl(text: &str) -> Result<Duration, String> {
    parse_within(text, Duration::from_secs(1)..=MAX_TTL, "between 1s and 3650d")
}

/// Parses a grace period, which may be zero.
pub(crate) fn parse_grace_period(text: &str) -> Result<Duration, String> {
    parse_within(text, Duration::ZERO..=MAX_TTL, "at most 3650d")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations() {
        for (text, seconds) in [
            ("90", 90),
            ("90s", 90),
            ("30m", 1800),
            ("1d", 86_400),
            ("1h30m", 5400),
            ("0s", 0),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for bad in ["", "m", "-1", "-1s", "1h ago", "1y", "5x", "99999999999999999999h"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn each_flag_has_its_own_range() {
        assert_eq!(parse_timeout("1d"), Ok(MAX_TIMEOUT));
        assert!(parse_timeout("25h").is_err());
        assert_eq!(parse_ttl("3650d"), Ok(MAX_TTL));
        assert!(parse_ttl("0s").is_err() && parse_ttl("3651d").is_err());
        assert_eq!(parse_grace_period("0"), Ok(Duration::ZERO));
    }
}
