//! Tests of the kinds of node pools: who may read and write them, and what admission checks. No node controller runs,
//! so the tests store what it would.

use crate::access::grantors::take_over;
use crate::apiserver::schema_checks::make_bob_an_editor;
use crate::fixture::{API, Client, Fixture, TestResponse};
use hanse_api::kinds::{
    CLUSTER_ROLE_TEMPLATES, KindName, NODE_CLAIMS, NODE_LOGS, NODE_POOL_SETS, NODE_PROVIDERS, NODE_TYPES, SERVERS,
    USERS, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::nodes::catalog::node_types;
use hanse_gateway::access_key;
use hanse_state::objects::{ObjectKey, Op};
use hanse_testkit::eventually;
use serde_json::{Value, json};

const HANSE: &str = "/kubernetes/management/apis/hanse.dev/v1";
const PROJECT: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects/lab";
const TENANTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-lab/virtualclusterinstances";
const CLAIMS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-lab/nodeclaims";
const PROVIDER: &str = "/kubernetes/management/apis/management.loft.sh/v1/nodeproviders/simulated";
/// A setting of the provider that members must never see.
const SETTING: &str = "internal-image";

/// Stores the provider `simulated`, which the examples of claims and reservations refer to. It has 16 H100 GPUs.
pub async fn put_provider(fixture: &Fixture) {
    let node_type = |model: &str, gpus: &str| {
        json!({
            "name": model, "maxCapacity": 2, "properties": { "hanse.dev/gpu-model": model },
            "resources": { "cpu": "8", "memory": "64Gi", "nvidia.com/gpu": gpus },
        })
    };
    let spec = json!({
        "properties": { "metal3.vcluster.com/image-url": SETTING, "subnet": "private" },
        "simulated": { "nodeTypes": [node_type("h100", "8"), node_type("b200", "4")] },
    });
    fixture.put(&NODE_PROVIDERS, "", "simulated", spec.clone()).await;
    let provider = json!({ "metadata": { "name": "simulated" }, "spec": spec });
    for node_type in node_types(&serde_json::from_value(provider).unwrap()) {
        fixture
            .put(&NODE_TYPES, "", &node_type.metadata.name, json!(node_type.spec))
            .await;
    }
}

async fn user(fixture: &Fixture, name: &str) -> Client {
    fixture.user(name, &[]).await;
    fixture.key(name, name).await;
    fixture.client(Some(access_key(name, &format!("{name}-secret"))))
}

/// Starts a gateway with the project `lab`, which may use H100 GPUs. `bob` and `eve` are its users, `vic` is a viewer
/// and `pat` its administrator. `bob` owns the tenant cluster `train`.
async fn start() -> Fixture {
    with_lab(Fixture::start().await).await
}

async fn with_lab(fixture: Fixture) -> Fixture {
    put_provider(&fixture).await;
    let members = [("bob", "user"), ("eve", "user"), ("vic", "viewer"), ("pat", "admin")].map(
        |(name, role)| json!({ "kind": "User", "name": name, "clusterRole": format!("loft-management-project-{role}") }),
    );
    let spec = json!({
        "members": members, "requireTemplate": { "disabled": true }, "allowedClusters": [{ "name": "*" }],
        "allowedNodeTypes": [{ "name": "simulated.h100" }], "limits": { "default-gpu-quota": "unlimited" },
    });
    let project = named("lab", &spec);
    fixture.admin().post(&format!("{API}/projects"), &project).await.ok();
    fixture.bob().wait_for_code(PROJECT, 200).await;
    let private = json!({ "template": { "helmRelease": { "values": "privateNodes: {enabled: true}" } } });
    fixture.bob().post(TENANTS, &named("train", &private)).await.ok();
    fixture
}

fn named(name: &str, spec: &Value) -> Value {
    json!({ "metadata": { "name": name }, "spec": spec })
}

/// Returns a claim of an H100 machine for `train`, with the fields of `changes` in its spec.
fn claim(name: &str, changes: &Value) -> Value {
    let mut spec = json!({ "typeRef": "simulated.h100", "vClusterRef": "train" });
    spec.as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    named(name, &spec)
}

/// Sets the status of an object, as a controller would.
async fn set_status(fixture: &Fixture, kind: &KindName, namespace: &str, name: &str, status: Value) {
    let key = ObjectKey::new(kind, namespace, name);
    let stored = fixture.objects.get(&key).await.unwrap().unwrap();
    let mut object: Value = serde_json::from_slice(&stored.value).unwrap();
    object["status"] = status;
    let value = object.to_string().into();
    let expected = stored.revision;
    fixture
        .objects
        .commit(vec![Op::Update { key, value, expected }])
        .await
        .unwrap();
}

/// Stores a claim that holds eight H100 GPUs.
async fn put_allocated(fixture: &Fixture, namespace: &str, name: &str) {
    fixture
        .put(&NODE_CLAIMS, namespace, name, json!({ "providerRef": "simulated" }))
        .await;
    let allocation = json!({ "nodeType": "simulated.h100", "gpuModel": "h100", "gpus": 8 });
    set_status(
        fixture,
        &NODE_CLAIMS,
        namespace,
        name,
        json!({ "allocation": allocation }),
    )
    .await;
}

/// Returns the values at a JSON pointer in each item of a list.
fn each<'a>(list: &'a Value, pointer: &str) -> Vec<&'a str> {
    let items = list.as_array().unwrap().iter();
    items
        .map(|item| item.pointer(pointer).unwrap().as_str().unwrap())
        .collect()
}

