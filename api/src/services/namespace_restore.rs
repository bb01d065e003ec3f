//! The restore of one namespace of a running tenant cluster (docs/design/backups.md#restoring-a-namespace).

use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// Name of the subresource of a tenant cluster.
pub const SUBRESOURCE: &str = "namespacerestore";
/// Kind of its response.
pub const KIND: &str = "NamespaceRestore";
/// Maximum duration of one request. Repeating it continues with the objects that are still missing.
pub const TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of objects in the namespace, including those that are left out.
pub const MAX_OBJECTS: usize = 10_000;
/// Maximum size of these objects in bytes, as they were stored.
pub const MAX_BYTES: usize = 64 << 20;

/// The request of the subresource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NamespaceRestoreRequest {
    /// The namespace inside the tenant cluster.
    pub namespace: String,
    /// Name of the snapshot. The default is the latest manual or scheduled one, or the one that has the time `at`.
    pub snapshot: String,
    /// Time to restore, which must be in `status.history`. Without it, the snapshot itself is restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// Also replaces the objects that exist and differ.
    pub overwrite: bool,
}

/// The response of the subresource: what was done, or in a dry run what would be done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NamespaceRestore {
    /// The namespace inside the tenant cluster.
    pub namespace: String,
    /// Name of the snapshot that was read.
    pub snapshot: String,
    /// Time that was restored, if the request had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// True if nothing was changed.
    pub dry_run: bool,
    /// Sentences about what the restore does not cover, which a client must show.
    pub warnings: Vec<String>,
    /// The objects that the caller may list, in the order of the restore.
    pub objects: Vec<RestoredObject>,
}

impl NamespaceRestore {
    /// Returns the number of objects that have `outcome`.
    pub fn count(&self, outcome: Outcome) -> usize {
        self.objects.iter().filter(|object| object.outcome == outcome).count()
    }
}

/// One object that the namespace had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredObject {
    /// API version in which it was stored.
    pub api_version: String,
    /// Its kind.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// What the restore does with it.
    pub outcome: Outcome,
    /// The reason for the outcome, or how the restored object differs from the old one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// What a restore does with one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It is missing, and is created.
    Create,
    /// It differs, and is replaced.
    Overwrite,
    /// It differs, and is kept, because the request does not have `overwrite`.
    Differs,
    /// It exists, and needs nothing.
    Unchanged,
    /// It is not restored on purpose.
    LeftOut,
    /// It cannot be restored.
    Failed,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
