//! Tests of who may delete, restore and purge tenant clusters.

use crate::fixture::{API, Client, Fixture};
use hanse_api::kinds::{
    DELETED_VIRTUAL_CLUSTERS, PLACEMENT_POLICIES, RETAINED_STORES, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::tenants::deletion::retention::record;
use hanse_api::tenants::{DeletedVirtualClusterSpec, VirtualClusterInstance};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_gateway::access_key;
use hanse_state::engine::memory::MemoryEngine;
use hanse_state::engine::{LogWriter, WriterOptions};
use hanse_state::objects::{ObjectKey, Op};
use hanse_state::{Access, GroupId, LocalKeySpaces, LocalStore, LocalStoreDeps, pb};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const PROJECT: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects/lab";
const VCIS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-lab/virtualclusterinstances";
const DELETED: &str = "/kubernetes/management/apis/hanse.dev/v1/namespaces/p-lab/deletedvirtualclusters";
const DELETED_PROJECT: &str = "/kubernetes/management/apis/hanse.dev/v1/deletedprojects/lab";
const DAY: Duration = Duration::from_secs(24 * 3600);

fn project() -> Value {
    let member = |name: &str, role: &str| json!({ "kind": "User", "name": name, "clusterRole": format!("loft-management-project-{role}") });
    json!({
        "metadata": { "name": "lab" },
        "spec": { "members": [member("*", "user"), member("pat", "admin")], "requireTemplate": { "disabled": true } },
    })
}

async fn user(fixture: &Fixture, name: &str) -> Client {
    fixture.user(name, &[]).await;
    fixture.key(name, name).await;
    fixture.client(Some(access_key(name, &format!("{name}-secret"))))
}

/// Starts a gateway with the project `lab`. All users are members, and `pat` is its administrator.
async fn start() -> Fixture {
    let fixture = Fixture::start().await;
    fixture.admin().post(&format!("{API}/projects"), &project()).await.ok();
    fixture
}

/// Creates a tenant cluster of `bob`, on which `eve` has `verbs`.
async fn create(fixture: &Fixture, name: &str, verbs: &[&str]) -> String {
    let tenant = json!({ "metadata": { "name": name }, "spec": { "access": [{ "users": ["eve"], "verbs": verbs }] } });
    fixture.bob().post(VCIS, &tenant).await.ok();
    format!("{VCIS}/{name}")
}

/// Replaces a tenant cluster with its record as the controllers would, and returns the path of the record.
async fn retain(fixture: &Fixture, name: &str, period: Duration) -> String {
    retain_with(fixture, name, period, |_| {}).await
}

async fn retain_with(
    fixture: &Fixture,
    name: &str,
    period: Duration,
    edit: fn(&mut DeletedVirtualClusterSpec),
) -> String {
    let admin = fixture.admin();
    let written = admin.get(&format!("{VCIS}/{name}")).await.ok();
    let vci: VirtualClusterInstance = serde_json::from_value(written.clone()).unwrap();
    let project = admin.get(PROJECT).await.ok();
    let mut record = record(
        &vci,
        &written,
        project["metadata"]["uid"].as_str().unwrap(),
        SystemClock::new().wall(),
        period,
    );
    edit(&mut record.spec);
    let id = &record.metadata.name;
    let store = json!({ "tenant": vci.metadata.uid, "epoch": 2, "sealedPki": "sealed-keys" });
    fixture.put(&RETAINED_STORES, "p-lab", id, store).await;
    let key = ObjectKey::new(&DELETED_VIRTUAL_CLUSTERS, "p-lab", id);
    let value = json!(record).to_string().into();
    fixture.objects.commit(vec![Op::Create { key, value }]).await.unwrap();
    fixture.remove(&VIRTUAL_CLUSTER_INSTANCES, "p-lab", name).await;
    format!("{DELETED}/{id}")
}

fn annotate(key: &str, value: &str) -> Value {
    json!({ "metadata": { "annotations": { key: value } } })
}

fn values(yaml: &str) -> Value {
    json!({ "spec": { "template": { "helmRelease": { "values": yaml } } } })
}

#[tokio::test]
async fn only_the_owner_and_project_administrators_see_restore_and_purge() {
    let fixture = start().await;
    let bob = fixture.bob();
    let eve = user(&fixture, "eve").await;
    let pat = user(&fixture, "pat").await;
    create(&fixture, "dev", &["*"]).await;
    let path = retain(&fixture, "dev", DAY).await;
    for (client, count) in [(&bob, 1), (&pat, 1), (&eve, 0)] {
        let list = client.get(DELETED).await;
        assert_eq!(list.ok()["items"].as_array().unwrap().len(), count);
        assert!(!list.text.contains("sealed-keys"));
    }
    eve.get(&path).await.fails(404);
    eve.delete(&path).await.fails(403);
    eve.post(&format!("{path}/restore"), &json!({})).await.fails(403);
    bob.merge(&path, &json!({ "spec": { "expires": "2099-01-01T00:00:00Z" } }))
        .await
        .fails(405);
    fixture
        .admin()
        .get(&DELETED.replace("deletedvirtualclusters", "retainedstores"))
        .await
        .fails(404);
    pat.post(&format!("{path}/restore"), &json!({})).await.ok();
    assert_eq!(
        eve.get(&format!("{VCIS}/dev")).await.ok()["spec"]["owner"]["user"],
        "bob"
    );
    fixture.remove(&TENANT_STORES, "p-lab", "dev").await;
    let path = retain(&fixture, "dev", DAY).await;
    bob.delete(&path).await.ok();
    pat.post(&format!("{path}/restore"), &json!({})).await.fails(404);
}

#[tokio::test]
async fn restore_keeps_the_zero_values_of_the_spec() {
    let fixture = start().await;
    let bob = fixture.bob();
    let spec = json!({ "description": "", "external": false, "template": { "objects": "", "charts": [] } });
    bob.post(VCIS, &json!({ "metadata": { "name": "dev" }, "spec": spec }))
        .await
        .ok();
    let path = retain(&fixture, "dev", DAY).await;
    bob.post(&format!("{path}/restore"), &json!({})).await.ok();
    let restored = bob.get(&format!("{VCIS}/dev")).await.ok();
    for (field, value) in spec.as_object().unwrap() {
        assert_eq!(restored["spec"][field], *value, "{field}");
    }
}

#[tokio::test]
async fn restore_is_admitted_like_a_creation_and_succeeds_once() {
    let fixture = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    create(&fixture, "dev", &["get"]).await;
    let restore = format!("{}/restore", retain(&fixture, "dev", DAY).await);
    create(&fixture, "dev", &["get"]).await;
    let named = |name: &str| json!({ "spec": { "name": name } });
    bob.post(&restore, &json!({})).await.fails(409);
    bob.post(&restore, &named("Not/Valid")).await.fails(422);
    bob.post(&restore, &json!({ "spec": { "nmae": "x" } })).await.fails(422);
    let template = |disabled: bool| json!({ "spec": { "requireTemplate": { "disabled": disabled } } });
    let limit = |count: &str| json!({ "spec": { "limits": { "tenants": count } } });
    for (restriction, relaxation) in [(template(false), template(true)), (limit("1"), limit("9"))] {
        admin.merge(PROJECT, &restriction).await.ok();
        bob.post(&restore, &named("a")).await.fails(403);
        admin.merge(PROJECT, &relaxation).await.ok();
    }
    bob.post(&format!("{restore}?dryRun=All"), &named("a")).await.ok();
    let a = named("a");
    let b = named("b");
    let (first, second) = tokio::join!(admin.post(&restore, &a), admin.post(&restore, &b));
    let mut codes = [first.code.as_u16(), second.code.as_u16()];
    codes.sort_unstable();
    assert_eq!(codes, [201, 404], "{} {}", first.text, second.text);
    assert_eq!(bob.get(VCIS).await.ok()["items"].as_array().unwrap().len(), 2);
    let expired = retain(&fixture, "dev", Duration::ZERO).await;
    bob.post(&format!("{expired}/restore"), &json!({})).await.fails(404);
}

#[tokio::test]
async fn restore_revives_neither_scoped_keys_nor_the_grants_of_deleted_users() {
    let fixture = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    user(&fixture, "eve").await;
    let tenant = create(&fixture, "dev", &["get"]).await;
    let scoped_key = async || {
        let scope = json!({ "virtualClusters": [{ "project": "lab", "virtualCluster": "dev" }] });
        let key = json!({ "metadata": { "generateName": "k-" }, "spec": { "user": "bob", "scope": scope } });
        let created = bob.post(&format!("{API}/ownedaccesskeys"), &key).await.ok();
        fixture.client(Some(created["spec"]["key"].as_str().unwrap().to_owned()))
    };
    let old_key = scoped_key().await;
    old_key.get(&tenant).await.ok();
    let path = retain(&fixture, "dev", DAY).await;
    admin.delete(&format!("{API}/users/eve")).await.ok();
    let new_eve = user(&fixture, "eve").await;
    bob.post(&format!("{path}/restore"), &json!({})).await.ok();
    old_key.get(&tenant).await.fails(401);
    scoped_key().await.get(&tenant).await.ok();
    new_eve.get(&tenant).await.fails(404);

    let path = retain(&fixture, "dev", DAY).await;
    admin.delete(&format!("{API}/users/bob")).await.ok();
    user(&fixture, "bob")
        .await
        .post(&format!("{path}/restore"), &json!({}))
        .await
        .fails(403);
    admin.delete(PROJECT).await.ok();
    admin.wait_for_code(PROJECT, 404).await;
    admin.delete(DELETED_PROJECT).await.ok();
    admin.wait_for_code(DELETED_PROJECT, 404).await;
    admin.get(&path).await.fails(404);
}

#[tokio::test]
async fn update_that_can_lead_to_a_deletion_needs_the_permission_to_delete() {
    let fixture = start().await;
    let bob = fixture.bob();
    let eve = user(&fixture, "eve").await;
    let path = create(&fixture, "dev", &["get", "update", "patch"]).await;
    let after = |seconds: &str| annotate("sleepmode.loft.sh/delete-after", seconds);
    let invalid = bob.merge(&path, &after("2d")).await.fails(422);
    assert_eq!(
        invalid["details"]["causes"][0]["field"],
        "metadata.annotations[sleepmode.loft.sh/delete-after]"
    );
    eve.merge(&path, &after("3600")).await.fails(403);
    bob.merge(&path, &after("3600")).await.ok();
    eve.merge(&path, &after("7200")).await.ok();
    eve.merge(&path, &values("deletion: {auto: {afterInactivity: 1h}}"))
        .await
        .fails(403);
    eve.merge(&path, &annotate("loft.sh/non-deletable", "true")).await.ok();
    eve.merge(&path, &annotate("loft.sh/non-deletable", "false"))
        .await
        .fails(403);
}

#[tokio::test]
async fn prevent_in_the_configuration_blocks_manual_forced_and_project_deletion() {
    let fixture = start().await;
    let admin = fixture.admin();
    let path = create(&fixture, "dev", &["get"]).await;
    admin.merge(&path, &values("deletion: {prevent: true}")).await.ok();
    let forced = admin.post(&format!("{path}/forcedeletion"), &json!({})).await;
    for response in [admin.delete(&path).await, forced, admin.delete(PROJECT).await] {
        assert!(
            response.fails(403)["message"]
                .as_str()
                .unwrap()
                .contains("deletion.prevent")
        );
    }
    admin.merge(&path, &values("deletion: {prevent: false}")).await.ok();
    let has_run = json!({ "status": { "kubernetesVersion": "v1.34.3" } });
    admin.merge(&format!("{path}/status"), &has_run).await.ok();
    let deleted = admin.delete(&path).await;
    assert!(
        deleted.headers["warning"]
            .to_str()
            .unwrap()
            .contains("hanse undelete dev --project lab")
    );
}

#[tokio::test]
async fn tenant_is_restored_although_its_region_is_no_longer_allowed() {
    let fixture = start().await;
    let admin = fixture.admin();
    let path = create(&fixture, "dev", &["get"]).await;
    admin.merge(&path, &json!({ "spec": { "region": "us" } })).await.ok();
    let record = retain(&fixture, "dev", DAY).await;
    let policy = json!({ "allowedRegions": ["eu"] });
    fixture.put(&PLACEMENT_POLICIES, "", "eu", policy).await;
    admin
        .merge(PROJECT, &json!({ "spec": { "placementPolicy": "eu" } }))
        .await
        .ok();
    admin.post(&format!("{record}/restore"), &json!({})).await.ok();
}

#[tokio::test]
async fn withdrawn_release_blocks_no_undelete_and_a_deleted_tenant_does_not_keep_it() {
    const CATALOG: &str = "/kubernetes/management/apis/hanse.dev/v1/kubernetesversions";
    let fixture = start().await;
    let admin = fixture.admin();
    admin
        .post(CATALOG, &json!({ "metadata": { "name": "1.34.3" } }))
        .await
        .ok();

    let mut records = Vec::new();
    for name in ["restored", "deleted"] {
        let path = create(&fixture, name, &["get"]).await;
        admin
            .merge(&path, &json!({ "spec": { "kubernetesVersion": "1.34.3" } }))
            .await
            .ok();
        let has_run = json!({ "status": { "kubernetesVersion": "v1.34.3" } });
        admin.merge(&format!("{path}/status"), &has_run).await.ok();
        records.push(retain(&fixture, name, DAY).await);
    }
    let entry = format!("{CATALOG}/1.34.3");
    admin.delete(&entry).await.fails(409);

    let withdrawal = json!({ "spec": { "withdrawal": { "reason": "CVE-1", "deadline": "2001-01-01T00:00:00Z" } } });
    admin.merge(&entry, &withdrawal).await.ok();
    admin.post(&format!("{}/restore", records[0]), &json!({})).await.ok();
    admin.delete(&entry).await.fails(409);

    fixture.remove(&VIRTUAL_CLUSTER_INSTANCES, "p-lab", "restored").await;
    let removal = admin.delete(&entry).await;
    removal.ok();
    assert!(removal.headers["warning"].to_str().unwrap().contains("p-lab/deleted"));
}

#[tokio::test]
async fn first_owner_is_recorded_and_cannot_be_forged() {
    let fixture = start().await;
    let bob = fixture.bob();
    let eve = user(&fixture, "eve").await;
    let forged = json!({ "metadata": { "name": "gift" }, "status": { "firstOwner": "user:eve" } });
    assert_eq!(bob.post(VCIS, &forged).await.ok()["status"]["firstOwner"], Value::Null);
    let path = format!("{VCIS}/gift");
    fixture
        .admin()
        .merge(&path, &json!({ "spec": { "owner": { "user": "eve" } } }))
        .await
        .ok();
    let updated = eve.merge(&path, &forged).await.ok();
    assert_eq!(updated["status"]["firstOwner"], "user:bob");
}

#[tokio::test]
async fn restore_cannot_exceed_the_projects_quotas() {
    let deps = LocalStoreDeps {
        writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
        clock: SystemClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    };
    let tenants = LocalKeySpaces::shared(LocalStore::open(GroupId::TENANTS, deps).unwrap());
    let fixture = Fixture::with(|deps| deps.tenants = Arc::clone(&tenants)).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    admin.post(&format!("{API}/projects"), &project()).await.ok();
    let path = create(&fixture, "dev", &["get"]).await;
    let tenant = admin.get(&path).await.ok();
    let access = Access::tenant(tenant["metadata"]["uid"].as_str().unwrap());
    let put_pod = |name: &str| {
        let put = pb::PutRequest {
            key: format!("/registry/pods/default/{name}").into(),
            value: "k8s\0".into(),
            ..Default::default()
        };
        pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put)),
        }
    };
    let txn = pb::TxnRequest {
        success: vec![put_pod("a"), put_pod("b")],
        ..Default::default()
    };
    tenants.txn(&access, txn).await.unwrap();
    let restore = format!("{}/restore", retain(&fixture, "dev", DAY).await);
    let quotas = |count: &str, pods: &str| {
        let limits = json!({ "virtualclusterinstances": count, "count/pods": pods });
        json!({ "spec": { "quotas": { "project": limits } } })
    };
    for (limits, exceeded) in [
        (quotas("0", "2"), "virtualclusterinstances"),
        (quotas("1", "1"), "pods"),
    ] {
        admin.merge(PROJECT, &limits).await.ok();
        let rejected = bob.post(&restore, &json!({})).await.fails(403);
        let message = rejected["message"].as_str().unwrap();
        assert!(message.contains("quota") && message.contains(exceeded), "{message}");
    }
    admin.merge(PROJECT, &quotas("1", "2")).await.ok();
    bob.post(&restore, &json!({})).await.ok();
}

