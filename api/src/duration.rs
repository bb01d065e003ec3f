//! Durations in the syntax of Go's `time.ParseDuration`, with an additional unit for days.

use std::time::Duration;

/// Units and their length in nanoseconds.
const UNITS: [(&str, u128); 9] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];
/// Number of digits after the decimal point that are considered.
const MAX_FRACTION_DIGITS: usize = 18;

/// Parses a duration that a Go program will read, and that therefore has no days.
pub fn parse_go_duration(text: &str) -> Option<Duration> {
    parse_duration(text).filter(|_| !text.contains('d'))
}

/// Parses a duration such as `90s`, `1.5h` or `7d12h`. A day has 24 hours. Returns `None` if it is malformed, negative,
/// or longer than Go's maximum of about 292 years.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total: u128 = 0;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c: char| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let (_, scale) = UNITS.iter().find(|(name, _)| *name == unit)?;
        total = total.checked_add(scaled(number, *scale)?)?;
        rest = tail;
        if rest.is_empty() {
            let nanos = i64::try_from(total).ok()?;
            return Some(Duration::from_nanos(nanos.unsigned_abs()));
        }
    }
}

/// Multiplies a decimal number by `scale`, and rounds down.
fn scaled(number: &str, scale: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() || fraction.contains('.') {
        return None;
    }

    let digits = |text: &str| {
        if text.is_empty() {
            Some(0)
        } else {
            text.parse::<u128>().ok()
        }
    };

    let fraction = &fraction[..fraction.len().min(MAX_FRACTION_DIGITS)];
    let divisor = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    digits(whole)?
        .checked_mul(scale)?
        .checked_add(digits(fraction)? * scale / divisor)
}

/// Formats an age as kubectl does.
pub fn age(duration: Duration) -> String {
    let s = duration.as_secs();
    match s {
        0..120 => format!("{s}s"),
        120..7200 => format!("{}m", s / 60),
        7200..172_800 => format!("{}h", s / 3600),
        _ => format!("{}d", s / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_follow_go_and_may_have_days() {
        for (text, millis) in [
            ("0", 0),
            ("+5s", 5_000),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            (".5s", 500),
            ("2.s", 2_000),
            ("1m1500ms1000us", 61_501),
            ("1d12h", 129_600_000),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        let huge = format!("{}h", "9".repeat(60));
        for text in [
            "", "5", "h", ".s", "7w", "-1s", "1h 5m", "1h5", "1.2.3s", "2562048h", &huge,
        ] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
        assert_eq!(parse_go_duration("1d"), None);
    }
}
