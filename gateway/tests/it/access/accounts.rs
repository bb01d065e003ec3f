//! Tests of the access key lifecycle, passwords, sign-out, and who-can reviews.

use super::audit::wait_for_event;
use super::oidc_fixture::{BoundGateway, OffsetClock};
use crate::fixture::{API, Client, Fixture, soon};
use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, CLUSTERS, KEY_ACTIVITIES, PASSWORDS, PROJECTS, TEAMS, USERS};
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_crypto::seal::Sealer;
use hanse_gateway::{GatewayDeps, Oidc};
use hanse_state::objects::Page;
use hanse_testkit::eventually;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const OWN: &str = "/kubernetes/management/apis/management.loft.sh/v1/ownedaccesskeys";
const KEYS: &str = "/kubernetes/management/apis/storage.loft.sh/v1/accesskeys";
const STORAGE: &str = "/kubernetes/management/apis/storage.loft.sh/v1";
const LOGIN: &str = "/auth/password/login";

fn key_of(created: &Value) -> String {
    created["spec"]["key"].as_str().unwrap().to_owned()
}

async fn whoami(client: &Client) -> Value {
    client.post(&format!("{API}/selves"), &json!({})).await.ok()["status"].clone()
}

async fn assert_rejected(client: &Client) {
    client.post(&format!("{API}/selves"), &json!({})).await.fails(401);
}

/// Starts a gateway with password logins and no identity provider.
async fn with_passwords() -> Fixture {
    Fixture::with(|deps: &mut GatewayDeps| {
        let rng = SystemRng::shared();
        let sealer = Sealer::from_key(&Sealer::generate(rng.as_ref())).unwrap();
        let url = "https://hanse.example";
        let clock = SystemClock::shared();
        let oidc = Oidc::new(Vec::new(), sealer, url, Duration::from_secs(3600), &clock).unwrap();
        deps.oidc = Some(Arc::new(oidc.with_passwords(true)));
        // Refill slowly enough that a loaded machine cannot affect the result.
        deps.limits.logins.passwords.per_minute = 1;
    })
    .await
}

#[tokio::test]
async fn member_learns_one_gateway_of_each_region() {
    let fixture = Fixture::start().await;
    for (name, id, region) in [("a", 4, "eu"), ("b", 1, "eu"), ("c", 2, "us"), ("d", 3, "")] {
        let spec = json!({ "id": id, "region": region, "gateway": format!("https://{name}") });
        fixture.put(&hanse_api::kinds::SERVERS, "", name, spec).await;
    }
    let expected = json!({ "eu": "https://b", "us": "https://c" });
    assert_eq!(whoami(&fixture.bob()).await["regionGateways"], expected);
}

#[tokio::test]
async fn rotation_keeps_at_most_one_previous_secret() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let spec = json!({ "metadata": { "name": "ci", "labels": { "of": "ci" } }, "spec": { "description": "for CI" } });
    let first = fixture.client(Some(key_of(&bob.post(OWN, &spec).await.ok())));
    let rotate = format!("{OWN}/ci/rotate");
    let rotated = first.post(&rotate, &json!({})).await.ok();
    assert!(rotated["status"]["previousExpires"].is_string(), "{rotated}");
    let second = fixture.client(Some(key_of(&rotated)));
    assert_eq!(whoami(&first).await["accessKey"], "ci");
    assert_eq!(whoami(&second).await["accessKey"], "ci");
    let third = fixture.client(Some(key_of(&second.post(&rotate, &json!({})).await.ok())));
    assert_rejected(&first).await;
    whoami(&second).await;
    let fourth = third
        .post(&rotate, &json!({ "spec": { "gracePeriodSeconds": 0 } }))
        .await
        .ok();
    assert_rejected(&third).await;
    assert_rejected(&second).await;
    whoami(&fixture.client(Some(key_of(&fourth)))).await;
    // Other users cannot see the key, unless they administer access keys.
    let admin = fixture.admin();
    admin.post(&rotate, &json!({})).await.fails(404);
    bob.post(&format!("{KEYS}/admin/rotate"), &json!({})).await.fails(403);
    admin.post(&format!("{KEYS}/ci/rotate"), &json!({})).await.ok();
    bob.post(&rotate, &json!({ "spec": { "gracePeriodSeconds": -1 } }))
        .await
        .fails(422);
    let shown = bob.get(&format!("{OWN}/ci")).await;
    let key = shown.ok();
    assert_eq!(
        (&key["spec"]["description"], &key["metadata"]["labels"]["of"]),
        (&json!("for CI"), &json!("ci"))
    );
    assert!(
        !shown.text.contains("ha256") && !shown.text.contains("previousSecret"),
        "{key}"
    );
}

