//! The status of scheduled installation backups, and the rules that change it. No I/O.
//!
//! The status is a copy of what the storage has. A server reads the storage again before it takes a backup.

use super::storage::BUILT_IN;
use super::store_group::StoreGroup;
use crate::meta::Object;
use crate::quantity::format_bytes;
use crate::services::retention::{MAX_CLOCK_SKEW, Schedule};
use crate::{Condition, Conditions, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// Type of the condition that is true if the latest attempt succeeded.
const BACKED_UP: &str = "BackedUp";
/// Reason of that condition if the newest backup lacks a tenant cluster.
pub const INCOMPLETE: &str = "Incomplete";
/// Reason of that condition if a backup was stored, but expired ones could not be deleted.
pub const RETENTION_FAILED: &str = "RetentionFailed";
/// Interval at which the newest complete backup is read to its end.
pub const VERIFY_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Maximum number of backups in the status.
const MAX_LISTED_BACKUPS: usize = 1000;

/// The stored state of one series of backups.
pub type BackupState = Object<LatestTenants, BackupStatus>;

/// Returns the name of the [`BackupState`] of the regional store group `group`.
pub fn state_name(group: &StoreGroup) -> String {
    format!("group-{}", group.status.id)
}

/// The tenants in the newest complete backup of a series. The series from which they have moved cannot read its
/// storage, and need to know when their own copy has a replacement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LatestTenants {
    /// Their IDs.
    pub ids: Vec<String>,
}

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
    /// The first few tenant clusters whose data it lacks, as `project/name`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// True if it omits the tenant clusters that are bound to regions, so that it can have a copy in another region.
    /// It accompanies the backup that follows it, and does not count for the schedule.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unbound_only: bool,
}

impl Backup {
    /// Returns true if it is readable and lacks nothing.
    pub fn is_complete(&self) -> bool {
        self.defect().is_none()
    }

    /// Returns the reason why it is not complete.
    pub fn defect(&self) -> Option<String> {
        if self.missing.is_empty() {
            return self.problem.clone();
        }

        let cause = if self.unbound_only {
            "are bound to regions"
        } else {
            "were waiting for a restore"
        };
        let names = self.missing.join(", ");
        Some(format!("it lacks tenant clusters that {cause}, such as {names}"))
    }

    /// Returns true if it is the readable result of a scheduled run, even an incomplete one.
    const fn ends_run(&self) -> bool {
        self.problem.is_none() && !self.unbound_only
    }
}

/// Where a backup is kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupLocation {
    /// URL of the external storage that has it. Empty for the built-in storage.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub url: String,
    /// In the built-in storage, the responding servers that have it, each with its region.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub servers: BTreeMap<String, String>,
}

impl BackupLocation {
    /// Returns true if the backup is in an external storage.
    pub const fn is_external(&self) -> bool {
        !self.url.is_empty()
    }

    /// Returns true if the backup survives the loss of any one server.
    pub fn is_redundant(&self) -> bool {
        self.is_external() || self.servers.len() > 1
    }
}

impl fmt::Display for BackupLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.servers.keys().map(String::as_str));
        match names.as_slice() {
            _ if self.is_external() => write!(f, "in {}", self.url),
            [] => f.write_str("spread over several servers"),
            [name] => write!(f, "only on server {name}"),
            _ => write!(f, "on the servers {}", names.join(", ")),
        }
    }
}

/// Where and when backups are taken, and which of them can be read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupSettings {
    /// The directory or bucket, or [`BUILT_IN`].
    pub url: String,
    /// The cron expression.
    pub schedule: String,
    /// Its time zone.
    pub timezone: String,
    /// Number of days that the backups cover.
    pub retention_days: u32,
    /// ID of the oldest encryption key in the keyring. Its deletion can make stored backups unreadable.
    pub oldest_key: String,
}

