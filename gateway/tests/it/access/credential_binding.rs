//! Tests that credentials and references follow an identity and not its name, that a derived credential never exceeds
//! its parent, and that removing a member removes their access.

use super::oidc::{login_key, start_with_provider, whoami};
use super::oidc_fixture::OffsetClock;
use crate::fixture::{API, CLUSTER, Client, DEMO, Fixture, soon};
use hanse_api::access::GROUP_ADMINS;
use hanse_api::kinds::{
    ACCESS_KEYS, CLUSTER_ROLE_TEMPLATES, PROJECTS, SIGN_OUTS, TEAMS, USERS, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_crypto::pki::sha256_hex;
use hanse_gateway::{Oidc, access_key};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const OWN: &str = "/kubernetes/management/apis/management.loft.sh/v1/ownedaccesskeys";
const KEYS: &str = "/kubernetes/management/apis/storage.loft.sh/v1/accesskeys";
const TOKENS: &str = "/kubernetes/management/apis/hanse.dev/v1/scopedtokens";
const VCIS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances";
const PASSWORD: &str = "correct horse battery";
const HOUR: Duration = Duration::from_secs(3600);

/// Starts a gateway with password logins and a clock that the test can advance.
async fn start() -> (Fixture, Arc<OffsetClock>) {
    let clock = OffsetClock::new();
    let fixture = Fixture::with(|deps| {
        deps.clock = clock.clone();
        let oidc = Oidc::new(
            Vec::new(),
            deps.sealer.clone(),
            "https://gateway",
            24 * HOUR,
            &deps.clock,
        );
        deps.oidc = Some(Arc::new(oidc.unwrap().with_passwords(true)));
    })
    .await;
    (fixture, clock)
}

fn object(name: &str, spec: Value) -> Value {
    let mut object = json!({ "metadata": { "name": name } });
    object["spec"] = spec;
    object
}

fn holder(of: &Client, token: &Value) -> Client {
    Client::new(of.addr, of.ca_pem.clone(), Some(token.as_str().unwrap().to_owned()))
}

async fn create_key(creator: &Client, path: &str, name: &str, spec: Value) -> Client {
    holder(
        creator,
        &creator.post(path, &object(name, spec)).await.ok()["spec"]["key"],
    )
}

async fn create_token(creator: &Client, scope: &Value) -> Client {
    let created = creator.post(TOKENS, &json!({ "spec": { "scope": scope } })).await.ok();
    holder(creator, &created["status"]["token"])
}

async fn is_valid(client: &Client) -> bool {
    match client.get("/kubernetes/management/version").await.code.as_u16() {
        200 | 403 => true,
        401 => false,
        code => panic!("unexpected status {code}"),
    }
}

async fn reset_code(admin: &Client, user: &str) -> Value {
    let path = format!("{API}/resetaccesskeys");
    let body = json!({ "spec": { "user": user } });
    let code = admin.post(&path, &body).await.ok()["spec"]["key"].take();
    json!({ "code": code, "password": PASSWORD })
}

async fn log_in(fixture: &Fixture, user: &str) -> Client {
    let anonymous = fixture.client(None);
    let code = reset_code(&fixture.admin(), user).await;
    anonymous.post("/auth/password/reset", &code).await.ok();
    let login = json!({ "username": user, "password": PASSWORD });
    holder(
        &anonymous,
        &anonymous.post("/auth/password/login", &login).await.ok()["accessKey"],
    )
}

async fn set_members(fixture: &Fixture, members: &[(&str, &str)]) {
    let member = |(kind, name): &(&str, &str)| json!({ "kind": kind, "name": name, "clusterRole": "loft-management-project-user" });
    let members: Vec<Value> = members.iter().map(member).collect();
    let spec = json!({ "members": members, "allowedClusters": [{ "name": "*" }] });
    fixture.put(&PROJECTS, "", "default", spec).await;
}

async fn put_demo(fixture: &Fixture, mut spec: Value) {
    spec["clusterRef"] = json!({ "cluster": CLUSTER });
    fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec).await;
}

fn demo_scope(proxy_only: bool) -> Value {
    json!({ "virtualClusters": [{ "project": "default", "virtualCluster": "demo" }], "proxyOnly": proxy_only })
}

