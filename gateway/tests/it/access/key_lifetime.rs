//! Tests of the installation's maximum lifetime of access keys.

use super::oidc_fixture::OffsetClock;
use crate::fixture::{API, Fixture};
use hanse_api::Timestamp;
use hanse_api::kinds::ACCESS_KEYS;
use hanse_base::clock::Clock as _;
use hanse_crypto::pki::sha256_hex;
use serde_json::json;
use std::time::Duration;

const MAX_LIFETIME: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn maximum_lifetime_ends_existing_and_new_keys_but_not_exempt_ones() {
    let clock = OffsetClock::new();
    let fixture = Fixture::with(|deps| {
        deps.clock = clock.clone();
        deps.limits.key_lifetime = Some(MAX_LIFETIME);
    })
    .await;
    let projects = format!("{API}/projects");
    let own = format!("{API}/ownedaccesskeys");

    // The fixture's keys are old, and have no expiry.
    let rejection = fixture.bob().get(&projects).await.fails(401);
    assert!(rejection["message"].as_str().unwrap().contains("create a new one"));
    let binding = json!({ "ownerUid": "uid-admin", "uncapped": true });
    let spec = json!({ "user": "admin", "secretSha256": sha256_hex(b"admin-secret"), "binding": binding });
    fixture.put(&ACCESS_KEYS, "", "admin", spec).await;
    let admin = fixture.admin();
    let old = "/kubernetes/management/apis/storage.loft.sh/v1/accesskeys/bob";
    assert_eq!(
        admin.get(old).await.ok()["status"]["cappedExpires"],
        "2026-01-01T01:00:00Z"
    );
    let exempt = json!({ "spec": { "binding": { "uncapped": true } } });
    admin.merge(old, &exempt).await.fails(422);

    admin.post(&own, &json!({ "spec": { "ttl": 3601 } })).await.fails(422);
    admin.post(&own, &json!({ "spec": { "ttl": 3600 } })).await.ok();
    let created = admin.post(&own, &json!({ "metadata": { "name": "ci" } })).await.ok();
    let expires: Timestamp = serde_json::from_value(created["spec"]["expires"].clone()).unwrap();
    assert!(expires <= clock.wall().plus(MAX_LIFETIME));

    clock.advance(MAX_LIFETIME / 2);
    let first = fixture.client(created["spec"]["key"].as_str().map(str::to_owned));
    let rotated = first.post(&format!("{own}/ci/rotate"), &json!({})).await.ok();
    let second = fixture.client(rotated["spec"]["key"].as_str().map(str::to_owned));
    second.get(&projects).await.ok();

    clock.advance(MAX_LIFETIME / 2);
    second.get(&projects).await.fails(401);
    admin.get(&projects).await.ok();
}
