//! Structural schemas of the Rust types, as Kubernetes defines them for custom resources.

use crate::status::Cause;
use crate::suggest::did_you_mean;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

/// Keyword of a schema that accepts any fields.
pub const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";

/// Returns the schema of the `spec` or the `status` of a kind.
pub fn json_schema<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|s| {
        s.inline_subschemas = true;
        s.meta_schema = None;
    });
    let mut schema = settings.into_generator().into_root_schema_for::<T>().to_value();
    make_structural(&mut schema);
    if schema["type"] != "object" {
        // A kind without this part gets a schema that accepts any object.
        schema = json!({ "type": "object", PRESERVE_UNKNOWN: true });
    }
    schema
}

/// Converts the output of schemars into a structural schema that OpenAPI 3.0 and Kubernetes accept.
fn make_structural(schema: &mut Value) {
    if *schema == Value::Bool(true) {
        *schema = json!({ PRESERVE_UNKNOWN: true });
    }
    let Some(map) = schema.as_object_mut() else { return };
    for key in ["title", "default", "$schema"] {
        map.remove(key);
    }

    // Kubernetes has no unsigned formats, so only the bounds describe those types.
    if map.get("format").is_some_and(|format| format == "uint32") {
        map.entry("maximum").or_insert_with(|| u32::MAX.into());
    }
    if map
        .get("format")
        .and_then(Value::as_str)
        .is_some_and(|f| f.starts_with("uint"))
    {
        map.remove("format");
    }

    // A structural schema has one type, so an optional value is described by its type other than null.
    if let Some(Value::Array(types)) = map.get("type")
        && let Some(first) = types.iter().find(|t| *t != "null").cloned()
    {
        map.insert("type".into(), first);
    }
    if let Some(Value::Array(choices)) = map.remove("anyOf")
        && let Some(Value::Object(first)) = choices.into_iter().find(|c| c["type"] != "null")
    {
        for (key, value) in first {
            map.entry(key).or_insert(value);
        }
    }
    if let Some(Value::Array(choices)) = map.remove("oneOf") {
        // An enum whose variants have doc comments.
        let values: Vec<Value> = choices.iter().map(|c| c["const"].clone()).collect();
        map.insert("type".into(), "string".into());
        map.insert("enum".into(), values.into());
    }

    if let Some(Value::Object(properties)) = map.get_mut("properties") {
        properties.values_mut().for_each(make_structural);
    }
    for key in ["items", "additionalProperties"] {
        if let Some(inner) = map.get_mut(key) {
            make_structural(inner);
        }
    }

    if map.get("properties").is_some() {
        map.remove("additionalProperties");
    }
    if map.get("type").is_some_and(|t| t == "array") {
        map.entry("x-kubernetes-list-type").or_insert_with(|| "atomic".into());
    }
}

/// Returns an error with a suggestion for each field of `value` that `schema` does not define. `path` is that of
/// `value`. The depth of the schema bounds the recursion.
pub fn unknown_fields(schema: &Value, value: &Value, path: &str) -> Vec<Cause> {
    match (&schema["properties"], value) {
        (Value::Object(known), Value::Object(fields)) if schema[PRESERVE_UNKNOWN] != true => {
            let check = |(name, field): (&String, &Value)| {
                let path = format!("{path}.{name}");
                if let Some(schema) = known.get(name) {
                    return unknown_fields(schema, field, &path);
                }
                let remedy = did_you_mean(name, &Vec::from_iter(known.keys().map(String::as_str)));
                let remedy = remedy.as_deref().unwrap_or("check its indentation, or remove it");
                vec![Cause::invalid(path, format!("unknown field; {remedy}"))]
            };
            fields.iter().flat_map(check).collect()
        }
        (_, Value::Array(items)) if schema["items"].is_object() => {
            let check = |(index, item)| unknown_fields(&schema["items"], item, &format!("{path}[{index}]"));
            items.iter().enumerate().flat_map(check).collect()
        }
        _ => Vec::new(),
    }
}

/// Removes the null fields of a written object, which count as absent.
pub fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}
