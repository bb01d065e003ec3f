//! The objects that a definition applies inside its tenant cluster, and the store call that delivers them.
//!
//! They may be large and may contain Secrets, so an intent has only their digest. The agent sends that digest as the
//! body of a store call, and the response is an [`ObjectBundle`] as JSON. A server that has other objects for the
//! tenant cluster responds with 404.

use super::reader::printable;
use crate::name::{SUBDOMAIN_MAX, check_label, check_subdomain};
use crate::yaml::{self, InvalidYaml};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::fmt;

/// Path of the store call.
pub const GET_OBJECTS_PATH: &str = "/hanse.dev.TenantObjects/Get";
/// Label of every object that the agent applies.
pub const APPLIED_LABEL: &str = "hanse.dev/applied";
/// Maximum size of the request in bytes: one digest.
pub const MAX_REQUEST_BYTES: usize = 64;
/// Maximum size of the response in bytes. JSON needs up to six bytes for one byte of the manifests.
pub const MAX_BUNDLE_BYTES: usize = 8 * MAX_MANIFEST_BYTES;
/// Maximum size of the manifests of one definition, in bytes.
pub const MAX_MANIFEST_BYTES: usize = 512 << 10;
/// Maximum number of objects in one definition.
pub const MAX_OBJECTS: usize = 200;
/// Groups and kinds of the objects whose deletion destroys data that the definition cannot bring back.
pub const DATA_KINDS: [(&str, &str); 6] = [
    ("", "Namespace"),
    ("", "PersistentVolume"),
    ("", "PersistentVolumeClaim"),
    ("apiextensions.k8s.io", "CustomResourceDefinition"),
    ("snapshot.storage.k8s.io", "VolumeSnapshot"),
    ("snapshot.storage.k8s.io", "VolumeSnapshotContent"),
];
/// Maximum number of volume claims that are searched for an owner. With more, each possible owner is kept.
pub const MAX_CLAIMS: usize = 1000;
/// Maximum number of kinds in one definition. The agent has one watch for each.
pub const MAX_KINDS: usize = 32;
/// Name of the LimitRange of `policies.limitRange`.
pub const LIMIT_RANGE_NAME: &str = "hanse-limit-range";
/// Key in a tenant's key space that lists the applied objects.
pub const INVENTORY_KEY: &str = "hanse/applied-objects";

/// Returns true for StatefulSets and custom resources, whose volume claims may be deleted with them. `kind` is compared
/// without regard to case.
pub fn may_own_claims(group: &str, kind: &str) -> bool {
    kind.eq_ignore_ascii_case("StatefulSet") || group.contains('.') && !group.ends_with(".k8s.io")
}

/// Kinds that others depend on, in the order in which they are applied. All other kinds follow, except [`LAST_KINDS`].
const FIRST_KINDS: [&str; 13] = [
    "Namespace",
    "CustomResourceDefinition",
    "PriorityClass",
    "StorageClass",
    "ResourceQuota",
    "LimitRange",
    "ServiceAccount",
    "ClusterRole",
    "Role",
    "ClusterRoleBinding",
    "RoleBinding",
    "Secret",
    "ConfigMap",
];
/// Kinds that could block the others until the workloads behind them run.
const LAST_KINDS: [&str; 5] = [
    "APIService",
    "MutatingAdmissionPolicyBinding",
    "MutatingWebhookConfiguration",
    "ValidatingAdmissionPolicyBinding",
    "ValidatingWebhookConfiguration",
];

/// Everything that is applied inside one tenant cluster.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ObjectBundle {
    /// The `objects` of the definition, for [`parse_manifests`].
    pub manifests: String,
    /// JSON manifest of the LimitRange that every namespace has. Empty if there is none.
    pub limit_range: String,
}

impl ObjectBundle {
    /// Returns the SHA-256 of the bundle in hexadecimal, or the empty string if the bundle is empty.
    pub fn digest(&self) -> String {
        if self.manifests.trim().is_empty() && self.limit_range.is_empty() {
            return String::new();
        }
        let parts = [self.limit_range.as_str(), self.manifests.as_str()];
        HEXLOWER.encode(&Sha256::digest(parts.join("\n")))
    }
}

impl fmt::Debug for ObjectBundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ObjectBundle").field(&self.digest()).finish()
    }
}

/// The type and name of an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectId {
    /// API group and version.
    pub api_version: String,
    /// Kind.
    pub kind: String,
    /// Namespace, or `default` if the manifest has none. It has no meaning for a cluster-scoped kind.
    pub namespace: String,
    /// Name.
    pub name: String,
}

