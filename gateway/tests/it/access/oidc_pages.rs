//! Tests of the login pages and of front-channel logout in a real browser, driven by `oidc-provider/pages.mjs`.

use super::oidc::{start_with_provider, whoami};
use super::oidc_hostile::start_with_hostile_issuer;
use super::oidc_logout::log_in_mallory;
use hanse_testkit::{oidc_provider_dir, repo_path, tool};
use serde_json::json;
use std::time::Duration;

#[tokio::test]
async fn login_pages_are_accessible_and_only_the_provider_can_frame_logout() {
    let browser = tool("chromium-headless-shell");
    let (fixture, provider, _, url) = start_with_provider(&json!({ "display_name": "Corp & Co" }), true).await;
    let begun = fixture.client(None).post("/auth/device/start", &json!({})).await.ok();
    // A second installation, whose provider lets the test choose session IDs.
    let (other, issuer, mut other_browser, front) = start_with_hostile_issuer().await;
    let mallory = other.client(Some(
        log_in_mallory(&mut other_browser, (&issuer, &front), &json!("s1")).await,
    ));
    let iss = issuer.url.replace(':', "%3A").replace('/', "%2F");
    let frame = |sid: &str| format!("{front}/auth/evil/frontchannel-logout?iss={iss}&sid={sid}");
    let config = json!({
        "browser": browser, "hanse": url, "issuer": provider.issuer, "login": "ann-1", "device": begun["userCode"],
        "shots": std::env::var("HANSE_SCREENSHOTS").ok(),
        "frames": [
            { "site": "https://elsewhere.example", "shows": frame("unknown"), "text": false },
            { "site": issuer.url, "shows": format!("{front}/login"), "text": false },
            { "site": issuer.url, "shows": frame("s1"), "text": true },
        ],
    });
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("config.json");
    std::fs::write(&file, config.to_string()).unwrap();
    let script = repo_path("gateway/tests/oidc-provider/pages.mjs");
    let visit = tokio::process::Command::new(tool("node"))
        .arg(script)
        .arg(&file)
        .env("HANSE_OIDC_PROVIDER", oidc_provider_dir())
        .env("HOME", home.path())
        .kill_on_drop(true)
        .output();
    let visit = tokio::time::timeout(Duration::from_secs(240), visit).await;
    let visit = visit.expect("timed out waiting for the browser to exit").unwrap();
    assert!(visit.status.success(), "{}", String::from_utf8_lossy(&visit.stderr));
    let device = json!({ "deviceCode": begun["deviceCode"] });
    let key = fixture.client(None).post("/auth/device/poll", &device).await.ok();
    let ann = fixture.client(key["accessKey"].as_str().map(str::to_owned));
    assert_eq!(whoami(&ann).await["user"]["name"], "ann", "the device was approved");
    mallory
        .post("/kubernetes/management/apis/management.loft.sh/v1/selves", &json!({}))
        .await
        .fails(401);
}
