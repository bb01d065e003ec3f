//! Tests that what a user can consume has a limit, and that the user cannot raise it.

use crate::fixture::{API, Client, DEMO, Fixture, TestResponse, soon};
use futures::future::join_all;
use hanse_api::kinds::{CHARGES, CLUSTER_ROLE_TEMPLATES, PROJECTS, TEAMS, USERS};
use hanse_base::clock::SystemClock;
use hanse_gateway::{GatewayDeps, Oidc, access_key};
use hanse_state::objects::{ObjectKey, Op, Page};
use hanse_testkit::eventually;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const TENANTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances";
const SECRETS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/projectsecrets";
const OWN_KEYS: &str = "/kubernetes/management/apis/management.loft.sh/v1/ownedaccesskeys";
const MAPS: &str = "/kubernetes/management/api/v1/namespaces/p-default/configmaps";
const PLATFORM_MAPS: &str = "/kubernetes/management/api/v1/namespaces/vcluster-platform/configmaps";
const WATCH: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects?watch=true";

/// Starts a gateway on which `bob` and `eve` administer the default project.
async fn start(adapt: impl FnOnce(&mut GatewayDeps)) -> Fixture {
    let fixture = Fixture::with(adapt).await;
    fixture.user("eve", &[]).await;
    fixture.key("eve", "eve").await;
    let member = |name| json!({ "kind": "User", "name": name, "clusterRole": "loft-management-project-admin" });
    let spec = json!({ "members": [member("bob"), member("eve")], "allowedClusters": [{ "name": "*" }] });
    fixture.put(&PROJECTS, "", "default", spec).await;
    fixture
}

fn eve(fixture: &Fixture) -> Client {
    fixture.client(Some(access_key("eve", "eve-secret")))
}

fn named(name: impl ToString) -> Value {
    json!({ "metadata": { "name": name.to_string() } })
}

fn annotation(key: &str, value: impl Into<Value>) -> Value {
    json!({ "metadata": { "annotations": { key: value.into() } } })
}

fn setting(field: &str, value: impl Into<Value>) -> Value {
    json!({ "spec": { field: value.into() } })
}

fn tenant(name: &str, field: &str, value: u64) -> Value {
    json!({ "metadata": { "name": name }, "spec": { field: value } })
}

fn limit_patch(name: &str, value: impl Into<Value>) -> Value {
    json!({ "spec": { "limits": { name: value.into() } } })
}

async fn set_limit(fixture: &Fixture, object: &str, name: &str, value: &str) {
    let patch = limit_patch(name, value);
    fixture.admin().merge(&format!("{API}/{object}"), &patch).await.ok();
}

#[track_caller]
fn assert_fails(response: &TestResponse, code: u16, text: &str) {
    response.fails(code);
    assert!(response.text.contains(text), "{}", response.text);
}

/// Gives `bob` a management role with one rule.
async fn grant(fixture: &Fixture, rule: Value) {
    let role = json!({ "management": true, "clusterRoleTemplate": { "rules": [rule] } });
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "extra", role).await;
    let user = json!({ "username": "bob", "clusterRoles": [{ "name": "extra" }] });
    fixture.put(&USERS, "", "bob", user).await;
}

#[tokio::test]
async fn owner_and_project_administrator_cannot_lift_the_limits_of_a_tenant() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    let path = format!("{TENANTS}/a");
    let bytes = "storeBytes";
    let created = bob.post(TENANTS, &tenant("a", bytes, 16 << 20)).await.ok();
    let nodes = "simulatedNodes";
    let status = json!({ "status": { "online": true } });
    for query in ["", "?dryRun=All"] {
        let target = format!("{path}{query}");
        for patch in [
            setting(bytes, Value::Null),
            setting(bytes, 0),
            setting(bytes, 32 << 20),
            setting("storeKeys", 0),
            setting(nodes, 1000),
            setting("simulatedGpusPerNode", 64),
            setting("template", json!({ "instanceTemplate": { "spec": { bytes: 0 } } })),
            annotation("spec.hanse.dev/storeBytes", "0"),
        ] {
            assert_fails(&bob.merge(&target, &patch).await, 403, "limits.hanse.dev");
            let alias = target.replace("management.loft.sh", "storage.loft.sh");
            assert_fails(&bob.merge(&alias, &patch).await, 403, "limits.hanse.dev");
        }
        let mut replaced = created.clone();
        replaced["spec"][bytes] = Value::Null;
        let separator = if query.is_empty() { '?' } else { '&' };
        bob.put(&format!("{target}{separator}keepExtensions=false"), &replaced)
            .await
            .fails(403);
        bob.merge(&format!("{path}/status{query}"), &status).await.fails(403);
        for (key, value) in [(bytes, 0), (bytes, (1 << 30) + 1), (nodes, 51)] {
            let response = bob.post(&format!("{TENANTS}{query}"), &tenant("b", key, value)).await;
            assert_fails(&response, 403, "spec.limits.max-");
        }
    }
    bob.merge(&path, &setting(nodes, 50)).await.ok();
    bob.get(&format!("{path}/status")).await.ok();
    let rule = json!({ "verbs": ["update"], "apiGroups": ["hanse.dev"], "resources": ["limits"] });
    grant(&fixture, rule).await;
    let lift = setting(bytes, 0);
    eventually("the role to apply", async || bob.merge(&path, &lift).await.code == 200)
        .await
        .unwrap();
}