#[tokio::test]
async fn own_keys_are_regular_objects_and_others_keys_are_hidden() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let admin = fixture.admin();
    let created = bob.post(OWN, &json!({ "metadata": { "name": "ci" } })).await.ok();
    let ci = fixture.client(Some(key_of(&created)));
    whoami(&ci).await;
    let one = format!("{OWN}/ci");
    let used = bob.get(&one).await.ok();
    assert!(used["status"]["lastActivity"].is_string(), "{used}");
    let off = bob
        .merge(&one, &json!({ "spec": { "disabled": true, "displayName": "x" } }))
        .await
        .ok();
    assert_eq!(
        (&off["kind"], &off["spec"]["displayName"]),
        (&json!("OwnedAccessKey"), &json!("x"))
    );
    assert_rejected(&ci).await;
    let mut on = off.clone();
    on["spec"]["disabled"] = false.into();
    bob.put(&one, &on).await.ok();
    whoami(&ci).await;
    on["metadata"]["resourceVersion"] = "1".into();
    bob.put(&one, &on).await.fails(409);
    bob.merge(&one, &json!({ "spec": { "user": "admin" } }))
        .await
        .fails(422);
    // Apply cannot create a key, because the secret would never be returned.
    let applied =
        json!({ "apiVersion": "management.loft.sh/v1", "kind": "OwnedAccessKey", "metadata": { "name": "new" } });
    let path = format!("{OWN}/new?fieldManager=x");
    let headers = [("content-type", "application/apply-patch+yaml")];
    bob.send(bob.request("PATCH", &path, &headers, applied.to_string()))
        .await
        .fails(405);
    for response in [
        admin.get(&one).await,
        admin.delete(&one).await,
        admin.merge(&one, &json!({ "spec": { "disabled": true } })).await,
    ] {
        response.fails(404);
    }
    let named = |list: Value| -> Vec<String> {
        let items = list["items"].as_array().unwrap().clone();
        items
            .iter()
            .map(|i| i["metadata"]["name"].as_str().unwrap().to_owned())
            .collect()
    };
    assert_eq!(named(bob.get(OWN).await.ok()), ["bob", "ci"]);
    assert_eq!(named(admin.get(OWN).await.ok()), ["admin"]);
    assert_eq!(named(admin.get(KEYS).await.ok()), ["admin", "bob", "ci"]);
    // An unknown field is rejected rather than dropped.
    bob.post(OWN, &json!({ "spec": { "subject": "eve" } })).await.fails(422);
    ci.delete(&one).await.ok();
    assert_rejected(&ci).await;
}

#[tokio::test]
async fn idle_key_expires_and_used_key_does_not() {
    let clock = OffsetClock::new();
    let front = BoundGateway::bind().await;
    let (fixture, _) = front
        .serve_with_clock(Vec::new(), clock.clone(), Duration::from_secs(3600))
        .await;
    let bob = fixture.bob();
    let spec = json!({ "metadata": { "name": "idle" }, "spec": { "ttlAfterLastActivity": 3600 } });
    let idle = fixture.client(Some(key_of(&bob.post(OWN, &spec).await.ok())));
    for _ in 0..3 {
        clock.advance(Duration::from_secs(3000));
        whoami(&idle).await;
    }
    let stored = fixture
        .objects
        .list(&KEY_ACTIVITIES, None, Page::default())
        .await
        .unwrap();
    assert!(
        stored.items.is_empty(),
        "requests do not write key activity to the store"
    );
    clock.advance(Duration::from_secs(3601));
    assert_rejected(&idle).await;
    assert_rejected(&idle).await;
    whoami(&bob).await;
}

