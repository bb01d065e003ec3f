//! Checks the JSON types of a value against a structural schema.
//!
//! Whether required fields are present is left to each kind's validation, so partial objects can be checked too.

use crate::protobuf::descriptors::parse_time;
use hanse_api::json::MAX_PATH_KEY_CHARS;
use hanse_api::status::Cause;
use serde_json::Value;

/// Maximum number of errors to report.
const MAX_ERRORS: usize = 100;

/// Returns an error for each field of `value` whose type differs from that in `schema`. Unknown fields are errors only
/// where the schema has `additionalProperties: false`. A null member counts as absent.
///
/// The errors never quote a value, which may be secret.
pub fn type_errors(schema: &Value, value: &Value) -> Vec<Cause> {
    let mut checker = Checker::default();
    checker.check(schema, value);
    checker.errors
}

#[derive(Default)]
struct Checker {
    /// Path of the current value.
    path: String,
    errors: Vec<Cause>,
}

impl Checker {
    fn report(&mut self, cause: fn(String, String) -> Cause, message: String) {
        let field = self.path.trim_start_matches('.').to_owned();
        self.errors.push(cause(field, message));
    }

    fn check(&mut self, schema: &Value, value: &Value) {
        if let Some(expected) = type_mismatch(schema, value) {
            let message = format!("Invalid value: {:?}: must be {expected}", type_name(value));
            return self.report(Cause::type_invalid, message);
        }
        if let Some(bound) = violated_bound(schema, value) {
            return self.report(Cause::invalid, format!("Invalid value: must be {bound}"));
        }
        if let Some(allowed) = schema["enum"].as_array().filter(|allowed| !allowed.contains(value)) {
            let allowed: Vec<String> = allowed.iter().map(Value::to_string).collect();
            let message = format!("Unsupported value: supported values: {}", allowed.join(", "));
            return self.report(Cause::not_supported, message);
        }

        match value {
            Value::Object(members) => {
                for (key, member) in members.iter().filter(|(_, member)| !member.is_null()) {
                    let member_schema = schema["properties"].get(key).unwrap_or(&schema["additionalProperties"]);
                    self.check_child(&format!(".{key:.MAX_PATH_KEY_CHARS$}"), member_schema, member);
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.check_child(&format!("[{index}]"), &schema["items"], item);
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }

    /// Descends only where there is a schema, so the schema's depth bounds the recursion.
    fn check_child(&mut self, segment: &str, schema: &Value, value: &Value) {
        if schema.is_null() || self.errors.len() >= MAX_ERRORS {
            return;
        }
        let parent_len = self.path.len();
        self.path.push_str(segment);
        if *schema == Value::Bool(false) {
            let message = "Forbidden: unknown field; check its spelling, or remove it";
            self.report(Cause::forbidden, message.to_owned());
        } else {
            self.check(schema, value);
        }
        self.path.truncate(parent_len);
    }
}

/// Returns a description of the expected type, unless `value` has it.
fn type_mismatch(schema: &Value, value: &Value) -> Option<&'static str> {
    let (matches, expected) = match (schema["type"].as_str()?, schema["format"].as_str()) {
        ("object", _) => (value.is_object(), "an object"),
        ("array", _) => (value.is_array(), "a list"),
        ("boolean", _) => (value.is_boolean(), "true or false"),
        ("number", _) => (value.is_number(), "a number"),
        ("integer", Some("int32")) => (
            value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
            "a whole number that fits in 32 bits",
        ),
        ("integer", _) => (value.is_i64(), "a whole number that fits in 64 bits"),
        ("string", Some("date-time")) => (is_time(value), "a time (RFC 3339)"),
        ("string", Some("quantity")) => (value.is_string() || value.is_number(), "a quantity"),
        ("string", Some("int-or-string")) => (value.is_string() || value.is_i64(), "an integer or a string"),
        _ => (value.is_string(), "a string"),
    };
    (!matches).then_some(expected)
}

/// Describes the bound that an integer violates. Decoding would reject it too, but cannot name a flattened field.
fn violated_bound(schema: &Value, value: &Value) -> Option<String> {
    let number = value.as_i64()?;
    if let Some(min) = schema["minimum"].as_i64().filter(|min| number < *min) {
        return Some(format!("at least {min}"));
    }

    let max = schema["maximum"].as_i64().filter(|max| number > *max)?;
    Some(format!("at most {max}"))
}

/// Returns true for a time in the form that Go clients can decode. The parser alone also accepts other ISO 8601 forms.
fn is_time(value: &Value) -> bool {
    let text = value.as_str().unwrap_or_default();
    let digits = text.chars().map(|c| if c.is_ascii_digit() { '0' } else { c });
    let pattern: String = digits.collect();
    let Some(rest) = pattern.strip_prefix("0000-00-00T00:00:00") else {
        return false;
    };

    let zone = match rest.strip_prefix(".0") {
        Some(fraction) => fraction.trim_start_matches('0'),
        None => rest,
    };
    let is_leap_second = text.get(17..19) == Some("60");
    matches!(zone, "Z" | "+00:00" | "-00:00") && !is_leap_second && parse_time(value).is_some()
}

const fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::schema;
    use crate::testing::TENANT_CLUSTER;
    use serde_json::json;

    fn fields(object: &Value) -> Vec<String> {
        let errors = type_errors(&schema::for_kind(&TENANT_CLUSTER).json, object);
        errors.into_iter().map(|cause| cause.field).collect()
    }

    #[test]
    fn wrong_types_are_reported_with_their_paths() {
        for (object, field) in [
            (json!({ "spec": [] }), "spec"),
            (json!({ "spec": { "clusterRef": ["eu"] } }), "spec.clusterRef"),
            (json!({ "spec": { "owner": ["ann"] } }), "spec.owner"),
            (json!({ "spec": { "storeBytes": -1 } }), "spec.storeBytes"),
            (json!({ "spec": { "simulatedNodes": i64::MAX } }), "spec.simulatedNodes"),
            (json!({ "spec": { "store": "local" } }), "spec.store"),
            (
                json!({ "spec": { "access": [{ "users": [null] }] } }),
                "spec.access[0].users[0]",
            ),
            (
                json!({ "spec": { "template": { "access": { "rules": [[]] } } } }),
                "spec.template.access.rules[0]",
            ),
            (json!({ "status": { "phase": { "Ready": null } } }), "status.phase"),
            (json!({ "status": { "phase": "ready" } }), "status.phase"),
            (json!({ "status": { "online": "true" } }), "status.online"),
            (json!({ "metadata": { "generation": 1.5 } }), "metadata.generation"),
            (json!({ "metadata": { "labels": { "a": 1 } } }), "metadata.labels.a"),
        ] {
            assert_eq!(fields(&object), [field], "{object}");
        }
        let valid = json!({ "spec": { "future": [[1]], "owner": null, "template": { "helmRelease": {} } } });
        assert_eq!(fields(&valid), [""; 0]);
    }

    #[test]
    fn times_must_be_rfc_3339() {
        for time in ["2026-01-02T03:04:05Z", "2026-01-02T03:04:05.123456+02:00"] {
            assert!(is_time(&time.into()), "{time}");
        }
        for time in [
            "2026-01-02 03:04:05Z",
            "20260102T030405Z",
            "2026-01-02T03:04Z",
            "2026-13-02T03:04:05Z",
        ] {
            assert!(!is_time(&time.into()), "{time}");
        }
    }

    #[test]
    fn number_of_errors_is_bounded() {
        let object = json!({ "metadata": { "finalizers": vec![0; 10 * MAX_ERRORS] } });
        assert_eq!(fields(&object).len(), MAX_ERRORS);
    }
}
