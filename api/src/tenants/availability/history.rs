//! The past of one tenant cluster: exact totals for each month, and its latest outages.

use super::report::{
    AvailabilityReport, AvailabilityState, MonthlyAvailability, Outage, OutageCause, UnobservedPeriod,
};
use crate::meta::is_default;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Number of months whose totals are kept: a year, and the current one.
pub(super) const MAX_MONTHS: usize = 13;
/// Number of outages that are listed.
pub(super) const MAX_OUTAGES: usize = 30;
/// Number of unobserved periods that are listed.
const MAX_UNOBSERVED: usize = 10;

/// What a span of time counts as.
#[derive(Clone, Copy, Debug)]
pub(super) enum Verdict<'a> {
    Up,
    Down { cause: OutageCause, cluster: &'a str },
    Asleep,
    Unobserved,
}

impl Verdict<'_> {
    pub(super) const fn state(self) -> AvailabilityState {
        match self {
            Self::Up => AvailabilityState::Up,
            Self::Down { .. } => AvailabilityState::Down,
            Self::Asleep => AvailabilityState::Asleep,
            Self::Unobserved => AvailabilityState::Unobserved,
        }
    }
}

/// The milliseconds in each state, and the number of outages, of one month.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Totals {
    up: u64,
    down: u64,
    asleep: u64,
    unobserved: u64,
    outages: u32,
}

/// The time for which one cause contributed to an outage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Contribution {
    cause: OutageCause,
    cluster: String,
    millis: u64,
}

/// An outage or an unobserved period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    #[serde(with = "super::millis")]
    start: Timestamp,
    #[serde(with = "super::millis")]
    end: Timestamp,
    /// At most one for each cause.
    #[serde(default, skip_serializing_if = "is_default")]
    causes: Vec<Contribution>,
}

impl Period {
    fn add_cause(&mut self, cause: OutageCause, cluster: &str, millis: u64) {
        match self.causes.iter_mut().find(|known| known.cause == cause) {
            Some(known) => known.millis += millis,
            None => self.causes.push(Contribution {
                cause,
                cluster: cluster.to_owned(),
                millis,
            }),
        }
    }

    fn seconds(&self) -> f64 {
        seconds(millis_between(self.start, self.end))
    }
}

/// All that is known of a tenant cluster up to some time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct History {
    /// By month, as in `2027-01`.
    months: BTreeMap<String, Totals>,
    /// Oldest first.
    outages: Vec<Period>,
    /// Oldest first.
    unobserved: Vec<Period>,
    /// Time since which both lists are complete.
    #[serde(with = "super::millis")]
    listed_since: Timestamp,
}

impl History {
    pub(super) fn new(start: Timestamp) -> Self {
        Self {
            listed_since: start,
            ..Self::default()
        }
    }

    /// Adds the span that follows all earlier ones.
    pub(super) fn add(&mut self, start: Timestamp, end: Timestamp, verdict: Verdict<'_>) {
        self.add_to_months(start, end, verdict);

        match verdict {
            Verdict::Down { cause, cluster } => {
                let is_new = extend_or_push(&mut self.outages, start, end);
                if is_new && let Some((month, _)) = month_of(start) {
                    self.months.entry(month).or_default().outages += 1;
                }
                if let Some(outage) = self.outages.last_mut() {
                    outage.add_cause(cause, cluster, millis_between(start, end));
                }
            }
            Verdict::Unobserved => {
                extend_or_push(&mut self.unobserved, start, end);
            }
            Verdict::Up | Verdict::Asleep => {}
        }

        self.trim();
    }

    fn add_to_months(&mut self, mut start: Timestamp, end: Timestamp, verdict: Verdict<'_>) {
        while start < end
            && let Some((month, month_end)) = month_of(start)
        {
            let totals = self.months.entry(month).or_default();
            let total = match verdict {
                Verdict::Up => &mut totals.up,
                Verdict::Down { .. } => &mut totals.down,
                Verdict::Asleep => &mut totals.asleep,
                Verdict::Unobserved => &mut totals.unobserved,
            };
            *total += millis_between(start, end.min(month_end));
            start = month_end;
        }
    }

    fn trim(&mut self) {
        while self.months.len() > MAX_MONTHS {
            self.months.pop_first();
        }
        for (periods, limit) in [(&mut self.outages, MAX_OUTAGES), (&mut self.unobserved, MAX_UNOBSERVED)] {
            if periods.len() > limit {
                self.listed_since = self.listed_since.max(periods.remove(0).end);
            }
        }
    }

