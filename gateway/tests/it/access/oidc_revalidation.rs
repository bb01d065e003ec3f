//! Tests of the revalidation of identities and of a required second factor, with an issuer that the test controls.

use super::audit::wait_for_event;
use super::oidc::{assert_login_failed, login_key};
use super::oidc_fixture::{BoundGateway, Browser, OffsetClock, Page, parameter, settings};
use super::oidc_hostile::{Issuer, claims, valid_header};
use crate::fixture::{API, Client, Fixture, soon};
use hanse_api::audit_event::ACTION;
use hanse_gateway::{Gateway, GatewayDeps, Revalidation};
use hanse_telemetry::metrics::Registry;
use hanse_testkit::eventually;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const SCHEDULE: Revalidation = Revalidation {
    interval: Duration::from_millis(200),
    max_group_age: Duration::from_secs(300),
};
const USER: &str = "/kubernetes/management/apis/management.loft.sh/v1/users/mallory";

/// The issuer's view of its one account. It accepts each refresh token once.
#[derive(Default)]
struct Account {
    /// Claims in addition to the standard ones.
    claims: Value,
    /// Number of the valid refresh token.
    serial: u32,
    /// Number of requests with any other token.
    reuses: u32,
    /// Response to every refresh, instead of new tokens.
    error: Option<(u16, Value)>,
    /// While set, every endpoint responds with 502.
    is_down: bool,
    /// If set, the next refresh succeeds, but its response is a 504.
    loses_response: bool,
}

impl Account {
    fn respond(&mut self, issuer: &Issuer, path: &str, form: &str) -> Option<(u16, Value)> {
        if self.is_down {
            return Some((502, Value::Null));
        }
        if path != "/token" || !form.contains("grant_type=refresh_token") {
            return None;
        }
        if self.error.is_some() {
            return self.error.clone();
        }
        if !form
            .split('&')
            .any(|field| field == format!("refresh_token=canary-{}", self.serial))
        {
            self.reuses += 1;
            return Some((400, json!({ "error": "invalid_grant" })));
        }

        let tokens = self.issue(issuer, "");
        let status = if std::mem::take(&mut self.loses_response) {
            504
        } else {
            200
        };
        Some((status, tokens))
    }

    fn issue(&mut self, issuer: &Issuer, nonce: &str) -> Value {
        self.serial += 1;
        let id_token = issuer.sign(&valid_header(), &claims(issuer, nonce, &self.claims));
        let refresh_token = format!("canary-{}", self.serial);
        json!({ "access_token": "x", "token_type": "Bearer", "id_token": id_token, "refresh_token": refresh_token })
    }
}

/// Two gateways on one store, and their issuer.
struct Setup {
    fixture: Fixture,
    issuer: Arc<Issuer>,
    account: Arc<Mutex<Account>>,
    clock: Arc<OffsetClock>,
    url: String,
}

impl Setup {
    async fn start(more: &Value) -> Self {
        let issuer = Issuer::start().await;
        let account = Arc::new(Mutex::new(Account::default()));
        account.lock().claims = json!({ "groups": ["eng"] });
        *issuer.script.lock() = {
            let issuer = Arc::clone(&issuer);
            let account = Arc::clone(&account);
            Box::new(move |path: &str, form: &str| account.lock().respond(&issuer, path, form))
        };

        let front = BoundGateway::bind().await;
        let url = front.url.clone();
        let clock = OffsetClock::new();
        let issuers = vec![(settings("corp", &issuer.url, more), issuer.ca.as_str())];
        let session = Duration::from_secs(3600);
        let served = front.serve_with(issuers, clock.clone(), session, |oidc| oidc.with_revalidation(SCHEDULE));
        let (fixture, deps) = served.await;
        let metrics = Registry::new();
        Gateway::new(GatewayDeps { metrics, ..deps });

        // Stored times are whole seconds, and no check must seem to be older than the servers.
        clock.advance(Duration::from_secs(2));
        Self {
            fixture,
            issuer,
            account,
            clock,
            url,
        }
    }

