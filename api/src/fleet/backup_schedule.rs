//! `hanse.dev/v1` BackupSchedule: when the installation and its regional store groups are backed up, and the default
//! schedule of snapshots.

use crate::meta::Object;
use crate::services::history::{DEFAULT_HISTORY_HOURS, MAX_HISTORY_HOURS};
use crate::services::retention::{MIN_COPIES_FOR_PERIOD, Retention, Schedule, ScheduleError};
use crate::status::Cause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The schedule of backups and default snapshots. Without this object, none are taken or deleted.
pub type BackupSchedule = Object<BackupScheduleSpec, ()>;

/// Name of the only backup schedule.
pub const BACKUP_SCHEDULE_NAME: &str = "default";
/// Maximum of `retentionDays`.
const MAX_RETENTION_DAYS: u32 = 3650;
/// Maximum of `maxBackups`.
const MAX_BACKUPS: u32 = 1000;
/// The values of `snapshotHours`. Each interval must fit into a day.
const SNAPSHOT_HOURS: [u32; 9] = [0, 1, 2, 3, 4, 6, 8, 12, 24];
/// Number of default snapshots of a tenant cluster above which they are thinned out.
const MAX_DEFAULT_SNAPSHOTS: u32 = 30;

/// When backups are taken, and which are kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupScheduleSpec {
    /// Cron expression with five fields. The default is `0 3 * * *`.
    pub schedule: String,
    /// IANA time zone of the schedule. The default is UTC.
    pub timezone: String,
    /// Number of days that the backups cover, from 1 to 3650. The default is 14.
    pub retention_days: u32,
    /// Number of backups above which they are thinned out, from 3 to 1000. That never shortens the period. The default
    /// is 100.
    pub max_backups: u32,
    /// Hours between the snapshots of a tenant cluster that has no schedule of its own: 1, 2, 3, 4, 6, 8, 12 or 24, or
    /// 0 for none. The default is 24.
    pub snapshot_hours: u32,
    /// Number of days that those snapshots cover, from 1 to 3650. The default is 7.
    pub snapshot_days: u32,
    /// Number of hours within which a tenant cluster can be restored to any time, unless it has its own setting: up to
    /// 168, or 0 for none. The default is 24.
    pub history_hours: u32,
}

impl Default for BackupScheduleSpec {
    fn default() -> Self {
        Self {
            schedule: "0 3 * * *".into(),
            timezone: "UTC".into(),
            retention_days: 14,
            max_backups: 100,
            snapshot_hours: 24,
            snapshot_days: 7,
            history_hours: DEFAULT_HISTORY_HOURS,
        }
    }
}

impl BackupScheduleSpec {
    /// Parses the schedule.
    ///
    /// # Errors
    ///
    /// Returns an error if the expression or the time zone is invalid.
    pub fn parse_schedule(&self) -> Result<Schedule, ScheduleError> {
        Schedule::parse(&self.schedule, Some(&self.timezone))
    }

    /// Returns the retention.
    pub const fn retention(&self) -> Retention {
        Retention {
            period_days: self.retention_days,
            max_count: self.max_backups,
        }
    }

    /// Returns the default schedule and retention of the snapshots of the tenant cluster with this UID, or `None` if
    /// they are switched off. The times depend on the UID, which spreads the tenant clusters over the interval.
    pub fn default_snapshots(&self, tenant_uid: &str) -> Option<(Schedule, Retention)> {
        let mix = |hash: u32, byte: u8| hash.wrapping_mul(31).wrapping_add(byte.into());
        let hash = tenant_uid.bytes().fold(0, mix);
        let first_hour = (hash / 60).checked_rem(self.snapshot_hours)?;

        let hours = (first_hour..24).step_by(self.snapshot_hours as usize);
        let hours = Vec::from_iter(hours.map(|hour| hour.to_string())).join(",");
        let schedule = Schedule::parse(&format!("{} {hours} * * *", hash % 60), None).ok()?;

        let retention = Retention {
            period_days: self.snapshot_days,
            max_count: MAX_DEFAULT_SNAPSHOTS,
        };
        Some((schedule, retention))
    }
}

/// Validates a backup schedule and returns all errors.
pub fn validate(object: &BackupSchedule) -> Vec<Cause> {
    let mut errors = Vec::new();
    let mut reject = |field: &str, rule: String| errors.push(Cause::invalid(field, format!("Invalid value: {rule}")));

    if object.name() != BACKUP_SCHEDULE_NAME {
        let rule = format!("must be {BACKUP_SCHEDULE_NAME:?}, because there is one backup schedule");
        reject("metadata.name", rule);
    }

    let spec = &object.spec;
    match spec.parse_schedule() {
        Ok(_) => {}
        Err(ScheduleError::Expression(reason)) => reject("spec.schedule", reason),
        Err(ScheduleError::Zone(reason)) => reject("spec.timezone", reason),
    }
    for (field, days) in [
        ("spec.retentionDays", spec.retention_days),
        ("spec.snapshotDays", spec.snapshot_days),
    ] {
        if !(1..=MAX_RETENTION_DAYS).contains(&days) {
            reject(field, format!("must be from 1 to {MAX_RETENTION_DAYS}"));
        }
    }
    if !SNAPSHOT_HOURS.contains(&spec.snapshot_hours) {
        reject("spec.snapshotHours", format!("must be one of {SNAPSHOT_HOURS:?}"));
    }
    if spec.history_hours > MAX_HISTORY_HOURS {
        reject("spec.historyHours", format!("must be from 0 to {MAX_HISTORY_HOURS}"));
    }
    if !(MIN_COPIES_FOR_PERIOD..=MAX_BACKUPS).contains(&spec.max_backups) {
        let rule = format!("must be from {MIN_COPIES_FOR_PERIOD} to {MAX_BACKUPS}");
        reject("spec.maxBackups", rule);
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_snapshots_have_their_interval_and_a_time_for_each_tenant() {
        for (snapshot_hours, uid, expected) in [
            (24, "a", Some("37 1 * * * (UTC)")),
            (24, "ab", Some("45 3 * * * (UTC)")),
            (8, "a", Some("37 1,9,17 * * * (UTC)")),
            (0, "a", None),
        ] {
            let spec = BackupScheduleSpec {
                snapshot_hours,
                ..BackupScheduleSpec::default()
            };
            let schedule = spec.default_snapshots(uid).map(|(schedule, _)| schedule.to_string());
            assert_eq!(schedule.as_deref(), expected);
        }
    }
}