/// The outcome of scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupStatus {
    /// The settings of the latest attempt.
    pub settings: BackupSettings,
    /// Time at which the next backup is due. It stays in the past until that backup succeeds.
    pub next_time: Timestamp,
    /// The newest complete backup.
    pub latest: Option<Backup>,
    /// Where that backup is kept. `None` if that is unknown.
    pub location: Option<BackupLocation>,
    /// Where the newest file with only the tenant clusters without a residency is kept, if it accompanies that backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unbound_location: Option<BackupLocation>,
    /// Time at which that backup was last read to its end.
    pub verified_at: Option<Timestamp>,
    /// The backups that the storage had at the latest attempt, oldest first.
    pub backups: Vec<Backup>,
    /// Size that the readable ones may have together in the built-in storage. Above it, they are thinned out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share_bytes: Option<u64>,
    /// The condition `BackedUp`.
    pub conditions: Vec<Condition>,
}

/// The failure of an attempt.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Reason of the condition.
    pub reason: &'static str,
    /// What failed.
    pub message: String,
}

impl BackupStatus {
    /// Returns the status of a series without backups, whose first one is due at `next_time`.
    pub fn due_at(next_time: Timestamp) -> Self {
        Self {
            next_time,
            ..Self::default()
        }
    }

    /// Returns the condition, if the latest attempt failed or its backup is incomplete.
    pub fn failure(&self) -> Option<&Condition> {
        self.conditions.iter().find(|condition| !condition.is_true())
    }

    /// Returns the newest readable backup that counts for the schedule, even if it is incomplete.
    pub fn newest(&self) -> Option<&Backup> {
        self.backups.iter().rfind(|backup| backup.ends_run())
    }

    /// Returns the [`Backup::unbound_only`] file that was taken in the same run as the newest complete backup.
    pub fn latest_unbound(&self) -> Option<&Backup> {
        let mut earlier = self.backups.iter().rev().skip_while(|backup| !backup.is_complete());
        let previous = earlier.nth(1)?;
        (previous.unbound_only && previous.problem.is_none()).then_some(previous)
    }

    /// Returns true if the run that is due at `now` has stored its [`Backup::unbound_only`] file, and then failed.
    pub fn has_begun_run(&self, schedule: &Schedule, now: Timestamp) -> bool {
        let last = self.backups.iter().rfind(|backup| backup.problem.is_none());
        let first_file = last.filter(|backup| backup.unbound_only);
        first_file.is_some_and(|backup| schedule.due(backup.time, now).is_none())
    }

    /// Returns true if a scheduled time has passed since the newest backup, or if that lies in the future.
    pub fn is_due(&self, now: Timestamp) -> bool {
        let is_in_future = |backup: &Backup| backup.time.since(now) > MAX_CLOCK_SKEW;
        self.next_time <= now || self.newest().is_some_and(is_in_future)
    }

    /// Returns true if the newest complete backup should be read to its end again.
    pub fn needs_verification(&self, now: Timestamp) -> bool {
        let is_recent = |time: Timestamp| now.since(time) < VERIFY_INTERVAL;
        self.latest.is_some() && !self.verified_at.is_some_and(is_recent)
    }

    /// Returns true if an external storage has been set since the newest complete backup was taken.
    pub fn awaits_external_copy(&self) -> bool {
        let is_built_in = self.location.as_ref().is_some_and(|location| !location.is_external());
        is_built_in && self.settings.url != BUILT_IN
    }

    /// Returns true if the readable backups, and one more like the largest, have at most `share_bytes`.
    ///
    /// Unlike a record of the latest deletion, this stays false for as long as space decides how many are kept.
    pub fn can_grow_within(&self, share_bytes: u64) -> bool {
        let largest = self.readable_sizes().max().unwrap_or(0);
        self.readable_sizes().sum::<u64>() + largest <= share_bytes
    }

