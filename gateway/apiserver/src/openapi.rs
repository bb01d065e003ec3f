//! OpenAPI documents, built once. They describe each kind's fields and patch types, and advertise server-side field
//! validation.

use super::discovery::groups;
use super::schema::{self, OBJECT_META};
use super::{negotiation, patch, protobuf};
use crate::answer;
use crate::body::{self, Response};
use crate::kinds::{KINDS, Kind};
use bytes::Bytes;
use hanse_api::status::Status;
use hanse_runtime::pki::sha256_hex;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// A serialized document and its content hash.
#[derive(Debug)]
struct Document {
    text: Bytes,
    hash: String,
}

impl Document {
    fn new(value: &Value) -> Self {
        let text = value.to_string();
        Self {
            hash: sha256_hex(text.as_bytes()).to_ascii_uppercase(),
            text: text.into(),
        }
    }
}

/// All OpenAPI v3 documents. They are constant for the life of the process.
static DOCUMENTS: LazyLock<BTreeMap<String, Document>> = LazyLock::new(|| {
    let document = |key: String| {
        let built = Document::new(&build(&key));
        (key, built)
    };
    keys().into_iter().map(document).collect()
});

/// Returns the index at `/openapi/v3`.
pub(crate) fn index() -> Bytes {
    let url = |(key, document): (&String, &Document)| {
        let url = format!("/openapi/v3/{key}?hash={}", document.hash);
        (key.clone(), json!({ "serverRelativeURL": url }))
    };
    let paths: Map<String, Value> = DOCUMENTS.iter().map(url).collect();
    json!({ "paths": paths }).to_string().into()
}

/// Builds the response for a document.
pub(crate) fn document_response(text: Bytes) -> Response {
    let mut response = answer::text_response(StatusCode::OK, "application/json", String::new());
    *response.body_mut() = body::full(text);
    response
}

fn keys() -> Vec<String> {
    let groups = groups().into_iter().map(|g| format!("apis/{g}/v1"));
    std::iter::once("api/v1".to_owned()).chain(groups).collect()
}

/// Returns the OpenAPI v3 document for `api/v1` or `apis/<group>/v1`.
pub(crate) fn document(key: &str) -> Option<Bytes> {
    DOCUMENTS.get(key).map(|d| d.text.clone())
}

