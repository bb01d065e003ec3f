//! Tests of placement policies, moves and drains, and of the proxy during a change of host. The tests play the part of
//! the controllers.

use crate::fixture::{API, Client, DEMO, Fixture, TENANT, TestResponse, soon};
use crate::proxy::streams::streaming_response;
use hanse_api::fleet::repair_choice::RepairOffer;
use hanse_api::fleet::{Server, StoreGroup};
use hanse_api::kinds::{
    CLUSTERS, KindName, PROJECTS, REGION_LEASES, REGIONS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_gateway::{ClusterStatus, GatewayDeps, MembershipError};
use hanse_state::objects::{ObjectKey, Objects, Op};
use hanse_state::{Access, StoreError, pb};
use hanse_telemetry::metrics;
use hanse_testkit::eventually;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const POLICIES: &str = "/kubernetes/management/apis/hanse.dev/v1/placementpolicies";
const REGION_LIST: &str = "/kubernetes/management/apis/hanse.dev/v1/regions";
pub(super) const TENANTS: &str =
    "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances";

/// One online voter in each of `eu`, `us` and `ap`. The one in `eu` leads the tenant group.
struct ThreeServers;

#[async_trait::async_trait]
impl ClusterStatus for ThreeServers {
    async fn servers(&self) -> Vec<Server> {
        let server = |region: &str| {
            let role = if region == "eu" { "Leader" } else { "Follower" };
            let progress =
                json!({ "group": 1, "role": role, "term": 1, "leader": "eu-1", "appliedIndex": 1, "revision": 1 });
            let server = json!({
                "metadata": { "name": format!("{region}-1") }, "spec": { "region": region },
                "status": { "online": true, "role": "Voter", "groups": [progress] },
            });
            serde_json::from_value(server).unwrap()
        };
        ["eu", "us", "ap"].map(server).to_vec()
    }

    fn is_awaiting_agents(&self) -> bool {
        false
    }

    /// Only ap-1 has a replica of any group, and its voter is lost.
    async fn repair_offers(&self, _group: &StoreGroup) -> Result<Vec<RepairOffer>, String> {
        let offers = json!([
            { "server": "eu-1", "id": 1, "region": "eu" },
            { "server": "us-1", "id": 2, "region": "us" },
            { "server": "ap-1", "id": 3, "region": "ap", "replica": { "voterSets": [[9]] } },
        ]);
        Ok(serde_json::from_value(offers).unwrap())
    }

    async fn remove(&self, _objects: &Objects, _name: &str, _id: u64) -> Result<(), MembershipError> {
        Err(MembershipError::Store(StoreError::NoLeader))
    }

    async fn update_peer_address(&self, _id: u64, _address: &str) -> Result<(), MembershipError> {
        Err(MembershipError::Store(StoreError::NoLeader))
    }
}

/// Returns the operation that applies `change` to a stored object.
async fn edit_op(fixture: &Fixture, key: ObjectKey, change: impl FnOnce(&mut Value)) -> Op {
    let stored = fixture.objects.get(&key).await.unwrap().unwrap();
    let mut object: Value = serde_json::from_slice(&stored.value).unwrap();
    change(&mut object);
    let value = object.to_string().into();
    let expected = stored.revision;
    Op::Update { key, value, expected }
}

/// Changes a cluster-scoped object, or one in the default project. It retries, because the gateway records activity.
pub(super) async fn edit(fixture: &Fixture, kind: &KindName, name: &str, change: impl Fn(&mut Value)) {
    let key = ObjectKey::new(kind, if kind.namespaced { "p-default" } else { "" }, name);
    eventually("the object to be changed", async || {
        let op = edit_op(fixture, key.clone(), &change).await;
        fixture.objects.commit(vec![op]).await.is_ok()
    })
    .await
    .unwrap();
}

/// Gives `demo` a new host, on which it is not ready yet.
pub(super) async fn change_host(fixture: &Fixture, to: &str) {
    let key = |kind: &KindName| ObjectKey::new(kind, "p-default", "demo");
    let placement = json!({ "cluster": to, "history": [{ "reason": "Move", "to": to }] });
    eventually("the host to be changed", async || {
        let store = edit_op(fixture, key(&TENANT_STORES), |store| {
            store["spec"]["cluster"] = to.into()
        })
        .await;
        let set_placement = |tenant: &mut Value| tenant["status"]["placement"] = placement.clone();
        let tenant = edit_op(fixture, key(&VIRTUAL_CLUSTER_INSTANCES), set_placement).await;
        fixture.objects.commit(vec![store, tenant]).await.is_ok()
    })
    .await
    .unwrap();
}

/// Starts a gateway with the regions `eu`, `us` and `ap`, each with an online cluster, and `mars` without one. Bob is
/// an administrator of the default project, which allows `eu` and `us`.
pub(super) async fn start(adapt: impl FnOnce(&mut GatewayDeps)) -> Fixture {
    let fixture = Fixture::with(|deps| {
        deps.cluster_status = Arc::new(ThreeServers);
        adapt(deps);
    })
    .await;
    fixture.put(&REGIONS, "", "mars", json!({})).await;
    for name in ["eu", "us", "ap"] {
        fixture.put(&REGIONS, "", name, json!({})).await;
        fixture.put(&CLUSTERS, "", name, json!({ "networkPeer": true })).await;
        edit(&fixture, &CLUSTERS, name, |cluster| {
            cluster["spec"]["region"] = json!(name);
            cluster["status"] = json!({ "online": true, "kubernetesVersions": ["1.36.3"] });
        })
        .await;
    }
    let bob = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" });
    let spec = json!({ "members": [bob], "allowedClusters": [{ "name": "eu" }, { "name": "us" }] });
    fixture.put(&PROJECTS, "", "default", spec).await;
    fixture
}

#[track_caller]
pub(super) fn assert_rejected(response: &TestResponse, code: u16, text: &str) {
    let status = response.fails(code);
    assert!(status["message"].as_str().unwrap().contains(text), "{status}");
}

async fn create_policy(client: &Client, name: &str, regions: &[&str]) -> TestResponse {
    let policy = json!({ "metadata": { "name": name }, "spec": { "allowedRegions": regions } });
    client.post(POLICIES, &policy).await
}

async fn select(client: &Client, path: &str, policy: &str) -> TestResponse {
    let patch = json!({ "spec": { "placementPolicy": policy } });
    client.merge(path, &patch).await
}

async fn move_to(client: &Client, cluster: &str) -> TestResponse {
    let path = format!("{TENANTS}/demo/move");
    client.post(&path, &json!({ "cluster": cluster })).await
}

async fn drain(client: &Client, region: &str, drain: bool) -> TestResponse {
    let path = format!("{REGION_LIST}/{region}");
    client.merge(&path, &json!({ "spec": { "drain": drain } })).await
}

#[tokio::test]
async fn administrators_write_satisfiable_policies_and_all_users_read_them() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    create_policy(&bob, "europe", &["eu"]).await.fails(403);
    assert_rejected(&create_policy(&admin, "a", &["moon"]).await, 422, "no such region");
    assert_rejected(&create_policy(&admin, "a", &["mars"]).await, 422, "connect one");
    create_policy(&admin, "europe", &["eu"]).await.ok();
    let path = format!("{POLICIES}/europe");
    let demo = format!("{TENANTS}/demo");
    bob.get(&path).await.ok();
    let mut watch = bob.watch(&format!("{POLICIES}?watch=1")).await;
    assert_eq!(watch.brief().await, "ADDED europe");
    fixture.client(None).get(&path).await.fails(401);
    select(&bob, &demo, "europe").await.ok();
    assert_rejected(&admin.delete(&path).await, 409, "p-default/demo");
    select(&bob, &demo, "").await.ok();
    admin.delete(&path).await.ok();
}

