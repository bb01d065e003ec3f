//! Tests of throttling after failed authentications. Failures get a 429, are counted in metrics and aggregated in the
//! audit log. Valid credentials are always accepted.

use super::oidc_fixture::{authority, settings};
use crate::fixture::{API, Client, Fixture};
use hanse_base::rng::SystemRng;
use hanse_crypto::seal::Sealer;
use hanse_gateway::{LoginLimits, Oidc, OidcFiles, Rate, access_key};
use hanse_testkit::eventually;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const EVENTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/events";
const SLOW: Rate = Rate {
    per_minute: 20,
    burst: 4,
};
/// A rate that does not refill within a test.
const NO_REFILL: Rate = Rate {
    per_minute: 1,
    burst: 2,
};

async fn audited_failures(client: &Client) -> u64 {
    let list = client.get(EVENTS).await.ok();
    let times = |object: &Value| {
        let times = object["status"]["annotations"]["hanse.dev/count"].as_str();
        times.map_or(1, |times| times.parse::<u64>().unwrap())
    };
    let items = list["items"].as_array().unwrap().iter();
    items
        .filter(|object| object["status"]["responseStatus"]["code"] == 401)
        .map(times)
        .sum()
}

#[tokio::test]
async fn repeated_wrong_keys_are_throttled_but_valid_keys_are_accepted() {
    let fixture = Fixture::with(|deps| {
        deps.limits.logins = LoginLimits {
            by_address: SLOW,
            ..LoginLimits::default()
        };
    })
    .await;
    let admin = fixture.admin();
    let path = format!("{API}/projects");
    let wrong = fixture.client(Some(access_key("admin", "guess-c4n4ry")));
    let mut attempts = 0;
    let mut throttled = None;
    while throttled.is_none() {
        attempts += 1;
        let response = wrong.get(&path).await;
        assert!(attempts < 100, "the client was never throttled");
        throttled = (response.code == 429).then_some(response);
    }
    assert!(attempts > 4, "the first failures get a 401");
    let throttled = throttled.unwrap();
    let wait: u64 = throttled.headers["retry-after"].to_str().unwrap().parse().unwrap();
    assert!((1..=4).contains(&wait), "{wait}");
    throttled.fails(429);
    // The key's owner, other users at the same address, and requests without credentials are unaffected.
    admin.get(&path).await.ok();
    fixture.bob().get("/kubernetes/management/version").await.ok();
    for _ in 0..20 {
        fixture.client(None).get(&path).await.fails(401);
    }
    let metrics = admin.get("/metrics").await.text;
    assert!(
        metrics.contains("hanse_gateway_logins_throttled_total{limit=\"address\"}"),
        "{metrics}"
    );
    // After a while a failure gets a 401 again, and its event counts all earlier ones.
    let again = async || {
        attempts += 1;
        wrong.get(&path).await.code == 401
    };
    eventually("the throttle to end", again).await.unwrap();
    let counted = async || audited_failures(&admin).await >= attempts;
    eventually("the audit event", counted).await.unwrap();
    assert_eq!(
        audited_failures(&admin).await,
        attempts,
        "each failure is audited exactly once"
    );
}

#[tokio::test]
async fn failures_are_counted_per_account() {
    let fixture = Fixture::with(|deps| deps.limits.logins.by_account = NO_REFILL).await;
    let path = format!("{API}/projects");
    let wrong = |id: &str| fixture.client(Some(access_key(id, "wrong")));
    for code in [401, 401, 429, 429] {
        wrong("admin").get(&path).await.fails(code);
    }
    wrong("bob").get(&path).await.fails(401);
    fixture.admin().get(&path).await.ok();
}

#[tokio::test]
async fn login_requests_are_rate_limited_before_any_work() {
    let fixture = Fixture::with(|deps| {
        let rng = SystemRng::shared();
        let sealer = Sealer::from_key(&Sealer::generate(rng.as_ref())).unwrap();
        // Nothing listens on this port.
        let issuer = settings("corp", "https://127.0.0.1:9", &json!({}));
        let files = OidcFiles {
            client_secret: None,
            ca: Some(authority().cert_pem().to_owned()),
        };
        let url = "https://127.0.0.1:8443";
        let oidc = Oidc::new(vec![(issuer, files)], sealer, url, Duration::from_secs(60), &deps.clock).unwrap();
        deps.oidc = Some(Arc::new(oidc));
        deps.limits.logins.requests = NO_REFILL;
    })
    .await;
    let stranger = fixture.client(None);
    for code in [503, 503, 429] {
        let response = stranger.get("/auth/corp/login").await;
        assert_eq!(response.code, code, "{}", response.text);
        assert!(response.headers.contains_key("retry-after"), "{}", response.text);
    }
    assert_eq!(stranger.post("/auth/exchange", &json!({})).await.code, 429);
    assert_eq!(stranger.get("/login").await.code, 200);
    assert_eq!(stranger.get("/auth/info").await.code, 200);
}
