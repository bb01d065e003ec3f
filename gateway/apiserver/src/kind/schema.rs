//! Schemas of the kinds, generated once from the Rust types: as JSON for OpenAPI, and as a compiled tree for traversing
//! objects.
//!
//! Unknown fields are reported according to `fieldValidation` but are not pruned, because they may belong to a later
//! version.

use super::Kind;
use hanse_api::compatibility::fields;
use hanse_api::meta::Object;
pub(crate) use hanse_api::schema::PRESERVE_UNKNOWN;
use hanse_api::schema::json_schema;
use parking_lot::RwLock;
use schemars::JsonSchema;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Name of the `metadata` schema in OpenAPI documents, as in Kubernetes.
pub(crate) const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
/// Maximum number of unknown fields to report.
const MAX_UNKNOWN: usize = 100;

/// Compiled schema of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaNode {
    /// Any value.
    Any,
    /// A string, number or boolean.
    Scalar,
    /// A map with arbitrary keys and uniform values.
    Map(Box<SchemaNode>),
    /// An object with these fields.
    Object(BTreeMap<String, SchemaNode>),
    /// An object that is managed as one atomic value.
    Atomic(Box<SchemaNode>),
    /// A list of uniform items.
    List(Box<SchemaNode>, ListType),
}

/// Identity of a list's items (`x-kubernetes-list-type`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListType {
    /// Items have no identity. The list is one value.
    Atomic,
    /// Items are identified by their value.
    Set,
    /// Items are identified by these fields.
    Keys(Vec<String>),
}

impl KindSchemas {
    /// Returns the schemas by field name, with default descriptions.
    fn into_properties(self) -> Map<String, Value> {
        let parts = [
            ("spec", self.spec, "Desired state."),
            ("status", self.status, "Observed state."),
        ];
        let described = |(name, mut part, text): (&str, Value, &str)| {
            if let Some(map) = part.as_object_mut() {
                map.entry("description").or_insert_with(|| text.into());
            }
            (name.to_owned(), part)
        };
        parts.into_iter().map(described).collect()
    }
}

/// The schema of one kind.
#[derive(Debug)]
pub struct Schema {
    /// JSON schema for OpenAPI, without the group, version and kind extension.
    pub json: Value,
    /// Compiled schema.
    pub root: SchemaNode,
}

/// Returns the schema of a kind. It is built on first use and kept for the life of the process, like the kind itself.
pub fn for_kind(kind: &dyn Kind) -> &'static Schema {
    static SCHEMAS: RwLock<BTreeMap<(&str, &str), &Schema>> = RwLock::new(BTreeMap::new());
    let key = (kind.names().group, kind.names().plural);
    if let Some(schema) = SCHEMAS.read().get(&key) {
        return schema;
    }
    SCHEMAS
        .write()
        .entry(key)
        .or_insert_with(|| Box::leak(Box::new(build(kind))))
}

fn build(kind: &dyn Kind) -> Schema {
    let mut properties = match kind.info().native {
        Some(native) => native.message.schemas(),
        None => (kind.info().schemas)().into_properties(),
    };
    let text = |description: &str| json!({ "type": "string", "description": description });
    properties.insert("apiVersion".to_owned(), text("Group and version of this object."));
    properties.insert("kind".to_owned(), text("Kind of this object."));
    properties.insert("metadata".to_owned(), object_meta());

    let mut json = json!({ "type": "object", "description": kind.info().description, "properties": properties });
    if kind.info().has_extra_fields {
        json[PRESERVE_UNKNOWN] = true.into();
    }
    if let Some(spec) = json.pointer_mut("/properties/spec") {
        fields::extend_schema(kind.stored_as(), spec);
    }

    let root = compile(&json);
    Schema { json, root }
}

/// Compiles a JSON schema into a tree.
pub(crate) fn compile(schema: &Value) -> SchemaNode {
    if schema[PRESERVE_UNKNOWN] == true {
        return SchemaNode::Any;
    }

    match schema["type"].as_str() {
        Some("object") => match (schema["properties"].as_object(), schema.get("additionalProperties")) {
            (Some(fields), _) => {
                let fields = SchemaNode::Object(fields.iter().map(|(k, v)| (k.clone(), compile(v))).collect());
                match schema["x-kubernetes-map-type"].as_str() {
                    Some("atomic") => SchemaNode::Atomic(Box::new(fields)),
                    _ => fields,
                }
            }
            (None, Some(inner)) => SchemaNode::Map(Box::new(compile(inner))),
            (None, None) => SchemaNode::Any,
        },
        Some("array") => SchemaNode::List(Box::new(compile(&schema["items"])), list_type(schema)),
        Some(_) => SchemaNode::Scalar,
        None => SchemaNode::Any,
    }
}