#[tokio::test]
async fn members_cannot_escape_the_policy_of_their_project() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    for region in ["eu", "us", "ap"] {
        create_policy(&admin, region, &[region]).await.ok();
    }
    let project = format!("{API}/projects/default");
    let demo = format!("{TENANTS}/demo");
    assert_rejected(&select(&admin, &project, "none").await, 422, "does not exist");
    assert_rejected(&select(&admin, &project, "ap").await, 422, "spec.allowedClusters");
    select(&admin, &project, "eu").await.ok();
    for policy in ["us", ""] {
        select(&bob, &project, policy).await.fails(403);
    }
    assert_rejected(&select(&bob, &demo, "none").await, 422, "does not exist");
    assert_rejected(&select(&bob, &demo, "us").await, 422, "allows no region");
    assert_rejected(&move_to(&bob, "us").await, 422, "placement policy");
    let tenant = json!({ "metadata": { "name": "new" }, "spec": { "clusterRef": { "cluster": "us" } } });
    assert_rejected(&bob.post(TENANTS, &tenant).await, 422, "only these regions: eu");
}

#[tokio::test]
async fn only_administrators_set_a_residency_and_nothing_escapes_it() {
    use hanse_api::kinds::{SERVERS, STORE_GROUPS};
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let project = format!("{API}/projects/default");
    let bind = |regions: &[&str]| json!({ "spec": { "residency": { "regions": regions } } });
    assert_rejected(&admin.merge(&project, &bind(&["moon"])).await, 422, "no such region");
    assert_rejected(&admin.merge(&project, &bind(&["eu"])).await, 422, "store-group create");
    for (name, region) in [("eu-1", "eu"), ("us-1", "us")] {
        fixture.put(&SERVERS, "", name, json!({ "region": region })).await;
    }
    let spec = json!({ "region": "eu", "voters": ["eu-1"] });
    fixture.put(&STORE_GROUPS, "", "local", spec).await;
    let status = json!({ "id": 2, "established": true });
    edit(&fixture, &STORE_GROUPS, "local", |g| g["status"] = status.clone()).await;
    edit(&fixture, &TENANT_STORES, "demo", |s| s["spec"]["group"] = 2.into()).await;
    let all = json!([{ "verbs": ["*"], "subresources": ["*"], "users": ["bob"] }]);
    edit(&fixture, &PROJECTS, "default", |p| p["spec"]["access"] = all.clone()).await;
    let mut unaware = admin.merge(&project, &bind(&["eu"])).await.ok();
    let bound = unaware["spec"].as_object_mut().unwrap().remove("residency").unwrap();
    assert_eq!(admin.put(&project, &unaware).await.ok()["spec"]["residency"], bound);
    assert_rejected(&bob.merge(&project, &bind(&[])).await, 403, "spec.residency");
    assert_rejected(&move_to(&bob, "us").await, 422, "residency");
    let values = "snapshots: {auto: {storage: {type: s3, s3: {url: 's3://b', credential: {secretName: s}}}}}";
    for (spec, code, text) in [
        (json!({ "clusterRef": { "cluster": "us" } }), 422, "residency"),
        (
            json!({ "template": { "helmRelease": { "values": values } } }),
            403,
            "own bucket",
        ),
    ] {
        let tenant = json!({ "metadata": { "name": "new" }, "spec": spec });
        assert_rejected(&bob.post(TENANTS, &tenant).await, code, text);
    }
    let group = "/kubernetes/management/apis/hanse.dev/v1/storegroups/local";
    let learner = json!({ "spec": { "learner": "us-1" } });
    assert_rejected(&admin.merge(group, &learner).await, 422, "project default");
    admin.merge(&project, &bind(&[])).await.ok();
    admin.merge(group, &learner).await.ok();
}

