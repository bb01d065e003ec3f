//! Tests of authentication, authorization and impersonation.

use crate::fixture::{API, Client, DEMO, Fixture, NoServers, soon};
use hanse_api::kinds::{ACCESS_KEYS, CLUSTER_ROLE_TEMPLATES, PROJECTS, TEAMS, USERS};
use hanse_gateway::access_key;
use hanse_testkit::eventually;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Without credentials, every route except the public ones returns 401 for every method, and never redirects.
#[tokio::test]
async fn every_route_needs_credentials() {
    let fixture = Fixture::start().await;
    let anonymous = fixture.client(None);
    let protected = [
        "/uix",
        "/metrics",
        "/kubernetes",
        "/kubernetes/management",
        "/kubernetes/management/version",
        "/kubernetes/management/healthz",
        "/kubernetes/management/api",
        "/kubernetes/management/apis",
        "/kubernetes/management/openapi/v3",
        "/kubernetes/management/openapi/v2",
        "/kubernetes/management/apis/management.loft.sh/v1/projects",
        "/kubernetes/management/apis/management.loft.sh/v1/selves",
        "/kubernetes/cluster/eu/version",
        "/kubernetes/project/default/virtualcluster/demo/version",
        "/kubernetes/project/none/virtualcluster/none/version",
        "/login",
        "/nonsense",
        "/kubernetes/management/..%2f..",
        "/kubernetes/cluster/eu/../x",
        "/debug/pprof",
    ];
    for path in protected {
        for method in ["GET", "POST", "DELETE", "OPTIONS"] {
            let response = anonymous.send(anonymous.request(method, path, &[], "")).await;
            let status = response.fails(401);
            assert_eq!(status["reason"], "Unauthorized", "{method} {path}");
            assert!(!response.headers.contains_key("location"));
        }
    }
    for path in ["/healthz", "/livez", "/readyz", "/version"] {
        assert_eq!(anonymous.get(path).await.code, 200, "{path}");
        assert_eq!(
            anonymous.send(anonymous.request("POST", path, &[], "")).await.code,
            405,
            "{path}"
        );
    }
    assert!(
        anonymous
            .get("/readyz?verbose")
            .await
            .text
            .contains("[+]store-leader ok")
    );
    assert_eq!(fixture.agent.count(), 0);
}

#[tokio::test]
async fn server_awaiting_agents_is_live_but_not_ready() {
    let servers = Arc::new(NoServers::default());
    servers.awaits_agents.store(true, Ordering::SeqCst);
    let fixture = Fixture::with(|deps| deps.cluster_status = servers.clone()).await;
    let anonymous = fixture.client(None);
    for path in ["/healthz", "/livez"] {
        assert_eq!(anonymous.get(path).await.code, 200, "{path}");
    }
    let response = anonymous.get("/readyz").await;
    assert_eq!(response.code, 503);
    assert!(
        response
            .text
            .contains("[-]agents failed: some agents that are connected to other servers"),
        "{}",
        response.text
    );
    assert_eq!(anonymous.get("/readyz?exclude=agents").await.text, "ok");
    let verbose = anonymous.get("/readyz?exclude=agents&verbose").await.text;
    assert!(verbose.contains("[+]agents excluded: ok"), "{verbose}");
    assert_eq!(anonymous.get("/readyz?exclude=ping").await.code, 503);
    servers.awaits_agents.store(false, Ordering::SeqCst);
    assert_eq!(anonymous.get("/readyz").await.text, "ok");
}

#[tokio::test]
async fn malformed_or_wrong_keys_are_rejected() {
    let fixture = Fixture::start().await;
    for token in [
        "",
        " ",
        "x",
        "hak1.admin.",
        "hak1.admin.wrong",
        "hak1.nobody.admin-secret",
        "hak1.admin.admin-secret.x",
    ] {
        let client = fixture.client(Some(token.to_owned()));
        client.get(&format!("{API}/projects")).await.fails(401);
    }
    let review = fixture.admin().post(&format!("{API}/selves"), &json!({})).await.ok();
    assert_eq!(review["status"]["user"]["name"], "admin");
    assert_eq!(review["status"]["projectNamespacePrefix"], "p-");
    assert!(!review.to_string().contains("admin-secret"));
}

