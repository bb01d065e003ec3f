//! Tests of the permission to delete a tenant cluster by force.

use crate::fixture::{API, Fixture};
use hanse_api::fleet::TenantStore;
use hanse_api::kinds::TENANT_STORES;
use hanse_state::objects::ObjectKey;
use serde_json::json;

async fn is_forced(fixture: &Fixture) -> bool {
    let key = ObjectKey::new(&TENANT_STORES, "p-lab", "stuck");
    let stored = fixture.objects.get(&key).await.unwrap().unwrap();
    let store: TenantStore = serde_json::from_slice(&stored.value).unwrap();
    store.spec.force_deletion
}

#[tokio::test]
async fn forced_deletion_needs_more_than_ownership() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let members = |role: &str| json!([{ "kind": "User", "name": "bob", "clusterRole": role }]);
    let project =
        json!({ "metadata": { "name": "lab" }, "spec": { "members": members("loft-management-project-user") } });
    admin.post(&format!("{API}/projects"), &project).await.ok();
    let tenants = format!("{API}/namespaces/p-lab/virtualclusterinstances");
    let tenant = json!({ "metadata": { "name": "stuck" }, "spec": { "owner": { "user": "bob" } } });
    admin.post(&tenants, &tenant).await.ok();
    fixture
        .put(&TENANT_STORES, "p-lab", "stuck", json!({ "cluster": "eu" }))
        .await;
    let path = format!("{tenants}/stuck");
    let force = format!("{tenants}/stuck/forcedeletion");
    bob.get(&path).await.ok();
    bob.post(&force, &json!({})).await.fails(403);
    assert_eq!(admin.get(&force).await.code, 405);
    admin
        .post(&format!("{tenants}/none/forcedeletion"), &json!({}))
        .await
        .fails(404);
    admin.post(&format!("{force}?dryRun=All"), &json!({})).await.ok();
    assert!(!is_forced(&fixture).await);
    let promotion = json!({ "spec": { "members": members("loft-management-project-admin") } });
    admin.merge(&format!("{API}/projects/lab"), &promotion).await.ok();
    bob.post(&force, &json!({})).await.ok();
    assert!(is_forced(&fixture).await);
    assert!(admin.get(&path).await.ok()["metadata"]["deletionTimestamp"].is_string());
}
