//! Counts the requests to the main tenant cluster that failed or waited while a fault or a move hit its host.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{Event, Writes};
use crate::history::{READS, Sample, TENANT};

/// Number of requests of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Requests {
    /// All of them.
    pub sent: usize,
    /// Those that failed or timed out.
    pub failed: usize,
}

/// What the clients of the main tenant cluster saw during all faults of one kind that hit its host. Only the clients of
/// the other regions count.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Availability {
    /// Longest time without an acknowledged write, in seconds.
    pub longest_gap_seconds: f64,
    /// Longest time from a request to its response or its timeout, in seconds.
    pub longest_wait_seconds: f64,
    /// The reads.
    pub reads: Requests,
    /// The writes.
    pub writes: Requests,
}

impl Availability {
    fn count(&mut self, sample: &Sample) {
        let requests = match sample.workload.as_str() {
            READS => &mut self.reads,
            TENANT => &mut self.writes,
            _ => return,
        };
        requests.sent += 1;
        if !sample.ok {
            requests.failed += 1;
        }

        let wait = sample.end.saturating_sub(sample.start).as_secs_f64();
        self.longest_wait_seconds = self.longest_wait_seconds.max(wait);
    }

    /// Returns the cells of a table: the gap, the wait, the reads and the writes.
    pub(super) fn cells(&self) -> [String; 4] {
        [
            format!("{:.1} s", self.longest_gap_seconds),
            format!("{:.1} s", self.longest_wait_seconds),
            format!("{} of {}", self.reads.failed, self.reads.sent),
            format!("{} of {}", self.writes.failed, self.writes.sent),
        ]
    }
}

/// Returns the availability by kind of fault. The recovery of `events` must have been measured.
pub(super) fn summarize(events: &[Event], samples: &[Sample]) -> BTreeMap<String, Availability> {
    let mut kinds = BTreeMap::<String, Availability>::new();
    for event in events.iter().filter(|event| event.hits_host) {
        let Some(recovery) = event.recovery.get(&Writes::Tenant) else {
            continue;
        };
        let availability = kinds.entry(event.kind.clone()).or_default();
        availability.longest_gap_seconds = availability.longest_gap_seconds.max(recovery.longest_gap_seconds);

        for sample in samples {
            if event.overlaps(sample) && !event.regions.contains(&sample.region) {
                availability.count(sample);
            }
        }
    }
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Recovery;
    use crate::report::tests::{event, sample};

    #[test]
    fn only_requests_through_other_regions_during_a_fault_of_the_host_count() {
        // The fault lasts from 10 s to 20 s.
        let recovery = Recovery {
            seconds: None,
            longest_gap_seconds: 4.0,
        };
        let elsewhere = Event {
            recovery: BTreeMap::from([(Writes::Tenant, recovery)]),
            ..event("eu")
        };
        let on_host = Event {
            hits_host: true,
            ..elsewhere.clone()
        };
        let read = Sample {
            workload: READS.to_owned(),
            ..sample("us", 9, 12, true)
        };
        let samples = [
            read,
            sample("us", 1, 9, false),
            sample("eu", 11, 19, false),
            sample("us", 11, 12, false),
            sample("us", 19, 21, true),
            sample("us", 21, 29, false),
        ];

        let found = summarize(&[elsewhere, on_host], &samples);

        assert_eq!(found["kill-region"].cells(), ["4.0 s", "3.0 s", "0 of 1", "1 of 2"]);
    }
}
