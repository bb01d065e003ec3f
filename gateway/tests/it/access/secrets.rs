//! Tests of project secrets and shared secrets: they are sealed in the store and returned only to authorized users.

use crate::fixture::{API, CLUSTER, Client, Fixture, soon};
use futures::StreamExt as _;
use hanse_api::kinds::{
    CLUSTER_ROLE_TEMPLATES, KindName, PROJECT_SECRETS, PROJECTS, SHARED_SECRETS, SPACE_INSTANCES, USERS,
};
use hanse_api::tenants::InstanceKind;
use hanse_gateway::access_key;
use hanse_state::objects::{ObjectKey, Op};
use hanse_testkit::eventually;
use serde_json::{Value, json};

/// `canary-7f3a` in base64.
const VALUE: &str = "Y2FuYXJ5LTdmM2E=";
const PLAIN: &str = "canary-7f3a";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

fn secrets(namespace: &str, plural: &str) -> String {
    format!("{API}/namespaces/{namespace}/{plural}")
}

fn secret(name: &str) -> Value {
    json!({
        "metadata": { "name": name, "annotations": { LAST_APPLIED: format!("{{\"data\":\"{VALUE}\"}}") } },
        "spec": { "displayName": "For the registry", "data": { "token": VALUE } },
    })
}

async fn stored(fixture: &Fixture, kind: &KindName, namespace: &str, name: &str) -> (i64, Value) {
    let key = ObjectKey::new(kind, namespace, name);
    let stored = fixture.objects.get(&key).await.unwrap().unwrap();
    let text = String::from_utf8(stored.value.to_vec()).unwrap();
    assert!(
        !text.contains(VALUE) && !text.contains(PLAIN),
        "the secret is stored in plaintext: {text}"
    );
    (stored.revision, serde_json::from_str(&text).unwrap())
}

#[tokio::test]
async fn secret_is_stored_sealed_and_returned_in_plaintext() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for (kind, namespace) in [(&PROJECT_SECRETS, "p-default"), (&SHARED_SECRETS, "vcluster-platform")] {
        let all = secrets(namespace, kind.plural);
        let one = format!("{all}/foo");
        let mut watch = admin.watch(&format!("{all}?watch=true&resourceVersion=0")).await;
        let created = admin.post(&all, &secret("foo")).await.ok();
        assert_eq!(created["spec"]["data"]["token"], VALUE);
        let (_, raw) = stored(&fixture, kind, namespace, "foo").await;
        assert_eq!(
            raw["spec"]["displayName"], "For the registry",
            "only secret fields are sealed"
        );
        assert_eq!(admin.get(&one).await.ok(), created);
        assert_eq!(admin.get(&all).await.ok()["items"][0]["spec"], created["spec"]);
        assert_eq!(watch.next().await.unwrap()["object"]["spec"], created["spec"]);
        let same = admin.put(&one, &created).await.ok();
        assert_eq!(same["metadata"], created["metadata"], "a no-op update writes nothing");
        let more = admin
            .merge(&one, &json!({ "spec": { "data": { "more": "YQ==" } } }))
            .await
            .ok();
        assert_eq!(
            (&more["spec"]["data"]["token"], &more["metadata"]["generation"]),
            (&json!(VALUE), &json!(2))
        );
        assert_eq!(more["metadata"]["annotations"], created["metadata"]["annotations"]);
        stored(&fixture, kind, namespace, "foo").await;
        let form = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
        let table = admin.send(admin.request("GET", &all, &form, "")).await.ok();
        assert_eq!(table["rows"][0]["cells"][1], "more,token");
        admin.delete(&one).await.ok();
    }
}

#[tokio::test]
async fn sealed_data_is_bound_to_its_object() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let all = secrets("p-default", "projectsecrets");
    admin.post(&all, &secret("foo")).await.ok();
    admin.post(&all, &secret("bar")).await.ok();
    let (_, foo) = stored(&fixture, &PROJECT_SECRETS, "p-default", "foo").await;
    let (expected, mut bar) = stored(&fixture, &PROJECT_SECRETS, "p-default", "bar").await;
    bar["sealed"] = foo["sealed"].clone();
    let moved = Op::Update {
        key: ObjectKey::new(&PROJECT_SECRETS, "p-default", "bar"),
        value: bar.to_string().into(),
        expected,
    };
    fixture.objects.commit(vec![moved]).await.unwrap();
    let status = admin.get(&format!("{all}/bar")).await.fails(500);
    assert!(
        status["message"].as_str().unwrap().contains("cannot be read"),
        "{status}"
    );
    admin.get(&format!("{all}/foo")).await.ok();
}

