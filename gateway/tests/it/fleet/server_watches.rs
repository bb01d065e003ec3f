//! Watches of servers, whose status is sampled instead of stored.

use crate::fixture::Fixture;
use hanse_api::fleet::Server;
use hanse_api::kinds::SERVERS;
use hanse_gateway::{ClusterStatus, MembershipError};
use hanse_state::objects::Objects;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const PATH: &str = "/kubernetes/management/apis/hanse.dev/v1/servers";

/// Reports `eu-1` as online, and `us-1` as online until the flag is set.
#[derive(Default)]
struct TwoServers {
    is_us_down: AtomicBool,
}

#[async_trait::async_trait]
impl ClusterStatus for TwoServers {
    async fn servers(&self) -> Vec<Server> {
        let server = |name: &str, online: bool| {
            let mut server = Server::default();
            server.metadata.name = name.into();
            server.status.online = online;
            server
        };
        let is_us_down = self.is_us_down.load(Ordering::SeqCst);
        vec![server("eu-1", true), server("us-1", !is_us_down)]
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

#[tokio::test]
async fn watch_delivers_changes_of_the_status() {
    let servers = Arc::new(TwoServers::default());
    let fixture = Fixture::with(|deps| deps.cluster_status = servers.clone()).await;
    for name in ["eu-1", "us-1"] {
        fixture.put(&SERVERS, "", name, json!({ "region": "eu" })).await;
    }
    fixture.bob().get(&format!("{PATH}?watch=1")).await.fails(403);
    let admin = fixture.admin();
    let list = admin.get(PATH).await.ok();
    let listed = list["metadata"]["resourceVersion"].as_str().unwrap();
    let from_list = format!("{PATH}?watch=1&resourceVersion={listed}");
    let mut all = admin.watch(&from_list).await;
    let selected = format!("{from_list}&fieldSelector=metadata.name%3Dus-1");
    let mut one = admin.watch(&selected).await;

    // The status may have changed since the list, so the first sample is sent in full.
    assert_eq!(all.brief().await, "MODIFIED eu-1");
    assert_eq!(all.brief().await, "MODIFIED us-1");
    assert_eq!(one.brief().await, "MODIFIED us-1");

    servers.is_us_down.store(true, Ordering::SeqCst);
    for watch in [&mut all, &mut one] {
        let event = watch.next().await.unwrap();
        let metadata = &event["object"]["metadata"];
        let status = &event["object"]["status"];
        assert_eq!((&metadata["name"], &status["online"]), (&json!("us-1"), &json!(false)));
        let revision: i64 = metadata["resourceVersion"].as_str().unwrap().parse().unwrap();
        assert!(revision >= listed.parse::<i64>().unwrap(), "{event}");
    }

    fixture.remove(&SERVERS, "", "us-1").await;
    assert_eq!(all.brief().await, "DELETED us-1");
    assert_eq!(all.brief().await, "MODIFIED eu-1");
}
