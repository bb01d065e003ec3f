//! The status of scheduled installation backups, and the rules that change it. No I/O.

use crate::services::retention::Schedule;
use crate::{Condition, Conditions, Timestamp};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Type of the condition that is true if the latest attempt succeeded.
const BACKED_UP: &str = "BackedUp";
/// Maximum number of backups in the status.
const MAX_LISTED_BACKUPS: usize = 1000;
/// Time by which a backup may lie in the future before its timestamp is considered wrong.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(600);

/// A stored backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// Unique name.
    pub name: String,
    /// Time at which the backup was taken.
    pub time: Timestamp,
    /// Size of the encrypted file, or 0 if there is a problem.
    pub size_bytes: u64,
    /// Reason why the backup cannot be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Where and when backups are taken.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSettings {
    /// The directory or bucket.
    pub url: String,
    /// The cron expression.
    pub schedule: String,
    /// Its time zone.
    pub timezone: String,
}

/// The outcome of scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupStatus {
    /// The settings of the latest attempt.
    pub settings: BackupSettings,
    /// Time at which the next backup is due. It stays in the past until that backup succeeds.
    pub next_time: Timestamp,
    /// The backup that succeeded last.
    pub latest: Option<Backup>,
    /// The backups that the storage had at that time, oldest first.
    pub backups: Vec<Backup>,
    /// The condition `BackedUp`.
    pub conditions: Vec<Condition>,
}

/// An error of the storage.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Reason of the condition.
    pub reason: &'static str,
    /// What failed.
    pub message: String,
}

/// The result of an attempt.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// No backup was stored.
    Failed(Failure),
    /// The backup was stored. The second field is the result of deleting the expired ones.
    Stored(Backup, Result<Vec<Backup>, Failure>),
}

impl BackupStatus {
    /// Returns the condition, if the latest attempt failed.
    pub fn failure(&self) -> Option<&Condition> {
        self.conditions.iter().find(|condition| !condition.is_true())
    }

    /// Returns true if a backup is due. New settings are tried at once, so that a mistake shows early.
    pub fn is_due(&self, settings: &BackupSettings, now: Timestamp) -> bool {
        let clock_was_wrong = self
            .latest
            .as_ref()
            .is_some_and(|latest| latest.time.since(now) > MAX_CLOCK_SKEW);
        self.settings != *settings || self.next_time <= now || clock_was_wrong
    }

    /// Records the outcome of an attempt that ended at `now`.
    pub fn record(&mut self, settings: &BackupSettings, schedule: &Schedule, outcome: Outcome, now: Timestamp) {
        if self.settings.url != settings.url {
            *self = Self {
                next_time: now,
                ..Self::default()
            };
        }
        self.settings = settings.clone();
        let (status, reason, message) = match outcome {
            Outcome::Failed(Failure { reason, message }) => {
                self.next_time = self.next_time.min(now);
                (false, reason, format!("the latest backup failed: {message}"))
            }
            Outcome::Stored(backup, remaining) => {
                // Times that passed during the backup are skipped. A valid schedule always has a next time.
                self.next_time = schedule.next_after(now).unwrap_or(now);
                self.latest = Some(backup.clone());
                match remaining {
                    Ok(remaining) => {
                        self.backups = remaining;
                        (true, "Completed", String::new())
                    }
                    Err(Failure { message: error, .. }) => {
                        self.backups.push(backup);
                        let message = format!("the latest backup succeeded, but old ones cannot be deleted: {error}");
                        (false, "RetentionFailed", message)
                    }
                }
            }
        };
        self.backups
            .drain(..self.backups.len().saturating_sub(MAX_LISTED_BACKUPS));
        self.conditions
            .set(Condition::new(BACKED_UP, status, reason, message), 0, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_stays_due_until_it_is_stored() {
        let minute = |number: i64| Timestamp::from_millis((30_000_000 + number) * 60_000);
        let hourly = Schedule::parse("0 * * * *", None).unwrap();
        let settings = BackupSettings {
            url: "/a".into(),
            ..BackupSettings::default()
        };
        let backup = |time| Backup {
            name: "b".into(),
            time,
            size_bytes: 1,
            problem: None,
        };
        let full = Failure {
            reason: "StorageFull",
            message: String::new(),
        };
        let mut status = BackupStatus::default();
        assert!(status.is_due(&settings, minute(1)));

        status.record(
            &settings,
            &hourly,
            Outcome::Stored(backup(minute(1)), Ok(vec![backup(minute(1))])),
            minute(2),
        );
        assert_eq!(
            [-60, 0, 59, 60].map(|now| status.is_due(&settings, minute(now))),
            [true, false, false, true]
        );
        assert!(status.is_due(&BackupSettings::default(), minute(3)) && status.failure().is_none());

        status.record(&settings, &hourly, Outcome::Failed(full.clone()), minute(61));
        assert_eq!(status.failure().unwrap().reason, "StorageFull");
        assert_eq!((status.next_time, status.backups.len()), (minute(60), 1));

        status.record(
            &settings,
            &hourly,
            Outcome::Stored(backup(minute(500)), Err(full)),
            minute(501),
        );
        assert_eq!(status.failure().unwrap().reason, "RetentionFailed");
        assert_eq!((status.next_time, status.backups.len()), (minute(540), 2));
    }
}
