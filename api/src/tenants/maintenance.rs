//! Maintenance of tenant clusters: when they take a patch release of Kubernetes, and the status of the next one
//! (docs/design/control-planes.md#maintenance).

use super::kubernetes_version::Version;
use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A recurring period in which an upgrade to a patch release of Kubernetes may begin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MaintenanceWindow {
    /// Cron expression with five fields for the times at which the window opens, such as `0 2 * * SUN`.
    pub schedule: String,
    /// Time for which it stays open, from `1h` to `24h`.
    pub duration: String,
    /// IANA name of the time zone of the schedule, such as `Europe/Berlin`. The default is UTC.
    #[serde(skip_serializing_if = "is_default")]
    pub time_zone: String,
}

/// Phase of the upgrade to a patch release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MaintenancePhase {
    /// The planned time has not come.
    #[default]
    Scheduled,
    /// The planned time has come while the tenant cluster sleeps. It is not woken.
    WaitingForWake,
    /// The planned time has come, and the tenant cluster waits for a batch of the rollout.
    Due,
    /// The host is asked to run the patch release. The condition `ConfigurationApplied` shows the progress.
    Started,
    /// The upgrade has failed, and is not repeated before the deadline.
    Failed,
}

/// The patch release that a tenant cluster takes next, and when.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MaintenanceStatus {
    /// The patch release.
    pub version: String,
    /// Phase of the upgrade.
    pub phase: MaintenancePhase,
    /// Human-readable description of what happens next.
    pub message: String,
    /// Time at which the upgrade was announced. The period of notice counts from it.
    pub announced_at: Timestamp,
    /// Earliest time at which the upgrade begins.
    pub planned_at: Timestamp,
    /// Time at which the window closes, and the next one is planned. Absent if the upgrade may begin at any later time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window_ends_at: Option<Timestamp>,
    /// Time at which the upgrade begins in any case, because the running release is withdrawn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Timestamp>,
    /// The window that applies: that of the tenant cluster, or else that of its project.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<MaintenanceWindow>,
}

/// A change of a [`MaintenanceStatus`] that users are notified of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaintenanceChange {
    /// There is a new release, planned time or deadline.
    Scheduled,
    /// The upgrade has failed.
    Failed,
}

impl MaintenanceStatus {
    /// Returns the patch release if the host is asked to run it.
    pub fn started_version(&self) -> Option<Version> {
        Version::parse(&self.version).filter(|_| self.phase == MaintenancePhase::Started)
    }

    /// Returns true if the tenant cluster waits for a batch, and its window is still open at `now`.
    pub fn is_due(&self, now: Timestamp) -> bool {
        self.phase == MaintenancePhase::Due && self.window_ends_at.is_none_or(|end| now < end)
    }

    /// Returns what users must be told if this status replaces `before`.
    pub fn change_from(&self, before: Option<&Self>) -> Option<MaintenanceChange> {
        let before = before.filter(|before| before.version == self.version && before.deadline == self.deadline);
        if self.phase == MaintenancePhase::Failed {
            let is_known = before.is_some_and(|before| before.phase == self.phase);
            return (!is_known).then_some(MaintenanceChange::Failed);
        }
        let is_known = before.is_some_and(|before| before.planned_at == self.planned_at);
        (!is_known).then_some(MaintenanceChange::Scheduled)
    }
}
