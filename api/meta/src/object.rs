//! `metav1` types that every stored object carries.

use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `metav1.ObjectMeta`. `resource_version` is the decimal store revision of the last change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ObjectMeta {
    /// Unique within kind and namespace.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Prefix from which the server generates a name when `name` is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generate_name: Option<String>,
    /// Absent for cluster-scoped kinds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Unique ID. It is never reused, even by a later object with the same name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// Decimal store revision.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub resource_version: String,
    /// Number that increases with every change of `spec`.
    #[serde(skip_serializing_if = "is_zero")]
    pub generation: i64,
    /// Set by the server on creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub creation_timestamp: Option<Timestamp>,
    /// Set by the server when deletion was requested and finalizers remain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_timestamp: Option<Timestamp>,
    /// Grace period in seconds. Always 0 in Hanse.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_grace_period_seconds: Option<i64>,
    /// Finalizers that must be removed before the object is deleted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub finalizers: Vec<String>,
    /// Labels, for use in selectors.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Free-form metadata for users and tools.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// Owners of the object. It is garbage collected when all of them are deleted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub owner_references: Vec<OwnerReference>,
    /// Other fields, such as `managedFields`, which are preserved as they are.
    #[serde(flatten)]
    pub other: BTreeMap<String, serde_json::Value>,
}

/// `metav1.OwnerReference`. The owner is in the dependent's namespace or is cluster-scoped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OwnerReference {
    /// Group and version of the owner.
    pub api_version: String,
    /// Kind of the owner.
    pub kind: String,
    /// Name of the owner.
    pub name: String,
    /// UID of the owner. Another object with the same name is not the owner.
    pub uid: String,
    /// True if the owner is the object's managing controller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub controller: Option<bool>,
    /// True if foreground deletion of the owner waits for this dependent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub block_owner_deletion: Option<bool>,
}

impl OwnerReference {
    /// Returns true if foreground deletion of the owner waits for this dependent.
    pub fn blocks(&self) -> bool {
        self.block_owner_deletion == Some(true)
    }

    /// Returns the owner's group and version. Both are empty if `api_version` is malformed.
    pub fn group_version(&self) -> (&str, &str) {
        match self.api_version.split_once('/') {
            None => ("", &self.api_version),
            Some((_, version)) if version.contains('/') => ("", ""),
            Some(parts) => parts,
        }
    }
}

fn is_zero(n: &i64) -> bool {
    *n == 0
}

/// One aspect of an object's current state, as in `metav1.Condition`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("required" = ["type"]))]
pub struct Condition {
    /// Type of the condition, in CamelCase.
    #[serde(rename = "type")]
    pub kind: String,
    /// `True`, `False` or `Unknown`.
    pub status: String,
    /// Generation of `spec` that the condition was computed for.
    pub observed_generation: i64,
    /// Time at which `status` last changed.
    pub last_transition_time: Timestamp,
    /// Machine-readable reason, in CamelCase.
    pub reason: String,
    /// Human-readable explanation.
    pub message: String,
}

impl Condition {
    /// Returns true if the status is `True`.
    pub fn is_true(&self) -> bool {
        self.status == "True"
    }
}

/// Sets or replaces the condition of the same type. The transition time changes only when the status changes.
pub fn set_condition(conditions: &mut Vec<Condition>, mut new: Condition) {
    match conditions.iter_mut().find(|c| c.kind == new.kind) {
        Some(old) => {
            if old.status == new.status {
                new.last_transition_time = old.last_transition_time;
            }
            *old = new;
        }
        None => conditions.push(new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transition_time_changes_only_with_status() {
        let at = |ms, status: &str| Condition {
            kind: "Ready".into(),
            status: status.into(),
            last_transition_time: Timestamp::from_millis(ms),
            ..Default::default()
        };
        let mut conditions = Vec::new();
        set_condition(&mut conditions, at(1000, "False"));
        set_condition(&mut conditions, at(2000, "False"));
        assert_eq!(conditions[0].last_transition_time.as_millis(), 1000);
        set_condition(&mut conditions, at(3000, "True"));
        assert_eq!(conditions.len(), 1);
        assert_eq!(conditions[0].last_transition_time.as_millis(), 3000);
    }

    #[test]
    fn unknown_metadata_survives_a_round_trip() {
        let text = r#"{"name":"a","managedFields":[{"manager":"m"}]}"#;
        let meta: ObjectMeta = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&meta).unwrap(), text);
    }
}