impl ObjectId {
    /// Returns the API group, which is empty for the core group.
    pub fn group(&self) -> &str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }

    /// Returns the position of the kind in the order in which objects are applied.
    pub fn rank(&self) -> usize {
        let first = FIRST_KINDS.iter().position(|kind| *kind == self.kind);
        first.unwrap_or(FIRST_KINDS.len() + usize::from(LAST_KINDS.contains(&self.kind.as_str())))
    }

    /// Checks that all parts are valid, and so safe to use in the path of a request.
    ///
    /// # Errors
    ///
    /// Returns a description of the first invalid part.
    pub fn check(&self) -> Result<(), &'static str> {
        let (group, version) = self.api_version.split_once('/').unwrap_or(("core", &self.api_version));
        let is_name = (1..=SUBDOMAIN_MAX).contains(&self.name.len())
            && !matches!(self.name.as_str(), "." | "..")
            && !self.name.contains(|c: char| c == '/' || c == '%' || c.is_control());
        if check_subdomain(group).is_err() || check_label(version).is_err() {
            Err("apiVersion is missing or invalid")
        } else if check_label(&self.kind.to_ascii_lowercase()).is_err() {
            Err("kind is missing or invalid")
        } else if check_label(&self.namespace).is_err() {
            Err("metadata.namespace is invalid")
        } else if !is_name {
            Err("metadata.name is missing or invalid")
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "default" => write!(f, "{} {}", self.kind, printable(&self.name)),
            namespace => write!(f, "{} {namespace}/{}", self.kind, printable(&self.name)),
        }
    }
}

/// An object to apply.
#[derive(Clone, PartialEq, Eq)]
pub struct Manifest {
    /// Its type and name.
    pub id: ObjectId,
    /// The object. It and its `metadata` are JSON objects, and so are its labels unless they are null.
    pub body: Value,
}

impl fmt::Debug for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Manifest").field(&self.id).finish()
    }
}

impl Manifest {
    /// Checks the type and name of an object, and removes the metadata that the API server sets.
    ///
    /// # Errors
    ///
    /// Returns a description of the first invalid field.
    pub fn new(mut body: Value) -> Result<Self, &'static str> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let metadata = &body["metadata"];
        let id = ObjectId {
            api_version: text(&body["apiVersion"]),
            kind: text(&body["kind"]),
            namespace: match &metadata["namespace"] {
                unset if unset.is_null() || unset == "" => "default".to_owned(),
                namespace => text(namespace),
            },
            name: text(&metadata["name"]),
        };

        id.check()?;
        if !metadata["labels"].is_null() && !metadata["labels"].is_object() {
            return Err("metadata.labels must be a mapping");
        }

        if let Some(metadata) = body["metadata"].as_object_mut() {
            for name in [
                "creationTimestamp",
                "generation",
                "managedFields",
                "resourceVersion",
                "uid",
            ] {
                metadata.remove(name);
            }
        }
        Ok(Self { id, body })
    }
}

/// Parses YAML documents, each an object or a `List`. Returns the objects in the order in which to apply them.
///
/// # Errors
///
/// Returns a description if the text is malformed or exceeds a limit, or if an object is invalid or appears twice.
pub fn parse_manifests(text: &str) -> Result<Vec<Manifest>, InvalidYaml> {
    let mut bodies = Vec::new();
    for mut document in yaml::parse(text, MAX_MANIFEST_BYTES)? {
        let is_list = document["kind"] == "List";
        match document.get_mut("items") {
            Some(Value::Array(items)) if is_list => bodies.append(items),
            _ => bodies.push(document),
        }
    }
    if bodies.len() > MAX_OBJECTS {
        return Err(InvalidYaml(format!("must have at most {MAX_OBJECTS} objects")));
    }

    let mut manifests = Vec::new();
    let mut names = BTreeSet::new();
    let mut kinds = BTreeSet::new();
    for (index, body) in bodies.into_iter().enumerate() {
        let manifest = Manifest::new(body).map_err(|reason| InvalidYaml(format!("object {}: {reason}", index + 1)))?;
        let id = &manifest.id;
        if id.kind == "LimitRange" && id.name == LIMIT_RANGE_NAME {
            return Err(InvalidYaml(format!("{id} has a name that is reserved for Hanse")));
        }
        if !names.insert([id.group(), id.kind.as_str(), id.namespace.as_str(), id.name.as_str()].join("/")) {
            return Err(InvalidYaml(format!("{id} appears twice")));
        }
        kinds.insert((id.api_version.clone(), id.kind.clone()));
        manifests.push(manifest);
    }

    if kinds.len() > MAX_KINDS {
        return Err(InvalidYaml(format!("must have at most {MAX_KINDS} different kinds")));
    }
    manifests.sort_by_key(|manifest| manifest.id.rank());
    Ok(manifests)
}
