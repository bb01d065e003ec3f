//! Tests of short-lived scoped tokens that are derived from access keys.

use crate::fixture::{API, DEMO, Fixture};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hanse_api::kinds::ACCESS_KEYS;
use hanse_base::rng::SeededRng;
use hanse_crypto::pki::sha256_hex;
use hanse_crypto::seal::Sealer;
use hanse_gateway::access_key;
use hanse_testkit::eventually;
use serde_json::{Value, json};

const TOKENS: &str = "/kubernetes/management/apis/hanse.dev/v1/scopedtokens";

fn for_demo() -> Value {
    json!({ "spec": { "scope": { "virtualClusters": [{ "project": "default", "virtualCluster": "demo" }] } } })
}

#[tokio::test]
async fn token_is_limited_to_its_scope_and_ends_with_its_key() {
    let fixture = Fixture::start().await;
    fixture.key("laptop", "admin").await;
    let laptop = fixture.client(Some(access_key("laptop", "laptop-secret")));
    let created = laptop.post(TOKENS, &for_demo()).await.ok();
    let token = created["status"]["token"].as_str().unwrap().to_owned();
    assert!(
        created["status"]["expirationTimestamp"].is_string() && !token.contains("laptop"),
        "{created}"
    );
    let bearer = fixture.client(Some(token.clone()));
    let pods = format!("{DEMO}/api/v1/pods");
    assert_eq!(bearer.get(&pods).await.code, 200);
    let seen = fixture.agent.last().verified.claims.principal;
    assert_eq!(seen.user, "admin");
    // The token grants nothing else, and cannot create more credentials.
    for path in [
        "/kubernetes/project/default/virtualcluster/other/api/v1/pods",
        "/kubernetes/cluster/eu/api/v1/pods",
    ] {
        bearer.get(path).await.fails(403);
    }
    bearer.get(&format!("{API}/users")).await.fails(403);
    bearer.post(TOKENS, &for_demo()).await.fails(403);
    let key = json!({ "spec": {} });
    bearer.post(&format!("{API}/ownedaccesskeys"), &key).await.fails(403);
    let kubeconfig = format!("{API}/namespaces/p-default/virtualclusterinstances/demo/kubeconfig");
    bearer.post(&kubeconfig, &json!({})).await.fails(403);
    let mut forged = token.into_bytes();
    let middle = forged.len() / 2;
    forged[middle] = if forged[middle] == b'A' { b'B' } else { b'A' };
    let forged = fixture.client(Some(String::from_utf8(forged).unwrap()));
    forged.get(&pods).await.fails(401);
    // Issuing a token is audited.
    eventually("the audit log to have the event", async || {
        let events = fixture.admin().get(&format!("{API}/events")).await.ok();
        let all = events["items"].as_array().unwrap();
        all.iter()
            .any(|event| event["status"]["objectRef"]["resource"] == "scopedtokens")
    })
    .await
    .unwrap();

    fixture.remove(&ACCESS_KEYS, "", "laptop").await;
    bearer.get(&pods).await.fails(401);
}

#[tokio::test]
async fn token_requires_a_scope_and_cannot_exceed_its_owner() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    admin.post(TOKENS, &json!({ "spec": {} })).await.fails(422);
    let as_bob = admin.request("POST", TOKENS, &[("impersonate-user", "bob")], for_demo().to_string());
    admin.send(as_bob).await.fails(403);
    // A token grants nothing that its owner does not have.
    fixture.bob().post(TOKENS, &for_demo()).await.fails(422);
    let all = json!({ "spec": { "scope": { "projects": [{ "project": "*" }] } } });
    let created = fixture.bob().post(TOKENS, &all).await.ok();
    let token = created["status"]["token"].as_str().unwrap().to_owned();
    let bearer = fixture.client(Some(token));
    bearer.get(&format!("{DEMO}/api/v1/pods")).await.fails(403);
}

#[tokio::test]
async fn token_cannot_be_forged_from_the_seal_key_and_the_store() {
    let sealer = Sealer::from_key(&[7; 32]).unwrap();
    let fixture = Fixture::with(|deps| deps.sealer = sealer.clone()).await;
    let hash = sha256_hex(b"admin-secret");
    for (key, code) in [
        (json!("admin"), 401),
        (json!({ "id": "admin", "secret": hash }), 401),
        (json!({ "id": "admin", "secret": "admin-secret" }), 200),
    ] {
        let payload = json!({
            "key": key, "secret_sha256": hash, "expires": "2999-01-01T00:00:00Z",
            "scope": { "projects": [{ "project": "*" }] },
        });
        let plain = payload.to_string();
        let sealed = sealer.seal(&SeededRng::new(1), plain.as_bytes(), b"hanse scoped token");
        let bearer = fixture.client(Some(format!("hst1.{}", URL_SAFE_NO_PAD.encode(sealed.unwrap()))));
        assert_eq!(bearer.get(&format!("{DEMO}/api/v1/pods")).await.code, code, "{key}");
    }
}

#[tokio::test]
async fn path_without_a_cluster_goes_to_the_only_cluster_of_the_token() {
    let fixture = Fixture::start().await;
    let path = "/api/v1/pods?limit=1";
    for (name, proxy_only, code) in [("demo", true, 200), ("demo", false, 404), ("*", true, 404)] {
        let tenant = json!({ "project": "default", "virtualCluster": name });
        let request = json!({ "spec": { "scope": { "virtualClusters": [tenant], "proxyOnly": proxy_only } } });
        let created = fixture.admin().post(TOKENS, &request).await.ok();
        let bearer = fixture.client(created["status"]["token"].as_str().map(str::to_owned));
        assert_eq!(bearer.get(path).await.code, code, "{request}");
    }
    assert_eq!(fixture.agent.last().head.path_and_query, path);
    fixture.admin().get(path).await.fails(404);
    fixture.client(None).get(path).await.fails(401);
}
