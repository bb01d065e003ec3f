//! Tests of browser sessions: the cookie, sign-in links, protection against other origins, and the heartbeat.

use super::oidc::start_with_provider;
use super::oidc_fixture::OffsetClock;
use crate::fixture::{API, Client, DEMO, Fixture, TestResponse, plain, soon};
use hanse_api::kinds::{ACCESS_KEYS, TEAMS};
use hanse_base::shutdown::Phase;
use hanse_gateway::{Oidc, Rate, access_key};
use hanse_testkit::eventually;
use hanse_tunnel::{TunnelIo, UpgradeOutcome};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;

const SESSION: &str = "/auth/session";
const COOKIE: &str = "__Host-hanse-session";
const OWN_KEYS: &str = "/kubernetes/management/apis/management.loft.sh/v1/ownedaccesskeys";
const RESET_CODES: &str = "/kubernetes/management/apis/management.loft.sh/v1/resetaccesskeys";
const PASSWORD: &str = "correct horse battery";
const JSON: (&str, &str) = ("content-type", "application/json");
const UI: (&str, &str) = ("x-hanse-ui", "1");
const HOUR: Duration = Duration::from_secs(3600);

/// The web UI in a browser that has a session.
struct Ui {
    client: Client,
    /// The cookie, as `NAME=VALUE`.
    cookie: String,
}

impl Ui {
    async fn sign_in(fixture: &Fixture, credentials: &Value) -> Self {
        let client = fixture.client(None);
        let response = client.post(SESSION, credentials).await;
        response.ok();
        let header = response.headers["set-cookie"].to_str().unwrap();
        let cookie = header.split(';').next().unwrap().to_owned();
        Self { client, cookie }
    }

    async fn with_key(fixture: &Fixture, id: &str) -> Self {
        let key = access_key(id, &format!("{id}-secret"));
        Self::sign_in(fixture, &json!({ "accessKey": key })).await
    }

    fn id(&self) -> &str {
        self.cookie.split('.').nth(1).unwrap()
    }

    /// Sends the cookie with exactly these other headers.
    async fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> TestResponse {
        let mut all = vec![("cookie", self.cookie.as_str())];
        all.extend_from_slice(headers);
        let request = self.client.request(method, path, &all, body.to_owned());
        self.client.send(request).await
    }

    async fn get(&self, path: &str) -> TestResponse {
        self.send("GET", path, &[UI], "").await
    }

    async fn post(&self, path: &str, body: &Value) -> TestResponse {
        self.send("POST", path, &[UI, JSON], &body.to_string()).await
    }

    async fn whoami(&self) -> TestResponse {
        self.post(&format!("{API}/selves"), &json!({})).await
    }

    async fn subject(&self) -> Value {
        self.whoami().await.ok()["status"]["subject"].take()
    }
}

/// Starts a gateway with password login, sessions of one day, and a clock that tests can advance.
async fn start() -> (Fixture, Arc<OffsetClock>) {
    let clock = OffsetClock::new();
    let fixture = Fixture::with(|deps| {
        deps.clock = clock.clone();
        let oidc = Oidc::new(
            Vec::new(),
            deps.sealer.clone(),
            "https://hanse.example",
            24 * HOUR,
            &deps.clock,
        );
        deps.oidc = Some(Arc::new(oidc.unwrap().with_passwords(true)));
        deps.limits.logins.by_address = Rate {
            per_minute: 1,
            burst: 10,
        };
    })
    .await;
    (fixture, clock)
}

fn key_of(created: &Value) -> String {
    created["spec"]["key"].as_str().unwrap().to_owned()
}

async fn link(client: &Client) -> Value {
    let created = client.post("/auth/session/link", &json!({})).await.ok();
    json!({ "code": created["code"] })
}

