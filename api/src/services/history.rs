//! The history of a tenant cluster, from which it is restored to a point in time
//! (docs/design/backups.md#restoring-to-a-point-in-time).
//!
//! A *chain* is a snapshot with the trigger `History`, together with the changes that were archived after it.

use super::storage::StoredFile;
use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Number of hours that a history covers, unless a setting says otherwise.
pub const DEFAULT_HISTORY_HOURS: u32 = 24;
/// Maximum of that number.
pub const MAX_HISTORY_HOURS: u32 = 7 * 24;

/// A span of time in whole seconds, including both ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TimeInterval {
    /// Its first time.
    pub from: Timestamp,
    /// Its last time.
    pub until: Timestamp,
}

impl TimeInterval {
    /// Returns true if `time` is in the interval.
    pub fn contains(&self, time: Timestamp) -> bool {
        self.from <= time && time <= self.until
    }

    /// Returns the time in the interval that is nearest to `time`.
    pub fn nearest(&self, time: Timestamp) -> Timestamp {
        time.max(self.from).min(self.until)
    }

    /// Returns how far `time` is outside the interval.
    pub fn distance(&self, time: Timestamp) -> Duration {
        self.from.since(time).max(time.since(self.until))
    }
}

/// The changes of a tenant cluster after a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ChangeArchive {
    /// Revision up to which all changes are in the snapshot or in the files.
    pub revision: i64,
    /// Files with the changes, oldest first. They are beside the file of the snapshot.
    #[serde(skip_serializing_if = "is_default")]
    pub files: Vec<StoredFile>,
    /// Times that can be restored, oldest first. The times of the changes between two intervals are not known.
    #[serde(skip_serializing_if = "is_default")]
    pub intervals: Vec<TimeInterval>,
    /// Time of the last change in the files.
    #[serde(skip_serializing_if = "is_default")]
    pub changed_at: Option<Timestamp>,
    /// Uptime of the installation at the last write, in seconds. The period of the history must pass in these too.
    #[serde(skip_serializing_if = "is_default")]
    pub uptime_seconds: u64,
    /// Host epoch of the tenant cluster at the last write. With another one, its data may have been restored since.
    #[serde(skip_serializing_if = "is_default")]
    pub host_epoch: u64,
    /// Time that a restore is waiting for. The changes up to it are archived at once.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_until: Option<Timestamp>,
    /// Why the last attempt to archive changes has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub write_error: String,
    /// Why one of the files cannot be read. No time can be restored until it is back.
    #[serde(skip_serializing_if = "is_default")]
    pub read_error: String,
    /// Why no more changes can be added. Empty if they can.
    #[serde(skip_serializing_if = "is_default")]
    pub end_reason: String,
}

impl ChangeArchive {
    /// Returns the size of the files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.size_bytes).sum()
    }

    /// Returns the last time that can be restored from the files.
    pub fn until(&self) -> Option<Timestamp> {
        self.intervals.last().map(|interval| interval.until)
    }

    /// Returns true if `time` can be restored from the files.
    pub fn covers(&self, time: Timestamp) -> bool {
        self.intervals.iter().any(|interval| interval.contains(time))
    }
}

/// The times to which a tenant cluster can be restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HistoryStatus {
    /// Number of hours for which changes are kept. It is 0 if they are no longer archived.
    pub hours: u32,
    /// Every time from this one until now can be restored. Absent while changes are not being archived.
    #[serde(skip_serializing_if = "is_default")]
    pub since: Option<Timestamp>,
    /// Earlier times that can be restored, oldest first.
    #[serde(skip_serializing_if = "is_default")]
    pub intervals: Vec<TimeInterval>,
    /// Why changes are not being archived although they should be.
    #[serde(skip_serializing_if = "is_default")]
    pub problem: String,
}
