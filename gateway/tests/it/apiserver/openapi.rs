//! Tests that the protobuf OpenAPI schemas, which client-go, Argo CD and Terraform request, match the JSON ones. The
//! test's decoder is itself checked against kube-apiserver.

use super::apiserver_diff::{Oracle, PROJECT, definition};
use crate::fixture::{Client, Fixture};
use hanse_testkit::eventually;
use serde_json::{Map, Value, json};

const ACCEPT: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
const CONTENT_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

enum WireValue<'a> {
    Number(u64),
    Double(f64),
    Bytes(&'a [u8]),
}

fn varint(rest: &mut &[u8]) -> u64 {
    let mut value = 0;
    let mut shift = 0;
    loop {
        let byte = rest[0];
        *rest = &rest[1..];
        value |= u64::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 {
            return value;
        }
    }
}

fn decode_fields(mut rest: &[u8]) -> Vec<(u64, WireValue<'_>)> {
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let tag = varint(&mut rest);
        let length = match tag & 7 {
            0 => {
                parts.push((tag >> 3, WireValue::Number(varint(&mut rest))));
                continue;
            }
            1 => 8,
            2 => usize::try_from(varint(&mut rest)).unwrap(),
            other => panic!("unexpected wire type {other}"),
        };
        let (value, after) = rest.split_at(length);
        rest = after;
        let wire = match tag & 7 {
            1 => WireValue::Double(f64::from_le_bytes(value.try_into().unwrap())),
            _ => WireValue::Bytes(value),
        };
        parts.push((tag >> 3, wire));
    }
    parts
}

fn bytes(message: &[u8], number: u64) -> &[u8] {
    let found = decode_fields(message).into_iter().find(|(n, _)| *n == number);
    match found {
        Some((_, WireValue::Bytes(bytes))) => bytes,
        _ => &[],
    }
}

fn text(bytes: &[u8]) -> Value {
    String::from_utf8(bytes.to_vec()).unwrap().into()
}

fn yaml_value(message: &[u8]) -> Value {
    serde_saphyr::from_slice(bytes(message, 2)).unwrap()
}

fn named_entries(message: &[u8], read: impl Fn(&[u8]) -> Value) -> Map<String, Value> {
    let entries = decode_fields(message).into_iter().map(|(_, wire)| match wire {
        WireValue::Bytes(entry) => (
            text(bytes(entry, 1)).as_str().unwrap().to_owned(),
            read(bytes(entry, 2)),
        ),
        WireValue::Number(_) | WireValue::Double(_) => panic!("expected a map entry"),
    });
    entries.collect()
}

fn schema(message: &[u8]) -> Value {
    let mut object = json!({});
    let push = |object: &mut Value, name: &str, item: Value| match object.get_mut(name) {
        Some(items) => items.as_array_mut().unwrap().push(item),
        None => object[name] = json!([item]),
    };
    for (number, wire) in decode_fields(message) {
        match (number, wire) {
            (1, WireValue::Bytes(b)) => object["$ref"] = text(b),
            (2, WireValue::Bytes(b)) => object["format"] = text(b),
            (3, WireValue::Bytes(b)) => object["title"] = text(b),
            (4, WireValue::Bytes(b)) => object["description"] = text(b),
            (5, WireValue::Bytes(b)) => object["default"] = yaml_value(b),
            (7, WireValue::Double(number)) => object["maximum"] = number.into(),
            (9, WireValue::Double(number)) => object["minimum"] = number.into(),
            (11, WireValue::Number(number)) => object["maxLength"] = number.into(),
            (12, WireValue::Number(number)) => object["minLength"] = number.into(),
            (13, WireValue::Bytes(b)) => object["pattern"] = text(b),
            (14, WireValue::Number(number)) => object["maxItems"] = number.into(),
            (15, WireValue::Number(number)) => object["minItems"] = number.into(),
            (16, WireValue::Number(number)) => object["uniqueItems"] = (number == 1).into(),
            (17, WireValue::Number(number)) => object["maxProperties"] = number.into(),
            (18, WireValue::Number(number)) => object["minProperties"] = number.into(),
            (19, WireValue::Bytes(b)) => push(&mut object, "required", text(b)),
            (20, WireValue::Bytes(b)) => push(&mut object, "enum", yaml_value(b)),
            (21, WireValue::Bytes(b)) => {
                object["additionalProperties"] = match decode_fields(b).into_iter().next() {
                    Some((1, WireValue::Bytes(inner))) => schema(inner),
                    Some((2, WireValue::Number(any))) => (any == 1).into(),
                    _ => panic!("unexpected encoding of additional properties"),
                }
            }
            (22, WireValue::Bytes(b)) => object["type"] = text(bytes(b, 1)),
            (23, WireValue::Bytes(b)) => object["items"] = schema(bytes(b, 1)),
            (24, WireValue::Bytes(b)) => push(&mut object, "allOf", schema(b)),
            (25, WireValue::Bytes(b)) => object["properties"] = named_entries(b, schema).into(),
            (31, WireValue::Bytes(b)) => {
                let name = text(bytes(b, 1));
                object[name.as_str().unwrap()] = yaml_value(bytes(b, 2));
            }
            (number, _) => panic!("unexpected schema field {number}"),
        }
    }
    object
}

