//! Tables of timelines, with one character for each second.

use super::history::{MAX_MONTHS, MAX_OUTAGES};
use super::*;
use crate::time::Timestamp;
use std::collections::BTreeSet;

/// 2027-01-01T00:00:00Z in seconds.
const NEW_YEAR: i64 = 1_798_761_600;
const DAY: i64 = 86_400;

fn at(second: i64) -> Timestamp {
    Timestamp::from_millis((NEW_YEAR + second) * 1000)
}

/// Returns the log of an observer that starts after the leading spaces. `.` is a second without trouble, a digit a
/// store group without a quorum, `m` the management group, and `?` a pause of the observer.
fn log(timeline: &str) -> IncidentLogSpec {
    let start = timeline.len() - timeline.trim_start().len();
    let mut log = IncidentLogSpec::new(at(start as i64));
    for (second, sign) in (1..).zip(timeline.chars()).skip(start) {
        let trouble = match sign {
            '.' => None,
            '?' => Some(Trouble::Unobserved),
            _ => Some(Trouble::NoQuorum {
                groups: BTreeSet::from_iter(sign.to_digit(10)),
                management: sign == 'm',
            }),
        };
        log.observe(trouble, at(second));
    }
    log
}

/// Returns a situation in store group 1: `u` is up, `h` has lost its host, and `z` is asleep.
fn situation(sign: char) -> Situation {
    let cluster = "eu".to_owned();
    let service = match sign {
        'u' => Service::Up { cluster },
        'h' => Service::Down {
            cause: OutageCause::HostLost,
            cluster,
        },
        _ => Service::Asleep,
    };
    Situation {
        service,
        group: Some(1),
        log: String::new(),
    }
}

fn new_record() -> AvailabilityRecordSpec {
    AvailabilityRecordSpec::new("uid".to_owned(), situation('u'), at(0))
}

/// Returns the record after the changes in `timeline`. It is encoded and decoded after each.
fn record(timeline: &str, log: &IncidentLogSpec) -> AvailabilityRecordSpec {
    let mut record = new_record();
    for (second, sign) in (0..).zip(timeline.chars()) {
        if *record.situation() != situation(sign) {
            record.change(situation(sign), at(second), log, at(second));
            record = crate::json::from_slice(&serde_json::to_vec(&record).unwrap()).unwrap();
        }
    }
    record
}

/// Returns the seconds up, down, asleep and unobserved of the latest month, and the outages, oldest first.
fn summary(report: &AvailabilityReport) -> String {
    let month = &report.months[0];
    let mut text = format!(
        "{} {} {} {}",
        month.up_seconds, month.down_seconds, month.asleep_seconds, month.unobserved_seconds
    );
    for outage in report.outages.iter().rev() {
        let start = outage.start.since(at(0)).as_secs();
        let end = outage.end.map(|end| end.since(at(0)).as_secs().to_string());
        text += &format!(", {start}-{} {:?}", end.unwrap_or_default(), outage.cause);
    }
    text
}

#[test]
fn every_second_counts_once() {
    for (case, own, shared, expected) in [
        ("healthy", "uuuuuu", "......", "6 0 0 0"),
        ("failover", "uhhhuu", "......", "3 3 0 0, 1-4 HostLost"),
        ("ongoing", "uuuuhh", "......", "4 2 0 0, 4- HostLost"),
        ("two outages", "uhuhhu", "......", "3 3 0 0, 1-2 HostLost, 3-5 HostLost"),
        ("sleep", "uzzzzu", "......", "2 0 4 0"),
        ("own store", "uuuuuu", ".111..", "3 3 0 0, 1-4 StoreUnavailable"),
        ("another store", "uuuuuu", ".222..", "6 0 0 0"),
        ("credentials", "uuuuuu", "..mm..", "4 2 0 0, 2-4 NoManagementQuorum"),
        (
            "no quorum in its sleep",
            "uzzzuu",
            "..111.",
            "2 1 3 0, 4-5 StoreUnavailable",
        ),
        ("election, then failover", "uuhhhu", ".1....", "2 4 0 0, 1-5 HostLost"),
        (
            "host lost with the quorum",
            "uhhhhu",
            ".111..",
            "2 4 0 0, 1-5 StoreUnavailable",
        ),
        ("no observer", "uuuuuu", ".???..", "3 0 0 3"),
        ("no observer in its sleep", "uzzzzz", "..??..", "1 0 3 2"),
        (
            "no observer in an outage",
            "uhhhhu",
            "..??..",
            "2 2 0 2, 1-2 HostLost, 4-5 HostLost",
        ),
        ("before the log", "uuuuuu", "  ....", "4 0 0 2"),
        ("the log lags", "uuuuuu", "..1", "2 4 0 0, 2- StoreUnavailable"),
    ] {
        let log = log(shared);
        let report = record(own, &log).into_report(&log, at(6));
        assert_eq!(summary(&report), expected, "{case}");
    }
}

