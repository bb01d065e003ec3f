//! Kubernetes' built-in kinds, which its tools expect next to Hanse's own: Helm stores releases in secrets, and
//! controllers elect leaders with leases.
//!
//! They behave as in kube-apiserver, and live in project namespaces and in the installation's namespace. Permissions
//! are defined only by Hanse's own kinds; the RBAC kinds are a read-only view of them ([`rbac`]).
//!
//! See docs/design/management-api.md#built-in-kinds for the rationale.

pub(crate) mod config_map;
pub(crate) mod custom_resource_definition;
pub(crate) mod event;
pub(crate) mod lease;
pub(crate) mod rbac;
pub(crate) mod secret;
pub(crate) mod service_account;

use super::access::project::require_active_project;
use crate::admission::TypedKind;
use crate::columns::Column;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{EVENTS, PLATFORM_NAMESPACE};
use hanse_api::name::check_subdomain;
use hanse_api::ownership::{FINALIZER_FOREGROUND, FINALIZER_ORPHAN};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::kind::KindInfo;
use hanse_apiserver::object::{as_map, finalizers, meta_str, name};
use hanse_apiserver::protobuf::descriptors::Message;
use hanse_state::objects::Op;
use serde_json::Value;

/// A built-in kind whose objects are stored. Its protobuf descriptor takes the place of a Rust type.
pub(crate) trait BuiltinKind: Send + 'static {
    /// The constant properties, including `native`.
    const KIND: KindInfo;
    /// The table columns.
    const TABLE: &[Column<Value>];
    /// Applies defaults, after normalization.
    const PREPARE: fn(&mut Value) = |_| {};
    /// Validates a new object, or an update of an old one. Runs only if all fields have the right types.
    const VALIDATE: Validate;
}

type Validate = fn(Option<&Value>, &Value) -> Vec<Cause>;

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

fn validate(info: &KindInfo, rules: Validate, old: Option<&Value>, new: &Value) -> Vec<Cause> {
    let mut errors = Vec::new();
    let is_event = info.names == &EVENTS;
    let name_check = if is_event {
        check_segment(name(new))
    } else {
        check_subdomain(name(new)).map_err(|error| error.to_string())
    };
    if let Err(reason) = name_check {
        errors.push(invalid("metadata.name", name(new), &reason));
    }

    if info.names.group.is_empty() && !is_event {
        errors.extend(validate_finalizers(new));
    }

    let type_errors = info
        .native
        .map_or_else(Vec::new, |native| native.message.type_errors(new, ""));
    if type_errors.is_empty() {
        errors.extend(rules(old, new));
    }
    errors.extend(type_errors);
    errors
}

#[async_trait]
impl<B: BuiltinKind> TypedKind for B {
    type Object = Value;

    const INFO: KindInfo = B::KIND;
    const COLUMNS: &[Column<Value>] = B::TABLE;

    fn prepare(_old: Option<&Value>, new: &mut Value, _caller: &Principal) {
        if let Some(native) = B::KIND.native {
            normalize(native.message, new);
        }
        B::PREPARE(new);
    }

    fn validate(old: Option<&Value>, new: &Value) -> Vec<Cause> {
        validate(&B::KIND, B::VALIDATE, old, new)
    }

    async fn admit_create(backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        let namespace = meta_str(object, "namespace");
        if namespace == PLATFORM_NAMESPACE {
            return Ok(Vec::new());
        }
        let project_guard = require_active_project(backend, B::KIND.names, namespace, name(object)).await;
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
    use crate::adapter::served;
    use serde_json::json;

    /// Prepares a new object. Returns it with the paths of its invalid fields.
    pub(super) fn create<K: BuiltinKind>(mut object: Value) -> (Value, Vec<String>) {
        object["metadata"]["name"] = "x".into();
        served::<K>().prepare(None, &mut object, &Principal::default()).unwrap();
        let errors = served::<K>().validate(None, &object);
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
            served::<config_map::ConfigMaps>().validate(None, &object).len()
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
        let (created, errors) = create::<config_map::ConfigMaps>(input);
        let want = json!({ "kind": "ConfigMap", "metadata": { "unheard": 1, "name": "x" }, "data": { "a": "b" } });
        assert_eq!((created, errors), (want, Vec::new()));
    }
}
