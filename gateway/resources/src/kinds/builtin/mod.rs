//! Kubernetes' built-in kinds, which its tools expect next to Hanse's own: Helm stores releases in secrets, and
//! controllers elect leaders with leases.
//!
//! They behave as in kube-apiserver, and live in project namespaces and in the installation's namespace. Permissions
//! are defined only by Hanse's own kinds; the RBAC kinds are a read-only view of them ([`rbac`]).
//!
//! See docs/design/0027-core-kinds.md for the rationale.

pub(crate) mod config_map;
pub(crate) mod custom_resource_definition;
pub(crate) mod event;
pub(crate) mod lease;
pub(crate) mod rbac;
pub(crate) mod secret;
pub(crate) mod service_account;

use super::project::require_active_project;
use crate::admission::KindHooks;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{EVENTS, KindName, PLATFORM_NAMESPACE};
use hanse_api::name::check_subdomain;
use hanse_api::ownership::{FINALIZER_FOREGROUND, FINALIZER_ORPHAN};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::kind::{BuiltinTraits, Column, Kind};
use hanse_apiserver::object::{as_map, finalizers, meta_str, name};
use hanse_apiserver::protobuf::descriptors::Message;
use hanse_state::objects::Op;
use serde_json::Value;

/// A built-in kind whose objects are stored.
pub(super) struct BuiltinKind {
    names: &'static KindName,
    singular: &'static str,
    short_names: &'static [&'static str],
    description: &'static str,
    native: BuiltinTraits,
    /// Field that is stored sealed.
    secret_field: Option<&'static str>,
    example: fn() -> Value,
    columns: &'static [Column],
    cells: fn(&Value) -> Vec<Value>,
    /// Applies defaults, after normalization.
    prepare: fn(&mut Value),
    /// Validates a new object, or an update of an old one. Runs only if all fields have the right types.
    validate: fn(Option<&Value>, &Value) -> Vec<Cause>,
    /// Conversion to the stored kind, if this is another version of it.
    conversion: Option<&'static Conversion>,
}

/// Conversion between a served version of a kind and its stored version.
#[derive(Debug)]
pub(super) struct Conversion {
    stored_as: &'static KindName,
    to_stored: fn(Value) -> Value,
    from_stored: fn(Value) -> Value,
}

fn invalid(field: impl Into<String>, value: &str, reason: &str) -> Cause {
    Cause::invalid(field, format!("Invalid value: {value:?}: {reason}"))
}

fn required(field: impl Into<String>) -> Cause {
    Cause::required(field, "Required value")
}

fn forbidden(field: impl Into<String>, reason: &str) -> Cause {
    Cause::forbidden(field, format!("Forbidden: {reason}"))
}

/// Normalizes all fields of an object except `apiVersion`, `kind` and `metadata`.
fn normalize(message: &Message, object: &mut Value) {
    let common_fields = ["apiVersion", "kind", "metadata"].map(|part| (part, as_map(object).remove(part)));
    message.normalize(object);
    for (part, value) in common_fields {
        if let Some(value) = value {
            as_map(object).insert(part.to_owned(), value);
        }
    }
}

/// Validates a name that only needs to be a path segment, as for events.
fn check_segment(name: &str) -> Result<(), String> {
    match name {
        "." | ".." => Err(format!("may not be '{name}'")),
        _ => match name.chars().find(|c| matches!(c, '/' | '%')) {
            Some(c) => Err(format!("may not contain '{c}'")),
            None => Ok(()),
        },
    }
}

/// Requires finalizers on core kinds to be fully qualified or standard.
fn validate_finalizers(object: &Value) -> Vec<Cause> {
    const STANDARD_FINALIZERS: [&str; 3] = ["kubernetes", FINALIZER_ORPHAN, FINALIZER_FOREGROUND];
    let all = finalizers(object).into_iter().enumerate();
    let bad = all.filter(|(_, finalizer)| !finalizer.contains('/') && !STANDARD_FINALIZERS.contains(finalizer));
    let reason = "name is neither a standard finalizer name nor is it fully qualified";
    bad.map(|(index, finalizer)| invalid(format!("metadata.finalizers[{index}]"), finalizer, reason))
        .collect()
}

