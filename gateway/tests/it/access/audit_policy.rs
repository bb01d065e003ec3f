//! Tests of audit policy rules that raise or lower the default level of detail.

use crate::fixture::{API, CLUSTER, Client, DEMO, Fixture, plain};
use hanse_gateway::AuditSettings;
use hanse_testkit::eventually;
use serde_json::{Value, json};

const EVENTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/events";

async fn fixture(rules: Value) -> Fixture {
    let settings: AuditSettings = serde_json::from_value(json!({ "rule": rules, "max_body_bytes": 2000 })).unwrap();
    assert_eq!(settings.validate(), []);
    Fixture::with(|deps| deps.audit_policy = settings.policy()).await
}

async fn events(client: &Client) -> Vec<Value> {
    let list = client.get(EVENTS).await.ok();
    let items = list["items"].as_array().unwrap();
    items.iter().map(|object| object["status"].clone()).collect()
}

fn resources(resource: &str) -> Value {
    json!([{ "group": "management.loft.sh", "resources": [resource] }])
}

fn named(name: &str) -> Value {
    json!({ "metadata": { "name": name } })
}

#[tokio::test]
async fn changes_are_always_audited_and_bodies_follow_the_rules() {
    let fixture = fixture(json!([
        { "level": "RequestResponse", "resources": resources("projects"), "verbs": ["create", "patch", "delete"] },
        { "level": "Request", "resources": resources("subjectaccessreviews") },
        { "level": "None" },
    ]))
    .await;
    let admin = fixture.admin();
    let mut project = named("a");
    project["spec"]["displayName"] = "A".into();
    let created = admin.post(&format!("{API}/projects"), &project).await.ok();
    admin
        .merge(&format!("{API}/projects/a"), &json!({ "spec": { "displayName": "B" } }))
        .await
        .ok();
    let mut large = named("large");
    large["spec"]["description"] = "x".repeat(2000).into();
    admin.post(&format!("{API}/projects"), &large).await.ok();
    admin.post(&format!("{API}/teams"), &named("t")).await.ok();
    let review = json!({ "spec": { "user": "bob", "resourceAttributes": { "verb": "get", "resource": "pods" } } });
    admin.post(&format!("{API}/subjectaccessreviews"), &review).await.ok();
    let all = events(&admin).await;
    let brief = |e: &Value| {
        (
            e["objectRef"]["resource"].as_str().unwrap().to_owned(),
            e["level"].clone(),
        )
    };
    let levels: Vec<_> = all.iter().map(brief).collect();
    let want = [
        ("projects", "RequestResponse"),
        ("projects", "RequestResponse"),
        ("projects", "RequestResponse"),
        ("teams", "Metadata"),
        ("subjectaccessreviews", "Request"),
    ];
    assert_eq!(levels, want.map(|(r, l)| (r.to_owned(), json!(l))), "{all:#?}");
    assert_eq!(all[0]["requestObject"], project);
    assert_eq!(all[0]["responseObject"]["metadata"]["uid"], created["metadata"]["uid"]);
    assert_eq!(all[1]["requestObject"], json!({ "spec": { "displayName": "B" } }));
    assert_eq!(all[1]["responseObject"]["spec"]["displayName"], "B");
    assert_eq!(
        all[2]["annotations"]["hanse.dev/requestObject-omitted"],
        "more than 2000 bytes"
    );
    assert!(all[2]["requestObject"].is_null() && all[2]["responseObject"].is_null());
    assert!(all[3]["requestObject"].is_null() && all[3]["responseObject"].is_null());
    assert_eq!(
        (&all[4]["requestObject"], &all[4]["responseStatus"]["code"]),
        (&review, &json!(201))
    );
}

