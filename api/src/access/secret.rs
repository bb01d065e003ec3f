//! `management.loft.sh/v1` ProjectSecret and SharedSecret: secret key-value data of one project or of the whole
//! installation.

use crate::access::grantors::Grantors;
use crate::access::{AccessEntry, Owner};
use crate::meta::{Condition, Object, is_default};
use crate::quantity::format_bytes;
use crate::status::Cause;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// A secret of a project. Shared secrets have the same type, and are read with `api_of`.
pub type ProjectSecret = Object<SecretSpec, SecretStatus>;

/// Maximum total size of all values in bytes, as in Kubernetes.
pub const MAX_SECRET_BYTES: usize = 1024 * 1024;
/// Maximum length of a key, as in Kubernetes.
const MAX_KEY_LEN: usize = 253;

/// Contents of a secret.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SecretSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Human-readable description.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Base64-encoded values by key. They are stored sealed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub data: BTreeMap<String, String>,
    /// Only for a SharedSecret: the projects whose spaces and secrets may receive it. An empty list allows none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub projects: Vec<GrantedProject>,
    /// User or team that owns the object.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    /// Access list: the verbs that users and teams may use on the object.
    #[serde(skip_serializing_if = "is_default")]
    pub access: Vec<AccessEntry>,
    /// Fields that Hanse does not read, preserved as they are.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: BTreeMap<String, Value>,
}

/// What the server records about a project's secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SecretStatus {
    /// The user or team that made each share.
    #[serde(skip_serializing_if = "is_default")]
    pub grantors: Grantors,
    /// If the secret follows a source, `Synced` says whether its values are current.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// A project that a SharedSecret is granted to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct GrantedProject {
    /// Name of an existing project.
    pub name: String,
    /// UID of the project. The server sets it, so that a later project of the same name receives nothing.
    pub uid: String,
}

impl SecretSpec {
    /// Returns true if a SharedSecret is granted to the project with this name and UID.
    pub fn is_granted_to(&self, project: &str, uid: &str) -> bool {
        self.projects.iter().any(|to| to.name == project && to.uid == uid)
    }
}

/// Validates the keys, base64 encoding and total size of the data by the rules for a Kubernetes Secret, and returns all
/// errors.
pub fn validate(spec: &SecretSpec) -> Vec<Cause> {
    let mut errors = Vec::new();
    let mut bytes = 0;
    for (key, value) in &spec.data {
        let field = format!("spec.data[{key}]");
        if !is_valid_key(key) {
            let reason = format!(
                "Invalid value: {key:?}: a name is at most {MAX_KEY_LEN} letters, digits, '-', '_' or '.', and not '.' or '..'"
            );
            errors.push(Cause::invalid(&field, reason));
        }

        // Never include the value in an error message.
        match STANDARD.decode(value) {
            Ok(plain) => bytes += plain.len(),
            Err(_) => errors.push(Cause::invalid(
                &field,
                "Invalid value: must be base64 (RFC 4648, section 4)",
            )),
        }
    }

    if bytes > MAX_SECRET_BYTES {
        let message = format!(
            "Too long: may not be more than {}",
            format_bytes(MAX_SECRET_BYTES as u64)
        );
        errors.push(Cause::too_long("spec.data", message));
    }
    errors
}

fn is_valid_key(key: &str) -> bool {
    let is_valid_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    (1..=MAX_KEY_LEN).contains(&key.len()) && key.chars().all(is_valid_char) && !matches!(key, "." | "..")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(data: &[(&str, &str)]) -> Vec<String> {
        let data = data.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let spec = SecretSpec {
            data,
            ..Default::default()
        };
        validate(&spec).into_iter().map(|f| f.field).collect()
    }

    #[test]
    fn errors_name_the_key_but_not_the_value() {
        assert!(fields(&[("tls.crt", "YQ=="), ("a_b-c", "")]).is_empty());
        let bad = [("a/b", "YQ=="), ("", "YQ=="), ("..", "YQ=="), ("x", "not base64")];
        assert_eq!(
            fields(&bad),
            ["spec.data[]", "spec.data[..]", "spec.data[a/b]", "spec.data[x]"]
        );
        let spec = SecretSpec {
            data: BTreeMap::from([("x".to_owned(), "not base64".to_owned())]),
            ..Default::default()
        };
        assert!(!format!("{:?}", validate(&spec)).contains("not base64"));
    }

    #[test]
    fn size_limit_matches_kubernetes() {
        let largest = STANDARD.encode(vec![7; MAX_SECRET_BYTES]);
        assert!(fields(&[("a", &largest)]).is_empty());
        assert_eq!(fields(&[("a", &largest), ("b", "YQ==")]), ["spec.data"]);
    }
}