#[track_caller]
fn assert_invalid(response: &TestResponse, field: &str) {
    let status = response.fails(422);
    assert_eq!(status["details"]["causes"][0]["field"], field, "{status}");
}

#[tokio::test]
async fn only_those_who_may_update_a_tenant_cluster_change_its_nodes() {
    let fixture = start().await;
    let bob = fixture.bob();
    let eve = user(&fixture, "eve").await;
    let pat = user(&fixture, "pat").await;
    let created = bob.post(CLAIMS, &claim("a", &json!({}))).await.ok();
    let tenant = bob.get(&format!("{TENANTS}/train")).await.ok();
    assert_eq!(created["status"]["tenantUID"], tenant["metadata"]["uid"]);
    assert_eq!(created["spec"]["providerRef"], "simulated");

    // The response is the same whether or not the tenant cluster exists.
    for tenant in ["train", "missing"] {
        eve.post(CLAIMS, &claim("b", &json!({ "vClusterRef": tenant })))
            .await
            .fails(403);
    }
    eve.delete(&format!("{CLAIMS}/a")).await.fails(403);
    let standalone = claim("c", &json!({ "vClusterRef": "" }));
    bob.post(CLAIMS, &standalone).await.fails(403);
    pat.post(CLAIMS, &standalone).await.ok();
    bob.delete(&format!("{CLAIMS}/c")).await.fails(403);
    let off = json!({ "spec": { "power": { "state": "Off" } } });
    bob.merge(&format!("{CLAIMS}/c"), &off).await.fails(403);
    pat.merge(&format!("{CLAIMS}/c"), &off).await.ok();
    assert_invalid(&pat.merge(&format!("{CLAIMS}/a"), &off).await, "spec.power");

    bob.delete(&format!("{CLAIMS}/a")).await.ok();
    let deleted = bob.get(&format!("{CLAIMS}/a")).await.ok();
    assert!(deleted["metadata"]["deletionTimestamp"].is_string(), "{deleted}");
}