#[tokio::test]
async fn only_administrators_write_off_a_region_and_only_without_contact() {
    use hanse_api::kinds::{REGIONAL_REGISTRIES, REGISTRY_HEARTBEATS};
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let path = format!("{REGION_LIST}/eu/writeoff");
    let body = json!({});
    assert_rejected(&admin.post(&path, &body).await, 409, "no regional store group");
    let record = json!({ "group": 2, "region": "eu", "generation": 1, "holder": 9 });
    fixture.put(&REGIONAL_REGISTRIES, "", "2", record).await;
    let heartbeat = json!({ "syncedAt": "2100-01-01T00:00:00Z" });
    fixture.put(&REGISTRY_HEARTBEATS, "", "2", heartbeat).await;
    assert_rejected(&admin.post(&path, &body).await, 409, "in contact");
    fixture.put(&REGISTRY_HEARTBEATS, "", "2", json!({})).await;
    for (name, target) in [("arriving", 2), ("other", 4)] {
        let store = json!({ "group": target, "epoch": 1, "migration": { "number": 7, "source": 3, "target": target } });
        fixture
            .put(&hanse_api::kinds::TENANT_STORES, "p-moves", name, store)
            .await;
    }
    fixture.bob().post(&path, &body).await.fails(403);
    fixture
        .put(&hanse_api::kinds::STORE_GROUPS, "", "other", json!({ "region": "eu" }))
        .await;
    let other_group = json!({ "spec": { "storeGroup": "other" } });
    assert_rejected(&admin.post(&path, &other_group).await, 409, "nothing to write off");
    admin.post(&path, &body).await.ok();

    let stores = fixture.objects.api::<hanse_api::fleet::TenantStore>().within("p-moves");
    let arriving = stores.get("arriving").await.unwrap().object.spec;
    assert_eq!(Vec::from_iter(arriving.serving_group_ids()), [3]);
    assert!(arriving.epochs.current() > 1);
    let other = stores.get("other").await.unwrap().object.spec;
    assert_eq!(Vec::from_iter(other.serving_group_ids()), [4, 3]);

    let records = fixture.objects.api::<hanse_api::fleet::RegionalRegistry>();
    assert!(records.get("2").await.unwrap().spec.generation > 1);
}