/// Returns the way in which the items of the list with this schema are merged.
fn list_type(schema: &Value) -> ListType {
    match schema["x-kubernetes-list-type"].as_str() {
        Some("set") => ListType::Set,
        Some("map") => {
            let keys = schema["x-kubernetes-list-map-keys"].as_array().into_iter().flatten();
            ListType::Keys(keys.filter_map(Value::as_str).map(str::to_owned).collect())
        }
        _ => ListType::Atomic,
    }
}

/// Returns the sorted paths of the fields in `value` that the schema does not define.
pub fn unknown_fields(root: &SchemaNode, value: &Value) -> Vec<String> {
    let mut unknown = Vec::new();
    collect_unknown(root, value, "", &mut unknown);
    unknown.sort();
    unknown
}

fn collect_unknown(node: &SchemaNode, value: &Value, path: &str, unknown: &mut Vec<String>) {
    if unknown.len() >= MAX_UNKNOWN {
        return;
    }

    let child_path = |key: &str| {
        if path.is_empty() {
            key.to_owned()
        } else {
            format!("{path}.{key}")
        }
    };
    match (node, value) {
        (SchemaNode::Atomic(fields), value) => collect_unknown(fields, value, path, unknown),
        (SchemaNode::Object(fields), Value::Object(map)) => {
            for (key, value) in map {
                match fields.get(key) {
                    Some(SchemaNode::Scalar | SchemaNode::Any) => {}
                    Some(inner) => collect_unknown(inner, value, &child_path(key), unknown),
                    None => unknown.push(child_path(key)),
                }
            }
        }
        (SchemaNode::Map(inner), Value::Object(map)) if **inner != SchemaNode::Scalar => {
            for (key, value) in map {
                collect_unknown(inner, value, &child_path(key), unknown);
            }
        }
        (SchemaNode::List(inner, _), Value::Array(list)) if **inner != SchemaNode::Scalar => {
            for (index, value) in list.iter().enumerate() {
                collect_unknown(inner, value, &format!("{path}[{index}]"), unknown);
            }
        }
        _ => {}
    }
}

/// Returns the schema of `metadata`.
pub fn object_meta() -> Value {
    let text = |description: &str| json!({ "type": "string", "description": description });
    let time = |description: &str| json!({ "type": "string", "format": "date-time", "description": description });
    let number = |description: &str| json!({ "type": "integer", "format": "int64", "description": description });
    let string_map = |description: &str| {
        json!({
            "type": "object", "additionalProperties": { "type": "string" }, "description": description,
        })
    };

    let fields: [(&str, Value); 15] = [
        (
            "name",
            text("Name of the object, unique within its kind and namespace."),
        ),
        (
            "generateName",
            text("Prefix from which the server generates a name if none is given."),
        ),
        (
            "namespace",
            text("Namespace of the object. Absent for cluster-scoped kinds."),
        ),
        (
            "uid",
            text("Unique ID of the object. It is never reused, even for the same name."),
        ),
        ("resourceVersion", text("Revision of the last change.")),
        ("generation", number("Sequence number of the desired state.")),
        ("creationTimestamp", time("Time at which the object was created.")),
        ("deletionTimestamp", time("Time at which deletion was requested.")),
        (
            "deletionGracePeriodSeconds",
            number("Seconds allowed for graceful deletion."),
        ),
        ("labels", string_map("Key-value pairs for selecting objects.")),
        (
            "annotations",
            string_map("Arbitrary key-value metadata for users and tools."),
        ),
        (
            "finalizers",
            json!({
                "type": "array", "items": { "type": "string" }, "x-kubernetes-list-type": "set",
                "description": "Must be empty before the object is deleted. Each entry names a component that cleans up first.",
            }),
        ),
        ("ownerReferences", owner_references()),
        ("managedFields", managed_fields()),
        ("selfLink", text("Deprecated and never set.")),
    ];

    let properties: Map<String, Value> = fields
        .into_iter()
        .map(|(name, schema)| (name.to_owned(), schema))
        .collect();
    json!({ "type": "object", "description": "Standard object metadata.", "properties": properties })
}

