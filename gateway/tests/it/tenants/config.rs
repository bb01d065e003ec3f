//! Admission of the inline definitions of tenant clusters.

use crate::fixture::{API, Fixture};
use serde_json::{Value, json};

fn tenants() -> String {
    format!("{API}/namespaces/p-default/virtualclusterinstances")
}

fn tenant(definition: &Value) -> Value {
    json!({ "metadata": { "name": "t" }, "spec": { "template": definition } })
}

#[tokio::test]
async fn invalid_definition_is_rejected_with_its_field() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let values = |text: &str| json!({ "helmRelease": { "values": text } });
    let arguments = "controlPlane: {distro: {k8s: {apiServer: {extraArgs: [--token-auth-file=/etc/passwd]}}}}";
    let pool = json!({ "name": "a", "disruption": { "budgets": [{ "nodes": 1, "schedule": "0 0 , * *", "duration": "1h" }] } });
    let pools = |count: usize| {
        let entry = json!({ "provider": "p", "dynamic": vec![&pool; count] });
        values(&json!({ "privateNodes": { "enabled": true, "autoNodes": vec![entry; count] } }).to_string())
    };
    let cases = [
        (
            pools(1),
            "helmRelease.values[privateNodes.autoNodes[0].dynamic[0].disruption.budgets[0].schedule]",
        ),
        (pools(6), "helmRelease.values[privateNodes.autoNodes]"),
        (values("a: ["), "helmRelease.values"),
        (
            values(arguments),
            "helmRelease.values[controlPlane.distro.k8s.apiServer.extraArgs]",
        ),
        (
            values("networking: {serviceCIDR: 127.0.0.0/16}"),
            "helmRelease.values[networking.serviceCIDR]",
        ),
        (json!({ "objects": "kind: Secret" }), "objects"),
    ];
    let check = |status: Value, field: &str| {
        assert_eq!(status["code"], 422, "{status}");
        assert_eq!(
            status["details"]["causes"][0]["field"],
            format!("spec.template.{field}"),
            "{status}"
        );
    };
    for (definition, field) in &cases {
        check(admin.post(&tenants(), &tenant(definition)).await.json(), field);
    }
    admin.post(&tenants(), &tenant(&json!({}))).await.ok();
    for (definition, field) in &cases {
        check(
            admin
                .merge(&format!("{}/t", tenants()), &tenant(definition))
                .await
                .json(),
            field,
        );
    }
}

#[tokio::test]
async fn changing_what_vcluster_yaml_installs_needs_the_permission_to_grant_access() {
    let fixture = Fixture::start().await;
    let project = json!({ "members": [{ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-user" }],
        "requireTemplate": { "disabled": true } });
    fixture.put(&hanse_api::kinds::PROJECTS, "", "default", project).await;
    let mut shared = tenant(&json!({}));
    shared["spec"]["access"] = json!([{ "users": ["bob"], "verbs": ["get", "patch", "update"] }]);
    fixture.admin().post(&tenants(), &shared).await.ok();
    let manifests = "{apiVersion: v1, kind: Secret, metadata: {name: a}}";
    let chart = json!({ "chart": { "name": "a", "repo": "https://example.com" } });
    let deploy = |section: Value| json!({ "experimental": { "deploy": { "vcluster": section } } });
    for (values, code) in [
        (json!({ "sleep": { "auto": { "afterInactivity": "1d" } } }), 200),
        (deploy(json!({ "manifests": manifests })), 403),
        (deploy(json!({ "helm": [chart] })), 403),
    ] {
        let patch = tenant(&json!({ "helmRelease": { "values": values.to_string() } }));
        let response = fixture.bob().merge(&format!("{}/t", tenants()), &patch).await;
        assert_eq!(response.code, code, "{}", response.text);
    }
}