#[tokio::test]
async fn credentials_do_not_work_for_a_later_owner_with_the_same_name() {
    let (fixture, _) = start().await;
    let admin = fixture.admin();
    admin
        .post(&format!("{API}/teams"), &object("ops", json!({})))
        .await
        .ok();
    let login = log_in(&fixture, "bob").await;
    let token = create_token(&login, &json!({ "projects": [{ "project": "*" }] })).await;
    let own = create_key(&login, OWN, "own", json!({})).await;
    let team = create_key(&admin, KEYS, "team", json!({ "team": "ops" })).await;
    let code = reset_code(&admin, "bob").await;
    let credentials = [login, token, own, team, fixture.bob()];
    for credential in &credentials {
        assert!(is_valid(credential).await);
    }
    // Bypass the API, so that the credentials stay in the store.
    for (kind, name) in [(&USERS, "bob"), (&TEAMS, "ops")] {
        fixture.remove(kind, "", name).await;
        admin
            .post(&format!("{API}/{}", kind.plural), &object(name, json!({})))
            .await
            .ok();
    }
    for (index, credential) in credentials.iter().enumerate() {
        assert!(!is_valid(credential).await, "credential {index}");
    }
    fixture
        .client(None)
        .post("/auth/password/reset", &code)
        .await
        .fails(403);
    let uid = admin.get(&format!("{API}/users/bob")).await.ok()["metadata"]["uid"].take();
    let rebind = json!({ "spec": { "binding": { "ownerUid": uid } } });
    for key in ["own", "bob"] {
        admin.merge(&format!("{KEYS}/{key}"), &rebind).await.fails(422);
        admin.post(&format!("{KEYS}/{key}/rotate"), &json!({})).await.fails(409);
    }
    admin.post(OWN, &rebind).await.fails(422);
}

#[tokio::test]
async fn cached_identity_ends_with_the_write_that_revokes_it() {
    let (fixture, _) = start().await;
    let admin = fixture.admin();
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["admin"] })).await;
    fixture.user("ann", &[]).await;
    fixture.key("ann", "ann").await;

    let own = create_key(&admin, OWN, "own", json!({})).await;
    let of_user = fixture.client(Some(access_key("ann", "ann-secret")));
    let of_team = create_key(&admin, KEYS, "team", json!({ "team": "ops" })).await;
    let scoped = create_key(&admin, OWN, "scoped", json!({ "scope": demo_scope(false) })).await;

    for (client, kind, namespace, name) in [
        (own, ACCESS_KEYS, "", "own"),
        (of_user, USERS, "", "ann"),
        (of_team, TEAMS, "", "ops"),
        (scoped, VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo"),
    ] {
        assert!(is_valid(&client).await, "{name}");
        fixture.remove(&kind, namespace, name).await;
        assert!(!is_valid(&client).await, "{name}");
    }

    let login = log_in(&fixture, "bob").await;
    assert!(is_valid(&login).await);
    fixture.put(&SIGN_OUTS, "", "bob", json!({})).await;
    assert!(!is_valid(&login).await);
}

#[tokio::test]
async fn scope_does_not_cover_a_later_tenant_or_project_with_the_same_name() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let projects = format!("{API}/projects");
    admin.post(&projects, &object("shop", json!({}))).await.ok();
    let shop = json!({ "projects": [{ "project": "shop" }] });
    let mut both = demo_scope(false);
    both["clusters"] = json!([{ "cluster": CLUSTER }]);
    let unbound = json!({ "user": "admin", "scope": demo_scope(false), "secretSha256": sha256_hex(b"s") });
    fixture.put(&ACCESS_KEYS, "", "unbound", unbound).await;
    assert!(!is_valid(&fixture.client(Some(access_key("unbound", "s")))).await);
    let credentials = [
        create_key(&admin, OWN, "tenant", json!({ "scope": demo_scope(false) })).await,
        create_key(&admin, OWN, "project", json!({ "scope": shop })).await,
        create_token(&admin, &demo_scope(true)).await,
    ];
    let both = create_key(&admin, OWN, "both", json!({ "scope": both })).await;
    for credential in &credentials {
        assert!(is_valid(credential).await);
    }
    fixture.remove(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo").await;
    admin
        .post(OWN, &json!({ "spec": { "scope": demo_scope(false) } }))
        .await
        .fails(422);
    admin.post(VCIS, &object("demo", json!({}))).await.ok();
    admin.delete(&format!("{projects}/shop")).await.ok();
    admin.post(&projects, &object("shop", json!({}))).await.ok();
    for (index, credential) in credentials.iter().enumerate() {
        assert!(!is_valid(credential).await, "credential {index}");
    }
    both.get(&format!("{DEMO}/version")).await.fails(403);
    assert_eq!(both.get("/kubernetes/cluster/eu/version").await.code, 200);
}

