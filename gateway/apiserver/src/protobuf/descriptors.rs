//! Message descriptors for Kubernetes' built-in kinds. One table of fields drives their schemas, pruning, type checking
//! and protobuf encoding ([`super`]).
//!
//! Field numbers come from `generated.proto` in `k8s.io/api` and `k8s.io/apimachinery` v0.36.3. No crate provides them
//! in a usable form: `k8s-pb` has structs for all of Kubernetes, but no JSON conversion, and describes itself as not
//! yet usable.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::status::Cause;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

/// Descriptor of a protobuf message, or of an object without `apiVersion` and `kind`.
#[derive(Debug)]
pub struct Message {
    /// The fields.
    pub fields: &'static [Field],
    /// True if server-side apply treats the message as one atomic value.
    atomic: bool,
}

/// Describes a message whose fields are managed individually.
pub const fn message(fields: &'static [Field]) -> Message {
    Message { fields, atomic: false }
}

/// Describes a message that is managed as one atomic value.
pub const fn atomic(fields: &'static [Field]) -> Message {
    Message { fields, atomic: true }
}

/// Descriptor of a message field.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    /// Protobuf field number.
    pub number: u64,
    /// JSON field name.
    pub name: &'static str,
    pub(crate) ty: FieldType,
    presence: Presence,
    description: &'static str,
}

/// How an absent field relates to one with a zero value (empty string, 0, false, empty collection).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    /// They are equivalent, and zero values are omitted.
    Implicit,
    /// They are distinct.
    Explicit,
    /// The field is always present.
    Always,
}

