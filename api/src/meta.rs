//! Object metadata from `hanse-meta`, and helpers that describe preserved fields in a kind's schema.

use hanse_meta::kinds::KindName;
use schemars::Schema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use hanse_meta::object::{Condition, ObjectMeta, set_condition};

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

impl<Spec, Stat> Object<Spec, Stat> {
    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    /// Returns the namespace, which is empty for a cluster-scoped kind.
    pub fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }
}

/// Suffix of the description of a field that Hanse does not implement. Setting such a field gives a warning and a
/// `SpecSupported=False` condition, or an error if the kind has no conditions.
pub const IGNORED_FIELD_NOTE: &str = "Not supported in this version.";

/// Adds fields to a schema that are stored but ignored, although users may expect them to have an effect.
pub(crate) fn add_ignored_fields(schema: &mut Schema, fields: &[(&str, &str)]) {
    for (name, description) in fields {
        add_preserved_fields(schema, &[(name, &format!("{description} {IGNORED_FIELD_NOTE}"))]);
    }
}

/// Adds fields to a schema that are stored as they are, each with a description.
pub(crate) fn add_preserved_fields(schema: &mut Schema, fields: &[(&str, &str)]) {
    let properties = schema.ensure_object().entry("properties").or_insert_with(|| json!({}));
    let Some(properties) = properties.as_object_mut() else {
        return;
    };
    for (name, description) in fields {
        let mut property = preserved_field_schema(name);
        property["description"] = (*description).into();
        properties.entry(*name).or_insert(property);
    }
}

/// Returns the schema of a preserved field. vCluster Platform gives a name the same type in all kinds. Fields that
/// [`crate::access`] reads are described in full, and others only by their outermost type.
fn preserved_field_schema(name: &str) -> Value {
    const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";
    let scalar = |type_name: &str, description: &str| json!({ "type": type_name, "description": description });
    let text = |description: &str| scalar("string", description);
    let list = |items: Value, description: &str| json!({ "type": "array", "items": items, "description": description });
    let names = |description: &str| list(json!({ "type": "string" }), description);
    let object = |properties: Value| json!({ "type": "object", "properties": properties, PRESERVE_UNKNOWN: true });
    let (users, teams) = (
        names("Names of users. `*` matches all users."),
        names("Names of teams."),
    );
    let role_rule = object(json!({
        "users": users, "teams": teams, "clusterRole": text("ClusterRole that they have in the tenant cluster."),
    }));
    match name {
        "owner" => object(json!({ "user": text("Name of a user."), "team": text("Name of a team.") })),
        "access" => {
            let entry = object(json!({
                "name": text("Name of the entry."), "users": users, "teams": teams,
                "verbs": names("Allowed verbs."), "subresources": names("Subresources that the verbs also apply to."),
            }));
            list(entry, "")
        }
        "extraAccessRules" => list(role_rule, ""),
        "template" => {
            let mut access = object(json!({
                "defaultClusterRole": text("ClusterRole of the users that no rule matches."),
                "rules": list(role_rule, "Rules that grant roles inside the tenant cluster."),
            }));
            access["description"] = "Roles inside the tenant cluster.".into();
            let strings = |description: &str| json!({ "type": "object", "additionalProperties": text("Value of the key."), "description": description });
            let mut metadata = object(json!({ "labels": strings("Labels."), "annotations": strings("Annotations.") }));
            metadata["description"] = "Labels and annotations that are set on the tenant cluster.".into();
            let mut instance = object(json!({ "metadata": metadata }));
            instance["description"] = "Settings of the VirtualClusterInstance.".into();
            object(json!({ "access": access, "instanceTemplate": instance, "metadata": metadata }))
        }
        "requireTemplate" => object(json!({ "disabled": scalar("boolean", "If true, no template is required.") })),
        "metadata" => object(json!({
            "labels": { "type": "object", "additionalProperties": text("Value of the label."), "description": "Labels." },
        })),
        "deployHash"
        | "description"
        | "displayName"
        | "group"
        | "icon"
        | "key"
        | "managementNamespace"
        | "parameters"
        | "serviceUID"
        | "subject" => text(""),
        "canUpdate" | "canUse" | "external" | "ignoreReconciliation" | "local" | "networkPeer" | "standalone" => {
            scalar("boolean", "")
        }
        "priority" | "ttl" => scalar("integer", ""),
        "allowedRunners" | "clusters" | "imagePullSecrets" => list(json!({ PRESERVE_UNKNOWN: true }), ""),
        _ => json!({ "type": "object", PRESERVE_UNKNOWN: true }),
    }
}

pub(crate) const fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// Returns true if a field has its default value, so that it need not be serialized.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
