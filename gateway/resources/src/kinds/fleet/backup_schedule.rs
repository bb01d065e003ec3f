//! The schedule of backups (docs/design/backups.md#storage-and-retention).

use crate::admission::TypedKind;
use crate::columns::{Column, cell, column};
use hanse_api::fleet::backup_schedule::{self, BACKUP_SCHEDULE_NAME, BackupSchedule};
use hanse_api::kinds::BACKUP_SCHEDULES;
use hanse_api::status::Cause;
use hanse_apiserver::kind::KindInfo;
use serde_json::json;

pub(crate) struct BackupSchedules;

impl TypedKind for BackupSchedules {
    type Object = BackupSchedule;

    const INFO: KindInfo = KindInfo {
        description: "When the installation and its regional store groups are backed up, and for how long the backups \
            are kept. It also has the default schedule of snapshots. Its name is `default`, and a new installation \
            starts with it. Without it, no backups or default snapshots are taken or deleted.",
        example: || {
            json!({
                "metadata": { "name": BACKUP_SCHEDULE_NAME },
                "spec": { "schedule": "0 3 * * *", "timezone": "Europe/Berlin", "retentionDays": 30 },
            })
        },
        ..KindInfo::of::<Self::Object>(&BACKUP_SCHEDULES)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Schedule", "Cron expression", |one| cell(&one.spec.schedule)),
        column("Time Zone", "Time zone of the schedule", |one| cell(&one.spec.timezone)),
        column("Days", "Days that the backups cover", |one| {
            cell(one.spec.retention_days)
        }),
    ];

    fn validate(_old: Option<&BackupSchedule>, new: &BackupSchedule) -> Vec<Cause> {
        backup_schedule::validate(new)
    }
}