#[tokio::test]
async fn claims_stay_within_what_the_project_and_the_provider_allow() {
    let fixture = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    bob.post(TENANTS, &named("plain", &json!({}))).await.ok();
    for (changes, field) in [
        (json!({ "vClusterRef": "plain" }), "spec.vClusterRef"),
        (json!({ "typeRef": "" }), "spec.providerRef"),
        (json!({ "typeRef": "h100" }), "spec.typeRef"),
        (json!({ "typeRef": "other.h100" }), "spec.providerRef"),
        (json!({ "typeRef": "simulated.t4" }), "spec.typeRef"),
        (json!({ "profileRef": "missing" }), "spec.profileRef"),
        (
            json!({ "properties": { "subnet": "public" } }),
            "spec.properties[subnet]",
        ),
        (
            json!({ "properties": { "vcluster.com/os-image": "mine" } }),
            "spec.properties[vcluster.com/os-image]",
        ),
        (
            json!({ "nodeLabels": { "hanse.dev/gpu-model": "t4" } }),
            "spec.nodeLabels[hanse.dev/gpu-model]",
        ),
    ] {
        assert_invalid(&bob.post(CLAIMS, &claim("a", &changes)).await, field);
    }
    bob.post(CLAIMS, &claim("a", &json!({ "typeRef": "simulated.b200" })))
        .await
        .fails(403);

    for name in ["lab.gpu", "other"] {
        admin
            .post(&format!("{API}/nodeprofiles"), &named(name, &json!({})))
            .await
            .ok();
    }
    let profiles = json!({ "spec": { "allowedNodeProfiles": [{ "name": "lab.*" }], "defaultNodeProfile": "lab.gpu" } });
    user(&fixture, "pat").await.merge(PROJECT, &profiles).await.fails(403);
    admin.merge(PROJECT, &profiles).await.ok();
    bob.post(CLAIMS, &claim("a", &json!({ "profileRef": "other" })))
        .await
        .fails(403);
    let created = bob.post(CLAIMS, &claim("a", &json!({}))).await.ok();
    assert_eq!(created["spec"]["profileRef"], "lab.gpu");
}

#[tokio::test]
async fn member_who_must_follow_a_template_claims_no_machine_beside_its_pools() {
    let fixture = start().await;
    let bob = fixture.bob();
    let dry_run = format!("{CLAIMS}?dryRun=All");
    bob.post(CLAIMS, &claim("a", &json!({}))).await.ok();
    let required = json!({ "spec": { "requireTemplate": { "disabled": false } } });
    fixture.admin().merge(PROJECT, &required).await.ok();
    let extra = claim("b", &json!({}));
    eventually("bob to have to follow a template", async || {
        bob.post(&dry_run, &extra).await.code == 403
    })
    .await
    .unwrap();
    let refused = bob.post(CLAIMS, &extra).await;
    assert!(refused.text.contains("requires a template"), "{}", refused.text);
    user(&fixture, "pat").await.post(CLAIMS, &extra).await.ok();
    bob.delete(&format!("{CLAIMS}/a")).await.ok();
}

#[tokio::test]
async fn project_administrator_cannot_forge_or_drop_an_allocation() {
    let fixture = start().await;
    let pat = user(&fixture, "pat").await;
    let path = format!("{CLAIMS}/a");
    let mut forged = claim("a", &json!({}));
    forged["status"] = json!({ "allocation": { "gpus": 0 }, "pool": "free" });
    let status = pat.post(CLAIMS, &forged).await.ok()["status"].take();
    assert!(status["allocation"].is_null() && status["pool"].is_null(), "{status}");

    let change = json!({ "status": forged["status"], "spec": { "displayName": "A" } });
    let edited = pat.merge(&path, &change).await.ok()["status"].take();
    assert_eq!(edited, status);
    fixture
        .admin()
        .merge(&format!("{path}/status"), &change)
        .await
        .fails(404);
    assert_invalid(
        &pat.merge(&path, &json!({ "spec": { "vClusterRef": "x" } })).await,
        "spec",
    );
    let finalizers = |names: &[&str]| json!({ "metadata": { "finalizers": names } });
    assert_invalid(
        &pat.merge(&path, &finalizers(&["example.com/keep"])).await,
        "metadata.finalizers",
    );
    let mut held = claim("b", &json!({}));
    held["metadata"]["finalizers"] = json!(["hanse.dev/keep"]);
    assert_invalid(&pat.post(CLAIMS, &held).await, "metadata.finalizers");
    pat.delete(&path).await.ok();
    pat.merge(&path, &finalizers(&[])).await.fails(403);

    let pools = format!("{HANSE}/namespaces/p-lab/nodepoolsets");
    pat.post(&pools, &named("train", &json!({}))).await.fails(405);
    let environments = CLAIMS.replace("nodeclaims", "nodeenvironments");
    pat.post(&environments, &named("train", &json!({}))).await.fails(405);
    pat.get(&pools.replace("nodepoolsets", "nodelogs")).await.fails(404);
}

