//! Schemas of the request bodies of custom handlers, which the generic API server does not check.
//!
//! A request that issues or revokes a credential must not contain unknown fields. Ignoring a misspelled restriction
//! would grant more than the caller asked for.

use hanse_api::resources::AccessKeySpec;
use hanse_api::resources::node_claim::NodeClaimSpec;
use hanse_api::status::{ApiResult, Status};
use hanse_apiserver::kind::schema::{self, KindSchemas};
use hanse_apiserver::kind::type_check::type_errors;
use hanse_apiserver::request_info::RequestInfo;
use serde_json::{Map, Value, json};

/// Fails with 422 if `body` does not match the schema of the request.
pub(crate) fn check(info: &RequestInfo, body: &Value) -> ApiResult<()> {
    let errors = type_errors(&schema_of(&info.resource, &info.subresource), body);
    if errors.is_empty() {
        return Ok(());
    }
    Err(Box::new(Status::invalid(
        &info.group,
        &info.resource,
        &info.name,
        errors,
    )))
}

fn schema_of(resource: &str, subresource: &str) -> Value {
    let strict = |spec: Value| closed(envelope(closed(spec)));
    match (resource, subresource) {
        // The handler rejects the fields of `spec` that it does not support.
        ("accesskeys" | "ownedaccesskeys" | "resetaccesskeys", "") => closed(envelope(key_spec())),
        (_, "rotate") => strict(fields(&[("gracePeriodSeconds", "integer")])),
        (_, "enrolmenttoken" | "jointoken") => strict(fields(&[("ttlSeconds", "integer")])),
        ("virtualclusterinstances", "move") => closed(fields(
            &["apiVersion", "cluster", "confirmLoss", "from", "kind"].map(|name| (name, "string")),
        )),
        (_, "move") => strict(fields(&[("raft", "string")])),
        ("virtualclusterinstances" | "virtualclustersnapshots", "restore") => closed(fields(&[
            ("apiVersion", "string"),
            ("confirmLoss", "string"),
            ("into", "string"),
            ("kind", "string"),
            ("skipSafetySnapshot", "boolean"),
            ("snapshot", "string"),
        ])),
        ("deletedprojects", "restore") => strict(fields(&[])),
        (_, "restore") => strict(fields(&[("name", "string")])),
        (_, "nodetoken") => strict(node_token_spec()),
        (_, "keyrotation") => strict(fields(&[])),
        (_, "signout") => strict(fields(&[("keepCurrentSession", "boolean")])),
        (_, "kubeconfig") => strict(fields(&[
            ("certificateTTL", "integer"),
            ("clientCert", "boolean"),
            ("server", "string"),
        ])),
        ("scopedtokens", _) => {
            let mut spec = fields(&[("expirationSeconds", "integer")]);
            spec["properties"]["scope"] = key_spec()["properties"]["scope"].take();
            strict(spec)
        }
        (_, "profile") => {
            let mut profile = envelope(fields(&[]));
            for name in [
                "currentPassword",
                "custom",
                "displayName",
                "email",
                "icon",
                "password",
                "username",
            ] {
                profile["properties"][name] = json!({ "type": "string" });
            }
            profile
        }
        ("rendervirtualclustertemplates", _) => strict(preview_spec()),
        ("selves", _) => envelope(fields(&[("accessKey", "string")])),
        (review, "") if review.ends_with("reviews") => envelope(review_spec()),
        _ => envelope(fields(&[])),
    }
}

/// Returns the schema of an object with fields of the given names and types.
fn fields(fields: &[(&str, &str)]) -> Value {
    let property = |(name, type_name): &(&str, &str)| ((*name).to_owned(), json!({ "type": type_name }));
    let properties: Map<String, Value> = fields.iter().map(property).collect();
    json!({ "type": "object", "properties": properties })
}

/// Forbids the fields that `schema` does not name.
fn closed(mut schema: Value) -> Value {
    schema["additionalProperties"] = false.into();
    schema
}

/// Returns the schema of a whole body with this `spec`.
fn envelope(spec: Value) -> Value {
    let mut body = fields(&[("apiVersion", "string"), ("kind", "string"), ("status", "object")]);
    body["properties"]["metadata"] = schema::object_meta();
    body["properties"]["spec"] = spec;
    body
}

/// Returns the schema of an access key's `spec`, without unknown fields in the entries of its scope.
fn key_spec() -> Value {
    let mut spec = KindSchemas::of::<AccessKeySpec, ()>().spec;
    let lists = spec.pointer_mut("/properties/scope/properties");
    for list in lists
        .and_then(Value::as_object_mut)
        .into_iter()
        .flat_map(Map::values_mut)
    {
        if let Some(entry) = list.get_mut("items") {
            *entry = closed(entry.take());
        }
    }
    spec
}

/// Returns the schema of the `spec` of a NodeToken.
fn node_token_spec() -> Value {
    let mut claim = KindSchemas::of::<NodeClaimSpec, ()>().spec;
    let mut spec = fields(&[("nodeName", "string"), ("ttlSeconds", "integer")]);
    for name in ["nodeLabels", "profileRef", "taints"] {
        spec["properties"][name] = claim["properties"][name].take();
    }
    spec
}

/// Returns the schema of the `spec` of a RenderVirtualClusterTemplate.
fn preview_spec() -> Value {
    let built_ins = ["cluster", "name", "namespace", "project", "team", "user"].map(|name| (name, "string"));
    let mut spec = fields(&[("parameters", "string"), ("values", "string")]);
    spec["properties"]["loft"] = closed(fields(&built_ins));
    spec
}

/// Returns the schema that covers the `spec` of all access reviews.
fn review_spec() -> Value {
    let strings = |names: &[&str]| fields(&names.iter().map(|name| (*name, "string")).collect::<Vec<_>>());
    let mut spec = strings(&["namespace", "uid", "user"]);
    let properties = &mut spec["properties"];
    properties["groups"] = json!({ "type": "array", "items": { "type": "string" } });
    properties["nonResourceAttributes"] = strings(&["path", "verb"]);
    properties["resourceAttributes"] = strings(&[
        "group",
        "name",
        "namespace",
        "resource",
        "subresource",
        "verb",
        "version",
    ]);
    spec
}
