//! Tests of what a tenant cluster survives, and of the confirmation of changes that lower it.

use super::placement::{TENANTS, edit, start};
use crate::fixture::{API, Client, Fixture, TestResponse};
use hanse_api::fleet::Server;
use hanse_api::kinds::{
    BACKUP_STATES, CLUSTERS, PLACEMENT_POLICIES, SERVERS, SNAPSHOTS, STORE_GROUPS, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::tenants::loss::ANNOTATION_CONFIRM;
use hanse_gateway::{ClusterStatus, MembershipError};
use hanse_state::objects::Objects;
use serde_json::{Value, json};
use std::sync::Arc;

const HANSE: &str = "/kubernetes/management/apis/hanse.dev/v1";

/// One voter in each of three regions, and two further servers in `eu`. Group 1 has the three voters, and group 2 has
/// all servers of `eu`.
struct FiveServers;

#[async_trait::async_trait]
impl ClusterStatus for FiveServers {
    async fn servers(&self) -> Vec<Server> {
        let voters = ["eu-1", "us-1", "ap-1"];
        let groups = json!([{ "group": 1 }, { "group": 2 }]);
        let replicas = json!([{ "group": 1, "voters": voters }, { "group": 2, "voters": ["eu-1", "eu-2", "eu-3"] }]);
        let server = |name: &str| {
            let role = if voters.contains(&name) { "Voter" } else { "Learner" };
            let status = json!({ "online": true, "role": role, "groups": groups, "replicas": replicas });
            let server = json!({ "metadata": { "name": name }, "spec": { "region": &name[..2] }, "status": status });
            serde_json::from_value(server).unwrap()
        };
        ["eu-1", "eu-2", "eu-3", "us-1", "ap-1"].map(server).to_vec()
    }

    fn is_awaiting_agents(&self) -> bool {
        false
    }

    async fn remove(&self, _objects: &Objects, _name: &str, _id: u64) -> Result<(), MembershipError> {
        Err(MembershipError::Rejected("the test makes only dry runs".to_owned()))
    }

    async fn update_peer_address(&self, _id: u64, _address: &str) -> Result<(), MembershipError> {
        Ok(())
    }
}

/// Starts a gateway in which `demo` runs on `eu`, can fail over to `us`, and has its objects in `group`.
async fn start_in(group: &str) -> Fixture {
    let fixture = start(|deps| deps.cluster_status = Arc::new(FiveServers)).await;
    for name in ["eu", "us", "ap"] {
        edit(&fixture, &CLUSTERS, name, |it| {
            it["status"]["phase"] = "Initialized".into()
        })
        .await;
    }

    let regional = json!({ "region": "eu", "voters": ["eu-1", "eu-2", "eu-3"] });
    for (name, id, spec) in [
        ("tenants", 1, json!({ "class": "MultiRegion" })),
        ("local", 2, regional),
    ] {
        fixture.put(&STORE_GROUPS, "", name, spec).await;
        let status = json!({ "id": id, "established": true });
        edit(&fixture, &STORE_GROUPS, name, |it| it["status"] = status.clone()).await;
    }
    fixture.put(&PLACEMENT_POLICIES, "", "default", json!({})).await;
    let manual = json!({ "failover": { "enabled": false } });
    fixture.put(&PLACEMENT_POLICIES, "", "manual", manual).await;

    let status = json!({ "placement": { "cluster": "eu", "region": "eu" }, "store": { "group": group } });
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |it| {
        it["status"] = status.clone()
    })
    .await;
    fixture.bob().wait_for_code(&format!("{TENANTS}/demo"), 200).await;
    fixture
}

async fn survival(client: &Client) -> Value {
    client.get(&format!("{TENANTS}/demo?extended=live")).await.ok()["status"]["survival"].take()
}

/// Returns the confirmation code of a refusal that contains `text`.
#[track_caller]
fn code_of(response: &TestResponse, text: &str) -> Value {
    let status = response.fails(400);
    assert!(status["message"].as_str().unwrap().contains(text), "{status}");
    status["details"]["causes"].as_array().unwrap().last().unwrap()["message"].clone()
}

