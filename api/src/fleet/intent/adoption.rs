//! What ties a tenant cluster or a space to a namespace that existed before it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What the deletion of a tenant cluster or a space does with the namespace that it has adopted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    /// Hanse removes what it has added, and everything in the namespace keeps running.
    #[default]
    Release,
    /// The namespace is deleted, like one that Hanse has created.
    Delete,
}

/// An existing namespace, and its vCluster if it has one. The agent adopts them only if they match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Adoption {
    /// UID of the namespace. A later namespace of the same name has another.
    #[serde(rename = "namespaceUID")]
    pub namespace_uid: String,
    /// Version of the vCluster chart at the time of the adoption. Empty for a namespace without a vCluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub chart_version: String,
    /// Kubernetes version of that vCluster at the time of the adoption, such as `1.34.2`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kubernetes_version: String,
    /// What a deletion does with the namespace. It can only change from `Release` to `Delete`.
    pub deletion_policy: DeletionPolicy,
}

impl Adoption {
    /// Returns true if a deletion leaves the namespace and its contents in place.
    pub fn releases(&self) -> bool {
        self.deletion_policy == DeletionPolicy::Release
    }
}