    /// Logs in with the post-login action in `query`. `more` overrides fields of the token response.
    async fn try_login(&self, query: &str, more: &Value) -> Page {
        let url = &self.url;
        let mut browser = Browser::default().trust(url, &self.fixture.ca_pem);
        let (_, headers, _) = browser.step("GET", &format!("{url}/auth/corp/login?{query}"), "").await;
        let to = headers["location"].to_str().unwrap();

        let mut tokens = self
            .account
            .lock()
            .issue(&self.issuer, &parameter(to, "nonce").unwrap());
        for (key, value) in more.as_object().unwrap() {
            tokens[key] = value.clone();
        }
        *self.issuer.token.lock() = tokens;
        let state = parameter(to, "state").unwrap();
        browser
            .get(&format!("{url}/auth/corp/callback?code=c&state={state}"))
            .await
    }

    /// Logs in, and returns a client with a new key that does not expire.
    async fn log_in(&self, more: &Value) -> Client {
        let session = self
            .fixture
            .client(Some(login_key(&self.try_login("cli=true", more).await)));
        let key = session.post(&format!("{API}/ownedaccesskeys"), &json!({})).await.ok();
        self.fixture.client(key["spec"]["key"].as_str().map(str::to_owned))
    }

    /// Returns a client whose credential is an ID token with the account's claims.
    fn bearer(&self) -> Client {
        let mut all = claims(&self.issuer, "", &self.account.lock().claims);
        all["aud"] = "kubectl".into();
        self.fixture.client(Some(self.issuer.sign(&valid_header(), &all)))
    }

    /// Waits until the user as JSON satisfies `is_expected`, and returns it.
    async fn wait_for_user(&self, what: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        let admin = self.fixture.admin();
        let find = async || Some(admin.get(USER).await.ok()).filter(&is_expected);
        eventually(what, find).await.unwrap()
    }

    async fn wait_for_state(&self, state: &str, message: &str) -> Value {
        self.wait_for_user(&format!("{state}: {message}"), |user| {
            let identity = &user["status"]["identities"][0];
            identity["state"] == state && identity["message"].as_str().unwrap_or_default().contains(message)
        })
        .await
    }

    async fn wait_for_action(&self, action: &str) {
        let event = wait_for_event(&self.fixture.admin(), |event| event["annotations"][ACTION] == action).await;
        assert_eq!(event["objectRef"]["name"], "mallory");
    }
}

#[tokio::test]
async fn refusal_suspends_the_user_until_the_next_login_and_an_outage_does_not() {
    let setup = Setup::start(&json!({ "api_audiences": ["kubectl"] })).await;
    let key = setup.log_in(&json!({})).await;

    setup.account.lock().claims = json!({ "groups": ["eng", "ops"] });
    let groups = json!(["corp:eng", "corp:ops"]);
    setup
        .wait_for_user("the new group", |user| user["spec"]["ssoGroups"] == groups)
        .await;
    setup.wait_for_action("sync-groups").await;
    eventually("more checks", async || setup.account.lock().serial > 10)
        .await
        .unwrap();
    assert_eq!(setup.account.lock().reuses, 0, "two servers used one token");

    for (status, error, message) in [
        (503, "invalid_grant", "503"),
        (401, "invalid_client", "client ID or secret"),
        (429, "invalid_grant", "429"),
    ] {
        setup.account.lock().error = Some((status, json!({ "error": error })));
        let user = setup.wait_for_state("Failing", message).await;
        assert_eq!(user["spec"]["ssoGroups"], groups);
        key.get(USER).await.ok();
    }

    let mut watch = key.watch(&format!("{API}/projects?watch=true")).await;
    let quote = format!("canary-{} is revoked", setup.account.lock().serial);
    setup.account.lock().error = Some((400, json!({ "error": "invalid_grant", "error_description": quote })));
    let user = setup.wait_for_state("Refused", "is revoked").await;
    assert!(!user.to_string().contains("canary"), "{user}");
    assert_eq!(soon(watch.next()).await, None);
    for client in [&key, &setup.bearer()] {
        let rejection = client.get(USER).await.fails(401);
        assert!(
            rejection["message"].as_str().unwrap().contains("hanse login"),
            "{rejection}"
        );
    }
    setup.wait_for_action("suspend").await;

    // A client that does not know the field must not lift the suspension.
    let mut stripped = setup.fixture.admin().get(USER).await.ok();
    stripped["spec"].as_object_mut().unwrap().remove("suspendedBy");
    setup.fixture.admin().put(USER, &stripped).await.ok();
    key.get(USER).await.fails(401);

    setup.account.lock().error = None;
    setup.log_in(&json!({})).await;
    assert_eq!(key.get(USER).await.ok()["spec"]["ssoGroups"], groups);
}

