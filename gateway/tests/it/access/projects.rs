//! Tests that a terminating project waits for its contents to be deleted, like a Kubernetes namespace.

use crate::fixture::{API, Client, Fixture};
use hanse_api::kinds::{APP_INSTANCES, PROJECTS, USERS};
use hanse_state::objects::{ObjectKey, Op};
use hanse_testkit::eventually;
use serde_json::{Value, json};

const SHOP: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects/shop";
const VCIS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-shop/virtualclusterinstances";
const SECRETS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-shop/projectsecrets";
const CORE: &str = "/kubernetes/management/api/v1/namespaces/p-shop";
const LEASES: &str = "/kubernetes/management/apis/coordination.k8s.io/v1/namespaces/p-shop/leases";

fn named(name: &str) -> Value {
    json!({ "metadata": { "name": name } })
}

/// Stands in for the tenant cluster controller: waits until the cluster is terminating, then removes its finalizers.
async fn finalize_tenant(client: &Client, name: &str) {
    let path = format!("{VCIS}/{name}");
    eventually("it to be marked", async || {
        client.get(&path).await.ok()["metadata"]["deletionTimestamp"].is_string()
    })
    .await
    .unwrap();
    let free = json!({ "metadata": { "finalizers": null } });
    client.merge(&path, &free).await.ok();
}

/// Creates the project `shop` with one object of every kind, and the tenant clusters `names`.
async fn create_shop(client: &Client, names: &[&str]) {
    client.post(&format!("{API}/projects"), &named("shop")).await.ok();
    for name in names {
        client.post(VCIS, &named(name)).await.ok();
    }
    let secret = json!({ "metadata": { "name": "s" }, "spec": { "data": { "a": "YQ==" } } });
    client.post(SECRETS, &secret).await.ok();
    client.post(LEASES, &named("l")).await.ok();
    for kind in ["secrets", "configmaps", "serviceaccounts"] {
        client.post(&format!("{CORE}/{kind}"), &named("x")).await.ok();
    }
    let event = json!({
        "metadata": { "name": "e" }, "involvedObject": { "kind": "Project", "namespace": "p-shop", "name": "shop" },
    });
    client.post(&format!("{CORE}/events"), &event).await.ok();
}

#[tokio::test]
async fn terminating_project_rejects_new_objects_and_waits_for_its_contents() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    create_shop(&admin, &["a", "b"]).await;
    let dry = admin.delete(&format!("{SHOP}?dryRun=All")).await;
    assert!(dry.ok()["metadata"]["deletionTimestamp"].is_string());
    let warning = dry.headers["warning"].to_str().unwrap();
    assert!(
        warning.contains("also deletes its tenant clusters") && warning.contains("a, b"),
        "{warning}"
    );
    let existing = admin.get(SHOP).await.ok();
    assert_eq!(existing["metadata"].get("deletionTimestamp"), None, "{existing}");
    admin.delete(&format!("{VCIS}/a?dryRun=All")).await.ok();
    let other = json!({ "preconditions": { "uid": "other" } }).to_string();
    let json_body = [("content-type", "application/json")];
    admin
        .send(admin.request("DELETE", SHOP, &json_body, other))
        .await
        .fails(409);

    let marked = admin.delete(SHOP).await;
    assert!(marked.headers.contains_key("warning"));
    assert_eq!(marked.ok()["metadata"]["finalizers"], json!(["hanse.dev/contents"]));
    let namespace = admin.get("/kubernetes/management/api/v1/namespaces/p-shop").await.ok();
    assert_eq!(namespace["status"]["phase"], "Terminating");
    for collection in [
        VCIS.to_owned(),
        SECRETS.to_owned(),
        format!("{CORE}/configmaps"),
        LEASES.to_owned(),
    ] {
        let rejected = admin.post(&collection, &named("late")).await.fails(403);
        assert_eq!(
            rejected["details"]["causes"][0]["reason"], "NamespaceTerminating",
            "{rejected}"
        );
    }
    let unheld = json!({ "metadata": { "finalizers": null } });
    let rejected = admin.merge(SHOP, &unheld).await.fails(422);
    assert!(
        rejected["message"]
            .as_str()
            .unwrap()
            .contains("is removed automatically"),
        "{rejected}"
    );

    finalize_tenant(&admin, "a").await;
    admin.get(SHOP).await.ok();
    finalize_tenant(&admin, "b").await;
    admin.wait_for_code(SHOP, 404).await;
    let record = "/kubernetes/management/apis/hanse.dev/v1/deletedprojects/shop";
    admin.delete(record).await.ok();
    admin.wait_for_code(record, 404).await;
    // A new project with the same name starts empty.
    admin.post(&format!("{API}/projects"), &named("shop")).await.ok();
    for kind in ["events", "configmaps", "secrets", "serviceaccounts"] {
        assert_eq!(admin.get(&format!("{CORE}/{kind}")).await.ok()["items"], json!([]));
    }
    assert_eq!(admin.get(LEASES).await.ok()["items"], json!([]));
}