#[tokio::test]
async fn rules_select_which_denials_and_reads_are_audited() {
    let fixture = fixture(json!([
        { "level": "None", "users": ["bob"], "verbs": ["create"] },
        { "level": "Metadata", "resources": resources("clusters"), "verbs": ["get", "list"], "omitStages": ["RequestReceived"] },
        { "level": "Metadata", "requestTargets": ["ProjectVCluster"],
          "resources": [{ "group": "", "resources": ["pods", "pods/log"] }] },
        { "level": "None", "requestTargets": ["ProjectVCluster"], "resources": [{ "group": "", "resources": ["secrets"] }] },
        { "level": "Metadata", "nonResourceURLs": ["/openapi*"] },
    ]))
    .await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    fixture.agent.respond(|_, _| plain(200, "{}"));
    bob.post(&format!("{API}/projects"), &named("mine")).await.fails(403);
    bob.get(&format!("{API}/teams")).await.fails(403);
    for path in [
        format!("{API}/clusters/{CLUSTER}"),
        format!("{API}/clusters/none"),
        format!("{API}/projects"),
        format!("{DEMO}/api/v1/namespaces/a/pods"),
        format!("{DEMO}/api/v1/namespaces/a/pods/p/log"),
        format!("{DEMO}/api/v1/namespaces/a/secrets/s"),
        format!("{DEMO}/api/v1/namespaces/a/configmaps"),
        "/kubernetes/management/openapi/v3".to_owned(),
        "/version".to_owned(),
    ] {
        admin.get(&path).await;
    }
    // Denials are written asynchronously and in order, so seeing the later one implies that the earlier one was
    // handled.
    let denied = async || {
        events(&admin)
            .await
            .into_iter()
            .find(|e| e["user"]["username"] == "bob")
    };
    let denied = eventually("the denial", denied).await.unwrap();
    assert_eq!(denied["objectRef"]["resource"], "teams");
    let all = events(&admin).await;
    let by_admin = all.iter().filter(|e| e["user"]["username"] == "admin");
    let brief = |e: &Value| {
        let uri = e["requestURI"].as_str().unwrap();
        let last = uri.rsplit('/').next().unwrap().to_owned();
        (
            last,
            e["stage"].as_str().unwrap().to_owned(),
            e["responseStatus"]["code"].clone(),
        )
    };
    let mut seen: Vec<_> = by_admin.map(brief).collect();
    seen.retain(|(last, ..)| last != "events");
    let complete = |last: &str, code: u16| (last.to_owned(), "ResponseComplete".to_owned(), json!(code));
    let want = [
        complete(CLUSTER, 200),
        complete("none", 404),
        complete("pods", 200),
        ("log".to_owned(), "ResponseStarted".to_owned(), json!(200)),
        complete("v3", 200),
    ];
    assert_eq!(seen, want, "{all:#?}");
}

#[tokio::test]
async fn secrets_never_appear_in_events() {
    let fixture = fixture(json!([{ "level": "RequestResponse" }])).await;
    let admin = fixture.admin();
    let mut secret = named("s");
    secret["spec"]["data"] = json!({ "k": "YzRuNHJ5LXNlY3JldA==" });
    let path = format!("{API}/namespaces/p-default/projectsecrets");
    admin.post(&path, &secret).await.ok();
    admin.get(&format!("{path}/s")).await.ok();
    admin.merge(&format!("{path}/s"), &secret).await.ok();
    let key = admin
        .post(
            &format!("{API}/ownedaccesskeys"),
            &json!({ "spec": { "displayName": "d" } }),
        )
        .await
        .ok();
    admin.post(&format!("{API}/projects"), &named("seen")).await.ok();
    let all = events(&admin).await;
    let text = json!(all).to_string();
    assert!(!text.contains("YzRuNHJ5"), "{text}");
    let key = key["spec"]["key"].as_str().unwrap().split('.').nth(2).unwrap();
    assert!(!text.contains(key) && !text.contains("secretSha256"), "{text}");
    let events_for = |resource: &'static str| all.iter().filter(move |e| e["objectRef"]["resource"] == resource);
    assert!(
        events_for("projectsecrets").all(|e| e["level"] == "Metadata"),
        "{all:#?}"
    );
    assert!(events_for("projectsecrets").count() >= 3 && events_for("accesskeys").all(|e| e["level"] == "Metadata"));
    assert!(events_for("projects").any(|e| e["responseObject"]["metadata"]["name"] == "seen"));
}
