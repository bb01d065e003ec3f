//! Desired and observed state of a space.

use super::adoption::Adoption;
use super::{ApplyResult, CONFIG_DIGEST_LENGTH, HttpReport};
use crate::access::quota::Amounts;
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Maximum number of spaces per connected cluster. It bounds the size of its intent and of its observation.
pub const MAX_SPACES: usize = 250;

/// One space to maintain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SpaceIntent {
    /// UID of the SpaceInstance.
    pub space: String,
    /// Name of its project.
    pub project: String,
    /// Name of its namespace.
    pub namespace: String,
    /// Set if that namespace existed before the space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Box<Adoption>>,
    /// Labels of the namespace.
    pub labels: BTreeMap<String, String>,
    /// Annotations of the namespace.
    pub annotations: BTreeMap<String, String>,
    /// What the space has reserved of everything that its project limits. A server allots the actual limits.
    pub quota: Amounts,
    /// Digest of the objects to apply in the namespace. The agent fetches them with a store call.
    pub objects_digest: String,
    /// True if no pod may run.
    pub sleeping: bool,
    /// True if the namespace must be deleted, or released if `adoption` says so.
    pub deleting: bool,
}

impl SpaceIntent {
    /// Returns the short digest by which reports refer to this intent.
    pub fn digest(&self) -> String {
        // The fields are listed, so that a new one does not change the digest that an older agent must match.
        let fields = serde_json::json!([self.labels, self.annotations, self.quota, self.sleeping, self.deleting]);
        let mut digest = HEXLOWER.encode(&Sha256::digest(fields.to_string()));
        digest.truncate(CONFIG_DIGEST_LENGTH);
        digest
    }
}

/// Progress of a space towards its intent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpaceState {
    /// The agent is waiting for the connected cluster.
    #[default]
    Progressing,
    /// The space is running, asleep or deleted, as the intent demands.
    Synced,
    /// A request has failed, and is being retried.
    Error,
    /// The namespace exists, and was not created for this space, or it cannot be adopted.
    Foreign,
}

/// Observed state of one space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SpaceReport {
    /// UID of the SpaceInstance.
    pub space: String,
    /// [`SpaceIntent::digest`] of the intent that `state` refers to.
    pub digest: String,
    /// Progress towards that intent.
    pub state: SpaceState,
    /// Description of what is pending or has failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// What the agent sees of the HTTP requests to it. `None` until it has looked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<HttpReport>,
    /// Result of the last attempt to apply the objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<ApplyResult>,
}
