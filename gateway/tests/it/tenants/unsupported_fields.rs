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
    for (plural, field, value) in [
        ("projects", "vault", json!({ "enabled": true })),
        ("clusters", "managementNamespace", json!("loft")),
    ] {
        let object = json!({ "metadata": { "name": "x" }, "spec": { field: value } });
        let created = admin.post(&format!("{API}/{plural}"), &object).await;
        let condition = spec_supported(&created.ok()).unwrap().clone();
        assert_eq!(condition["status"], "False");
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

#[tokio::test]
async fn a_kind_without_conditions_rejects_unsupported_fields() {
    let fixture = Fixture::start().await;
    for (plural, spec, field) in [
        (
            "teams",
            json!({ "imagePullSecrets": [{ "secretName": "x" }] }),
            "spec.imagePullSecrets",
        ),
        ("clusterroletemplates", json!({ "clusters": ["eu"] }), "spec.clusters"),
        (
            "clusteraccesses",
            json!({ "clusters": ["eu"], "localClusterAccessTemplate": { "spec": { "priority": 5 } } }),
            "spec.localClusterAccessTemplate.spec.priority",
        ),
    ] {
        let object = json!({ "metadata": { "name": "x" }, "spec": spec });
        let response = fixture.admin().post(&format!("{API}/{plural}"), &object).await;
        let status = response.json();
        assert_eq!(status["code"], 422, "{status}");
        assert_eq!(status["details"]["causes"][0]["field"], field, "{status}");
    }
}
