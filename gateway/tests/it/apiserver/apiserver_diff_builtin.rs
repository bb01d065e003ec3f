//! Differential tests of built-in Kubernetes kinds against a real kube-apiserver: the generated requests of
//! [`super::apiserver_diff_kinds`], protobuf interoperability, and acceptance of Hanse's custom resource definitions.

use super::apiserver_diff::{Oracle, ServedKind, comparable};
use super::apiserver_diff_kinds::compare;
use super::differences::{Differences, strip_defaults};
use crate::fixture::{Client, Fixture};
use bytes::Bytes;
use serde_json::{Value, json};

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const JSON: &str = "application/json";

fn native(group: &'static str, plural: &'static str, kind: &'static str) -> ServedKind {
    ServedKind {
        group,
        plural,
        kind,
        namespaced: true,
        has_status: false,
        native: true,
    }
}

/// Returns complete objects without metadata, so that no defaulting is needed.
fn kinds() -> Vec<(ServedKind, Vec<Value>)> {
    let when = "2026-01-02T03:04:05.000000Z";
    let about = json!({ "kind": "Pod", "namespace": "p-default", "name": "x" });
    let event = |message: &str| {
        json!({
            "involvedObject": about, "reason": "R", "message": message, "type": "Normal", "count": 1,
            "source": { "component": "c" }, "firstTimestamp": "2026-01-02T03:04:05Z", "lastTimestamp": "2026-01-02T03:04:05Z",
        })
    };
    let newer = |note: &str| {
        json!({
            "regarding": about, "reason": "R", "note": note, "type": "Warning", "eventTime": when, "action": "A",
            "reportingController": "example.com/c", "reportingInstance": "c-0",
        })
    };
    vec![
        (
            native("", "secrets", "Secret"),
            vec![
                json!({ "type": "Opaque", "data": { "a": "YQ==" } }),
                json!({ "type": "Opaque", "stringData": { "b": "plain" }, "data": { "a": "Yg==" } }),
                json!({ "type": "Opaque", "data": { "a": "YQ==" }, "immutable": true }),
                json!({ "type": "kubernetes.io/tls", "data": { "tls.crt": "" } }),
            ],
        ),
        (
            native("", "configmaps", "ConfigMap"),
            vec![
                json!({ "data": { "a": "x" } }),
                json!({ "data": { "a": "y", "b": "" }, "binaryData": { "c": "AAE=" } }),
                json!({ "data": { "a": "x" }, "immutable": true }),
                json!({ "data": { "a/b": "x" } }),
            ],
        ),
        (
            native("", "serviceaccounts", "ServiceAccount"),
            vec![
                json!({}),
                json!({ "secrets": [{ "name": "s" }], "automountServiceAccountToken": false }),
                json!({ "imagePullSecrets": [{ "name": "p" }], "secrets": [{ "name": "t" }] }),
            ],
        ),
        (
            native("coordination.k8s.io", "leases", "Lease"),
            vec![
                json!({ "spec": { "holderIdentity": "x", "leaseDurationSeconds": 15, "renewTime": when } }),
                json!({ "spec": { "holderIdentity": "y", "leaseTransitions": 1 } }),
                json!({ "spec": { "leaseDurationSeconds": 0 } }),
            ],
        ),
        (native("", "events", "Event"), vec![event("m"), event("n")]),
        (native("events.k8s.io", "events", "Event"), vec![newer("m"), newer("n")]),
    ]
}

/// Creates an object as a dry run. `media` is the pair of `Content-Type` and `Accept`.
async fn dry_run_create(client: &Client, path: &str, media: (&str, &str), body: impl Into<Bytes>) -> (Value, Bytes) {
    let path = format!("{path}?dryRun=All&fieldManager=m");
    let headers = [("content-type", media.0), ("accept", media.1)];
    let response = client.send(client.request("POST", &path, &headers, body)).await;
    assert_eq!(response.code, 201, "{path}: {}", response.text);
    assert_eq!(response.headers["content-type"], media.1);
    let mut value = if media.1 == JSON {
        comparable(&response)
    } else {
        Value::Null
    };
    strip_defaults(&mut value["body"]);
    (value, response.bytes)
}

/// Checks that each server decodes the other's protobuf into the same object as the JSON form.
async fn assert_protobuf_interoperates(ours: &Client, theirs: &Client) {
    for (served, parts) in kinds() {
        let mut object = parts[0].clone();
        object["apiVersion"] = served.api_version().into();
        object["kind"] = served.kind.into();
        object["metadata"] = json!({
            "name": "proto", "labels": { "a": "", "b": "c" }, "annotations": { "n": "ä" }, "finalizers": ["example.com/hold"],
            "ownerReferences": [{ "apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": false }],
        });
        let path = served.path();
        let here = format!("/kubernetes/management{path}");
        let (want, _) = dry_run_create(theirs, &path, (JSON, JSON), object.to_string()).await;
        let (_, written) = dry_run_create(theirs, &path, (JSON, PROTOBUF), object.to_string()).await;
        let (have, _) = dry_run_create(ours, &here, (PROTOBUF, JSON), written).await;
        assert_eq!(have, want, "protobuf decoded by Hanse: {}", served.plural);
        let (_, written) = dry_run_create(ours, &here, (JSON, PROTOBUF), object.to_string()).await;
        let (have, _) = dry_run_create(theirs, &path, (PROTOBUF, JSON), written).await;
        assert_eq!(have, want, "protobuf encoded by Hanse: {}", served.plural);
    }
}

/// Checks that a real kube-apiserver accepts Hanse's custom resource definitions.
async fn assert_definitions_are_accepted(ours: &Client, theirs: &Client) {
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let all = ours.get(&format!("/kubernetes/management{path}")).await.ok();
    let all = all["items"].as_array().unwrap();
    assert!(all.len() > 15, "{}", all.len());
    for definition in all {
        let mut sent = definition.clone();
        sent["metadata"] = json!({ "name": definition["metadata"]["name"] });
        let created = theirs.post(&format!("{path}?dryRun=All"), &sent).await.ok();
        assert_eq!(created["spec"]["names"], definition["spec"]["names"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn built_in_kinds_match_kubernetes() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let oracle = Oracle::start(Vec::new()).await;
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "p-default" } });
    oracle.client.post("/api/v1/namespaces", &namespace).await.ok();
    assert_definitions_are_accepted(&admin, &oracle.client).await;
    assert_protobuf_interoperates(&admin, &oracle.client).await;
    // Both event APIs serve the same objects, so test only one.
    let all = kinds()
        .into_iter()
        .filter(|(served, _)| served.group != "events.k8s.io");
    compare(
        &admin,
        &oracle.client,
        all.collect(),
        &mut Differences::for_native_kinds(),
    )
    .await;
}