    /// Returns the totals of the month of `now`.
    pub(super) fn month(&self, now: Timestamp) -> MonthlyAvailability {
        let (month, _) = month_of(now).unwrap_or_default();
        monthly(&month, self.months.get(&month).copied().unwrap_or_default())
    }

    /// Returns the report of a history that is complete until `now`.
    pub(super) fn report(&self, state: AvailabilityState, now: Timestamp) -> AvailabilityReport {
        let end_of = |period: &Period, during: AvailabilityState| {
            let lasts = state == during && period.end >= now;
            (!lasts).then_some(period.end)
        };
        let outage = |period: &Period| {
            let main = period.causes.iter().max_by_key(|contribution| contribution.millis)?;
            Some(Outage {
                start: period.start,
                end: end_of(period, AvailabilityState::Down),
                seconds: period.seconds(),
                cause: main.cause,
                cluster: main.cluster.clone(),
                message: describe(main.cause, &main.cluster),
            })
        };
        let unobserved = |period: &Period| UnobservedPeriod {
            start: period.start,
            end: end_of(period, AvailabilityState::Unobserved),
            seconds: period.seconds(),
        };

        let months = self.months.iter().rev();
        AvailabilityReport {
            time: now,
            state,
            months: months.map(|(month, totals)| monthly(month, *totals)).collect(),
            outages: self.outages.iter().rev().filter_map(outage).collect(),
            unobserved: self.unobserved.iter().rev().map(unobserved).collect(),
            listed_since: Some(self.listed_since),
        }
    }
}

/// Extends the last of `periods` if it ends at `start`. Otherwise adds one, and returns true.
fn extend_or_push(periods: &mut Vec<Period>, start: Timestamp, end: Timestamp) -> bool {
    if let Some(last) = periods.last_mut().filter(|last| last.end == start) {
        last.end = end;
        return false;
    }
    periods.push(Period {
        start,
        end,
        causes: Vec::new(),
    });
    true
}

/// Returns the name and the end of the month of `time` in UTC, or `None` for a time that no calendar has.
fn month_of(time: Timestamp) -> Option<(String, Timestamp)> {
    let instant = jiff::Timestamp::from_millisecond(time.as_millis()).ok()?;
    let date = jiff::tz::Offset::UTC.to_datetime(instant).date();
    let next = date.last_of_month().tomorrow().ok()?;
    let end = jiff::tz::Offset::UTC.to_timestamp(next.at(0, 0, 0, 0)).ok()?;

    let name = format!("{:04}-{:02}", date.year(), date.month());
    Some((name, Timestamp::from_millis(end.as_millisecond())))
}

fn millis_between(start: Timestamp, end: Timestamp) -> u64 {
    end.as_millis().abs_diff(start.as_millis())
}

fn seconds(millis: u64) -> f64 {
    millis as f64 / 1000.0
}

fn monthly(month: &str, totals: Totals) -> MonthlyAvailability {
    // Rounding down keeps a month with an outage from showing 100 %.
    let thousandths = totals.up.saturating_mul(100_000).checked_div(totals.up + totals.down);
    MonthlyAvailability {
        month: month.to_owned(),
        percent: thousandths.map(|thousandths| thousandths as f64 / 1000.0),
        outages: totals.outages,
        up_seconds: seconds(totals.up),
        down_seconds: seconds(totals.down),
        asleep_seconds: seconds(totals.asleep),
        unobserved_seconds: seconds(totals.unobserved),
    }
}

fn describe(cause: OutageCause, cluster: &str) -> String {
    match cause {
        OutageCause::NotReady if cluster.is_empty() => "it had no host".to_owned(),
        OutageCause::NotReady => format!("its API server on host {cluster} was not ready"),
        OutageCause::HostLost => format!("its host {cluster} was unreachable"),
        OutageCause::StoreUnavailable => "the servers that store its objects had no quorum".to_owned(),
        OutageCause::NoManagementQuorum => "the servers could not verify credentials without a quorum".to_owned(),
        OutageCause::Move => format!("it was restarted to move it to host {cluster}"),
        OutageCause::Restore => "its data was being restored, or waited for a restore".to_owned(),
        OutageCause::SlowWake => format!("it was slow to wake on host {cluster}"),
    }
}
