//! Tests of the admission of store groups, and of moves between them. The tests play the part of the controllers.

use super::placement::{TENANTS, assert_rejected, edit, start};
use crate::fixture::Fixture;
use hanse_api::kinds::{
    CLUSTERS, PROJECTS, REGIONS, RETAINED_STORES, STORE_GROUPS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use serde_json::{Value, json};

const GROUPS: &str = "/kubernetes/management/apis/hanse.dev/v1/storegroups";

async fn add_group(fixture: &Fixture, region: &str, id: u32) {
    let name = format!("{region}-local");
    let group = json!({ "metadata": { "name": name }, "spec": { "region": region } });
    fixture.bob().post(GROUPS, &group).await.fails(403);
    let created = fixture.admin().post(GROUPS, &group).await.ok();
    assert_eq!(created["spec"]["voters"], json!([format!("{region}-1")]));
    let establish = |group: &mut Value| group["status"] = json!({ "id": id, "established": true });
    edit(fixture, &STORE_GROUPS, &name, establish).await;
}

#[tokio::test]
async fn group_keeps_to_its_region_and_is_deleted_only_when_empty() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let path = format!("{GROUPS}/eu-local");
    let bank = json!({ "metadata": { "name": "bank" }, "spec": { "store": "Regional", "template": {} } });
    assert_rejected(&admin.post(TENANTS, &bank).await, 422, "no regional store group");
    add_group(&fixture, "eu", 2).await;
    admin.post(TENANTS, &bank).await.ok();
    admin.merge(&path, &json!({ "spec": { "learner": "ap-1" } })).await.ok();
    for (spec, text) in [
        (json!({ "region": "us" }), "immutable"),
        (json!({ "voters": ["eu-1", "us-1"] }), "servers of region eu"),
        (json!({ "learner": "eu-1" }), "outside region eu"),
    ] {
        assert_rejected(&admin.merge(&path, &json!({ "spec": spec })).await, 422, text);
    }
    for (kind, spec, remedy) in [
        (
            TENANT_STORES,
            json!({ "group": 2, "migration": { "target": 2 } }),
            "--store-group",
        ),
        (RETAINED_STORES, json!({ "group": 2 }), "as default/bank); purge"),
    ] {
        fixture.put(&kind, "p-default", "bank", spec).await;
        assert_rejected(&admin.delete(&path).await, 409, remedy);
        fixture.remove(&kind, "p-default", "bank").await;
    }
    // The group has no quorum, so a move to it does not keep it.
    let arriving = json!({ "migration": { "target": 2 } });
    fixture.put(&TENANT_STORES, "p-default", "bank", arriving).await;
    admin.delete(&path).await.ok();
}

#[tokio::test]
async fn repair_needs_a_confirmed_plan_and_can_be_withdrawn() {
    let fixture = start(|_| {}).await;
    add_group(&fixture, "eu", 2).await;
    let admin = fixture.admin();
    let path = format!("{GROUPS}/eu-local");
    let repair = format!("{path}/repair");

    let plan = admin.get(&format!("{path}/repairplan")).await.ok();
    assert_eq!((&plan["server"], &plan["voters"]), (&json!("ap-1"), &json!(["eu-1"])));
    let confirmed = json!({ "spec": { "code": plan["code"] } });
    fixture.bob().get(&format!("{path}/repairplan")).await.fails(403);
    fixture.bob().post(&repair, &confirmed).await.fails(403);

    let abort = json!({ "spec": { "abort": true } });
    for (request, text) in [
        (json!({ "spec": {} }), "not the one that was confirmed"),
        (
            json!({ "spec": { "code": plan["code"], "on": "us-1" } }),
            "not the one that was confirmed",
        ),
        (abort.clone(), "none was requested"),
    ] {
        assert_rejected(&admin.post(&repair, &request).await, 409, text);
    }

    let requested = admin.post(&repair, &confirmed).await.ok();
    assert_eq!(requested["status"]["repair"]["phase"], "Requested");
    let other_learner = json!({ "spec": { "learner": "us-1" } });
    assert_rejected(&admin.merge(&path, &other_learner).await, 422, "--abort");

    admin.post(&repair, &abort).await.ok();
    admin.merge(&path, &other_learner).await.ok();
}