#[tokio::test]
async fn disabling_a_key_or_user_takes_effect_immediately() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let selves = format!("{API}/selves");
    bob.post(&selves, &json!({})).await.ok();
    fixture
        .put(&USERS, "", "bob", json!({ "username": "bob", "disabled": true }))
        .await;
    bob.post(&selves, &json!({})).await.fails(401);
    fixture.user("bob", &[]).await;
    bob.post(&selves, &json!({})).await.ok();
    let hash = hanse_crypto::pki::sha256_hex(b"bob-secret");
    fixture
        .put(
            &ACCESS_KEYS,
            "",
            "bob",
            json!({ "user": "bob", "secretSha256": hash, "binding": { "ownerUid": "uid-bob" },
                "expires": "2020-01-01T00:00:00Z" }),
        )
        .await;
    bob.post(&selves, &json!({})).await.fails(401);
    fixture
        .put(
            &ACCESS_KEYS,
            "",
            "bob",
            json!({ "user": "bob", "secretSha256": hash, "binding": { "ownerUid": "uid-bob" },
                "disabled": true }),
        )
        .await;
    bob.post(&selves, &json!({})).await.fails(401);
    fixture.remove(&ACCESS_KEYS, "", "bob").await;
    bob.post(&selves, &json!({})).await.fails(401);
}

/// Checks that lists are filtered for Bob, who administers only the project `default`.
async fn assert_lists_are_filtered(fixture: &Fixture) {
    let bob = fixture.bob();
    let admin = fixture.admin();
    for name in ["aaa", "other", "zzz"] {
        let body = json!({ "metadata": { "name": name } });
        admin.post(&format!("{API}/projects"), &body).await.ok();
        let path = format!("{API}/namespaces/p-{name}/virtualclusterinstances");
        admin.post(&path, &json!({ "metadata": { "name": "web" } })).await.ok();
    }
    for (kind, want) in [("projects", "default"), ("virtualclusterinstances", "demo")] {
        for query in ["", "?limit=1", "?resourceVersion=0", "?limit=500&resourceVersion=0"] {
            let list = bob.get(&format!("{API}/{kind}{query}")).await.ok();
            let items = list["items"].as_array().unwrap();
            assert_eq!(items.len(), 1, "{kind}{query}: {list}");
            assert_eq!(items[0]["metadata"]["name"], want);
            assert!(list["metadata"].get("remainingItemCount").is_none(), "{list}");
        }
        let all = admin.get(&format!("{API}/{kind}")).await.ok();
        assert_eq!(all["items"].as_array().unwrap().len(), 4);
        bob.delete(&format!("{API}/{kind}")).await;
        let still = admin.get(&format!("{API}/{kind}")).await.ok();
        assert_eq!(still["items"].as_array().unwrap().len(), 4, "{kind}");
    }
    bob.get(&format!("{API}/namespaces/p-other/virtualclusterinstances"))
        .await
        .fails(403);
}