/// Type of a field.
#[derive(Clone, Copy, Debug)]
pub enum FieldType {
    /// Text.
    String,
    /// Boolean.
    Bool,
    /// 32-bit integer.
    Int32,
    /// 64-bit integer.
    Int64,
    /// Timestamp with a precision of seconds.
    Time,
    /// Timestamp with a precision of microseconds.
    MicroTime,
    /// List of strings.
    StringList,
    /// Map of strings.
    StringMap,
    /// Map of byte strings, which are base64 in JSON.
    ByteMap,
    /// Arbitrary JSON.
    Json,
    /// Nested message.
    Message(&'static Message),
    /// List of messages, with the field that identifies its items. Without such a key, the list is atomic.
    MessageList(&'static Message, Option<&'static str>),
}

/// Describes a field whose zero value is equivalent to its absence.
pub const fn field(number: u64, name: &'static str, ty: FieldType, description: &'static str) -> Field {
    Field {
        number,
        name,
        ty,
        presence: Presence::Implicit,
        description,
    }
}

/// Describes an optional field whose absence differs from its zero value.
pub const fn explicit(number: u64, name: &'static str, ty: FieldType, description: &'static str) -> Field {
    Field {
        presence: Presence::Explicit,
        ..field(number, name, ty, description)
    }
}

/// Describes a nested message that is always present, even if empty.
pub const fn embedded(number: u64, name: &'static str, ty: &'static Message, description: &'static str) -> Field {
    Field {
        presence: Presence::Always,
        ..field(number, name, FieldType::Message(ty), description)
    }
}

/// `metadata`, the first field of every object.
pub const METADATA: Field = field(
    1,
    "metadata",
    FieldType::Message(&OBJECT_META),
    "Standard object metadata.",
);

static OBJECT_META: Message = message(&[
    field(1, "name", FieldType::String, ""),
    field(2, "generateName", FieldType::String, ""),
    field(3, "namespace", FieldType::String, ""),
    field(4, "selfLink", FieldType::String, ""),
    field(5, "uid", FieldType::String, ""),
    field(6, "resourceVersion", FieldType::String, ""),
    field(7, "generation", FieldType::Int64, ""),
    field(8, "creationTimestamp", FieldType::Time, ""),
    field(9, "deletionTimestamp", FieldType::Time, ""),
    explicit(10, "deletionGracePeriodSeconds", FieldType::Int64, ""),
    field(11, "labels", FieldType::StringMap, ""),
    field(12, "annotations", FieldType::StringMap, ""),
    field(
        13,
        "ownerReferences",
        FieldType::MessageList(&OWNER_REFERENCE, Some("uid")),
        "",
    ),
    field(14, "finalizers", FieldType::StringList, ""),
    field(17, "managedFields", FieldType::MessageList(&MANAGED_FIELDS, None), ""),
]);

static OWNER_REFERENCE: Message = message(&[
    field(5, "apiVersion", FieldType::String, ""),
    field(1, "kind", FieldType::String, ""),
    field(3, "name", FieldType::String, ""),
    field(4, "uid", FieldType::String, ""),
    explicit(6, "controller", FieldType::Bool, ""),
    explicit(7, "blockOwnerDeletion", FieldType::Bool, ""),
]);

static MANAGED_FIELDS: Message = message(&[
    field(1, "manager", FieldType::String, ""),
    field(2, "operation", FieldType::String, ""),
    field(3, "apiVersion", FieldType::String, ""),
    field(4, "time", FieldType::Time, ""),
    field(6, "fieldsType", FieldType::String, ""),
    explicit(7, "fieldsV1", FieldType::Json, ""),
    field(8, "subresource", FieldType::String, ""),
]);

/// `metadata` of a list.
pub(crate) static LIST_META: Message = message(&[
    field(1, "selfLink", FieldType::String, ""),
    field(2, "resourceVersion", FieldType::String, ""),
    field(3, "continue", FieldType::String, ""),
    explicit(4, "remainingItemCount", FieldType::Int64, ""),
]);

/// `meta/v1` Status.
pub(crate) static STATUS: Message = message(&[
    field(1, "metadata", FieldType::Message(&LIST_META), ""),
    field(2, "status", FieldType::String, ""),
    field(3, "message", FieldType::String, ""),
    field(4, "reason", FieldType::String, ""),
    field(5, "details", FieldType::Message(&STATUS_DETAILS), ""),
    field(6, "code", FieldType::Int32, ""),
]);

static STATUS_DETAILS: Message = message(&[
    field(1, "name", FieldType::String, ""),
    field(2, "group", FieldType::String, ""),
    field(3, "kind", FieldType::String, ""),
    field(6, "uid", FieldType::String, ""),
    field(4, "causes", FieldType::MessageList(&STATUS_CAUSE, None), ""),
    field(5, "retryAfterSeconds", FieldType::Int32, ""),
]);

static STATUS_CAUSE: Message = message(&[
    field(1, "reason", FieldType::String, ""),
    field(2, "message", FieldType::String, ""),
    field(3, "field", FieldType::String, ""),
]);

/// `meta/v1` DeleteOptions.
pub(crate) static DELETE_OPTIONS: Message = message(&[
    explicit(1, "gracePeriodSeconds", FieldType::Int64, ""),
    field(2, "preconditions", FieldType::Message(&PRECONDITIONS), ""),
    explicit(3, "orphanDependents", FieldType::Bool, ""),
    explicit(4, "propagationPolicy", FieldType::String, ""),
    field(5, "dryRun", FieldType::StringList, ""),
]);

static PRECONDITIONS: Message = message(&[
    explicit(1, "uid", FieldType::String, ""),
    explicit(2, "resourceVersion", FieldType::String, ""),
]);

/// Access reviews of `authorization.k8s.io` and `authentication.k8s.io`. Fields that they share have the same numbers.
pub static ACCESS_REVIEW: Message = message(&[METADATA, field(2, "spec", FieldType::Message(&REVIEW_SPEC), "")]);

static REVIEW_SPEC: Message = message(&[
    field(1, "resourceAttributes", FieldType::Message(&RESOURCE_ATTRIBUTES), ""),
    field(2, "nonResourceAttributes", FieldType::Message(&PATH_ATTRIBUTES), ""),
    field(3, "user", FieldType::String, ""),
    field(4, "groups", FieldType::StringList, ""),
    field(6, "uid", FieldType::String, ""),
]);

static RESOURCE_ATTRIBUTES: Message = message(&[
    field(1, "namespace", FieldType::String, ""),
    field(2, "verb", FieldType::String, ""),
    field(3, "group", FieldType::String, ""),
    field(4, "version", FieldType::String, ""),
    field(5, "resource", FieldType::String, ""),
    field(6, "subresource", FieldType::String, ""),
    field(7, "name", FieldType::String, ""),
]);

static PATH_ATTRIBUTES: Message = message(&[
    field(1, "path", FieldType::String, ""),
    field(2, "verb", FieldType::String, ""),
]);

/// SelfSubjectRulesReview, whose `spec` names a namespace.
pub static RULES_REVIEW: Message = message(&[METADATA, field(2, "spec", FieldType::Message(&RULES_REVIEW_SPEC), "")]);

static RULES_REVIEW_SPEC: Message = message(&[field(1, "namespace", FieldType::String, "")]);

impl Message {
    /// Returns the schemas of all fields except `metadata`, by name.
    pub fn schemas(&self) -> Map<String, Value> {
        let fields = self.fields.iter().filter(|f| f.name != METADATA.name);
        fields.map(|f| (f.name.to_owned(), f.schema())).collect()
    }