impl BuiltinKind {
    fn check(&self, old: Option<&Value>, new: &Value) -> Vec<Cause> {
        let mut errors = Vec::new();
        let is_event = self.names == &EVENTS;
        let name_check = if is_event {
            check_segment(name(new))
        } else {
            check_subdomain(name(new))
        };
        if let Err(reason) = name_check {
            errors.push(invalid("metadata.name", name(new), &reason));
        }
        if self.names.group.is_empty() && !is_event {
            errors.extend(validate_finalizers(new));
        }
        let type_errors = self.native.message.type_errors(new, "");
        if type_errors.is_empty() {
            errors.extend((self.validate)(old, new));
        }
        errors.extend(type_errors);
        errors
    }
}

impl Kind for BuiltinKind {
    fn names(&self) -> &'static KindName {
        self.names
    }

    fn singular(&self) -> &'static str {
        self.singular
    }

    fn description(&self) -> &'static str {
        self.description
    }

    fn example(&self) -> Value {
        (self.example)()
    }

    fn short_names(&self) -> &'static [&'static str] {
        self.short_names
    }

    fn has_status(&self) -> bool {
        false
    }

    fn unsupported_subresource_hint(&self, subresource: &str) -> Option<&'static str> {
        let is_token = self.names == service_account::SERVICE_ACCOUNTS.names && subresource == "token";
        is_token.then_some(service_account::NO_TOKENS_MESSAGE)
    }

    fn native(&self) -> Option<&BuiltinTraits> {
        Some(&self.native)
    }

    fn secret_field(&self) -> Option<&'static str> {
        self.secret_field
    }

    fn columns(&self) -> &'static [Column] {
        self.columns
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        (self.cells)(object)
    }

    fn stored_as(&self) -> &'static KindName {
        self.conversion.map_or(self.names, |conversion| conversion.stored_as)
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        self.conversion.is_none() && self.secret_field.is_none() && self.native.selectable_fields.is_empty()
    }

    fn present(&self, object: Value) -> Value {
        match self.conversion {
            Some(conversion) => (conversion.from_stored)(object),
            None => object,
        }
    }

    fn to_stored(&self, object: Value) -> Value {
        match self.conversion {
            Some(conversion) => (conversion.to_stored)(object),
            None => object,
        }
    }

    fn prepare(&self, object: &mut Value, _caller: &Principal) {
        normalize(self.native.message, object);
        (self.prepare)(object);
    }

    fn prepare_update(&self, _old: &Value, new: &mut Value) {
        normalize(self.native.message, new);
        (self.prepare)(new);
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        self.check(None, object)
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        self.check(Some(old), new)
    }
}

#[async_trait]
impl KindHooks for BuiltinKind {
    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        let namespace = meta_str(object, "namespace");
        if namespace == PLATFORM_NAMESPACE {
            return Ok(Vec::new());
        }
        let project_guard = require_active_project(backend, self.names, object).await;
        // Kubernetes clients know only namespaces, so report the missing project as one.
        project_guard.map_err(|status| match status.reason {
            Reason::NotFound => Box::new(Status::not_found("", "namespaces", namespace)),
            _ => status,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Prepares a new object. Returns it with the paths of its invalid fields.
    pub(super) fn create(kind: &BuiltinKind, mut object: Value) -> (Value, Vec<String>) {
        object["metadata"]["name"] = "x".into();
        kind.prepare(&mut object, &Principal::default());
        let errors = kind.validate(&object);
        (object, errors.into_iter().map(|f| f.field).collect())
    }

    #[test]
    fn names_and_finalizers_follow_kubernetes_rules() {
        assert!(check_segment("web.17a:b").is_ok());
        for bad in [".", "..", "a/b", "a%b"] {
            assert!(check_segment(bad).is_err(), "{bad}");
        }
        let error_count = |finalizer: &str| {
            let object = json!({ "metadata": { "name": "x", "finalizers": [finalizer] } });
            config_map::CONFIG_MAPS.validate(&object).len()
        };
        assert_eq!(
            (
                error_count("example.com/hold"),
                error_count("orphan"),
                error_count("hold")
            ),
            (0, 0, 1)
        );
    }

    #[test]
    fn normalization_prunes_unknown_fields_except_in_metadata() {
        let input = json!({ "kind": "ConfigMap", "metadata": { "unheard": 1 }, "data": { "a": "b" }, "spec": {} });
        let (created, errors) = create(&config_map::CONFIG_MAPS, input);
        let want = json!({ "kind": "ConfigMap", "metadata": { "unheard": 1, "name": "x" }, "data": { "a": "b" } });
        assert_eq!((created, errors), (want, Vec::new()));
    }
}
