//! Tests of the admission of standbys, and of the moves, drains and deletions that one affects.

use super::placement::{TENANTS, assert_rejected, edit, start};
use crate::fixture::{API, Client, Fixture, TestResponse};
use hanse_api::kinds::{CLUSTERS, INTENTS, PROJECTS, STORE_GROUPS, VIRTUAL_CLUSTER_INSTANCES};
use serde_json::{Value, json};

const HANSE: &str = "/kubernetes/management/apis/hanse.dev/v1";

/// Checks a new tenant cluster with `spec`, without storing it.
async fn try_create(client: &Client, spec: Value) -> TestResponse {
    let tenant = json!({ "metadata": { "name": "shop" }, "spec": spec });
    client.post(&format!("{TENANTS}?dryRun=All"), &tenant).await
}

async fn update_demo(client: &Client, spec: Value) -> TestResponse {
    client.merge(&format!("{TENANTS}/demo"), &json!({ "spec": spec })).await
}

async fn create_policy(fixture: &Fixture, name: &str, spec: Value) {
    let policy = json!({ "metadata": { "name": name }, "spec": spec });
    let path = format!("{HANSE}/placementpolicies");
    fixture.admin().post(&path, &policy).await.ok();
}

async fn set_placement(fixture: &Fixture, placement: Value) {
    edit(fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |tenant| {
        tenant["status"]["placement"] = placement.clone();
    })
    .await;
}

async fn allow_clusters(fixture: &Fixture, names: &[&str]) {
    let allowed = Vec::from_iter(names.iter().map(|name| json!({ "name": name })));
    edit(fixture, &PROJECTS, "default", |project| {
        project["spec"]["allowedClusters"] = json!(allowed);
    })
    .await;
}

#[tokio::test]
async fn standby_needs_a_host_that_the_project_allows() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    let spec = || json!({ "region": "eu", "standby": true });
    try_create(&bob, spec()).await.ok();

    edit(&fixture, &CLUSTERS, "us", |cluster| {
        cluster["status"]["online"] = false.into();
    })
    .await;
    try_create(&bob, spec()).await.ok();

    allow_clusters(&fixture, &["eu"]).await;
    for response in [
        try_create(&bob, spec()).await,
        try_create(&bob, json!({ "standby": true })).await,
        update_demo(&bob, json!({ "standby": true })).await,
    ] {
        assert_rejected(&response, 422, "outside region eu, and there is none");
        assert_rejected(&response, 422, "spec.allowedClusters");
        assert!(!response.json().to_string().contains("ap: "));
    }
    try_create(&bob, json!({ "region": "eu" })).await.ok();
}

#[tokio::test]
async fn standby_stays_in_the_regions_of_the_policy() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    create_policy(&fixture, "europe", json!({ "allowedRegions": ["eu"] })).await;
    create_policy(&fixture, "safe", json!({ "allowedRegions": ["eu"], "standby": true })).await;

    let own = try_create(&bob, json!({ "placementPolicy": "europe", "standby": true })).await;
    assert_rejected(&own, 422, "second connected cluster in region eu");
    let inherited = try_create(&bob, json!({ "placementPolicy": "safe" })).await;
    assert_rejected(&inherited, 422, "the placement policy asks for a standby");
    try_create(&bob, json!({ "placementPolicy": "safe", "standby": false }))
        .await
        .ok();

    update_demo(&bob, json!({ "standby": true })).await.ok();
    let narrowed = update_demo(&bob, json!({ "placementPolicy": "europe" })).await;
    assert_rejected(&narrowed, 422, "second connected cluster in region eu");
}

#[tokio::test]
async fn regional_tenant_cluster_needs_a_second_host_in_its_region() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    let group = json!({ "class": "Regional", "region": "eu", "voters": ["eu-1"] });
    fixture.put(&STORE_GROUPS, "", "local", group).await;
    let spec = || json!({ "store": "Regional", "standby": true });
    let alone = try_create(&bob, spec()).await;
    assert_rejected(&alone, 422, "second connected cluster in region eu");

    fixture.put(&CLUSTERS, "", "eu-b", json!({ "region": "eu" })).await;
    edit(&fixture, &CLUSTERS, "eu-b", |cluster| {
        cluster["status"] = json!({ "online": true, "kubernetesVersions": ["1.36.3"] });
    })
    .await;
    allow_clusters(&fixture, &["eu", "eu-b", "us"]).await;
    try_create(&bob, spec()).await.ok();
}

#[tokio::test]
async fn vclusters_and_external_tenant_clusters_cannot_have_a_standby() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let external = try_create(&admin, json!({ "external": true, "standby": true })).await;
    assert_rejected(&external, 422, "spec.standby");

    edit(&fixture, &CLUSTERS, "eu", |cluster| {
        cluster["status"]["runtime"] = json!(hanse_api::fleet::intent::Runtime::Helm);
    })
    .await;
    set_placement(&fixture, json!({ "cluster": "eu" })).await;
    let vcluster = update_demo(&admin, json!({ "standby": true })).await;
    assert_rejected(&vcluster, 422, "a vCluster cannot have a standby");
}