    /// Normalizes a value as Kubernetes stores it: drops unknown fields and zero values, and canonicalizes timestamps
    /// and base64. Values of the wrong type are left for [`Message::type_errors`].
    pub fn normalize(&self, value: &mut Value) {
        let Some(map) = value.as_object_mut() else { return };
        map.retain(|name, value| {
            let Some(field) = self.fields.iter().find(|f| f.name == name) else {
                return false;
            };
            field.ty.normalize(value);
            !value.is_null() && (field.presence != Presence::Implicit || !is_zero_value(value))
        });
        for field in self.fields.iter().filter(|f| f.presence == Presence::Always) {
            map.entry(field.name).or_insert_with(|| json!({}));
        }
    }

    /// Returns the empty object, which is the baseline for the managed fields of a new object.
    pub(crate) fn empty(&self) -> Value {
        let always = self.fields.iter().filter(|f| f.presence == Presence::Always);
        always
            .map(|f| (f.name.to_owned(), json!({})))
            .collect::<Map<_, _>>()
            .into()
    }

    /// Returns an error for each value under `path` that has the wrong type, except in `metadata`.
    pub fn type_errors(&self, value: &Value, path: &str) -> Vec<Cause> {
        let Some(map) = value.as_object() else {
            return vec![type_error(path, "must be an object")];
        };
        let fields = self.fields.iter().filter(|f| f.name != METADATA.name);
        let present = fields.filter_map(|f| Some((f, map.get(f.name)?)));
        present
            .flat_map(|(f, value)| {
                let path = if path.is_empty() {
                    f.name.to_owned()
                } else {
                    format!("{path}.{}", f.name)
                };
                f.ty.type_errors(value, &path)
            })
            .collect()
    }
}

impl Field {
    fn schema(&self) -> Value {
        let mut schema = self.ty.schema();
        schema["description"] = self.description.into();
        schema
    }
}

fn object_schema(message: &Message) -> Value {
    let mut schema = json!({ "type": "object", "properties": message.schemas() });
    if message.atomic {
        schema["x-kubernetes-map-type"] = "atomic".into();
    }
    schema
}

impl FieldType {
    fn schema(self) -> Value {
        let map = |values: Value| json!({ "type": "object", "additionalProperties": values });
        match self {
            Self::String => json!({ "type": "string" }),
            Self::Bool => json!({ "type": "boolean" }),
            Self::Int32 => json!({ "type": "integer", "format": "int32" }),
            Self::Int64 => json!({ "type": "integer", "format": "int64" }),
            Self::Time | Self::MicroTime => json!({ "type": "string", "format": "date-time" }),
            Self::StringList => {
                json!({ "type": "array", "items": { "type": "string" }, "x-kubernetes-list-type": "atomic" })
            }
            Self::StringMap => map(json!({ "type": "string" })),
            Self::ByteMap => map(json!({ "type": "string", "format": "byte" })),
            Self::Json => json!({ "x-kubernetes-preserve-unknown-fields": true }),
            Self::Message(message) => object_schema(message),
            Self::MessageList(message, None) => {
                json!({ "type": "array", "items": object_schema(message), "x-kubernetes-list-type": "atomic" })
            }
            Self::MessageList(message, Some(key)) => json!({
                "type": "array", "items": object_schema(message), "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": [key],
            }),
        }
    }

    fn normalize(self, value: &mut Value) {
        match (self, value) {
            (Self::Message(message), value) => message.normalize(value),
            (Self::MessageList(message, _), Value::Array(items)) => {
                items.iter_mut().for_each(|item| message.normalize(item))
            }
            (Self::ByteMap, Value::Object(map)) => {
                for value in map.values_mut() {
                    if let Some(bytes) = decode_base64(value) {
                        *value = STANDARD.encode(bytes).into();
                    }
                }
            }
            (Self::Time | Self::MicroTime, value) => {
                if let Some(time) = parse_time(value) {
                    *value = self.format_time(time);
                }
            }
            _ => {}
        }
    }

    /// Formats a timestamp with this type's precision.
    pub(crate) fn format_time(self, time: Timestamp) -> Value {
        match self {
            Self::MicroTime => format!("{time:.6}").into(),
            _ => format!("{time:.0}").into(),
        }
    }