#[tokio::test]
async fn project_admin_has_access_only_to_own_projects() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    assert_eq!(bob.get(&format!("{API}/projects")).await.ok()["items"], json!([]));
    bob.get(&format!("{API}/clusters")).await.fails(403);
    bob.get("/diagnostics").await.fails(403);
    bob.get("/metrics").await.fails(403);
    bob.get(&format!("{DEMO}/version")).await.fails(403);
    bob.get("/kubernetes/cluster/eu/version").await.fails(403);
    let denied = bob
        .get(&format!("{API}/namespaces/p-default/virtualclusterinstances"))
        .await
        .fails(403);
    let message = denied["message"].as_str().unwrap();
    assert!(
        message.contains("User \"bob\" cannot list resource \"virtualclusterinstances\""),
        "{message}"
    );
    assert_eq!(fixture.agent.count(), 0, "no request was forwarded");
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" });
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": [member] }))
        .await;
    bob.get(&format!("{API}/namespaces/p-default/virtualclusterinstances"))
        .await
        .ok();
    bob.get(&format!("{API}/projects/default")).await.ok();
    assert_eq!(bob.get(&format!("{DEMO}/version")).await.code, 200);
    assert_lists_are_filtered(&fixture).await;
    bob.get(&format!("{API}/users/bob")).await.ok();
    bob.get(&format!("{API}/users/admin")).await.fails(403);
    assert!(
        fixture
            .admin()
            .get("/metrics")
            .await
            .text
            .contains("hanse_gateway_requests_total")
    );
}

#[tokio::test]
async fn owners_create_and_delete_their_access_keys() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let keys = format!("{API}/ownedaccesskeys");
    let created = bob
        .post(
            &keys,
            &json!({ "metadata": { "name": "laptop" }, "spec": { "displayName": "x", "ttl": 3600 } }),
        )
        .await
        .ok();
    let key = created["spec"]["key"].as_str().unwrap().to_owned();
    assert!(key.starts_with("hak1.laptop."));
    let laptop = fixture.client(Some(key.clone()));
    assert_eq!(
        laptop.post(&format!("{API}/selves"), &json!({})).await.ok()["status"]["accessKey"],
        "laptop"
    );
    bob.post(&keys, &json!({ "metadata": { "name": "laptop" }, "spec": {} }))
        .await
        .fails(409);
    for spec in [
        json!({ "user": "admin" }),
        json!({ "team": "devs" }),
        json!({ "key": "x".repeat(64) }),
        json!({ "type": "Reset" }),
        json!({ "ttlAfterLastActivity": 60 }),
        json!({ "scope": { "roles": [{ "role": "agent" }] } }),
        json!({ "scope": { "rules": [{ "verbs": ["get"] }] } }),
    ] {
        bob.post(&keys, &json!({ "spec": spec })).await.fails(422);
    }
    let listed = bob.get(&keys).await.ok();
    assert_eq!(listed["items"].as_array().unwrap().len(), 2);
    assert!(!listed.to_string().contains("ecretSha256"), "{listed}");
    fixture.admin().delete(&format!("{keys}/laptop")).await.fails(404);
    laptop.delete(&format!("{keys}/laptop")).await.ok();
    laptop.get(&keys).await.fails(401);
    assert_eq!(access_key("a", "b"), "hak1.a.b");
}

#[tokio::test]
async fn admin_can_impersonate_and_gets_the_targets_permissions() {
    let fixture = Fixture::start().await;
    let as_eve = [("impersonate-user", "eve"), ("impersonate-group", "devs")];
    let path = format!("{DEMO}/api/v1/pods");
    let bob = fixture.bob();
    bob.send(bob.request("GET", &path, &as_eve, "")).await.fails(403);
    let admin = fixture.admin();
    // In the management API, the impersonated identity must be authorized. In a cluster, its API server decides.
    admin
        .send(admin.request("GET", &format!("{API}/clusters"), &as_eve, ""))
        .await
        .fails(403);
    assert_eq!(admin.send(admin.request("GET", &path, &as_eve, "")).await.code, 200);
    let seen = fixture.agent.last();
    let principal = seen.verified.claims.principal;
    assert_eq!(principal.user, "eve");
    assert_eq!(principal.groups, ["devs", "system:authenticated"]);
    assert!(principal.extra["original-user.hanse.dev"][0].contains("admin"));
    assert!(seen.head.headers.keys().all(|k| !k.as_str().starts_with("impersonate")));
    let masters = [("impersonate-user", "eve"), ("impersonate-group", "system:masters")];
    admin.send(admin.request("GET", &path, &masters, "")).await.fails(403);
    admin
        .send(admin.request("GET", &path, &[("impersonate-group", "x")], ""))
        .await
        .fails(400);
}

