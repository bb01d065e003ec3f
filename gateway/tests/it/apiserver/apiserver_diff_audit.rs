//! Differential test of audit events against a real kube-apiserver with `--audit-policy-file`.
//!
//! With the same rules and requests, the events must be equal in level, stage, user, verb, URI, object and outcome.
//! Intentional differences are listed in `docs/design/records.md#the-audit-log` and are not exercised here.

use super::apiserver_diff::{Oracle, PROJECT, ServedKind, definition};
use crate::fixture::{Client, Fixture};
use anyhow::ensure;
use hanse_gateway::AuditSettings;
use hanse_testkit::eventually;
use serde_json::{Value, json};

const EVENTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/events";
const ROOT: &str = "/apis/management.loft.sh/v1";
const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";
/// Object name in the last request. Once its event is recorded, all events are.
const LAST: &str = "the-last";

/// Returns one rule of each type that both servers support.
fn rules() -> Value {
    let for_resources = |resources: &[&str]| json!([{ "group": "management.loft.sh", "resources": resources }]);
    json!([
        { "level": "None", "verbs": ["get"], "resources": for_resources(&["teams"]) },
        { "level": "Request", "verbs": ["create", "patch"], "resources": for_resources(&["projects"]) },
        { "level": "RequestResponse", "verbs": ["create", "patch", "delete"], "resources": for_resources(&["teams", "projects/status"]) },
        { "level": "Metadata", "resources": [
            { "group": "management.loft.sh", "resources": ["projects"], "resourceNames": ["a", "none", LAST] } ] },
        { "level": "None", "nonResourceURLs": ["/apis"] },
        { "level": "Metadata", "users": ["admin"], "nonResourceURLs": ["/version*", "/apis*"] },
        { "level": "Metadata", "verbs": ["list", "update"], "resources": for_resources(&["*"]) },
        { "level": "None" },
    ])
}

/// Method, path, content type and body.
type TestRequest = (&'static str, String, &'static str, Value);

fn requests() -> Vec<TestRequest> {
    let projects = |rest: &str| format!("{ROOT}/projects{rest}");
    let teams = |rest: &str| format!("{ROOT}/teams{rest}");
    let named = |kind: &str, name: &str| json!({ "apiVersion": "management.loft.sh/v1", "kind": kind, "metadata": { "name": name }, "spec": { "displayName": "x" } });
    let none = Value::Null;
    let change = json!({ "spec": { "displayName": "y" } });
    vec![
        ("POST", projects(""), JSON, named("Project", "a")),
        ("POST", projects(""), JSON, named("Project", "a")),
        ("POST", projects("?dryRun=All"), JSON, named("Project", "b")),
        ("PATCH", projects("/a"), MERGE, change.clone()),
        ("PATCH", projects("/none"), MERGE, change.clone()),
        (
            "PATCH",
            projects("/a/status"),
            MERGE,
            json!({ "status": { "conditions": [{ "type": "X", "status": "True" }] } }),
        ),
        ("GET", projects("/a"), JSON, none.clone()),
        ("GET", projects("/none"), JSON, none.clone()),
        ("GET", projects("/other"), JSON, none.clone()),
        ("GET", projects("?limit=1"), JSON, none.clone()),
        ("POST", teams(""), JSON, named("Team", "t")),
        ("GET", teams("/t"), JSON, none.clone()),
        ("PATCH", teams("/t"), MERGE, change),
        ("GET", teams(""), JSON, none.clone()),
        ("DELETE", teams("/t"), JSON, none.clone()),
        ("DELETE", teams("/t"), JSON, none.clone()),
        ("DELETE", projects("/a"), JSON, none.clone()),
        ("GET", "/version".to_owned(), JSON, none.clone()),
        ("GET", "/apis".to_owned(), JSON, none.clone()),
        ("GET", ROOT.to_owned(), JSON, none.clone()),
        ("GET", projects(&format!("/{LAST}")), JSON, none),
    ]
}

async fn send_all(client: &Client, base: &str) {
    for (method, path, media, body) in requests() {
        let headers = [("content-type", media), ("user-agent", "both")];
        let text = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        client
            .send(client.request(method, &format!("{base}{path}"), &headers, text))
            .await;
    }
}

/// Selects the events of the test's requests, and keeps the fields in which both servers must agree.
fn brief(events: &[Value], base: &str) -> Vec<Value> {
    let ours = events.iter().filter(|e| e["userAgent"] == "both");
    ours.map(|event| {
        let mut object = event["objectRef"].clone();
        let mut status = event["responseStatus"].clone();
        if let Some(object) = object.as_object_mut() {
            object.remove("uid");
            object.remove("resourceVersion");
        }
        if let Some(details) = status.get_mut("details").and_then(Value::as_object_mut) {
            details.remove("uid");
        }
        json!({
            "level": event["level"], "stage": event["stage"], "verb": event["verb"], "user": event["user"]["username"],
            "uri": event["requestURI"].as_str().unwrap().strip_prefix(base).unwrap(), "object": object, "status": status,
            "allowed": event["annotations"]["authorization.k8s.io/decision"],
        })
    })
    .collect()
}

async fn wait_for_last_event(mut events: impl AsyncFnMut() -> Vec<Value>) -> Vec<Value> {
    eventually("the last event", async || {
        let all = events().await;
        ensure!(all.iter().any(|e| e["objectRef"]["name"] == LAST), "{all:#?}");
        Ok(all)
    })
    .await
    .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_events_match_kube_apiserver() {
    // The gateway records `RequestReceived` only for requests that open a session.
    let mut rules = rules();
    for rule in rules.as_array_mut().unwrap() {
        rule["omitStages"] = json!(["RequestReceived"]);
    }
    let settings: AuditSettings = serde_json::from_value(json!({ "rule": rules })).unwrap();
    assert_eq!(settings.validate(), []);
    let fixture = Fixture::with(|deps| deps.audit_policy = settings.policy()).await;
    let admin = fixture.admin();
    let teams = ServedKind {
        plural: "teams",
        kind: "Team",
        has_status: false,
        ..PROJECT
    };
    let definitions = vec![definition(&admin, &PROJECT).await, definition(&admin, &teams).await];
    let policy = json!({ "apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": rules });
    let oracle = Oracle::start_with_audit_policy(definitions, Some(&policy)).await;
    let base = "/kubernetes/management";
    send_all(&admin, base).await;
    send_all(&oracle.client, "").await;
    let ours = wait_for_last_event(async || {
        let list = admin.get(EVENTS).await.ok();
        let items = list["items"].as_array().unwrap();
        items.iter().map(|object| object["status"].clone()).collect()
    })
    .await;
    let theirs = wait_for_last_event(async || oracle.events()).await;
    let ours = brief(&ours, base);
    let theirs = brief(&theirs, "");
    for (at, (ours, theirs)) in ours.iter().zip(&theirs).enumerate() {
        assert_eq!(ours, theirs, "event {at} (left: Hanse, right: kube-apiserver)");
    }
    assert_eq!(ours.len(), theirs.len(), "{ours:#?} {theirs:#?}");
    assert!(ours.len() >= 15, "{ours:#?}");
}