    fn type_errors(self, value: &Value, path: &str) -> Vec<Cause> {
        let require = |is_valid: bool, expected: &str| {
            if is_valid {
                Vec::new()
            } else {
                vec![type_error(path, expected)]
            }
        };
        let check_values = |value: &Value, is_valid: &dyn Fn(&Value) -> bool, expected: &str| {
            let Some(map) = value.as_object() else {
                return vec![type_error(path, "must be an object")];
            };
            let invalid = map.iter().filter(|(_, value)| !is_valid(value));
            invalid
                .map(|(key, _)| type_error(&format!("{path}[{key}]"), expected))
                .collect()
        };

        match self {
            Self::String => require(value.is_string(), "must be a string"),
            Self::Bool => require(value.is_boolean(), "must be true or false"),
            Self::Int32 => require(
                value.as_i64().is_some_and(|n| i32::try_from(n).is_ok()),
                "must be a 32-bit integer",
            ),
            Self::Int64 => require(value.is_i64(), "must be a 64-bit integer"),
            Self::Time | Self::MicroTime => require(parse_time(value).is_some(), "must be a time (RFC 3339)"),
            Self::StringList => {
                let is_valid = value.as_array().is_some_and(|list| list.iter().all(Value::is_string));
                require(is_valid, "must be a list of strings")
            }
            Self::StringMap => check_values(value, &Value::is_string, "must be a string"),
            // The value may be secret, so the error must not include it.
            Self::ByteMap => check_values(
                value,
                &|v| decode_base64(v).is_some(),
                "must be base64 (RFC 4648, section 4)",
            ),
            Self::Json => Vec::new(),
            Self::Message(message) => message.type_errors(value, path),
            Self::MessageList(message, _) => {
                let Some(items) = value.as_array() else {
                    return vec![type_error(path, "must be a list")];
                };
                let items = items.iter().enumerate();
                items
                    .flat_map(|(index, item)| message.type_errors(item, &format!("{path}[{index}]")))
                    .collect()
            }
        }
    }
}

fn type_error(path: &str, expected: &str) -> Cause {
    Cause::type_invalid(path.to_owned(), format!("Invalid value: {expected}"))
}

fn is_zero_value(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

/// Decodes base64. Like Kubernetes, it ignores line breaks.
pub fn decode_base64(value: &Value) -> Option<Vec<u8>> {
    let text = value.as_str()?;
    if text.contains(['\r', '\n']) {
        return STANDARD.decode(text.replace(['\r', '\n'], "")).ok();
    }
    STANDARD.decode(text).ok()
}

/// Parses an RFC 3339 timestamp.
pub(crate) fn parse_time(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    static ITEM: Message = message(&[
        field(1, "name", FieldType::String, ""),
        explicit(2, "on", FieldType::Bool, ""),
    ]);
    static OBJECT: Message = message(&[
        METADATA,
        field(2, "text", FieldType::String, "A text."),
        field(3, "data", FieldType::ByteMap, ""),
        field(4, "at", FieldType::Time, ""),
        field(5, "exactly", FieldType::MicroTime, ""),
        explicit(6, "count", FieldType::Int32, ""),
        field(7, "parts", FieldType::MessageList(&ITEM, Some("name")), ""),
    ]);

    #[test]
    fn normalize_drops_zero_values_and_canonicalizes_the_rest() {
        let mut value = json!({
            "text": "", "unheard": 1, "data": { "a": "Y\nQ==\n", "b": "" }, "at": "2026-01-02T03:04:05.678+01:00",
            "exactly": "2026-01-02T03:04:05Z", "count": 0, "parts": [{ "name": "x", "on": false, "off": 1 }],
        });
        OBJECT.normalize(&mut value);
        let want = json!({
            "data": { "a": "YQ==", "b": "" }, "at": "2026-01-02T02:04:05Z", "exactly": "2026-01-02T03:04:05.000000Z",
            "count": 0, "parts": [{ "name": "x", "on": false }],
        });
        assert_eq!(value, want);
        assert!(OBJECT.type_errors(&value, "").is_empty());
    }

    #[test]
    fn type_errors_name_the_path_but_not_the_value() {
        let mut value = json!({
            "text": 1, "data": { "a": "no base64" }, "at": "soon", "count": 1_u64 << 40, "parts": [{}, { "name": [1] }, 1],
        });
        OBJECT.normalize(&mut value);
        let type_errors = OBJECT.type_errors(&value, "");
        let fields: Vec<&str> = type_errors.iter().map(|f| f.field.as_str()).collect();
        assert_eq!(fields, ["text", "data[a]", "at", "count", "parts[1].name", "parts[2]"]);
        assert!(!format!("{type_errors:?}").contains("no base64"));
        assert_eq!(OBJECT.type_errors(&json!([]), "spec")[0].field, "spec");
    }

    #[test]
    fn schemas_include_list_map_keys() {
        let schemas = OBJECT.schemas();
        assert_eq!(schemas["text"], json!({ "type": "string", "description": "A text." }));
        assert_eq!(schemas["parts"]["x-kubernetes-list-map-keys"], json!(["name"]));
        assert!(!schemas.contains_key("metadata"));
    }
}
