//! Admission of drills. No server runs them here, so an admitted drill stays pending.

use crate::fixture::Fixture;
use hanse_api::fleet::{MemberRole, Server};
use hanse_api::kinds::REGIONS;
use hanse_gateway::{ClusterStatus, MembershipError};
use hanse_state::objects::Objects;
use serde_json::{Value, json};
use std::sync::Arc;

const PATH: &str = "/kubernetes/management/apis/hanse.dev/v1/drills";

/// Reports one voter in each of `eu`, `us` and `ap`. The one in `ap` is offline.
pub struct ThreeServers;

#[async_trait::async_trait]
impl ClusterStatus for ThreeServers {
    async fn servers(&self) -> Vec<Server> {
        let server = |region: &str| {
            let mut server = Server::default();
            server.metadata.name = format!("{region}-1");
            server.spec.region = region.into();
            server.status.online = region != "ap";
            server.status.role = MemberRole::Voter;
            server
        };
        ["eu", "us", "ap"].map(server).into()
    }

    fn is_awaiting_agents(&self) -> bool {
        false
    }

    async fn remove(&self, _objects: &Objects, _name: &str, _id: u64) -> Result<(), MembershipError> {
        Ok(())
    }

    async fn update_peer_address(&self, _id: u64, _address: &str) -> Result<(), MembershipError> {
        Ok(())
    }
}

async fn start() -> Fixture {
    let fixture = Fixture::with(|deps| deps.cluster_status = Arc::new(ThreeServers)).await;
    for region in ["us", "ap"] {
        fixture.put(&REGIONS, "", region, json!({})).await;
    }
    fixture
}

fn drill(name: &str, region: &str, seconds: u32) -> Value {
    json!({
        "apiVersion": "hanse.dev/v1", "kind": "Drill", "metadata": { "name": name },
        "spec": { "region": region, "durationSeconds": seconds },
    })
}

#[tokio::test]
async fn unsafe_drill_is_rejected_before_anything_changes() {
    let fixture = start().await;
    let admin = fixture.admin();
    fixture.bob().post(PATH, &drill("a", "ap", 60)).await.fails(403);
    for (region, seconds, code, text) in [
        ("mars", 60, 422, "no such region; choose one of"),
        ("ap", 9, 422, "spec.durationSeconds"),
        ("us", 60, 409, "bring server ap-1 back online"),
    ] {
        let status = admin.post(PATH, &drill("a", region, seconds)).await.fails(code);
        assert!(status["message"].as_str().unwrap().contains(text), "{status}");
    }
    admin
        .post(&format!("{PATH}?dryRun=All"), &drill("a", "ap", 60))
        .await
        .ok();
    assert_eq!(admin.get(PATH).await.ok()["items"], json!([]));
}

#[tokio::test]
async fn only_one_drill_runs_and_it_cannot_be_changed_or_deleted() {
    let fixture = start().await;
    let admin = fixture.admin();
    let drills = ["a", "b", "c", "d"].map(|name| drill(name, "ap", 60));
    let responses = futures::future::join_all(drills.iter().map(|drill| admin.post(PATH, drill))).await;
    let (created, rejected): (Vec<_>, Vec<_>) = responses.iter().partition(|response| response.code.is_success());
    assert_eq!(created.len(), 1);
    for response in rejected {
        assert!(
            response.fails(409)["message"]
                .as_str()
                .unwrap()
                .contains("is still running")
        );
    }
    let one = format!("{PATH}/{}", created[0].json()["metadata"]["name"].as_str().unwrap());
    admin
        .merge(&one, &json!({ "spec": { "region": "us" } }))
        .await
        .fails(422);
    let status = json!({ "status": { "phase": "Running" } });
    admin.merge(&format!("{one}/status"), &status).await.fails(422);
    admin
        .merge(&one, &json!({ "metadata": { "labels": { "a": "b" } } }))
        .await
        .ok();
    admin.delete(&one).await.fails(409);
}
