//! Object metadata from `hanse-meta`, and helpers that describe preserved fields in a kind's schema.

use schemars::Schema;
use serde_json::json;

pub use hanse_meta::object::{Condition, Object, ObjectMeta, set_condition};

/// Suffix of the description of a field that is stored but ignored. A client that sets such a field gets a warning.
pub const IGNORED_FIELD_NOTE: &str = "Stored, but has no effect in this version.";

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
        let property = json!({ "description": description, "x-kubernetes-preserve-unknown-fields": true });
        properties.entry(*name).or_insert(property);
    }
}

pub(crate) const fn is_zero(number: &i64) -> bool {
    *number == 0
}
