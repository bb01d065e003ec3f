//! Tests of built-in Kubernetes kinds: authorization, lifecycle, and the read-only RBAC views.

use crate::fixture::{API, Fixture, soon};
use hanse_api::kinds::{PROJECTS, SECRETS};
use hanse_state::objects::ObjectKey;
use serde_json::{Value, json};

const ROOT: &str = "/kubernetes/management";
const CORE: &str = "/kubernetes/management/api/v1/namespaces/p-default";
const RBAC: &str = "/kubernetes/management/apis/rbac.authorization.k8s.io/v1";

#[tokio::test]
async fn secrets_are_sealed_and_unknown_fields_are_dropped() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let path = format!("{CORE}/secrets");
    // If it were stored, a misspelt field would reach the Raft log in plaintext.
    let body = json!({
        "metadata": { "name": "s" }, "stringData": { "token": "canary-91" }, "dta": { "token": "canary-92" }, "type": "x",
    });
    let created = admin.post(&path, &body).await;
    assert!(
        created.headers["warning"]
            .to_str()
            .unwrap()
            .contains("unknown field \\\"dta\\\"")
    );
    assert_eq!(created.ok()["data"], json!({ "token": "Y2FuYXJ5LTkx" }));
    let stored = fixture.objects.get(&ObjectKey::new(&SECRETS, "p-default", "s")).await;
    let text = String::from_utf8(stored.unwrap().unwrap().value.to_vec()).unwrap();
    assert!(!text.contains("canary") && !text.contains("Y2FuYXJ5"), "{text}");
    let selected = |secret_type: &str| format!("{path}?fieldSelector=type%3D{secret_type}");
    assert_eq!(
        admin.get(&selected("x")).await.ok()["items"][0]["data"],
        json!({ "token": "Y2FuYXJ5LTkx" })
    );
    assert_eq!(admin.get(&selected("y")).await.ok()["items"], json!([]));
    let other = admin.get(&format!("{path}?fieldSelector=reason%3Dx")).await.fails(400);
    assert_eq!(other["message"], "field label not supported: reason");
    // Reads are audited, as for project secrets.
    let audit_log = admin.get(&format!("{API}/events")).await.ok().to_string();
    assert!(
        audit_log.contains("\"verb\":\"list\"") && !audit_log.contains("canary"),
        "{audit_log}"
    );
}

#[tokio::test]
async fn built_in_kinds_are_limited_to_project_admins() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let path = format!("{CORE}/secrets");
    let secret = |name: &str| json!({ "metadata": { "name": name }, "stringData": { "a": "b" } });
    admin.post(&path, &secret("s")).await.ok();
    for role in ["viewer", "user"] {
        let member = json!({ "kind": "User", "name": "bob", "clusterRole": format!("loft-management-project-{role}") });
        fixture
            .put(&PROJECTS, "", "default", json!({ "members": [member] }))
            .await;
        bob.get(&path).await.fails(403);
        bob.get(&format!("{path}/s")).await.fails(403);
        bob.post(&path, &secret("own")).await.fails(403);
    }
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" });
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": [member] }))
        .await;
    bob.post(&path, &secret("own")).await.ok();
    assert_eq!(bob.get(&path).await.ok()["items"].as_array().unwrap().len(), 2);
    let elsewhere = |namespace: &str| format!("{ROOT}/api/v1/namespaces/{namespace}/secrets");
    bob.post(&elsewhere("vcluster-platform"), &secret("x")).await.fails(403);
    admin.post(&elsewhere("vcluster-platform"), &secret("x")).await.ok();
    let missing = admin.post(&elsewhere("kube-system"), &secret("x")).await.fails(404);
    assert_eq!(missing["message"], "namespaces \"kube-system\" not found");
    admin.post(&elsewhere("p-none"), &secret("x")).await.fails(404);
}

#[tokio::test]
async fn rbac_kinds_are_read_only_views() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let template = json!({
        "metadata": { "name": "auditor" },
        "spec": {
            "management": true,
            "clusterRoleTemplate": { "rules": [{ "apiGroups": ["*"], "resources": ["*"], "verbs": ["list"] }] },
        },
    });
    admin.post(&format!("{API}/clusterroletemplates"), &template).await.ok();
    let team = json!({ "metadata": { "name": "ops" }, "spec": { "clusterRoles": [{ "name": "auditor" }] } });
    admin.post(&format!("{API}/teams"), &team).await.ok();
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" });
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": [member] }))
        .await;
    let role = admin.get(&format!("{RBAC}/clusterroles/auditor")).await.ok();
    assert_eq!(role["rules"][0]["verbs"], json!(["list"]));
    let binding = admin.get(&format!("{RBAC}/clusterrolebindings/auditor")).await.ok();
    assert_eq!(binding["subjects"][0]["name"], "loft:team:ops");
    // A project administrator sees that project's bindings, and no others.
    let mine = bob.get(&format!("{RBAC}/namespaces/p-default/rolebindings")).await.ok();
    assert_eq!(mine["items"][0]["subjects"][0]["name"], "bob");
    bob.get(&format!("{RBAC}/clusterrolebindings")).await.fails(403);
    bob.get(&format!("{RBAC}/rolebindings")).await.fails(403);
    let more = json!({
        "metadata": { "name": "more" }, "subjects": [{ "kind": "User", "name": "bob" }],
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "loft-management-admin" },
    });
    for client in [&admin, &bob] {
        client
            .post(&format!("{RBAC}/namespaces/p-default/rolebindings"), &more)
            .await
            .fails(405);
    }
    admin
        .post(&format!("{RBAC}/clusterrolebindings"), &more)
        .await
        .fails(405);
}

#[tokio::test]
async fn custom_resource_definitions_can_be_watched() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let path = format!("{ROOT}/apis/apiextensions.k8s.io/v1/customresourcedefinitions");
    let list = admin.get(&path).await.ok();
    let revision = list["metadata"]["resourceVersion"].as_str().unwrap();
    let streamed = "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut watch = admin.watch(&format!("{path}?{streamed}")).await;
    let mut names: Vec<Value> = Vec::new();
    loop {
        let event = watch.next().await.unwrap();
        if event["type"] == "BOOKMARK" {
            assert_eq!(
                event["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
                "true"
            );
            break;
        }
        names.push(event["object"]["metadata"]["name"].clone());
    }
    assert_eq!(names.len(), list["items"].as_array().unwrap().len());
    // No events follow, and the watch ends at its timeout.
    let mut quiet = admin
        .watch(&format!("{path}?watch=1&resourceVersion={revision}&timeoutSeconds=1"))
        .await;
    assert_eq!(soon(quiet.next()).await, None);
    let other = admin.get(&format!("{path}?watch=1&resourceVersion=999999999")).await;
    other.fails(410);
}