async fn log_in(fixture: &Fixture, user: &str, password: &str) -> Value {
    let sent = json!({ "username": user, "password": password });
    fixture.client(None).post(LOGIN, &sent).await.ok()
}

async fn set_password(fixture: &Fixture, user: &str, password: &str) {
    let created = fixture
        .admin()
        .post(&format!("{API}/resetaccesskeys"), &json!({ "spec": { "user": user } }))
        .await
        .ok();
    let sent = json!({ "code": key_of(&created), "password": password });
    fixture.client(None).post("/auth/password/reset", &sent).await.ok();
}

#[tokio::test]
async fn reset_code_sets_a_password_once_and_is_not_a_credential() {
    let fixture = with_passwords().await;
    let anonymous = fixture.client(None);
    let admin = fixture.admin();
    let bobs = |password: &str| json!({ "username": "bob", "password": password });
    anonymous.post(LOGIN, &bobs("correct horse battery")).await.fails(403);
    fixture
        .bob()
        .post(
            &format!("{API}/resetaccesskeys"),
            &json!({ "spec": { "user": "admin" } }),
        )
        .await
        .fails(403);
    let wanted = json!({ "spec": { "user": "bob" } });
    let codes = [
        key_of(&admin.post(&format!("{API}/resetaccesskeys"), &wanted).await.ok()),
        key_of(&admin.post(&format!("{API}/resetaccesskeys"), &wanted).await.ok()),
    ];
    assert_rejected(&fixture.client(Some(codes[0].clone()))).await;
    let reset = "/auth/password/reset";
    let set = |code: &str, password: &str| json!({ "code": code, "password": password });
    let weak = anonymous.post(reset, &set(&codes[0], "hunter2")).await.fails(422);
    assert!(!weak.to_string().contains("hunter2"), "{weak}");
    anonymous
        .post(reset, &set(&codes[0], "correct horse battery"))
        .await
        .ok();
    anonymous
        .post(reset, &set(&codes[0], "another horse battery"))
        .await
        .fails(403);
    // A second code that was issued earlier is invalidated too.
    anonymous
        .post(reset, &set(&codes[1], "another horse battery"))
        .await
        .fails(403);
    anonymous
        .post(reset, &set("hak1.bob.bob-secret", "another horse battery"))
        .await
        .fails(403);
    anonymous.post(LOGIN, &bobs("another horse battery")).await.fails(403);
    let created = log_in(&fixture, "bob", "correct horse battery").await;
    assert_eq!(created["user"], "bob");
    let status = whoami(&fixture.client(Some(created["accessKey"].as_str().unwrap().to_owned()))).await;
    assert_eq!(
        (&status["accessKeyType"], &status["user"]["name"]),
        (&json!("Login"), &json!("bob"))
    );
    // The password is not stored in plaintext, and a later user with the same name does not inherit it.
    let stored = fixture.objects.list(&PASSWORDS, None, Page::default()).await.unwrap();
    assert!(!String::from_utf8_lossy(&stored.items[0].value).contains("horse"));
    admin.delete(&format!("{API}/users/bob")).await.ok();
    admin
        .post(&format!("{API}/users"), &json!({ "metadata": { "name": "bob" } }))
        .await
        .ok();
    anonymous.post(LOGIN, &bobs("correct horse battery")).await.fails(403);
}

