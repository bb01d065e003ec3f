//! The record of one tenant cluster's availability. The registry that runs the tenant cluster writes it.

use super::history::{History, Verdict};
use super::incidents::{IncidentLogSpec, Trouble};
use super::report::{AvailabilityReport, AvailabilityState, MonthlyAvailability, OutageCause};
use crate::fleet::delegation::CUT_OFF_AFTER;
use crate::meta::Object;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};

/// The availability of the tenant cluster with the same name.
pub type AvailabilityRecord = Object<AvailabilityRecordSpec, ()>;

/// What the control plane of a tenant cluster does, apart from incidents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Service {
    /// It serves.
    Up {
        /// Connected cluster that gets the requests.
        cluster: String,
    },
    /// It should serve, and does not.
    Down {
        /// Why it stopped.
        cause: OutageCause,
        /// Connected cluster that was lost, or that hosted it.
        cluster: String,
    },
    /// It sleeps, or was just woken.
    #[default]
    Asleep,
}

/// All that decides how time counts for a tenant cluster. Its record is written when this changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Situation {
    /// What its control plane does.
    pub service: Service,
    /// ID of the store group with its objects. Absent if they are in its connected cluster.
    pub group: Option<u32>,
    /// Name of the incident log of the registry that runs it.
    pub log: String,
}

impl Situation {
    /// Returns what a span of time with `trouble` counts as.
    fn verdict(&self, trouble: Option<&Trouble>) -> Verdict<'_> {
        let shared_cause = match trouble {
            Some(Trouble::Unobserved) => return Verdict::Unobserved,
            Some(Trouble::NoQuorum { groups, .. }) if self.group.is_some_and(|own| groups.contains(&own)) => {
                Some(OutageCause::StoreUnavailable)
            }
            Some(Trouble::NoQuorum { management: true, .. }) => Some(OutageCause::NoManagementQuorum),
            Some(Trouble::NoQuorum { .. }) | None => None,
        };

        match (&self.service, shared_cause) {
            (Service::Asleep, _) => Verdict::Asleep,
            (_, Some(cause)) => Verdict::Down { cause, cluster: "" },
            (Service::Down { cause, cluster }, None) => Verdict::Down {
                cause: *cause,
                cluster: cluster.as_str(),
            },
            (Service::Up { .. }, None) => Verdict::Up,
        }
    }
}

/// The history of a tenant cluster up to some time, and its situation since then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AvailabilityRecordSpec {
    /// UID of the tenant cluster.
    pub tenant: String,
    situation: Situation,
    #[serde(with = "super::millis")]
    since: Timestamp,
    history: History,
}

impl AvailabilityRecordSpec {
    /// Creates the record of a tenant cluster that is ready for the first time.
    pub fn new(tenant: String, situation: Situation, now: Timestamp) -> Self {
        Self {
            tenant,
            situation,
            since: now,
            history: History::new(now),
        }
    }

    /// Returns the current situation.
    pub const fn situation(&self) -> &Situation {
        &self.situation
    }

    /// Returns the end of the history.
    pub const fn since(&self) -> Timestamp {
        self.since
    }

    /// Records that the situation has been `next` since `at`. `log` is the one that the current situation names.
    pub fn change(&mut self, next: Situation, at: Timestamp, log: &IncidentLogSpec, now: Timestamp) {
        self.advance(log, at);
        self.situation = next;

        // A clock that was once ahead must not stop the record.
        self.since = self.since.min(now);
    }

    /// Extends the history until `time`, and returns the state then. `log` is the one that the situation names.
    ///
    /// A log is always a few seconds behind, so its last state is assumed to continue. Once it is overdue, all the time
    /// since its end is unobserved.
    pub fn advance(&mut self, log: &IncidentLogSpec, time: Timestamp) -> AvailabilityState {
        let unobserved = Trouble::Unobserved;
        let is_overdue = time.since(log.end.max(self.since)) >= CUT_OFF_AFTER;
        let latest = if is_overdue { Some(&unobserved) } else { log.ongoing() };

        self.count(log.start.min(time), Some(&unobserved));
        for incident in &log.incidents {
            self.count(incident.start.min(time), None);
            self.count(incident.end.min(time), Some(&incident.trouble));
        }
        self.count(log.end.min(time), None);
        self.count(time, latest);

        self.situation.verdict(latest).state()
    }

    /// Adds the time until `end` to the history, unless it has that already.
    fn count(&mut self, end: Timestamp, trouble: Option<&Trouble>) {
        if end > self.since {
            self.history.add(self.since, end, self.situation.verdict(trouble));
            self.since = end;
        }
    }

    /// Returns the totals of the month of `now`, as far as the history goes.
    pub fn month(&self, now: Timestamp) -> MonthlyAvailability {
        self.history.month(now)
    }

    /// Returns the report at `now`. `log` is the one that the situation names.
    pub fn into_report(mut self, log: &IncidentLogSpec, now: Timestamp) -> AvailabilityReport {
        let state = self.advance(log, now);
        self.history.report(state, now)
    }
}
