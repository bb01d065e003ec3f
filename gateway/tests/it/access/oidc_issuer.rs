//! Tests of Hanse as an OpenID provider, with a real relying party (the library that Hanse itself uses) and with
//! hostile ones.

use super::oidc_fixture::{BoundGateway, Browser, OffsetClock, Page, RealProvider, exchange, settings};
use crate::fixture::{API, Fixture};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hanse_api::kinds::{OIDC_CLIENTS, OIDC_GRANTS, OIDC_KEYS, REVOKED_KEYS, TEAMS};
use hanse_base::clock::Clock as _;
use hanse_state::objects::Page as Objects;
use hanse_testkit::eventually;
use http_body_util::Full;
use openidconnect::core::{CoreAuthenticationFlow, CoreClient, CoreProviderMetadata, CoreUserInfoClaims};
use openidconnect::{
    AccessTokenHash, AsyncHttpClient, AuthorizationCode, ClientId, ClientSecret, CsrfToken, HttpRequest, HttpResponse,
    IssuerUrl, Nonce, OAuth2TokenResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken, Scope,
    TokenResponse,
};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Redirect URI of the client. Nothing listens there, and the browser stops before requesting it.
const REDIRECT: &str = "https://rp.example/cb";
/// Client secret. It is a canary that must not appear in any response or stored object.
const RP_SECRET: &str = "canary-rp-secret-0123456789-abcdef";
/// RFC 7636, appendix B.
const VERIFIER: &str = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
const CHALLENGE: &str = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";

/// HTTP client of the relying party.
struct Http {
    ca: String,
}

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = std::io::Error;
    type Future = BoxFuture<'c, Result<HttpResponse, std::io::Error>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        let host: SocketAddr = request.uri().authority().unwrap().as_str().parse().unwrap();
        let (mut head, body) = request.into_parts();
        head.headers.insert("host", host.to_string().parse().unwrap());
        head.uri = head.uri.path_and_query().unwrap().as_str().parse().unwrap();
        let request = http::Request::from_parts(head, Full::new(body.into()));
        async move {
            let (head, text) = exchange(host, &self.ca, request).await;
            Ok(HttpResponse::from_parts(head, text.into_bytes()))
        }
        .boxed()
    }
}

/// Hanse as a broker between a real provider and its own clients.
struct Issuer {
    fixture: Fixture,
    clock: Arc<OffsetClock>,
    browser: Browser,
    url: String,
    provider: RealProvider,
}

impl Issuer {
    /// Starts Hanse with the clients `grafana` and `other`, which share a secret. Returns `None` if the provider is not
    /// available.
    async fn start() -> Self {
        let front = BoundGateway::bind().await;
        let clock = OffsetClock::new();
        let url = front.url.clone();
        let redirects = [front.callback("corp")];
        let accounts = json!({
            "ann-1": { "preferred_username": "ann", "name": "Ann Lee", "email": "ann@corp.example",
                       "email_verified": true, "groups": ["devs"] },
        });
        let provider = RealProvider::start(&redirects, accounts, true).await;
        let settings = settings("corp", &provider.issuer, &json!({}));
        let issuers = vec![(settings, provider.ca.as_str())];
        let (fixture, _) = front.serve_with_clock(issuers, clock.clone(), 90 * DAY).await;
        let browser = Browser::default()
            .trust(&url, &fixture.ca_pem)
            .trust(&provider.issuer, &provider.ca);
        for name in ["grafana", "other"] {
            let spec = json!({ "clientSecret": RP_SECRET, "redirectURIs": [REDIRECT] });
            let created = fixture
                .admin()
                .post(
                    &format!("{API}/oidcclients"),
                    &json!({ "metadata": { "name": name }, "spec": spec }),
                )
                .await;
            assert_eq!(created.ok()["spec"]["clientId"], name);
            let hidden = created.ok()["spec"]["clientSecretSha256"].is_null() && !created.text.contains(RP_SECRET);
            assert!(hidden, "{}", created.text);
        }
        Self {
            fixture,
            clock,
            browser,
            url,
            provider,
        }
    }

