//! [`KindInfo`] and the [`Kind`] trait, which describe one kind of object to the generic handlers.

pub mod schema;
pub mod type_check;

use crate::object;
use crate::protobuf::descriptors::Message;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::KindName;
use hanse_api::status::{ApiResult, Cause};
use hanse_api::{Timestamp, json};
use hanse_state::objects::{ObjectKey, Objects};
use schema::{HasSchemas, KindSchemas};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::convert::identity;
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

/// The heading of a column in a kind's table output.
#[derive(Clone, Copy, Debug)]
pub struct Heading {
    /// Name of the column.
    pub name: &'static str,
    /// Description of the column.
    pub description: &'static str,
    /// True if the column is shown with `-o wide` only.
    pub is_wide: bool,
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

/// Whether lists and watches may copy the stored bytes of an object. They must not if the kind computes, converts,
/// hides or seals a field.
#[derive(Clone, Copy, Debug)]
pub enum Listing {
    /// Every object is decoded.
    Decoded,
    /// Every object is copied.
    Copied,
    /// Objects are copied unless the request has `?extended=true`.
    CopiedUnlessExtended,
    /// Objects are copied, but a list adds computed fields to those for which the function returns true.
    CopiedUnless(fn(&[u8]) -> bool),
}

/// The constant properties of a served kind.
#[derive(Clone, Copy)]
pub struct KindInfo {
    /// Group, version, kind and plural name.
    pub names: &'static KindName,
    /// Description for OpenAPI and the API reference.
    pub description: &'static str,
    /// Returns a valid example without `apiVersion` and `kind`. Null if clients cannot create this kind.
    pub example: fn() -> Value,
    /// Short names for kubectl.
    pub short_names: &'static [&'static str],
    /// Categories, as in `kubectl get all`.
    pub categories: &'static [&'static str],
    /// Supported verbs.
    pub verbs: &'static [&'static str],
    /// True if clients can write the status, through a `/status` subresource.
    pub has_status: bool,
    /// Interval at which a watch samples the status, if that changes without a write. Only for cluster-scoped kinds
    /// with few objects. See [`crate::hooks::Hooks::sample_statuses`].
    pub status_interval: Option<Duration>,
    /// Subresources other than `/status` and the commands.
    pub subresources: &'static [Subresource],
    /// Name of a Kubernetes subresource that Hanse does not support, and a hint about what to use instead.
    pub unsupported_subresource: Option<(&'static str, &'static str)>,
    /// Returns the schemas of `spec` and `status`.
    pub schemas: fn() -> KindSchemas,
    /// True if objects have top-level fields besides `metadata`, `spec` and `status`.
    pub has_extra_fields: bool,
    /// Properties of a Kubernetes built-in kind.
    pub native: Option<BuiltinTraits>,
    /// Source of the objects, if they are computed instead of stored.
    pub virtual_storage: Option<&'static dyn VirtualStorage>,
    /// True if only `POST` can create objects, because the response contains a secret that is shown once.
    pub is_created_by_post_only: bool,
    /// Ownership test of a kind that shows callers only their own objects. Other objects appear not to exist.
    pub owner_filter: Option<fn(&Principal, &Value) -> bool>,
    /// Field that is stored sealed. It is in `spec`, or at the top level for built-in kinds.
    pub secret_field: Option<&'static str>,
    /// Fields of `spec` that clients never see.
    pub hidden_fields: &'static [&'static str],
    /// Whether lists and watches copy the stored bytes.
    pub listing: Listing,
    /// True for an alias of another kind's stored objects. Internal watchers follow the primary kind only.
    pub is_alias: bool,
    /// Kind under which the objects are stored.
    pub stored_as: &'static KindName,
    /// Maps the name that clients use to a storage key, if that is not the namespace and name of the request.
    pub key: Option<fn(&str) -> Option<ObjectKey>>,
    /// Converts a stored object into the form that clients see.
    pub present: fn(Value) -> Value,
    /// The inverse of `present`.
    pub to_stored: fn(Value) -> Value,
}

impl KindInfo {
    /// Describes a kind that supports all verbs, and accepts any `spec`.
    pub const fn new(names: &'static KindName) -> Self {
        Self {
            names,
            description: "",
            example: Value::default,
            short_names: &[],
            categories: &[],
            verbs: ALL_VERBS,
            has_status: false,
            status_interval: None,
            subresources: &[],
            unsupported_subresource: None,
            schemas: KindSchemas::default,
            has_extra_fields: false,
            native: None,
            virtual_storage: None,
            is_created_by_post_only: false,
            owner_filter: None,
            secret_field: None,
            hidden_fields: &[],
            listing: Listing::Decoded,
            is_alias: false,
            stored_as: names,
            key: None,
            present: identity,
            to_stored: identity,
        }
    }