#[tokio::test]
async fn only_administrators_set_defaults_and_ceilings() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let project = format!("{API}/projects/default");
    let defaults = |key: &str| json!({ "metadata": { "name": "hanse-limits" }, "data": { key: "1" } });
    admin.post(PLATFORM_MAPS, &defaults("project.typo")).await.fails(422);
    let one_node = defaults("project.default-simulated-nodes");
    admin.post(PLATFORM_MAPS, &one_node).await.ok();
    set_limit(&fixture, "projects/default", "max-store-bytes", "32Mi").await;
    let created = bob.post(TENANTS, &named("a")).await.ok();
    assert_eq!(created["spec"]["storeBytes"], 32 << 20);
    assert_eq!(created["spec"]["simulatedNodes"], Value::Null);
    assert_eq!(created["status"]["defaultSimulatedNodes"], 1);
    let ceiling = "max-store-bytes";
    bob.merge(&project, &limit_patch(ceiling, "1Gi")).await.fails(403);
    bob.merge(&project, &limit_patch(ceiling, Value::Null)).await.fails(403);
    admin.merge(&project, &limit_patch(ceiling, "lots")).await.fails(422);
    let rule = json!({ "verbs": ["*"], "apiGroups": ["", "management.loft.sh"], "resources": ["*"] });
    grant(&fixture, rule).await;
    let map = format!("{PLATFORM_MAPS}/hanse-limits");
    bob.wait_for_code(&map, 200).await;
    bob.merge(&map, &defaults("user.streams")).await.fails(403);
    bob.delete(&map).await.fails(403);
    let streams = limit_patch("streams", "unlimited");
    bob.merge(&format!("{API}/users/bob"), &streams).await.fails(403);
    let annotated = annotation("limits.hanse.dev/streams", "1");
    admin.merge(&format!("{API}/users/bob"), &annotated).await.fails(422);
    let large = json!({ "spec": { "description": "x".repeat(300_000) } });
    let response = bob.merge(&format!("{API}/users/bob"), &large).await;
    assert_fails(&response, 403, "max-object-size");
    assert_fails(&response, 403, "limited: 256 KiB");
}

#[tokio::test]
async fn rejected_size_names_the_limit_of_the_caller() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let tenant = format!("{TENANTS}/a");
    let mut huge = setting("storeBytes", 9_000_000_000_000_u64);
    huge["metadata"]["name"] = json!("a");
    assert_fails(&bob.post(TENANTS, &huge).await, 403, "beyond 1 GiB");
    admin.post(TENANTS, &huge).await.fails(422);
    bob.post(TENANTS, &named("a")).await.ok();
    let nodes = setting("simulatedNodes", 5000);
    assert_fails(&bob.merge(&tenant, &nodes).await, 403, "beyond 50,");
    assert_fails(&admin.merge(&tenant, &nodes).await, 422, "at most 1000");
}