#[tokio::test]
async fn validation_errors_do_not_contain_the_value() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let all = secrets("p-default", "projectsecrets");
    let bad = json!({ "metadata": { "name": "bad" }, "spec": { "data": { "a/b": "YQ==", "x": PLAIN } } });
    let status = admin.post(&all, &bad).await.fails(422);
    let causes = status["details"]["causes"].as_array().unwrap();
    let fields: Vec<&str> = causes.iter().map(|c| c["field"].as_str().unwrap()).collect();
    assert_eq!(fields, ["spec.data[a/b]", "spec.data[x]"]);
    assert!(!status.to_string().contains(PLAIN), "{status}");
    admin
        .post(&secrets("p-none", "projectsecrets"), &secret("x"))
        .await
        .fails(404);
    admin
        .post(&secrets("elsewhere", "sharedsecrets"), &secret("x"))
        .await
        .fails(404);
}

/// Members with the role `user` can use a project's secrets and change their own. Viewers see only those that are
/// shared with them.
#[tokio::test]
async fn secret_access_follows_role_and_access_list() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let all = secrets("p-default", "projectsecrets");
    let member = |role: &str| json!({ "members": [{ "kind": "User", "name": "bob", "clusterRole": format!("loft-management-project-{role}") }] });
    admin.post(&all, &secret("foo")).await.ok();
    bob.get(&format!("{all}/foo")).await.fails(403);
    fixture.put(&PROJECTS, "", "default", member("viewer")).await;
    bob.get(&format!("{all}/foo")).await.fails(404);
    assert_eq!(bob.get(&all).await.ok()["items"], json!([]));
    let share = json!({ "spec": { "access": [{ "users": ["bob"], "verbs": ["get"] }] } });
    admin.merge(&format!("{all}/foo"), &share).await.ok();
    assert_eq!(
        bob.get(&format!("{all}/foo")).await.ok()["spec"]["data"]["token"],
        VALUE
    );
    assert_eq!(bob.get(&all).await.ok()["items"].as_array().unwrap().len(), 1);
    let change = json!({ "spec": { "data": { "token": "YQ==" } } });
    bob.merge(&format!("{all}/foo"), &change).await.fails(403);
    fixture.put(&PROJECTS, "", "default", member("user")).await;
    bob.merge(&format!("{all}/foo"), &change).await.fails(403);
    let owned = bob.post(&all, &secret("own")).await.ok();
    assert_eq!(owned["spec"]["owner"]["user"], "bob");
    bob.merge(&format!("{all}/own"), &change).await.ok();
    assert_shared_secret_access(&admin, &bob).await;
}

async fn assert_shared_secret_access(admin: &Client, bob: &Client) {
    let all = secrets("vcluster-platform", "sharedsecrets");
    admin.post(&all, &secret("global")).await.ok();
    bob.get(&format!("{all}/global")).await.fails(403);
    let share = json!({ "spec": { "access": [{ "users": ["*"], "verbs": ["get"] }] } });
    admin.merge(&format!("{all}/global"), &share).await.ok();
    bob.get(&format!("{all}/global")).await.ok();
    bob.post(&all, &secret("mine")).await.fails(403);
}

#[tokio::test]
async fn secret_reads_are_audited() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let all = secrets("p-default", "projectsecrets");
    admin.post(&all, &secret("foo")).await.ok();
    admin.get(&format!("{all}/foo")).await.ok();
    fixture.bob().get(&format!("{all}/foo")).await.fails(403);
    // No need to wait: the event was stored before the response was sent.
    let audit_log = admin.get(&format!("{API}/events")).await.ok();
    let events: Vec<(&str, &str)> = audit_log["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|e| &e["status"])
        .map(|e| (e["verb"].as_str().unwrap(), e["user"]["username"].as_str().unwrap()))
        .filter(|(_, user)| *user != "bob")
        .collect();
    assert_eq!(events, [("create", "admin"), ("get", "admin")], "{audit_log}");
    assert!(
        !audit_log.to_string().contains(VALUE) && !audit_log.to_string().contains(PLAIN),
        "{audit_log}"
    );
}

#[tokio::test]
async fn shared_secret_reaches_only_the_project_with_the_granted_uid() {
    let (fixture, gateway) = Fixture::with_gateway().await;
    let admin = fixture.admin();
    let all = secrets("vcluster-platform", "sharedsecrets");
    fixture
        .put(
            &SPACE_INSTANCES,
            "p-default",
            "dev",
            json!({ "owner": { "user": "admin" } }),
        )
        .await;
    let is_delivered = async || {
        let request = serde_json::from_value(json!({ "secrets": ["cloud"], "shared": true })).unwrap();
        let space = ObjectKey::new(InstanceKind::Space.instances(), "p-default", "dev");
        let mut lines = gateway
            .watch_secrets(CLUSTER, InstanceKind::Space, space, request, || true)
            .unwrap();
        String::from_utf8_lossy(&soon(lines.next()).await.unwrap()).contains(VALUE)
    };
    admin.post(&all, &secret("cloud")).await.ok();
    assert!(!is_delivered().await);
    let path = format!("{all}/cloud");
    let grant = json!({ "spec": { "projects": [{ "name": "default" }] } });
    let editor = json!({ "spec": { "access": [{ "users": ["bob"], "verbs": ["patch"] }] } });
    admin.merge(&path, &editor).await.ok();
    fixture.add_viewer("bob").await;
    fixture.bob().merge(&path, &grant).await.fails(403);
    admin.merge(&path, &grant).await.ok();
    assert!(is_delivered().await);

    fixture.remove(&PROJECTS, "", "default").await;
    admin
        .post(
            &format!("{API}/projects"),
            &json!({ "metadata": { "name": "default" } }),
        )
        .await
        .ok();
    admin.merge(&path, &grant).await.ok();
    assert!(!is_delivered().await);
}

