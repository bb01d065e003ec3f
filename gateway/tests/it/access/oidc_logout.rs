//! Tests of provider-initiated logout: it ends everything that derives from the login, and nothing else.

use super::oidc::{assert_login_failed, id_token, login_key, start_with_provider, verifier, whoami};
use super::oidc_fixture::Browser;
use super::oidc_hostile::{Issuer, begin_login, claims, start_with_hostile_issuer, token_response, valid_header};
use crate::fixture::{API, Client, Fixture, TestResponse, soon};
use hanse_api::kinds::{ACCESS_KEYS, LOGIN_SESSIONS};
use hanse_base::clock::SystemClock;
use hanse_state::objects::Page;
use hanse_testkit::eventually;
use serde_json::{Value, json};

const EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";
const PROJECTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects";

async fn count(fixture: &Fixture, kind: &hanse_api::kinds::KindName) -> usize {
    fixture
        .objects
        .list(kind, None, Page::default())
        .await
        .unwrap()
        .items
        .len()
}

#[tokio::test]
async fn provider_logout_ends_the_session_with_its_watches_and_codes() {
    let (fixture, provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    let login = format!("{url}/login?cli=true");
    let mut elsewhere = Browser::default()
        .trust(&url, &fixture.ca_pem)
        .trust(&provider.issuer, &provider.ca);
    let other = fixture.client(Some(login_key(&elsewhere.log_in(&login, "corp", "ann-1").await)));
    let keys = [
        login_key(&browser.log_in(&login, "corp", "ann-1").await),
        login_key(&browser.log_in(&login, "corp", "ann-1").await),
    ];
    let [first, second] = keys.map(|key| fixture.client(Some(key)));
    let groups = json!({ "spec": { "groups": ["system:hanse:admins"] } });
    fixture.admin().merge(&format!("{API}/users/ann"), &groups).await.ok();
    // A key that the user created is independent of the login.
    let own = json!({ "spec": { "displayName": "laptop" } });
    let own = first.post(&format!("{API}/ownedaccesskeys"), &own).await.ok();
    let own = fixture.client(own["spec"]["key"].as_str().map(str::to_owned));
    eventually("access to a project", async || {
        let response = first.get(PROJECTS).await;
        response.code == 200 && !response.json()["items"].as_array().unwrap().is_empty()
    })
    .await
    .unwrap();
    let mut watch = first.watch(&format!("{PROJECTS}?watch=1")).await;
    assert_eq!(watch.brief().await, "ADDED default");
    let (verifier, challenge) = verifier();
    let page = browser
        .log_in(&format!("{url}/login?challenge={challenge}"), "corp", "ann-1")
        .await;
    let code = page.between("<code>", "</code>");
    browser.log_out(&provider.issuer).await;
    // The gateway responds to the provider only after the logout is complete.
    for ended in [&first, &second] {
        ended.get(PROJECTS).await.fails(401);
    }
    assert!(
        soon(watch.next()).await.is_none(),
        "the watch must end after the logout"
    );
    let late = json!({ "code": code, "verifier": verifier });
    let late = fixture.client(None).post("/auth/exchange", &late).await.fails(403);
    assert!(
        late["message"].as_str().unwrap().contains("ended this session"),
        "{late}"
    );
    for unaffected in [&other, &own] {
        assert_eq!(whoami(unaffected).await["user"]["name"], "ann");
    }
    let events = fixture.admin().get(&format!("{API}/events")).await.ok();
    let events = events["items"].as_array().unwrap().iter().map(|event| &event["status"]);
    let logout: Vec<&Value> = events.filter(|event| event["verb"] == "logout").collect();
    assert!(
        logout.iter().all(|event| event["user"]["username"] == "ann"),
        "{logout:#?}"
    );
    let is_access_key = |event: &&&Value| event["objectRef"]["resource"] == "accesskeys";
    assert_eq!(logout.iter().filter(is_access_key).count(), 2, "{logout:#?}");
    let again = fixture.client(Some(login_key(&browser.log_in(&login, "corp", "ann-1").await)));
    assert_eq!(whoami(&again).await["user"]["name"], "ann");
}

#[tokio::test]
async fn logout_without_session_id_ends_all_logins_of_the_user() {
    let more = json!({ "api_audiences": ["kubectl"] });
    let (fixture, mut provider, mut browser, url) = start_with_provider(&more, false).await;
    provider.hide_sessions().await;
    let login = format!("{url}/login?cli=true");
    let other = || {
        Browser::default()
            .trust(&url, &fixture.ca_pem)
            .trust(&provider.issuer, &provider.ca)
    };
    let bob = json!({ "issuer": provider.issuer, "subject": "eve-1", "user": "bob" });
    let page = other().log_in(&login, "corp", "eve-1").await;
    let name = page.between("bind the identity ", " ");
    let bob = json!({ "metadata": { "name": name }, "spec": bob });
    let identities = "/kubernetes/management/apis/hanse.dev/v1/identities";
    fixture.admin().post(identities, &bob).await.ok();
    let bob = fixture.client(Some(login_key(&other().log_in(&login, "corp", "eve-1").await)));
    let here = fixture.client(Some(login_key(&browser.log_in(&login, "corp", "ann-1").await)));
    let existing = fixture.client(Some(login_key(&other().log_in(&login, "corp", "ann-1").await)));
    let token = fixture.client(Some(id_token(&mut other(), &provider, "ann-1").await));
    assert_eq!(whoami(&token).await["user"]["name"], "ann");
    browser.log_out(&provider.issuer).await;
    for ended in [&here, &existing, &token] {
        ended.get(PROJECTS).await.fails(401);
    }
    assert_eq!(whoami(&bob).await["user"]["name"], "bob", "other users stay logged in");
    let again = fixture.client(Some(login_key(&browser.log_in(&login, "corp", "ann-1").await)));
    assert_eq!(whoami(&again).await["user"]["name"], "ann");
}

/// Logs in as Mallory with an ID token that contains `sid`, and returns the login key.
pub async fn log_in_mallory(browser: &mut Browser, (issuer, url): (&Issuer, &str), sid: &Value) -> String {
    let (state, nonce) = begin_login(browser, url).await;
    let token = issuer.sign(&valid_header(), &claims(issuer, &nonce, &json!({ "sid": sid })));
    *issuer.token.lock() = token_response(&token);
    let page = browser
        .get(&format!("{url}/auth/evil/callback?code=c&state={state}"))
        .await;
    login_key(&page)
}

/// Returns a valid logout token, with claims overridden by `more`.
fn logout_token(issuer: &Issuer, header: &Value, more: &Value) -> String {
    let logout = json!({
        "nonce": null, "preferred_username": null, "jti": "j1", "sid": "s1", "events": { EVENT: {} },
    });
    let mut all = claims(issuer, "", &logout);
    for (key, value) in more.as_object().unwrap() {
        if value.is_null() {
            all.as_object_mut().unwrap().remove(key);
        } else {
            all[key] = value.clone();
        }
    }
    issuer.sign(header, &all)
}

async fn post_logout(anonymous: &Client, provider: &str, form: String) -> TestResponse {
    let path = format!("/auth/{provider}/backchannel-logout");
    let form_type = [("content-type", "application/x-www-form-urlencoded")];
    anonymous.send(anonymous.request("POST", &path, &form_type, form)).await
}

#[tokio::test]
async fn only_a_valid_logout_token_is_accepted_and_only_once() {
    let (fixture, issuer, mut browser, url) = start_with_hostile_issuer().await;
    let key = log_in_mallory(&mut browser, (&issuer, &url), &json!("s1")).await;
    let client = fixture.client(Some(key));
    let anonymous = fixture.client(None);
    let now = SystemClock::shared().wall().as_millis() / 1000;
    let es = json!({ "alg": "ES256", "kid": "1", "typ": "logout+jwt" });
    let none = json!({});
    let token = |header: &Value, more: &Value| format!("logout_token={}", logout_token(&issuer, header, more));
    let good = token(&es, &none);
    let other = token(&es, &json!({ "jti": "other" }));
    let signed_part = good.rsplit_once('.').unwrap().0;
    let signature = other.rsplit_once('.').unwrap().1;
    let forged = format!("{signed_part}.{signature}");
    for (what, form) in [
        ("another audience", token(&es, &json!({ "aud": "other" }))),
        ("another issuer", token(&es, &json!({ "iss": "https://127.0.0.1:1" }))),
        ("old", token(&es, &json!({ "iat": now - 700 }))),
        ("expired", token(&es, &json!({ "exp": now - 1 }))),
        ("no event", token(&es, &json!({ "events": null }))),
        ("a nonce", token(&es, &json!({ "nonce": "n" }))),
        ("no id", token(&es, &json!({ "jti": null }))),
        ("nobody", token(&es, &json!({ "sub": null, "sid": null }))),
        ("another key", token(&json!({ "alg": "ES256", "kid": "2" }), &none)),
        (
            "another type",
            token(&json!({ "alg": "ES256", "kid": "1", "typ": "at+jwt" }), &none),
        ),
        ("a shared secret", token(&json!({ "alg": "HS256", "kid": "1" }), &none)),
        ("unsigned", token(&json!({ "alg": "none" }), &none)),
        ("forged", forged),
        ("two tokens", format!("{good}&{good}")),
        ("no token", "a=b".to_owned()),
    ] {
        let response = post_logout(&anonymous, "evil", form).await;
        assert_eq!(response.code, 400, "{what}: {response:?}");
        assert_eq!(response.json()["error"], "invalid_request", "{what}");
        assert_eq!(response.headers["cache-control"], "no-store", "{what}");
    }
    assert_eq!(
        post_logout(&anonymous, "honest", good.clone()).await.code,
        400,
        "a logout token of another provider is rejected"
    );
    assert_eq!(post_logout(&anonymous, "nobody", good.clone()).await.code, 404);
    assert_eq!(post_logout(&anonymous, "evil", "a".repeat(20_000)).await.code, 413);
    assert_eq!(
        whoami(&client).await["user"]["name"],
        "mallory",
        "the rejected requests did not end the session"
    );
    // A logout token is not a credential, even with a generic `typ` and the API's audience.
    let shown = logout_token(&issuer, &valid_header(), &json!({ "aud": "kubectl" }));
    fixture.client(Some(shown)).get(PROJECTS).await.fails(401);
    let response = post_logout(&anonymous, "evil", good.clone()).await;
    assert_eq!((response.code.as_u16(), response.text.as_str()), (200, ""));
    client.get(PROJECTS).await.fails(401);
    // Replaying a logout token does not end later sessions.
    let later = log_in_mallory(&mut browser, (&issuer, &url), &json!("s2")).await;
    let all = token(&es, &json!({ "sid": null, "jti": "j2" }));
    assert_eq!(post_logout(&anonymous, "evil", all.clone()).await.code, 200);
    fixture.client(Some(later)).get(PROJECTS).await.fails(401);
    let last = fixture.client(Some(log_in_mallory(&mut browser, (&issuer, &url), &json!("s3")).await));
    for used in [good, all] {
        let response = post_logout(&anonymous, "evil", used).await;
        assert!(response.code == 400 && response.text.contains("jti"), "{response:?}");
    }
    assert_eq!(whoami(&last).await["user"]["name"], "mallory");
}

#[tokio::test]
async fn session_id_comes_from_the_id_token_and_ended_sessions_stay_ended() {
    let (fixture, issuer, mut browser, url) = start_with_hostile_issuer().await;
    *issuer.user_info.lock() = Some(json!({ "sub": "mallory", "sid": "s1" }));
    let unsigned = fixture.client(Some(log_in_mallory(&mut browser, (&issuer, &url), &Value::Null).await));
    let anonymous = fixture.client(None);
    let es = json!({ "alg": "ES256", "kid": "1", "typ": "logout+jwt" });
    let token = logout_token(&issuer, &es, &json!({ "sub": null }));
    assert_eq!(
        post_logout(&anonymous, "evil", format!("logout_token={token}"))
            .await
            .code,
        200
    );
    assert_eq!(
        whoami(&unsigned).await["user"]["name"],
        "mallory",
        "a logout must not match a session ID from the user info"
    );
    let (state, nonce) = begin_login(&mut browser, &url).await;
    let token = issuer.sign(&valid_header(), &claims(&issuer, &nonce, &json!({ "sid": "s1" })));
    *issuer.token.lock() = token_response(&token);
    let page = browser
        .get(&format!("{url}/auth/evil/callback?code=c&state={state}"))
        .await;
    assert_login_failed(&page, 403, "ended this session");
}

#[tokio::test]
async fn front_channel_logout_ends_the_named_session() {
    let (fixture, issuer, mut browser, url) = start_with_hostile_issuer().await;
    let key = log_in_mallory(&mut browser, (&issuer, &url), &json!("s1")).await;
    let client = fixture.client(Some(key));
    let anonymous = fixture.client(None);
    let iss = issuer.url.replace(':', "%3A").replace('/', "%2F");
    let frame = async |query: String| anonymous.get(&format!("/auth/evil/frontchannel-logout?{query}")).await;
    for bad in [
        String::new(),
        "sid=s1".to_owned(),
        format!("iss={iss}"),
        format!("iss={iss}&sid=s1&sid=s1"),
        "iss=https%3A%2F%2F127.0.0.1%3A1&sid=s1".to_owned(),
    ] {
        assert_eq!(frame(bad.clone()).await.code, 400, "{bad}");
    }
    // The response does not reveal whether the session exists, and an unknown session causes no write.
    let sessions = count(&fixture, &LOGIN_SESSIONS).await;
    let unknown = frame(format!("iss={iss}&sid=other")).await;
    assert_eq!(count(&fixture, &LOGIN_SESSIONS).await, sessions);
    assert_eq!(whoami(&client).await["user"]["name"], "mallory");
    let out = frame(format!("iss={iss}&sid=s1")).await;
    assert_eq!((out.code, &out.text), (unknown.code, &unknown.text));
    assert!(out.code == 200 && out.text.contains("You are logged out"), "{out:?}");
    let policy = out.headers["content-security-policy"].to_str().unwrap();
    assert!(policy.ends_with(&format!("frame-ancestors {}", issuer.url)), "{policy}");
    assert!(!out.headers.contains_key("x-frame-options") && out.headers["cache-control"] == "no-store");
    client.get(PROJECTS).await.fails(401);
    assert_eq!(count(&fixture, &ACCESS_KEYS).await, 2);
}