#[tokio::test]
async fn deleting_a_user_or_team_removes_its_credentials_and_references() {
    let (fixture, _) = start().await;
    let admin = fixture.admin();
    log_in(&fixture, "bob").await;
    fixture.put(&TEAMS, "", "ops", json!({})).await;
    fixture
        .put(&TEAMS, "", "web", json!({ "users": ["bob", "admin"] }))
        .await;
    create_key(&admin, KEYS, "robot", json!({ "team": "ops" })).await;
    set_members(&fixture, &[("User", "bob"), ("Team", "ops")]).await;
    let rules = json!([{ "teams": ["ops"], "users": ["bob"], "clusterRole": "view" }]);
    put_demo(
        &fixture,
        json!({ "owner": { "user": "bob" }, "extraAccessRules": rules }),
    )
    .await;
    let local = json!({ "spec": { "users": [{ "user": "bob" }], "teams": ["ops"] } });
    let access = object("all", json!({ "clusters": ["*"], "localClusterAccessTemplate": local }));
    admin.post(&format!("{API}/clusteraccesses"), &access).await.ok();
    admin.delete(&format!("{API}/users/bob?dryRun=All")).await.ok();
    assert!(is_valid(&fixture.bob()).await);

    admin.delete(&format!("{API}/users/bob")).await.ok();
    admin.delete(&KEYS.replace("accesskeys", "teams/ops")).await.ok();
    let lists = ["teams", "projects", "clusteraccesses", "virtualclusterinstances"].map(|kind| format!("{API}/{kind}"));
    for path in lists.iter().map(String::as_str).chain([KEYS]) {
        let list = admin.get(path).await.ok().to_string();
        assert!(!list.contains("\"bob\"") && !list.contains("\"ops\""), "{list}");
    }
    let web = admin.get(&format!("{API}/teams/web")).await.ok();
    assert_eq!(web["spec"]["users"], json!(["admin"]));
}

#[tokio::test]
async fn first_login_gains_nothing_from_its_user_name() {
    let (fixture, _provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    let login = format!("{url}/login?cli=true");
    let ann = fixture.client(Some(login_key(&browser.log_in(&login, "corp", "ann-1").await)));
    let name = whoami(&ann).await["user"]["name"].take();
    fixture.remove(&USERS, "", name.as_str().unwrap()).await;
    let team = json!({ "users": [name], "clusterRoles": [{ "name": "loft-management-admin" }] });
    fixture.put(&TEAMS, "", "root", team).await;
    let ann = fixture.client(Some(login_key(&browser.log_in(&login, "corp", "ann-1").await)));
    assert_eq!(whoami(&ann).await["user"]["name"], name);
    let team = fixture.admin().get(&format!("{API}/teams/root")).await.ok();
    assert_eq!(team["spec"]["users"], json!([]));
}

#[tokio::test]
async fn key_for_another_owner_needs_its_creators_continued_right() {
    let (fixture, _) = start().await;
    let role = json!({ "management": true, "clusterRoleTemplate": { "rules": [
        { "verbs": ["create", "impersonate"], "apiGroups": ["*"], "resources": ["accesskeys", "users"] } ] } });
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "issuer", role).await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["bob"] })).await;
    fixture
        .put(&USERS, "", "bob", json!({ "clusterRoles": [{ "name": "issuer" }] }))
        .await;
    fixture.user("eve", &[]).await;
    // Keys from a recent login have no parent, so only the creator ties them to Bob.
    let bob = log_in(&fixture, "bob").await;
    let robot = create_key(&bob, OWN, "robot", json!({ "team": "ops" })).await;
    let robot_child = create_key(&robot, OWN, "child", json!({})).await;
    let eve = create_key(&bob, KEYS, "eve", json!({ "user": "eve" })).await;
    assert!(is_valid(&eve).await && is_valid(&robot_child).await);
    fixture.put(&USERS, "", "bob", json!({ "disabled": true })).await;
    assert!(!is_valid(&robot).await && !is_valid(&robot_child).await);
    fixture.put(&USERS, "", "bob", json!({})).await;
    assert!(is_valid(&robot).await && !is_valid(&eve).await);
    let mut watch = robot.watch(&format!("{API}/projects?watch=1")).await;
    fixture.put(&TEAMS, "", "ops", json!({})).await;
    assert_eq!(watch.next().await, None);
    assert!(!is_valid(&robot).await && !is_valid(&robot_child).await);
    let shown = fixture.admin().get(&format!("{KEYS}/robot")).await.ok();
    assert!(
        shown["status"]["invalidReason"].as_str().unwrap().contains("creator"),
        "{shown}"
    );
}

