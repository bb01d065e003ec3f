//! `hanse.dev/v1` BackupSchedule: when the installation and its regional store groups are backed up.

use crate::meta::Object;
use crate::services::retention::{MIN_COPIES_FOR_PERIOD, Retention, Schedule, ScheduleError};
use crate::status::Cause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The schedule of backups. Without this object, none are taken or deleted.
pub type BackupSchedule = Object<BackupScheduleSpec, ()>;

/// Name of the only backup schedule.
pub const BACKUP_SCHEDULE_NAME: &str = "default";
/// Maximum of `retentionDays`.
const MAX_RETENTION_DAYS: u32 = 3650;
/// Maximum of `maxBackups`.
const MAX_BACKUPS: u32 = 1000;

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
}

impl Default for BackupScheduleSpec {
    fn default() -> Self {
        Self {
            schedule: "0 3 * * *".into(),
            timezone: "UTC".into(),
            retention_days: 14,
            max_backups: 100,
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
    if !(1..=MAX_RETENTION_DAYS).contains(&spec.retention_days) {
        reject("spec.retentionDays", format!("must be from 1 to {MAX_RETENTION_DAYS}"));
    }
    if !(MIN_COPIES_FOR_PERIOD..=MAX_BACKUPS).contains(&spec.max_backups) {
        let rule = format!("must be from {MIN_COPIES_FOR_PERIOD} to {MAX_BACKUPS}");
        reject("spec.maxBackups", rule);
    }
    errors
}
