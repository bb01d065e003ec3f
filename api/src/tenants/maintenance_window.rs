//! The validation of maintenance windows, and the times at which they are open.

use super::VirtualClusterInstance;
use super::config::TenantConfig;
use super::kubernetes_version::Version;
use super::maintenance::MaintenanceWindow;
use super::sleep::schedule::{self, Schedule, parse_zone};
use crate::duration::parse_duration;
use crate::status::Cause;
use crate::time::Timestamp;
use jiff::tz::TimeZone;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

/// Path of the window in a tenant cluster and in a project.
const FIELD: &str = "spec.maintenanceWindow";
/// Allowed durations of a window. A shorter one would have too few batches for the tenant clusters that share it.
const DURATIONS: RangeInclusive<Duration> = Duration::from_secs(3600)..=Duration::from_secs(24 * 3600);
/// Maximum length of each field, in bytes. The status of every tenant cluster of a project repeats the window.
const MAX_FIELD_BYTES: usize = 256;

/// Returns the first error of a window.
pub fn validate(window: &MaintenanceWindow) -> Option<Cause> {
    parse(window).err()
}

/// Returns the period of `window` that contains `time`, or else the next one. Returns `None` if the window is invalid.
pub fn open_period(window: &MaintenanceWindow, time: Timestamp) -> Option<Range<Timestamp>> {
    let (zone, duration) = parse(window).ok()?;
    let schedule = Schedule {
        expression: &window.schedule,
        zone: &zone,
    };

    let current = schedule.last_until(time).filter(|start| time < start.plus(duration));
    let start = current.or_else(|| schedule.next_after(time).ok())?;
    Some(start..start.plus(duration))
}

/// Returns a warning if `tenant` requests one exact release, which a maintenance window does not change.
pub fn pinned_patch_warning(tenant: &VirtualClusterInstance) -> Option<String> {
    let pinned = Version::parse(TenantConfig::of(tenant).requested_version(tenant)?)?;
    Some(format!(
        "the tenant cluster requests exactly Kubernetes {pinned}, so a maintenance window applies only if its release \
         is withdrawn; request only the minor version to take every patch release"
    ))
}

fn parse(window: &MaintenanceWindow) -> Result<(TimeZone, Duration), Cause> {
    let invalid = |name: &str, rule: &str| Cause::invalid(format!("{FIELD}.{name}"), format!("Invalid value: {rule}"));
    for (name, text) in [
        ("schedule", &window.schedule),
        ("duration", &window.duration),
        ("timeZone", &window.time_zone),
    ] {
        if text.len() > MAX_FIELD_BYTES {
            return Err(invalid(name, &format!("must have at most {MAX_FIELD_BYTES} bytes")));
        }
    }

    let zone = parse_zone(Some(&window.time_zone)).map_err(|error| invalid("timeZone", &error.to_string()))?;
    schedule::validate(&window.schedule, &zone).map_err(|error| invalid("schedule", &error.to_string()))?;

    let duration = parse_duration(&window.duration).filter(|duration| DURATIONS.contains(duration));
    let duration = duration.ok_or_else(|| invalid("duration", "must be from 1h to 24h, such as 4h"))?;
    Ok((zone, duration))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(schedule: &str, duration: &str, time_zone: &str) -> MaintenanceWindow {
        MaintenanceWindow {
            schedule: schedule.into(),
            duration: duration.into(),
            time_zone: time_zone.into(),
        }
    }

    fn at(time: &str) -> Timestamp {
        serde_json::from_value(format!("2027-{time}:00Z").into()).unwrap()
    }

    #[test]
    fn window_is_open_from_its_start_until_just_before_its_end() {
        let nightly = window("0 23 * * *", "2h", "Europe/Berlin");
        for (time, start, end) in [
            ("01-04T12:00", "01-04T22:00", "01-05T00:00"),
            ("01-04T22:00", "01-04T22:00", "01-05T00:00"),
            ("01-04T23:59", "01-04T22:00", "01-05T00:00"),
            ("01-05T00:00", "01-05T22:00", "01-06T00:00"),
            ("07-01T12:00", "07-01T21:00", "07-01T23:00"),
        ] {
            assert_eq!(open_period(&nightly, at(time)), Some(at(start)..at(end)), "{time}");
        }
    }

    #[test]
    fn invalid_field_is_named() {
        let padded = format!("0 2 * * *{}", " ".repeat(MAX_FIELD_BYTES));
        for (window, field) in [
            (window("", "4h", ""), "schedule"),
            (window("0 0 30 2 *", "4h", ""), "schedule"),
            (window(&padded, "4h", ""), "schedule"),
            (window("0 2 * * *", "", ""), "duration"),
            (window("0 2 * * *", "59m", ""), "duration"),
            (window("0 2 * * *", "25h", ""), "duration"),
            (window("0 2 * * *", "4h", "Mars/Olympus"), "timeZone"),
        ] {
            assert_eq!(validate(&window).unwrap().field, format!("{FIELD}.{field}"));
            assert_eq!(open_period(&window, at("01-04T12:00")), None);
        }
    }
}