#[tokio::test]
async fn no_update_removes_the_finalizer_before_the_deletion() {
    let fixture = start().await;
    let admin = fixture.admin();
    let path = create(&fixture, "dev", &["get"]).await;
    let free = json!({ "metadata": { "finalizers": null } });
    for path in [path.clone(), path.replace("management.loft.sh", "storage.loft.sh")] {
        let mut manifest = admin.get(&path).await.ok();
        manifest["metadata"]["finalizers"] = Value::Null;
        for updated in [admin.put(&path, &manifest).await, admin.merge(&path, &free).await] {
            assert_eq!(updated.ok()["metadata"]["finalizers"], json!(["hanse.dev/tenant"]));
        }
    }
    admin.delete(&path).await.ok();
    fixture.bob().merge(&path, &free).await.fails(403);
    admin.get(&path).await.ok();
}

#[tokio::test]
async fn only_administrators_restore_or_purge_an_orphaned_key_space() {
    let fixture = start().await;
    let pat = user(&fixture, "pat").await;
    create(&fixture, "dev", &["get"]).await;
    let path = retain_with(&fixture, "dev", DAY, |spec| {
        spec.orphaned = true;
        spec.expires = None;
        spec.project_uid = String::new();
    })
    .await;
    pat.delete(&path).await.fails(403);
    pat.post(&format!("{path}/restore"), &json!({})).await.fails(403);
    fixture.admin().post(&format!("{path}/restore"), &json!({})).await.ok();
}

