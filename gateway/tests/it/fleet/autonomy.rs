//! Tests of a gateway with a regional registry. Its replica of the management group always counts as too old.

use crate::fixture::{API, CLUSTER, DEMO, Fixture, TENANT, soon};
use crate::proxy::streams::streaming_response;
use hanse_api::Timestamp;
use hanse_api::access::holders::CredentialsChange;
use hanse_api::kinds::{AUDIT_EVENTS, REGIONS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::cut_off;
use hanse_auth::authn::service_account::TenantToken;
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::{ObjectKey, Objects, Op, Page};
use hanse_state::{GroupId, LocalStore, LocalStoreDeps};
use hanse_testkit::eventually;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

fn store_spec(cluster: &str, generation: u64) -> Value {
    let delegation = json!({ "group": 2, "generation": generation });
    json!({ "tenant": TENANT, "cluster": cluster, "epoch": 1, "sealedPki": "", "delegation": delegation })
}

/// Returns a gateway and its regional registry. Only that registry knows the host and `status` of the tenant cluster.
async fn start(status: Value) -> (Fixture, Objects) {
    let registries = hanse_state::Registries::default();
    let fixture = Fixture::with(|deps| {
        let store = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: deps.clock.clone(),
            rng: deps.rng.clone(),
            supervisor: deps.supervisor.clone(),
        };
        registries.insert(2, Objects::new(LocalStore::open(GroupId(2), store).unwrap()));
        deps.registries = registries.clone();
        deps.limits.staleness = Duration::ZERO;
    })
    .await;
    let region = registries.get(2).unwrap();
    for (kind, mut object) in [
        (TENANT_STORES, json!({ "spec": store_spec(CLUSTER, 1) })),
        (VIRTUAL_CLUSTER_INSTANCES, json!({ "spec": {}, "status": status })),
    ] {
        object["metadata"] = json!({ "name": "demo", "namespace": "p-default", "uid": "uid-demo" });
        let op = Op::put(ObjectKey::new(&kind, "p-default", "demo"), &object, None);
        region.commit(vec![op.unwrap()]).await.unwrap();
    }
    fixture
        .put(&TENANT_STORES, "p-default", "demo", store_spec("previous", 1))
        .await;
    fixture.admin().get(&format!("{DEMO}/api")).await.fails(503);
    fixture.put(&REGIONS, "", "eu", json!({ "autonomySeconds": 600 })).await;
    fixture.admin().wait_for_code("/readyz/regional", 200).await;
    (fixture, region)
}

#[tokio::test]
async fn credentials_stay_valid_only_for_delegated_tenants() {
    let (fixture, region) = start(json!({ "phase": "Ready" })).await;
    let admin = fixture.admin();
    let pods = format!("{DEMO}/api/v1/namespaces/a/pods");
    let scope = json!({ "virtualClusters": [{ "project": "default", "virtualCluster": "demo" }], "proxyOnly": true });
    let tokens = "/kubernetes/management/apis/hanse.dev/v1/scopedtokens";
    let renewed = admin.post(tokens, &json!({ "spec": { "scope": scope } })).await.ok();
    let kubectl = fixture.client(renewed["status"]["token"].as_str().map(str::to_owned));
    assert_eq!(kubectl.delete(&format!("{pods}/p")).await.code, 200);
    let is_audited = async || {
        let events = region.list(&AUDIT_EVENTS, None, Page::default()).await;
        !events.unwrap().items.is_empty()
    };
    eventually("an event in the regional log", is_audited).await.unwrap();

    assert_eq!(admin.get("/region").await.ok()["tenants"][0]["phase"], "Ready");
    assert_eq!(fixture.bob().get("/region").await.ok()["tenants"], json!([]));
    fixture.bob().get(&pods).await.fails(403);
    fixture.client(Some("wrong".into())).get(&pods).await.fails(503);
    admin.get(&format!("{API}/projects")).await.fails(503);
    admin.get("/kubernetes/cluster/eu/api").await.fails(503);

    let feed = streaming_response(&fixture);
    let request = admin.request("GET", &format!("{pods}?watch=true"), &[], "");
    let mut watch = admin.open(request).await.into_body();
    feed.send(Ok("{}\n")).await.unwrap();
    assert!(soon(watch.frame()).await.unwrap().unwrap().is_data());
    // The registry is written off.
    fixture
        .put(&TENANT_STORES, "p-default", "demo", store_spec(CLUSTER, 2))
        .await;
    assert!(!matches!(soon(watch.frame()).await, Some(Ok(_))));
    admin.get(&pods).await.fails(503);
}