    /// Returns a valid authorization URL, with parameters overridden by `more`. An empty value removes the parameter.
    fn authorize_url(&self, more: &[(&str, &str)]) -> String {
        let good = [
            ("client_id", "grafana"),
            ("redirect_uri", "https%3A%2F%2Frp.example%2Fcb"),
            ("response_type", "code"),
            ("scope", "openid%20groups%20offline_access"),
            ("state", "s1"),
            ("nonce", "n1"),
            ("code_challenge_method", "S256"),
            ("code_challenge", CHALLENGE),
        ];
        let value = |name, good| more.iter().find(|(n, _)| *n == name).map_or(good, |(_, value)| *value);
        let pairs = good.map(|(name, good)| (name, value(name, good)));
        let extra = more.iter().filter(|(n, _)| good.iter().all(|(name, _)| name != n));
        let all: Vec<String> = pairs
            .iter()
            .chain(extra)
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        format!("{}/oidc/authorize?{}", self.url, all.join("&"))
    }

    /// Opens `address` and logs in as Ann.
    async fn log_in(&mut self, address: &str) -> Page {
        let page = self.browser.get(address).await;
        self.browser.at_provider(page, "ann-1").await
    }

    /// Returns an authorization code for `grafana`.
    async fn code(&mut self) -> String {
        let page = self.log_in(&self.authorize_url(&[])).await;
        assert_eq!(page.parameter("state").as_deref(), Some("s1"), "{page:?}");
        page.parameter("code").unwrap()
    }

    /// Posts a form to an endpoint, with `client` as Basic credentials.
    async fn post(&self, endpoint: &str, client: &str, form: &str) -> (u16, Value) {
        let anonymous = self.fixture.client(None);
        let basic = format!("Basic {}", STANDARD.encode(client));
        let headers = [
            ("authorization", basic.as_str()),
            ("content-type", "application/x-www-form-urlencoded"),
        ];
        let request = anonymous.request("POST", &format!("/oidc/{endpoint}"), &headers, form.to_owned());
        let response = anonymous.send(request).await;
        (response.code.as_u16(), response.json())
    }

    async fn token(&self, form: &str) -> (u16, Value) {
        self.post("token", &format!("grafana:{RP_SECRET}"), form).await
    }

    /// Returns the tokens of a new login.
    async fn tokens(&mut self) -> Value {
        let code = self.code().await;
        let (status, tokens) = self.token(&code_form(&code)).await;
        assert_eq!(status, 200, "{tokens}");
        tokens
    }

    async fn refresh(&self, tokens: &Value) -> (u16, Value) {
        let token = text(tokens, "refresh_token");
        self.token(&format!("grant_type=refresh_token&refresh_token={token}"))
            .await
    }

    async fn user_info(&self, tokens: &Value) -> (u16, Value) {
        let bearer = self.fixture.client(Some(text(tokens, "access_token").to_owned()));
        let response = bearer.get("/oidc/userinfo").await;
        (response.code.as_u16(), response.json())
    }

    async fn keys(&self) -> Vec<String> {
        let keys = self.fixture.client(None).get("/oidc/jwks").await.ok();
        let kid = |key: &Value| key["kid"].as_str().unwrap().to_owned();
        keys["keys"].as_array().unwrap().iter().map(kid).collect()
    }
}

fn code_form(code: &str) -> String {
    format!("grant_type=authorization_code&code={code}&redirect_uri={REDIRECT}&code_verifier={VERIFIER}")
}

#[track_caller]
fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_else(|| panic!("no {field}: {value}"))
}

fn jwt_part(token: &str, at: usize) -> Value {
    let bytes = URL_SAFE_NO_PAD.decode(token.split('.').nth(at).unwrap()).unwrap();
    serde_json::from_slice(&bytes).unwrap()
}

