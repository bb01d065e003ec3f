//! Tests of agent revocation, both explicit and through the deletion of the cluster.

use crate::fixture::{API, Fixture};
use hanse_api::Timestamp;
use hanse_api::fleet::{AgentKey, agent_key};
use hanse_api::kinds::{AGENT_KEYS, DELETED_VIRTUAL_CLUSTERS, RETAINED_STORES};
use hanse_state::objects::{ObjectKey, Op};
use serde_json::{Value, json};

/// Registers the key of a cluster's agent, as enrolment does.
pub(crate) async fn enrol(fixture: &Fixture, cluster: &str, hash: &str) {
    let key = ObjectKey::new(&AGENT_KEYS, "", cluster);
    let record = agent_key(None, 0, cluster, Some(hash.to_owned()), Timestamp::from_millis(0));
    let value = serde_json::to_vec(&record).unwrap().into();
    fixture.objects.commit(vec![Op::Create { key, value }]).await.unwrap();
}

async fn stored_agent_key(fixture: &Fixture, cluster: &str) -> AgentKey {
    let key = ObjectKey::new(&AGENT_KEYS, "", cluster);
    let stored = fixture.objects.get(&key).await.unwrap().unwrap();
    serde_json::from_slice(&stored.value).unwrap()
}

#[tokio::test]
async fn agent_revocation_is_authorized_and_audited() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    enrol(&fixture, "eu", "abc").await;
    let path = format!("{API}/clusters/eu/agentrevocation");
    fixture.bob().post(&path, &json!({})).await.fails(403);
    admin
        .post(&format!("{API}/clusters/none/agentrevocation"), &json!({}))
        .await
        .fails(404);
    assert_eq!(admin.get(&path).await.code, 405);
    assert!(!stored_agent_key(&fixture, "eu").await.spec.is_revoked());
    let created = admin.post(&path, &json!({})).await.ok();
    assert_eq!(
        (&created["kind"], &created["metadata"]["name"]),
        (&json!("AgentRevocation"), &json!("eu"))
    );
    let spec = stored_agent_key(&fixture, "eu").await.spec;
    assert!(spec.is_revoked() && spec.revoked == ["abc"], "{spec:?}");
    let events = admin.get(&format!("{API}/events")).await.ok();
    let is_agent_key_event = |event: &&Value| event["status"]["objectRef"]["resource"] == "agentkeys";
    let event = events["items"]
        .as_array()
        .unwrap()
        .iter()
        .find(is_agent_key_event)
        .unwrap();
    assert_eq!(event["status"]["user"]["username"], "admin");
    assert!(
        event["status"]["requestURI"]
            .as_str()
            .unwrap()
            .ends_with("/eu/agentrevocation")
    );
}

#[tokio::test]
async fn agent_revocation_names_deleted_tenant_clusters_that_can_be_restored() {
    let fixture = Fixture::start().await;
    let store = json!({ "keys": { "newest": { "firstHolder": { "cluster": "eu" } } } });
    for name in ["old-1", "purged-1"] {
        fixture.put(&RETAINED_STORES, "p-default", name, store.clone()).await;
    }
    let record = json!({ "name": "old", "instance": {} });
    fixture
        .put(&DELETED_VIRTUAL_CLUSTERS, "p-default", "old-1", record)
        .await;

    let path = format!("{API}/clusters/eu/agentrevocation?dryRun=All");
    let response = fixture.admin().post(&path, &json!({})).await.ok();
    assert_eq!(response["status"]["tenants"], json!(["default/old (deleted)"]));
}

#[tokio::test]
async fn agent_stays_revoked_when_its_cluster_is_recreated() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let clusters = format!("{API}/clusters");
    let cluster = json!({ "metadata": { "name": "lab" }, "spec": {} });
    admin.post(&clusters, &cluster).await.ok();
    enrol(&fixture, "lab", "abc").await;
    admin.delete(&format!("{clusters}/lab?dryRun=All")).await.ok();
    assert!(
        !stored_agent_key(&fixture, "lab").await.spec.is_revoked(),
        "a dry run must not revoke the key"
    );
    admin.delete(&format!("{clusters}/lab")).await.ok();
    assert!(stored_agent_key(&fixture, "lab").await.spec.is_revoked());
    admin.post(&clusters, &cluster).await.ok();
    assert!(
        stored_agent_key(&fixture, "lab").await.spec.is_revoked(),
        "the key must stay revoked for a new cluster of the same name"
    );
}

#[tokio::test]
async fn configured_agent_values_are_served() {
    let fixture = Fixture::start().await;
    let values = fixture.admin().get("/clusters/agent-values/new").await.ok();
    assert_eq!(values, json!({ "autoUpgrade": false }));
}
