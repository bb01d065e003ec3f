//! The pods that a tenant cluster may have had at each time, by the writes of its control planes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

/// A write. It takes effect between its two times. Without an acknowledgement, it may do so later or never.
#[derive(Clone, Copy, Debug)]
struct Change {
    sent_at: Duration,
    acknowledged_at: Option<Duration>,
}

impl Change {
    const fn new(sent_at: Duration) -> Self {
        Self {
            sent_at,
            acknowledged_at: None,
        }
    }

    fn is_possible_by(self, time: Duration) -> bool {
        self.sent_at <= time
    }

    fn is_certain_by(self, time: Duration) -> bool {
        self.acknowledged_at.is_some_and(|acknowledged| acknowledged < time)
    }
}

/// The writes of one pod. No name is used twice.
#[derive(Clone, Copy, Debug)]
struct Life {
    creation: Change,
    deletion: Option<Change>,
}

impl Life {
    fn may_exist_at(self, time: Duration) -> bool {
        self.creation.is_possible_by(time) && self.deletion.is_none_or(|deletion| !deletion.is_certain_by(time))
    }

    fn may_be_missing_at(self, time: Duration) -> bool {
        !self.creation.is_certain_by(time) || self.deletion.is_some_and(|deletion| deletion.is_possible_by(time))
    }

    fn changed_at(self) -> Duration {
        self.deletion.unwrap_or(self.creation).sent_at
    }
}

/// All writes of the pods of one tenant cluster.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    pods: BTreeMap<String, Life>,
}

impl Timeline {
    /// Records that the creation of the pod `name` is sent.
    pub(super) fn begin_creation(&mut self, name: &str, now: Duration) {
        self.pods.entry(name.to_owned()).or_insert(Life {
            creation: Change::new(now),
            deletion: None,
        });
    }

    /// Records that its deletion is sent.
    pub(super) fn begin_deletion(&mut self, name: &str, now: Duration) {
        if let Some(life) = self.pods.get_mut(name) {
            life.deletion.get_or_insert(Change::new(now));
        }
    }

    /// Records that its latest write was acknowledged.
    pub(super) fn acknowledge(&mut self, name: &str, now: Duration) {
        if let Some(life) = self.pods.get_mut(name) {
            let latest = life.deletion.as_mut().unwrap_or(&mut life.creation);
            latest.acknowledged_at = Some(now);
        }
    }

    /// Returns true if the pods may have been exactly those `found` at one of the `times`. It ignores the pods that
    /// were written since `requested_at`, because those writes may have followed the restore.
    pub(super) fn explains(
        &self,
        found: &BTreeSet<String>,
        times: &RangeInclusive<Duration>,
        requested_at: Duration,
    ) -> bool {
        let is_consistent = |time: Duration| {
            let mut compared = self.pods.iter().filter(|(_, life)| life.changed_at() < requested_at);
            compared.all(|(name, life)| {
                if found.contains(name) {
                    life.may_exist_at(time)
                } else {
                    life.may_be_missing_at(time)
                }
            })
        };

        // A state becomes possible only when a write is sent.
        let lives = self.pods.values();
        let sent = lives.flat_map(|life| [life.creation.sent_at, life.changed_at()]);
        let candidates = sent.chain([*times.start()]);
        candidates.filter(|time| times.contains(time)).any(is_consistent)
    }
}
