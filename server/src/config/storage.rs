//! The `[storage]` and `[backup]` sections of `server.toml`.

use hanse_api::services::retention::{Retention, Schedule, ScheduleError};
use hanse_api::services::storage::BucketUrl;
use hanse_runtime::config::ConfigErrors;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Storage for snapshots and scheduled backups, of the installation or of one region.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StorageSection {
    /// URL of a bucket, or the absolute path of a directory that all servers share.
    pub url: String,
    /// File with the bucket's credentials. Without it, the server uses its host's cloud identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_file: Option<PathBuf>,
    /// CA certificates of the bucket's endpoint, instead of the system's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
}

impl StorageSection {
    pub(super) fn validate(&self, section: &str, data_dir: &Path, errors: &mut ConfigErrors) {
        let url = format!("{section}.url");
        if self.url.starts_with('/') {
            errors.require(
                !Path::new(&self.url).starts_with(data_dir),
                url.as_str(),
                "must be outside data_dir",
            );
            for (key, file) in [("credentials_file", &self.credentials_file), ("ca_file", &self.ca_file)] {
                errors.require(
                    file.is_none(),
                    format!("{section}.{key}").as_str(),
                    "applies only to a bucket",
                );
            }
        } else if let Err(reason) = BucketUrl::parse(&self.url) {
            errors.add(url.as_str(), format!("is not an absolute path, so it {reason}"));
        }
    }
}

/// Scheduled backups of the installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupSection {
    /// Cron expression with five fields.
    pub schedule: String,
    /// IANA time zone of the schedule.
    pub timezone: String,
    /// Number of backups to keep.
    pub max_backups: u32,
    /// Age in days after which a backup is deleted, or 0 for no limit.
    pub max_age_days: u32,
}

impl Default for BackupSection {
    fn default() -> Self {
        Self {
            schedule: "0 3 * * *".into(),
            timezone: "UTC".into(),
            max_backups: 14,
            max_age_days: 0,
        }
    }
}

impl BackupSection {
    pub(crate) fn parse_schedule(&self) -> Result<Schedule, ScheduleError> {
        Schedule::parse(&self.schedule, Some(&self.timezone))
    }

    pub(crate) const fn retention(&self) -> Retention {
        Retention {
            max_count: self.max_backups,
            max_age_days: self.max_age_days,
        }
    }

    pub(super) fn validate(&self, has_storage: bool, errors: &mut ConfigErrors) {
        errors.require(has_storage, "storage.url", "is required for scheduled backups");
        errors.require(
            (1..=1000).contains(&self.max_backups),
            "backup.max_backups",
            "must be from 1 to 1000",
        );
        match self.parse_schedule() {
            Ok(_) => {}
            Err(ScheduleError::Expression(reason)) => errors.add("backup.schedule", reason),
            Err(ScheduleError::Zone(reason)) => errors.add("backup.timezone", reason),
        }
    }
}
