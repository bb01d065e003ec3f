//! The restore of a tenant cluster from a snapshot or a backup file
//! (docs/design/backups.md#restoring-a-tenant-cluster).

use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Key that a restore adds to the key space of a vCluster. The agent deletes it once it has prepared the host.
pub const RESTORED_KEY: &str = "hanse/restored";

/// Request and response of the `restore` subresource of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreRequest {
    /// Name of the snapshot. The default is the latest manual or scheduled one, or with `at` the one with that time.
    pub snapshot: String,
    /// Time to restore, which must be in `status.history`. Without it, the snapshot itself is restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// Name of a new tenant cluster to restore into. If it is empty, the tenant cluster itself is restored.
    pub into: String,
    /// Replaces the current data without taking a snapshot of it first.
    pub skip_safety_snapshot: bool,
    /// Code with which the caller accepts what is lost. The response to a request that needs one has it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub confirm_loss: String,
    /// ID of the restore in `status.restore`. Only the response has it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub id: String,
}

/// Phase of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RestorePhase {
    /// The snapshot is being read and verified. The control plane keeps running.
    #[default]
    Verifying,
    /// The control plane is stopping.
    Stopping,
    /// A snapshot of the current data is being taken.
    Saving,
    /// The data is being replaced. From this phase on, the restore is retried until it completes.
    Replacing,
    /// The tenant cluster has the data of the snapshot.
    Completed,
    /// The restore has ended without changing any data.
    Failed,
}

/// The latest restore of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreStatus {
    /// Unique ID of the restore.
    pub id: String,
    /// True if the data comes from a backup file that an administrator uploads, and not from a stored snapshot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub from_backup: bool,
    /// Name of the snapshot.
    pub snapshot: String,
    /// UID of the snapshot.
    #[serde(rename = "snapshotUID")]
    pub snapshot_uid: String,
    /// Time that is restored, from the snapshot and the changes after it. Absent if the snapshot itself is restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// Region whose servers read the snapshot's file. Empty if any server can.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub snapshot_region: String,
    /// Kubernetes version that wrote the snapshot.
    pub kubernetes_version: String,
    /// Name of the tenant cluster that the snapshot was taken of, if this one is a clone of it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cloned_from: String,
    /// Name of the snapshot of the replaced data. Restoring it undoes this restore.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub safety_snapshot: String,
    /// Current phase.
    pub phase: RestorePhase,
    /// What the restore is doing, or why it has failed.
    pub message: String,
    /// Progress of the current phase, from 0 to 100.
    pub percent: u32,
    /// Time of the request.
    pub started_at: Timestamp,
    /// Time at which the current phase began.
    pub phase_started_at: Timestamp,
    /// Time at which it completed or failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Timestamp>,
}

impl RestoreStatus {
    /// Returns true until the restore has completed or failed.
    pub const fn is_active(&self) -> bool {
        !matches!(self.phase, RestorePhase::Completed | RestorePhase::Failed)
    }

    /// Returns true if another restore may take the place of this one, because this one has ended or changed nothing.
    ///
    /// A snapshot in a lost region is never read, and its restore must not delay that of a backup or another snapshot.
    pub const fn is_replaceable(&self) -> bool {
        !self.is_active() || !self.holds_tenant()
    }

    /// Returns what is restored, for messages: a backup, a snapshot or a time.
    pub fn source(&self) -> String {
        match self.at {
            _ if self.from_backup => "the backup".to_owned(),
            Some(time) => format!("the state of {time}"),
            None => format!("snapshot {}", self.snapshot),
        }
    }

    /// Returns true if the restore fills a new tenant cluster.
    pub const fn is_clone(&self) -> bool {
        !self.cloned_from.is_empty()
    }

    /// Returns true if the tenant cluster is out of service. A clone never starts without its data.
    pub const fn holds_tenant(&self) -> bool {
        match self.phase {
            RestorePhase::Verifying | RestorePhase::Failed => self.is_clone(),
            RestorePhase::Stopping | RestorePhase::Saving | RestorePhase::Replacing => true,
            RestorePhase::Completed => false,
        }
    }

    /// Returns true if the control plane must not run. A backup only restarts it, so that a vCluster keeps its pods.
    pub const fn stops_tenant(&self) -> bool {
        self.holds_tenant() && !self.from_backup
    }

    /// Begins `phase` at `now`.
    pub fn enter(&mut self, phase: RestorePhase, now: Timestamp) {
        let message = match phase {
            RestorePhase::Verifying if self.from_backup => "receiving and verifying the backup",
            RestorePhase::Verifying if self.at.is_some() => "reading and verifying the history",
            RestorePhase::Verifying => "reading and verifying the snapshot",
            RestorePhase::Stopping => "stopping the control plane",
            RestorePhase::Saving if self.safety_snapshot.is_empty() => "checking the quotas",
            RestorePhase::Saving => "taking a snapshot of the current data",
            RestorePhase::Replacing => "writing the data",
            RestorePhase::Completed => "the data is restored",
            RestorePhase::Failed => "the restore has failed",
        };
        self.phase = phase;
        self.phase_started_at = now;
        self.message = if phase == RestorePhase::Verifying && !self.snapshot_region.is_empty() {
            format!("{message}, which needs a server in region {}", self.snapshot_region)
        } else {
            message.to_owned()
        };
        self.percent = if phase == RestorePhase::Completed { 100 } else { 0 };
        self.finished_at = (!self.is_active()).then_some(now);
    }
}
