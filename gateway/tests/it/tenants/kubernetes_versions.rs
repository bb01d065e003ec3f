//! Admission of the Kubernetes versions that tenant clusters request.

use crate::fixture::{API, Fixture};
use serde_json::{Value, json};

const FIELD: &str = "spec.kubernetesVersion";

fn requested(version: &str) -> Value {
    json!({ "metadata": { "name": "x" }, "spec": { "kubernetesVersion": version } })
}

fn configured(version: &str) -> Value {
    let values = format!("controlPlane: {{distro: {{k8s: {{version: v{version}}}}}}}");
    json!({ "spec": { "template": { "helmRelease": { "values": values } } } })
}

#[track_caller]
fn assert_rejected(status: &Value, field: &str, reason: &str) {
    let cause = &status["details"]["causes"][0];
    assert!(status["code"] == 422 && cause["field"] == field, "{status}");
    assert!(cause["message"].as_str().unwrap().contains(reason), "{status}");
}

#[tokio::test]
async fn requested_version_is_judged_against_the_host_and_the_running_version() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let host = json!({ "metadata": { "name": "host" } });
    admin.post(&format!("{API}/clusters"), &host).await.ok();
    let versions = json!({ "status": { "kubernetesVersions": ["1.36.0", "1.35.1", "1.34.3", "1.33.4"] } });
    admin
        .merge(&format!("{API}/clusters/host/status"), &versions)
        .await
        .ok();
    for (version, expected) in [("1.34.3", ""), ("1.34.1", "another patch"), ("1.30.2", "are rejected")] {
        let mut template = configured(version);
        template["metadata"] = json!({ "name": format!("v{}", version.replace('.', "-")) });
        let response = admin.post(&format!("{API}/virtualclustertemplates"), &template).await;
        let warning = response
            .headers
            .get("warning")
            .map_or("", |value| value.to_str().unwrap());
        assert!(
            warning.contains(expected) && warning.is_empty() == expected.is_empty(),
            "{version}: {warning}"
        );
        response.ok();
    }
    let project = json!({ "metadata": { "name": "up" }, "spec": { "allowedClusters": [{ "name": "host" }] } });
    admin.post(&format!("{API}/projects"), &project).await.ok();
    let tenants = format!("{API}/namespaces/p-up/virtualclusterinstances");
    let status = admin.post(&tenants, &requested("1.30")).await.json();
    assert_rejected(&status, FIELD, "1.36.0, 1.35.1, 1.34.3, 1.33.4");
    admin.post(&tenants, &requested("1.34")).await.ok();
    let tenant = format!("{tenants}/x");
    let running = json!({ "status": { "kubernetesVersion": "v1.34.3" } });
    admin.merge(&format!("{tenant}/status"), &running).await.ok();
    for (version, rejection) in [
        ("1.34.99", None),
        ("1.34.3", None),
        ("1.33", Some("cannot be downgraded")),
        ("newest", Some("such as 1.34")),
        ("1.35", None),
        // The upgrade to 1.35 has not happened yet.
        ("1.36", Some("upgrade to 1.35 first")),
        ("1.34", None),
    ] {
        let response = admin.merge(&tenant, &requested(version)).await.json();
        match rejection {
            Some(reason) => assert_rejected(&response, FIELD, reason),
            None => assert_eq!(response["kind"], "VirtualClusterInstance", "{response}"),
        }
    }
    let status = admin.merge(&tenant, &configured("1.35")).await.json();
    assert_rejected(&status, FIELD, "vcluster.yaml sets the Kubernetes version");
    let removal = json!({ "spec": { "kubernetesVersion": null } });
    admin.merge(&tenant, &removal).await.ok();
    let status = admin.merge(&tenant, &configured("1.33")).await.json();
    assert_rejected(&status, "spec.template.helmRelease.values", "cannot be downgraded");
    admin.merge(&tenant, &configured("1.35")).await.ok();
    // A host that loses the version does not block other changes.
    let fewer = json!({ "status": { "kubernetesVersions": ["1.34.3"] } });
    admin.merge(&format!("{API}/clusters/host/status"), &fewer).await.ok();
    admin
        .merge(&tenant, &json!({ "spec": { "displayName": "X" } }))
        .await
        .ok();
}
