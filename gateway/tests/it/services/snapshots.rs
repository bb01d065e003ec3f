//! Admission of snapshots.

use crate::apiserver::schema_properties::collection;
use crate::fixture::{API, Fixture};
use hanse_api::kinds::{PROJECTS, SNAPSHOTS, VIRTUAL_CLUSTER_INSTANCES};
use serde_json::{Value, json};

/// Stores the tenant cluster of the example, which has run before.
pub async fn put_tenant(fixture: &Fixture, spec: Value) {
    fixture
        .put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "staging", spec)
        .await;
    let path = format!("{API}/namespaces/p-default/virtualclusterinstances/staging/status");
    let status = json!({ "status": { "kubernetesVersion": "1.36.0" } });
    fixture.admin().merge(&path, &status).await.ok();
}

#[tokio::test]
async fn owner_with_a_weaker_role_gets_no_snapshot_even_after_deleting_the_tenant() {
    let fixture = Fixture::start().await;
    let all = collection(&SNAPSHOTS).0;
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-user" });
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": [member] }))
        .await;
    let spec = json!({ "owner": { "user": "bob" }, "template": { "access": { "defaultClusterRole": "view" } } });
    put_tenant(&fixture, spec).await;
    let bob = fixture.bob();
    let one = format!("{all}/a");
    let snapshot = json!({ "metadata": { "name": "a" }, "spec": { "tenant": "staging" } });
    bob.post(&all, &snapshot).await.fails(403);
    fixture.admin().post(&all, &snapshot).await.ok();
    bob.get(&one).await.ok();
    bob.delete(&one).await.fails(403);
    fixture.remove(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "staging").await;
    bob.delete(&one).await.fails(403);
    assert_eq!(bob.get(&all).await.ok()["items"], json!([]));
}

#[tokio::test]
async fn external_tenant_is_rejected() {
    let fixture = Fixture::start().await;
    fixture
        .put(
            &VIRTUAL_CLUSTER_INSTANCES,
            "p-default",
            "demo",
            json!({ "external": true }),
        )
        .await;
    let snapshot = json!({ "metadata": { "name": "a" }, "spec": { "tenant": "demo" } });
    let response = fixture.admin().post(&collection(&SNAPSHOTS).0, &snapshot).await;
    assert!(
        response.code == 422 && response.text.contains("not in Hanse"),
        "{}",
        response.text
    );
}
