//! Tests of identity providers that are configured through the API. They take effect on every server, without a file or
//! a restart.

use super::oidc::{assert_login_failed, login_key, whoami};
use super::oidc_fixture::{BoundGateway, Browser, RealProvider, SECRET, authority, leaf};
use crate::fixture::{API, Client, Fixture};
use hanse_api::kinds::{IDENTITIES, IDENTITY_PROVIDERS};
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::TaskKind;
use hanse_crypto::pki::{load_certs, load_key};
use hanse_crypto::seal::Sealer;
use hanse_gateway::{Gateway, GatewayDeps, Oidc, tls_config};
use hanse_state::objects::Page;
use hanse_testkit::eventually;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

const PROVIDERS: &str = "/kubernetes/management/apis/hanse.dev/v1/identityproviders";

/// Starts an installation without identity providers, and a provider that is not registered yet.
async fn start_without_providers() -> (Fixture, GatewayDeps, RealProvider, Browser, String) {
    let front = BoundGateway::bind().await;
    let url = front.url.clone();
    let redirects = [front.callback("corp")];
    let accounts = json!({ "ann-1": { "preferred_username": "ann", "name": "Ann Lee", "groups": ["devs"] } });
    let provider = RealProvider::start(&redirects, accounts, true).await;
    let (fixture, deps) = front.serve(Vec::new()).await;
    let browser = Browser::default()
        .trust(&url, &fixture.ca_pem)
        .trust(&provider.issuer, &provider.ca);
    (fixture, deps, provider, browser, url)
}

fn object(provider: &RealProvider, more: &Value) -> Value {
    let mut spec = json!({
        "displayName": "Corp", "issuerUrl": provider.issuer, "clientId": "hanse", "clientSecret": SECRET,
        "caCertificates": provider.ca,
    });
    for (key, value) in more.as_object().unwrap() {
        spec[key] = value.clone();
    }
    json!({ "metadata": { "name": "corp" }, "spec": spec })
}

/// Waits until the server offers exactly these providers.
async fn wait_for_providers(anonymous: &Client, names: &[&str]) {
    eventually(&format!("the providers {names:?}"), async || {
        let response = anonymous.get("/auth/info").await;
        let all = match response.code.as_u16() {
            200 => response.json()["methods"]["sso"].as_array().unwrap().clone(),
            _ => Vec::new(),
        };
        all.iter().map(|p| p["id"].as_str().unwrap()).eq(names.iter().copied())
    })
    .await
    .unwrap();
}

