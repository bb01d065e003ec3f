//! Measures how long writes take to recover from each fault.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::{Event, Writes};
use crate::history::Sample;

/// Recovery of one kind of writes from one fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Recovery {
    /// Seconds from the start of the fault to the first acknowledgement of a write that was sent while the fault was
    /// in effect, or later. It is absent if there was none.
    pub seconds: Option<f64>,
    /// Longest time without an acknowledged write, in seconds, that began before the fault was healed.
    pub longest_gap_seconds: f64,
}

/// Nearest-rank percentiles, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Percentiles {
    /// Median.
    pub p50: f64,
    /// 90th percentile.
    pub p90: f64,
    /// 99th percentile.
    pub p99: f64,
    /// Maximum.
    pub max: f64,
}

impl Percentiles {
    /// Returns the percentiles of `values`, if there are any.
    pub fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let at = |percent: usize| {
            let rank = (values.len() * percent).div_ceil(100);
            values.get(rank.checked_sub(1)?).copied()
        };
        Some(Self {
            p50: at(50)?,
            p90: at(90)?,
            p99: at(99)?,
            max: at(100)?,
        })
    }
}

/// Recovery of one kind of writes from all faults of one kind.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoverySummary {
    /// Kind of the faults.
    pub kind: String,
    /// True for the faults that hit the tenant's host region. The others rarely interrupt the tenant, so mixing both
    /// would hide the slow cases.
    pub hits_host: bool,
    /// Kind of the writes.
    pub writes: Writes,
    /// Number of faults.
    pub faults: usize,
    /// Number of faults after which no write succeeded.
    pub unrecovered: usize,
    /// Recovery times of the other faults.
    pub seconds: Option<Percentiles>,
    /// Longest time without an acknowledged write, in seconds.
    pub longest_gap_seconds: f64,
}

/// Measures the recovery of `writes` from `event`, through the regions that it does not hit. If it hits every region
/// that clients use, all regions count. `run_end` is the time at which the clients stopped.
pub(super) fn measure(event: &Event, writes: &[&Sample], run_end: Duration) -> Recovery {
    let is_spared = |sample: &Sample| !event.regions.contains(&sample.region);
    let any_spared = writes.iter().any(|sample| is_spared(sample));
    let is_measured = |sample: &Sample| sample.ok && sample.end >= event.start && (!any_spared || is_spared(sample));
    let acknowledged = Vec::from_iter(writes.iter().filter(|sample| is_measured(sample)));

    let sent_later = acknowledged.iter().filter(|sample| sample.start >= event.active);
    let recovered = sent_later.map(|sample| sample.end).min();

    let mut times = Vec::from_iter(acknowledged.iter().map(|sample| sample.end));
    times.extend([event.start, run_end]);
    times.sort();
    let gaps = times.iter().zip(times.iter().skip(1));
    let gaps = gaps.take_while(|(from, _)| **from <= event.end);
    let longest = gaps.map(|(from, to)| to.saturating_sub(*from)).max();

    Recovery {
        seconds: recovered.map(|time| time.saturating_sub(event.start).as_secs_f64()),
        longest_gap_seconds: longest.unwrap_or_default().as_secs_f64(),
    }
}

/// Groups the recoveries by the kind of fault and the kind of writes.
pub(super) fn summarize(events: &[Event]) -> Vec<RecoverySummary> {
    let mut groups = BTreeMap::<_, Vec<Recovery>>::new();
    for event in events {
        for (writes, recovery) in &event.recovery {
            let key = (event.kind.as_str(), event.hits_host, *writes);
            groups.entry(key).or_default().push(*recovery);
        }
    }
    let summaries = groups.into_iter().map(|((kind, hits_host, writes), all)| {
        let times = Vec::from_iter(all.iter().filter_map(|recovery| recovery.seconds));
        RecoverySummary {
            kind: kind.to_owned(),
            hits_host,
            writes,
            faults: all.len(),
            unrecovered: all.len() - times.len(),
            seconds: Percentiles::of(times),
            longest_gap_seconds: all
                .iter()
                .map(|recovery| recovery.longest_gap_seconds)
                .fold(0.0, f64::max),
        }
    });
    summaries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::{event, sample};

    #[test]
    fn recovery_counts_only_writes_sent_after_the_fault_through_other_regions() {
        // The fault starts at 10 s, is in effect from 11 s, and is healed at 20 s. The run ends at 30 s.
        for (name, hit, writes, seconds, gap) in [
            (
                "plain",
                "eu",
                vec![("us", 12, 13, true), ("us", 13, 21, true)],
                Some(3.0),
                8.0,
            ),
            (
                "failed",
                "eu",
                vec![("us", 12, 13, false), ("us", 24, 25, true)],
                Some(15.0),
                15.0,
            ),
            (
                "in flight",
                "eu",
                vec![("us", 10, 12, true), ("us", 12, 22, true)],
                Some(12.0),
                10.0,
            ),
            (
                "hit region",
                "eu",
                vec![("eu", 11, 12, true), ("us", 20, 21, true)],
                Some(11.0),
                11.0,
            ),
            ("all hit", "us", vec![("us", 20, 21, true)], Some(11.0), 11.0),
            ("never", "eu", vec![("us", 1, 2, true)], None, 20.0),
        ] {
            let samples = Vec::from_iter(
                writes
                    .into_iter()
                    .map(|(region, start, end, ok)| sample(region, start, end, ok)),
            );
            let measured = measure(&event(hit), &Vec::from_iter(&samples), Duration::from_secs(30));
            assert_eq!(
                (measured.seconds, measured.longest_gap_seconds),
                (seconds, gap),
                "{name}"
            );
        }
    }

    #[test]
    fn percentiles_use_the_nearest_rank() {
        assert_eq!(Percentiles::of(Vec::new()), None);
        let found = Percentiles::of((1..=30).rev().map(f64::from).collect()).unwrap();
        assert_eq!([found.p50, found.p90, found.p99, found.max], [15.0, 27.0, 30.0, 30.0]);
    }
}