#[tokio::test]
async fn derived_credential_never_outlives_its_parent() {
    for end in ["ttl", "idle", "disable", "delete"] {
        let (fixture, clock) = start().await;
        let admin = fixture.admin();
        let spec = match end {
            "ttl" => json!({ "ttl": 900 }),
            "idle" => json!({ "ttlAfterLastActivity": 900 }),
            _ => json!({}),
        };
        let parent = create_key(&admin, OWN, "parent", spec).await;
        let child = create_key(&parent, OWN, "child", json!({ "type": "Login" })).await;
        let config = parent.post(&format!("{VCIS}/demo/kubeconfig"), &json!({})).await.ok();
        let config: Value = serde_json::from_str(config["status"]["kubeConfig"].as_str().unwrap()).unwrap();
        let derived = [
            create_key(&child, OWN, "grandchild", json!({ "ttlAfterLastActivity": 86_400 })).await,
            create_key(&parent, KEYS, "other", json!({ "user": "bob", "ttl": 86_400 })).await,
            create_token(&child, &demo_scope(true)).await,
            holder(&parent, &config["users"][0]["user"]["token"]),
            holder(
                &parent,
                &parent.get(&format!("{VCIS}/demo/accesskey")).await.ok()["accessKey"],
            ),
            child,
        ];
        clock.advance(Duration::from_secs(600));
        for credential in &derived {
            assert!(is_valid(credential).await, "{end}");
        }
        let path = format!("{OWN}/parent");
        match end {
            "disable" => drop(admin.merge(&path, &json!({ "spec": { "disabled": true } })).await.ok()),
            "delete" => {
                admin.delete(&path).await.ok();
                create_key(&admin, OWN, "parent", json!({})).await;
            }
            _ => clock.advance(Duration::from_secs(600)),
        }
        for (index, credential) in derived.iter().enumerate() {
            assert!(!is_valid(credential).await, "{end}: credential {index}");
        }
    }
}

#[tokio::test]
async fn credential_cannot_obtain_a_longer_lived_one() {
    let (fixture, _) = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let empty = json!({});
    let short = create_key(&admin, OWN, "short", json!({ "ttl": 900 })).await;
    let ci = create_key(&admin, OWN, "ci", json!({})).await;
    let thief = create_key(&admin, OWN, "thief", json!({})).await;
    let rotate = |name: &str| format!("{OWN}/{name}/rotate");
    short.post(&rotate("ci"), &empty).await.fails(403);
    ci.post(&rotate("admin"), &empty).await.fails(403);
    // A replaced secret cannot renew itself during its grace period.
    ci.post(&rotate("ci"), &empty).await.ok();
    ci.post(&rotate("ci"), &empty).await.fails(403);
    // A secret that was obtained by rotation ends with the key that obtained it.
    let stolen = holder(&thief, &thief.post(&rotate("ci"), &empty).await.ok()["spec"]["key"]);
    assert!(is_valid(&stolen).await);
    admin.delete(&format!("{OWN}/thief")).await.ok();
    assert!(!is_valid(&stolen).await);
    // A password would outlive every key.
    let password = json!({ "password": PASSWORD });
    short
        .post(&format!("{API}/users/admin/profile"), &password)
        .await
        .fails(403);
    short.post(&format!("{API}/resetaccesskeys"), &empty).await.fails(403);
    bob.post(&format!("{API}/users/bob/profile"), &password)
        .await
        .fails(403);
    let as_bob = [("impersonate-user", "bob"), ("content-type", "application/json")];
    admin.send(admin.request("POST", OWN, &as_bob, "{}")).await.fails(403);
}

#[tokio::test]
async fn only_a_recent_login_creates_keys_that_outlast_it() {
    let (fixture, clock) = start().await;
    let login = log_in(&fixture, "bob").await;
    let ci = create_key(&login, OWN, "ci", json!({})).await;
    let fake_login = create_key(&login, OWN, "fake", json!({ "type": "Login", "ttl": 600 })).await;
    let from_fake = create_key(&fake_login, OWN, "from-fake", json!({})).await;
    clock.advance(HOUR);
    assert!(!is_valid(&from_fake).await);
    login.post(OWN, &json!({})).await.fails(403);
    let short = create_key(&login, OWN, "short", json!({ "ttl": 600 })).await;
    assert!(is_valid(&short).await);
    login.post(&format!("{API}/users/bob/signout"), &json!({})).await.ok();
    assert!(is_valid(&ci).await && !is_valid(&short).await);
}