#[tokio::test]
async fn members_cannot_delay_a_take_back_with_updates() {
    let fixture = start(|_| {}).await;
    let demo = format!("{TENANTS}/demo");
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |tenant| {
        tenant["status"]["store"]["delegation"] = json!({ "recalledAt": "2026-01-01T00:00:00Z" });
    })
    .await;
    let patch = json!({ "spec": { "description": "new" } });
    fixture.bob().merge(&demo, &patch).await.fails(429);
    fixture.admin().merge(&demo, &patch).await.ok();
}

#[tokio::test]
async fn move_is_the_only_way_to_request_another_host() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let demo = format!("{TENANTS}/demo");
    let requested = async || admin.get(&demo).await.ok()["status"]["placement"]["requestedCluster"].take();
    let forged = json!({ "status": { "placement": { "requestedCluster": "us" } } });
    bob.merge(&demo, &forged).await.ok();
    let through_status = admin.merge(&format!("{demo}/status"), &forged).await;
    assert_rejected(&through_status, 422, "status.placement");
    let dry_run = format!("{demo}/move?dryRun=All");
    assert_eq!(bob.post(&dry_run, &json!({ "cluster": "us" })).await.ok()["from"], "eu");
    bob.post(&dry_run, &json!({ "to": "us" })).await.fails(422);
    let from = |host: &str| json!({ "cluster": "us", "from": host });
    bob.post(&dry_run, &from("eu")).await.ok();
    assert_rejected(
        &bob.post(&format!("{demo}/move"), &from("ap")).await,
        409,
        "is on cluster",
    );
    assert_eq!(requested().await, Value::Null);

    assert_eq!(move_to(&bob, "us").await.ok()["from"], "eu");
    assert_eq!(requested().await, "us");
    assert_rejected(&move_to(&admin, "ap").await, 409, "about to move");
    let events = admin.get(&format!("{API}/events")).await.ok();
    let is_move = |event: &Value| {
        event["status"]["requestURI"]
            .as_str()
            .is_some_and(|uri| uri.ends_with("/move"))
    };
    assert!(events["items"].as_array().unwrap().iter().any(is_move), "{events}");

    fixture.add_viewer("bob").await;
    move_to(&bob, "us").await.fails(403);
}