#[tokio::test]
async fn password_starts_a_session_that_signing_out_revokes() {
    let (fixture, _clock) = start().await;
    let anonymous = fixture.client(None);
    let wanted = json!({ "spec": { "user": "bob" } });
    let code = key_of(&fixture.admin().post(RESET_CODES, &wanted).await.ok());
    let reset = json!({ "code": code, "password": PASSWORD });
    anonymous.post("/auth/password/reset", &reset).await.ok();
    let wrong = json!({ "username": "bob", "password": "wrong" });
    let rejected = anonymous.post(SESSION, &wrong).await;
    rejected.fails(403);
    assert!(!rejected.headers.contains_key("set-cookie"));

    let right = json!({ "username": "bob", "password": PASSWORD });
    let response = anonymous.post(SESSION, &right).await;
    assert_eq!(response.ok(), json!({ "user": "bob" }), "scripts never see the key");
    let cookie = response.headers["set-cookie"].to_str().unwrap();
    assert!(cookie.starts_with("__Host-hanse-session=hak1."), "{cookie}");
    let attributes = "; Max-Age=86400; Path=/; Secure; HttpOnly; SameSite=Strict";
    assert!(cookie.ends_with(attributes), "{cookie}");

    let ui = Ui::sign_in(&fixture, &right).await;
    let own = format!("{OWN_KEYS}/{}", ui.id());
    let listed = ui.get(&own).await;
    assert_eq!(listed.ok()["spec"]["binding"]["browser"], true);
    assert_eq!(listed.headers["cache-control"], "no-store");
    ui.post(&format!("{own}/rotate"), &json!({})).await.fails(409);
    let independent = key_of(&ui.post(OWN_KEYS, &json!({ "spec": {} })).await.ok());

    ui.send("DELETE", SESSION, &[], "").await.fails(403);
    assert_eq!(ui.subject().await, "bob");
    for _ in 0..2 {
        let response = ui.send("DELETE", SESSION, &[UI], "").await;
        response.ok();
        let cookie = response.headers["set-cookie"].to_str().unwrap();
        assert!(cookie.starts_with("__Host-hanse-session=; Max-Age=0;"), "{cookie}");
        ui.whoami().await.fails(401);
    }
    fixture.client(Some(independent)).get(OWN_KEYS).await.ok();
    let metrics = fixture.admin().get("/metrics").await.text;
    let started = "hanse_gateway_browser_sessions_started_total{method=\"password\"} 2";
    assert!(metrics.contains(started), "{metrics}");
}

#[tokio::test]
async fn cookie_authenticates_only_requests_of_the_ui() {
    let fixture = Fixture::start().await;
    let ui = Ui::with_key(&fixture, "admin").await;
    let own = [UI, ("origin", "https://gateway"), ("sec-fetch-site", "same-origin")];
    let foreign: [&[(&str, &str)]; 5] = [
        &[],
        &[("sec-fetch-site", "same-origin")],
        &[UI, ("origin", "null")],
        &[UI, ("origin", "https://gateway:8444")],
        &[UI, ("sec-fetch-site", "same-site")],
    ];
    for path in [format!("{API}/projects"), format!("{DEMO}/api"), "/metrics".to_owned()] {
        assert_eq!(ui.send("GET", &path, &own, "").await.code, 200, "{path}");
        for headers in foreign {
            ui.send("GET", &path, headers, "").await.fails(401);
        }
    }
    let headers = [("cookie", ui.cookie.as_str()), UI, ("origin", "https://gateway")];
    let over_h2 = ui.client.request("GET", OWN_KEYS, &headers, "");
    ui.client.send_h2(over_h2).await.ok();
    let preflight = ui.send("OPTIONS", OWN_KEYS, &[("origin", "https://evil")], "").await;
    assert!(!preflight.headers.contains_key("access-control-allow-origin"));
    // A header takes precedence, even if it is invalid.
    for (bearer, code) in [("Bearer hak1.bob.bob-secret", 403), ("Bearer hak1.bob.wrong", 401)] {
        let headers = [UI, ("authorization", bearer)];
        ui.send("GET", "/metrics", &headers, "").await.fails(code);
    }
}

#[tokio::test]
async fn another_site_cannot_sign_a_browser_in() {
    let fixture = Fixture::start().await;
    let anonymous = fixture.client(None);
    let body = json!({ "accessKey": access_key("bob", "bob-secret") }).to_string();
    for (headers, code) in [
        (vec![JSON, ("origin", "https://evil")], 403),
        (vec![JSON, ("sec-fetch-site", "cross-site")], 403),
        (vec![("content-type", "text/plain")], 400),
        (vec![JSON, ("origin", "https://gateway")], 200),
    ] {
        let request = anonymous.request("POST", SESSION, &headers, body.clone());
        let response = anonymous.send(request).await;
        assert_eq!(response.code, code, "{headers:?}");
        assert_eq!(response.headers.contains_key("set-cookie"), code == 200);
    }
}