#[tokio::test]
async fn access_keys_are_limited_by_size_and_count_and_can_always_be_deleted() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    let key = |name: &str, size| json!({ "metadata": { "name": name }, "spec": { "description": "x".repeat(size) } });
    assert_fails(&bob.post(OWN_KEYS, &key("a", 1_400_000)).await, 403, "max-object-size");
    for name in ["a", "b", "c", "d"] {
        bob.post(OWN_KEYS, &key(name, 250_000)).await.ok();
    }
    assert_fails(&bob.post(OWN_KEYS, &key("e", 250_000)).await, 403, "access-key-bytes");
    bob.post(OWN_KEYS, &key("e", 1)).await.ok();
    let a = format!("{OWN_KEYS}/a");
    let e = format!("{OWN_KEYS}/e");
    assert_fails(&bob.merge(&e, &key("e", 250_000)).await, 403, "access-key-bytes");
    bob.merge(&a, &key("a", 1)).await.ok();
    bob.merge(&e, &key("e", 250_000)).await.ok();
    set_limit(&fixture, "users/bob", "access-keys", "5").await;
    let response = bob.post(OWN_KEYS, &named("f")).await;
    assert_fails(&response, 403, "requested: 1, used: 5, limited: 5");
    bob.post(OWN_KEYS, &named("a")).await.fails(409);
    let kubeconfig = format!("{TENANTS}/demo/kubeconfig");
    assert_fails(&bob.post(&kubeconfig, &json!({})).await, 403, "access-keys");
    eve(&fixture).post(OWN_KEYS, &named("g")).await.ok();
    bob.delete(&a).await.ok();
    bob.post(OWN_KEYS, &named("f")).await.ok();
}

#[tokio::test]
async fn lowered_quota_allows_deleting_and_shrinking() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    let secret = |size: usize| json!({ "metadata": { "name": "s" }, "spec": { "data": { "a": "AAAA".repeat(size) } } });
    bob.post(SECRETS, &secret(1000)).await.ok();
    bob.post(TENANTS, &named("a")).await.ok();
    for limit in ["secret-bytes", "tenant-bytes"] {
        set_limit(&fixture, "projects/default", limit, "0").await;
    }
    let response = eve(&fixture).merge(&format!("{SECRETS}/s"), &secret(2000)).await;
    assert_fails(&response, 403, "secret-bytes of project");
    bob.merge(&format!("{SECRETS}/s"), &secret(1)).await.ok();
    bob.delete(&format!("{TENANTS}/a")).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_on_two_servers_never_exceed_a_quota() {
    let first = start(|_| {}).await;
    let second = Fixture::with(|deps| deps.objects = first.objects.clone()).await;
    let create_all = async |clients: [Client; 2], path: &str, prefix: &str| {
        let create = async |n: usize| clients[n % 2].post(path, &named(format!("{prefix}{n}"))).await.code;
        let codes = join_all((0..16).map(create)).await;
        assert!(codes.iter().all(|code| *code == 201 || *code == 403), "{codes:?}");
        codes.iter().filter(|code| **code == 201).count()
    };
    // Every round is another race for the last free unit.
    for round in 1..=8 {
        let limit = round.to_string();
        let prefix = format!("r{round}-");
        set_limit(&first, "users/bob", "tenants", &limit).await;
        assert_eq!(create_all([first.bob(), second.bob()], TENANTS, &prefix).await, 1);
        set_limit(&first, "projects/default", "kubernetes-objects", &limit).await;
        assert_eq!(create_all([first.bob(), eve(&second)], MAPS, &prefix).await, 1);
    }
}

#[tokio::test]
async fn login_at_the_session_limit_ends_the_oldest_session() {
    let fixture = start(|deps| {
        let url = "https://hanse.example";
        let ttl = Duration::from_secs(3600);
        let oidc = Oidc::new(Vec::new(), deps.sealer.clone(), url, ttl, &SystemClock::shared()).unwrap();
        deps.oidc = Some(Arc::new(oidc.with_passwords(true)));
    })
    .await;
    let anonymous = fixture.client(None);
    let password = "correct horse battery staple";
    let resets = format!("{API}/resetaccesskeys");
    let for_bob = json!({ "spec": { "user": "bob" } });
    let code = fixture.admin().post(&resets, &for_bob).await.ok();
    let reset = json!({ "code": code["spec"]["key"], "password": password });
    anonymous.post("/auth/password/reset", &reset).await.ok();
    set_limit(&fixture, "users/bob", "sessions", "2").await;
    let mut sessions = Vec::new();
    for _ in 0..3 {
        let login = json!({ "username": "bob", "password": password });
        let response = anonymous.post("/auth/password/login", &login).await.ok();
        sessions.push(fixture.client(response["accessKey"].as_str().map(str::to_owned)));
    }
    for (session, code) in sessions.iter().zip([401, 200, 200]) {
        assert_eq!(session.get(OWN_KEYS).await.code, code);
    }
    let own_session = json!({ "spec": { "type": "Login" } });
    assert_fails(&fixture.bob().post(OWN_KEYS, &own_session).await, 403, "sessions");
}

