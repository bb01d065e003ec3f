//! The [`Kind`] trait, which describes one kind of object to the generic handlers, and helpers for implementing it.

pub mod schema;
pub mod type_check;

use crate::protobuf::descriptors::Message;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::access::Principal;
use hanse_api::json;
use hanse_api::kinds::KindName;
use hanse_api::status::{ApiResult, Cause};
use hanse_state::objects::{ObjectKey, Objects};
use schema::KindSchemas;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;

/// Verbs of a fully writable kind.
pub const ALL_VERBS: &[&str] = &[
    "create",
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "update",
    "watch",
];
/// Verbs of a read-only kind.
pub const READ_VERBS: &[&str] = &["get", "list", "watch"];

/// A column in a kind's table output.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    /// Heading.
    pub name: &'static str,
    /// `string`, `integer`, `boolean` or `date`.
    pub(crate) column_type: &'static str,
    /// 0 for a column that is always shown, 1 for `-o wide` only.
    pub(crate) priority: i32,
    /// Description of the column.
    pub description: &'static str,
}

/// Describes a column that is always shown.
pub const fn column(name: &'static str, description: &'static str) -> Column {
    Column {
        name,
        column_type: "string",
        priority: 0,
        description,
    }
}

/// Describes a column that is shown with `-o wide` only.
pub const fn wide_column(name: &'static str, description: &'static str) -> Column {
    Column {
        name,
        column_type: "string",
        priority: 1,
        description,
    }
}

/// Discovery information for a subresource.
#[derive(Clone, Copy, Debug)]
pub struct Subresource {
    /// Last segment of its path.
    pub name: &'static str,
    /// Kind of its requests and responses.
    pub kind: &'static str,
    /// Supported verbs.
    pub verbs: &'static [&'static str],
    /// One-sentence description.
    pub description: &'static str,
}

/// Author and time of a write.
#[derive(Clone, Copy, Debug)]
pub struct WriteInfo<'a> {
    /// Name of the user.
    pub user: &'a str,
    /// Value of the `User-Agent` header.
    pub user_agent: &'a str,
    /// Time of the write.
    pub now: Timestamp,
}

