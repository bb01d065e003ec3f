//! `hanse.dev/v1` VirtualClusterSnapshot: a copy of all objects of a tenant cluster at one revision.

use super::history::ChangeArchive;
use super::storage::StoredFile;
use crate::access::Owner;
use crate::fleet::intent::Runtime;
use crate::meta::{Object, is_default};
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Finalizer that keeps a snapshot's object until its file is deleted.
pub const FINALIZER_SNAPSHOT: &str = "hanse.dev/snapshot-file";
/// Label of a snapshot: the UID of its tenant cluster, for selectors.
pub const LABEL_TENANT_UID: &str = "hanse.dev/tenant-uid";
/// Condition of a tenant cluster with scheduled snapshots. It is false if the last scheduled snapshot failed.
pub const CONDITION_SCHEDULED_SNAPSHOTS: &str = "ScheduledSnapshots";

/// A snapshot of a tenant cluster. Creating the object takes it.
pub type Snapshot = Object<SnapshotSpec, SnapshotStatus>;

/// What a snapshot is taken of. Only the description can be changed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotSpec {
    /// Name of the tenant cluster, in the same project.
    pub tenant: String,
    /// UID of the tenant cluster. The default is that of the one that has the name now.
    #[serde(rename = "tenantUID", skip_serializing_if = "is_default")]
    pub tenant_uid: String,
    /// Note for users, of at most 256 bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// User or team that controls the snapshot once the tenant cluster is deleted. The server sets it to the tenant
    /// cluster's owner, if the owner is cluster-admin there.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
}

/// Progress of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SnapshotPhase {
    /// It waits for other snapshots.
    #[default]
    Pending,
    /// Its file is being written.
    Running,
    /// It can be restored.
    Completed,
    /// It had completed, but its file is missing or damaged. The message gives the reason.
    Unreadable,
    /// It was not taken. The message gives the reason.
    Failed,
}

impl SnapshotPhase {
    /// Returns true if the snapshot has completed or failed.
    pub const fn is_finished(self) -> bool {
        matches!(self, Self::Completed | Self::Unreadable | Self::Failed)
    }
}

/// Why a snapshot was taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SnapshotTrigger {
    /// A user asked for it.
    #[default]
    Manual,
    /// The schedule in `snapshots.auto`, or else the default one, was due.
    Schedule,
    /// A restore was about to replace the data.
    Restore,
    /// The history of the tenant cluster needed a new start. The changes after it are archived.
    History,
}

impl SnapshotTrigger {
    /// Returns true if a restore that names neither a snapshot nor a time may choose the snapshot. The others can be
    /// from after the mistake that the user wants to undo.
    pub const fn is_default_choice(self) -> bool {
        matches!(self, Self::Manual | Self::Schedule)
    }
}

/// A bucket of a project, which is used instead of the installation's storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectBucket {
    /// URL of the bucket and of the prefix in it.
    pub url: String,
    /// Name of the ProjectSecret with the credentials.
    pub secret_name: String,
}

/// Observed state of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotStatus {
    /// Progress.
    pub phase: SnapshotPhase,
    /// Why it has failed, or why its file cannot be read.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// Why its deletion has not finished, once an attempt to delete its file has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub deletion_error: String,
    /// Why it was taken.
    pub trigger: SnapshotTrigger,
    /// True if the installation's default schedule took it. The default retention deletes no other snapshots.
    #[serde(skip_serializing_if = "is_default")]
    pub default_schedule: bool,
    /// Bucket that holds the file. Absent for the installation's storage.
    #[serde(skip_serializing_if = "is_default")]
    pub bucket: Option<ProjectBucket>,
    /// Region whose servers handle the file. Without a bucket, the file is in the storage of that region.
    #[serde(skip_serializing_if = "is_default")]
    pub region: String,
    /// Location, checksum and sealed key of the file, once it has completed.
    #[serde(skip_serializing_if = "is_default")]
    pub file: Option<StoredFile>,
    /// Changes of the tenant cluster after the snapshot. Only one with the trigger `History` has them.
    #[serde(skip_serializing_if = "is_default")]
    pub changes: Option<Box<ChangeArchive>>,
    /// Number of times that a server has started to write it.
    #[serde(skip_serializing_if = "is_default")]
    pub attempts: u32,
    /// Time whose state it holds.
    #[serde(skip_serializing_if = "is_default")]
    pub taken_at: Option<Timestamp>,
    /// Number that orders finished snapshots by the time at which they were taken.
    #[serde(skip_serializing_if = "is_default")]
    pub sequence: i64,
    /// For a scheduled snapshot, the seconds that the schedule had run without a gap when it was requested. Retention
    /// measures its period in these.
    #[serde(skip_serializing_if = "is_default")]
    pub series_age_seconds: u64,
    /// Uptime of the installation when it was taken, in seconds. The period of retention must pass in these too.
    #[serde(skip_serializing_if = "is_default")]
    pub uptime_seconds: u64,
    /// Time at which it completed or failed.
    #[serde(skip_serializing_if = "is_default")]
    pub finished_at: Option<Timestamp>,
    /// Size of the file in bytes. While it runs, the bytes that were written so far.
    #[serde(skip_serializing_if = "is_default")]
    pub bytes: u64,
    /// Kubernetes version of the tenant cluster. During an upgrade, it is the new one.
    #[serde(skip_serializing_if = "is_default")]
    pub kubernetes_version: String,
    /// Runtime of the tenant cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub runtime: Option<Runtime>,
    /// Address range of the tenant cluster's Services.
    #[serde(rename = "serviceCIDR", skip_serializing_if = "is_default")]
    pub service_cidr: String,
    /// Address range of the tenant cluster's pods, if it has private nodes.
    #[serde(rename = "podCIDR", skip_serializing_if = "is_default")]
    pub pod_cidr: String,
    /// DNS domain of the tenant cluster's Services, if it has private nodes.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_domain: String,
    /// Template, parameters and annotations of the tenant cluster, for a clone after its deletion. Absent if they are
    /// larger than 16 KiB.
    #[serde(skip_serializing_if = "Value::is_null")]
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub instance: Value,
    /// Time at which it is deleted because its tenant cluster was deleted. Absent while the tenant cluster exists.
    #[serde(skip_serializing_if = "is_default")]
    pub expires: Option<Timestamp>,
    /// Uptime of the installation, in seconds, that must also be reached first. A clock that jumps ahead therefore
    /// deletes nothing.
    #[serde(skip_serializing_if = "is_default")]
    pub expires_uptime_seconds: u64,
}

/// State of the snapshot schedule of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotScheduleStatus {
    /// Cron expression and time zone that the next time was computed from.
    pub schedule: String,
    /// Time of the next scheduled snapshot.
    #[serde(skip_serializing_if = "is_default")]
    pub next_time: Option<Timestamp>,
    /// Name of the scheduled snapshot that has not finished yet.
    #[serde(skip_serializing_if = "is_default")]
    pub active: String,
}