#[tokio::test]
async fn session_neither_outlives_nor_exceeds_its_access_key() {
    let (fixture, clock) = start().await;
    let bob = fixture.bob();
    let anonymous = fixture.client(None);
    let short = bob.post(OWN_KEYS, &json!({ "spec": { "ttl": 600 } })).await.ok();
    let direct = Ui::sign_in(&fixture, &json!({ "accessKey": key_of(&short) })).await;
    let linked = Ui::sign_in(&fixture, &link(&fixture.client(Some(key_of(&short)))).await).await;
    for ui in [&direct, &linked] {
        let session = ui.get(&format!("{OWN_KEYS}/{}", ui.id())).await.ok();
        assert_eq!(session["spec"]["expires"], short["spec"]["expires"]);
        let child = ui.post(OWN_KEYS, &json!({ "spec": {} })).await.ok();
        assert_eq!(child["spec"]["expires"], short["spec"]["expires"]);
    }
    clock.advance(Duration::from_secs(601));
    direct.whoami().await.fails(401);
    linked.whoami().await.fails(401);

    let scope = json!({ "spec": { "scope": { "projects": [{ "project": "default" }] } } });
    let scoped = key_of(&fixture.admin().post(OWN_KEYS, &scope).await.ok());
    anonymous
        .post(SESSION, &json!({ "accessKey": scoped }))
        .await
        .fails(403);
    let scoped = fixture.client(Some(scoped));
    scoped.post("/auth/session/link", &json!({})).await.fails(403);

    let ui = Ui::with_key(&fixture, "bob").await;
    let unused = link(&bob).await;
    fixture.remove(&ACCESS_KEYS, "", "bob").await;
    ui.whoami().await.fails(401);
    anonymous.post(SESSION, &unused).await.fails(403);
}

#[tokio::test]
async fn recent_session_creates_what_its_access_key_could() {
    let (fixture, clock) = start().await;
    let ui = Ui::sign_in(&fixture, &link(&fixture.admin()).await).await;
    let permanent = json!({ "spec": {} });
    let for_bob = json!({ "spec": { "user": "bob" } });
    let created = ui.post(OWN_KEYS, &permanent).await.ok();
    assert_eq!(created["spec"]["binding"]["parent"]["name"], "admin");
    assert!(created["spec"]["expires"].is_null(), "{created}");
    ui.post(RESET_CODES, &for_bob).await.ok();

    clock.advance(HOUR);
    // A link does not renew these powers, because its session derives from the old one.
    let own_link = ui.post("/auth/session/link", &json!({})).await.ok();
    let renewed = Ui::sign_in(&fixture, &json!({ "code": own_link["code"] })).await;
    ui.post(OWN_KEYS, &permanent).await.fails(403);
    ui.post(RESET_CODES, &for_bob).await.fails(403);
    renewed.post(RESET_CODES, &for_bob).await.fails(403);
    let bounded = renewed.post(OWN_KEYS, &permanent).await.ok();
    assert_eq!(bounded["spec"]["binding"]["parent"]["name"], ui.id());

    ui.send("DELETE", SESSION, &[UI], "").await.ok();
    renewed.whoami().await.fails(401);
    fixture.client(Some(key_of(&created))).get(OWN_KEYS).await.ok();
}

#[tokio::test]
async fn team_key_starts_a_session_of_the_team() {
    let fixture = Fixture::start().await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["bob"] })).await;
    let keys = "/kubernetes/management/apis/storage.loft.sh/v1/accesskeys";
    let created = fixture
        .admin()
        .post(keys, &json!({ "spec": { "team": "ops" } }))
        .await
        .ok();
    eventually("the team to be known", async || {
        fixture.client(Some(key_of(&created))).get(OWN_KEYS).await.code != 401
    })
    .await
    .unwrap();
    let ui = Ui::sign_in(&fixture, &json!({ "accessKey": key_of(&created) })).await;
    assert_eq!(ui.subject().await, "loft:team:ops");
}

