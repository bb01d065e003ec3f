//! OpenAPI documents, built once. They describe each kind's fields and patch types, and advertise server-side field
//! validation.

use crate::body::{self, Response};
use crate::kind::Kind;
use crate::kind::schema::{self, OBJECT_META, PRESERVE_UNKNOWN};
use crate::served_kinds::ServedKinds;
use crate::{negotiation, patch, protobuf, response};
use bytes::Bytes;
use hanse_api::status::ApiResult;
use hanse_crypto::pki::sha256_hex;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::OnceLock;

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

/// The OpenAPI documents of an API server. Each version is built on first use.
#[derive(Debug)]
pub struct OpenApi {
    served_kinds: &'static ServedKinds,
    /// The v2 document, in JSON and in protobuf.
    v2: OnceLock<[Bytes; 2]>,
    /// The v3 documents, by group and version.
    v3: OnceLock<BTreeMap<String, Document>>,
}

impl OpenApi {
    /// Creates the documents for the kinds in `served_kinds`.
    pub const fn new(served_kinds: &'static ServedKinds) -> Self {
        Self {
            served_kinds,
            v2: OnceLock::new(),
            v3: OnceLock::new(),
        }
    }

    fn v3(&self) -> &BTreeMap<String, Document> {
        self.v3.get_or_init(|| {
            let groups = self
                .served_kinds
                .groups()
                .into_iter()
                .map(|group| format!("apis/{group}/v1"));
            let document = |key: String| {
                let built = Document::new(&build_v3(self.served_kinds, &key));
                (key, built)
            };
            std::iter::once("api/v1".to_owned())
                .chain(groups)
                .map(document)
                .collect()
        })
    }

    /// Returns the index at `/openapi/v3`.
    pub fn index(&self) -> Bytes {
        let url = |(key, document): (&String, &Document)| {
            let url = format!("/openapi/v3/{key}?hash={}", document.hash);
            (key.clone(), json!({ "serverRelativeURL": url }))
        };
        let paths: Map<String, Value> = self.v3().iter().map(url).collect();
        json!({ "paths": paths }).to_string().into()
    }

    /// Returns the OpenAPI v3 document for `api/v1` or `apis/<group>/v1`.
    pub fn document(&self, key: &str) -> Option<Bytes> {
        self.v3().get(key).map(|document| document.text.clone())
    }

    /// Returns the OpenAPI v2 document at `/openapi/v2`, in the format that `headers` accept.
    pub(crate) fn serve_v2(&self, headers: &HeaderMap) -> ApiResult<Response> {
        let [text, binary] = self.v2.get_or_init(|| build_v2(self.served_kinds));
        if protobuf::openapi::is_requested(headers) {
            let mut response = document_response(binary.clone());
            let media = HeaderValue::from_static(protobuf::openapi::MEDIA_TYPE);
            response.headers_mut().insert(CONTENT_TYPE, media);
            return Ok(response);
        }
        negotiation::response_format(headers, false)?;
        Ok(document_response(text.clone()))
    }
}

/// Builds the response for a document.
pub(crate) fn document_response(text: Bytes) -> Response {
    let mut response = response::text_response(StatusCode::OK, "application/json", String::new());
    *response.body_mut() = body::full(text);
    response
}

fn build_v3(served_kinds: &ServedKinds, key: &str) -> Value {
    let group = key
        .strip_prefix("apis/")
        .and_then(|k| k.split('/').next())
        .unwrap_or_default();

    let mut paths = Map::new();
    let mut schemas = Map::new();
    schemas.insert(OBJECT_META.to_owned(), schema::object_meta());
    for kind in served_kinds.kinds_of(group) {
        schemas.insert(schema_name(kind), kind_schema(kind, "#/components/schemas/"));

        let base = base(kind);
        let mut add = |path: String, mut operations: Value| {
            operations["parameters"] = path_parameters(&path);
            paths.insert(path, operations);
        };
        add(format!("/{key}/{base}"), collection(kind));
        add(format!("/{key}/{base}/{{name}}"), item(kind));
        if kind.info().has_status {
            add(format!("/{key}/{base}/{{name}}/status"), status(kind));
        }
    }

    json!({
        "openapi": "3.0.0",
        "info": { "title": "Hanse", "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "components": { "schemas": schemas },
        "tags": tags(served_kinds, group),
    })
}

/// Describes the subresources and special resources of a group, which have no schema, by their names in discovery.
fn tags(served_kinds: &ServedKinds, group: &str) -> Vec<Value> {
    let mut tags = Vec::new();
    for kind in served_kinds.kinds_of(group) {
        for subresource in kind.subresources() {
            let name = format!("{}/{}", kind.names().plural, subresource.name);
            tags.push(json!({ "name": name, "description": subresource.description }));
        }
    }
    for special in served_kinds.special_resources(group) {
        tags.push(json!({ "name": special.plural, "description": special.description }));
    }
    tags
}

fn build_v2(served_kinds: &ServedKinds) -> [Bytes; 2] {
    let mut definitions = Map::new();
    definitions.insert(OBJECT_META.to_owned(), schema::object_meta());
    for kind in &served_kinds.kinds {
        let mut schema = kind_schema(*kind, "#/definitions/");
        open_preserved_objects(&mut schema);
        definitions.insert(schema_name(*kind), schema);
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
}

/// Removes the properties of objects that preserve unknown fields, as Kubernetes does. Clients of v2 would reject all
/// other fields.
fn open_preserved_objects(schema: &mut Value) {
    let Some(map) = schema.as_object_mut() else { return };
    if map.contains_key(PRESERVE_UNKNOWN) {
        map.remove("properties");
    }
    for (keyword, value) in map {
        match (keyword.as_str(), value) {
            ("properties", Value::Object(properties)) => properties.values_mut().for_each(open_preserved_objects),
            ("items" | "additionalProperties", inner) => open_preserved_objects(inner),
            _ => {}
        }
    }
}

/// Declares the parameters in a path template.
fn path_parameters(path: &str) -> Value {
    let names = path
        .split('/')
        .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let parameter = |name: &str| {
        let description = format!("The {name} of the object.");
        json!({ "name": name, "in": "path", "required": true, "description": description, "schema": { "type": "string" } })
    };
    names.map(parameter).collect()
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
    if kind.info().verbs.contains(&"create") {
        path["post"] = operation(kind, "post", OBJECT_MEDIA_TYPES);
    }
    if kind.info().verbs.contains(&"deletecollection") {
        path["delete"] = operation(kind, "deletecollection", OBJECT_MEDIA_TYPES);
    }
    path
}

/// Returns the operations of `/status`: those of the object except `delete`, with IDs of their own.
fn status(kind: &dyn Kind) -> Value {
    let mut path = json!({});
    for (method, operation) in item(kind).as_object().into_iter().flatten() {
        if method != "delete" {
            path[method] = operation.clone();
            path[method]["operationId"] = format!("{method}{}Status", kind.names().kind).into();
        }
    }
    path
}

fn item(kind: &dyn Kind) -> Value {
    let mut path = json!({ "get": operation(kind, "get", &[]) });
    if kind.info().verbs.contains(&"update") {
        path["put"] = operation(kind, "put", OBJECT_MEDIA_TYPES);
        let accepted = if kind.info().native.is_some() {
            PATCH_MEDIA_TYPES
        } else {
            &PATCH_MEDIA_TYPES[..3]
        };
        path["patch"] = operation(kind, "patch", accepted);
    }
    if kind.info().verbs.contains(&"delete") {
        path["delete"] = operation(kind, "delete", OBJECT_MEDIA_TYPES);
    }
    path
}