/// Checks that a patch of `spec` is refused with `text`, and accepted only with the code of that refusal.
async fn confirm(client: &Client, path: &str, spec: Value, text: &str) {
    let patch = |code: Value| json!({ "metadata": { "annotations": { ANNOTATION_CONFIRM: code } }, "spec": spec });
    let code = code_of(&client.merge(path, &json!({ "spec": spec })).await, text);
    code_of(&client.merge(path, &patch("wrong".into())).await, text);

    let changed = client.merge(path, &patch(code)).await.ok();
    assert!(
        changed["metadata"]["annotations"][ANNOTATION_CONFIRM].is_null(),
        "{changed}"
    );
}

#[tokio::test]
async fn member_sees_the_level_and_the_newest_usable_copy() {
    let fixture = start_in("tenants").await;
    let bob = fixture.bob();
    bob.get(&format!("{HANSE}/storegroups/tenants")).await.fails(403);
    assert_eq!(survival(&bob).await, json!({ "level": "Region", "objects": "Region" }));
    let listed = bob.get(&format!("{TENANTS}?extended=live")).await.ok();
    assert_eq!(listed["items"][0]["status"]["survival"]["level"], "Region");
    let stored = bob.get(&format!("{TENANTS}/demo?extended=true")).await.ok();
    assert!(stored["status"]["survival"].is_null());

    let day = |number: u32| format!("2026-01-0{number}T00:00:00Z");
    for (name, id, number, holder) in [
        ("installation", "uid-demo", 2, "us-1"),
        ("group-2", "uid-other", 9, "eu-1"),
        ("group-3", "uid-demo", 8, "lost-1"),
    ] {
        fixture.put(&BACKUP_STATES, "", name, json!({ "ids": [id] })).await;
        let latest = json!({ "name": name, "time": day(number), "sizeBytes": 1 });
        let status = json!({ "latest": latest, "location": { "servers": { holder: "any" } } });
        edit(&fixture, &BACKUP_STATES, name, |it| it["status"] = status.clone()).await;
    }
    assert_eq!(survival(&bob).await["lastBackup"], day(2));

    for (name, phase, region, number) in [
        ("good", "Completed", "eu", 3),
        ("damaged", "Unreadable", "", 4),
        ("lost", "Completed", "mars", 5),
    ] {
        let spec = json!({ "tenant": "demo", "tenantUID": "uid-demo" });
        fixture.put(&SNAPSHOTS, "p-default", name, spec).await;
        let status = json!({ "phase": phase, "region": region, "takenAt": day(number) });
        edit(&fixture, &SNAPSHOTS, name, |it| it["status"] = status.clone()).await;
    }
    assert_eq!(survival(&bob).await["lastBackup"], day(3));
}

/// Records a scheduled backup that has `demo`, and is kept on the server `holder`.
async fn back_up(fixture: &Fixture, holder: &str) {
    let name = format!("on-{holder}");
    fixture
        .put(&BACKUP_STATES, "", &name, json!({ "ids": ["uid-demo"] }))
        .await;

    let region = &holder[..2];
    let latest = json!({ "name": name, "time": "2026-01-01T00:00:00Z", "sizeBytes": 1 });
    let status = json!({ "latest": latest, "location": { "servers": { holder: region } } });
    edit(fixture, &BACKUP_STATES, &name, |it| it["status"] = status.clone()).await;
}

#[tokio::test]
async fn regional_tenant_says_whether_a_backup_outlasts_its_region() {
    let fixture = start_in("local").await;
    for (holder, expected) in [
        ("eu-2", "No replica or scheduled backup"),
        ("us-9", "No replica or scheduled backup"),
        ("us-1", "from a backup elsewhere"),
    ] {
        back_up(&fixture, holder).await;
        let caveats = survival(&fixture.bob()).await["caveats"].to_string();
        assert!(caveats.contains(expected), "{holder}: {caveats}");
    }
}

#[tokio::test]
async fn only_a_move_that_lowers_the_level_needs_a_confirmation() {
    let path = format!("{TENANTS}/demo/move");
    let fixture = start_in("tenants").await;
    let bob = fixture.bob();
    let refused = bob.post(&path, &json!({ "storeGroup": "local" })).await;
    let code = code_of(&refused, "from the loss of a region to nothing, because no other host");
    assert_eq!(survival(&bob).await["level"], "Region");

    let request = json!({ "storeGroup": "local", "confirmLoss": code });
    assert_eq!(bob.post(&path, &request).await.ok()["region"], "eu");
    bob.post(&path, &json!({ "abort": true })).await.ok();
    code_of(&bob.post(&path, &request).await, "protection");

    let regional = json!({ "group": "local", "region": "eu" });
    edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |it| {
        it["status"]["store"] = regional.clone()
    })
    .await;
    bob.post(&path, &json!({ "storeGroup": "tenants" })).await.ok();
}