    /// Like [`Self::new`], with the schemas of `T`.
    pub const fn of<T: HasSchemas>(names: &'static KindName) -> Self {
        Self {
            schemas: T::schemas,
            ..Self::new(names)
        }
    }

    /// Returns the singular name in lower case.
    pub fn singular(&self) -> String {
        self.names.kind.to_ascii_lowercase()
    }

    /// Returns the storage key of the object that clients call `name`, or `None` if no such object can exist.
    pub fn key(&self, namespace: &str, name: &str) -> Option<ObjectKey> {
        match self.key {
            Some(key) => key(name),
            None => Some(ObjectKey::new(self.stored_as, namespace, name)),
        }
    }

    /// Returns true if lists and watches copy the stored bytes. `extended` is the query parameter of that name.
    pub const fn is_served_as_stored(&self, extended: bool) -> bool {
        match self.listing {
            Listing::Decoded => false,
            Listing::Copied | Listing::CopiedUnless(_) => true,
            Listing::CopiedUnlessExtended => !extended,
        }
    }

    /// Removes the hidden fields.
    pub fn redact(&self, object: &mut Value) {
        if let Some(Value::Object(spec)) = object.get_mut("spec") {
            spec.retain(|field, _| !self.hidden_fields.contains(&field.as_str()));
        }
    }
}

/// The parts of a kind that need no I/O. See [`crate::hooks`] for the rest. `old` is always `None` for a create.
pub trait Kind: Send + Sync + 'static {
    /// Returns the constant properties.
    fn info(&self) -> &KindInfo;

    /// Returns [`KindInfo::names`].
    fn names(&self) -> &'static KindName {
        self.info().names
    }

    /// Returns [`KindInfo::stored_as`].
    fn stored_as(&self) -> &'static KindName {
        self.info().stored_as
    }

    /// Returns the subresources that [`crate::hooks::Hooks::run_command`] carries out.
    fn commands(&self) -> Vec<Subresource> {
        Vec::new()
    }

    /// Returns all subresources other than `/status`.
    fn subresources(&self) -> Vec<Subresource> {
        let mut all = self.info().subresources.to_vec();
        all.extend(self.commands());
        all
    }

    /// Returns the table columns between Name and Age.
    fn columns(&self) -> Vec<Heading> {
        Vec::new()
    }

    /// Returns the values of [`Kind::columns`] for `object`.
    fn cells(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Applies defaults, and sets the fields that the server owns.
    ///
    /// # Errors
    ///
    /// Returns 422 if `new` does not match the type of the kind.
    fn prepare(&self, _old: Option<&Value>, _new: &mut Value, _caller: &Principal) -> ApiResult<()> {
        Ok(())
    }

    /// Returns all validation errors of a write.
    fn validate(&self, _old: Option<&Value>, _new: &Value) -> Vec<Cause> {
        Vec::new()
    }

    /// Carries out the commands that a validated write gives in annotations. It may change those and the status.
    ///
    /// # Errors
    ///
    /// Returns 422 if a command is invalid.
    fn apply_commands(&self, _old: Option<&Value>, _new: &mut Value, _write: WriteInfo<'_>) -> ApiResult<()> {
        Ok(())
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

/// Formats the age of an object in at most two units, as kubectl does.
pub(crate) fn age(object: &Value, now: Timestamp) -> String {
    let created: Option<Timestamp> = json::decode(&object::meta(object)["creationTimestamp"]).ok();
    created.map_or_else(|| "<unknown>".to_owned(), |created| format_age(now.since(created)))
}

fn format_age(age: Duration) -> String {
    let seconds = age.as_secs();
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = seconds / 86_400;
    let pair = |big: u64, unit: char, small: u64, small_unit: char| match small {
        0 => format!("{big}{unit}"),
        small => format!("{big}{unit}{small}{small_unit}"),
    };

    match seconds {
        0..120 => format!("{seconds}s"),
        120..600 => pair(minutes, 'm', seconds % 60, 's'),
        600..10_800 => format!("{minutes}m"),
        10_800..28_800 => pair(hours, 'h', minutes % 60, 'm'),
        28_800..172_800 => format!("{hours}h"),
        172_800..691_200 => pair(days, 'd', hours % 24, 'h'),
        691_200..63_072_000 => format!("{days}d"),
        _ => pair(days / 365, 'y', days % 365, 'd'),
    }
}

/// Properties in which a built-in kind differs from custom resources.
#[derive(Clone, Copy, Debug)]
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