#[track_caller]
fn assert_oauth_error((status, body): (u16, Value), code: u16, error: &str) {
    assert_eq!((status, &body["error"]), (code, &json!(error)), "{body}");
}

#[tokio::test]
async fn real_relying_party_logs_in_and_refreshes() {
    let mut issuer = Issuer::start().await;
    let teams = json!({ "groups": ["corp:devs"] });
    issuer.fixture.put(&TEAMS, "", "builders", teams).await;
    let http = Http {
        ca: issuer.fixture.ca_pem.clone(),
    };
    let name = IssuerUrl::new(format!("{}/oidc", issuer.url)).unwrap();
    let metadata = CoreProviderMetadata::discover_async(name.clone(), &http).await.unwrap();
    let id = ClientId::new("grafana".into());
    let secret = ClientSecret::new(RP_SECRET.into());
    let client = CoreClient::from_provider_metadata(metadata, id, Some(secret))
        .set_redirect_uri(RedirectUrl::new(REDIRECT.into()).unwrap());
    let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
    let (address, state, nonce) = client
        .authorize_url(
            CoreAuthenticationFlow::AuthorizationCode,
            CsrfToken::new_random,
            Nonce::new_random,
        )
        .add_scopes(["profile", "email", "groups", "offline_access"].map(|s| Scope::new(s.into())))
        .set_pkce_challenge(challenge)
        .url();
    let page = issuer.log_in(address.as_str()).await;
    assert!(page.url.starts_with(REDIRECT), "{page:?}");
    assert_eq!(page.parameter("state").as_ref(), Some(state.secret()));
    assert_eq!(page.parameter("iss").as_deref(), Some(name.as_str()));
    let code = AuthorizationCode::new(page.parameter("code").unwrap());
    let verifier = PkceCodeVerifier::new(verifier.into_secret());
    let response = client.exchange_code(code).unwrap().set_pkce_verifier(verifier);
    let response = response.request_async(&http).await.unwrap();
    let token = response.id_token().unwrap();
    let check = client.id_token_verifier();
    let claims = token.claims(&check, &nonce).unwrap();
    let alg = token.signing_alg().unwrap();
    let key = token.signing_key(&check).unwrap();
    let hash = AccessTokenHash::from_token(response.access_token(), alg, key).unwrap();
    assert_eq!(claims.access_token_hash(), Some(&hash));
    assert_eq!(claims.preferred_username().unwrap().as_str(), "ann");
    assert_eq!(claims.email().unwrap().as_str(), "ann@corp.example");
    assert_eq!(
        jwt_part(&token.to_string(), 1)["groups"],
        json!(["corp:devs", "loft:team:builders"])
    );
    let info = client.user_info(response.access_token().clone(), Some(claims.subject().clone()));
    let info: CoreUserInfoClaims = info.unwrap().request_async(&http).await.unwrap();
    assert_eq!(info.preferred_username().unwrap().as_str(), "ann");
    let renewed = RefreshToken::new(response.refresh_token().unwrap().secret().clone());
    let renewed = client.exchange_refresh_token(&renewed).unwrap();
    let renewed = renewed.request_async(&http).await.unwrap();
    let again = renewed
        .id_token()
        .unwrap()
        .claims(&check, |_: Option<&Nonce>| Ok(()))
        .unwrap();
    assert_eq!(again.subject(), claims.subject());
    assert_ne!(
        renewed.refresh_token().unwrap().secret(),
        response.refresh_token().unwrap().secret()
    );
    for kind in [&OIDC_CLIENTS, &OIDC_GRANTS, &OIDC_KEYS] {
        for stored in issuer
            .fixture
            .objects
            .list(kind, None, Objects::default())
            .await
            .unwrap()
            .items
        {
            let text = String::from_utf8_lossy(&stored.value).into_owned();
            assert!(!text.contains(RP_SECRET) && !text.contains("PRIVATE"), "{text}");
        }
    }
}