#[tokio::test]
async fn standby_that_has_become_impossible_blocks_no_other_update() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    update_demo(&bob, json!({ "standby": true })).await.ok();
    allow_clusters(&fixture, &["eu"]).await;

    update_demo(&bob, json!({ "description": "new" })).await.ok();
    update_demo(&bob, json!({ "standby": false })).await.ok();
}

#[tokio::test]
async fn member_cannot_override_the_standby_of_a_template_or_of_its_policy() {
    let fixture = start(|_| {}).await;
    create_policy(&fixture, "single", json!({ "standby": false })).await;
    edit(&fixture, &PROJECTS, "default", |project| {
        project["spec"]["members"][0]["clusterRole"] = "loft-management-project-user".into();
        project["spec"]["allowedTemplates"] = json!([{ "name": "*" }]);
    })
    .await;

    for (name, settings, requested, is_admitted) in [
        ("open", json!({ "region": "eu" }), true, true),
        ("never", json!({ "standby": "false" }), true, false),
        ("always", json!({ "standby": "true" }), false, false),
        ("policy", json!({ "placementPolicy": "single" }), true, false),
    ] {
        let definition = json!({ "instanceTemplate": { "spec": settings } });
        let template = json!({ "metadata": { "name": name }, "spec": { "template": definition } });
        let templates = format!("{API}/virtualclustertemplates");
        fixture.admin().post(&templates, &template).await.ok();

        let spec = json!({ "templateRef": { "name": name }, "standby": requested });
        let response = try_create(&fixture.bob(), spec).await;
        if is_admitted {
            response.ok();
        } else {
            assert_rejected(&response, 403, "spec.standby");
        }
    }
}

#[tokio::test]
async fn move_to_the_standby_needs_no_free_slot() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    edit(&fixture, &CLUSTERS, "us", |cluster| {
        cluster["spec"]["limits"]["tenants"] = "1".into();
    })
    .await;
    let intent = json!({ "epoch": 1, "records": { "tenants": [["uid", "record"]], "spaces": [], "roles": [] } });
    fixture.put(&INTENTS, "", "us", intent).await;

    let path = format!("{TENANTS}/demo/move");
    let request = json!({ "cluster": "us" });
    assert_rejected(&bob.post(&path, &request).await, 422, "it is full");

    set_placement(&fixture, json!({ "cluster": "eu", "standby": { "cluster": "us" } })).await;
    bob.post(&path, &request).await.ok();
}

#[tokio::test]
async fn move_to_the_current_host_cancels_a_move_that_waits_for_its_standby() {
    let fixture = start(|_| {}).await;
    let bob = fixture.bob();
    let placement = json!({ "cluster": "eu", "requestedCluster": "us", "standby": { "cluster": "us" } });
    set_placement(&fixture, placement).await;

    let demo = format!("{TENANTS}/demo");
    let cancelled = bob.post(&format!("{demo}/move"), &json!({ "cluster": "eu" })).await;
    assert_eq!(cancelled.ok()["from"], "eu");
    let tenant = bob.get(&demo).await.ok();
    assert_eq!(tenant["status"]["placement"]["requestedCluster"], "eu");
}

#[tokio::test]
async fn second_host_keeps_its_region_and_its_cluster_in_use() {
    let fixture = start(|_| {}).await;
    let admin = fixture.admin();
    let planned = async |region: &str| {
        let path = format!("{HANSE}/regions/{region}/drainplan");
        admin.get(&path).await.ok()["tenants"].take()
    };
    let cluster = format!("{API}/clusters/us");

    for placement in [
        json!({ "cluster": "eu", "standby": { "cluster": "us", "region": "us", "ready": true } }),
        json!({ "cluster": "eu", "leavingCluster": "us" }),
    ] {
        set_placement(&fixture, placement).await;
        let entry = json!({ "project": "default", "name": "demo", "from": "us", "standby": true });
        assert_eq!(planned("us").await, json!([entry]));
        assert_rejected(&admin.delete(&cluster).await, 409, "still runs a standby");
    }

    set_placement(&fixture, json!({ "cluster": "eu" })).await;
    assert_eq!(planned("us").await, json!([]));
    admin.delete(&cluster).await.ok();
}

#[tokio::test]
async fn drain_plans_a_move_to_the_standby() {
    let fixture = start(|_| {}).await;
    allow_clusters(&fixture, &["eu", "us", "ap"]).await;
    let path = format!("{HANSE}/regions/eu/drainplan");

    for standby in ["us", "ap"] {
        set_placement(&fixture, json!({ "cluster": "eu", "standby": { "cluster": standby } })).await;
        assert_eq!(fixture.admin().get(&path).await.ok()["tenants"][0]["to"], standby);
    }
}