    /// Describes the lack of space, if the backups have used up their share of the built-in storage.
    pub fn shortage(&self) -> Option<String> {
        let share_bytes = self.share_bytes.filter(|bytes| !self.can_grow_within(*bytes))?;
        let share = format_bytes(share_bytes);
        let count = self.readable_sizes().count();

        if self.readable_sizes().sum::<u64>() > share_bytes {
            return Some(format!(
                "the {count} backup(s) that must be kept exceed their share of {share} in the built-in storage, so the \
                 next one may not fit"
            ));
        }
        Some(format!(
            "the {count} backup(s) fill their share of {share} in the built-in storage, so older ones are thinned out"
        ))
    }

    fn readable_sizes(&self) -> impl Iterator<Item = u64> {
        let readable = self.backups.iter().filter(|backup| backup.problem.is_none());
        readable.map(|backup| backup.size_bytes)
    }

    /// Records the settings of an attempt. The backups in another storage no longer count.
    pub fn configure(&mut self, settings: BackupSettings, now: Timestamp) {
        if self.settings.url != settings.url {
            *self = Self::due_at(now);
        }
        self.settings = settings;
    }

    /// Records the `backups` that the storage has, oldest first, and derives the next time from them.
    pub fn observe(&mut self, mut backups: Vec<Backup>, schedule: &Schedule, now: Timestamp) {
        let latest = backups.iter().rfind(|backup| backup.is_complete()).cloned();
        if self.latest != latest {
            self.latest = latest;
            self.location = None;
            self.unbound_location = None;
            self.verified_at = None;
        }

        let newest = backups.iter().rfind(|backup| backup.ends_run());
        let scheduled = newest.and_then(|newest| schedule.next_after(newest.time));
        self.next_time = scheduled.unwrap_or(self.next_time.min(now));

        // Unreadable files are never deleted, so they must not displace the others.
        if backups.len() > MAX_LISTED_BACKUPS {
            backups.retain(|backup| backup.problem.is_none());
        }
        self.backups = backups.split_off(backups.len().saturating_sub(MAX_LISTED_BACKUPS));
    }

    /// Records that an administrator has deleted the backup `name`, and makes the leader read the storage again.
    pub fn forget(&mut self, name: &str) {
        self.backups.retain(|backup| backup.name != name);
        self.verified_at = None;
        self.unbound_location = None;
        if self.latest.as_ref().is_some_and(|latest| latest.name == name) {
            self.latest = self.backups.iter().rfind(|backup| backup.is_complete()).cloned();
            self.location = None;
        }
    }