#[tokio::test]
async fn unique_email_address_works_as_login_name() {
    let fixture = with_passwords().await;
    let admin = fixture.admin();
    let anonymous = fixture.client(None);
    set_password(&fixture, "bob", "correct horse battery").await;
    let address = |email: &str| json!({ "spec": { "email": email } });
    let bob = format!("{API}/users/bob");
    admin.merge(&bob, &address("Bob@Example.com")).await.ok();
    let created = log_in(&fixture, "bob@example.COM", "correct horse battery").await;
    assert_eq!(created["user"], "bob");
    let wrong = async |name: &str, password: &str| {
        let sent = json!({ "username": name, "password": password });
        anonymous.post(LOGIN, &sent).await.fails(403)["message"].clone()
    };
    // The response does not reveal whether the user exists.
    let message = wrong("bob@example.com", "another horse battery").await;
    assert_eq!(message, wrong("eve@example.com", "another horse battery").await);
    let other = json!({ "metadata": { "name": "other" }, "spec": { "email": "bob@example.com" } });
    admin.post(&format!("{API}/users"), &other).await.ok();
    assert_eq!(message, wrong("bob@example.com", "correct horse battery").await);
    log_in(&fixture, "bob", "correct horse battery").await;
    admin.delete(&format!("{API}/users/other")).await.ok();
    log_in(&fixture, "bob@example.com", "correct horse battery").await;
}

#[tokio::test]
async fn password_form_is_same_origin_only_and_continues_the_login() {
    let fixture = with_passwords().await;
    set_password(&fixture, "bob", "correct horse battery").await;
    let anonymous = fixture.client(None);
    let page = anonymous.get("/login?cli=true").await;
    assert!(
        page.text.contains("action=\"/auth/password/login?cli=true\""),
        "{}",
        page.text
    );
    assert!(
        anonymous
            .get("/login/reset")
            .await
            .text
            .contains("autocomplete=\"new-password\"")
    );
    let form = "username=bob&password=correct+horse+battery";
    let send = async |query: &str, site: &str, form: &str| {
        let headers = [
            ("content-type", "application/x-www-form-urlencoded"),
            ("sec-fetch-site", site),
        ];
        anonymous
            .send(anonymous.request("POST", &format!("{LOGIN}{query}"), &headers, form.to_owned()))
            .await
    };
    let done = send("?cli=true", "same-origin", form).await;
    assert_eq!(done.code, 200, "{}", done.text);
    assert!(
        !done.headers.contains_key("location"),
        "a form submission must not redirect"
    );
    let (_, key) = done.text.split_once("url=http://localhost:25843/login?key=").unwrap();
    let key = key.split('"').next().unwrap().to_owned();
    assert_eq!(whoami(&fixture.client(Some(key))).await["accessKeyType"], "Login");
    assert_eq!(send("?cli=true", "cross-site", form).await.code, 403);
    assert_eq!(send("", "same-origin", "username=bob&password=x").await.code, 403);
    assert!(send("", "same-origin", form).await.text.contains("You are <b>bob</b>"));
    // The route does not exist unless passwords are enabled.
    Fixture::start()
        .await
        .client(None)
        .post(LOGIN, &json!({}))
        .await
        .fails(401);
}

/// Returns the text between `before` and `after`.
fn between<'a>(text: &'a str, before: &str, after: char) -> &'a str {
    let (_, rest) = text
        .split_once(before)
        .unwrap_or_else(|| panic!("{before:?} is not in {text}"));
    rest.split(after).next().unwrap()
}

