//! Tests with a malicious issuer that sends a wrong audience, issuer, signature, time or nonce. None of them may lead
//! to a login.

use super::oidc_fixture::{BoundGateway, Browser, authority, leaf, parameter, settings};
use crate::fixture::{API, Fixture};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hanse_api::kinds::{ACCESS_KEYS, IDENTITIES};
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{load_certs, load_key};
use hanse_gateway::tls_config;
use hanse_state::objects::Page;
use http::Response;
use http_body_util::{BodyExt as _, Full};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// The scopes that the issuer knows. Like Keycloak, it rejects an authorization request with any other.
const SCOPES: [&str; 4] = ["openid", "profile", "email", "offline_access"];

/// Returns the status and the body with which the issuer responds to a path and a form, or `None` for the default.
pub type Script = Box<dyn FnMut(&str, &str) -> Option<(u16, Value)> + Send>;

/// An in-process issuer whose responses the test controls.
pub struct Issuer {
    pub url: String,
    pub ca: String,
    key: EcdsaKeyPair,
    /// Response of the token endpoint.
    pub token: Mutex<Value>,
    /// Response of the UserInfo endpoint. If `None`, discovery does not advertise the endpoint.
    pub user_info: Mutex<Option<Value>>,
    /// Overrides responses.
    pub script: Mutex<Script>,
    /// Overrides the `issuer` field of the discovery document.
    issuer_override: Mutex<Option<String>>,
    request_count: AtomicUsize,
}