#[tokio::test]
async fn link_works_once_for_minutes_and_is_not_a_credential() {
    let (fixture, clock) = start().await;
    let bob = fixture.bob();
    let anonymous = fixture.client(None);
    anonymous.post("/auth/session/link", &json!({})).await.fails(401);
    let first = link(&bob).await;
    let late = link(&bob).await;
    let code = first["code"].as_str().unwrap();
    let as_key = format!("hak1.{code}");
    for bearer in [code, as_key.as_str()] {
        fixture.client(Some(bearer.to_owned())).get(OWN_KEYS).await.fails(401);
    }
    anonymous
        .post(SESSION, &json!({ "accessKey": as_key }))
        .await
        .fails(403);
    anonymous
        .post(SESSION, &json!({ "code": "bob.bob-secret" }))
        .await
        .fails(403);
    let attempts = futures::future::join_all((0..4).map(|_| anonymous.post(SESSION, &first))).await;
    let mut codes: Vec<u16> = attempts.iter().map(|response| response.code.as_u16()).collect();
    codes.sort_unstable();
    assert_eq!(codes, [200, 403, 403, 403]);

    let ui = Ui::sign_in(&fixture, &link(&bob).await).await;
    clock.advance(Duration::from_secs(601));
    anonymous.post(SESSION, &late).await.fails(403);
    assert_eq!(ui.subject().await, "bob", "the session outlasts its link");
}

#[tokio::test]
async fn expired_cookie_is_not_a_failed_login() {
    let (fixture, clock) = start().await;
    let ui = Ui::with_key(&fixture, "bob").await;
    clock.advance(24 * HOUR);
    for _ in 0..30 {
        ui.whoami().await.fails(401);
    }
    let mistyped = json!({ "accessKey": access_key("bob", "wrong") });
    for _ in 0..10 {
        ui.post(SESSION, &mistyped).await.fails(403);
    }
    ui.post(SESSION, &mistyped).await.fails(429);
    assert_eq!(Ui::with_key(&fixture, "bob").await.subject().await, "bob");
}

#[tokio::test]
async fn tenant_neither_sees_the_session_nor_steers_the_browser() {
    const HOSTILE: [&str; 7] = [
        "set-cookie",
        "clear-site-data",
        "access-control-allow-origin",
        "service-worker-allowed",
        "www-authenticate",
        "link",
        "accept-ch",
    ];
    let fixture = Fixture::start().await;
    let ui = Ui::with_key(&fixture, "admin").await;
    fixture.agent.respond(|_, _| {
        let mut response = plain(200, "ok");
        for name in HOSTILE.into_iter().chain(["cache-control"]) {
            response.headers_mut().insert(name, "x".parse().unwrap());
        }
        response
    });
    let app = format!("{DEMO}/api/v1/namespaces/a/services/web/proxy/");
    let response = ui.get(&app).await;
    assert_eq!(response.text, "ok");
    assert_eq!(response.headers["cache-control"], "no-store");
    for name in HOSTILE {
        assert!(!response.headers.contains_key(name), "{name}");
    }
    for name in ["cookie", "authorization", "x-hanse-ui"] {
        assert!(!fixture.agent.last().head.headers.contains_key(name), "{name}");
    }
    fixture.agent.respond(|_, _| {
        let mut response = plain(307, "");
        response
            .headers_mut()
            .insert("location", "/api/v1/secrets".parse().unwrap());
        response
    });
    let pods = format!("{DEMO}/api/v1/pods");
    assert_eq!(fixture.admin().get(&pods).await.code, 307);
    ui.get(&pods).await.fails(502);
}