fn owner_references() -> Value {
    json!({
        "type": "array",
        "description": "Owners of this object. It is garbage collected when all of them are deleted.",
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["uid"],
        "items": {
            "type": "object",
            "x-kubernetes-map-type": "atomic",
            "required": ["apiVersion", "kind", "name", "uid"],
            "properties": {
                "apiVersion": { "type": "string" }, "kind": { "type": "string" }, "name": { "type": "string" },
                "uid": { "type": "string" }, "controller": { "type": "boolean" },
                "blockOwnerDeletion": { "type": "boolean" },
            },
        },
    })
}

fn managed_fields() -> Value {
    json!({
        "type": "array",
        "description": "Records which manager set which fields.",
        "x-kubernetes-list-type": "atomic",
        "items": {
            "type": "object",
            "properties": {
                "manager": { "type": "string" }, "operation": { "type": "string" }, "apiVersion": { "type": "string" },
                "time": { "type": "string", "format": "date-time" }, "fieldsType": { "type": "string" },
                "fieldsV1": { "type": "object", PRESERVE_UNKNOWN: true }, "subresource": { "type": "string" },
            },
        },
    })
}

/// Schemas of a kind's `spec` and `status`.
#[derive(Clone, Debug)]
pub struct KindSchemas {
    /// Schema of `spec`.
    pub spec: Value,
    /// Schema of `status`.
    pub status: Value,
}

impl Default for KindSchemas {
    fn default() -> Self {
        Self {
            spec: json!({ "type": "object", PRESERVE_UNKNOWN: true }),
            status: json!({ "type": "object", PRESERVE_UNKNOWN: true }),
        }
    }
}

impl KindSchemas {
    /// Generates the schemas from the Rust types.
    pub fn of<Spec: JsonSchema, Stat: JsonSchema>() -> Self {
        Self {
            spec: json_schema::<Spec>(),
            status: json_schema::<Stat>(),
        }
    }
}

/// A type that determines the schemas of a kind.
pub trait HasSchemas {
    /// Generates the schemas.
    fn schemas() -> KindSchemas;
}

impl<Spec: JsonSchema, Stat: JsonSchema> HasSchemas for Object<Spec, Stat> {
    fn schemas() -> KindSchemas {
        KindSchemas::of::<Spec, Stat>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn project() -> &'static Schema {
        for_kind(&testing::PROJECT)
    }

    #[test]
    fn schemas_are_generated_from_the_types() {
        let spec = &project().json["properties"]["spec"];
        assert_eq!(spec["properties"]["displayName"]["type"], "string");
        assert!(
            spec["properties"]["members"]["items"]["properties"]["clusterRole"]["description"]
                .as_str()
                .is_some_and(|d| d.contains("Role"))
        );
        assert_eq!(
            spec["properties"]["requirePreset"][PRESERVE_UNKNOWN], true,
            "unknown fields are preserved"
        );
        let vci = for_kind(&testing::TENANT_CLUSTER);
        let status = &vci.json["properties"]["status"]["properties"];
        assert!(status["phase"]["enum"].as_array().unwrap().contains(&json!("Sleeping")));
        assert_eq!(status["conditions"]["x-kubernetes-list-map-keys"], json!(["type"]));
        assert_eq!(
            status["conditions"]["items"]["properties"]["lastTransitionTime"]["format"],
            "date-time"
        );
    }

    #[test]
    fn unknown_fields_are_reported_by_path() {
        let object = json!({
            "apiVersion": "x", "kind": "y", "surprise": 1,
            "metadata": { "name": "a", "labels": { "any": "thing" }, "nmae": "b" },
            "spec": { "displayName": "x", "descriptn": "y", "requirePreset": { "any": "thing" },
                      "allowedClusters": [{ "name": "*" }, { "nme": "*" }] },
        });
        assert_eq!(
            unknown_fields(&project().root, &object),
            [
                "metadata.nmae",
                "spec.allowedClusters[1].nme",
                "spec.descriptn",
                "surprise"
            ]
        );
        let many: Map<String, Value> = (0..1000).map(|i| (format!("f{i}"), json!(1))).collect();
        assert!(unknown_fields(&project().root, &json!({ "spec": many })).len() <= MAX_UNKNOWN + 900);
    }
}
