//! Renders the table of a kind's fields.

use super::{table_cell, with_defaults};
use hanse_apiserver::kind::{Kind, schema};
use serde_json::{Value, json};

/// Placeholders for values that vary by request.
const NAME: &str = "<name>";
const CALLER: &str = "<caller>";

/// Renders all fields except `apiVersion`, `kind` and `metadata`, with whether they are required and their defaults.
pub(super) fn table(kind: &dyn Kind) -> String {
    let mut builder = TableBuilder {
        kind,
        defaults: with_defaults(kind, json!({ "metadata": { "name": NAME } }), CALLER),
        rows: String::new(),
    };
    let schema = &schema::for_kind(kind).json;
    for (part, schema) in schema["properties"].as_object().into_iter().flatten() {
        match part.as_str() {
            "apiVersion" | "kind" | "metadata" => {}
            "spec" | "status" => builder.add_children(part, schema),
            _ => builder.add_field(part, schema),
        }
    }

    if builder.rows.is_empty() {
        return "\nThis kind has no schema. See the columns of `kubectl get` for its contents.\n".to_owned();
    }
    let head = "\n| field | type | required | default | description |\n|---|---|---|---|---|\n";
    head.to_owned() + &builder.rows
}

struct TableBuilder<'a> {
    kind: &'a dyn Kind,
    /// An empty object with the server's defaults applied.
    defaults: Value,
    rows: String,
}

impl TableBuilder<'_> {
    /// Adds rows for the children of the field at `path`.
    fn add_children(&mut self, path: &str, schema: &Value) {
        if let Some(fields) = schema["properties"].as_object() {
            for (name, field) in fields {
                self.add_field(&format!("{path}.{name}"), field);
            }
        } else if let Some(items) = schema.get("items") {
            self.add_children(&format!("{path}[]"), items);
        } else if let Some(values) = schema.get("additionalProperties") {
            self.add_field(&format!("{path}.<key>"), values);
        }
    }

    fn add_field(&mut self, path: &str, schema: &Value) {
        let required = if self.is_required(path) { "yes" } else { "" };
        let default = self.default_of(path, schema);

        let mut description = schema["description"].as_str().unwrap_or_default().to_owned();
        if let Some(allowed) = schema["enum"].as_array() {
            let allowed: Vec<String> = allowed
                .iter()
                .filter_map(Value::as_str)
                .map(|v| format!("`{v}`"))
                .collect();
            description = format!("{description} One of {}.", allowed.join(", "));
        }
        if let Some(keys) = schema["x-kubernetes-list-map-keys"].as_array() {
            let keys: Vec<&str> = keys.iter().filter_map(Value::as_str).collect();
            description = format!("{description} Items are keyed by `{}`.", keys.join("`, `"));
        }

        let type_name = type_of(schema);
        self.rows += &format!(
            "| `{path}` | {type_name} | {required} | {default} | {} |\n",
            table_cell(&description)
        );
        self.add_children(path, schema);
    }

    /// Returns true if the example fails validation without this field.
    fn is_required(&self, path: &str) -> bool {
        let mut object = (self.kind.info().example)();
        if !remove_field(&mut object, path) {
            return false;
        }
        !self
            .kind
            .validate(None, &with_defaults(self.kind, object, CALLER))
            .is_empty()
    }

    fn default_of(&self, path: &str, schema: &Value) -> String {
        if schema["properties"].is_object() || path.contains('[') {
            return String::new();
        }
        let value = self.defaults.pointer(&format!("/{}", path.replace('.', "/")));
        match value {
            Some(Value::String(text)) => format!("`{}`", table_cell(text)),
            Some(value) if !value.is_null() => format!("`{}`", table_cell(&value.to_string())),
            _ => String::new(),
        }
    }
}

/// Removes the field at `path`, using the first item of each list. Returns false if it is absent.
fn remove_field(object: &mut Value, path: &str) -> bool {
    let (parent, field) = path.rsplit_once('.').unwrap_or_default();
    if parent.is_empty() {
        return object
            .as_object_mut()
            .is_some_and(|fields| fields.remove(path).is_some());
    }
    let pointer = format!("/{}", parent.replace("[]", "/0").replace('.', "/"));
    object
        .pointer_mut(&pointer)
        .and_then(Value::as_object_mut)
        .is_some_and(|fields| fields.remove(field).is_some())
}

fn type_of(schema: &Value) -> String {
    match schema["type"].as_str() {
        Some("array") => format!("list of {}", type_of(&schema["items"])),
        Some("object") if schema["properties"].is_null() => match schema.get("additionalProperties") {
            Some(values) => format!("map to {}", type_of(values)),
            None => "object".to_owned(),
        },
        Some(type_name) => match schema["format"].as_str() {
            Some(format) => format!("{type_name} ({format})"),
            None => type_name.to_owned(),
        },
        None => "any".to_owned(),
    }
}