#[tokio::test]
async fn region_records_holders_and_applies_a_cut_off_without_the_management_group() {
    let (fixture, region) = start(json!({ "phase": "Ready" })).await;
    fixture
        .admin()
        .wait_for_code(&format!("{DEMO}/api/v1/secrets"), 200)
        .await;
    let in_region = || region.api::<VirtualClusterInstance>().within("p-default");
    let mut own = in_region().get("demo").await.unwrap();
    assert_eq!(own.status.issued_credentials.holders[0].subject.name(), "admin");

    let tenants = fixture.objects.api::<VirtualClusterInstance>().within("p-default");
    let mut copy = tenants.get("demo").await.unwrap();
    assert!(copy.status.issued_credentials.holders.is_empty());
    copy.status.store.delegation = Some(Default::default());
    cut_off::submit(
        &mut copy,
        None,
        CredentialsChange::cut_off(Timestamp::default(), "test"),
    );
    fixture.objects.commit(vec![copy.update().unwrap()]).await.unwrap();

    // Until the region has answered, even a later token may be one that it has issued in exchange for a revoked one.
    let is_accepted = async |seconds: i64| {
        let token = TenantToken {
            issued: Some(Timestamp::from_millis(seconds * 1000)),
            node: None,
            authority: 0,
        };
        fixture
            .authorizer
            .authorize_tenant_token("default", "demo", &token)
            .await
            .is_ok()
    };
    assert!(!is_accepted(200).await);

    // The answer is not copied up.
    own.status.requests = copy.status.requests.clone();
    own.status.requests.settle();
    own.status.issued_credentials.not_before = Some(Timestamp::from_millis(200_000));
    region.commit(vec![own.update().unwrap()]).await.unwrap();
    assert!(!is_accepted(199).await && is_accepted(200).await);
}

#[tokio::test]
async fn holder_is_recorded_in_the_management_group_after_a_recall() {
    // The recall arrives after the gateway has chosen the regional registry.
    let delegation = json!({ "group": 2, "generation": 1, "recalledAt": "2026-01-01T00:00:00Z" });
    let (fixture, _region) = start(json!({ "phase": "Ready", "store": { "delegation": delegation } })).await;
    let bob = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" });
    let members = json!({ "members": [bob] });
    fixture.put(&hanse_api::kinds::PROJECTS, "", "default", members).await;
    fixture
        .bob()
        .wait_for_code(&format!("{DEMO}/api/v1/secrets"), 200)
        .await;
    let tenants = fixture.objects.api::<VirtualClusterInstance>().within("p-default");
    let holders = tenants
        .get("demo")
        .await
        .unwrap()
        .object
        .status
        .issued_credentials
        .holders;
    assert_eq!(holders[0].subject.name(), "bob");
}

#[tokio::test]
async fn request_wakes_a_tenant_in_its_regional_registry() {
    let asleep = json!({ "phase": "Sleeping", "sleep": { "sleepingSince": "2026-01-01T00:00:00Z" } });
    let (fixture, region) = start(asleep).await;
    let admin = fixture.admin();
    let request = tokio::spawn(async move { admin.get(&format!("{DEMO}/api/v1/pods")).await.code });
    let complete_wake = async || {
        let tenants = region.api::<VirtualClusterInstance>().within("p-default");
        let mut tenant = tenants.get("demo").await.unwrap();
        tenant.status.sleep.transition.take().is_some() && region.commit(vec![tenant.update().unwrap()]).await.is_ok()
    };
    eventually("the wake", complete_wake).await.unwrap();
    assert_eq!(soon(request).await.unwrap(), 200);
}

#[tokio::test]
async fn successor_does_not_reach_the_store_of_a_deleted_tenant() {
    for fixture in [Fixture::start().await, start(json!({})).await.0] {
        let admin = fixture.admin();
        let path = format!("{DEMO}/readyz");
        assert_eq!(admin.get(&path).await.code, 200);
        let tenants = fixture.objects.api::<VirtualClusterInstance>().within("p-default");
        let mut tenant = tenants.get("demo").await.unwrap();
        tenant.metadata.uid = "successor".into();
        fixture.objects.commit(vec![tenant.update().unwrap()]).await.unwrap();
        admin.get(&path).await.fails(503);
    }
}