#[tokio::test]
async fn end_of_failover_is_confirmed_for_a_tenant_a_project_and_a_policy() {
    let fixture = start_in("tenants").await;
    let admin = fixture.admin();
    let select = |name: &str| json!({ "placementPolicy": name });
    for (path, client) in [
        (format!("{TENANTS}/demo"), fixture.bob()),
        (format!("{API}/projects/default"), fixture.admin()),
    ] {
        confirm(&client, &path, select("manual"), "turns failover off").await;
        assert_eq!(survival(&admin).await["level"], "Nothing");
        client.merge(&path, &json!({ "spec": select("default") })).await.ok();
    }

    let path = format!("{HANSE}/placementpolicies/default");
    let patient = json!({ "spec": { "failover": { "afterSeconds": 60 } } });
    admin.merge(&path, &patient).await.ok();
    confirm(
        &admin,
        &path,
        json!({ "allowedRegions": ["eu"] }),
        "1 tenant cluster(s)",
    )
    .await;
}

#[tokio::test]
async fn only_a_drain_that_leaves_no_spare_host_is_confirmed() {
    let fixture = start_in("tenants").await;
    let admin = fixture.admin();
    let text = "default/demo: what it survives falls from the loss of a region to nothing";

    // `demo` runs in eu, and may fail over only to us.
    for (region, is_lowered) in [("eu", true), ("us", true), ("ap", false)] {
        let path = format!("{HANSE}/regions/{region}");
        let plan = admin.get(&format!("{path}/drainplan")).await.ok();
        assert_eq!(plan["lowers"].to_string().contains(text), is_lowered, "{plan}");

        if is_lowered {
            confirm(&admin, &path, json!({ "drain": true }), text).await;
        } else {
            admin.merge(&path, &json!({ "spec": { "drain": true } })).await.ok();
        }
        admin.merge(&path, &json!({ "spec": { "drain": false } })).await.ok();
    }
}

#[tokio::test]
async fn residency_is_confirmed_if_it_lowers_the_level_or_ends_the_last_outside_copy() {
    let path = format!("{API}/projects/default");
    let bind = |region: &str| json!({ "residency": { "regions": [region] } });

    for (group, text) in [
        ("tenants", "falls from the loss of a region to nothing"),
        ("local", "no longer have a copy outside region eu"),
    ] {
        let fixture = start_in(group).await;
        if group == "local" {
            edit(&fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |it| {
                it["status"]["store"]["region"] = "eu".into()
            })
            .await;
        }
        back_up(&fixture, "us-1").await;

        let admin = fixture.admin();
        fixture
            .bob()
            .merge(&path, &json!({ "spec": bind("eu") }))
            .await
            .fails(403);
        admin.merge(&path, &json!({ "spec": bind("us") })).await.fails(422);
        confirm(&admin, &path, bind("eu"), text).await;
    }
}

#[tokio::test]
async fn fewer_voters_are_confirmed() {
    let fixture = start_in("local").await;
    let path = format!("{HANSE}/storegroups/local");
    let text = "default/demo: what it survives falls from the loss of a server to nothing";
    confirm(&fixture.admin(), &path, json!({ "voters": ["eu-1"] }), text).await;
}

#[tokio::test]
async fn dry_run_of_a_removal_names_the_tenants_that_it_lowers() {
    let fixture = start_in("tenants").await;
    let admin = fixture.admin();
    for name in ["us-1", "eu-2"] {
        fixture.put(&SERVERS, "", name, json!({})).await;
    }

    for (path, is_lowered) in [
        (format!("{HANSE}/servers/us-1"), true),
        (format!("{HANSE}/servers/eu-2"), false),
        (format!("{API}/clusters/us"), true),
        (format!("{API}/clusters/ap"), false),
    ] {
        let response = admin.delete(&format!("{path}?dryRun=All")).await;
        response.ok();
        let warnings = format!("{:?}", response.headers);
        assert_eq!(warnings.contains("default/demo"), is_lowered, "{path}: {warnings}");
    }

    let path = format!("{API}/clusters/us/agentrevocation?dryRun=All");
    let lowers = admin.post(&path, &json!({})).await.ok()["status"]["lowers"].to_string();
    assert!(lowers.contains("no other host can run it"), "{lowers}");
}
