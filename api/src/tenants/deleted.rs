//! `hanse.dev/v1` DeletedVirtualCluster and DeletedProject, and the status fields that concern deletion.

use crate::access::Owner;
use crate::meta::{Object, ObjectMeta, is_default};
use crate::status::Cause;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// Tenant cluster annotation: seconds without activity after which it is deleted. 0 means never.
pub const ANNOTATION_DELETE_AFTER: &str = "sleepmode.loft.sh/delete-after";
/// Condition: the tenant cluster will be deleted unless it is used. Present only after a warning.
pub const AUTO_DELETION_SCHEDULED: &str = "AutoDeletionScheduled";
/// Maximum value of [`ANNOTATION_DELETE_AFTER`]: ten years.
const MAX_DELETE_AFTER_SECONDS: u64 = 10 * 365 * 24 * 3600;

/// Returns the inactivity limit that the annotations set.
///
/// # Errors
///
/// Returns a field error if the annotation is not a number in the allowed range.
pub(crate) fn delete_after(meta: &ObjectMeta) -> Result<Option<Duration>, Cause> {
    let Some(text) = meta.annotations.get(ANNOTATION_DELETE_AFTER) else {
        return Ok(None);
    };
    match text.parse::<u64>() {
        Ok(0) => Ok(None),
        Ok(seconds) if seconds <= MAX_DELETE_AFTER_SECONDS => Ok(Some(Duration::from_secs(seconds))),
        Ok(_) | Err(_) => Err(Cause::invalid(
            format!("metadata.annotations[{ANNOTATION_DELETE_AFTER}]"),
            format!(
                "Invalid value: {text:?}: must be a number of seconds up to {MAX_DELETE_AFTER_SECONDS}, or 0 for never"
            ),
        )),
    }
}

/// Automatic deletion of a tenant cluster, and its earlier deletions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DeletionStatus {
    /// Time at which it is deleted for inactivity, unless it is used before. It is set with the final warning.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled_at: Option<Timestamp>,
    /// Time at which unfinished Jobs or pods last made its inactivity limit start again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub postponed_at: Option<Timestamp>,
    /// Present while a space is kept asleep before its deletion for inactivity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace_period: Option<GracePeriod>,
    /// True if it is being deleted for inactivity.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub automatic: bool,
    /// Number of times that it was restored after a deletion.
    #[serde(skip_serializing_if = "crate::meta::is_zero")]
    pub restores: i64,
    /// Connected cluster that hosted it before its last deletion. Placement prefers it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub previous_cluster: String,
}

impl DeletionStatus {
    /// Returns true if nothing is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The time in which a wake still prevents the automatic deletion of a space. It lasts until `scheduledAt`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GracePeriod {
    /// Time at which it began.
    pub since: Timestamp,
    /// Uptime of the installation, in seconds, that must also be reached. A clock that jumps ahead therefore deletes
    /// nothing.
    pub expires_uptime_seconds: u64,
}

/// A deleted tenant cluster that can still be restored. Its keys are in a `RetainedStore` with the same name.
pub type DeletedVirtualCluster = Object<DeletedVirtualClusterSpec, ()>;

/// A deleted tenant cluster, and the time until which it can be restored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DeletedVirtualClusterSpec {
    /// Name of the tenant cluster.
    pub name: String,
    /// UID of the tenant cluster, which it keeps when it is restored.
    pub uid: String,
    /// UID of the project that contained it.
    #[serde(rename = "projectUID")]
    pub project_uid: String,
    /// Connected cluster that hosted it.
    pub cluster: String,
    /// True if it was deleted for inactivity.
    pub automatic: bool,
    /// True if it was deleted with its project. It is then kept as long as the project, and restored with it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_project: bool,
    /// True if its object or its project was missing. It is then kept until an administrator restores or purges it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub orphaned: bool,
    /// Time at which its data is purged. Absent if it is orphaned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Uptime of the installation, in seconds, that must also be reached first. A clock that jumps ahead therefore
    /// purges nothing.
    #[serde(skip_serializing_if = "is_default")]
    pub expires_uptime_seconds: u64,
    /// User or team that owned the tenant cluster, and may restore or purge it.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    /// The labels, annotations, spec and status that are restored.
    #[serde(skip_serializing_if = "Value::is_null")]
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub instance: Value,
}

/// A deleted project that can still be restored. It has the project's name, which no other project can take.
pub type DeletedProject = Object<DeletedProjectSpec, ()>;

/// A deleted project, and the time until which it can be restored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DeletedProjectSpec {
    /// Time at which its tenant clusters, secrets and snapshots are purged.
    pub expires: Timestamp,
    /// Uptime of the installation, in seconds, that must also be reached first. A clock that jumps ahead therefore
    /// purges nothing.
    #[serde(skip_serializing_if = "is_default")]
    pub expires_uptime_seconds: u64,
    /// The project as it was when it was deleted.
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub project: Value,
}

/// Earlier deletions of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProjectDeletionStatus {
    /// Number of times that it was restored after a deletion.
    pub restores: i64,
}