    /// Sets the condition from the `outcome` of an attempt that ended at `now`. A failed one stays due.
    pub fn conclude(&mut self, outcome: Result<(), Failure>, now: Timestamp) {
        if outcome
            .as_ref()
            .is_err_and(|failure| failure.reason != RETENTION_FAILED)
        {
            self.next_time = self.next_time.min(now);
        }

        let condition = match (outcome, self.newest().and_then(Backup::defect)) {
            (Err(Failure { reason, message }), _) => Condition::no(BACKED_UP, reason, message),
            (Ok(()), Some(defect)) => {
                let message = format!("the latest backup is incomplete, and replaces no other: {defect}");
                Condition::no(BACKED_UP, INCOMPLETE, message)
            }
            (Ok(()), None) => Condition::yes(BACKED_UP, "Completed", ""),
        };
        self.conditions.set(condition, 0, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minute(number: i64) -> Timestamp {
        Timestamp::from_millis((30_000_000 + number) * 60_000)
    }

    fn backup(number: i64) -> Backup {
        Backup {
            name: number.to_string(),
            time: minute(number),
            size_bytes: 1,
            problem: None,
            missing: Vec::new(),
            unbound_only: false,
        }
    }

    /// Returns the status that a server without one derives from the storage.
    fn observed(backups: Vec<Backup>, now: Timestamp) -> BackupStatus {
        let mut status = BackupStatus::due_at(now);
        status.observe(backups, &Schedule::parse("0 * * * *", None).unwrap(), now);
        status.conclude(Ok(()), now);
        status
    }

    #[test]
    fn stored_backups_decide_whether_one_is_due() {
        assert!(observed(Vec::new(), minute(1)).is_due(minute(1)));

        for (now, expected) in [(-60, true), (0, false), (59, false), (60, true), (500, true)] {
            let status = observed(vec![backup(1)], minute(now));
            assert_eq!(status.is_due(minute(now)), expected, "minute {now}");
            assert_eq!(status.next_time, minute(60));
            assert!(status.failure().is_none());
        }
    }

    #[test]
    fn verification_counts_for_one_backup_and_a_limited_time() {
        assert!(!observed(Vec::new(), minute(1)).needs_verification(minute(1)));

        let mut status = observed(vec![backup(1)], minute(1));
        status.verified_at = Some(minute(1));
        assert!(!status.needs_verification(minute(360)));
        assert!(status.needs_verification(minute(361)));

        let hourly = Schedule::parse("0 * * * *", None).unwrap();
        status.observe(vec![backup(1), backup(2)], &hourly, minute(2));
        assert!(status.needs_verification(minute(2)));
    }

    #[test]
    fn shortage_begins_before_the_share_is_exceeded() {
        let mut status = observed(vec![backup(1), backup(2), backup(3)], minute(3));
        for (share_bytes, expected) in [
            (None, None),
            (Some(4), None),
            (Some(3), Some("thinned out")),
            (Some(2), Some("may not fit")),
        ] {
            status.share_bytes = share_bytes;
            match (status.shortage(), expected) {
                (None, None) => {}
                (Some(shortage), Some(ending)) => assert!(shortage.ends_with(ending), "{shortage}"),
                (shortage, _) => panic!("{share_bytes:?}: {shortage:?}"),
            }
        }
    }

    #[test]
    fn attempt_is_repeated_unless_its_backup_was_stored() {
        for (reason, expected) in [("AccessDenied", true), (RETENTION_FAILED, false)] {
            let mut status = observed(vec![backup(1)], minute(2));
            let message = String::new();
            status.conclude(Err(Failure { reason, message }), minute(2));
            assert_eq!(status.is_due(minute(3)), expected, "{reason}");
        }
    }

    #[test]
    fn file_of_the_unbound_tenants_neither_ends_a_run_nor_is_taken_twice() {
        let hourly = Schedule::parse("0 * * * *", None).unwrap();
        let unbound = Backup {
            missing: vec!["default/bank".into()],
            unbound_only: true,
            ..backup(61)
        };

        let begun = observed(vec![backup(1), unbound.clone()], minute(62));
        assert!(begun.is_due(minute(62)));
        assert_eq!(begun.newest(), Some(&backup(1)));
        assert!(begun.has_begun_run(&hourly, minute(119)));
        assert!(!begun.has_begun_run(&hourly, minute(121)));

        let ended = observed(vec![backup(1), unbound, backup(62)], minute(63));
        assert!(!ended.is_due(minute(63)));
        assert!(ended.failure().is_none());
        assert!(!ended.has_begun_run(&hourly, minute(63)));
        assert_eq!(ended.latest_unbound().map(|backup| backup.time), Some(minute(61)));
        assert_eq!(begun.latest_unbound(), None);
    }

    #[test]
    fn incomplete_or_unreadable_backup_is_not_the_latest() {
        let unreadable = Backup {
            problem: Some("damaged".into()),
            ..backup(61)
        };
        let status = observed(vec![backup(1), unreadable], minute(62));
        assert_eq!(status.latest, Some(backup(1)));
        assert!(status.is_due(minute(62)));

        let incomplete = Backup {
            missing: vec!["default/bank".into()],
            ..backup(61)
        };
        let status = observed(vec![backup(1), incomplete], minute(62));
        assert_eq!(status.latest, Some(backup(1)));
        assert_eq!(status.failure().unwrap().reason, INCOMPLETE);
        assert!(!status.is_due(minute(62)));
    }
}