#[tokio::test]
async fn unschedulable_tenant_cluster_can_be_moved() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    fixture.remove(&TENANT_STORES, "p-default", "demo").await;
    assert_rejected(&move_to(&bob, "us").await, 409, "wait until it is placed");
    for reason in ["HasVolumes", "NoClusterFits"] {
        edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |tenant| {
            tenant["spec"]["region"] = json!("mars");
            tenant["status"] = json!({ "reason": reason, "conditions": [{ "type": "Scheduled", "status": "False" }] });
        })
        .await;
        move_to(&bob, "ap")
            .await
            .fails(if reason == "HasVolumes" { 409 } else { 422 });
    }
    move_to(&bob, "us").await.ok();
    let tenant = bob.get(&format!("{TENANTS}/demo")).await.ok();
    assert_eq!(tenant["spec"]["clusterRef"]["cluster"], "us");
    assert!(tenant["spec"]["region"].is_null(), "{tenant}");
}

#[tokio::test]
async fn move_does_not_redirect_an_adoption_to_another_cluster() {
    let fixture = start(|_| {}).await;
    fixture.remove(&TENANT_STORES, "p-default", "demo").await;
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |tenant| {
        tenant["spec"]["adoption"] = json!({ "namespaceUID": "uid-1" });
        tenant["status"] = json!({ "conditions": [{ "type": "Scheduled", "status": "False" }] });
    })
    .await;

    assert_rejected(&move_to(&fixture.bob(), "us").await, 409, "adopts a vCluster");
}

#[tokio::test]
async fn move_of_an_unschedulable_tenant_cluster_keeps_the_region_of_its_template() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    fixture.remove(&TENANT_STORES, "p-default", "demo").await;
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |tenant| {
        tenant["spec"]["region"] = json!("us");
        tenant["spec"]["templateRef"] = json!({ "name": "regional" });
        tenant["status"] = json!({
            "reason": "NoClusterFits", "conditions": [{ "type": "Scheduled", "status": "False" }],
            "virtualCluster": { "instanceTemplate": { "spec": { "region": "us" } } },
        });
    })
    .await;
    assert_rejected(&move_to(&bob, "eu").await, 422, "the template requests region");
    move_to(&bob, "us").await.ok();
    let tenant = bob.get(&format!("{TENANTS}/demo")).await.ok();
    assert_eq!(tenant["spec"]["region"], "us");
}

#[tokio::test]
async fn move_to_an_unfit_cluster_is_rejected_without_revealing_others() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    assert_rejected(&move_to(&bob, "eu").await, 422, "already hosts");
    let hidden = move_to(&bob, "ap").await;
    let unknown = move_to(&bob, "xx").await;
    assert_eq!(
        hidden.fails(422).to_string().replace("\\\"ap\\\"", "\\\"xx\\\""),
        unknown.json().to_string()
    );
    assert_rejected(&move_to(&admin, "xx").await, 422, "no connected cluster is named");
    edit(&fixture, &CLUSTERS, "us", |cluster| {
        cluster["spec"]["limits"]["tenants"] = "1".into();
    })
    .await;
    let intent = json!({ "epoch": 1, "records": { "tenants": [["uid", "record"]], "spaces": [], "roles": [] } });
    fixture.put(&hanse_api::kinds::INTENTS, "", "us", intent).await;
    assert_rejected(&move_to(&bob, "us").await, 422, "it is full");
    edit(&fixture, &CLUSTERS, "us", |cluster| cluster["status"] = json!({})).await;
    assert_rejected(&move_to(&bob, "us").await, 422, "not connected");
    drain(&admin, "us", true).await.ok();
    assert_rejected(&move_to(&bob, "us").await, 422, "drained");
}