#[tokio::test]
async fn only_an_administrator_enables_a_key_that_an_administrator_disabled() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    fixture
        .put(&TEAMS, "", "ops", json!({ "users": ["bob", "admin"] }))
        .await;
    bob.wait_for_code(&format!("{API}/teams/ops"), 200).await;
    let key = create_key(&bob, OWN, "ci", json!({ "team": "ops" })).await;
    let own = format!("{OWN}/ci");
    let any = format!("{KEYS}/ci");
    let disabled = |value: Value| json!({ "spec": { "disabled": value } });
    for (path, owner_disables_first) in [(&any, false), (&own, false), (&any, true)] {
        if owner_disables_first {
            bob.merge(&own, &disabled(true.into())).await.ok();
        }
        admin.merge(path, &disabled(true.into())).await.ok();
        bob.merge(&own, &json!({ "spec": { "disabled": true, "disabledByOwner": true } }))
            .await
            .ok();
        bob.merge(&own, &disabled(false.into())).await.fails(403);
        bob.merge(&own, &disabled(Value::Null)).await.fails(403);
        bob.post(&format!("{own}/rotate"), &json!({})).await.fails(409);
        assert!(!is_valid(&key).await);
        admin.merge(path, &disabled(false.into())).await.ok();
        assert!(is_valid(&key).await);
    }
}

#[tokio::test]
async fn removed_member_loses_what_they_own_and_what_they_shared() {
    let fixture = Fixture::start().await;
    fixture.user("eve", &[]).await;
    fixture.key("eve", "eve").await;
    let bob = fixture.bob();
    let eve = fixture.client(Some(access_key("eve", "eve-secret")));
    let demo = format!("{VCIS}/demo");
    let version = format!("{DEMO}/version");
    set_members(&fixture, &[("User", "bob"), ("User", "admin")]).await;
    let access = json!([{ "users": ["bob", "*"], "verbs": ["*"], "subresources": ["*"] }]);
    put_demo(&fixture, json!({ "owner": { "user": "bob" }, "access": access })).await;
    let secrets = format!("{API}/namespaces/p-default/projectsecrets");
    bob.post(&secrets, &object("mine", json!({}))).await.ok();
    assert_eq!(eve.get(&version).await.code, 200);
    // An owner cannot make their own access look like another member's decision.
    for owner in [json!({ "user": "admin" }), json!({ "user": null })] {
        bob.merge(&demo, &json!({ "spec": { "owner": owner } }))
            .await
            .fails(403);
    }
    let mut watch = bob
        .watch(&format!("{VCIS}?watch=1&fieldSelector=metadata.name%3Ddemo"))
        .await;
    assert_eq!(watch.brief().await, "ADDED demo");

    set_members(&fixture, &[]).await;
    while watch.next().await.is_some() {}
    for client in [&bob, &eve] {
        client.get(&version).await.fails(403);
        client.delete(&demo).await.fails(403);
        client.get(&format!("{secrets}/mine")).await.fails(403);
        let list = client.get(&format!("{API}/virtualclusterinstances")).await.ok();
        assert_eq!(list["items"], json!([]));
    }
}

#[tokio::test]
async fn tenant_credentials_reach_only_their_tenant() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let key = create_key(&admin, OWN, "tenant", json!({ "scope": demo_scope(false) })).await;
    let token = create_token(&key, &demo_scope(true)).await;
    let as_bob = [("impersonate-user", "bob")];
    for client in [&key, &token] {
        assert_eq!(client.get(&format!("{DEMO}/version")).await.code, 200);
        for path in [
            "users/admin",
            "users/bob",
            "users/bob/accesskeys",
            "users/admin/permissions",
            "projects/default/members",
        ] {
            client.get(&format!("{API}/{path}")).await.fails(403);
        }
        let rules = "/kubernetes/management/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
        client.post(rules, &json!({})).await.fails(403);
        client
            .send(client.request("POST", &format!("{API}/selves"), &as_bob, ""))
            .await
            .fails(403);
        let wider = json!({ "spec": { "scope": { "clusters": [{ "cluster": CLUSTER }], "proxyOnly": true } } });
        client.post(TOKENS, &wider).await.fails(403);
    }
    for path in [
        "",
        "/projects",
        "/projects/default",
        "/namespaces/p-default/virtualclusterinstances/demo",
    ] {
        key.get(&format!("{API}{path}")).await.ok();
        token.get(&format!("{API}{path}")).await.fails(403);
    }
    token.post(&format!("{API}/selves"), &json!({})).await.fails(403);
    let project = create_key(
        &admin,
        OWN,
        "project",
        json!({ "scope": { "projects": [{ "project": "default" }] } }),
    )
    .await;
    project.get(&format!("{API}/users/admin")).await.ok();
    project.get(&format!("{API}/users/bob")).await.fails(403);
}

