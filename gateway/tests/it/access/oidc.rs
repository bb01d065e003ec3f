//! Tests of logins through a real OIDC provider, driven by a scripted browser.

use super::oidc_fixture::{BoundGateway, Browser, Page, RealProvider, SECRET, authority, leaf, parameter, settings};
use crate::fixture::{API, Client, Fixture};
use hanse_api::kinds::{ACCESS_KEYS, IDENTITIES, LOGIN_GRANTS, REVOKED_KEYS, SPENT_LOGINS, TEAMS, USERS};
use hanse_base::supervisor::TaskKind;
use hanse_crypto::pki::{load_certs, load_key};
use hanse_gateway::{Gateway, tls_config};
use hanse_state::objects::{ObjectKey, Page as Objects};
use hanse_testkit::eventually;
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// Local callback URL of the `vcluster` CLI.
pub const CLI_CALLBACK: &str = "http://localhost:25843/login";

fn accounts() -> Value {
    json!({
        "ann-1": { "preferred_username": "ann", "name": "Ann Lee", "email": "ann@corp.example", "email_verified": true,
                   "groups": ["devs", "ops", "secret-club"] },
        "eve-1": { "preferred_username": "bob", "email": "bob@corp.example", "groups": ["devs"] },
    })
}

/// Starts a gateway with a real provider, and a browser that trusts both.
pub async fn start_with_provider(more: &Value, conform: bool) -> (Fixture, RealProvider, Browser, String) {
    let front = BoundGateway::bind().await;
    let url = front.url.clone();
    let redirects = [front.callback("corp")];
    let provider = RealProvider::start(&redirects, accounts(), conform).await;
    let issuer = settings("corp", &provider.issuer, more);
    let (fixture, _) = front.serve(vec![(issuer, &provider.ca)]).await;
    let browser = Browser::default()
        .trust(&url, &fixture.ca_pem)
        .trust(&provider.issuer, &provider.ca);
    (fixture, provider, browser, url)
}

pub async fn spec(fixture: &Fixture, kind: &hanse_api::kinds::KindName, name: &str) -> Value {
    let stored = fixture
        .objects
        .get(&ObjectKey::new(kind, "", name))
        .await
        .unwrap()
        .unwrap();
    serde_json::from_slice::<Value>(&stored.value).unwrap()["spec"].take()
}

pub async fn whoami(client: &Client) -> Value {
    client.post(&format!("{API}/selves"), &json!({})).await.ok()["status"].take()
}

#[track_caller]
pub fn login_key(page: &Page) -> String {
    assert!(page.url.starts_with(CLI_CALLBACK), "{page:?}");
    page.parameter("key").unwrap()
}

#[track_caller]
pub fn assert_login_failed(page: &Page, code: u16, reason: &str) {
    assert_eq!(page.code, code, "{page:?}");
    assert!(
        page.text.contains("Login failed") && page.text.contains(reason),
        "{page:?}"
    );
}

#[tokio::test]
async fn vcluster_browser_flow_issues_a_login_key() {
    let more = json!({ "display_name": "Corp & Co", "groups": ["devs", "ops"] });
    let (fixture, _provider, mut browser, url) = start_with_provider(&more, true).await;
    fixture
        .put(&TEAMS, "", "builders", json!({ "groups": ["corp:devs"] }))
        .await;
    let page = browser
        .log_in(&format!("{url}/login?cli=true"), "Corp &amp; Co", "ann-1")
        .await;
    let key = login_key(&page);
    let ann = fixture.client(Some(key));
    let me = whoami(&ann).await;
    assert_eq!(
        (&me["user"]["name"], &me["accessKeyType"]),
        (&json!("ann"), &json!("Login"))
    );
    let user = spec(&fixture, &USERS, "ann").await;
    assert_eq!(user["ssoGroups"], json!(["corp:devs", "corp:ops"]));
    assert_eq!(
        (&user["displayName"], &user["email"]),
        (&json!("Ann Lee"), &json!("ann@corp.example"))
    );
    eventually("the team", async || {
        whoami(&ann).await["user"]["teams"][0]["name"] == "builders"
    })
    .await
    .unwrap();
    // The CLI logs out by deleting its key.
    let id = me["accessKey"].as_str().unwrap();
    ann.delete(&format!("{API}/ownedaccesskeys/{id}")).await.ok();
    ann.get(&format!("{API}/projects")).await.fails(401);
    // The browser now has a session at the provider, and the user exists in Hanse.
    let again = browser
        .log_in(&format!("{url}/login?cli=true"), "Corp &amp; Co", "nobody")
        .await;
    let again = fixture.client(Some(login_key(&again)));
    assert_eq!(whoami(&again).await["user"]["name"], "ann");
    let identities = fixture
        .objects
        .list(&IDENTITIES, None, Objects::default())
        .await
        .unwrap();
    assert_eq!(identities.items.len(), 1);
    let done = browser.get(&format!("{url}/spaces")).await;
    assert!(done.code == 200 && done.text.contains("You are logged in"), "{done:?}");
}