/// Removes what the protobuf form cannot express from a schema: alternatives and zero limits.
fn expressible(schema: &Value) -> Value {
    let Some(object) = schema.as_object() else {
        return schema.clone();
    };
    let names = |schemas: &Value| -> Value {
        let each = schemas.as_object().unwrap().iter();
        each.map(|(name, schema)| (name.clone(), expressible(schema)))
            .collect::<Map<_, _>>()
            .into()
    };
    let mut result = Map::new();
    for (name, value) in object {
        let value = match name.as_str() {
            "anyOf" | "oneOf" | "not" | "const" | "nullable" | "$schema" => continue,
            "minimum" | "maximum" => value.as_f64().into(),
            "properties" => names(value),
            "items" | "additionalProperties" => expressible(value),
            "allOf" => value.as_array().unwrap().iter().map(expressible).collect(),
            "type" if value.is_array() => value[0].clone(),
            _ => value.clone(),
        };
        if value.as_f64() != Some(0.0) || name == "default" {
            result.insert(name.clone(), value);
        }
    }
    result.into()
}

/// Asserts that a server's schemas are equal in both forms, and returns their number.
async fn compare_schemas(client: &Client, path: &str) -> usize {
    let text = client.get(path).await.ok()["definitions"].take();
    let response = client
        .send(client.request("GET", path, &[("accept", ACCEPT)], ""))
        .await;
    assert_eq!(response.code, 200, "{path}");
    assert_eq!(response.headers["content-type"], CONTENT_TYPE);
    let binary = named_entries(bytes(&response.bytes, 9), schema);
    let text = text.as_object().unwrap();
    assert!(text.keys().all(|name| binary.contains_key(name)));
    for (name, schema) in &binary {
        assert_eq!(expressible(schema), expressible(&text[name]), "{name}");
    }
    binary.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protobuf_schemas_match_json_schemas() {
    let fixture = Fixture::start().await;
    let ours = fixture.admin();
    let theirs = Oracle::start(vec![definition(&ours, &PROJECT).await]).await;
    // kube-apiserver adds the schemas of its extension servers in the background.
    eventually("the schema of the custom resource", async || {
        let document = theirs.client.get("/openapi/v2").await.ok();
        let has = |kind| {
            document["definitions"]
                .as_object()
                .unwrap()
                .keys()
                .any(|name| name.ends_with(kind))
        };
        [".Project", ".CustomResourceDefinition", ".APIService"]
            .into_iter()
            .all(has)
    })
    .await
    .unwrap();
    assert!(
        compare_schemas(&theirs.client, "/openapi/v2").await > 500,
        "too few Kubernetes schemas were compared"
    );
    assert!(compare_schemas(&ours, "/kubernetes/management/openapi/v2").await > 20);
}
