//! Tests of credentials that are issued on request (kubeconfigs and keys of tenant clusters, tokens of connected
//! clusters), and of member lists.

use crate::fixture::{API, CLUSTER, Client, DEMO, Fixture, plain};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::kinds::{
    ACCESS_KEYS, CLUSTERS, ENROLMENT_TOKENS, JOIN_TOKENS, PROJECTS, TEAMS, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_gateway::access_key;
use hanse_state::objects::{ObjectKey, Page};
use hanse_testkit::{TIMEOUT, tool};
use serde_json::{Value, json};
use std::process::Stdio;
use tokio::process::Command;

const DEMO_INSTANCE: &str =
    "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/demo";

async fn make_bob_the_owner(fixture: &Fixture) {
    fixture.add_viewer("bob").await;
    let spec = json!({ "clusterRef": { "cluster": CLUSTER }, "owner": { "user": "bob" } });
    fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec).await;
}

/// Returns the audit events as `verb resource/subresource`, and the whole list as text.
async fn audit_events(fixture: &Fixture) -> (Vec<String>, String) {
    let list = fixture.admin().get(&format!("{API}/events")).await.ok();
    let summarize = |item: &Value| {
        let event = &item["status"];
        let object_ref = &item["status"]["objectRef"];
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        format!(
            "{} {}/{}",
            text(&event["verb"]),
            text(&object_ref["resource"]),
            text(&object_ref["subresource"])
        )
    };
    (
        list["items"].as_array().unwrap().iter().map(summarize).collect(),
        list.to_string(),
    )
}

/// Returns the secret of a key or token of the form `<prefix>.<id>.<secret>`.
fn secret_part(key: &str) -> &str {
    key.split('.').nth(2).unwrap()
}