#[tokio::test]
async fn disabled_users_and_name_collisions_are_rejected() {
    let (fixture, _provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    let login = format!("{url}/login?cli=true");
    // The user `bob` exists, and Eve has that user name at the provider.
    let eve = Browser::default();
    let mut eve = eve.trust(&url, &fixture.ca_pem).trust(&_provider.issuer, &_provider.ca);
    assert_login_failed(
        &eve.log_in(&login, "corp", "eve-1").await,
        403,
        "a user named &quot;bob&quot; already exists",
    );
    login_key(&browser.log_in(&login, "corp", "ann-1").await);
    let patch = json!({ "spec": { "disabled": true } });
    fixture.admin().merge(&format!("{API}/users/ann"), &patch).await.ok();
    assert_login_failed(&browser.log_in(&login, "corp", "ann-1").await, 403, "is disabled");
    // A new user with the same name is not linked to the old identity.
    fixture.admin().delete(&format!("{API}/users/ann")).await.ok();
    fixture.user("ann", &[]).await;
    assert_login_failed(
        &browser.log_in(&login, "corp", "ann-1").await,
        403,
        "a user named &quot;ann&quot; already exists",
    );
    assert!(
        fixture
            .objects
            .list(&ACCESS_KEYS, None, Objects::default())
            .await
            .unwrap()
            .items
            .len()
            == 2
    );
}

#[tokio::test]
async fn admin_binds_identities_when_user_creation_is_off() {
    let (fixture, provider, mut browser, url) = start_with_provider(&json!({ "create_users": false }), true).await;
    let login = format!("{url}/login?cli=true");
    let page = browser.log_in(&login, "corp", "ann-1").await;
    assert_login_failed(&page, 403, "must bind the identity id-");
    let name = page.between("bind the identity ", " ");
    let all = "/kubernetes/management/apis/hanse.dev/v1/identities";
    let spec = json!({ "issuer": provider.issuer, "subject": "ann-1", "user": "bob" });
    let named = |name: &str| json!({ "metadata": { "name": name }, "spec": spec });
    let wrong = fixture.admin().post(all, &named("id-other")).await.fails(422);
    assert!(wrong["message"].as_str().unwrap().contains(&name), "{wrong}");
    // Binding an identity to Bob is equivalent to impersonating Bob.
    fixture.bob().post(all, &named(&name)).await.fails(403);
    fixture.admin().post(all, &named(&name)).await.ok();
    let bob = fixture.client(Some(login_key(&browser.log_in(&login, "corp", "ann-1").await)));
    assert_eq!(whoami(&bob).await["user"]["name"], "bob");
}

#[tokio::test]
async fn identities_of_two_issuers_are_kept_separate() {
    let front = BoundGateway::bind().await;
    let url = front.url.clone();
    let redirects = [front.callback("one"), front.callback("two")];
    let one = RealProvider::start(&redirects, accounts(), true).await;
    let two = RealProvider::start(&redirects, accounts(), false).await;
    let issuers = vec![
        (settings("one", &one.issuer, &json!({})), one.ca.as_str()),
        (
            settings("two", &two.issuer, &json!({ "username_prefix": "two-" })),
            two.ca.as_str(),
        ),
    ];
    let (fixture, _) = front.serve(issuers).await;
    let browser = || {
        let known = Browser::default().trust(&url, &fixture.ca_pem);
        known.trust(&one.issuer, &one.ca).trust(&two.issuer, &two.ca)
    };
    let login = format!("{url}/login?cli=true");
    let first = login_key(&browser().log_in(&login, "one", "ann-1").await);
    let second = login_key(&browser().log_in(&login, "two", "ann-1").await);
    assert_eq!(whoami(&fixture.client(Some(first))).await["user"]["name"], "ann");
    assert_eq!(whoami(&fixture.client(Some(second))).await["user"]["name"], "two-ann");
    assert_eq!(spec(&fixture, &USERS, "two-ann").await["ssoGroups"][0], "two:devs");
    // Deliver the response of one provider to the callback of the other.
    let mut mixed = browser();
    let (_, headers, _) = mixed.step("GET", &format!("{url}/auth/one/login?cli=true"), "").await;
    let at_one = headers["location"].to_str().unwrap().to_owned();
    let page = mixed.get(&at_one).await;
    let response = stop_before(&mut mixed, page, &url).await;
    assert_login_failed(
        &mixed.get(&response.replace("/auth/one/", "/auth/two/")).await,
        403,
        "different identity provider",
    );
}

/// Logs in at the provider, and returns the callback URL without following it.
async fn stop_before(browser: &mut Browser, page: Page, url: &str) -> String {
    let authority = browser.forget(url);
    let response = browser.at_provider(page, "ann-1").await;
    *browser = std::mem::take(browser).trust(url, &authority);
    assert!(response.url.starts_with(url), "{response:?}");
    response.url
}

#[tokio::test]
async fn any_server_can_complete_a_login_but_only_once() {
    let front = BoundGateway::bind().await;
    let url = front.url.clone();
    let redirects = [front.callback("corp")];
    let provider = RealProvider::start(&redirects, accounts(), true).await;
    let issuer = settings("corp", &provider.issuer, &json!({}));
    let (fixture, deps) = front.serve(vec![(issuer, &provider.ca)]).await;
    // A second server of the installation, with the same store and keys.
    let pki = authority();
    let cert = leaf(&pki);
    let tls = tls_config(load_certs(&cert.cert).unwrap(), load_key(&cert.key).unwrap()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other = format!("https://{}", listener.local_addr().unwrap());
    let gateway = Gateway::new(deps);
    fixture
        .supervisor
        .spawn(TaskKind::Listener, "other gateway", async move {
            Ok(gateway.serve(listener, tls).await?)
        });
    let mut browser = Browser::default()
        .trust(&url, &fixture.ca_pem)
        .trust(&provider.issuer, &provider.ca)
        .trust(&other, pki.cert_pem());
    let started = browser
        .step("GET", &format!("{url}/auth/corp/login?cli=true"), "")
        .await;
    let at_provider = started.1["location"].to_str().unwrap().to_owned();
    let cookies = browser.cookies(&url);
    let page = browser.get(&at_provider).await;
    let response = stop_before(&mut browser, page, &url).await;
    browser.set_cookies(&other, cookies.clone());
    let page = browser.get(&response.replace(&url, &other)).await;
    assert_eq!(
        whoami(&fixture.client(Some(login_key(&page)))).await["user"]["name"],
        "ann"
    );
    // Without the cookie, the callback is rejected. With a copy of it, the provider rejects the used code.
    browser.set_cookies(&url, std::collections::BTreeMap::new());
    assert_login_failed(&browser.get(&response).await, 403, "start again");
    browser.set_cookies(&url, cookies.clone());
    assert_login_failed(&browser.get(&response).await, 403, "rejected the authorization code");
    browser.set_cookies(&url, cookies);
    assert_login_failed(&browser.get(&format!("{response}x")).await, 403, "start again");
    let spent = fixture
        .objects
        .list(&SPENT_LOGINS, None, Objects::default())
        .await
        .unwrap();
    assert_eq!(spent.items.len(), 1);
}

#[tokio::test]
async fn concurrent_logins_in_one_browser_both_complete() {
    let (fixture, _provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    let (_, challenge) = verifier();
    let mut locations = Vec::new();
    for query in ["cli=true".to_owned(), format!("challenge={challenge}")] {
        let (_, headers, _) = browser.step("GET", &format!("{url}/auth/corp/login?{query}"), "").await;
        locations.push(headers["location"].to_str().unwrap().to_owned());
    }
    let first = browser.get(&locations[0]).await;
    let first = fixture.client(Some(login_key(&browser.at_provider(first, "ann-1").await)));
    assert_eq!(whoami(&first).await["user"]["name"], "ann");
    let second = browser.get(&locations[1]).await;
    let second = browser.at_provider(second, "ann-1").await;
    assert!(second.text.contains("Your code"), "{second:?}");
    assert!(browser.cookies(&url).is_empty(), "the login cookies must be cleared");
}

#[tokio::test]
async fn login_picks_up_changed_groups_and_rotated_keys() {
    let (fixture, mut provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    let login = format!("{url}/login?cli=true");
    let builders = json!({ "groups": ["corp:devs"] });
    let testers = json!({ "groups": ["corp:qa"] });
    fixture.put(&TEAMS, "", "builders", builders).await;
    fixture.put(&TEAMS, "", "testers", testers).await;
    let ann = fixture.client(Some(login_key(&browser.log_in(&login, "corp", "ann-1").await)));
    let in_team = async |team: &str| {
        eventually("the team", async || {
            whoami(&ann).await["user"]["teams"][0]["name"] == team
        })
        .await
        .unwrap();
    };
    in_team("builders").await;
    let moved = json!({ "ann-1": { "preferred_username": "other", "name": "Ann Ray", "groups": ["qa"] } });
    provider.set_accounts(&moved).await;
    provider.rotate().await;
    // Refreshing the provider's keys is rate limited, so the first attempts may fail.
    let again = eventually("a login with the new key", async || {
        let page = browser.log_in(&login, "corp", "ann-1").await;
        assert!(page.code == 200 || page.text.contains("invalid ID token"), "{page:?}");
        (page.code == 200).then_some(page)
    })
    .await
    .unwrap();
    login_key(&again);
    in_team("testers").await;
    // The user stays the same when the user name changes at the provider.
    let user = spec(&fixture, &USERS, "ann").await;
    assert_eq!(
        (&user["displayName"], &user["email"]),
        (&json!("Ann Ray"), &json!("ann@corp.example"))
    );
}

#[tokio::test]
async fn issuer_outage_does_not_end_sessions() {
    let (fixture, mut provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    let login = format!("{url}/login?cli=true");
    let key = login_key(&browser.log_in(&login, "corp", "ann-1").await);
    provider.kill().await;
    let (code, headers, _) = browser.step("GET", &format!("{url}/auth/corp/login"), "").await;
    assert_eq!(code, 303, "the authorization endpoint is cached");
    let state = parameter(headers["location"].to_str().unwrap(), "state").unwrap();
    let back = browser
        .get(&format!("{url}/auth/corp/callback?code=x&state={state}"))
        .await;
    assert_login_failed(&back, 503, "is unreachable");
    assert_eq!(whoami(&fixture.client(Some(key))).await["user"]["name"], "ann");
}

#[tokio::test]
async fn id_tokens_of_configured_audiences_are_credentials_and_keys_rotate() {
    let (fixture, mut provider, mut browser, url) =
        start_with_provider(&json!({ "api_audiences": ["kubectl"] }), false).await;
    let token = id_token(&mut browser, &provider, "ann-1").await;
    let projects = format!("{API}/projects");
    // The token is valid, but no user is linked to it yet.
    fixture.client(Some(token.clone())).get(&projects).await.fails(401);
    login_key(&browser.log_in(&format!("{url}/login?cli=true"), "corp", "ann-1").await);
    let ann = fixture.client(Some(token));
    let me = whoami(&ann).await;
    assert_eq!((&me["user"]["name"], &me["accessKey"]), (&json!("ann"), &json!("")));
    provider.rotate().await;
    let mut fresh = Browser::default().trust(&provider.issuer, &provider.ca);
    let token = id_token(&mut fresh, &provider, "ann-1").await;
    let renewed = fixture.client(Some(token));
    // Refreshing the provider's keys is rate limited, so the first attempts may fail.
    renewed.wait_for_code(&projects, 200).await;
    provider.kill().await;
    assert_eq!(
        whoami(&renewed).await["user"]["name"],
        "ann",
        "the provider's cached keys must still work"
    );
    let patch = json!({ "spec": { "disabled": true } });
    fixture.admin().merge(&format!("{API}/users/ann"), &patch).await.ok();
    // The failed attempts above may have triggered throttling.
    let code = renewed.get(&projects).await.code.as_u16();
    assert!(matches!(code, 401 | 429), "{code}");
}

/// Obtains an ID token for the client `kubectl`, as a kubectl login plugin does.
pub async fn id_token(browser: &mut Browser, provider: &RealProvider, login: &str) -> String {
    let (verifier, challenge) = verifier();
    let begin = format!(
        "{}/auth?client_id=kubectl&response_type=code&scope=openid+profile+groups&redirect_uri=http://127.0.0.1/done\
         &code_challenge={challenge}&code_challenge_method=S256&state=s",
        provider.issuer
    );
    let page = browser.get(&begin).await;
    let page = browser.at_provider(page, login).await;
    let code = page.parameter("code").unwrap_or_else(|| panic!("{page:?}"));
    let form = format!(
        "grant_type=authorization_code&client_id=kubectl&code={code}&redirect_uri=http://127.0.0.1/done\
         &code_verifier={verifier}"
    );
    let response = browser.post(&format!("{}/token", provider.issuer), &form).await;
    let response: Value = serde_json::from_str(&response.text).unwrap();
    response["id_token"]
        .as_str()
        .unwrap_or_else(|| panic!("{response}"))
        .to_owned()
}

/// Returns a PKCE verifier and its challenge.
pub fn verifier() -> (String, String) {
    use base64::Engine as _;
    let verifier = "w".repeat(43);
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, verifier.as_bytes());
    let challenge = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(hash);
    (verifier, challenge)
}

#[tokio::test]
async fn login_code_is_single_use_and_bound_to_its_verifier() {
    let (fixture, _provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    let (verifier, challenge) = verifier();
    let anonymous = fixture.client(None);
    let exchange = async |code: &str, verifier: &str| {
        let body = json!({ "code": code, "verifier": verifier });
        anonymous.post("/auth/exchange", &body).await
    };
    // The code is shown for the user to paste.
    let page = browser
        .log_in(&format!("{url}/login?challenge={challenge}"), "corp", "ann-1")
        .await;
    assert!(page.text.contains("You are <b>ann</b>"), "{page:?}");
    let code = page.between("<code>", "</code>");
    exchange(&code, "guessed").await.fails(403);
    let created = exchange(&code, &verifier).await.ok();
    let ann = fixture.client(Some(created["accessKey"].as_str().unwrap().to_owned()));
    assert_eq!(
        (&whoami(&ann).await["user"]["name"], &created["user"]),
        (&json!("ann"), &json!("ann"))
    );
    let used = exchange(&code, &verifier).await.fails(403);
    assert!(used["message"].as_str().unwrap().contains("already used"), "{used}");
    // The code is sent to a port on the user's machine.
    let login = format!("{url}/login?challenge={challenge}&port=41234&state=mine");
    let page = browser.log_in(&login, "corp", "ann-1").await;
    assert!(
        page.url.starts_with("http://127.0.0.1:41234/callback?code="),
        "{page:?}"
    );
    assert_eq!(page.parameter("state").unwrap(), "mine");
    let code = page.parameter("code").unwrap();
    let patch = json!({ "spec": { "disabled": true } });
    fixture.admin().merge(&format!("{API}/users/ann"), &patch).await.ok();
    let gone = exchange(&code, &verifier).await.fails(403);
    assert!(gone["message"].as_str().unwrap().contains("disabled"), "{gone}");
}

#[tokio::test]
async fn logins_that_a_removed_server_could_have_sealed_are_rejected() {
    let (fixture, _provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    let (verifier, challenge) = verifier();
    let anonymous = fixture.client(None);
    let exchange = async |page: &Page| {
        let body = json!({ "code": page.between("<code>", "</code>"), "verifier": verifier });
        anonymous.post("/auth/exchange", &body).await
    };
    let login = format!("{url}/login?challenge={challenge}");
    for server in ["us-1", "ap-1"] {
        let code = browser.log_in(&login, "corp", "ann-1").await;
        let device = format!("{url}/login?device=BCDFG-HJKLM");
        let page = browser.log_in(&device, "corp", "ann-1").await;
        let form = format!("confirmation={}", page.between("name=\"confirmation\" value=\"", "\""));
        let revoked = json!({ "server": server, "id": 2 });
        fixture.put(&REVOKED_KEYS, "", server, revoked).await;
        exchange(&code).await.fails(403);
        let confirmed = browser.post(&format!("{url}/auth/device/confirm"), &form).await;
        assert_login_failed(&confirmed, 403, "a server was removed");
    }
    let code = browser.log_in(&login, "corp", "ann-1").await;
    exchange(&code).await.ok();
}

#[tokio::test]
async fn device_flow_issues_a_key_after_approval() {
    let (fixture, _provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    let anonymous = fixture.client(None);
    let started = anonymous.post("/auth/device/start", &json!({})).await.ok();
    let code = started["userCode"].as_str().unwrap();
    let device = started["deviceCode"].as_str().unwrap();
    let poll = async |device: &str| {
        anonymous
            .post("/auth/device/poll", &json!({ "deviceCode": device }))
            .await
    };
    assert_eq!(poll(device).await.code, 202);
    let complete_uri = started["verificationUriComplete"].as_str().unwrap();
    assert_eq!(started["verificationUri"], format!("{url}/login/device"));
    let page = browser.log_in(complete_uri, "corp", "ann-1").await;
    assert!(
        page.text.contains("Authorize this device?") && page.text.contains(code),
        "{page:?}"
    );
    assert_eq!(poll(device).await.code, 202, "logging in must not approve the device");
    let form = format!("confirmation={}", page.between("name=\"confirmation\" value=\"", "\""));
    let confirm = format!("{url}/auth/device/confirm");
    let page = browser.post(&confirm, &form).await;
    assert!(page.code == 200 && page.text.contains("You are logged in"), "{page:?}");
    assert_login_failed(&browser.post(&confirm, &form).await, 403, "already used");
    // The approval does not apply to another device with another code.
    let other = anonymous.post("/auth/device/start", &json!({})).await.ok();
    assert_eq!(poll(other["deviceCode"].as_str().unwrap()).await.code, 202);
    let created = poll(device).await.ok();
    let ann = fixture.client(Some(created["accessKey"].as_str().unwrap().to_owned()));
    assert_eq!(whoami(&ann).await["user"]["name"], "ann");
    assert_ne!(poll(device).await.code, 200, "the access key is returned only once");
    poll(&format!("{device}A")).await.fails(403);
    let grants = fixture
        .objects
        .list(&LOGIN_GRANTS, None, Objects::default())
        .await
        .unwrap();
    assert!(grants.items.is_empty());
}

#[tokio::test]
async fn only_login_routes_are_public() {
    let front = BoundGateway::bind().await;
    let pki = authority();
    let issuer = settings("corp", "https://127.0.0.1:1", &json!({}));
    let (fixture, _) = front.serve(vec![(issuer, pki.cert_pem())]).await;
    let anonymous = fixture.client(None);
    for (method, path, code) in [
        ("GET", "/login", 200),
        ("GET", "/login?cli=true", 200),
        ("GET", "/login?challenge=x", 403),
        ("GET", "/login/device", 200),
        ("GET", "/spaces", 200),
        ("GET", "/auth/info", 200),
        ("GET", "/auth/none/login", 404),
        ("GET", "/auth/corp/login", 503),
        ("GET", "/auth/corp/callback", 403),
        ("GET", "/auth/corp/callback?code=x&state=y", 403),
        ("POST", "/auth/device/start", 200),
        ("POST", "/auth/device/confirm", 403),
    ] {
        let response = anonymous.send(anonymous.request(method, path, &[], "")).await;
        assert_eq!(response.code, code, "{method} {path}: {}", response.text);
        assert!(!response.text.contains(SECRET));
        let page = response.headers["content-type"]
            .to_str()
            .unwrap()
            .starts_with("text/html");
        assert!(
            !page
                || response.headers["content-security-policy"]
                    .to_str()
                    .unwrap()
                    .contains("frame-ancestors")
        );
        let other = if method == "GET" { "POST" } else { "GET" };
        assert_eq!(
            anonymous.send(anonymous.request(other, path, &[], "")).await.code,
            405,
            "{other} {path}"
        );
    }
    for (path, body) in [
        ("/auth/exchange", json!({ "code": "x", "verifier": "y" })),
        ("/auth/device/poll", json!({ "deviceCode": "x" })),
    ] {
        anonymous.post(path, &body).await.fails(403);
        anonymous.post(path, &json!({ "code": 1 })).await.fails(400);
        anonymous.post(path, &json!("x".repeat(20_000))).await.fails(413);
    }
    for path in [
        "/auth",
        "/auth/corp",
        "/login/x",
        "/auth/corp/logout",
        "/kubernetes/management/api",
    ] {
        anonymous.get(path).await.fails(401);
    }
    assert_eq!(
        anonymous.get("/login").await.text.matches("class=\"button\"").count(),
        1
    );
}