#[tokio::test]
async fn websocket_needs_the_own_origin_and_ends_with_the_session() {
    let fixture = Fixture::start().await;
    let ui = Ui::with_key(&fixture, "admin").await;
    let pods = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let open_pods = Arc::clone(&pods);
    fixture.agent.on_upgrade(move |_| {
        let (ours, theirs) = tokio::io::duplex(1024);
        open_pods.lock().push(theirs);
        let response = http::Response::builder()
            .status(101)
            .header("connection", "Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-protocol", "v5.channel.k8s.io");
        UpgradeOutcome::Switched {
            response: response.body(()).unwrap(),
            io: TunnelIo::new(ours),
        }
    });
    let protocols = "v5.channel.k8s.io, v4.channel.k8s.io";
    let handshake = |origin: Option<&'static str>| {
        let mut headers = vec![
            ("cookie", ui.cookie.as_str()),
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
            ("sec-websocket-version", "13"),
            ("sec-websocket-protocol", protocols),
        ];
        headers.extend(origin.map(|origin| ("origin", origin)));
        let path = format!("{DEMO}/api/v1/namespaces/a/pods/p/exec?command=sh");
        ui.client.request("GET", &path, &headers, "")
    };
    for origin in [None, Some("null"), Some("https://evil"), Some("https://gateway:1")] {
        ui.client.send(handshake(origin)).await.fails(401);
    }
    assert_eq!(fixture.agent.count(), 0);
    let mut response = ui.client.open(handshake(Some("https://gateway"))).await;
    assert_eq!(response.status(), 101);
    assert_eq!(response.headers()["sec-websocket-protocol"], "v5.channel.k8s.io");
    let seen = fixture.agent.last().head.headers;
    assert_eq!(seen["sec-websocket-protocol"], protocols);
    assert!(!seen.contains_key("cookie") && !seen.contains_key("authorization"));
    let mut socket = TokioIo::new(soon(hyper::upgrade::on(&mut response)).await.unwrap());
    ui.send("DELETE", SESSION, &[UI], "").await.ok();
    let mut buffer = [0; 1];
    assert_eq!(soon(socket.read(&mut buffer)).await.unwrap_or(0), 0);
    assert_eq!(pods.lock().len(), 1);
}

#[tokio::test]
async fn heartbeat_repeats_until_revocation_or_draining() {
    let fixture = Fixture::start().await;
    fixture.client(None).get("/heartbeat").await.fails(401);
    let ui = Ui::with_key(&fixture, "bob").await;
    let headers = [("cookie", ui.cookie.as_str()), UI];
    let mut revoked = ui.client.watch_with("/heartbeat", &headers).await;
    let mut drained = fixture.bob().watch("/heartbeat").await;
    let want = json!({ "server": "eu-1", "region": "eu", "quorum": true, "staleSeconds": 0 });
    for _ in 0..2 {
        assert_eq!(revoked.next().await.as_ref(), Some(&want));
    }
    fixture.remove(&ACCESS_KEYS, "", ui.id()).await;
    soon(async { while revoked.next().await.is_some() {} }).await;
    assert_eq!(drained.next().await, Some(want));
    fixture.supervisor.shutdown_token().begin(Phase::Drain);
    soon(async { while drained.next().await.is_some() {} }).await;
}

#[tokio::test]
async fn login_methods_are_listed_even_if_there_are_none() {
    let fixture = Fixture::with(|deps| {
        let oidc = Oidc::new(
            Vec::new(),
            deps.sealer.clone(),
            "https://hanse.example",
            HOUR,
            &deps.clock,
        );
        deps.oidc = Some(Arc::new(oidc.unwrap()));
    })
    .await;
    let anonymous = fixture.client(None);
    let info = anonymous.get("/auth/info").await.ok();
    assert_eq!(info["methods"], json!({ "sso": [], "password": { "enabled": false } }));
    let password = json!({ "username": "bob", "password": PASSWORD });
    anonymous.post(SESSION, &password).await.fails(404);
    assert_eq!(Ui::with_key(&fixture, "bob").await.subject().await, "bob");
}

#[tokio::test]
async fn provider_login_ends_in_the_ui_with_a_session() {
    let (fixture, _provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    for elsewhere in ["https://evil.example/ui/", "//evil.example/ui/", "/ui/../metrics"] {
        let page = browser.get(&format!("{url}/auth/corp/login?ui={elsewhere}")).await;
        assert_eq!(page.code, 403, "{page:?}");
    }
    let start = format!("{url}/auth/corp/login?ui=%2Fui%2Ftenants%3Fq%3Da");
    let page = browser.get(&start).await;
    let page = browser.at_provider(page, "ann-1").await;
    assert_eq!(page.url, format!("{url}/ui/tenants?q=a"));
    let ui = Ui {
        client: fixture.client(None),
        cookie: format!("{COOKIE}={}", browser.cookies(&url)[COOKIE]),
    };
    assert_eq!(ui.subject().await, "ann");
    let session = ui.get(&format!("{OWN_KEYS}/{}", ui.id())).await.ok();
    assert_eq!(session["spec"]["description"], "Signed in with corp");
    assert!(
        session["spec"]["session"].is_string(),
        "a logout at the provider ends it"
    );
}
