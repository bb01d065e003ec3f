//! Fields of vCluster Platform that Hanse does not implement are never ignored silently.

use crate::fixture::{API, Fixture};
use serde_json::{Value, json};

fn spec_supported(object: &Value) -> Option<&Value> {
    let conditions = object["status"]["conditions"].as_array()?;
    conditions.iter().find(|condition| condition["type"] == "SpecSupported")
}

#[tokio::test]
async fn a_kind_with_conditions_names_unsupported_fields_until_they_are_removed() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for (plural, field, value, status) in [
        ("projects", "requirePreset", json!({ "enabled": true }), "False"),
        ("clusters", "managementNamespace", json!("loft"), "True"),
    ] {
        let object = json!({ "metadata": { "name": "x" }, "spec": { field: value } });
        let created = admin.post(&format!("{API}/{plural}"), &object).await;
        let condition = spec_supported(&created.ok()).unwrap().clone();
        assert_eq!(condition["status"], status);
        assert!(
            condition["message"]
                .as_str()
                .unwrap()
                .contains(&format!("spec.{field}"))
        );
        let removal = json!({ "spec": { field: null } });
        let updated = admin.merge(&format!("{API}/{plural}/x"), &removal).await;
        assert_eq!(spec_supported(&updated.ok()), None, "{plural}");
    }
}

/// Returns a provider of Metal3 hosts with one node type.
fn metal3(selector: Value) -> Value {
    let resources = json!({ "cpu": 2, "memory": "4Gi" });
    json!({ "metal3": {
        "clusterRef": { "cluster": "eu", "namespace": "hosts" }, "deploy": { "dhcp": { "enabled": true } },
        "nodeTypes": [{ "name": "a", "resources": resources, "bareMetalHosts": { "selector": selector } }],
    }})
}

#[tokio::test]
async fn unsupported_field_is_stored_with_a_warning_unless_that_is_unsafe() {
    let fixture = Fixture::start().await;
    let git = json!({ "git": { "repository": "https://example.com/a.git", "credentials": { "secretName": "a" } } });
    let terraform = json!({
        "properties": { "script": "x".repeat(2000) },
        "terraform": { "nodeEnvironmentTemplate": git },
    });
    let by_rack = json!({ "matchExpressions": [{ "key": "rack", "operator": "Exists" }] });
    let script = json!({ "bash": { "script": "id" } });
    for (index, (plural, spec, code, text)) in [
        (
            "teams",
            json!({ "imagePullSecrets": [{ "secretName": "x" }] }),
            201,
            "spec.imagePullSecrets has no effect",
        ),
        (
            "clusterroletemplates",
            json!({ "management": true, "clusters": ["eu"] }),
            201,
            "spec.clusters is not needed",
        ),
        (
            "apps",
            json!({ "config": script, "manifests": "a" }),
            201,
            "spec.manifests has no effect",
        ),
        (
            "apps",
            json!({ "config": script, "clusters": ["eu"] }),
            422,
            "spec.clusters",
        ),
        (
            "nodeproviders",
            terraform,
            201,
            "nodeEnvironmentTemplate.git.credentials has no effect",
        ),
        (
            "nodeproviders",
            json!({ "bcm": { "endpoint": "a" } }),
            201,
            "spec.bcm has no effect",
        ),
        (
            "nodeproviders",
            metal3(json!({})),
            201,
            "spec.metal3.deploy has no effect",
        ),
        ("nodeproviders", metal3(by_rack), 422, "selector.matchExpressions"),
    ]
    .into_iter()
    .enumerate()
    {
        let object = json!({ "metadata": { "name": format!("x{index}") }, "spec": spec });
        let response = fixture
            .admin()
            .post(&format!("{API}/{plural}?fieldValidation=Strict"), &object)
            .await;
        let report = response
            .headers
            .get("warning")
            .map_or(&*response.text, |value| value.to_str().unwrap());
        assert!(response.code == code && report.contains(text), "{plural}: {report}");
    }
}