/// The parts of a kind that need no I/O: names, schema, defaulting and validation. See [`crate::hooks`] for the rest.
pub trait Kind: Send + Sync + 'static {
    /// Returns the group, version, kind and plural name.
    fn names(&self) -> &'static KindName;

    /// Returns the singular name in lower case.
    fn singular(&self) -> &'static str;

    /// Returns the description for OpenAPI and the API reference.
    fn description(&self) -> &'static str;

    /// Returns a valid example without `apiVersion` and `kind`, for the API reference. Null if clients cannot create
    /// this kind.
    fn example(&self) -> Value {
        Value::Null
    }

    /// Returns the short names for kubectl.
    fn short_names(&self) -> &'static [&'static str] {
        &[]
    }

    /// Returns the categories of the kind, as in `kubectl get all`.
    fn categories(&self) -> &'static [&'static str] {
        &[]
    }

    /// Returns the supported verbs.
    fn verbs(&self) -> &'static [&'static str] {
        ALL_VERBS
    }

    /// Returns true if the status is written only through a `/status` subresource.
    fn has_status(&self) -> bool {
        true
    }

    /// Returns the interval at which a watch samples the status, if that changes without a write. Only for
    /// cluster-scoped kinds with few objects. See [`crate::hooks::Hooks::sample_statuses`].
    fn status_interval(&self) -> Option<std::time::Duration> {
        None
    }

    /// Returns the subresources other than `/status`.
    fn subresources(&self) -> &'static [Subresource] {
        &[]
    }

    /// Returns a hint about what to use instead of a Kubernetes subresource that Hanse does not support.
    fn unsupported_subresource_hint(&self, _subresource: &str) -> Option<&'static str> {
        None
    }

    /// Returns the schemas of `spec` and `status`.
    fn schemas(&self) -> KindSchemas {
        KindSchemas::default()
    }

    /// Returns the properties of a Kubernetes built-in kind, or `None` for a custom kind.
    fn native(&self) -> Option<&BuiltinTraits> {
        None
    }

    /// Returns the source of the objects, if they are computed instead of stored.
    fn virtual_storage(&self) -> Option<&dyn VirtualStorage> {
        None
    }

    /// Returns warnings about a stored change, besides those for the fields that the schema marks as ignored. For a
    /// create, `old` is null.
    fn warnings(&self, _old: &Value, _new: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Returns true if objects have top-level fields besides `metadata`, `spec` and `status`.
    fn has_extra_fields(&self) -> bool {
        false
    }

    /// Returns the table columns between Name and Age.
    fn columns(&self) -> &'static [Column];

    /// Returns the values of [`Kind::columns`] for `object`.
    fn cells(&self, object: &Value) -> Vec<Value>;

    /// Returns true if objects can be created only by `POST`, because the response contains a secret that is shown
    /// once.
    fn is_created_by_post_only(&self) -> bool {
        false
    }

    /// Returns true if this kind is an alias of another kind's stored objects. Internal watchers follow the primary
    /// kind only.
    fn is_alias(&self) -> bool {
        false
    }

    /// For a kind that shows callers only their own objects, returns the ownership test. Other objects appear not to
    /// exist.
    fn owner_filter(&self) -> Option<fn(&Principal, &Value) -> bool> {
        None
    }

    /// Returns the kind under which the objects are stored.
    fn stored_as(&self) -> &'static KindName {
        self.names()
    }

    /// Returns the storage key of the object that clients call `name`, or `None` if no such object can exist.
    fn key(&self, namespace: &str, name: &str) -> Option<ObjectKey> {
        Some(ObjectKey {
            kind: *self.stored_as(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    }

    /// Returns the project that an object belongs to. Only kinds that support lists filtered by permission return
    /// `Some`.
    fn project<'a>(&self, _namespace: &'a str, _name: &'a str) -> Option<&'a str> {
        None
    }

    /// Returns the field that is stored sealed (see `backend::secret_fields`). It is in `spec`, or at the top
    /// level for built-in kinds.
    fn secret_field(&self) -> Option<&'static str> {
        None
    }

    /// Returns true if clients see objects exactly as stored: no hook below changes them and no field is sealed. Lists
    /// and watches then copy the raw bytes. `extended` is the query parameter of that name.
    fn is_served_as_stored(&self, _extended: bool) -> bool {
        false
    }

    /// Returns true if a list must add computed fields to this object, although the kind is served as stored.
    fn has_computed_fields(&self, _stored: &[u8]) -> bool {
        false
    }

    /// Converts a stored object into the form that clients see.
    fn present(&self, object: Value) -> Value {
        object
    }

    /// Converts an object into its stored form. This is the inverse of `present`.
    fn to_stored(&self, object: Value) -> Value {
        object
    }

    /// Removes the stored fields that clients must never see.
    fn redact(&self, _object: &mut Value) {}

    /// Applies defaults to a new object.
    fn prepare(&self, _object: &mut Value, _caller: &Principal) {}

    /// Applies defaults to an update.
    fn prepare_update(&self, _old: &Value, _new: &mut Value) {}

    /// Sets the server-owned fields of an update that depend on who makes it.
    fn record_caller(&self, _old: &Value, _new: &mut Value, _caller: &Principal) {}

    /// Carries out the commands that a validated write gives in annotations, or returns their errors. It may change the
    /// status and the annotations. `old` is null for a create.
    fn apply_commands(&self, _old: &Value, _new: &mut Value, _write: WriteInfo<'_>) -> Vec<Cause> {
        Vec::new()
    }

    /// Returns all validation errors of an object.
    fn validate(&self, object: &Value) -> Vec<Cause>;

    /// Returns all validation errors of an update.
    fn validate_update(&self, _old: &Value, new: &Value) -> Vec<Cause> {
        self.validate(new)
    }
}

/// Returns `group/version`, or only the version for the core group.
pub fn api_version(names: &KindName) -> String {
    if names.group.is_empty() {
        names.version.to_owned()
    } else {
        names.api_version()
    }
}

/// Decodes an object as `T`.
///
/// # Errors
///
/// Returns a validation error if the object does not match the type.
pub fn typed<T: DeserializeOwned>(object: &Value) -> Result<T, Cause> {
    json::decode(object).map_err(decode_cause)
}

/// Converts a decoding error into a validation error.
pub(crate) fn decode_cause(error: json::Error) -> Cause {
    Cause::type_invalid(error.path, format!("Invalid value: {}", error.message))
}

/// Decodes an object as `T` and runs `check` on it.
pub fn check<T: DeserializeOwned>(object: &Value, check: impl FnOnce(&T) -> Vec<Cause>) -> Vec<Cause> {
    typed(object).map_or_else(|error| vec![error], |object| check(&object))
}

/// Returns the value at a JSON pointer as a table cell.
pub fn cell(object: &Value, pointer: &str) -> Value {
    match object.pointer(pointer) {
        Some(Value::String(text)) => text.as_str().into(),
        Some(Value::Null) | None => "".into(),
        Some(other) => other.to_string().into(),
    }
}

/// Formats the age of an object in at most two units, as kubectl does.
pub(crate) fn age(object: &Value, now: Timestamp) -> String {
    let created: Option<Timestamp> = serde_json::from_value(object["metadata"]["creationTimestamp"].clone()).ok();
    created.map_or_else(|| "<unknown>".to_owned(), |created| format_age(now.since(created)))
}

fn format_age(age: Duration) -> String {
    let s = age.as_secs();
    let (m, h, d) = (s / 60, s / 3600, s / 86_400);
    let pair = |big: u64, unit: char, small: u64, small_unit: char| match small {
        0 => format!("{big}{unit}"),
        small => format!("{big}{unit}{small}{small_unit}"),
    };
    match s {
        0..120 => format!("{s}s"),
        120..600 => pair(m, 'm', s % 60, 's'),
        600..10_800 => format!("{m}m"),
        10_800..28_800 => pair(h, 'h', m % 60, 'm'),
        28_800..172_800 => format!("{h}h"),
        172_800..691_200 => pair(d, 'd', h % 24, 'h'),
        691_200..63_072_000 => format!("{d}d"),
        _ => pair(d / 365, 'y', d % 365, 'd'),
    }
}

/// Properties in which a built-in kind differs from custom resources.
#[derive(Debug)]
pub struct BuiltinTraits {
    /// Descriptor of the object's fields, which replace `spec` and `status`.
    pub message: &'static Message,
    /// True if an update may omit the `resourceVersion`.
    pub allows_unconditional_update: bool,
    /// True if an update creates a missing object.
    pub allows_create_on_update: bool,
    /// Fields that field selectors support, besides the name and namespace.
    pub selectable_fields: &'static [&'static str],
}

/// Computes the objects of a virtual kind.
#[async_trait]
pub trait VirtualStorage: Send + Sync {
    /// Returns the objects in `namespace`, or in all namespaces if it is empty, sorted by namespace and name.
    async fn list(&self, objects: &Objects, namespace: &str) -> ApiResult<Vec<Value>>;

    /// Returns a fixed revision if the objects are constant for this binary. Only such kinds can be watched.
    fn revision(&self) -> Option<i64> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_formatted_like_kubectl() {
        let table = [
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (125, "2m5s"),
            (600, "10m"),
            (10_799, "179m"),
            (10_800, "3h"),
            (11_100, "3h5m"),
            (86_400, "24h"),
            (172_800, "2d"),
            (180_000, "2d2h"),
            (864_000, "10d"),
            (63_072_000, "2y"),
        ];
        for (seconds, want) in table {
            assert_eq!(format_age(Duration::from_secs(seconds)), want, "{seconds}");
        }
    }
}
