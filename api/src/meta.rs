//! Object metadata from `hanse-meta`, and helpers that describe preserved fields in a kind's schema.

use crate::schema::{PRESERVE_UNKNOWN, json_schema};
use hanse_meta::kinds::KindName;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use hanse_meta::{Condition, ObjectMeta};

/// An object with a typed spec and status, in the form used for storage and on the wire.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Object<Spec, Stat> {
    /// Group and version, such as `hanse.dev/v1`.
    #[serde(default)]
    pub api_version: String,
    /// Kind, such as `Region`.
    #[serde(default)]
    pub kind: String,
    /// Standard object metadata.
    #[serde(default)]
    pub metadata: ObjectMeta,
    /// Desired state.
    #[serde(default)]
    pub spec: Spec,
    /// Observed state.
    #[serde(default)]
    pub status: Stat,
}

impl<Spec, Stat: Default> Object<Spec, Stat> {
    /// Creates an object of `kind` with an empty status. Pass an empty namespace for a cluster-scoped kind.
    pub fn new(kind: &KindName, namespace: &str, name: impl Into<String>, spec: Spec) -> Self {
        let metadata = ObjectMeta {
            name: name.into(),
            namespace: (!namespace.is_empty()).then(|| namespace.to_owned()),
            ..ObjectMeta::default()
        };
        Self {
            api_version: kind.api_version(),
            kind: kind.kind.to_owned(),
            metadata,
            spec,
            status: Stat::default(),
        }
    }
}

/// An object whose `spec` has a schema.
pub trait HasSpec {
    /// Returns the schema of `spec`.
    fn spec_schema() -> Value;
}

impl<Spec: JsonSchema, Stat> HasSpec for Object<Spec, Stat> {
    fn spec_schema() -> Value {
        json_schema::<Spec>()
    }
}

impl<Spec, Stat> Object<Spec, Stat> {
    /// Sets the metadata that the API server gives a new object.
    #[must_use]
    pub fn created(mut self, uid: String, now: hanse_meta::Timestamp) -> Self {
        let meta = &mut self.metadata;
        meta.uid = uid;
        meta.generation = 1;
        meta.creation_timestamp = Some(now);
        self
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    /// Returns the namespace, which is empty for a cluster-scoped kind.
    pub fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }
}

/// Adds fields that the Rust type does not have to its schema, each with a name, a JSON type and a description.
pub(crate) fn add_preserved_fields(schema: &mut Schema, fields: &[(&str, &str, &str)]) {
    let properties = schema.ensure_object().entry("properties").or_insert_with(|| json!({}));
    let Some(properties) = properties.as_object_mut() else {
        return;
    };
    for (name, json_type, description) in fields {
        properties
            .entry(*name)
            .or_insert(preserved_field(json_type, description));
    }
}

/// Returns the schema of a field whose content is not checked.
pub(crate) fn preserved_field(json_type: &str, description: &str) -> Value {
    match json_type {
        "object" => json!({ "type": json_type, "description": description, PRESERVE_UNKNOWN: true }),
        "array" => json!({ "type": json_type, "description": description, "items": { PRESERVE_UNKNOWN: true } }),
        _ => json!({ "type": json_type, "description": description }),
    }
}

/// Returns the schema of an object with any fields.
pub(crate) fn any_object(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true })
}

pub(crate) const fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// Returns true if a field has its default value, so that it need not be serialized.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
