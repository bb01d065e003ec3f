//! Tests of the audit events for writes inside clusters, and for secrets that are delivered to agents.

use crate::fixture::{API, CLUSTER, Client, DEMO, Fixture, plain, soon};
use futures::StreamExt as _;
use hanse_api::kinds::{AUDIT_EVENTS, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::secret_sync::SecretSyncRequest;
use hanse_gateway::AuditSettings;
use hanse_state::objects::{ObjectKey, Page};
use hanse_testkit::eventually;
use serde_json::{Value, json};
use std::sync::atomic::Ordering;

const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
const CONFIG_MAPS: &str = "/api/v1/namespaces/a/configmaps";

/// Returns the stored events for which `filter` returns true.
pub async fn events(fixture: &Fixture, filter: impl Fn(&Value) -> bool) -> Vec<Value> {
    let list = fixture
        .objects
        .list(&AUDIT_EVENTS, None, Page::default())
        .await
        .unwrap();
    let objects = list.items.iter().map(|stored| serde_json::from_slice(&stored.value));
    let events = objects.map(|object: Result<Value, _>| object.unwrap()["status"].take());
    events.filter(filter).collect()
}

/// Waits for the first event for which `filter` returns true.
pub async fn event(fixture: &Fixture, filter: impl Fn(&Value) -> bool) -> Value {
    eventually("the event to be stored", async || {
        !events(fixture, &filter).await.is_empty()
    })
    .await
    .unwrap();
    events(fixture, filter).await.remove(0)
}

async fn with_settings(settings: Value) -> Fixture {
    let settings: AuditSettings = serde_json::from_value(settings).unwrap();
    Fixture::with(|deps| deps.audit_policy = settings.policy()).await
}

/// Makes `bob` an administrator of the default project, who may cause `rate` audit events per minute.
async fn bob_with_rate(fixture: &Fixture, rate: &str) -> Client {
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" });
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": [member] }))
        .await;
    let limit = json!({ "spec": { "limits": { "audit-events-per-minute": rate } } });
    fixture.admin().merge(&format!("{API}/users/bob"), &limit).await.ok();
    fixture.bob()
}

async fn create(client: &Client, path: &str) -> u16 {
    client.post(&format!("{DEMO}{path}"), &json!({})).await.code.as_u16()
}

#[tokio::test]
async fn writes_are_audited_with_name_users_and_code() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let created = r#"{"metadata":{"name":"root-x7k"}}"#;
    fixture.agent.respond(move |_, _| plain(201, created));
    let headers = [("impersonate-user", "eve"), ("accept-encoding", "gzip")];
    let request = admin.request("POST", &format!("{DEMO}{BINDINGS}"), &headers, "{}");
    assert_eq!(admin.send(request).await.text, created);
    assert!(!fixture.agent.last().head.headers.contains_key("accept-encoding"));
    let binding = event(&fixture, |event| event["verb"] == "create").await;
    for (field, value) in [
        ("/level", json!("Metadata")),
        ("/objectRef/resource", json!("clusterrolebindings")),
        ("/objectRef/name", json!("root-x7k")),
        ("/user/username", json!("admin")),
        ("/impersonatedUser/username", json!("eve")),
        ("/responseStatus/code", json!(201)),
        ("/annotations/hanse.dev~1target", json!("tenant/default/demo")),
    ] {
        assert_eq!(binding.pointer(field), Some(&value), "{binding}");
    }
    fixture.agent.respond(|_, _| plain(403, "no"));
    admin.delete(&format!("/kubernetes/cluster/eu{CONFIG_MAPS}/c")).await;
    let denied = event(&fixture, |event| event["verb"] == "delete").await;
    assert_eq!(denied["annotations"]["hanse.dev/target"], "cluster/eu");
    assert_eq!(denied["annotations"]["authorization.k8s.io/decision"], "forbid");
    admin.get(&format!("{DEMO}/api/v1/namespaces/a/pods/p/attach")).await;
    let session = event(&fixture, |event| event["stage"] == "ResponseStarted").await;
    assert_eq!(session["responseStatus"]["code"], 403);
}