#[tokio::test]
async fn oidc_client_login_by_password_ends_with_sign_out() {
    /// RFC 7636, appendix B.
    const VERIFIER: &str = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
    const CHALLENGE: &str = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";
    let fixture = with_passwords().await;
    set_password(&fixture, "bob", "correct horse battery").await;
    let spec = json!({ "public": true, "redirectURIs": ["https://app.example/cb"] });
    let app = json!({ "metadata": { "name": "app" }, "spec": spec });
    fixture.admin().post(&format!("{API}/oidcclients"), &app).await.ok();
    let anonymous = fixture.client(None);
    let authorize_url = format!(
        "/oidc/authorize?client_id=app&redirect_uri=https%3A%2F%2Fapp.example%2Fcb&response_type=code&scope=openid\
         &state=s&code_challenge={CHALLENGE}&code_challenge_method=S256"
    );
    let page = anonymous.get(&authorize_url).await;
    let form = [("content-type", "application/x-www-form-urlencoded")];
    let to = between(&page.text, "action=\"", '"');
    let credentials = "username=bob&password=correct+horse+battery";
    let onward = anonymous.send(anonymous.request("POST", to, &form, credentials)).await;
    let code = between(&onward.text, "url=https://app.example/cb?code=", '&');
    let wanted = format!(
        "grant_type=authorization_code&client_id=app&redirect_uri=https%3A%2F%2Fapp.example%2Fcb&code={code}\
         &code_verifier={VERIFIER}"
    );
    let tokens = anonymous
        .send(anonymous.request("POST", "/oidc/token", &form, wanted))
        .await
        .ok();
    let token = tokens["access_token"].as_str().unwrap().to_owned();
    let program = fixture.client(Some(token));
    assert_eq!(program.get("/oidc/userinfo").await.ok()["sub"], "uid-bob");
    fixture
        .bob()
        .post(&format!("{API}/users/bob/signout"), &json!({}))
        .await
        .ok();
    assert_eq!(program.get("/oidc/userinfo").await.code, 401);
}

#[tokio::test]
async fn repeated_wrong_passwords_are_throttled() {
    let fixture = with_passwords().await;
    let anonymous = fixture.client(None);
    let mut codes = Vec::new();
    for _ in 0..14 {
        let response = anonymous
            .post(LOGIN, &json!({ "username": "bob", "password": "wrong" }))
            .await;
        codes.push(response.code.as_u16());
    }
    assert_eq!(codes[..10], [403; 10]);
    assert!(codes[11..].iter().all(|code| *code == 429), "{codes:?}");
    // Access keys are not affected by the password throttle.
    whoami(&fixture.bob()).await;
}

#[tokio::test]
async fn sign_out_ends_all_logins_but_not_access_keys() {
    let fixture = with_passwords().await;
    set_password(&fixture, "bob", "correct horse battery").await;
    let login = async |password: &str| {
        let created = log_in(&fixture, "bob", password).await;
        fixture.client(Some(created["accessKey"].as_str().unwrap().to_owned()))
    };
    let first = login("correct horse battery").await;
    let second = login("correct horse battery").await;
    let mut watch = first.watch(&format!("{API}/projects?watch=1")).await;
    let profile = format!("{API}/users/bob/profile");
    let change = |current: &str| json!({ "currentPassword": current, "password": "a new horse battery" });
    second.post(&profile, &change("wrong")).await.fails(422);
    second.post(&profile, &change("correct horse battery")).await.ok();
    assert_eq!(
        soon(watch.next()).await,
        None,
        "a watch must end when its login is revoked"
    );
    assert_rejected(&first).await;
    whoami(&second).await;
    whoami(&fixture.bob()).await;
    let third = login("a new horse battery").await;
    let out = format!("{API}/users/bob/signout");
    third
        .post(&out, &json!({ "spec": { "keepCurrentSession": true } }))
        .await
        .ok();
    assert_rejected(&second).await;
    whoami(&third).await;
    fixture.admin().post(&out, &json!({})).await.ok();
    assert_rejected(&third).await;
    whoami(&fixture.bob()).await;
    whoami(&login("a new horse battery").await).await;
    // A user cannot sign out or edit other users, nor take their email address.
    let bob = fixture.bob();
    bob.post(&format!("{API}/users/admin/signout"), &json!({}))
        .await
        .fails(403);
    bob.post(&format!("{API}/users/admin/profile"), &json!({ "displayName": "x" }))
        .await
        .fails(403);
    bob.post(&profile, &json!({ "email": "admin@example.com" }))
        .await
        .fails(403);
    let shown = bob
        .post(&profile, &json!({ "displayName": "Bob", "custom": "{}" }))
        .await
        .ok();
    assert_eq!((&shown["displayName"], &shown["custom"]), (&json!("Bob"), &json!("{}")));
}

