//! The rules for `metadata` that all kinds share.

use crate::name;
use crate::ownership::{self, FINALIZER_FOREGROUND, FINALIZER_ORPHAN};
use crate::status::Cause;
use serde_json::{Map, Value};

/// Maximum total size in bytes of an object's annotations (as in Kubernetes).
const MAX_ANNOTATION_BYTES: usize = 256 * 1024;
/// Maximum number of finalizers per object.
const MAX_FINALIZERS: usize = 64;

/// Validates the parts of `metadata` that are common to all kinds.
pub fn validate_metadata(object: &Value) -> Vec<Cause> {
    let meta = &object["metadata"];
    let mut errors = Vec::new();
    for key in ["labels", "annotations"] {
        let map = &meta[key];
        let all_strings = map.as_object().is_none_or(|m| m.values().all(Value::is_string));
        if !(map.is_null() || map.is_object()) || !all_strings {
            errors.push(Cause::invalid(
                format!("metadata.{key}"),
                "Invalid value: must be a map of strings to strings",
            ));
        }
    }
    errors.extend(validate_names(meta));

    let annotations = meta["annotations"].as_object().into_iter().flatten();
    let size: usize = annotations
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
        .sum();
    if size > MAX_ANNOTATION_BYTES {
        errors.push(Cause::too_long(
            "metadata.annotations",
            format!("Too long: may not be more than {MAX_ANNOTATION_BYTES} bytes"),
        ));
    }

    let list = &meta["finalizers"];
    let is_valid_list = |names: &Vec<Value>| names.len() <= MAX_FINALIZERS && names.iter().all(Value::is_string);
    let is_valid = list.is_null() || list.as_array().is_some_and(is_valid_list);
    if !is_valid {
        errors.push(Cause::invalid(
            "metadata.finalizers",
            format!("Invalid value: must be a list of at most {MAX_FINALIZERS} names"),
        ));
    }

    let has = |finalizer: &str| {
        list.as_array()
            .is_some_and(|names| names.iter().any(|name| name == finalizer))
    };
    if has(FINALIZER_ORPHAN) && has(FINALIZER_FOREGROUND) {
        errors.push(Cause::invalid(
            "metadata.finalizers",
            format!(
                "Invalid value: {list}: finalizer {FINALIZER_ORPHAN} and {FINALIZER_FOREGROUND} cannot be both set"
            ),
        ));
    }

    errors.extend(ownership::validate(&meta["ownerReferences"]));
    errors
}

/// Validates label keys and values, annotation keys and finalizer names, with Kubernetes' wording.
fn validate_names(meta: &Value) -> Vec<Cause> {
    let causes = |field: &str, bad: &str, reason: Vec<String>| -> Vec<Cause> {
        let cause = |reason| Cause::invalid(format!("metadata.{field}"), format!("Invalid value: {bad:?}: {reason}"));
        reason.into_iter().map(cause).collect()
    };

    let mut errors = Vec::new();
    for (key, value) in meta["labels"].as_object().into_iter().flatten() {
        errors.extend(causes("labels", key, name::qualified_name_errors(key)));
        let value = value.as_str().unwrap_or_default();
        errors.extend(causes("labels", value, name::label_value_errors(value)));
    }

    for key in meta["annotations"].as_object().into_iter().flat_map(Map::keys) {
        // Annotation keys may contain upper case letters.
        let reasons = name::qualified_name_errors(&key.to_lowercase());
        errors.extend(causes("annotations", key, reasons));
    }

    let finalizers = meta["finalizers"].as_array().into_iter().flatten();
    for finalizer in finalizers.filter_map(Value::as_str).take(MAX_FINALIZERS) {
        errors.extend(causes("finalizers", finalizer, name::qualified_name_errors(finalizer)));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn metadata_type_errors_name_the_field() {
        let bad = json!({ "metadata": { "labels": { "a": 1 }, "annotations": [], "finalizers": [1] } });
        let fields: Vec<String> = validate_metadata(&bad).into_iter().map(|f| f.field).collect();
        assert_eq!(
            fields,
            ["metadata.labels", "metadata.annotations", "metadata.finalizers"]
        );
    }

    #[test]
    fn label_annotation_and_finalizer_names_are_validated() {
        let fields = |meta: Value| -> Vec<String> {
            let errors = validate_metadata(&json!({ "metadata": meta }));
            errors.into_iter().map(|f| f.field).collect()
        };
        let is_valid = json!({
            "labels": { "example.com/a": "", "b": "C" }, "annotations": { "Upper.Example/a": "any text!" },
            "finalizers": ["hold", "example.com/hold"],
        });
        assert!(fields(is_valid).is_empty());
        for (meta, field) in [
            (json!({ "labels": { "a b": "c" } }), "metadata.labels"),
            (json!({ "labels": { "Upper.Example/a": "c" } }), "metadata.labels"),
            (json!({ "labels": { "a": "-" } }), "metadata.labels"),
            (json!({ "annotations": { "a/b/c": "d" } }), "metadata.annotations"),
            (
                json!({ "annotations": { "a": "x".repeat(MAX_ANNOTATION_BYTES) } }),
                "metadata.annotations",
            ),
            (json!({ "finalizers": ["no slash!"] }), "metadata.finalizers"),
            (
                json!({ "finalizers": vec!["a"; MAX_FINALIZERS + 1] }),
                "metadata.finalizers",
            ),
        ] {
            assert_eq!(fields(meta.clone()), [field], "{meta}");
        }
    }
}