#[tokio::test]
async fn member_cannot_keep_a_deleted_claim_changing() {
    let fixture = start().await;
    let pat = user(&fixture, "pat").await;
    pat.post(CLAIMS, &claim("a", &json!({}))).await.ok();

    for policy in ["Foreground", "Orphan"].iter().cycle().take(500) {
        let response = pat.delete(&format!("{CLAIMS}/a?propagationPolicy={policy}")).await;
        if response.code != 200 {
            response.fails(429);
            return;
        }
    }
    panic!("each deletion changed the claim, without a limit");
}

#[tokio::test]
async fn members_read_their_projects_machines_but_no_provider() {
    let fixture = start().await;
    let vic = user(&fixture, "vic").await;
    let outsider = user(&fixture, "out").await;
    put_allocated(&fixture, "p-default", "theirs").await;
    let mut watch = vic.watch(&format!("{API}/nodeclaims?watch=true")).await;
    put_allocated(&fixture, "p-lab", "ours").await;
    assert_eq!(watch.brief().await, "ADDED ours");
    let all = vic.get(&format!("{API}/nodeclaims")).await.ok();
    assert_eq!(each(&all["items"], "/metadata/name"), ["ours"]);
    outsider.get(CLAIMS).await.fails(403);
    vic.post(CLAIMS, &claim("a", &json!({}))).await.fails(403);

    let log = format!("{CLAIMS}/ours/log");
    assert_eq!(vic.get(&log).await.text, "");
    fixture
        .put(&NODE_LOGS, "p-lab", "uid-ours", json!({ "lines": ["one", "two"] }))
        .await;
    assert_eq!(vic.get(&log).await.text, "one\ntwo\n");
    outsider.get(&log).await.fails(403);
    vic.get(&format!("{CLAIMS}/theirs/log")).await.fails(404);

    fixture.put(&NODE_POOL_SETS, "p-lab", "train", Value::Null).await;
    let pools = json!({ "pools": [{ "name": "gpu", "nodes": 3, "ready": 2 }], "waiting": [{ "count": 5 }] });
    set_status(&fixture, &NODE_POOL_SETS, "p-lab", "train", pools).await;
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let request = vic.request("GET", &format!("{HANSE}/namespaces/p-lab/nodepoolsets"), &accept, "");
    let table = vic.send(request).await.ok();
    assert_eq!(
        table["rows"][0]["cells"].as_array().unwrap()[..4],
        ["train", "1", "2/3", "5"]
    );

    let types = vic.get(&format!("{PROJECT}/nodetypes")).await;
    assert_eq!(each(&types.ok()["nodeTypes"], "/metadata/name"), ["simulated.h100"]);
    assert!(!types.text.contains(SETTING), "{}", types.text);
    outsider.get(&format!("{PROJECT}/nodetypes")).await.fails(403);
    user(&fixture, "pat").await.get(PROVIDER).await.fails(403);
}

#[tokio::test]
async fn permission_to_write_providers_is_not_enough_to_run_modules() {
    let fixture = Fixture::start().await;
    make_bob_an_editor(&fixture).await;
    let providers = format!("{API}/nodeproviders");
    let provider = named(
        "mine",
        &json!({ "terraform": { "nodeTemplate": { "inline": "locals {}" } } }),
    );
    fixture.bob().post(&providers, &provider).await.fails(403);
    fixture.admin().post(&providers, &provider).await.ok();
    let change = json!({ "spec": { "terraform": { "credentialsSecret": "root" } } });
    fixture
        .bob()
        .merge(&format!("{providers}/mine"), &change)
        .await
        .fails(403);

    let mine = format!("{providers}/mine");
    let providers = fixture.objects.api::<hanse_api::nodes::NodeProvider>();
    let mut stored = providers.get("mine").await.unwrap();
    let status = json!({ "keepsUnclaimedMachines": true, "quarantined": [{ "claimUID": "a" }] });
    stored.status = serde_json::from_value(status).unwrap();
    fixture.objects.commit(vec![stored.update().unwrap()]).await.unwrap();

    for (command, spec, field, expected) in [
        ("test", json!({}), "requestedTest", json!(1)),
        ("dismisstest", json!({}), "requestedTest", Value::Null),
        (
            "returnmachines",
            json!({ "claimUIDs": ["a"] }),
            "quarantined",
            Value::Null,
        ),
        ("releaseunclaimed", json!({}), "keepsUnclaimedMachines", Value::Null),
    ] {
        let path = format!("{mine}/{command}");
        let request = json!({ "spec": spec });
        fixture.bob().post(&path, &request).await.fails(403);

        let changed = fixture.admin().post(&path, &request).await.ok();
        assert_eq!(changed["status"][field], expected, "{command}");
    }
}

