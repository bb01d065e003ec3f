//! Tests of the fields that Hanse adds to the kinds of vCluster Platform.

use crate::fixture::{API, Client, Fixture};
use serde_json::{Value, json};

const TENANTS: &str = "namespaces/p-default/virtualclusterinstances";
const SPACES: &str = "namespaces/p-default/spaceinstances";

async fn apply(client: &Client, path: &str, kind: &str, spec: &Value) -> Value {
    let metadata = json!({ "name": "x" });
    let manifest = json!({ "apiVersion": "management.loft.sh/v1", "kind": kind, "metadata": metadata, "spec": spec });
    let url = format!("{path}?fieldManager=gitops");
    let headers = [("content-type", "application/apply-patch+yaml")];
    client
        .send(client.request("PATCH", &url, &headers, manifest.to_string()))
        .await
        .ok()
}

#[tokio::test]
async fn extension_survives_a_foreign_update_and_can_be_removed_on_purpose() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    fixture
        .put(&hanse_api::kinds::PLACEMENT_POLICIES, "", "any", json!({}))
        .await;

    for (collection, kind, field, value) in [
        (TENANTS, "VirtualClusterInstance", "simulatedNodes", json!(2)),
        (SPACES, "SpaceInstance", "ignoreWatchersSeconds", json!(0)),
        ("projects", "Project", "placementPolicy", json!("any")),
        ("clusters", "Cluster", "region", json!("eu")),
    ] {
        let path = format!("{API}/{collection}/x");
        let spec = json!({ "displayName": "X", field: value });
        let apply_and_drop_field = async || {
            let mut object = apply(&admin, &path, kind, &spec).await;
            object["spec"].as_object_mut().unwrap().remove(field).unwrap();
            object
        };

        let mut foreign = apply_and_drop_field().await;
        foreign["metadata"]["labels"] = json!({ "changed": "true" });
        let updated = admin.put(&path, &foreign).await.ok();
        assert_eq!(updated["spec"][field], value, "{kind}");
        assert_eq!(updated["metadata"]["generation"], foreign["metadata"]["generation"]);

        // The update has not taken the field from its manager.
        let applied = apply(&admin, &path, kind, &json!({ "displayName": "X" })).await;
        assert_eq!(applied["spec"][field], Value::Null, "{kind}");

        let complete = apply_and_drop_field().await;
        let replaced = admin.put(&format!("{path}?keepExtensions=false"), &complete).await.ok();
        assert_eq!(replaced["spec"][field], Value::Null, "{kind}");

        apply(&admin, &path, kind, &spec).await;
        let patched = admin.merge(&path, &json!({ "spec": { field: null } })).await.ok();
        assert_eq!(patched["spec"][field], Value::Null, "{kind}");
    }
}

#[tokio::test]
async fn annotation_of_the_vcluster_cli_becomes_a_field() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let key = "spec.hanse.dev/simulatedNodes";
    let request = |text: &str| json!({ "metadata": { "name": "x", "annotations": { key: text } } });

    let created = admin.post(&format!("{API}/{TENANTS}"), &request("2")).await.ok();
    assert_eq!(created["spec"]["simulatedNodes"], 2);
    assert_eq!(created["metadata"]["annotations"][key], Value::Null);

    let updated = admin.merge(&format!("{API}/{TENANTS}/x"), &request("3")).await.ok();
    assert_eq!(updated["spec"]["simulatedNodes"], 3);
    assert_eq!(updated["metadata"]["generation"], 2);
}

#[tokio::test]
async fn setting_without_effect_is_rejected() {
    let fixture = Fixture::start().await;
    let annotated = |key: &str| json!({ "metadata": { "annotations": { key: "eu" } } });
    let setting = |name: &str| json!({ "spec": { name: "eu" } });
    let defined = |instance: Value| json!({ "spec": { "template": { "instanceTemplate": instance } } });

    let templates = "virtualclustertemplates";
    for (collection, mut object, text) in [
        (TENANTS, annotated("hanse.dev/region"), "unknown annotation"),
        (TENANTS, annotated("spec.hanse.dev/regoin"), "unknown setting"),
        (TENANTS, annotated("spec.hanse.dev/storeKeys"), "whole number"),
        (TENANTS, defined(setting("storeKeys")), "whole number"),
        (SPACES, annotated("hanse.dev/region"), "unknown annotation"),
        (SPACES, setting("region"), "a space does not have"),
        ("projects", annotated("hanse.dev/region"), "unknown annotation"),
        ("clusters", annotated("hanse.dev/region"), "unknown annotation"),
        (
            templates,
            defined(annotated("spec.hanse.dev/region")),
            "unknown annotation",
        ),
        (templates, defined(setting("owner")), "unknown setting"),
        (templates, defined(setting("store")), "MultiRegion"),
        ("spacetemplates", defined(setting("region")), "a space does not have"),
    ] {
        object["metadata"]["name"] = json!("x");
        let response = fixture.admin().post(&format!("{API}/{collection}"), &object).await;
        response.fails(422);
        assert!(response.text.contains(text), "{object}: {}", response.text);
    }
}