/// Starts a merge patch, awaits `meanwhile` once the server asks for the body, and then sends it. Returns the status.
async fn delayed_patch(client: &Client, path: &str, patch: &Value, meanwhile: impl Future<Output = ()>) -> u16 {
    let mut stream = client.tls(b"http/1.1").await;
    let token = client.token.clone().unwrap();
    let body = patch.to_string();
    let head = format!(
        "PATCH {path} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\nexpect: 100-continue\r\n\
         content-type: application/merge-patch+json\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut interim = [0_u8; 25];
    soon(stream.read_exact(&mut interim)).await.unwrap();
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    meanwhile.await;
    stream.write_all(body.as_bytes()).await.unwrap();
    let mut status = [0_u8; 12];
    soon(stream.read_exact(&mut status)).await.unwrap();
    String::from_utf8_lossy(&status[9..]).parse().unwrap()
}

#[tokio::test]
async fn write_is_authorized_when_its_body_has_arrived() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let project = format!("{API}/projects/default");
    let members = json!([{ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" }]);
    let rejoin = json!({ "spec": { "members": members } });
    fixture.admin().merge(&project, &rejoin).await.ok();
    assert_eq!(delayed_patch(&bob, &project, &rejoin, async {}).await, 200);
    let removal = set_members(&fixture, &[]);
    assert_eq!(delayed_patch(&bob, &project, &rejoin, removal).await, 403);

    let user = format!("{API}/users/bob");
    let groups = [GROUP_ADMINS];
    let restore = json!({ "spec": { "groups": groups, "disabled": false } });
    for (spec, code) in [(json!({}), 403), (json!({ "groups": groups, "disabled": true }), 401)] {
        fixture.user("bob", &groups).await;
        let demotion = fixture.put(&USERS, "", "bob", spec);
        assert_eq!(delayed_patch(&bob, &user, &restore, demotion).await, code);
    }
}

#[tokio::test]
async fn shares_with_non_members_need_an_owner_that_exists() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let version = format!("{DEMO}/version");
    fixture.user("eve", &[]).await;
    set_members(&fixture, &[("User", "eve")]).await;
    let access = json!([{ "users": ["*"], "verbs": ["*"] }]);
    put_demo(&fixture, json!({ "owner": { "user": "eve" }, "access": access })).await;
    assert_eq!(bob.get(&version).await.code, 200);
    admin.delete(&format!("{API}/users/eve")).await.ok();
    bob.get(&version).await.fails(403);
    let adopt = json!({ "spec": { "owner": { "user": "admin" } } });
    admin.merge(&format!("{VCIS}/demo"), &adopt).await.ok();
    assert_eq!(bob.get(&version).await.code, 200);
    // A team's key can make its own user name the owner.
    for user in ["loft:team:ops", "nobody"] {
        put_demo(&fixture, json!({ "owner": { "user": user }, "access": access })).await;
        bob.get(&version).await.fails(403);
    }
}

#[tokio::test]
async fn taking_over_a_team_key_does_not_adopt_its_children() {
    let (fixture, _) = start().await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["bob"] })).await;
    let bob = log_in(&fixture, "bob").await;
    let robot = create_key(&bob, OWN, "robot", json!({ "team": "ops" })).await;
    let child = create_key(&robot, OWN, "child", json!({})).await;
    let admin = fixture.admin();
    let rotate = format!("{KEYS}/robot/rotate");
    let robot = holder(&admin, &admin.post(&rotate, &json!({})).await.ok()["spec"]["key"]);
    assert!(is_valid(&child).await);
    fixture.put(&USERS, "", "bob", json!({ "disabled": true })).await;
    assert!(is_valid(&robot).await && !is_valid(&child).await);
}