impl Issuer {
    pub async fn start() -> Arc<Self> {
        let pki = authority();
        let cert = leaf(&pki);
        let tls = tls_config(load_certs(&cert.cert).unwrap(), load_key(&cert.key).unwrap()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = Arc::new(Self {
            url: format!("https://{}", listener.local_addr().unwrap()),
            ca: pki.cert_pem().to_owned(),
            key: EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap(),
            token: Mutex::default(),
            user_info: Mutex::default(),
            script: Mutex::new(Box::new(|_, _| None)),
            issuer_override: Mutex::default(),
            request_count: AtomicUsize::new(0),
        });
        let acceptor = TlsAcceptor::from(tls);
        let served = Arc::clone(&issuer);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let acceptor = acceptor.clone();
                let issuer = Arc::clone(&served);
                tokio::spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else {
                        return;
                    };
                    let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
                        let issuer = Arc::clone(&issuer);
                        async move {
                            let (head, body) = request.into_parts();
                            let form = body.collect().await?.to_bytes();
                            Ok::<_, hyper::Error>(issuer.respond(&head.uri, &String::from_utf8_lossy(&form)))
                        }
                    });
                    let http = hyper::server::conn::http1::Builder::new();
                    http.serve_connection(TokioIo::new(stream), service).await.ok();
                });
            }
        });
        issuer
    }

    fn respond(&self, uri: &http::Uri, form: &str) -> Response<Full<Bytes>> {
        self.request_count.fetch_add(1, Ordering::SeqCst);
        let url = &self.url;
        let path = uri.path();
        if let Some((status, value)) = (*self.script.lock())(path, form) {
            let response = Response::builder()
                .status(status)
                .header("content-type", "application/json");
            return response.body(Full::new(value.to_string().into())).unwrap();
        }
        if path == "/auth" {
            let get = |name| parameter(&format!("{url}{uri}"), name).unwrap();
            let is_known = get("scope").split('+').all(|scope| SCOPES.contains(&scope));
            let error = if is_known { "login_required" } else { "invalid_scope" };
            let location = format!("{}?error={error}", get("redirect_uri"));
            let response = Response::builder().status(302).header("location", location);
            return response.body(Full::default()).unwrap();
        }
        let mut value = match path {
            "/userinfo" => self.user_info.lock().clone().unwrap_or_default(),
            "/.well-known/openid-configuration" => json!({
                "issuer": self.issuer_override.lock().clone().unwrap_or_else(|| url.clone()),
                "authorization_endpoint": format!("{url}/auth"), "token_endpoint": format!("{url}/token"),
                "jwks_uri": format!("{url}/jwks"), "response_types_supported": ["code"],
                "subject_types_supported": ["public"], "id_token_signing_alg_values_supported": ["ES256", "none"],
                "scopes_supported": SCOPES,
            }),
            "/jwks" => {
                let point = self.key.public_key().as_ref();
                let number = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
                json!({ "keys": [{ "kty": "EC", "crv": "P-256", "use": "sig", "kid": "1", "alg": "ES256",
                                   "x": number(&point[1..33]), "y": number(&point[33..]) }] })
            }
            _ => self.token.lock().clone(),
        };
        if path.starts_with("/.well-known/") && self.user_info.lock().is_some() {
            value["userinfo_endpoint"] = format!("{url}/userinfo").into();
        }
        let response = Response::builder().header("content-type", "application/json");
        response.body(Full::new(value.to_string().into())).unwrap()
    }

    /// Builds a token with this header and these claims. It is signed with ES256, whatever the header declares.
    pub fn sign(&self, header: &Value, claims: &Value) -> String {
        let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let message = format!("{}.{}", part(header), part(claims));
        let signature = self.key.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

/// Returns the response of the token endpoint to a login.
pub fn token_response(id_token: &str) -> Value {
    json!({ "access_token": "x", "token_type": "Bearer", "id_token": id_token, "refresh_token": "x" })
}

pub fn valid_header() -> Value {
    json!({ "alg": "ES256", "kid": "1", "typ": "JWT" })
}

/// Returns valid claims, overridden by `more`. A null removes the claim.
pub fn claims(issuer: &Issuer, nonce: &str, more: &Value) -> Value {
    let now = SystemClock::shared().wall().as_millis() / 1000;
    let mut claims = json!({
        "iss": issuer.url, "sub": "mallory", "aud": "hanse", "exp": now + 600, "iat": now, "nonce": nonce,
        "preferred_username": "mallory",
    });
    for (key, value) in more.as_object().unwrap() {
        if value.is_null() {
            claims.as_object_mut().unwrap().remove(key);
        } else {
            claims[key] = value.clone();
        }
    }
    claims
}

pub async fn start_with_hostile_issuer() -> (Fixture, Arc<Issuer>, Browser, String) {
    let front = BoundGateway::bind().await;
    let issuer = Issuer::start().await;
    let url = front.url.clone();
    let more = json!({ "api_audiences": ["kubectl"] });
    let other = json!({ "client_id": "hanse" });
    let issuers = vec![
        (settings("evil", &issuer.url, &more), issuer.ca.as_str()),
        (settings("honest", "https://127.0.0.1:1", &other), issuer.ca.as_str()),
    ];
    let (fixture, _) = front.serve(issuers).await;
    let browser = Browser::default().trust(&url, &fixture.ca_pem);
    (fixture, issuer, browser, url)
}

/// Starts a login, and returns the state and nonce that were sent to the issuer.
pub async fn begin_login(browser: &mut Browser, url: &str) -> (String, String) {
    let (code, headers, text) = browser
        .step("GET", &format!("{url}/auth/evil/login?cli=true"), "")
        .await;
    assert_eq!(code, 303, "{text}");
    let to = headers["location"].to_str().unwrap();
    assert!(
        to.contains("code_challenge_method=S256") && !to.contains("canary"),
        "{to}"
    );
    let cookie = headers["set-cookie"].to_str().unwrap();
    for part in ["__Host-", "Secure", "HttpOnly", "SameSite=Lax", "Path=/;"] {
        assert!(cookie.contains(part), "{cookie}");
    }
    (parameter(to, "state").unwrap(), parameter(to, "nonce").unwrap())
}

async fn assert_no_login(fixture: &Fixture) {
    let identities = fixture.objects.list(&IDENTITIES, None, Page::default()).await.unwrap();
    let keys = fixture.objects.list(&ACCESS_KEYS, None, Page::default()).await.unwrap();
    assert_eq!((identities.items.len(), keys.items.len()), (0, 2));
}

#[tokio::test]
async fn unknown_scope_is_not_requested_by_default_and_fails_the_provider_test() {
    let (fixture, ..) = BoundGateway::bind().await.serve(Vec::new()).await;
    let admin = fixture.admin();
    let issuer = Issuer::start().await;
    let providers = "/kubernetes/management/apis/hanse.dev/v1/identityproviders";
    let spec = json!({ "issuerUrl": issuer.url, "clientId": "hanse", "caCertificates": issuer.ca });
    let provider = json!({ "metadata": { "name": "corp" }, "spec": spec });
    admin.post(providers, &provider).await.ok();
    for (scopes, result, message) in [
        (json!(null), "Passed", "scopes: profile, email"),
        (json!(["profile", "email", "groups"]), "Failed", "allow groups for"),
    ] {
        let patch = json!({ "spec": { "scopes": scopes } });
        admin.merge(&format!("{providers}/corp"), &patch).await.ok();
        let test = admin.post(&format!("{providers}/corp/test"), &json!({})).await.ok();
        let mut checks = test["status"]["checks"].as_array().unwrap().iter();
        let check = checks.find(|check| check["check"] == "scopes").unwrap();
        assert_eq!(check["result"], result, "{test:#}");
        assert!(check["message"].as_str().unwrap().contains(message), "{test:#}");
    }
}

#[tokio::test]
async fn invalid_id_tokens_are_rejected() {
    let (fixture, issuer, mut browser, url) = start_with_hostile_issuer().await;
    let now = SystemClock::shared().wall().as_millis() / 1000;
    let stranger = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let unsigned = |claims: &Value| {
        let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
        format!("{header}.{}.", URL_SAFE_NO_PAD.encode(claims.to_string()))
    };
    let es = valid_header();
    for (what, header, more) in [
        ("another audience", &es, json!({ "aud": "other" })),
        ("a further audience", &es, json!({ "aud": ["hanse", "other"] })),
        ("no audience", &es, json!({ "aud": null })),
        ("another issuer", &es, json!({ "iss": "https://127.0.0.1:1" })),
        (
            "its name with a slash",
            &es,
            json!({ "iss": format!("{}/", issuer.url) }),
        ),
        ("no issuer", &es, json!({ "iss": null })),
        ("expired", &es, json!({ "exp": now - 1 })),
        ("without end", &es, json!({ "exp": null })),
        ("of tomorrow", &es, json!({ "iat": now + 86_400 })),
        ("not before tomorrow", &es, json!({ "nbf": now + 86_400 })),
        ("another nonce", &es, json!({ "nonce": "other" })),
        ("no nonce", &es, json!({ "nonce": null })),
        ("for another party", &es, json!({ "azp": "other" })),
        ("no subject", &es, json!({ "sub": null })),
        ("an empty subject", &es, json!({ "sub": "" })),
        ("unsigned", &json!({ "alg": "none" }), json!({})),
        ("a shared secret", &json!({ "alg": "HS256", "kid": "1" }), json!({})),
        ("another algorithm", &json!({ "alg": "RS256", "kid": "1" }), json!({})),
        ("an unknown key", &json!({ "alg": "ES256", "kid": "2" }), json!({})),
        (
            "a critical extension",
            &json!({ "alg": "ES256", "kid": "1", "crit": ["x"], "x": 1 }),
            json!({}),
        ),
        (
            "an access token",
            &json!({ "alg": "ES256", "kid": "1", "typ": "at+jwt" }),
            json!({}),
        ),
    ] {
        let (state, nonce) = begin_login(&mut browser, &url).await;
        let token = issuer.sign(header, &claims(&issuer, &nonce, &more));
        *issuer.token.lock() = token_response(&token);
        let page = browser
            .get(&format!("{url}/auth/evil/callback?code=c&state={state}"))
            .await;
        assert_eq!(page.code, 403, "{what}: {page:?}");
        assert!(page.text.contains("Login failed"), "{what}: {page:?}");
    }
    for forge in [0, 1, 2] {
        let (state, nonce) = begin_login(&mut browser, &url).await;
        let all = claims(&issuer, &nonce, &json!({}));
        let token = issuer.sign(&es, &all);
        let (message, _) = token.rsplit_once('.').unwrap();
        let token = match forge {
            0 => unsigned(&all),
            1 => format!("{message}."),
            _ => {
                let signature = stranger.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
                format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
            }
        };
        *issuer.token.lock() = token_response(&token);
        let page = browser
            .get(&format!("{url}/auth/evil/callback?code=c&state={state}"))
            .await;
        assert_eq!(page.code, 403, "{forge}: {page:?}");
    }
    assert_no_login(&fixture).await;
}

#[tokio::test]
async fn login_is_single_use_and_bound_to_browser_and_state() {
    let (fixture, issuer, mut browser, url) = start_with_hostile_issuer().await;
    let (state, nonce) = begin_login(&mut browser, &url).await;
    let token = issuer.sign(&valid_header(), &claims(&issuer, &nonce, &json!({})));
    *issuer.token.lock() = token_response(&token);
    let cookies = browser.cookies(&url);
    let callback = format!("{url}/auth/evil/callback?code=c&state={state}");
    let mut other = Browser::default().trust(&url, &fixture.ca_pem);
    assert_eq!(
        other.get(&callback).await.code,
        403,
        "a callback from another browser must be rejected"
    );
    let honest = callback.replace("/auth/evil/", "/auth/honest/");
    for bad in [
        format!("{url}/auth/evil/callback?code=c&state=other"),
        format!("{url}/auth/evil/callback?code=c"),
        format!("{callback}&iss=https%3A%2F%2F127.0.0.1%3A1"),
        honest,
    ] {
        browser.set_cookies(&url, cookies.clone());
        assert_eq!(browser.get(&bad).await.code, 403, "{bad}");
    }
    assert_no_login(&fixture).await;
    let denied = format!("{url}/auth/evil/callback?error=access_denied&error_description=%3Cb%3Eno&state={state}");
    browser.set_cookies(&url, cookies.clone());
    let page = browser.get(&denied).await;
    assert!(page.code == 403 && page.text.contains("&lt;b&gt;no"), "{page:?}");
    browser.set_cookies(&url, cookies.clone());
    let page = browser.get(&callback).await;
    assert!(
        page.url.starts_with("http://localhost:25843/login?key=hak1."),
        "{page:?}"
    );
    // The issuer would accept the code again, but the gateway has marked the login as used.
    browser.set_cookies(&url, cookies);
    let page = browser.get(&callback).await;
    assert!(page.code == 403 && page.text.contains("was already used"), "{page:?}");
    let keys = fixture.objects.list(&ACCESS_KEYS, None, Page::default()).await.unwrap();
    assert_eq!(keys.items.len(), 3);
}

#[tokio::test]
async fn invalid_bearer_tokens_are_rejected_and_key_refresh_is_rate_limited() {
    let (fixture, issuer, mut browser, url) = start_with_hostile_issuer().await;
    let (state, nonce) = begin_login(&mut browser, &url).await;
    let token = issuer.sign(&valid_header(), &claims(&issuer, &nonce, &json!({})));
    *issuer.token.lock() = token_response(&token);
    browser
        .get(&format!("{url}/auth/evil/callback?code=c&state={state}"))
        .await;
    let now = SystemClock::shared().wall().as_millis() / 1000;
    let projects = format!("{API}/projects");
    let bearer = |header: &Value, more: &Value| {
        let mut all = claims(&issuer, "", &json!({ "aud": "kubectl", "nonce": null }));
        for (key, value) in more.as_object().unwrap() {
            all[key] = value.clone();
        }
        fixture.client(Some(issuer.sign(header, &all)))
    };
    let es = valid_header();
    bearer(&es, &json!({})).get(&projects).await.ok();
    for more in [
        // This audience is for logins, not for the API.
        json!({ "aud": "hanse" }),
        json!({ "aud": ["kubectl", "hanse"] }),
        json!({ "exp": now - 1 }),
        json!({ "nbf": now + 86_400 }),
        json!({ "iss": "https://127.0.0.1:1" }),
        json!({ "sub": "somebody-else" }),
    ] {
        bearer(&es, &more).get(&projects).await.fails(401);
    }
    let clock = SystemClock::shared();
    let requests_before = issuer.request_count.load(Ordering::SeqCst);
    let began = clock.mono();
    for i in 0..50 {
        let made_up = json!({ "alg": "ES256", "kid": format!("k{i}") });
        let code = bearer(&made_up, &json!({})).get(&projects).await.code.as_u16();
        assert!(matches!(code, 401 | 429), "{code}: repeated failures may be throttled");
    }
    // Each key refresh takes two requests, and refreshes are at least five seconds apart.
    let refreshes = (clock.mono() - began).as_secs() / 5 + 2;
    let more = issuer.request_count.load(Ordering::SeqCst) - requests_before;
    assert!(
        more as u64 <= 2 * refreshes && more < 100,
        "50 unknown key IDs caused {more} requests"
    );
    for header in [json!({ "alg": "none" }), json!({ "alg": "HS256", "kid": "1" })] {
        let code = bearer(&header, &json!({})).get(&projects).await.code.as_u16();
        assert!(matches!(code, 401 | 429), "{code}");
    }
}

#[tokio::test]
async fn discovery_with_a_different_issuer_is_rejected() {
    let (fixture, issuer, mut browser, url) = start_with_hostile_issuer().await;
    *issuer.issuer_override.lock() = Some("https://id.example.com".into());
    let page = browser.get(&format!("{url}/auth/evil/login")).await;
    assert!(page.code == 503 && page.text.contains("is unreachable"), "{page:?}");
    assert_no_login(&fixture).await;
}

#[tokio::test]
async fn client_gets_an_error_if_the_provider_does_not_honour_its_request() {
    let (fixture, issuer, mut browser, url) = start_with_hostile_issuer().await;
    let spec = json!({ "public": true, "redirectURIs": ["https://rp.example/cb"] });
    let client = json!({ "metadata": { "name": "rp" }, "spec": spec });
    fixture.admin().post(&format!("{API}/oidcclients"), &client).await.ok();
    let now = SystemClock::shared().wall().as_millis() / 1000;
    let hour_ago = json!(now - 3600);
    for (query, auth_time, callback_query, error) in [
        ("prompt=login", &hour_ago, "code=c", "login_required"),
        ("prompt=login", &Value::Null, "code=c", "login_required"),
        ("max_age=60", &hour_ago, "code=c", "login_required"),
        ("prompt=login", &json!(now), "code=c", ""),
        ("max_age=7200", &hour_ago, "code=c", ""),
        ("display=page", &Value::Null, "error=access_denied", "access_denied"),
        ("display=page", &Value::Null, "error=server_on_fire", "access_denied"),
    ] {
        let authorize_url = format!(
            "{url}/oidc/authorize?client_id=rp&redirect_uri=https%3A%2F%2Frp.example%2Fcb&response_type=code&scope=openid\
             &state=s1&code_challenge_method=S256&code_challenge={}&{query}",
            "A".repeat(43)
        );
        let choice = browser.get(&authorize_url).await;
        assert!(choice.text.contains("Log in to continue to <b>rp</b>"), "{choice:?}");
        let login_url = format!("{url}/auth/evil/login{}", choice.between("/auth/evil/login", "\""));
        let (_, headers, _) = browser.step("GET", &login_url, "").await;
        let to = headers["location"].to_str().unwrap();
        assert_eq!(to.contains("max_age="), query != "display=page", "{to}");
        let state = parameter(to, "state").unwrap();
        let nonce = parameter(to, "nonce").unwrap();
        let all = claims(&issuer, &nonce, &json!({ "auth_time": auth_time }));
        let token = issuer.sign(&valid_header(), &all);
        *issuer.token.lock() = token_response(&token);
        let page = browser
            .get(&format!("{url}/auth/evil/callback?{callback_query}&state={state}"))
            .await;
        assert!(page.url.starts_with("https://rp.example/cb?"), "{query}: {page:?}");
        assert_eq!(
            page.parameter("error").unwrap_or_default(),
            error,
            "{query} {auth_time}"
        );
        assert_eq!(
            page.parameter("code").is_some(),
            error.is_empty(),
            "{query} {auth_time}"
        );
        assert_eq!(page.parameter("state").as_deref(), Some("s1"));
    }
}