#[tokio::test]
async fn provider_profile_and_project_outlive_their_claims() {
    let fixture = start().await;
    let admin = fixture.admin();
    let profile = format!("{API}/nodeprofiles/gpu");
    admin
        .post(&format!("{API}/nodeprofiles"), &named("gpu", &json!({})))
        .await
        .ok();
    admin
        .post(CLAIMS, &claim("a", &json!({ "profileRef": "gpu" })))
        .await
        .ok();
    fixture.remove(&VIRTUAL_CLUSTER_INSTANCES, "p-lab", "train").await;

    admin.delete(PROJECT).await.ok();
    let is_deleted = async || admin.get(&format!("{CLAIMS}/a")).await.ok()["metadata"]["deletionTimestamp"].is_string();
    eventually("the claim to be being deleted", is_deleted).await.unwrap();
    admin
        .post(CLAIMS, &claim("b", &json!({ "vClusterRef": "" })))
        .await
        .fails(403);
    admin.get(PROJECT).await.ok();
    admin.delete(PROVIDER).await.fails(409);
    admin.delete(&profile).await.fails(409);

    fixture.remove(&NODE_CLAIMS, "p-lab", "a").await;
    admin.wait_for_code(PROJECT, 404).await;
    admin.delete(PROVIDER).await.ok();
    admin.delete(&profile).await.ok();
}

#[tokio::test]
async fn project_gets_real_machines_only_once_an_administrator_allows_them() {
    let fixture = start().await;
    let node_type = json!({ "name": "l4", "resources": { "cpu": "8" } });
    let provider = json!({ "terraform": { "nodeTypes": [node_type], "nodeTemplate": { "inline": "# Nothing" } } });
    fixture.put(&NODE_PROVIDERS, "", "dc", provider).await;

    let dry_run = format!("{CLAIMS}?dryRun=All");
    let of_type = |name: &str| json!({ "typeRef": name });
    for (list, changes, missing) in [
        (json!(null), of_type("simulated.h100"), None),
        (json!(null), of_type("dc.l4"), Some("dc.l4")),
        (json!(null), json!({ "typeRef": "", "providerRef": "dc" }), Some("dc.*")),
        (json!([]), of_type("simulated.h100"), Some("simulated.h100")),
        (json!([{ "name": "dc.*" }]), of_type("dc.l4"), None),
        (json!([{ "name": "*" }]), of_type("dc.l4"), None),
    ] {
        let patch = json!({ "spec": { "allowedNodeTypes": list } });
        fixture.admin().merge(PROJECT, &patch).await.ok();

        let response = fixture.bob().post(&dry_run, &claim("a", &changes)).await;
        if let Some(pattern) = missing {
            response.fails(403);
            let remedy = format!("hanse project update lab --allow-node-types '{pattern}'");
            assert!(response.text.contains(&remedy), "{}", response.text);
        } else {
            response.ok();
        }
    }
}

#[tokio::test]
async fn customer_cannot_allow_node_types() {
    let fixture = start().await;
    let all = json!({ "allowedNodeTypes": [{ "name": "*" }] });
    let pat = user(&fixture, "pat").await;
    pat.merge(PROJECT, &json!({ "spec": all })).await.fails(403);

    let rules = json!([{ "verbs": ["create"], "apiGroups": ["*"], "resources": ["projects"] }]);
    let role = json!({ "management": true, "clusterRoleTemplate": { "rules": rules } });
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "founder", role).await;
    let max = user(&fixture, "max").await;
    let spec = json!({ "username": "max", "clusterRoles": [{ "name": "founder" }] });
    fixture.put(&USERS, "", "max", spec).await;

    let projects = format!("{API}/projects");
    let plain = named("plain", &json!({}));
    let may_create = async || max.post(&projects, &plain).await.code.is_success();
    eventually("the role", may_create).await.unwrap();

    let response = max.post(&projects, &named("greedy", &all)).await;
    response.fails(403);
    assert!(response.text.contains("projects/allowedNodeTypes"), "{}", response.text);
}