#[tokio::test]
async fn repair_keeps_the_data_of_a_bound_project_in_its_region() {
    let fixture = start(|_| {}).await;
    add_group(&fixture, "eu", 2).await;
    let admin = fixture.admin();
    let plan_on = |server: &str| format!("{GROUPS}/eu-local/repairplan?on={server}");

    let bind = |project: &mut Value| project["spec"]["residency"] = json!({ "regions": ["eu"] });
    edit(&fixture, &PROJECTS, "default", bind).await;
    admin.get(&plan_on("us-1")).await.ok();

    let store = json!({ "group": 2 });
    fixture.put(&RETAINED_STORES, "p-default", "bank", store).await;
    assert_rejected(&admin.get(&plan_on("us-1")).await, 409, "residency excludes region us");
    admin.get(&plan_on("eu-1")).await.ok();
}

#[tokio::test]
async fn plan_of_a_replacement_has_the_repair_and_the_lost_host() {
    let fixture = start(|_| {}).await;
    add_group(&fixture, "eu", 2).await;
    let admin = fixture.admin();
    let path = |region: &str| format!("/kubernetes/management/apis/hanse.dev/v1/regions/{region}/replaceplan");
    fixture.bob().get(&path("eu")).await.fails(403);
    admin.get(&path("venus")).await.fails(404);
    assert_eq!(admin.get(&path("ap")).await.ok()["steps"], json!([]));

    let lose = |cluster: &mut Value| cluster["status"] = json!({ "phase": "Initialized" });
    edit(&fixture, &CLUSTERS, "ap", lose).await;
    let removal = json!([{ "removeHost": { "host": "ap" } }]);
    assert_eq!(admin.get(&path("ap")).await.ok()["steps"], removal);

    let place = |tenant: &mut Value| tenant["status"]["placement"]["cluster"] = json!("ap");
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", place).await;
    super::agents::enrol(&fixture, "ap", "abc").await;
    let revocation = json!([{ "revokeAgent": { "host": "ap" } }]);
    assert_eq!(admin.get(&path("ap")).await.ok()["steps"], revocation);

    let code = admin.get(&path("eu")).await.ok()["steps"][0]["repair"]["plan"]["code"].take();
    let confirmed = json!({ "spec": { "code": code } });
    admin.post(&format!("{GROUPS}/eu-local/repair"), &confirmed).await.ok();
}

#[tokio::test]
async fn moves_of_members_are_checked_and_limited() {
    let fixture = start(|_| {}).await;
    add_group(&fixture, "eu", 2).await;
    add_group(&fixture, "ap", 3).await;
    add_group(&fixture, "us", 4).await;
    edit(&fixture, &REGIONS, "us", |us| us["spec"]["drain"] = json!(true)).await;
    let set_group = |tenant: &mut Value| tenant["status"]["store"] = json!({ "group": "tenants" });
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", set_group).await;
    let bob = fixture.bob();
    let path = format!("{TENANTS}/demo/move");
    bob.wait_for_code(&format!("{TENANTS}/demo"), 200).await;
    let to = |group: &str| json!({ "storeGroup": group });
    let abort = json!({ "abort": true });
    for (group, text) in [
        ("tenants", "already"),
        ("x", "no store group"),
        ("ap-local", "cannot follow"),
        ("us-local", "is drained"),
    ] {
        assert_rejected(&bob.post(&path, &to(group)).await, 422, text);
    }
    for _ in 0..3 {
        assert_rejected(&bob.post(&path, &abort).await, 409, "not moving");
        assert_eq!(bob.post(&path, &to("eu-local")).await.ok()["from"], "tenants");
        assert_rejected(&bob.post(&path, &to("ap-local")).await, 409, "--abort");
        bob.post(&path, &abort).await.ok();
    }
    assert_rejected(&bob.post(&path, &to("eu-local")).await, 429, "try again");
    fixture.admin().post(&path, &to("eu-local")).await.ok();
}