#[tokio::test]
async fn move_to_the_current_host_cancels_a_failback() {
    let fixture = start(|_| {}).await;
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |tenant| {
        tenant["status"]["placement"] = json!({ "cluster": "eu", "displacedFrom": "us" });
    })
    .await;
    move_to(&fixture.bob(), "eu").await.ok();
    let tenant = fixture.bob().get(&format!("{TENANTS}/demo")).await.ok();
    assert!(tenant["status"]["placement"]["displacedFrom"].is_null(), "{tenant}");
}

#[tokio::test]
async fn members_cannot_move_a_tenant_cluster_too_often() {
    let fixture = start(|_| {}).await;
    let change = json!({ "reason": "Move", "movedAt": SystemClock::new().wall(), "asleep": true });
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |tenant| {
        tenant["status"]["placement"] = json!({ "history": [change, change, change] });
    })
    .await;
    assert_rejected(&move_to(&fixture.bob(), "us").await, 429, "try again at");
    move_to(&fixture.admin(), "us").await.ok();
}

#[tokio::test]
async fn cluster_can_be_deleted_once_its_tenant_clusters_have_moved() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    change_host(&fixture, "us").await;
    assert_rejected(&admin.delete(&format!("{API}/clusters/us")).await, 409, "still hosts");
    admin.delete(&format!("{API}/clusters/eu")).await.ok();
}

#[tokio::test]
async fn drain_plan_lists_what_remains_and_a_drain_keeps_the_quorum() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let path = |region: &str| format!("{REGION_LIST}/{region}/drainplan");
    fixture.put(&REGION_LEASES, "", "us", json!({ "holder": "us-1" })).await;
    fixture
        .put(&REGION_LEASES, "", "us.renewal", json!({ "holder": "us-1" }))
        .await;
    fixture.bob().get(&path("eu")).await.fails(403);
    admin.get(&path("moon")).await.fails(404);
    assert_eq!(admin.get(&path("us")).await.ok()["leases"], json!(["us"]));
    let plan = admin.get(&path("eu")).await.ok();
    assert_eq!(
        (&plan["refusal"], &plan["leaders"]),
        (&Value::Null, &json!(["tenants"]))
    );
    let planned = json!({ "project": "default", "name": "demo", "from": "eu", "to": "us" });
    assert_eq!(plan["tenants"], json!([planned]));

    drain(&admin, "us", true).await.ok();
    assert_rejected(&drain(&admin, "eu", true).await, 422, "a quorum needs 2");
    let plan = admin.get(&path("eu")).await.ok();
    assert!(plan["refusal"].as_str().unwrap().contains("region us"), "{plan}");
    assert!(
        plan["tenants"][0]["blocked"].as_str().unwrap().contains("drained"),
        "{plan}"
    );
    drain(&admin, "us", false).await.ok();
    drain(&admin, "eu", true).await.ok();
    change_host(&fixture, "us").await;
    assert_eq!(admin.get(&path("eu")).await.ok()["tenants"], json!([]));
}

#[tokio::test]
async fn write_is_held_during_a_move_and_sent_once_to_the_new_host() {
    let mut metrics_registry = None;
    let fixture = start(|deps| metrics_registry = Some(deps.metrics.clone())).await;
    let metrics_registry = metrics_registry.unwrap();
    let admin = fixture.admin();
    change_host(&fixture, "us").await;
    let path = format!("{DEMO}/api/v1/namespaces/a/configmaps");
    let write = tokio::spawn(async move { admin.post(&path, &json!({ "data": {} })).await });
    let is_held = async || metrics::encode(&metrics_registry.gather()).contains("hanse_gateway_held_requests 1");
    eventually("the request to be held", is_held).await.unwrap();
    // Only `eu` has an agent, so the request must find its host again after the wait.
    change_host(&fixture, "eu").await;
    assert_eq!(fixture.agent.count(), 0);
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |tenant| {
        tenant["status"]["placement"]["history"][0]["readyAt"] = json!(SystemClock::new().wall());
    })
    .await;
    assert_eq!(soon(write).await.unwrap().code, 200);
    let received = fixture.agent.last();
    assert_eq!((fixture.agent.count(), &received.body[..]), (1, &b"{\"data\":{}}"[..]));
    assert_eq!(received.head.target, hanse_tunnel::Target::Tenant { id: TENANT.into() });
}