#[tokio::test]
async fn user_who_leaves_the_allowed_groups_during_an_outage_is_suspended_after_it() {
    let setup = Setup::start(&json!({ "allowed_groups": ["eng"] })).await;
    let key = setup.log_in(&json!({})).await;
    setup.account.lock().is_down = true;
    setup
        .wait_for_state("Failing", "openid-configuration responded with 502")
        .await;
    key.get(USER).await.ok();

    setup.account.lock().claims = json!({ "groups": ["sales"] });
    setup.account.lock().is_down = false;
    setup.wait_for_state("Refused", "none of the groups").await;
    key.get(USER).await.fails(401);

    let lift = json!({ "spec": { "suspendedBy": "" } });
    setup.fixture.admin().merge(USER, &lift).await.ok();
    assert_eq!(key.get(USER).await.ok()["spec"]["ssoGroups"], Value::Null);
}

#[tokio::test]
async fn refusal_of_a_lost_token_suspends_the_user_after_a_day() {
    let setup = Setup::start(&json!({})).await;
    let key = setup.log_in(&json!({})).await;
    setup.account.lock().loses_response = true;
    setup.wait_for_state("Refused", "log in again before").await;
    setup.wait_for_action("require-login").await;
    assert_eq!(key.get(USER).await.ok()["spec"]["ssoGroups"], json!(["corp:eng"]));

    setup.clock.advance(Duration::from_secs(24 * 3600));
    setup.wait_for_state("Refused", "did not log in again").await;
    key.get(USER).await.fails(401);
}

#[tokio::test]
async fn login_that_requests_offline_access_needs_a_token_that_outlasts_the_session() {
    let setup = Setup::start(&json!({})).await;
    let session_bound = json!({ "scope": "openid profile", "refresh_expires_in": 1800 });
    for more in [session_bound, json!({ "refresh_token": null })] {
        let page = setup.try_login("cli=true", &more).await;
        assert_login_failed(&page, 403, "did not grant offline_access");
    }
    // Entra ID does not repeat the scope.
    setup.log_in(&json!({ "scope": "openid profile" })).await;
}

#[tokio::test]
async fn without_offline_access_the_token_is_not_used_and_the_groups_expire() {
    let setup = Setup::start(&json!({ "scopes": ["profile"] })).await;
    let key = setup.log_in(&json!({})).await;
    let user = setup.wait_for_state("Unchecked", "no refresh token").await;
    assert_eq!(user["spec"]["ssoGroups"], json!(["corp:eng"]));

    setup.clock.advance(SCHEDULE.max_group_age);
    setup.wait_for_action("expire-groups").await;
    assert_eq!(key.get(USER).await.ok()["spec"]["ssoGroups"], Value::Null);
}

#[tokio::test]
async fn second_factor_and_complete_groups_are_required_on_every_way_in() {
    let more = json!({
        "required_acr": ["gold"], "required_amr": ["mfa"], "api_audiences": ["kubectl"], "scopes": ["profile"],
    });
    let setup = Setup::start(&more).await;
    let mut browser = Browser::default().trust(&setup.url, &setup.fixture.ca_pem);
    let (_, headers, _) = browser.step("GET", &format!("{}/auth/corp/login", setup.url), "").await;
    assert_eq!(
        parameter(headers["location"].to_str().unwrap(), "acr_values").unwrap(),
        "gold"
    );

    setup.account.lock().claims = json!({ "acr": "gold", "amr": ["pwd", "mfa"] });
    setup.log_in(&json!({})).await;
    setup.bearer().get(USER).await.ok();

    let code = format!("challenge={}", "A".repeat(43));
    let overage = json!({ "acr": "gold", "amr": ["mfa"], "_claim_names": { "groups": "src1" } });
    for (claims, reason) in [
        (json!({ "acr": "gold", "amr": ["pwd"] }), "second factor"),
        (json!({ "amr": ["mfa"] }), "second factor"),
        (overage, "app roles"),
    ] {
        setup.account.lock().claims = claims;
        for query in ["cli=true", "ui=/ui/", "device=BCDFG-HJKLM", &code] {
            assert_login_failed(&setup.try_login(query, &json!({})).await, 403, reason);
        }
        setup.bearer().get(USER).await.fails(401);
    }
}