#[tokio::test]
async fn streams_are_limited_per_identity_and_the_largest_holder_loses_one() {
    let fixture = start(|deps| deps.limits.streams = 10).await;
    let bob = fixture.bob();
    let eve = eve(&fixture);
    set_limit(&fixture, "users/bob", "streams", "2").await;
    let mut held = vec![bob.watch(WATCH).await, bob.watch(WATCH).await];
    fixture.key("second", "bob").await;
    let second = fixture.client(Some(access_key("second", "second-secret")));
    assert_fails(&second.get(WATCH).await, 429, "spec.limits.streams");
    let proxied = format!("{DEMO}/api/v1/pods?watch=true");
    let impersonating = bob.request("GET", &proxied, &[("impersonate-user", "another")], "");
    assert_fails(&bob.send(impersonating).await, 429, "spec.limits.streams");
    for _ in 0..7 {
        held.push(eve.watch(WATCH).await);
    }
    let mut newest = eve.watch(WATCH).await;
    assert_fails(
        &eve.get(WATCH).await,
        429,
        r#"limit \"streams\", and project \"default\""#,
    );
    let _admitted = fixture.admin().watch(WATCH).await;
    while newest.next().await.is_some() {}
    drop(held);
    bob.wait_for_code(&proxied, 200).await;
}

#[tokio::test]
async fn team_key_counts_against_the_user_who_created_it() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    fixture.put(&TEAMS, "", "web", json!({ "users": ["bob"] })).await;
    let for_team = json!({ "spec": { "team": "web" } });
    let mut key = None;
    eventually("the team to exist", async || {
        key = bob.post(OWN_KEYS, &for_team).await.json()["spec"]["key"]
            .as_str()
            .map(str::to_owned);
        key.is_some()
    })
    .await
    .unwrap();
    set_limit(&fixture, "users/bob", "streams", "0").await;
    set_limit(&fixture, "users/bob", "access-keys", "1").await;
    let team = fixture.client(key);
    assert_eq!(team.open(team.request("GET", WATCH, &[], "")).await.status(), 429);
    assert_fails(&team.post(OWN_KEYS, &for_team).await, 403, "access-keys");
}

/// Starts a request whose body of 3 MiB never arrives, and returns once the server waits for it.
async fn stall(client: &Client) -> impl Sized + use<> {
    let mut stream = client.tls(b"http/1.1").await;
    let token = client.token.clone().unwrap();
    let head = format!(
        "POST {OWN_KEYS} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\nexpect: 100-continue\r\n\
         content-length: 3145728\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    soon(stream.read_exact(&mut status)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 100");
    stream
}

#[tokio::test]
async fn buffered_bodies_are_limited_per_identity() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    set_limit(&fixture, "users/bob", "request-bytes", "6Mi").await;
    let held = (stall(&bob).await, stall(&bob).await);
    assert_fails(&bob.post(OWN_KEYS, &named("a")).await, 429, "request-bytes");
    bob.get(OWN_KEYS).await.ok();
    eve(&fixture).post(OWN_KEYS, &named("b")).await.ok();
    drop(held);
    let is_created = async || bob.post(OWN_KEYS, &named("a")).await.code == 201;
    eventually("the bodies to be released", is_created).await.unwrap();
}

#[tokio::test]
async fn more_users_get_a_project_no_more_requests() {
    let fixture = start(|deps| deps.limits.requests = 10).await;
    let names = Vec::from_iter((0..11).map(|n| format!("user-{n}")));
    let member = |name| json!({ "kind": "User", "name": name, "clusterRole": "loft-management-project-user" });
    let members = Vec::from_iter(names.iter().map(member));
    let spec = json!({ "members": members });
    fixture.put(&PROJECTS, "", "hostile", spec).await;
    let mut users = Vec::new();
    for name in &names {
        fixture.user(name, &[]).await;
        fixture.key(name, name).await;
        users.push(fixture.client(Some(access_key(name, &format!("{name}-secret")))));
    }

    let mut held = Vec::new();
    for user in &users[..10] {
        held.push(stall(user).await);
    }
    // Naming another project does not charge it.
    let rejected = users[10].get(TENANTS).await;
    assert_fails(&rejected, 429, r#"limit \"requests\", and project \"hostile\""#);
    assert_eq!(rejected.headers["retry-after"], "1");

    fixture.bob().get(OWN_KEYS).await.ok();
    fixture.admin().get(OWN_KEYS).await.ok();
}

#[tokio::test]
async fn audit_events_are_rate_limited_but_reads_and_deletions_continue() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    set_limit(&fixture, "users/bob", "audit-events-per-minute", "1").await;
    let mut created = 0;
    let throttled = loop {
        let response = bob.post(OWN_KEYS, &named(format!("k{created}"))).await;
        if response.code != 201 {
            break response;
        }
        created += 1;
        assert!(created < 50, "the rate is not limited");
    };
    assert!(created >= 5, "{created}");
    assert_fails(&throttled, 429, "audit-events-per-minute");
    assert!(throttled.headers.contains_key("retry-after"));
    bob.get(TENANTS).await.ok();
    bob.delete(&format!("{OWN_KEYS}/k0")).await.ok();
    // Reading secrets is audited too.
    bob.get(SECRETS).await.fails(429);
    eve(&fixture).post(OWN_KEYS, &named("other")).await.ok();
}