/// Matches the impersonator role of vCluster Platform, and RBAC for `kubectl --as`.
#[tokio::test]
async fn impersonate_role_allows_only_the_named_user() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    fixture.user("eve", &[]).await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["eve"] })).await;
    let member = json!({ "kind": "Team", "name": "ops", "clusterRole": "loft-management-project-viewer" });
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": [member] }))
        .await;
    let rules = json!([{ "verbs": ["impersonate"], "apiGroups": ["management.loft.sh"], "resources": ["users"], "resourceNames": ["eve"] }]);
    let role = json!({ "management": true, "clusterRoleTemplate": { "rules": rules } });
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "support", role).await;
    let with_roles = |roles: Value| json!({ "spec": { "clusterRoles": roles } });
    let project = format!("{API}/projects/default");
    let get = async |client: &Client, path: &str, headers: &[(&str, &str)]| {
        client.send(client.request("GET", path, headers, "")).await
    };
    let as_eve = [("impersonate-user", "eve")];
    get(&bob, &project, &as_eve).await.fails(403);
    admin
        .merge(&format!("{API}/users/bob"), &with_roles(json!([{ "name": "support" }])))
        .await
        .ok();
    // Access comes from Eve's team, which the request does not have to name.
    eventually("bob to be able to impersonate eve", async || {
        get(&bob, &project, &as_eve).await.code == 200
    })
    .await
    .unwrap();
    get(&admin, &project, &as_eve).await.ok();
    bob.get(&project).await.fails(403);
    for other in [
        &[("impersonate-user", "admin")][..],
        &[("impersonate-user", "nobody")],
        &[("impersonate-user", "eve"), ("impersonate-group", "loft:team:other")],
        &[("impersonate-user", "eve"), ("impersonate-uid", "x")],
    ] {
        get(&bob, &project, other).await.fails(403);
    }
    let mut watch = bob.watch_with(&format!("{API}/projects?watch=true"), &as_eve).await;
    assert_eq!(watch.brief().await, "ADDED default");
    admin
        .merge(&format!("{API}/users/bob"), &with_roles(json!([])))
        .await
        .ok();
    assert_eq!(watch.next().await, None, "bob may no longer impersonate eve");
}

/// A watch ends when the access key that opened it is deleted.
#[tokio::test]
async fn watch_ends_when_its_key_is_deleted() {
    let fixture = Fixture::start().await;
    fixture.key("second", "admin").await;
    let client = fixture.client(Some(access_key("second", "second-secret")));
    let mut watch = client.watch(&format!("{API}/projects?watch=true")).await;
    assert_eq!(watch.brief().await, "ADDED default");
    // Deleting another key has no effect.
    fixture.remove(&ACCESS_KEYS, "", "bob").await;
    fixture.put(&PROJECTS, "", "more", json!({})).await;
    assert_eq!(watch.brief().await, "ADDED more");
    fixture.remove(&ACCESS_KEYS, "", "second").await;
    assert_eq!(soon(watch.next()).await, None);
}

#[tokio::test]
async fn self_reviews_describe_the_caller() {
    let fixture = Fixture::start().await;
    let review = |verb: &str| {
        json!({ "spec": { "resourceAttributes": {
        "verb": verb, "group": "management.loft.sh", "resource": "projects" } } })
    };
    let path = "/kubernetes/management/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    assert_eq!(
        fixture.admin().post(path, &review("list")).await.ok()["status"]["allowed"],
        true
    );
    assert_eq!(
        fixture.bob().post(path, &review("list")).await.ok()["status"]["allowed"],
        false
    );
    let path = "/kubernetes/management/apis/authentication.k8s.io/v1/selfsubjectreviews";
    assert_eq!(
        fixture.bob().post(path, &json!({})).await.ok()["status"]["userInfo"]["username"],
        "bob"
    );
}