#[tokio::test]
async fn stored_kinds_are_the_same_objects_in_both_groups() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let body = json!({ "apiVersion": "storage.loft.sh/v1", "kind": "Project", "metadata": { "name": "gitops" } });
    let created = admin.post(&format!("{STORAGE}/projects"), &body).await.ok();
    assert_eq!(created["apiVersion"], "storage.loft.sh/v1");
    let same = admin.get(&format!("{API}/projects/gitops")).await.ok();
    assert_eq!(
        (&same["apiVersion"], &same["metadata"]["uid"]),
        (&json!("management.loft.sh/v1"), &created["metadata"]["uid"])
    );
    admin
        .merge(
            &format!("{STORAGE}/projects/gitops"),
            &json!({ "spec": { "displayName": "x" } }),
        )
        .await
        .ok();
    assert_eq!(
        admin.get(&format!("{API}/projects/gitops")).await.ok()["spec"]["displayName"],
        "x"
    );
    for plural in [
        "users",
        "teams",
        "clusters",
        "clusterroletemplates",
        "clusteraccesses",
        "sharedsecrets",
        "virtualclusterinstances",
    ] {
        admin.get(&format!("{STORAGE}/{plural}")).await.ok();
        bob.get(&format!("{STORAGE}/{plural}")).await.fails(403);
    }
    admin.delete(&format!("{STORAGE}/projects/gitops")).await.ok();
    admin.get(&format!("{API}/projects/gitops")).await.fails(404);
    assert!(
        !bob.get(&format!("{API}/features")).await.ok()["items"]
            .as_array()
            .unwrap()
            .is_empty()
    );
    bob.get(&format!("{API}/licenses")).await.fails(403);
    let license = admin.get(&format!("{API}/licenses/license")).await.ok();
    assert_eq!(license["status"]["resourceUsage"]["users"]["total"], 2, "{license}");
    assert_eq!(
        admin.get(&format!("{API}/configs")).await.ok()["items"][0]["status"]["auth"]["password"]["disabled"],
        true
    );
    admin.get(&format!("{API}/features/none")).await.fails(404);
}

#[tokio::test]
async fn self_review_identifies_the_owner_of_a_given_key() {
    let fixture = Fixture::start().await;
    let with_key = |key: &str| json!({ "spec": { "accessKey": key } });
    let selves = format!("{API}/selves");
    let response = fixture.admin().post(&selves, &with_key("hak1.bob.bob-secret")).await;
    assert_eq!(response.ok()["status"]["user"]["name"], "bob");
    assert!(!response.text.contains("bob-secret"));
    let rejected = fixture
        .admin()
        .post(&selves, &with_key("hak1.bob.wrong"))
        .await
        .fails(422);
    assert!(!rejected.to_string().contains("wrong"), "{rejected}");
}

#[tokio::test]
async fn cluster_access_grants_access_to_the_named_users() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    bob.get("/kubernetes/cluster/eu/version").await.fails(403);
    let spec = |user: &str| {
        json!({ "metadata": { "name": "ops" }, "spec": { "clusters": ["eu"],
            "localClusterAccessTemplate": { "spec": { "users": [{ "user": user }], "clusterRoles": [{ "name": "view" }] } } } })
    };
    bob.post(&format!("{API}/clusteraccesses"), &spec("bob"))
        .await
        .fails(403);
    admin.post(&format!("{API}/clusteraccesses"), &spec("bob")).await.ok();
    bob.wait_for_code("/kubernetes/cluster/eu/version", 200).await;
    bob.get(&format!("{API}/clusters/eu")).await.ok();
    bob.get(&format!("{API}/clusters/eu/accesskey")).await.fails(403);
    // The owner of a cluster has full access and can grant access to fellow members.
    let members = ["bob", "eve"].map(|name| json!({ "kind": "User", "name": name }));
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": members }))
        .await;
    fixture
        .put(&CLUSTERS, "", "own", json!({ "owner": { "user": "bob" } }))
        .await;
    let owned = format!("{API}/clusters/own");
    bob.merge(
        &owned,
        &json!({ "spec": { "access": [{ "users": ["eve"], "verbs": ["get"] }] } }),
    )
    .await
    .ok();
    bob.merge(
        &format!("{API}/clusters/eu"),
        &json!({ "spec": { "owner": { "user": "bob" } } }),
    )
    .await
    .fails(403);
}