#[tokio::test]
async fn only_valid_requests_redirect_and_only_to_registered_uris() {
    let mut issuer = Issuer::start().await;
    for more in [
        ("client_id", "nobody"),
        ("client_id", "..%2Fgrafana"),
        ("client_id", ""),
        ("redirect_uri", "https%3A%2F%2Fevil.example%2Fcb"),
        ("redirect_uri", "https%3A%2F%2Frp.example%2Fcb%2F"),
        ("redirect_uri", "https%3A%2F%2Frp.example%2Fcb%3Fa"),
        ("redirect_uri", ""),
        ("state", "a&state=b"),
    ] {
        let page = issuer.browser.get(&issuer.authorize_url(&[more])).await;
        assert!(
            page.code == 400 && page.url.starts_with(&issuer.url),
            "{more:?} {page:?}"
        );
    }
    for (more, error) in [
        (("code_challenge", ""), "invalid_request"),
        (("code_challenge_method", ""), "invalid_request"),
        (("code_challenge_method", "plain"), "invalid_request"),
        (("response_type", "token"), "unsupported_response_type"),
        (("scope", "groups"), "invalid_scope"),
        (("prompt", "none"), "login_required"),
        (("request", "x"), "request_not_supported"),
    ] {
        let page = issuer.browser.get(&issuer.authorize_url(&[more])).await;
        let parameters = ["error", "state"].map(|name| page.parameter(name).unwrap_or_default());
        assert!(page.url.starts_with(REDIRECT), "{more:?} {page:?}");
        assert_eq!(parameters, [error, "s1"], "{more:?}");
        assert!(page.parameter("code").is_none());
    }
    // The authorization request passes through the browser sealed, so any modification invalidates it.
    let (_, headers, _) = issuer.browser.step("GET", &issuer.authorize_url(&[]), "").await;
    let location = headers["location"].to_str().unwrap().to_owned();
    let changed = format!(
        "{}A{}",
        &location[..location.len() - 20],
        &location[location.len() - 19..]
    );
    let changed = if changed == location {
        format!("{location}B")
    } else {
        changed
    };
    let page = issuer.browser.get(&changed).await;
    assert!(page.code == 403 && page.text.contains("Login failed"), "{page:?}");
    // If the redirect URI is unregistered during the login, the user is not redirected to it.
    let page = issuer.browser.get(&location).await;
    let spec = json!({ "spec": { "redirectURIs": ["https://rp.example/other"] } });
    let client = format!("{API}/oidcclients/grafana");
    issuer.fixture.admin().merge(&client, &spec).await.ok();
    let page = issuer.browser.at_provider(page, "ann-1").await;
    assert!(page.code == 400 && page.url.starts_with(&issuer.url), "{page:?}");
}

