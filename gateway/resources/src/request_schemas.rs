//! Schemas of the request bodies of custom handlers, which are derived from their Rust types.
//!
//! A request that issues or revokes a credential must not contain unknown fields. Ignoring a misspelled restriction
//! would grant more than the caller asked for.

use hanse_apiserver::kind::schema::{self, KindSchemas};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

/// The `spec` of a request that has no parameters.
#[derive(Default, Deserialize, JsonSchema)]
pub(crate) struct Empty {}

/// Returns the schema of `T`. The entries of a `scope` and the built-in values in `loft` must have no unknown fields.
pub(crate) fn of<T: JsonSchema>() -> Value {
    let mut schema = KindSchemas::of::<T, ()>().spec;
    if let Some(Value::Object(lists)) = schema.pointer_mut("/properties/scope/properties") {
        for entry in lists.values_mut().filter_map(|list| list.get_mut("items")) {
            *entry = closed(entry.take());
        }
    }
    if let Some(built_ins) = schema.pointer_mut("/properties/loft") {
        *built_ins = closed(built_ins.take());
    }
    schema
}

/// Forbids the fields that `schema` does not name.
pub(crate) fn closed(schema: Value) -> Value {
    merged(schema, json!({ "additionalProperties": false }))
}

/// Returns the schema of a body that has the fields of `T`, besides `apiVersion` and `kind`.
pub(crate) fn flat<T: JsonSchema>() -> Value {
    let text = json!({ "type": "string" });
    merged(of::<T>(), json!({ "properties": { "apiVersion": text, "kind": text } }))
}

/// Returns the schema of a body with this `spec`.
pub(crate) fn envelope(spec: &Value) -> Value {
    let parts = json!({ "metadata": schema::object_meta(), "spec": spec, "status": { "type": "object" } });
    merged(flat::<Empty>(), json!({ "properties": parts }))
}

/// Returns the schema of a body whose `spec` is an `S`, without unknown fields.
pub(crate) fn strict<S: JsonSchema>() -> Value {
    closed(envelope(&closed(of::<S>())))
}

/// Adds the fields of `more` to `object`, at all levels.
pub(crate) fn merged(object: Value, more: Value) -> Value {
    match (object, more) {
        (Value::Object(mut fields), Value::Object(more)) => {
            for (name, value) in more {
                let field = fields.entry(name).or_insert(Value::Null);
                *field = merged(field.take(), value);
            }
            fields.into()
        }
        (_, more) => more,
    }
}