#[tokio::test]
async fn held_request_may_be_retried_if_the_new_host_is_slow() {
    let fixture = start(|deps| deps.limits.wake = Duration::from_millis(50)).await;
    change_host(&fixture, "eu").await;
    let response = fixture.admin().get(&format!("{DEMO}/api/v1/pods")).await;
    assert_rejected(&response, 503, "moving to another host");
    assert!(response.headers.contains_key("retry-after"));
    assert_eq!(fixture.agent.count(), 0);
}

#[tokio::test]
async fn requests_to_the_previous_host_are_ended() {
    let fixture = start(|deps| deps.limits.wake = Duration::from_millis(50)).await;
    let admin = fixture.admin();
    let pods = format!("{DEMO}/api/v1/namespaces/a/pods");
    let _feed = streaming_response(&fixture);
    let watch = admin
        .open(admin.request("GET", &format!("{pods}?watch=1"), &[], ""))
        .await;
    fixture.agent.stalls.store(true, Ordering::SeqCst);
    let body = json!({});
    let moved = async {
        eventually("the agent to have the requests", async || fixture.agent.count() == 3)
            .await
            .unwrap();
        change_host(&fixture, "us").await;
    };
    let (read, write, ()) = tokio::join!(admin.get(&pods), admin.post(&pods, &body), moved);
    soon(watch.into_body().collect()).await.expect("a watch ends cleanly");
    // The read has waited for the new host, which never becomes ready.
    assert_rejected(&read, 503, "moving to another host");
    assert!(read.headers.contains_key("retry-after"));
    assert_rejected(&write, 504, "may have been applied");
    assert!(
        !write.headers.contains_key("retry-after"),
        "clients would repeat the write"
    );
}

#[tokio::test]
async fn move_that_loses_a_volume_needs_a_confirmation() {
    let mut tenants = None;
    let fixture = start(|deps| tenants = Some(Arc::clone(&deps.tenants))).await;
    let helm = json!({ "helm": { "backingStore": "Platform" } });
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |vci| {
        vci["status"] = helm.clone()
    })
    .await;
    let put = pb::PutRequest {
        key: "/registry/persistentvolumeclaims/shop/data".into(),
        ..Default::default()
    };
    let request = Some(pb::request_op::Request::RequestPut(put));
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp { request }],
        ..Default::default()
    };
    tenants.unwrap().txn(&Access::tenant("uid-demo"), txn).await.unwrap();

    let bob = fixture.bob();
    let path = format!("{TENANTS}/demo/move");
    let refusal = bob.post(&path, &json!({ "cluster": "us" })).await.fails(400);
    let causes = &refusal["details"]["causes"];
    assert_eq!(causes[0]["message"], "1 volume: shop/data");
    bob.post(&path, &json!({ "cluster": "us", "confirmLoss": causes[1]["message"] }))
        .await
        .ok();
    let confirmed = hanse_api::tenants::loss::Loss {
        volumes: vec!["shop/data".to_owned()],
        ..Default::default()
    };
    assert_eq!(
        bob.get(&format!("{TENANTS}/demo")).await.ok()["status"]["placement"]["confirmedLoss"],
        confirmed.fingerprint()
    );

    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |restored| {
        restored["spec"]["clusterRef"] = json!({});
        restored["status"] = json!({ "helm": helm["helm"], "deletion": { "previousCluster": "eu" } });
    })
    .await;
    let elsewhere = json!({ "spec": { "clusterRef": { "cluster": "us" } } });
    let refusal = bob.merge(&format!("{TENANTS}/demo"), &elsewhere).await.fails(400);
    assert_eq!(refusal["details"]["causes"][0], causes[0]);

    let plan = format!("{TENANTS}/demo/deletionplan");
    assert_eq!(bob.get(&plan).await.ok()["losses"], json!(["1 volume: shop/data"]));
    fixture.add_viewer("bob").await;
    bob.wait_for_code(&plan, 403).await;
}
