//! Warnings for fields that are stored but ignored. A user who sets one must not assume that it has an effect.

use super::ResourceRequest;
use crate::kind::schema;
use crate::object;
use crate::server::ApiServer;
use serde_json::Value;

/// Returns a warning for each ignored field that `new` sets or changes compared with `old`.
pub(crate) async fn warnings(server: &ApiServer, call: &ResourceRequest<'_>, old: &Value, new: &Value) -> Vec<String> {
    let of_kind = server
        .hooks
        .warnings(call.kind, (!old.is_null()).then_some(old), new)
        .await;
    let is_new = |name: &&String| {
        let (new_value, old_value) = (spec_field(new, name), spec_field(old, name));
        !is_unset(new_value) && new_value != old_value
    };
    let fields = schema::for_kind(call.kind).ignored_fields.iter().filter(is_new);
    let warnings = fields.map(|name| format!("spec.{name} is stored but has no effect in this version"));
    warnings.chain(of_kind).collect()
}

/// Returns the field of `spec` at a path with dots between its parts.
pub(super) fn spec_field<'a>(object: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(object::spec(object), |value, name| &value[name])
}

/// Returns true if a value is empty or disables its feature.
pub(super) fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) | Value::Number(_) => false,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.iter().all(is_unset),
        Value::Object(map) => map.get("disabled") == Some(&Value::Bool(true)) || map.values().all(is_unset),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn empty_and_disabled_values_are_unset() {
        for off in [
            json!(null),
            json!({}),
            json!({ "project": {} }),
            json!([""]),
            json!({ "disabled": true }),
            json!({ "enabled": false }),
        ] {
            assert!(is_unset(&off), "{off}");
        }
        for on in [
            json!({ "project": { "pods": "5" } }),
            json!(0),
            json!({ "disabled": false, "x": 1 }),
        ] {
            assert!(!is_unset(&on), "{on}");
        }
    }
}