#[tokio::test]
async fn authorization_code_is_single_use_client_bound_and_short_lived() {
    let mut issuer = Issuer::start().await;
    let code = issuer.code().await;
    let good = code_form(&code);
    let grafana = format!("grafana:{RP_SECRET}");
    let cases = [
        (
            "other client",
            format!("other:{RP_SECRET}"),
            good.clone(),
            400,
            "invalid_grant",
        ),
        (
            "no such client",
            format!("nobody:{RP_SECRET}"),
            good.clone(),
            401,
            "invalid_client",
        ),
        (
            "wrong secret",
            format!("grafana:x{RP_SECRET}"),
            good.clone(),
            401,
            "invalid_client",
        ),
        ("no secret", "grafana:".to_owned(), good.clone(), 401, "invalid_client"),
        (
            "no verifier",
            grafana.clone(),
            good.replace(VERIFIER, ""),
            400,
            "invalid_grant",
        ),
        (
            "the challenge",
            grafana.clone(),
            good.replace(VERIFIER, CHALLENGE),
            400,
            "invalid_grant",
        ),
        (
            "other address",
            grafana.clone(),
            good.replace("/cb", "/other"),
            400,
            "invalid_grant",
        ),
        (
            "no address",
            grafana.clone(),
            good.replace(REDIRECT, ""),
            400,
            "invalid_grant",
        ),
        (
            "altered",
            grafana.clone(),
            good.replacen("code=", "code=A", 1),
            400,
            "invalid_grant",
        ),
        (
            "twice in a form",
            grafana.clone(),
            format!("{good}&code=x"),
            400,
            "invalid_request",
        ),
        (
            "other type",
            grafana.clone(),
            good.replace("authorization_code", "password"),
            400,
            "unsupported_grant_type",
        ),
        (
            "as refresh token",
            grafana,
            format!("grant_type=refresh_token&refresh_token={code}"),
            400,
            "invalid_grant",
        ),
    ];
    for (what, client, form, status, error) in cases {
        let response = issuer.post("token", &client, &form).await;
        assert_eq!(
            (response.0, &response.1["error"]),
            (status, &json!(error)),
            "{what}: {}",
            response.1
        );
    }
    // None of these attempts consumed the code.
    let (status, tokens) = issuer.token(&good).await;
    assert_eq!(status, 200, "{tokens}");
    assert_eq!(jwt_part(text(&tokens, "id_token"), 1)["nonce"], "n1");
    assert_eq!(issuer.user_info(&tokens).await.0, 200);
    // The response may have been lost, so the same client can repeat the exchange for the same grant.
    let (status, again) = issuer.token(&good).await;
    assert_eq!(status, 200, "{again}");
    assert_eq!(issuer.user_info(&again).await.0, 200);
    let grants = issuer
        .fixture
        .objects
        .list(&OIDC_GRANTS, None, Objects::default())
        .await;
    assert_eq!(grants.unwrap().items.len(), 1);
    // A later replay is rejected, and revokes the tokens issued for the code.
    issuer.clock.advance(Duration::from_secs(22));
    assert_oauth_error(issuer.token(&good).await, 400, "invalid_grant");
    assert_oauth_error(issuer.user_info(&tokens).await, 401, "invalid_token");
    assert_oauth_error(issuer.refresh(&tokens).await, 400, "invalid_grant");
    assert_oauth_error(issuer.token(&good).await, 400, "invalid_grant");
    // Once a token has been used, the response cannot have been lost, so a replay is rejected at once.
    let used = code_form(&issuer.code().await);
    let (_, tokens) = issuer.token(&used).await;
    let (status, renewed) = issuer.refresh(&tokens).await;
    assert_eq!(status, 200, "{renewed}");
    assert_oauth_error(issuer.token(&used).await, 400, "invalid_grant");
    assert_oauth_error(issuer.refresh(&renewed).await, 400, "invalid_grant");
    let late = code_form(&issuer.code().await);
    issuer.clock.advance(Duration::from_secs(61));
    assert_oauth_error(issuer.token(&late).await, 400, "invalid_grant");
}

#[tokio::test]
async fn refresh_tolerates_a_lost_response_but_detects_theft() {
    let mut issuer = Issuer::start().await;
    let first = issuer.tokens().await;
    let (status, lost) = issuer.refresh(&first).await;
    assert_eq!(status, 200, "{lost}");
    let (status, second) = issuer.refresh(&first).await;
    assert_eq!(status, 200, "{second}");
    // Both tokens belong to one generation, so using one invalidates the other.
    let (status, third) = issuer.refresh(&second).await;
    assert_eq!(status, 200, "{third}");
    assert_oauth_error(issuer.refresh(&first).await, 400, "invalid_grant");
    assert_oauth_error(issuer.refresh(&third).await, 400, "invalid_grant");
    // After the grace period, reuse is treated as theft.
    let first = issuer.tokens().await;
    let (_, second) = issuer.refresh(&first).await;
    issuer.clock.advance(Duration::from_secs(22));
    assert_oauth_error(issuer.refresh(&first).await, 400, "invalid_grant");
    assert_oauth_error(issuer.refresh(&second).await, 400, "invalid_grant");
}

