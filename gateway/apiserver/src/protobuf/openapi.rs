//! The OpenAPI v2 document in protobuf, the only format in which Kubernetes clients request it. They use its schemas to
//! validate and merge objects.
//!
//! The messages are the needed subset of `openapiv2/OpenAPIv2.proto` in github.com/google/gnostic-models.

use super::{put_bytes, put_number, put_varint};
use http::HeaderMap;
use http::header::ACCEPT;
use serde_json::Value;

/// Media type of the response.
pub(crate) const MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
/// Media type that clients request. It is not valid under RFC 6838.
const REQUESTED_MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

/// Returns true if protobuf is the client's first choice.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    let first = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    let range = first.and_then(|ranges| ranges.split([',', ';']).next());
    range.is_some_and(|range| matches!(range.trim(), REQUESTED_MEDIA_TYPE | MEDIA_TYPE))
}

/// Wire type of a schema field.
#[derive(Clone, Copy)]
enum FieldType {
    String,
    StringList,
    Bool,
    Int,
    Double,
    /// Any value, encoded as YAML.
    Any,
    /// A list of such values.
    AnyList,
    /// One or more strings, in a wrapper message.
    Types,
    /// One schema, in a wrapper message for a list.
    Items,
    /// A schema, or a boolean that allows or forbids additional properties.
    AdditionalProperties,
    Schemas,
    /// Schemas by name, in a wrapper message.
    NamedSchemas,
}

/// Schema fields with their numbers. Other fields cannot be represented.
const SCHEMA_FIELDS: &[(&str, u64, FieldType)] = &[
    ("$ref", 1, FieldType::String),
    ("format", 2, FieldType::String),
    ("title", 3, FieldType::String),
    ("description", 4, FieldType::String),
    ("default", 5, FieldType::Any),
    ("maximum", 7, FieldType::Double),
    ("minimum", 9, FieldType::Double),
    ("maxLength", 11, FieldType::Int),
    ("minLength", 12, FieldType::Int),
    ("pattern", 13, FieldType::String),
    ("maxItems", 14, FieldType::Int),
    ("minItems", 15, FieldType::Int),
    ("uniqueItems", 16, FieldType::Bool),
    ("maxProperties", 17, FieldType::Int),
    ("minProperties", 18, FieldType::Int),
    ("required", 19, FieldType::StringList),
    ("enum", 20, FieldType::AnyList),
    ("additionalProperties", 21, FieldType::AdditionalProperties),
    ("type", 22, FieldType::Types),
    ("items", 23, FieldType::Items),
    ("allOf", 24, FieldType::Schemas),
    ("properties", 25, FieldType::NamedSchemas),
];
/// Field number of vendor extensions (`x-` keys).
const EXTENSION_FIELD: u64 = 31;

/// Encodes a whole document.
pub(crate) fn document(document: &Value) -> Vec<u8> {
    let text = |value: &Value| value.as_str().unwrap_or_default().as_bytes().to_vec();

    let mut info = Vec::new();
    put_bytes(&mut info, 1, &text(&document["info"]["title"]));
    put_bytes(&mut info, 2, &text(&document["info"]["version"]));

    let mut out = Vec::new();
    put_bytes(&mut out, 1, &text(&document["swagger"]));
    put_bytes(&mut out, 2, &info);
    // Leave `paths` empty. Clients use discovery instead.
    put_bytes(&mut out, 8, &[]);
    put_bytes(&mut out, 9, &named_schemas(&document["definitions"]));
    out
}

fn schema(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, number, ty) in SCHEMA_FIELDS {
        if let Some(value) = value.get(name) {
            put_field(&mut out, *number, *ty, value);
        }
    }
    for (name, value) in value.as_object().into_iter().flatten() {
        if name.starts_with("x-") {
            put_bytes(&mut out, EXTENSION_FIELD, &entry(name, &any_value(value)));
        }
    }
    out
}

fn put_field(out: &mut Vec<u8>, number: u64, ty: FieldType, value: &Value) {
    let items = || value.as_array().into_iter().flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().as_bytes().to_vec();

    match ty {
        FieldType::String => put_bytes(out, number, &text(value)),
        FieldType::StringList => items().for_each(|item| put_bytes(out, number, &text(item))),
        FieldType::Bool => put_number(out, number, u64::from(value == &Value::Bool(true))),
        FieldType::Int => put_number(out, number, value.as_u64().unwrap_or_default()),
        // proto3 omits a zero.
        FieldType::Double if value.as_f64() == Some(0.0) => {}
        FieldType::Double => {
            put_varint(out, number << 3 | 1);
            out.extend(value.as_f64().unwrap_or_default().to_le_bytes());
        }
        FieldType::Any => put_bytes(out, number, &any_value(value)),
        FieldType::AnyList => items().for_each(|item| put_bytes(out, number, &any_value(item))),
        FieldType::Types => {
            let mut types = Vec::new();
            match value {
                Value::Array(_) => items().for_each(|item| put_bytes(&mut types, 1, &text(item))),
                one => put_bytes(&mut types, 1, &text(one)),
            }
            put_bytes(out, number, &types);
        }
        FieldType::Items | FieldType::AdditionalProperties => {
            let mut inner = Vec::new();
            match value {
                Value::Bool(any) => put_number(&mut inner, 2, u64::from(*any)),
                one => put_bytes(&mut inner, 1, &schema(one)),
            }
            put_bytes(out, number, &inner);
        }
        FieldType::Schemas => items().for_each(|item| put_bytes(out, number, &schema(item))),
        FieldType::NamedSchemas => put_bytes(out, number, &named_schemas(value)),
    }
}

fn named_schemas(schemas: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, value) in schemas.as_object().into_iter().flatten() {
        put_bytes(&mut out, 1, &entry(name, &schema(value)));
    }
    out
}

fn entry(name: &str, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, 1, name.as_bytes());
    put_bytes(&mut out, 2, value);
    out
}

/// Encodes an arbitrary value as YAML. JSON is valid YAML.
fn any_value(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, 2, value.to_string().as_bytes());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protobuf_is_used_only_if_it_is_the_first_choice() {
        for (accept, requested) in [
            (REQUESTED_MEDIA_TYPE, true),
            (MEDIA_TYPE, true),
            (
                "application/com.github.proto-openapi.spec.v2@v1.0+protobuf, application/json",
                true,
            ),
            (
                "application/json, application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
                false,
            ),
            ("*/*", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]);
            assert_eq!(is_requested(&headers), requested, "{accept}");
        }
        assert!(!is_requested(&HeaderMap::new()));
    }
}