#[tokio::test]
async fn write_is_audited_even_if_the_client_disconnects() {
    let fixture = Fixture::start().await;
    fixture.agent.stalls.store(true, Ordering::SeqCst);
    let admin = fixture.admin();
    let path = format!("{DEMO}{CONFIG_MAPS}/c");
    tokio::select! {
        response = admin.delete(&path) => panic!("{response:?}"),
        sent = eventually("the agent to have the request", async || fixture.agent.count() == 1) => sent.unwrap(),
    }
    let deleted = event(&fixture, |event| event["objectRef"]["name"] == "c").await;
    assert!(deleted["annotations"]["hanse.dev/outcome"].is_string(), "{deleted}");
}

#[tokio::test]
async fn flood_of_writes_is_summarized_and_cannot_hide_a_grant() {
    let fixture = with_settings(json!({ "proxied_events_per_minute": 1 })).await;
    let bob = bob_with_rate(&fixture, "1").await;
    for _ in 0..60 {
        assert_eq!(create(&bob, CONFIG_MAPS).await, 200);
    }
    let mut granted = 0;
    while create(&bob, BINDINGS).await != 429 {
        granted += 1;
        assert!(granted < 20, "grants were never throttled");
    }
    assert!(granted >= 5 && fixture.agent.count() == 60 + granted);
    let of = async |resource: &str| {
        let is_served =
            |event: &Value| event["objectRef"]["resource"] == resource && event["responseStatus"]["code"] == 200;
        events(&fixture, is_served).await
    };
    let count = |event: &Value| {
        let count = event["annotations"]["hanse.dev/count"].as_str();
        count.map_or(1, |count| count.parse::<usize>().unwrap())
    };
    eventually("all writes to be counted", async || {
        of("configmaps").await.iter().map(count).sum::<usize>() == 60
            && of("clusterrolebindings").await.len() == granted
    })
    .await
    .unwrap();
    assert!(of("configmaps").await.len() < 20);
}

#[tokio::test]
async fn secret_reads_and_grants_are_limited_only_by_the_rate_of_the_identity() {
    let fixture = with_settings(json!({ "proxied_events_per_minute": 1 })).await;
    for client in [bob_with_rate(&fixture, "300").await, fixture.admin()] {
        for _ in 0..10 {
            assert_eq!(client.get(&format!("{DEMO}/api/v1/secrets")).await.code, 200);
            assert_eq!(create(&client, BINDINGS).await, 200);
        }
    }
}

#[tokio::test]
async fn rules_can_omit_writes_and_do_not_duplicate_them() {
    let omitted = json!({ "level": "None", "resources": [{ "group": "", "resources": ["configmaps"] }] });
    let fixture = with_settings(json!({ "rule": [omitted, { "level": "Metadata" }] })).await;
    for path in [CONFIG_MAPS, BINDINGS, "/api/v1/namespaces"] {
        create(&fixture.admin(), path).await;
    }
    event(&fixture, |event| event["objectRef"]["resource"] == "namespaces").await;
    assert_eq!(events(&fixture, |_| true).await.len(), 2);
}

#[tokio::test]
async fn secret_is_audited_before_each_delivery_to_an_agent() {
    let (fixture, gateway) = Fixture::with_gateway().await;
    let spec = json!({ "clusterRef": { "cluster": CLUSTER }, "owner": { "user": "admin" } });
    fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec).await;
    let admin = fixture.admin();
    let secrets = format!("{API}/namespaces/p-default/projectsecrets");
    for name in ["a", "b"] {
        let secret = json!({ "metadata": { "name": name }, "spec": { "data": { "k": "YQ==" } } });
        admin.post(&secrets, &secret).await.ok();
    }
    let request: SecretSyncRequest = serde_json::from_value(json!({ "secrets": ["a", "b"] })).unwrap();
    let tenant = ObjectKey::new(InstanceKind::Tenant.instances(), "p-default", "demo");
    let mut lines = gateway
        .watch_secrets(CLUSTER, InstanceKind::Tenant, tenant, request, || true)
        .unwrap();
    for (count, name) in [(1, "b"), (2, "a"), (3, "a")] {
        if count == 3 {
            let change = json!({ "spec": { "data": { "k": "Yg==" } } });
            admin.merge(&format!("{secrets}/a"), &change).await.ok();
        }
        soon(lines.next()).await.unwrap();
        let delivered = events(&fixture, |event| event["verb"] == "deliver").await;
        assert_eq!(delivered.len(), count);
        let last = &delivered[count - 1];
        assert_eq!(last["objectRef"]["name"], name);
        assert_eq!(last["user"]["username"], "system:hanse:agent:eu");
        assert_eq!(last["annotations"]["hanse.dev/tenants"], "default/demo");
    }
}
