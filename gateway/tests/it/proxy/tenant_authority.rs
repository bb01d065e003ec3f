//! Tests of what the gateway leaves to a tenant cluster: its own tokens, its impersonation rules and its redirects.

use super::audit::event;
use crate::access::grantors::set_members;
use crate::fixture::{API, CLUSTER, DEMO, Fixture, TENANT, plain};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hanse_api::fleet::intent::KeyPair;
use hanse_api::kinds::{NODE_CLAIMS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::{NodeKind, VirtualClusterInstance};
use hanse_crypto::pki::{generate_key_pair, load_key};
use hanse_regions::tenant_pki;
use hanse_state::objects::{ObjectKey, Op};
use hanse_tunnel::{Target, empty_body, full_body};
use http::Response;
use serde_json::{Value, json};

pub(super) const ACCOUNT: &str = "system:serviceaccount:default:ci";

/// Starts a gateway whose tenant cluster has keys, and returns the one that signs tokens.
pub(super) async fn with_keys() -> (Fixture, KeyPair) {
    let mut saved = None;
    let fixture = Fixture::with(|deps| saved = Some(deps.clone())).await;
    let deps = saved.unwrap();
    let pki = tenant_pki::generate(TENANT, deps.clock.wall()).unwrap();
    let sealed = tenant_pki::seal(&deps.sealer, deps.rng.as_ref(), TENANT, &pki).unwrap();
    let keys = json!({ "newest": { "firstHolder": { "cluster": CLUSTER, "epoch": 1 } } });
    let spec = json!({ "tenant": TENANT, "cluster": CLUSTER, "epoch": 1, "sealedPki": sealed, "keys": keys });
    fixture.put(&TENANT_STORES, "p-default", "demo", spec).await;
    (fixture, pki.service_account)
}

/// Returns a token that has the key ID of `named` and the signature of `signer`.
pub(super) fn token(named: &KeyPair, signer: &KeyPair, claims: &Value) -> String {
    let public: String = named.cert.lines().filter(|line| !line.starts_with('-')).collect();
    let id = URL_SAFE_NO_PAD.encode(digest(&SHA256, &STANDARD.decode(public).unwrap()));
    let parts = [&json!({ "alg": "ES256", "kid": id }), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let der = load_key(&signer.key).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der.secret_der()).unwrap();
    let signed = parts.join(".");
    let signature = key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

#[tokio::test]
async fn own_token_is_forwarded_without_an_identity_and_audited() {
    let (fixture, key) = with_keys().await;
    let token = token(&key, &key, &json!({ "sub": ACCOUNT }));
    let client = fixture.client(Some(token.clone()));
    let pods = format!("{DEMO}/api/v1/pods");
    let request = client.request("DELETE", &pods, &[("impersonate-user", "eve")], "");
    assert_eq!(client.send(request).await.code, 200);
    let head = fixture.agent.last().head;
    assert_eq!(head.target, Target::TenantWithToken { id: TENANT.into() });
    assert_eq!(head.headers["authorization"], format!("Bearer {token}"));
    assert_eq!(head.headers["impersonate-user"], "eve");
    let write = event(&fixture, |event| event["verb"] == "deletecollection").await;
    assert_eq!(write["user"]["username"], ACCOUNT);
    assert_eq!(write["impersonatedUser"]["username"], "eve");
    // The API server has the last word.
    fixture.agent.respond(|_, _| plain(401, "Unauthorized"));
    assert_eq!(client.get(&pods).await.code, 401);
    event(&fixture, |event| event["responseStatus"]["code"] == 401).await;
}

#[tokio::test]
async fn other_tokens_get_a_401_that_reveals_no_tenant_and_never_reach_a_cluster() {
    let (fixture, key) = with_keys().await;
    let other = generate_key_pair().unwrap();
    let claims = json!({ "sub": ACCOUNT });
    let valid = fixture.client(Some(token(&key, &key, &claims)));

    let missing = "/kubernetes/project/default/virtualcluster/none";
    let bare = fixture.client(None).get(&format!("{missing}/api")).await.fails(401);
    let explained = valid.get(&format!("{missing}/api")).await.fails(401);
    assert_ne!(explained, bare);

    let expired = json!({ "sub": ACCOUNT, "exp": 1 });
    for (token, expected) in [
        (None, &bare),
        (Some("garbage".to_owned()), &bare),
        (Some(token(&key, &key, &json!({ "sub": "admin" }))), &bare),
        (Some(token(&other, &other, &claims)), &explained),
        (Some(token(&key, &other, &claims)), &explained),
        (Some(token(&key, &key, &expired)), &explained),
    ] {
        for cluster in [DEMO, missing] {
            let response = fixture.client(token.clone()).get(&format!("{cluster}/api")).await;
            assert_eq!(response.fails(401), *expected);
        }
    }

    let logs = format!("{API}/namespaces/p-default/virtualclusterinstances/demo/log");
    for path in ["/kubernetes/cluster/eu/api", &logs] {
        assert_eq!(valid.get(path).await.fails(401), bare);
    }
    assert_eq!(fixture.agent.count(), 0);
}

#[tokio::test]
async fn tokens_of_pods_end_with_the_user_who_added_their_machine() {
    let (fixture, key) = with_keys().await;
    set_members(&fixture, &[("bob", "admin")]).await;
    let bob = fixture.admin().get(&format!("{API}/users/bob")).await.ok();
    let grants = json!([{ "grant": "machine", "by": { "user": "bob", "uid": bob["metadata"]["uid"] } }]);
    let claim = json!({
        "metadata": { "name": "desk", "namespace": "p-default" },
        "spec": { "vClusterRef": "demo" },
        "status": { "grantors": grants },
    });
    let put = Op::put(ObjectKey::new(&NODE_CLAIMS, "p-default", "desk"), &claim, None).unwrap();
    fixture.objects.commit(vec![put]).await.unwrap();
    let client = |claims: Value| fixture.client(Some(token(&key, &key, &claims)));
    let on = |node: &str| client(json!({ "sub": ACCOUNT, "kubernetes.io": { "node": { "name": node } } }));
    let secrets = format!("{DEMO}/api/v1/namespaces/a/secrets");
    assert_eq!(on("desk").get(&secrets).await.code, 200);
    set_members(&fixture, &[]).await;
    on("desk").get(&secrets).await.fails(403);
    fixture
        .put(&NODE_CLAIMS, "p-default", "other", claim["spec"].clone())
        .await;
    assert_eq!(on("other").get(&secrets).await.code, 200);

    on("unclaimed").get(&secrets).await.fails(403);
    let tenants = fixture.objects.api::<VirtualClusterInstance>().within("p-default");
    let mut tenant = tenants.get("demo").await.unwrap();
    tenant.status.nodes = Some(NodeKind::Shared);
    fixture.objects.commit(vec![tenant.update().unwrap()]).await.unwrap();
    assert_eq!(on("unclaimed").get(&secrets).await.code, 200);
}

/// Makes Bob a viewer of a tenant cluster that allows everything, except for impersonating anything named `no`.
async fn with_viewer() -> Fixture {
    let fixture = Fixture::start().await;
    let rules = json!([{ "users": ["bob"], "clusterRole": "view" }]);
    let spec = json!({ "clusterRef": { "cluster": CLUSTER }, "extraAccessRules": rules });
    fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec).await;
    fixture.agent.respond(|_, body| {
        let review: Value = serde_json::from_slice(body).unwrap_or_default();
        let allowed = review["spec"]["resourceAttributes"]["name"] != "no";
        Response::new(full_body(json!({ "status": { "allowed": allowed } }).to_string()))
    });
    fixture
}

#[tokio::test]
async fn tenant_is_asked_about_every_impersonated_attribute() {
    let fixture = with_viewer().await;
    let bob = fixture.bob();
    let pods = format!("{DEMO}/api/v1/pods");
    let headers = [
        ("impersonate-user", ACCOUNT),
        ("impersonate-group", "ops"),
        ("impersonate-uid", "7"),
        ("impersonate-extra-scopes", "read"),
    ];
    assert_eq!(bob.send(bob.request("GET", &pods, &headers, "")).await.code, 200);
    let mut seen = std::mem::take(&mut *fixture.agent.seen.lock());
    let forwarded = seen.pop().unwrap().verified.claims.principal;
    assert_eq!((forwarded.user.as_str(), forwarded.uid.as_str()), (ACCOUNT, "7"));
    assert_eq!(forwarded.groups, ["ops"]);
    let asked = seen.iter().map(|review| {
        assert!(review.verified.claims.principal.is_in("hanse:tenant-role:view"));
        let attributes = serde_json::from_slice::<Value>(&review.body).unwrap()["spec"]["resourceAttributes"].take();
        let fields = ["verb", "group", "resource", "subresource", "namespace", "name"];
        fields.map(|field| attributes[field].as_str().unwrap()).join(",")
    });
    let expected = [
        "impersonate,,serviceaccounts,,default,ci",
        "impersonate,,groups,,,ops",
        "impersonate,authentication.k8s.io,uids,,,7",
        "impersonate,authentication.k8s.io,userextras,scopes,,read",
    ];
    assert_eq!(Vec::from_iter(asked), expected);
    for denied in 0..headers.len() {
        let mut headers = headers;
        headers[denied].1 = "no";
        bob.send(bob.request("GET", &pods, &headers, "")).await.fails(403);
    }
    assert!(fixture.agent.seen.lock().iter().all(|seen| seen.head.method == "POST"));
}

#[tokio::test]
async fn impersonation_that_a_tenant_allows_grants_nothing_of_the_platform() {
    let fixture = with_viewer().await;
    let bob = fixture.bob();
    let pods = format!("{DEMO}/api/v1/pods");
    let as_admin = [("impersonate-user", "admin")];
    assert_eq!(bob.send(bob.request("GET", &pods, &as_admin, "")).await.code, 200);
    assert!(fixture.agent.last().verified.claims.principal.groups.is_empty());
    let before = fixture.agent.count();
    for path in [&format!("{API}/projects"), "/kubernetes/cluster/eu/api"] {
        bob.send(bob.request("GET", path, &as_admin, "")).await.fails(403);
    }
    for client in [&bob, &fixture.admin()] {
        for group in ["system:masters", " system:masters", "hanse:tenant-admins"] {
            let request = client.request("GET", &pods, &[as_admin[0], ("impersonate-group", group)], "");
            client.send_h2(request).await.fails(403);
        }
    }
    assert_eq!(fixture.agent.count(), before);
    fixture.agent.respond(|_, _| plain(500, "broken"));
    bob.send(bob.request("GET", &pods, &as_admin, "")).await.fails(503);
}

#[tokio::test]
async fn redirects_stay_below_the_clusters_path_and_responses_are_sandboxed() {
    let fixture = Fixture::start().await;
    fixture.agent.respond(|head, _| {
        let location = head.path_and_query.query().unwrap_or_default();
        let response = Response::builder().status(301).header("location", location);
        response.body(empty_body()).unwrap()
    });
    let admin = fixture.admin();
    let app = "/api/v1/namespaces/a/services/web:80/proxy";
    for cluster in [DEMO, "/kubernetes/cluster/eu"] {
        let response = admin.get(&format!("{cluster}{app}?{app}/")).await;
        assert_eq!(response.code, 301);
        assert_eq!(response.headers["location"], format!("{cluster}{app}/"));
        assert_eq!(response.headers["content-security-policy"], "sandbox");
        assert_eq!(response.headers["x-content-type-options"], "nosniff");
        admin.get(&format!("{cluster}{app}?/api/v1/secrets")).await.fails(502);
        admin.get(&format!("{cluster}/api?/../other")).await.fails(502);
    }
}