async fn key_spec(fixture: &Fixture, key: &str) -> Value {
    let id = key.split('.').nth(1).unwrap();
    let key = ObjectKey::new(&ACCESS_KEYS, "", id);
    let stored = fixture.objects.get(&key).await.unwrap().unwrap();
    serde_json::from_slice::<Value>(&stored.value).unwrap()["spec"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubeconfig_is_scoped_to_its_tenant_cluster() {
    let fixture = Fixture::start().await;
    make_bob_the_owner(&fixture).await;
    let bob = fixture.bob();
    let path = format!("{DEMO_INSTANCE}/kubeconfig");
    let created = bob
        .post(&path, &json!({ "spec": { "certificateTTL": 3600 } }))
        .await
        .ok();
    assert_eq!(created["kind"], "VirtualClusterInstanceKubeConfig");
    let text = created["status"]["kubeConfig"]
        .as_str()
        .unwrap()
        .replace("https://gateway", &format!("https://{}", fixture.addr));
    let config: Value = serde_json::from_str(&text).unwrap();
    let cluster = &config["clusters"][0]["cluster"];
    assert_eq!(cluster["server"], format!("https://{}{DEMO}", fixture.addr));
    let ca = STANDARD
        .decode(cluster["certificate-authority-data"].as_str().unwrap())
        .unwrap();
    assert_eq!(String::from_utf8(ca).unwrap(), fixture.ca_pem);
    let token = config["users"][0]["user"]["token"].as_str().unwrap();
    let spec = key_spec(&fixture, token).await;
    assert_eq!(spec["user"], "bob");
    assert!(spec["expires"].is_string(), "{spec}");
    let key_client = fixture.client(Some(token.to_owned()));
    fixture
        .agent
        .respond(|_, _| plain(200, r#"{"major":"1","minor":"36","gitVersion":"v1.36.0-canary"}"#));
    assert_eq!(key_client.get(&format!("{DEMO}/version")).await.code, 200);
    assert_eq!(fixture.agent.last().verified.claims.principal.user, "bob");
    for out_of_scope in [
        format!("{API}/users"),
        format!("/kubernetes/cluster/{CLUSTER}/version"),
        "/kubernetes/project/default/virtualcluster/other/version".to_owned(),
    ] {
        key_client.get(&out_of_scope).await.fails(403);
    }
    // The key cannot create more keys, not even for the same cluster.
    key_client.post(&path, &json!({})).await.fails(403);
    key_client
        .post(&format!("{API}/ownedaccesskeys"), &json!({}))
        .await
        .fails(403);
    let (events, audit_log) = audit_events(&fixture).await;
    for expected in ["create accesskeys/", "create virtualclusterinstances/kubeconfig"] {
        assert!(events.iter().any(|e| e == expected), "{expected}: {events:?}");
    }
    assert!(
        !audit_log.contains(secret_part(token)),
        "the audit log contains a secret"
    );
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("config");
    std::fs::write(&file, &text).unwrap();
    let mut command = Command::new(tool("kubectl"));
    command
        .args(["version", "--kubeconfig"])
        .arg(&file)
        .env_clear()
        .env("HOME", home.path());
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, command.output()).await.unwrap().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        stdout.contains("v1.36.0-canary"),
        "{stdout}{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[tokio::test]
async fn issuing_credentials_requires_authorization() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let config = format!("{DEMO_INSTANCE}/kubeconfig");
    let key = format!("{DEMO_INSTANCE}/accesskey");
    bob.post(&config, &json!({})).await.fails(403);
    bob.get(&key).await.fails(403);
    for subresource in ["accesskey", "agentconfig", "members"] {
        bob.get(&format!("{API}/clusters/{CLUSTER}/{subresource}"))
            .await
            .fails(403);
        let path = format!("{API}/clusters/none/{subresource}");
        admin.get(&path).await.fails(404);
    }
    // Any user with access gets a kubeconfig. Only the owner gets an access key for the tenant cluster's own
    // components.
    let rules = json!([{ "users": ["bob"], "clusterRole": "view" }]);
    let spec = json!({ "clusterRef": { "cluster": CLUSTER }, "owner": { "user": "admin" }, "extraAccessRules": rules });
    fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec).await;
    bob.post(&config, &json!({})).await.ok();
    bob.get(&key).await.fails(403);
    make_bob_the_owner(&fixture).await;
    let created = bob.get(&key).await.ok();
    assert_eq!(created["kind"], "VirtualClusterAccessKey");
    let spec = key_spec(&fixture, created["accessKey"].as_str().unwrap()).await;
    let scope = json!({ "roles": [{ "role": "vcluster" }],
                        "virtualClusters": [{ "project": "default", "virtualCluster": "demo" }] });
    assert_eq!(spec["scope"], scope);
    // A HEAD request must not create a key.
    let count = async || {
        fixture
            .objects
            .list(&ACCESS_KEYS, None, Page::default())
            .await
            .unwrap()
            .items
            .len()
    };
    let before = count().await;
    let head = bob.send(bob.request("HEAD", &key, &[], "")).await;
    assert_eq!(head.code, 405);
    bob.get(&config).await.fails(405);
    admin
        .post(&config.replace("/demo/", "/none/"), &json!({}))
        .await
        .fails(404);
    let rejected = bob
        .post(&config, &json!({ "spec": { "clientCert": true } }))
        .await
        .fails(422);
    assert_eq!(rejected["details"]["causes"][0]["field"], "spec.clientCert");
    assert_eq!(count().await, before);
}

#[tokio::test]
async fn dry_run_neither_creates_nor_deletes_credentials() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let stored_credentials = async || {
        let mut all = Vec::new();
        for kind in [&ACCESS_KEYS, &ENROLMENT_TOKENS, &JOIN_TOKENS] {
            all.extend(fixture.objects.list(kind, None, Page::default()).await.unwrap().items);
        }
        all
    };
    let before = stored_credentials().await;
    for (path, secret_field) in [
        (format!("{API}/ownedaccesskeys"), "/spec/key"),
        (
            "/kubernetes/management/apis/storage.loft.sh/v1/accesskeys".into(),
            "/spec/key",
        ),
        (format!("{API}/clusters/{CLUSTER}/enrolmenttoken"), "/status/token"),
        (
            "/kubernetes/management/apis/hanse.dev/v1/regions/eu/jointoken".into(),
            "/status/token",
        ),
        (format!("{DEMO_INSTANCE}/kubeconfig"), "/status/kubeConfig"),
    ] {
        let spec = match secret_field {
            "/spec/key" => json!({ "user": "admin" }),
            _ => json!({}),
        };
        let body = json!({ "spec": spec });
        let response = admin.post(&format!("{path}?dryRun=All"), &body).await.ok();
        let text = response
            .pointer(secret_field)
            .and_then(Value::as_str)
            .unwrap_or_default();
        assert!(
            text.is_empty() || text.contains(r#""token": null"#),
            "{path}: {response}"
        );
        assert_eq!(stored_credentials().await, before, "{path}");
        admin.post(&format!("{path}?dryRun=Some"), &body).await.fails(422);
    }
    let own = format!("{API}/ownedaccesskeys/admin");
    admin.delete(&format!("{own}?dryRun=All")).await.ok();
    let json = [("content-type", "application/json")];
    let dry_run = admin.request("DELETE", &own, &json, r#"{ "dryRun": ["All"] }"#);
    admin.send(dry_run).await.ok();
    assert_eq!(stored_credentials().await, before);
}

#[tokio::test]
async fn patch_cannot_read_or_write_hidden_fields() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let path = "/kubernetes/management/apis/storage.loft.sh/v1/accesskeys/bob";
    let hash = key_spec(&fixture, &access_key("bob", "")).await["secretSha256"].clone();
    let patch = async |content_type: &str, body: Value| {
        let headers = [("content-type", content_type)];
        admin
            .send(admin.request("PATCH", path, &headers, body.to_string()))
            .await
    };
    let json_patch = "application/json-patch+json";
    let copied = json!([{ "op": "copy", "from": "/spec/secretSha256", "path": "/spec/displayName" }]);
    patch(json_patch, copied).await.fails(422);
    // A `test` operation must not reveal whether a guess is correct.
    let guess = json!([{ "op": "test", "path": "/spec/secretSha256", "value": hash }]);
    patch(json_patch, guess).await.fails(422);
    // A patch cannot write fields that an update cannot write.
    let overwrite = json!({ "spec": { "secretSha256": "0000" } });
    patch("application/merge-patch+json", overwrite).await.fails(422);
    let rename = json!({ "spec": { "displayName": "Bob's" } });
    let patched = patch("application/merge-patch+json", rename).await.ok();
    assert_eq!(patched["spec"]["displayName"], "Bob's");
    assert_eq!(key_spec(&fixture, &access_key("bob", "")).await["secretSha256"], hash);
    fixture.bob().get(&format!("{API}/ownedaccesskeys")).await.ok();
}

#[tokio::test]
async fn cluster_access_key_contains_what_an_agent_needs_to_enrol() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let path = format!("{API}/clusters/{CLUSTER}/accesskey");
    let first = admin.get(&path).await.ok();
    assert_eq!(first["loftHost"], "https://gateway");
    assert_eq!(first["insecure"], false);
    let ca = STANDARD.decode(first["caCert"].as_str().unwrap()).unwrap();
    assert_eq!(String::from_utf8(ca).unwrap(), fixture.ca_pem);
    let token = first["accessKey"].as_str().unwrap();
    assert!(token.starts_with(hanse_gateway::ENROLMENT_TOKEN_PREFIX), "{token}");
    let second = admin.get(&path).await.ok();
    assert_ne!(
        first["accessKey"], second["accessKey"],
        "each request returns a new token"
    );
    let head = admin.send(admin.request("HEAD", &path, &[], "")).await;
    assert_eq!(head.code, 405);
    let config = admin.get(&format!("{API}/clusters/{CLUSTER}/agentconfig")).await.ok();
    assert_eq!(
        (&config["cluster"], &config["loftHost"]),
        (&json!(CLUSTER), &json!("https://gateway"))
    );
    assert_eq!(config["tokenCaCert"], first["caCert"]);
    let (events, audit_log) = audit_events(&fixture).await;
    let count = |event: &str| events.iter().filter(|e| *e == event).count();
    // Each token has two events: one for its creation and one for the request.
    assert_eq!(count("get enrolmenttokens/"), 2, "{events:?}");
    assert_eq!(count("get clusters/accesskey"), 2, "{events:?}");
    assert_eq!(count("get clusters/agentconfig"), 0, "{events:?}");
    assert!(
        !audit_log.contains(secret_part(token)),
        "the audit log contains a secret"
    );
}

#[tokio::test]
async fn reading_own_keys_is_audited() {
    let fixture = Fixture::start().await;
    let bob: Client = fixture.bob();
    let keys = format!("{API}/ownedaccesskeys");
    bob.get(&keys).await.ok();
    bob.get(&format!("{keys}/bob")).await.ok();
    bob.get(&format!("{API}/selves")).await;
    let (events, _) = audit_events(&fixture).await;
    assert_eq!(events, ["list ownedaccesskeys/", "get ownedaccesskeys/"]);
}

#[tokio::test]
async fn cluster_members_come_from_projects_allowed_to_use_it() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    fixture.user("ann", &[]).await;
    fixture
        .put(&TEAMS, "", "ops", json!({ "displayName": "Operations" }))
        .await;
    let member =
        |kind: &str, name: &str| json!({ "kind": kind, "name": name, "clusterRole": "loft-management-project-user" });
    let here = json!({ "members": [member("User", "bob"), member("Team", "ops")], "owner": { "user": "ann" },
                       "allowedClusters": [{ "name": CLUSTER }] });
    fixture.put(&PROJECTS, "", "here", here).await;
    let elsewhere = json!({ "members": [member("User", "eve")], "allowedClusters": [{ "name": "us" }] });
    fixture.put(&PROJECTS, "", "elsewhere", elsewhere).await;
    let access = json!([{ "verbs": ["*"], "subresources": ["*"], "users": ["carl"], "teams": ["net"] }]);
    let cluster = json!({ "networkPeer": true, "owner": { "team": "ops" }, "access": access });
    fixture.put(&CLUSTERS, "", CLUSTER, cluster).await;
    let names = |list: &Value| {
        let items = list.as_array().unwrap().iter();
        items
            .map(|m| m["info"]["name"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    let cluster_members = admin.get(&format!("{API}/clusters/{CLUSTER}/members")).await.ok();
    assert_eq!(cluster_members["kind"], "ClusterMembers");
    assert_eq!(names(&cluster_members["users"]), ["ann", "bob", "carl"]);
    assert_eq!(names(&cluster_members["teams"]), ["net", "ops"]);
    let project_members = admin.get(&format!("{API}/projects/here/members")).await.ok();
    assert_eq!(names(&project_members["users"]), ["ann", "bob"]);
    assert_eq!(names(&project_members["teams"]), ["ops"]);
    let key_client = fixture.client(Some(access_key("bob", "bob-secret")));
    key_client.get(&format!("{API}/projects/here/members")).await.ok();
}