#[tokio::test]
async fn following_a_shared_secret_needs_the_right_to_use_it() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-user" });
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": [member] }))
        .await;
    let shared = secrets("vcluster-platform", "sharedsecrets");
    admin.post(&shared, &secret("mail")).await.ok();

    let all = secrets("p-default", "projectsecrets");
    let follow =
        |name: &str| json!({ "metadata": { "name": "copy", "labels": { "loft.sh/sharedsecret-name": name } } });
    bob.post(&all, &follow("mail")).await.fails(403);

    let share = json!({ "spec": { "access": [{ "users": ["bob"], "verbs": ["use"] }] } });
    admin.merge(&format!("{shared}/mail"), &share).await.ok();
    bob.post(&all, &follow("mail")).await.ok();

    let copy = format!("{all}/copy");
    bob.merge(&copy, &follow("other")).await.fails(403);
    bob.merge(&copy, &json!({ "spec": { "data": { "a": "YQ==" } } }))
        .await
        .fails(422);
}

#[tokio::test]
async fn only_project_administrators_choose_what_is_read_from_vault() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let make_bob = async |role: &str| {
        let member = json!({ "kind": "User", "name": "bob", "clusterRole": format!("loft-management-project-{role}") });
        fixture
            .put(&PROJECTS, "", "default", json!({ "members": [member] }))
            .await;
    };
    let follow = |path: &str| {
        let annotations = json!({ "loft.sh/vault-kv-mount-path": "secret", "loft.sh/vault-kv-secret-path": path });
        json!({ "metadata": { "name": "db", "annotations": annotations } })
    };
    let all = secrets("p-default", "projectsecrets");
    let own = format!("{all}/db");

    make_bob("admin").await;
    bob.post(&all, &follow("../sys")).await.fails(422);
    bob.post(&all, &follow("shop/db")).await.ok();

    make_bob("user").await;
    bob.merge(&own, &follow("shop/root")).await.fails(403);
    bob.merge(&own, &json!({ "spec": { "displayName": "DB" } })).await.ok();
    bob.delete(&own).await.ok();
    bob.post(&all, &follow("shop/db")).await.fails(403);
    bob.get("/kubernetes/management/api/v1/namespaces/p-default/secrets")
        .await
        .fails(403);
}

#[tokio::test]
async fn vault_settings_are_checked_when_they_are_written() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let projects = format!("{API}/projects");
    for (field, value, expected) in [
        ("address", json!("https://169.254.169.254"), "is not allowed"),
        ("caCertificates", json!("none"), "must be PEM"),
        (
            "auth",
            json!({ "token": PLAIN, "tokenSecretRef": { "name": "vault" } }),
            "every member could read it",
        ),
    ] {
        let mut vault = json!({
            "enabled": true, "address": "https://vault.example.com", "auth": { "tokenSecretRef": { "name": "vault" } },
        });
        vault[field] = value;

        let project = json!({ "metadata": { "name": "shop" }, "spec": { "vault": vault } });
        let status = admin.post(&projects, &project).await.fails(422).to_string();
        assert!(status.contains(expected) && !status.contains(PLAIN), "{status}");
    }
}

#[tokio::test]
async fn user_who_may_create_projects_cannot_give_one_a_vault() {
    let fixture = Fixture::start().await;
    let rules = json!([{ "verbs": ["create"], "apiGroups": ["*"], "resources": ["projects"] }]);
    let role = json!({ "management": true, "clusterRoleTemplate": { "rules": rules } });
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "founder", role).await;
    fixture.user("max", &[]).await;
    fixture.key("max", "max").await;
    let spec = json!({ "username": "max", "clusterRoles": [{ "name": "founder" }] });
    fixture.put(&USERS, "", "max", spec).await;
    let max = fixture.client(Some(access_key("max", "max-secret")));

    let projects = format!("{API}/projects");
    let plain = json!({ "metadata": { "name": "plain" }, "spec": {} });
    let may_create = async || max.post(&projects, &plain).await.code.is_success();
    eventually("the role", may_create).await.unwrap();

    let vault = json!({
        "enabled": true, "address": "https://vault.example.com", "auth": { "tokenSecretRef": { "name": "vault" } },
    });
    let project = json!({ "metadata": { "name": "probe" }, "spec": { "vault": vault } });
    let status = max.post(&projects, &project).await.fails(403).to_string();
    assert!(status.contains("projects/vault"), "{status}");
}