#[test]
fn time_after_an_overdue_log_is_unobserved() {
    for (second, state, expected) in [
        (18, AvailabilityState::Up, "18 0 0 0"),
        (19, AvailabilityState::Unobserved, "4 0 0 15"),
    ] {
        let report = new_record().into_report(&log("...."), at(second));
        assert_eq!((report.state, summary(&report).as_str()), (state, expected));
        assert!(report.unobserved.iter().all(|period| period.end.is_none()));
    }
}

#[test]
fn next_writer_adds_only_what_the_stored_log_lacks() {
    for (case, stored, own, expected) in [
        ("quorum loss", "..", "..111.", "..111."),
        ("the writer was cut off earlier", "....", ".111..", "......"),
        ("the incident continues", ".1", ".111..", ".111.."),
        ("all servers restarted", "..", "    m.", "..??m."),
        ("the clock was ahead", "..1.2222", "...", "..1"),
    ] {
        let mut extended = log(stored);
        extended.extend(&log(own));
        assert_eq!(extended, log(expected), "{case}");
    }
}

#[test]
fn group_is_dated_back_to_its_onset_but_not_into_unobserved_time() {
    for (before, onset, expected) in [
        ("....", 2, "..11"),
        (".1..", 0, "1111"),
        (".?..", 0, "1?11"),
        ("?...", 2, "?.11"),
        ("  ..", 0, "  11"),
        ("....", 5, "...."),
    ] {
        let mut observed = log(before);
        observed.backdate(1, at(onset));
        assert_eq!(observed, log(expected), "{before}");
    }
}

#[test]
fn dropped_incident_is_never_counted_as_uptime() {
    let log = log(&".1".repeat(MAX_INCIDENTS + 1));
    assert_eq!(log.count_after(at(0)), MAX_INCIDENTS);

    let month = new_record().into_report(&log, log.end()).months.remove(0);
    assert_eq!(
        (month.up_seconds, month.unobserved_seconds),
        (MAX_INCIDENTS as f64, 2.0)
    );
}

#[test]
fn totals_include_the_outages_that_are_no_longer_listed() {
    let timeline = "uh".repeat(100) + "u";
    let log = log(&".".repeat(timeline.len()));
    let report = record(&timeline, &log).into_report(&log, log.end());

    assert_eq!(report.outages.len(), MAX_OUTAGES);
    assert_eq!(report.listed_since, Some(at(140)));
    let month = &report.months[0];
    assert_eq!(
        (month.outages, month.down_seconds, month.percent),
        (100, 100.0, Some(50.248))
    );
}

#[test]
fn outage_is_divided_between_months_and_counted_where_it_began() {
    let mut log = IncidentLogSpec::new(at(0));
    log.observe(None, at(800 * DAY));

    let mut record = new_record();
    for (sign, second) in [('h', 31 * DAY - 1), ('u', 31 * DAY + 2)] {
        record.change(situation(sign), at(second), &log, at(second));
    }

    let report = record.clone().into_report(&log, at(32 * DAY));
    let months = report.months.iter();
    let months = Vec::from_iter(months.map(|it| (it.month.as_str(), it.down_seconds, it.outages, it.percent)));
    assert_eq!(
        months,
        [("2027-02", 2.0, 0, Some(99.997)), ("2027-01", 1.0, 1, Some(99.999))]
    );

    assert_eq!(record.into_report(&log, log.end()).months.len(), MAX_MONTHS);
}

#[test]
fn record_continues_after_the_clock_has_gone_back() {
    let log = log("......");
    let mut record = AvailabilityRecordSpec::new("uid".to_owned(), situation('u'), at(DAY));
    record.change(situation('h'), at(2), &log, at(3));
    assert_eq!(summary(&record.into_report(&log, at(6))), "0 3 0 0, 3- HostLost");
}