fn build(key: &str) -> Value {
    let group = key
        .strip_prefix("apis/")
        .and_then(|k| k.split('/').next())
        .unwrap_or_default();
    let (mut paths, mut schemas) = (Map::new(), Map::new());
    schemas.insert(OBJECT_META.to_owned(), schema::object_meta());
    for kind in KINDS.iter().copied().filter(|k| k.names().group == group) {
        schemas.insert(schema_name(kind), kind_schema(kind, "#/components/schemas/"));
        let base = base(kind);
        paths.insert(format!("/{key}/{base}"), collection(kind));
        paths.insert(format!("/{key}/{base}/{{name}}"), item(kind));
        if kind.has_status() {
            paths.insert(format!("/{key}/{base}/{{name}}/status"), item(kind));
        }
    }
    json!({
        "openapi": "3.0.0",
        "info": { "title": "Hanse", "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "components": { "schemas": schemas },
    })
}

/// Returns the OpenAPI v2 document at `/openapi/v2`, in the format that `headers` accept.
pub(crate) fn serve_v2(headers: &HeaderMap) -> Result<Response, Box<Status>> {
    static DOCUMENT: LazyLock<[Bytes; 2]> = LazyLock::new(|| {
        let mut definitions = Map::new();
        definitions.insert(OBJECT_META.to_owned(), schema::object_meta());
        for kind in KINDS {
            definitions.insert(schema_name(*kind), kind_schema(*kind, "#/definitions/"));
        }
        let document = json!({
            "swagger": "2.0",
            "info": { "title": "Hanse", "version": env!("CARGO_PKG_VERSION") },
            "paths": {},
            "definitions": definitions,
        });
        [
            document.to_string().into(),
            protobuf::openapi::document(&document).into(),
        ]
    });
    let [text, binary] = &*DOCUMENT;
    if protobuf::openapi::is_requested(headers) {
        let mut response = document_response(binary.clone());
        let media = HeaderValue::from_static(protobuf::openapi::MEDIA_TYPE);
        response.headers_mut().insert(CONTENT_TYPE, media);
        return Ok(response);
    }
    negotiation::response_format(headers, false)?;
    Ok(document_response(text.clone()))
}

fn base(kind: &dyn Kind) -> String {
    let names = kind.names();
    if names.namespaced {
        format!("namespaces/{{namespace}}/{}", names.plural)
    } else {
        names.plural.to_owned()
    }
}

fn schema_name(kind: &dyn Kind) -> String {
    let names = kind.names();
    let mut group: Vec<&str> = if names.group.is_empty() {
        vec!["api", "k8s", "io"]
    } else {
        names.group.split('.').collect()
    };
    group.reverse();
    format!("{}.{}.{}", group.join("."), names.version, names.kind)
}

fn gvk(kind: &dyn Kind) -> Value {
    let names = kind.names();
    json!({ "group": names.group, "version": names.version, "kind": names.kind })
}

/// Returns the schema of a kind with its group, version and kind extension. `root` is the prefix for schema references.
fn kind_schema(kind: &dyn Kind, root: &str) -> Value {
    let mut schema = schema::for_kind(kind).json.clone();
    schema["x-kubernetes-group-version-kind"] = json!([gvk(kind)]);
    schema["properties"]["metadata"] =
        json!({ "description": "Standard object metadata.", "$ref": format!("{root}{OBJECT_META}") });
    schema
}

fn parameters() -> Value {
    let query = |name: &str, description: &str| json!({ "name": name, "in": "query", "description": description, "schema": { "type": "string", "uniqueItems": true } });
    json!([
        query("dryRun", "\"All\": process the request without persisting the change."),
        query("fieldManager", "Name of the actor that makes the change."),
        query(
            "fieldValidation",
            "How to handle unknown fields: Ignore, Warn or Strict."
        ),
    ])
}

fn operation(kind: &dyn Kind, action: &str, bodies: &[&str]) -> Value {
    let reference = json!({ "schema": { "$ref": format!("#/components/schemas/{}", schema_name(kind)) } });
    let mut operation = json!({
        "operationId": format!("{action}{}", kind.names().kind),
        "responses": { "200": { "description": "OK", "content": { "application/json": reference } } },
        "x-kubernetes-action": action,
        "x-kubernetes-group-version-kind": gvk(kind),
    });
    if !bodies.is_empty() {
        let content: Map<String, Value> = bodies.iter().map(|b| ((*b).to_owned(), reference.clone())).collect();
        operation["requestBody"] = json!({ "required": true, "content": content });
        operation["parameters"] = parameters();
    }
    operation
}

const OBJECT_MEDIA_TYPES: &[&str] = &["application/json", "application/yaml"];
const PATCH_MEDIA_TYPES: &[&str] = &[
    "application/apply-patch+yaml",
    "application/json-patch+json",
    "application/merge-patch+json",
    // For built-in kinds only.
    patch::STRATEGIC_MEDIA_TYPE,
];

fn collection(kind: &dyn Kind) -> Value {
    let mut path = json!({ "get": operation(kind, "list", &[]) });
    if kind.verbs().contains(&"create") {
        path["post"] = operation(kind, "post", OBJECT_MEDIA_TYPES);
    }
    if kind.verbs().contains(&"deletecollection") {
        path["delete"] = operation(kind, "deletecollection", OBJECT_MEDIA_TYPES);
    }
    path
}

fn item(kind: &dyn Kind) -> Value {
    let mut path = json!({ "get": operation(kind, "get", &[]) });
    if kind.verbs().contains(&"update") {
        path["put"] = operation(kind, "put", OBJECT_MEDIA_TYPES);
        let accepted = if kind.native().is_some() {
            PATCH_MEDIA_TYPES
        } else {
            &PATCH_MEDIA_TYPES[..3]
        };
        path["patch"] = operation(kind, "patch", accepted);
    }
    if kind.verbs().contains(&"delete") {
        path["delete"] = operation(kind, "delete", OBJECT_MEDIA_TYPES);
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: Bytes) -> Value {
        serde_json::from_slice(&text).unwrap()
    }

    #[test]
    fn index_lists_existing_documents() {
        let index = read(index());
        let paths = index["paths"].as_object().unwrap();
        assert!(paths.contains_key("apis/management.loft.sh/v1") && paths.contains_key("api/v1"));
        for (key, entry) in paths {
            let hash = sha256_hex(&document(key).unwrap()).to_ascii_uppercase();
            assert!(entry["serverRelativeURL"].as_str().unwrap().ends_with(&hash), "{key}");
        }
        assert!(document("apis/other/v1").is_none());
    }

    #[test]
    fn patch_advertises_field_validation_but_not_strategic_merge() {
        let document = read(document("apis/management.loft.sh/v1").unwrap());
        let patch = &document["paths"]["/apis/management.loft.sh/v1/projects/{name}"]["patch"];
        assert!(patch["parameters"].to_string().contains("fieldValidation"));
        assert!(!patch["requestBody"].to_string().contains("strategic"));
        assert_eq!(patch["x-kubernetes-group-version-kind"]["kind"], "Project");
    }

    #[test]
    fn every_reference_resolves_to_a_schema() {
        for key in keys() {
            let document = read(document(&key).unwrap());
            let text = document.to_string();
            for reference in text.split("\"$ref\":\"#/components/schemas/").skip(1) {
                let name = reference.split('"').next().unwrap();
                assert!(document["components"]["schemas"].get(name).is_some(), "{key}: {name}");
            }
        }
    }
}