#[tokio::test]
async fn who_can_review_lists_subjects_with_reasons() {
    let fixture = Fixture::start().await;
    let role = json!({ "management": true, "clusterRoleTemplate": { "rules": [
        { "verbs": ["update"], "apiGroups": ["management.loft.sh"], "resources": ["projects/allowedClusters"] } ] } });
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "placer", role).await;
    fixture
        .put(
            &TEAMS,
            "",
            "ops",
            json!({ "users": ["bob"], "clusterRoles": [{ "name": "placer" }] }),
        )
        .await;
    fixture
        .put(
            &USERS,
            "",
            "gone",
            json!({ "disabled": true, "groups": ["system:hanse:admins"] }),
        )
        .await;
    let review = json!({ "spec": { "resourceAttributes": {
        "verb": "update", "group": "management.loft.sh", "resource": "projects", "subresource": "allowedClusters", "name": "default",
    } } });
    let path = "/kubernetes/management/apis/hanse.dev/v1/whocanreviews";
    fixture.bob().post(path, &review).await.fails(403);
    let expected = json!([
        { "kind": "Team", "name": "ops", "reason": "management role placer of team ops" },
        { "kind": "User", "name": "admin", "reason": "member of system:hanse:admins" },
        { "kind": "User", "name": "bob", "reason": "management role placer of team ops" },
    ]);
    let admin = fixture.admin();
    eventually("the role to apply", async || {
        admin.post(path, &review).await.ok()["status"]["allowed"] == expected
    })
    .await
    .unwrap();
    admin.post(path, &json!({ "spec": {} })).await.fails(400);
}

#[tokio::test]
async fn only_emergency_users_log_in_while_passwords_are_off_and_each_login_is_audited() {
    let fixture = Fixture::with(|deps| {
        let ttl = Duration::from_secs(3600);
        let oidc = Oidc::new(
            Vec::new(),
            deps.sealer.clone(),
            "https://hanse.example",
            ttl,
            &deps.clock,
        )
        .unwrap();
        deps.oidc = Some(Arc::new(oidc.with_emergency_users(vec!["root".into()])));
    })
    .await;
    fixture.user("root", &[]).await;
    let admin = fixture.admin();
    let anonymous = fixture.client(None);
    let password = "correct horse battery";
    let log_in = async |user: &str, password: &str| {
        let body = json!({ "username": user, "password": password });
        anonymous.post(LOGIN, &body).await
    };
    let reset = async |user: &str| {
        let request = json!({ "spec": { "user": user } });
        let code = key_of(&admin.post(&format!("{API}/resetaccesskeys"), &request).await.ok());
        let body = json!({ "code": code, "password": password });
        anonymous.post("/auth/password/reset", &body).await
    };
    reset("root").await.ok();
    reset("bob").await.fails(403);
    let profile = json!({ "password": password });
    admin.post(&format!("{API}/users/bob/profile"), &profile).await.ok();

    let methods = anonymous.get("/auth/info").await.ok();
    assert_eq!(methods["methods"]["password"]["enabled"], false);
    assert_eq!(
        log_in("bob", password).await.fails(403),
        log_in("root", "wrong").await.fails(403)
    );

    let key = log_in("root", password).await.ok()["accessKey"]
        .as_str()
        .map(str::to_owned);
    assert_eq!(whoami(&fixture.client(key)).await["user"]["name"], "root");
    let event = wait_for_event(&admin, |event| event["verb"] == "emergency-login").await;
    assert_eq!(event["user"]["username"], "root");
    assert_eq!(event["sourceIPs"], json!(["127.0.0.1"]));
}