/// Starts another server of the installation, with its own OIDC configuration.
async fn start_another_server(fixture: &Fixture, mut deps: GatewayDeps) -> Client {
    let pki = authority();
    let cert = leaf(&pki);
    let tls = tls_config(load_certs(&cert.cert).unwrap(), load_key(&cert.key).unwrap()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let clock = SystemClock::shared();
    let sealer = Sealer::from_key(&Sealer::generate(SystemRng::shared().as_ref())).unwrap();
    let oidc = Oidc::new(Vec::new(), sealer, "https://h", Duration::from_secs(60), &clock).unwrap();
    deps.oidc = Some(Arc::new(oidc));
    let gateway = Gateway::new(deps);
    fixture
        .supervisor
        .spawn(TaskKind::Listener, "other gateway", async move {
            Ok(gateway.serve(listener, tls).await?)
        });
    Client::new(address, pki.cert_pem().to_owned(), None)
}

#[tokio::test]
async fn provider_object_applies_to_every_server_and_its_secret_stays_hidden() {
    let (fixture, deps, provider, mut browser, url) = start_without_providers().await;
    let admin = fixture.admin();
    let anonymous = fixture.client(None);
    let other = start_another_server(&fixture, deps).await;
    anonymous.get("/login").await.fails(401);
    let corp = object(&provider, &json!({}));
    fixture.bob().post(PROVIDERS, &corp).await.fails(403);
    let created = admin.post(PROVIDERS, &corp).await;
    assert!(
        created.code == 201 && !created.text.contains(SECRET),
        "{}",
        created.text
    );
    wait_for_providers(&anonymous, &["corp"]).await;
    wait_for_providers(&other, &["corp"]).await;
    let login = format!("{url}/login?cli=true");
    let ann = fixture.client(Some(login_key(&browser.log_in(&login, "Corp", "ann-1").await)));
    assert_eq!(whoami(&ann).await["user"]["name"], "ann");
    // An update that omits the secret keeps it.
    let path = format!("{PROVIDERS}/corp");
    let mut shown = admin.get(&path).await.ok();
    shown["spec"]["displayName"] = "Corporation".into();
    let put = admin.put(&path, &shown).await;
    assert!(put.code == 200 && !put.text.contains(SECRET), "{}", put.text);
    eventually("the new name", async || {
        anonymous.get("/login").await.text.contains("Log in with Corporation<")
    })
    .await
    .unwrap();
    login_key(&browser.log_in(&login, "Corporation", "ann-1").await);
    for stored in fixture
        .objects
        .list(&IDENTITY_PROVIDERS, None, Page::default())
        .await
        .unwrap()
        .items
    {
        assert!(
            !String::from_utf8_lossy(&stored.value).contains(SECRET),
            "the secret must not be stored in plaintext"
        );
    }
    let audit_log = admin.get(&format!("{API}/events")).await;
    assert!(audit_log.text.contains("identityproviders") && !audit_log.text.contains(SECRET));
    // A disabled provider rejects new logins, but existing sessions remain.
    admin.merge(&path, &json!({ "spec": { "disabled": true } })).await.ok();
    wait_for_providers(&anonymous, &[]).await;
    assert_login_failed(
        &browser.get(&format!("{url}/auth/corp/login")).await,
        403,
        "has been disabled",
    );
    assert_eq!(whoami(&ann).await["user"]["name"], "ann");
    admin.delete(&path).await.ok();
    anonymous.wait_for_code("/login", 401).await;
}

#[tokio::test]
async fn invalid_provider_is_rejected_and_names_the_field() {
    let front = BoundGateway::bind().await;
    let from_file = super::oidc_fixture::settings("file", "https://127.0.0.1:1", &json!({}));
    let pki = authority();
    let (fixture, _) = front.serve(vec![(from_file, pki.cert_pem())]).await;
    let admin = fixture.admin();
    let object = |name: &str, issuer: &str| json!({ "metadata": { "name": name }, "spec": { "issuerUrl": issuer, "clientId": "hanse" } });
    admin.post(PROVIDERS, &object("one", "https://127.0.0.1:2")).await.ok();
    for (name, issuer, field) in [
        ("two", "http://127.0.0.1:2", "spec.issuerUrl"),
        ("two", "https://127.0.0.1:2", "spec.issuerUrl"),
        ("two", "https://127.0.0.1:1", "spec.issuerUrl"),
        ("file", "https://127.0.0.1:3", "metadata.name"),
        ("token", "https://127.0.0.1:3", "metadata.name"),
    ] {
        let status = admin.post(PROVIDERS, &object(name, issuer)).await.fails(422);
        assert_eq!(
            status["details"]["causes"][0]["field"], field,
            "{name} {issuer}: {status}"
        );
    }
    wait_for_providers(&fixture.client(None), &["file", "one"]).await;
}

#[tokio::test]
async fn provider_test_diagnoses_misconfiguration_without_logging_in() {
    let (fixture, _, provider, mut browser, _) = start_without_providers().await;
    let admin = fixture.admin();
    let path = format!("{PROVIDERS}/corp");
    admin
        .post(PROVIDERS, &object(&provider, &json!({ "disabled": true })))
        .await
        .ok();
    let test = async || admin.post(&format!("{path}/test"), &json!({})).await.ok()["status"].take();
    let status = test().await;
    assert_eq!(status["succeeded"], true, "{status:#}");
    let checks = status["checks"].as_array().unwrap();
    assert!(checks.iter().all(|check| check["result"] == "Passed"), "{status:#}");
    let login_url = status["loginURL"].as_str().unwrap();
    // The server may learn about the provider with a short delay.
    let page = async || Some(browser.get(login_url).await).filter(|page| page.code == 200);
    let page = eventually("the login page", page).await.unwrap();
    let page = browser.at_provider(page, "ann-1").await;
    for part in [
        "The login works",
        "<b>ann</b>",
        "corp:devs",
        "Ann Lee",
        "no user was logged in",
    ] {
        assert!(page.text.contains(part), "{part}: {page:?}");
    }
    let identities = fixture.objects.list(&IDENTITIES, None, Page::default()).await.unwrap();
    assert!(identities.items.is_empty(), "no identity may be created");
    for (more, check, reason) in [
        (json!({ "clientSecret": "another" }), "client", "secret"),
        (json!({ "clientId": "nobody" }), "client", "secret"),
        (
            json!({ "clientId": "kubectl", "clientSecret": "" }),
            "redirect URI",
            "register",
        ),
        (
            json!({ "caCertificates": authority().cert_pem() }),
            "connection",
            "cannot be reached",
        ),
        (
            json!({ "issuerUrl": format!("{}/", provider.issuer) }),
            "issuer",
            "must match exactly",
        ),
        (
            json!({ "issuerUrl": format!("{}/other", provider.issuer) }),
            "connection",
            "404",
        ),
    ] {
        let mut spec = object(&provider, &more)["spec"].take();
        spec["disabled"] = true.into();
        admin.merge(&path, &json!({ "spec": spec })).await.ok();
        let status = test().await;
        let checks = status["checks"].as_array().unwrap();
        let failed: Vec<&Value> = checks.iter().filter(|check| check["result"] == "Failed").collect();
        assert_eq!(status["succeeded"], false, "{more}: {status:#}");
        let is_reported = failed
            .iter()
            .any(|c| c["check"] == check && c["message"].as_str().unwrap().contains(reason));
        assert!(is_reported, "{more}: {status:#}");
        assert!(!status.to_string().contains(SECRET));
    }
    // Only administrators may run the test.
    fixture.bob().post(&format!("{path}/test"), &json!({})).await.fails(403);
    admin
        .post(&format!("{PROVIDERS}/none/test"), &json!({}))
        .await
        .fails(404);
}