#[tokio::test]
async fn protected_tenant_cluster_blocks_its_own_and_its_projects_deletion() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    create_shop(&admin, &["a", "b"]).await;
    let protect = |value: Value| json!({ "metadata": { "annotations": { "loft.sh/non-deletable": value } } });
    let tenant = format!("{VCIS}/b");
    admin.merge(&tenant, &protect("true".into())).await.ok();
    for path in [tenant.as_str(), SHOP] {
        for query in ["", "?dryRun=All", "?propagationPolicy=Foreground"] {
            let rejected = admin.delete(&format!("{path}{query}")).await.fails(403);
            let message = rejected["message"].as_str().unwrap();
            assert!(message.contains("\"b\" is forbidden: it is protected"), "{message}");
        }
    }
    // The unprotected tenant cluster was not deleted either.
    let first = admin.get(&format!("{VCIS}/a")).await.ok();
    assert_eq!(first["metadata"].get("deletionTimestamp"), None);
    admin.merge(&tenant, &protect(Value::Null)).await.ok();
    admin.merge(SHOP, &protect("true".into())).await.ok();
    admin.delete(SHOP).await.fails(403);
    admin.merge(SHOP, &protect("false".into())).await.ok();
    admin.delete(SHOP).await.ok();
    finalize_tenant(&admin, "a").await;
    finalize_tenant(&admin, "b").await;
    admin.wait_for_code(SHOP, 404).await;
}

/// Permission to delete a project does not imply permission to delete its contents.
#[tokio::test]
async fn deleting_a_project_requires_permission_to_delete_its_contents() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    admin.post(&format!("{API}/projects"), &named("shop")).await.ok();
    admin.post(VCIS, &named("a")).await.ok();
    let roles = format!("{API}/clusterroletemplates");
    let rule = |resources: Value| json!([{ "verbs": ["delete"], "apiGroups": ["management.loft.sh"], "resources": resources }]);
    let template = |resources: Value| {
        json!({
            "metadata": { "name": "cleaner" },
            "spec": { "management": true, "clusterRoleTemplate": { "rules": rule(resources) } },
        })
    };
    admin.post(&roles, &template(json!(["projects"]))).await.ok();
    let bob_spec = json!({ "username": "bob", "clusterRoles": [{ "name": "cleaner" }] });
    fixture.put(&USERS, "", "bob", bob_spec).await;
    let dry_run_delete = async || bob.delete(&format!("{SHOP}?dryRun=All")).await;
    eventually("the error to name the blocking resource", async || {
        dry_run_delete().await.text.contains("virtualclusterinstances")
    })
    .await
    .unwrap();
    dry_run_delete().await.fails(403);
    let more = json!({ "spec": template(json!(["projects", "virtualclusterinstances"]))["spec"] });
    admin.merge(&format!("{roles}/cleaner"), &more).await.ok();
    eventually("the deletion to be allowed", async || {
        dry_run_delete().await.code == 200
    })
    .await
    .unwrap();
    bob.delete(SHOP).await.ok();
    finalize_tenant(&admin, "a").await;
    admin.wait_for_code(SHOP, 404).await;
}

#[tokio::test]
async fn apps_are_not_uninstalled_from_a_tenant_cluster_whose_deletion_has_failed() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    create_shop(&admin, &["a"]).await;
    fixture.put(&APP_INSTANCES, "p-shop", "db", json!({})).await;
    // Without a retention, the secrets are deleted after the apps, and so show that the collector has passed them.
    let annotate = |key: &str, value: &str| json!({ "metadata": { "annotations": { key: value } } });
    admin
        .merge(SHOP, &json!({ "spec": { "limits": { "undelete-seconds": "0" } } }))
        .await
        .ok();
    let terminating = admin.delete(&format!("{SHOP}?dryRun=All")).await.ok();
    admin
        .merge(&format!("{VCIS}/a"), &annotate("loft.sh/non-deletable", "true"))
        .await
        .ok();
    let key = ObjectKey::new(&PROJECTS, "", "shop");
    let value = terminating.to_string().into();
    let expected = fixture.objects.get(&key).await.unwrap().unwrap().revision;
    fixture
        .objects
        .commit(vec![Op::Update { key, value, expected }])
        .await
        .unwrap();
    admin.wait_for_code(&format!("{SECRETS}/s"), 404).await;
    let app = admin
        .get(&format!("{API}/namespaces/p-shop/appinstances/db"))
        .await
        .ok();
    assert_eq!(app["metadata"].get("deletionTimestamp"), None);
}