#[tokio::test]
async fn deleted_project_keeps_its_name_and_is_restored_without_ended_grants() {
    let fixture = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let pat = user(&fixture, "pat").await;
    let secrets = format!("{API}/namespaces/p-lab/projectsecrets");
    bob.post(
        &secrets,
        &json!({ "metadata": { "name": "s" }, "spec": { "data": { "a": "YQ==" } } }),
    )
    .await
    .ok();
    let scope = json!({ "projects": [{ "project": "lab" }] });
    let key = json!({ "metadata": { "name": "k" }, "spec": { "user": "bob", "scope": scope } });
    let key = bob.post(&format!("{API}/ownedaccesskeys"), &key).await.ok();
    let scoped = fixture.client(key["spec"]["key"].as_str().map(str::to_owned));
    create(&fixture, "earlier", &["get"]).await;
    let earlier = retain(&fixture, "earlier", DAY).await;
    for name in ["a", "b"] {
        create(&fixture, name, &["get"]).await;
        retain_with(&fixture, name, Duration::ZERO, |spec| spec.with_project = true).await;
    }
    let quotas = json!({ "spec": { "quotas": { "project": { "virtualclusterinstances": "1" } } } });
    admin.merge(PROJECT, &quotas).await.ok();
    admin.delete(PROJECT).await.ok();
    admin.wait_for_code(PROJECT, 404).await;

    for api in [API.to_owned(), API.replace("management.loft.sh", "storage.loft.sh")] {
        admin.post(&format!("{api}/projects"), &project()).await.fails(409);
    }
    let restore = format!("{DELETED_PROJECT}/restore");
    let secret = format!("{secrets}/s");
    for former in [&bob, &pat] {
        assert!(former.get(&secret).await.code.is_client_error());
        former.delete(&earlier).await.fails(403);
        former.delete(DELETED_PROJECT).await.fails(403);
        former.post(&restore, &json!({})).await.fails(403);
    }
    admin.delete(&format!("{API}/users/pat")).await.ok();
    admin.post(&format!("{restore}?dryRun=All"), &json!({})).await.ok();
    let result = admin.post(&restore, &json!({})).await.ok();
    let tenants = result["status"]["tenants"].as_array().unwrap();
    let outcomes = Vec::from_iter(
        tenants
            .iter()
            .map(|t| (t["name"].as_str().unwrap(), t["error"].is_null())),
    );
    assert_eq!(outcomes, [("a", true), ("b", false)], "{result}");
    admin.post(&restore, &json!({})).await.fails(404);

    bob.get(&format!("{VCIS}/a")).await.ok();
    assert_eq!(bob.get(DELETED).await.ok()["items"].as_array().unwrap().len(), 2);
    assert_eq!(bob.get(&secret).await.ok()["spec"]["data"]["a"], "YQ==");
    assert_eq!(
        admin.get(PROJECT).await.ok()["spec"]["members"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    scoped.get(PROJECT).await.fails(401);
}

#[tokio::test]
async fn project_that_has_only_members_can_be_restored() {
    let fixture = start().await;
    let admin = fixture.admin();
    let deleted = admin.delete(PROJECT).await;
    let warning = deleted.headers["warning"].to_str().unwrap();
    assert!(warning.contains("no spaces, machines"), "{warning}");
    admin.wait_for_code(PROJECT, 404).await;
    admin.post(&format!("{DELETED_PROJECT}/restore"), &json!({})).await.ok();
    fixture.bob().wait_for_code(PROJECT, 200).await;
}

#[tokio::test]
async fn setting_that_an_earlier_version_accepted_blocks_neither_restore_nor_deletion() {
    let fixture = start().await;
    let bob = fixture.bob();
    let tenant = create(&fixture, "dev", &["get"]).await;
    let path = retain_with(&fixture, "dev", DAY, |record| {
        record.instance["spec"]["template"]["helmRelease"]["values"] = "experimental: {denyProxyRequests: [{}]}".into();
    })
    .await;
    bob.post(&format!("{path}/restore"), &json!({})).await.ok();
    bob.merge(&tenant, &annotate("note", "a")).await.ok();
    bob.delete(&tenant).await.ok();
}