#[tokio::test]
async fn concurrent_reservations_never_exceed_the_capacity() {
    let fixture = start().await;
    let admin = fixture.admin();
    let path = format!("{HANSE}/gpureservations");
    let spec = |project: &str| json!({ "project": project, "model": "h100", "gpus": 8, "end": "2090-01-01T00:00:00Z" });
    user(&fixture, "pat")
        .await
        .post(&path, &named("r", &spec("lab")))
        .await
        .fails(403);
    assert_invalid(&admin.post(&path, &named("r", &spec("missing"))).await, "spec.project");

    let reservations = ["a", "b", "c", "d", "e"].map(|name| named(name, &spec("lab")));
    let responses = futures::future::join_all(reservations.iter().map(|body| admin.post(&path, body))).await;
    let mut codes: Vec<u16> = responses.iter().map(|response| response.code.as_u16()).collect();
    codes.sort_unstable();
    assert_eq!(codes, [201, 201, 422, 422, 422]);

    let list = admin.get(&path).await.ok();
    let one = format!("{path}/{}", each(&list["items"], "/metadata/name")[0]);
    assert_invalid(
        &admin.merge(&one, &json!({ "spec": { "gpus": 16 } })).await,
        "spec.gpus",
    );
    admin.merge(&one, &json!({ "spec": { "gpus": 4 } })).await.ok();

    fixture.remove(&VIRTUAL_CLUSTER_INSTANCES, "p-lab", "train").await;
    admin.delete(PROJECT).await.ok();
    admin.wait_for_code(&one, 404).await;
}

#[tokio::test]
async fn reservation_is_stored_with_machines_that_its_project_may_claim() {
    let fixture = start().await;
    let rack = |name: &str| {
        json!({
            "name": name, "maxCapacity": 1,
            "properties": { "hanse.dev/gpu-model": "l4" }, "resources": { "nvidia.com/gpu": "8" },
        })
    };
    let provider = json!({ "simulated": { "nodeTypes": [rack("eu"), rack("us")] } });
    fixture.put(&NODE_PROVIDERS, "", "dc", provider).await;
    let admin = fixture.admin();
    let only_eu = json!({ "spec": { "allowedNodeTypes": [{ "name": "dc.eu" }] } });
    admin.merge(PROJECT, &only_eu).await.ok();
    let both = json!({ "spec": { "allowedNodeTypes": [{ "name": "dc.*" }] } });
    admin.merge(&format!("{API}/projects/default"), &both).await.ok();

    let path = format!("{HANSE}/gpureservations");
    let reservation = |project: &str, gpus: u32| {
        let spec = json!({ "project": project, "model": "l4", "gpus": gpus, "end": "2090-01-01T00:00:00Z" });
        named(project, &spec)
    };
    assert_invalid(&admin.post(&path, &reservation("lab", 9)).await, "spec.gpus");

    // The first reservation gets the machine that the second needs, and has to move.
    for project in ["default", "lab"] {
        let created = admin.post(&path, &reservation(project, 8)).await.ok();
        assert_eq!(created["status"]["machines"], json!({ "dc.eu": 1 }));
    }
    let forged = json!({ "spec": { "gpus": 4 }, "status": { "machines": { "dc.eu": 1 } } });
    let moved = admin.merge(&format!("{path}/default"), &forged).await.ok();
    assert_eq!(moved["status"]["machines"], json!({ "dc.us": 1 }));
}