#[tokio::test]
async fn deleting_a_client_revokes_its_tokens_immediately() {
    let mut issuer = Issuer::start().await;
    let tokens = issuer.tokens().await;
    let code = issuer.code().await;
    let clients = format!("{API}/oidcclients");
    let admin = issuer.fixture.admin();
    admin.delete(&format!("{clients}/grafana")).await.ok();
    assert_oauth_error(issuer.user_info(&tokens).await, 401, "invalid_token");
    assert_oauth_error(issuer.refresh(&tokens).await, 401, "invalid_client");
    // A new client with the same name and secret inherits nothing.
    let spec = json!({ "clientSecret": RP_SECRET, "redirectURIs": [REDIRECT] });
    let again = json!({ "metadata": { "name": "grafana" }, "spec": spec });
    admin.post(&clients, &again).await.ok();
    assert_oauth_error(issuer.user_info(&tokens).await, 401, "invalid_token");
    assert_oauth_error(issuer.refresh(&tokens).await, 400, "invalid_grant");
    assert_oauth_error(issuer.token(&code_form(&code)).await, 400, "invalid_grant");
    eventually("the grants to be removed", async || {
        let grants = issuer.fixture.objects.list(&OIDC_GRANTS, None, Objects::default());
        grants.await.unwrap().items.is_empty()
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn claims_reflect_the_providers_current_profile() {
    let mut issuer = Issuer::start().await;
    let authorize_url = issuer.authorize_url(&[("scope", "openid%20profile%20email")]);
    let claims_after_login = async |issuer: &mut Issuer| {
        let code = issuer.log_in(&authorize_url).await.parameter("code").unwrap();
        let (status, tokens) = issuer.token(&code_form(&code)).await;
        assert_eq!(status, 200, "{tokens}");
        let claims = jwt_part(text(&tokens, "id_token"), 1);
        ["name", "email", "email_verified"].map(|claim| claims[claim].clone())
    };
    let verified = |name: &str, email: &str| [json!(name), json!(email), json!(true)];
    assert_eq!(
        claims_after_login(&mut issuer).await,
        verified("Ann Lee", "ann@corp.example")
    );
    let mut ann = json!({ "preferred_username": "ann", "name": "Ann Ray", "email": "ray@corp.example",
                          "email_verified": true });
    issuer.provider.set_accounts(&json!({ "ann-1": ann })).await;
    assert_eq!(
        claims_after_login(&mut issuer).await,
        verified("Ann Ray", "ray@corp.example")
    );
    // An unverified address is not adopted, and the stored address is no longer reported as verified.
    ann["email"] = "root@corp.example".into();
    ann["email_verified"] = false.into();
    issuer.provider.set_accounts(&json!({ "ann-1": ann })).await;
    assert_eq!(
        claims_after_login(&mut issuer).await,
        [json!("Ann Ray"), json!("ray@corp.example"), Value::Null]
    );
}

#[tokio::test]
async fn auth_time_comes_from_the_upstream_provider() {
    let mut issuer = Issuer::start().await;
    let auth_time = async |issuer: &mut Issuer, more: (&str, &str)| {
        let page = issuer.log_in(&issuer.authorize_url(&[more])).await;
        let code = page.parameter("code").unwrap_or_else(|| panic!("{page:?}"));
        let (_, tokens) = issuer.token(&code_form(&code)).await;
        jwt_part(text(&tokens, "id_token"), 1)["auth_time"].as_i64()
    };
    assert_eq!(
        auth_time(&mut issuer, ("display", "page")).await,
        None,
        "auth_time was not requested"
    );
    let now = issuer.clock.wall().as_millis() / 1000;
    let first = auth_time(&mut issuer, ("max_age", "1000")).await.unwrap();
    assert!((now - 30..=now + 1).contains(&first), "{first} {now}");
    let reauthenticated = auth_time(&mut issuer, ("prompt", "login")).await.unwrap();
    assert!(reauthenticated >= first, "{reauthenticated} {first}");
}

#[tokio::test]
async fn grant_ends_on_token_reuse_revocation_or_disabled_user() {
    let mut issuer = Issuer::start().await;
    // Reusing a refresh token revokes the grant for both parties, since either may be the thief.
    let first = issuer.tokens().await;
    let (status, second) = issuer.refresh(&first).await;
    assert_eq!(status, 200, "{second}");
    assert_eq!(issuer.user_info(&second).await.1["groups"], json!(["corp:devs"]));
    issuer.clock.advance(Duration::from_secs(22));
    assert_oauth_error(issuer.refresh(&first).await, 400, "invalid_grant");
    assert_oauth_error(issuer.refresh(&second).await, 400, "invalid_grant");
    assert_oauth_error(issuer.user_info(&second).await, 401, "invalid_token");
    // These tokens are not valid for the management API.
    let tokens = issuer.tokens().await;
    for field in ["access_token", "refresh_token", "id_token"] {
        let bearer = issuer.fixture.client(Some(text(&tokens, field).to_owned()));
        bearer.get(&format!("{API}/projects")).await.fails(401);
    }
    let refresh = text(&tokens, "refresh_token");
    let form = format!("grant_type=refresh_token&refresh_token={refresh}");
    let other = format!("other:{RP_SECRET}");
    assert_oauth_error(issuer.post("token", &other, &form).await, 400, "invalid_grant");
    // Only the client that owns a token can revoke it.
    let revoke = format!("token={refresh}");
    assert_eq!(issuer.post("revoke", &other, &revoke).await.0, 200);
    assert_eq!(issuer.user_info(&tokens).await.0, 200);
    let grafana = format!("grafana:{RP_SECRET}");
    assert_eq!(issuer.post("revoke", &grafana, &revoke).await.0, 200);
    assert_oauth_error(issuer.refresh(&tokens).await, 400, "invalid_grant");
    // An administrator deletes the grant.
    let tokens = issuer.tokens().await;
    let grants = "/kubernetes/management/apis/hanse.dev/v1/oidcgrants";
    let all = issuer.fixture.admin().get(grants).await.ok();
    let name = all["items"][0]["metadata"]["name"].as_str().unwrap();
    assert_eq!(all["items"][0]["spec"]["user"], "ann");
    issuer.fixture.bob().get(grants).await.fails(403);
    issuer.fixture.admin().delete(&format!("{grants}/{name}")).await.ok();
    assert_oauth_error(issuer.refresh(&tokens).await, 400, "invalid_grant");
    // The user is disabled.
    let tokens = issuer.tokens().await;
    let disabled = json!({ "spec": { "disabled": true } });
    let user = format!("{API}/users/ann");
    issuer.fixture.admin().merge(&user, &disabled).await.ok();
    assert_oauth_error(issuer.refresh(&tokens).await, 400, "invalid_grant");
    assert_oauth_error(issuer.user_info(&tokens).await, 401, "invalid_token");
}

#[tokio::test]
async fn signing_keys_rotate_and_are_published_before_use() {
    let mut issuer = Issuer::start().await;
    let kid = |tokens: &Value| text(&jwt_part(text(tokens, "id_token"), 0), "kid").to_owned();
    let before = issuer.keys().await;
    assert_eq!(issuer.keys().await, before);
    let tokens = issuer.tokens().await;
    assert_eq!((before.len(), kid(&tokens)), (2, before[0].clone()));
    issuer.clock.advance(30 * DAY);
    let (status, tokens) = issuer.refresh(&tokens).await;
    assert_eq!((status, kid(&tokens)), (200, before[1].clone()), "{tokens}");
    let after = issuer.keys().await;
    assert_eq!(
        &after[..2],
        &before[..],
        "the previous signing keys are still published"
    );
    assert_eq!(after.len(), 3);
    // An administrator can delete a compromised key, and never sees its private part.
    let keys = "/kubernetes/management/apis/hanse.dev/v1/oidckeys";
    let all = issuer.fixture.admin().get(keys).await;
    assert!(!all.text.contains("sealed"), "{}", all.text);
    let all = all.ok();
    let mut all = all["items"].as_array().unwrap().iter();
    let key = all.find(|key| key["spec"]["kid"] == after[1].as_str()).unwrap();
    let name = key["metadata"]["name"].as_str().unwrap();
    issuer.fixture.admin().delete(&format!("{keys}/{name}")).await.ok();
    let (status, tokens) = issuer.refresh(&tokens).await;
    assert!(status == 200 && !after.contains(&kid(&tokens)), "{tokens}");
    assert!(!issuer.keys().await.contains(&after[1]));
    // Old keys are pruned.
    issuer.clock.advance(30 * DAY);
    issuer.keys().await;
    issuer.clock.advance(30 * DAY);
    issuer.keys().await;
    let stored = issuer.fixture.objects.list(&OIDC_KEYS, None, Objects::default()).await;
    assert!(stored.unwrap().items.len() <= 4);
}

#[tokio::test]
async fn signing_keys_are_replaced_after_a_server_is_removed() {
    let mut issuer = Issuer::start().await;
    let tokens = issuer.tokens().await;
    issuer.clock.advance(30 * DAY);
    let before = issuer.keys().await;
    assert_eq!(before.len(), 3);
    let revoked = json!({ "server": "us-1", "id": 2 });
    issuer.fixture.put(&REVOKED_KEYS, "", "us-1", revoked).await;
    let after = issuer.keys().await;
    assert!(
        after.len() == 2 && after.iter().all(|kid| !before.contains(kid)),
        "{after:?}"
    );
    assert_eq!(issuer.keys().await, after);
    let (status, tokens) = issuer.refresh(&tokens).await;
    assert_eq!(status, 200, "{tokens}");
    assert_eq!(text(&jwt_part(text(&tokens, "id_token"), 0), "kid"), after[0].as_str());
}

#[tokio::test]
async fn code_that_a_removed_server_could_have_sealed_is_rejected() {
    let mut issuer = Issuer::start().await;
    let code = issuer.code().await;
    let revoked = json!({ "server": "us-1", "id": 2 });
    issuer.fixture.put(&REVOKED_KEYS, "", "us-1", revoked).await;
    assert_oauth_error(issuer.token(&code_form(&code)).await, 400, "invalid_grant");
    issuer.tokens().await;
}

/// Covers the few routes that are public when identity providers are configured. All others still require credentials
/// (`access::decisions::every_route_needs_credentials`).
#[tokio::test]
async fn each_oidc_route_enforces_its_own_authentication() {
    let front = BoundGateway::bind().await;
    let url = front.url.clone();
    let settings = settings("corp", "https://127.0.0.1:1", &json!({}));
    let ca = super::oidc_fixture::authority();
    let (fixture, _) = front.serve(vec![(settings, ca.cert_pem())]).await;
    let anonymous = fixture.client(None);
    for (path, codes) in [
        ("/oidc/.well-known/openid-configuration", [200, 405]),
        ("/oidc/jwks", [200, 405]),
        ("/oidc/authorize", [400, 400]),
        ("/oidc/token", [405, 400]),
        ("/oidc/userinfo", [401, 401]),
        ("/oidc/revoke", [405, 400]),
        ("/oidc/introspect", [401, 401]),
        ("/oidc", [401, 401]),
        (
            "/kubernetes/management/apis/management.loft.sh/v1/oidcclients",
            [401, 401],
        ),
    ] {
        for (method, code) in ["GET", "POST"].into_iter().zip(codes) {
            let response = anonymous.send(anonymous.request(method, path, &[], "")).await;
            assert_eq!(response.code.as_u16(), code, "{method} {path}: {}", response.text);
            assert!(!response.headers.contains_key("location"), "{path}");
        }
    }
    let discovery = anonymous.get("/oidc/.well-known/openid-configuration").await.ok();
    assert_eq!(discovery["issuer"], format!("{url}/oidc"));
}
