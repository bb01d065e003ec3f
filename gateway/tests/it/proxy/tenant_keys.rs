//! Tests of the signing keys that the gateway trusts during a rotation and after a compromise. No controller runs.

use super::streams::streaming_response;
use super::tenant_authority::token;
use crate::fixture::{API, CLUSTER, Client, DEMO, Fixture, TENANT, plain};
use hanse_api::kinds::{AGENT_KEYS, REVOKED_KEYS, TENANT_STORES};
use hanse_regions::tenant_pki;
use serde_json::json;

/// Starts a gateway whose tenant cluster is in a rotation. Only the old key was on the cluster `former`. Returns
/// clients with tokens of the old and the new key.
async fn in_rotation() -> (Fixture, [Client; 2]) {
    let mut saved = None;
    let fixture = Fixture::with(|deps| saved = Some(deps.clone())).await;
    let deps = saved.unwrap();
    let now = deps.clock.wall();

    let mut pki = tenant_pki::generate(TENANT, now).unwrap();
    let next = tenant_pki::add(&mut pki, TENANT, now).unwrap();
    let sealed = tenant_pki::seal(&deps.sealer, deps.rng.as_ref(), TENANT, &pki).unwrap();
    let keys = json!({
        "previous": { "serial": 0, "firstHolder": { "cluster": "former", "epoch": 1 } },
        "newest": { "serial": 1, "firstHolder": { "cluster": CLUSTER, "epoch": 2 } },
    });
    let spec = json!({ "tenant": TENANT, "cluster": CLUSTER, "epoch": 2, "sealedPki": sealed, "keys": keys });
    fixture.put(&TENANT_STORES, "p-default", "demo", spec).await;

    let claims = json!({ "sub": "system:serviceaccount:default:ci", "iat": now.as_millis() / 1000 });
    let clients = [pki.service_account, next.service_account];
    let clients = clients.map(|key| fixture.client(Some(token(&key, &key, &claims))));
    (fixture, clients)
}

async fn codes(clients: &[Client; 2]) -> [u16; 2] {
    let path = format!("{DEMO}/api");
    let codes = [clients[0].get(&path).await.code, clients[1].get(&path).await.code];
    codes.map(|code| code.as_u16())
}

#[tokio::test]
async fn revocation_drops_the_keys_that_the_agent_had_and_ends_their_watches() {
    let (fixture, clients) = in_rotation().await;
    let admin = fixture.admin();
    let cluster = json!({ "metadata": { "name": "former" }, "spec": {} });
    admin.post(&format!("{API}/clusters"), &cluster).await.ok();
    let enrolled = json!({ "keySha256": "stolen" });
    fixture.put(&AGENT_KEYS, "", "former", enrolled).await;

    let _feed = streaming_response(&fixture);
    let mut watch = clients[0].watch(&format!("{DEMO}/api/v1/pods?watch=1")).await;
    fixture.agent.respond(|_, _| plain(200, "ok"));

    let revoke = format!("{API}/clusters/former/agentrevocation");
    let plan = admin.post(&format!("{revoke}?dryRun=All"), &json!({})).await.ok();
    assert_eq!(plan["status"]["tenants"], json!(["default/demo"]));
    assert_eq!(codes(&clients).await, [200, 200]);

    admin
        .post(&revoke, &json!({ "spec": { "destroyed": true } }))
        .await
        .ok();
    assert_eq!(codes(&clients).await, [200, 200]);

    admin.post(&revoke, &json!({})).await.ok();
    assert_eq!(codes(&clients).await, [401, 200]);
    assert_eq!(watch.next().await, None);
}

#[tokio::test]
async fn deletion_of_a_former_host_drops_no_key() {
    let (fixture, clients) = in_rotation().await;
    let admin = fixture.admin();
    let cluster = json!({ "metadata": { "name": "former" }, "spec": {} });
    admin.post(&format!("{API}/clusters"), &cluster).await.ok();
    let enrolled = json!({ "keySha256": "retired" });
    fixture.put(&AGENT_KEYS, "", "former", enrolled).await;

    admin.delete(&format!("{API}/clusters/former")).await.ok();
    assert_eq!(codes(&clients).await, [200, 200]);
}

#[tokio::test]
async fn keys_that_a_removed_server_knows_are_dropped_only_by_an_administrators_report() {
    let (fixture, clients) = in_rotation().await;
    let revoked = json!({ "server": "us-1", "id": 2 });
    fixture.put(&REVOKED_KEYS, "", "us-1", revoked).await;

    let path = "/kubernetes/management/apis/hanse.dev/v1/servers/removed/compromise";
    let body = json!({ "spec": {} });
    fixture.bob().post(path, &body).await.fails(403);
    let named = path.replace("removed", "us-1");
    fixture.admin().post(&named, &body).await.fails(404);

    for (query, servers, code) in [
        ("?dryRun=All", json!(["us-1"]), 200),
        ("", json!(["us-1"]), 401),
        ("", json!([]), 401),
    ] {
        let response = fixture.admin().post(&format!("{path}{query}"), &body).await.ok();
        assert_eq!(response["status"]["servers"], servers, "{query}");
        assert_eq!(codes(&clients).await, [code, code], "{query}");
    }
}

#[tokio::test]
async fn only_a_request_that_reports_a_compromise_drops_the_keys() {
    let (fixture, clients) = in_rotation().await;
    let path = format!("{API}/namespaces/p-default/virtualclusterinstances/demo/rotatecredentials");
    let admin = fixture.admin();

    for invalid in [
        json!({ "compromised": true, "gracePeriodSeconds": 1 }),
        json!({ "gracePeriodSeconds": 91 * 86_400 }),
    ] {
        admin.post(&path, &json!({ "spec": invalid })).await.fails(422);
    }
    admin.post(&path, &json!({})).await.ok();
    assert_eq!(codes(&clients).await, [200, 200]);

    admin
        .post(&path, &json!({ "spec": { "compromised": true } }))
        .await
        .ok();
    // A later request must not hide the report.
    admin.post(&path, &json!({})).await.ok();
    assert_eq!(codes(&clients).await, [401, 401]);
}