#[tokio::test]
async fn project_that_gets_node_types_has_a_gpu_quota_until_it_sets_its_own() {
    let fixture = start().await;
    let admin = fixture.admin();
    let path = format!("{API}/projects/default");
    let limits = async || admin.get(&path).await.ok()["status"]["quotas"]["project"]["limit"].take();
    assert_eq!(limits().await, Value::Null);

    let allowed = json!({ "spec": { "allowedNodeTypes": [{ "name": "*" }] } });
    admin.merge(&path, &allowed).await.ok();
    assert_eq!(limits().await, json!({ "nodeclaims.gpus": "8" }));
    let raised = json!({ "status": { "defaultGpuQuota": 64 } });
    admin.merge(&format!("{path}/status"), &raised).await.fails(422);

    let reservations = format!("{HANSE}/gpureservations");
    let spec = json!({ "project": "default", "model": "h100", "gpus": 16, "end": "2090-01-01T00:00:00Z" });
    admin.post(&reservations, &named("r", &spec)).await.fails(422);

    let own = json!({ "gpu.hanse.dev/h100": "16" });
    admin
        .merge(&path, &json!({ "spec": { "quotas": { "project": own } } }))
        .await
        .ok();
    assert_eq!(limits().await, own);
    admin.post(&reservations, &named("r", &spec)).await.ok();
}

#[tokio::test]
async fn gpu_report_and_quota_status_show_only_the_callers_projects() {
    let fixture = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let path = format!("{HANSE}/gpucapacities");
    let limits = json!({ "gpu.hanse.dev/h100": "24", "nodeclaims": "5" });
    admin
        .merge(PROJECT, &json!({ "spec": { "quotas": { "project": limits } } }))
        .await
        .ok();
    put_allocated(&fixture, "p-lab", "ours").await;
    put_allocated(&fixture, "p-default", "theirs").await;
    bob.post(CLAIMS, &claim("pending", &json!({}))).await.ok();

    let used = bob.get(PROJECT).await.ok()["status"]["quotas"]["project"]["used"].take();
    assert_eq!(used, json!({ "gpu.hanse.dev/h100": "8", "nodeclaims": "1" }));
    assert_eq!(each(&admin.get(&path).await.ok()["items"], "/model"), ["b200", "h100"]);
    assert_eq!(each(&bob.get(&path).await.ok()["items"], "/model"), ["h100"]);
    bob.get(&format!("{path}/b200")).await.fails(404);
    let h100 = bob.get(&format!("{path}/h100")).await.ok();
    assert_eq!(
        json!([h100["capacity"], h100["allocated"], h100["projects"][0]["quota"]]),
        json!([null, 8, 24])
    );
    assert_eq!(h100["available"], Value::Null);
    assert_eq!(h100["regions"], json!([{ "region": "", "allocated": 8, "used": 0 }]));
    assert_eq!(admin.get(&format!("{path}/h100")).await.ok()["allocated"], 16);
    let all = json!({ "total": 2, "claimed": 2 });
    set_status(&fixture, &NODE_TYPES, "", "simulated.h100", json!({ "capacity": all })).await;
    let pat = user(&fixture, "pat").await;
    for (client, expected) in [(&admin, all), (&pat, json!({ "claimed": 1 }))] {
        let types = client.get(&format!("{PROJECT}/nodetypes")).await.ok();
        assert_eq!(types["nodeTypes"][0]["status"]["capacity"], expected);
    }
    pat.get(&format!("{API}/nodetypes/simulated.h100")).await.fails(403);
    pat.get(&format!("{HANSE}/gpureservations")).await.fails(403);
    assert_eq!(each(&h100["projects"], "/project"), ["lab"]);
    let standalone = json!([{ "tenant": "", "allocated": 8, "used": 0 }]);
    assert_eq!(h100["projects"][0]["tenants"], standalone);
    assert_eq!(json!([h100["activity"], h100["currency"]]), json!([null, "USD"]));
    assert_eq!(admin.get(&format!("{path}/h100?project=lab")).await.ok(), h100);
    for project in ["default", "missing"] {
        bob.get(&format!("{path}?project={project}")).await.fails(403);
    }
    assert_eq!(user(&fixture, "out").await.get(&path).await.ok()["items"], json!([]));
}