#[tokio::test]
async fn rewriting_a_large_lease_is_rate_limited() {
    let fixture = start(|_| {}).await;
    set_limit(&fixture, "users/bob", "audit-events-per-minute", "1").await;
    let leases = "/kubernetes/management/apis/coordination.k8s.io/v1/namespaces/p-default/leases";
    let bob = fixture.bob();
    let path = format!("{leases}/l");
    bob.post(leases, &named("l")).await.ok();
    for n in 0..20 {
        bob.merge(&path, &annotation("n", n.to_string())).await.ok();
    }
    let mut codes = Vec::new();
    for n in 0..8 {
        let large = annotation("n", n.to_string().repeat(200_000));
        codes.push(bob.merge(&path, &large).await.code.as_u16());
    }
    assert_eq!((codes[0], codes[7]), (200, 429));
}

#[tokio::test]
async fn unread_responses_are_limited_per_identity() {
    let fixture = start(|_| {}).await;
    set_limit(&fixture, "users/bob", "response-bytes", "1Mi").await;
    for name in ["a", "b", "c"] {
        let map = json!({ "metadata": { "name": name }, "data": { "a": "x".repeat(900_000) } });
        fixture.admin().post(MAPS, &map).await.ok();
    }
    let bob = fixture.bob();
    let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(1024_u32);
    let (mut sender, connection) = builder.handshake(TokioIo::new(bob.tls(b"h2").await)).await.unwrap();
    tokio::spawn(connection);
    let mut request = bob.request("GET", &format!("https://gateway{MAPS}"), &[], "");
    request.headers_mut().remove("host");
    let unread = soon(sender.send_request(request)).await.unwrap();
    assert_eq!(unread.status(), 200);
    assert_fails(&bob.get(TENANTS).await, 429, "response-bytes");
    eve(&fixture).get(TENANTS).await.ok();
    drop(unread);
    bob.wait_for_code(TENANTS, 200).await;
}

#[tokio::test]
async fn idle_anonymous_connections_do_not_lock_out_users() {
    let fixture = start(|deps| deps.limits.connections = 8).await;
    let mut watch = fixture.bob().watch(&format!("{MAPS}?watch=true")).await;
    let anonymous = fixture.client(None);
    let mut idle = Vec::new();
    for _ in 0..16 {
        idle.push(soon(anonymous.tls(b"h2")).await);
    }
    soon(fixture.admin().post(MAPS, &named("a"))).await.ok();
    assert_eq!(watch.brief().await, "ADDED a");
}

#[tokio::test]
async fn charges_for_deleted_objects_are_removed() {
    let fixture = Fixture::with_objects(async |objects| {
        let create = |key, value: Value| Op::Create {
            key,
            value: value.to_string().into(),
        };
        let team = ObjectKey::new(&TEAMS, "", "t");
        let gone = ObjectKey::new(&TEAMS, "", "gone");
        let charges = [("deleted", &gone, "1"), ("live", &team, "1"), ("replaced", &team, "0")];
        let mut ops = Vec::from(charges.map(|(name, key, uid)| {
            let spec = json!({ "spec": { "key": key.storage_key(), "uid": uid } });
            create(ObjectKey::new(&CHARGES, "a", name), spec)
        }));
        ops.push(create(team, json!({ "metadata": { "name": "t", "uid": "1" } })));
        objects.commit(ops).await.unwrap();
    })
    .await;
    eventually("only the live charge to be left", async || {
        let list = fixture.objects.list(&CHARGES, None, Page::default()).await.unwrap();
        list.items.iter().map(|stored| stored.name.as_str()).eq(["live"])
    })
    .await
    .unwrap();
}
