//! Tests the admission of external tenant clusters, and their registration tokens.

use crate::access::grantors::{bob_and_ann, set_members, take_over};
use crate::fixture::{API, Fixture};
use hanse_api::kinds::PROJECTS;
use hanse_api::tenants::external::TokenProof;
use serde_json::{Value, json};

fn tenants() -> String {
    format!("{API}/namespaces/p-default/virtualclusterinstances")
}

/// Returns the instance that `vcluster platform add vcluster` creates.
fn instance() -> Value {
    let template = json!({ "metadata": {}, "pro": {}, "helmRelease": { "chart": { "version": "0.36.1" } } });
    json!({ "metadata": { "name": "legacy" }, "spec": { "external": true, "networkPeer": true, "template": template } })
}

#[tokio::test]
async fn only_the_first_owner_gets_a_token_and_it_is_no_credential() {
    let fixture = Fixture::start().await;
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-user" });
    let project = json!({ "members": [member], "requireTemplate": { "disabled": true } });
    fixture.put(&PROJECTS, "", "default", project).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let created = bob.post(&tenants(), &instance()).await.ok();
    let path = format!("{}/legacy", tenants());
    let key_path = format!("{path}/accesskey");

    let issued = bob.get(&key_path).await.ok();
    let token = issued["accessKey"].as_str().unwrap();
    let proof = TokenProof::of(token).unwrap();
    assert_eq!(created["metadata"]["uid"], proof.tenant);
    let stored = bob.get(&path).await.ok().to_string();
    assert!(stored.contains("registrationHash") && !stored.contains(&proof.digest) && !stored.contains(token));
    fixture.client(Some(token.to_owned())).get(&path).await.fails(401);

    admin.get(&key_path).await.fails(403);
    let transfer = json!({ "spec": { "owner": { "user": "admin" } } });
    admin.merge(&path, &transfer).await.ok();
    admin.get(&key_path).await.fails(403);
}

#[tokio::test]
async fn external_tenant_cannot_be_managed_or_pointed_at_a_vcluster() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    admin.post(&tenants(), &instance()).await.ok();
    let annotation = |key: &str, value: &str| json!({ "metadata": { "annotations": { key: value } } });
    let release = |release: Value| json!({ "spec": { "template": { "helmRelease": release } } });
    let flag = |external: bool| json!({ "spec": { "external": external } });
    let status = |field: &str| json!({ "status": { field: "forged" } });
    for (path, patch, field) in [
        ("legacy", annotation("sleepmode.loft.sh/force", "true"), "force"),
        ("legacy", annotation("sleepmode.loft.sh/sleep-after", "600"), "after"),
        (
            "legacy",
            json!({ "spec": { "chartVersion": "0.36.2" } }),
            "chartVersion",
        ),
        (
            "legacy",
            release(json!({ "chart": { "version": "0.36.2" } })),
            "version",
        ),
        ("legacy", release(json!({ "values": "sync: {}" })), "spec.template"),
        ("legacy", flag(false), "spec.external"),
        ("demo", flag(true), "spec.external"),
        ("legacy/status", status("serviceUID"), "serviceUID"),
        ("demo/status", status("serviceUID"), "serviceUID"),
        ("legacy/status", status("registrationHash"), "registrationHash"),
    ] {
        let status = admin.merge(&format!("{}/{path}", tenants()), &patch).await.fails(422);
        let message = status["message"].as_str().unwrap();
        assert!(
            message.contains(field) && message.contains("Forbidden"),
            "{patch}: {message}"
        );
    }
    let share = json!({ "spec": { "extraAccessRules": [{ "users": ["bob"], "clusterRole": "view" }] } });
    admin.merge(&format!("{}/legacy", tenants()), &share).await.ok();
}

#[tokio::test]
async fn registration_ends_with_its_grantor_and_the_project_cannot_keep_it() {
    let fixture = Fixture::start().await;
    let (bob, ann) = bob_and_ann(&fixture).await;
    let path = format!("{}/legacy", tenants());
    let api = "/kubernetes/project/default/virtualcluster/legacy/api";
    bob.post(&tenants(), &instance()).await.ok();
    bob.get(&format!("{path}/accesskey")).await.ok();
    set_members(&fixture, &[("ann", "admin")]).await;
    ann.merge(&path, &json!({ "spec": { "owner": { "user": "ann" } } }))
        .await
        .ok();
    take_over(&ann, &path).await.fails(400);
    ann.get(api).await.fails(403);
    take_over(&fixture.admin(), &path).await.ok();
    // The request is authorized, but no agent has found the vCluster.
    ann.get(api).await.fails(503);
}
