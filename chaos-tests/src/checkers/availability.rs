//! Checks that a report of availability is well formed, whatever has happened to its tenant cluster.

use hanse_api::Timestamp;
use hanse_api::tenants::availability::{AvailabilityReport, AvailabilityState};
use std::time::Duration;

/// The bounds that docs/design/availability.md gives.
const MAX_OUTAGES: usize = 30;
const MAX_UNOBSERVED: usize = 10;
const MAX_MONTHS: usize = 13;

/// An outage or an unobserved period.
#[derive(Clone, Copy)]
struct Period {
    start: Timestamp,
    end: Option<Timestamp>,
    state: AvailabilityState,
}

/// Returns what is wrong with `report`, if anything. `clock_error` is the most by which its writers' clocks differed.
pub fn malformation(report: &AvailabilityReport, clock_error: Duration) -> Option<&'static str> {
    let outages = Vec::from_iter(report.outages.iter().map(|outage| Period {
        start: outage.start,
        end: outage.end,
        state: AvailabilityState::Down,
    }));
    let unobserved = Vec::from_iter(report.unobserved.iter().map(|period| Period {
        start: period.start,
        end: period.end,
        state: AvailabilityState::Unobserved,
    }));
    if outages.len() > MAX_OUTAGES || unobserved.len() > MAX_UNOBSERVED || report.months.len() > MAX_MONTHS {
        return Some("a list exceeds its bound");
    }

    let all = [outages.as_slice(), unobserved.as_slice()].concat();
    if all.iter().any(|it| it.end.is_some_and(|end| end < it.start)) {
        return Some("a period ends before it starts");
    }
    if all.iter().any(|it| it.end.is_none() && it.state != report.state) {
        return Some("a period lasts, although the state is another");
    }

    let precedes = |older: &Period, newer: &Period| older.end.unwrap_or(report.time) <= newer.start.plus(clock_error);
    let is_ordered = |periods: &[Period]| periods.windows(2).all(|pair| precedes(&pair[1], &pair[0]));
    if !is_ordered(&outages) || !is_ordered(&unobserved) {
        return Some("a list is out of order, or its periods overlap");
    }

    let is_apart = |outage: &Period| unobserved.iter().all(|it| precedes(it, outage) || precedes(outage, it));
    (!outages.iter().all(is_apart)).then_some("an outage overlaps an unobserved period")
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::tenants::availability::{Outage, UnobservedPeriod};

    fn second(number: i64) -> Timestamp {
        Timestamp::from_millis(number * 1000)
    }

    #[test]
    fn each_malformation_is_found() {
        for (outages, unobserved, clock_error, expected) in [
            (vec![(5, Some(8)), (1, Some(3))], vec![(3, 5)], 0, None),
            (vec![(1, Some(1)); 31], vec![], 0, Some("bound")),
            (vec![(5, Some(4))], vec![], 0, Some("ends before")),
            (vec![(5, None)], vec![], 0, Some("lasts")),
            (vec![(1, Some(3)), (5, Some(8))], vec![], 0, Some("out of order")),
            (vec![(5, Some(8)), (1, Some(6))], vec![], 0, Some("out of order")),
            (vec![(5, Some(8)), (1, Some(6))], vec![], 1, None),
            (vec![(5, Some(8))], vec![(3, 6)], 0, Some("overlaps an unobserved")),
        ] {
            let outages = outages.into_iter().map(|(start, end)| Outage {
                start: second(start),
                end: end.map(second),
                ..Outage::default()
            });
            let unobserved = unobserved.into_iter().map(|(start, end)| UnobservedPeriod {
                start: second(start),
                end: Some(second(end)),
                ..UnobservedPeriod::default()
            });
            let report = AvailabilityReport {
                time: second(10),
                state: AvailabilityState::Up,
                outages: outages.collect(),
                unobserved: unobserved.collect(),
                ..AvailabilityReport::default()
            };

            match (malformation(&report, Duration::from_secs(clock_error)), expected) {
                (Some(found), Some(expected)) => assert!(found.contains(expected), "{found}"),
                (found, expected) => assert_eq!(found, expected, "{report:?}"),
            }
        }
    }
}
