//! The log of the periods that affected many tenant clusters at once.
//!
//! Every server keeps such a log of its own observations in memory. One of them extends the registry's stored log with
//! its own, which also records the periods in which nothing could be written.

use crate::meta::Object;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// Interval at which the stored log is extended.
pub const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Number of incidents that a log keeps.
pub const MAX_INCIDENTS: usize = 64;

/// The incidents that one registry has observed.
pub type IncidentLog = Object<IncidentLogSpec, ()>;

/// What was wrong during an incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Trouble {
    /// The observer was not running.
    Unobserved,
    /// Raft groups had no quorum.
    NoQuorum {
        /// IDs of the store groups without one.
        groups: BTreeSet<u32>,
        /// True if the management group had none for so long that all credentials were rejected.
        management: bool,
    },
}

/// A period with one kind of trouble.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Incident {
    #[serde(with = "super::millis")]
    pub(super) start: Timestamp,
    #[serde(with = "super::millis")]
    pub(super) end: Timestamp,
    pub(super) trouble: Trouble,
}

/// All incidents in a period. The log says nothing about any other time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IncidentLogSpec {
    #[serde(with = "super::millis")]
    pub(super) start: Timestamp,
    #[serde(with = "super::millis")]
    pub(super) end: Timestamp,
    /// Oldest first, without overlaps.
    pub(super) incidents: Vec<Incident>,
}

impl IncidentLogSpec {
    /// Creates the log of an observer that starts at `now`.
    pub const fn new(now: Timestamp) -> Self {
        Self {
            start: now,
            end: now,
            incidents: Vec::new(),
        }
    }

    /// Returns the time of the last observation.
    pub const fn end(&self) -> Timestamp {
        self.end
    }

    /// Returns true if it continues `earlier` without a gap.
    pub fn follows(&self, earlier: &Self) -> bool {
        self.start <= earlier.end
    }

    /// Returns the trouble at the time of the last observation.
    pub fn ongoing(&self) -> Option<&Trouble> {
        let last = self.incidents.last()?;
        (last.end == self.end).then_some(&last.trouble)
    }

    /// Returns the number of incidents that ended after `time`.
    pub fn count_after(&self, time: Timestamp) -> usize {
        self.incidents.iter().filter(|incident| incident.end > time).count()
    }

    /// Records what has been wrong since the last observation.
    pub fn observe(&mut self, trouble: Option<Trouble>, now: Timestamp) {
        self.rewind(now);

        if let Some(trouble) = trouble {
            self.push(self.end, now, trouble);
        }
        self.end = now;
        self.trim();
    }

    /// Records that `group` has had no quorum from `onset` to the end of the log, beside what else was wrong. Time that
    /// is unobserved stays so.
    pub fn backdate(&mut self, group: u32, onset: Timestamp) {
        let with_group = |trouble: Option<&Trouble>| {
            let mut trouble = trouble.cloned().unwrap_or(Trouble::NoQuorum {
                groups: BTreeSet::new(),
                management: false,
            });
            if let Trouble::NoQuorum { groups, .. } = &mut trouble {
                groups.insert(group);
            }
            trouble
        };

        let known = self.clone();
        self.rewind(onset.max(self.start));

        for incident in &known.incidents {
            let start = incident.start.max(self.end);
            let end = incident.end.max(self.end);
            self.push(self.end, start, with_group(None));
            self.push(start, end, with_group(Some(&incident.trouble)));
            self.end = end;
        }
        self.observe(Some(with_group(None)), known.end);
    }

    /// Appends the part of `own` that is later than this log. The time that neither covers becomes unobserved.
    ///
    /// What `own` says about earlier times is ignored, because its server may have been the one that was cut off.
    pub fn extend(&mut self, own: &Self) {
        self.rewind(own.end);

        let known_until = self.end;
        self.push(known_until, own.start, Trouble::Unobserved);
        for incident in &own.incidents {
            self.push(incident.start.max(known_until), incident.end, incident.trouble.clone());
        }
        self.end = own.end;
        self.trim();
    }

    /// Forgets what is later than `now`. Otherwise a clock that was once ahead would stop the log.
    pub fn rewind(&mut self, now: Timestamp) {
        self.start = self.start.min(now);
        self.end = self.end.min(now);
        self.incidents.retain(|incident| incident.start < now);
        if let Some(last) = self.incidents.last_mut() {
            last.end = last.end.min(now);
        }
    }

    fn push(&mut self, start: Timestamp, end: Timestamp, trouble: Trouble) {
        if start >= end {
            return;
        }
        match self.incidents.last_mut() {
            Some(last) if last.end == start && last.trouble == trouble => last.end = end,
            Some(_) | None => self.incidents.push(Incident { start, end, trouble }),
        }
    }

    fn trim(&mut self) {
        while self.incidents.len() > MAX_INCIDENTS {
            self.start = self.incidents.remove(0).end;
        }
    }
}