#[tokio::test]
async fn node_token_creates_one_claim_for_the_owner_only() {
    let fixture = start().await;
    let bob = fixture.bob();
    let path = format!("{TENANTS}/train/nodetoken");
    fixture
        .put(&SERVERS, "", "eu-1", json!({ "tunnel": "hanse.example:4433" }))
        .await;
    let request = json!({ "spec": { "nodeName": "desk", "nodeLabels": { "rack": "4" } } });
    user(&fixture, "eve").await.post(&path, &request).await.fails(403);
    bob.get(&path).await.fails(405);
    assert_invalid(
        &bob.post(&path, &json!({ "spec": { "ttlSeconds": -1 } })).await,
        "spec.ttlSeconds",
    );
    bob.post(&path, &json!({ "spec": { "providerRef": "simulated" } }))
        .await
        .fails(422);
    let reserved = json!({ "spec": { "nodeName": "train-gpu--0a1b2c" } });
    assert_invalid(&bob.post(&path, &reserved).await, "metadata.name");
    let dry_run = bob.post(&format!("{path}?dryRun=All"), &request).await.ok();
    assert_eq!(dry_run["status"]["command"], "");

    let created = bob.post(&path, &request).await.ok();
    let command = created["status"]["command"].as_str().unwrap();
    assert!(command.contains("hanse node join") && command.contains("hanse.example:4433"));
    let claim = bob.get(&format!("{CLAIMS}/desk")).await.ok();
    assert_eq!(
        claim["spec"],
        json!({ "vClusterRef": "train", "nodeLabels": { "rack": "4" } })
    );
    assert!(command.contains(claim["metadata"]["uid"].as_str().unwrap()));
    bob.post(&path, &request).await.fails(409);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_of_a_previous_owner_is_suspended_until_it_is_taken_over() {
    let (fixture, gateway) = Fixture::with_gateway().await;
    let fixture = with_lab(fixture).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let pat = user(&fixture, "pat").await;
    let desk = format!("{CLAIMS}/desk");
    let train = format!("{TENANTS}/train");
    fixture
        .put(&SERVERS, "", "eu-1", json!({ "tunnel": "hanse.example:4433" }))
        .await;
    let request = json!({ "spec": { "nodeName": "desk" } });
    bob.post(&format!("{train}/nodetoken"), &request).await.ok();
    let credentials = admin.get(&train).await.ok()["status"]["issuedCredentials"].take();
    assert!(credentials["holders"].to_string().contains("bob"));
    let is_accepted = async || {
        let claim = serde_json::from_value(admin.get(&desk).await.ok()).unwrap();
        gateway.authorizer().authorize_machine(&claim).await.is_ok()
    };
    assert!(is_accepted().await);

    admin
        .merge(&desk, &json!({ "status": { "grantors": null } }))
        .await
        .ok();
    let without_members = json!({ "spec": { "members": [] } });
    for response in [
        admin.merge(&format!("{PROJECT}?dryRun=All"), &without_members).await,
        pat.merge(&train, &json!({ "spec": { "owner": { "user": "pat" } } }))
            .await,
    ] {
        let warning = response.headers["warning"].to_str().unwrap();
        assert!(warning.contains("bob added the machine desk"), "{warning}");
    }
    eventually("the suspension", async || !is_accepted().await)
        .await
        .unwrap();
    take_over(&bob, &desk).await.fails(403);
    take_over(&pat, &desk).await.ok();
    assert!(is_accepted().await);
}

#[tokio::test]
async fn machine_gets_only_a_secret_that_its_creator_may_read() {
    let fixture = start().await;
    let rules = json!([{ "verbs": ["*"], "apiGroups": ["*"], "resources": ["nodeclaims", "nodeclaims/standalone"] }]);
    let role = json!({ "management": true, "clusterRoleTemplate": { "rules": rules } });
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "machines", role).await;
    let spec = json!({ "username": "max", "clusterRoles": [{ "name": "machines" }] });
    let max = user(&fixture, "max").await;
    fixture.put(&USERS, "", "max", spec).await;
    max.wait_for_code(CLAIMS, 200).await;
    let inline = json!({ "vClusterRef": "", "properties": { "vcluster.com/user-data": "#!/bin/sh\ntrue" } });
    max.post(CLAIMS, &claim("a", &inline)).await.ok();
    let secret = claim("b", &json!({ "vClusterRef": "", "userDataSecret": "init" }));
    max.post(CLAIMS, &secret).await.fails(403);
    user(&fixture, "pat").await.post(CLAIMS, &secret).await.ok();
}
