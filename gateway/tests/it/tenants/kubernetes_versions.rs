//! Admission of the Kubernetes versions that tenant clusters request.

use crate::fixture::{API, Fixture, TestResponse};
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
        let warning = warning(&response);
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

const CATALOG: &str = "/kubernetes/management/apis/hanse.dev/v1/kubernetesversions";

fn warning(response: &TestResponse) -> &str {
    let header = response.headers.get("warning");
    header.map_or("", |value| value.to_str().unwrap())
}

/// Starts a gateway with the project `up`, whose host has three releases. Only 1.34.5 is not withdrawn.
async fn with_withdrawals() -> Fixture {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let host = json!({ "metadata": { "name": "host" } });
    admin.post(&format!("{API}/clusters"), &host).await.ok();
    let versions = json!({ "status": { "kubernetesVersions": ["1.35.1", "1.34.5", "1.34.3"] } });
    admin
        .merge(&format!("{API}/clusters/host/status"), &versions)
        .await
        .ok();

    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" });
    let spec =
        json!({ "allowedClusters": [{ "name": "host" }], "allowedTemplates": [{ "name": "*" }], "members": [member] });
    let project = json!({ "metadata": { "name": "up" }, "spec": spec });
    admin.post(&format!("{API}/projects"), &project).await.ok();

    let withdrawn = json!({ "withdrawal": { "reason": "CVE-1", "deadline": "2999-01-01T00:00:00Z" } });
    for (name, spec, lacks_patch) in [
        ("1.34.5", json!({}), false),
        ("1.34.3", withdrawn.clone(), false),
        ("1.35.1", withdrawn, true),
    ] {
        let entry = json!({ "metadata": { "name": name }, "spec": spec });
        let response = admin.post(CATALOG, &entry).await;
        assert_eq!(
            warning(&response).contains("no later patch release"),
            lacks_patch,
            "{name}"
        );
        response.ok();
    }
    fixture
}

#[tokio::test]
async fn withdrawn_release_cannot_be_requested_but_a_template_gets_its_patch() {
    let fixture = with_withdrawals().await;
    let admin = fixture.admin();
    let tenants = format!("{API}/namespaces/p-up/virtualclusterinstances");
    for version in ["1.34.3", "1.35", "1.35.1"] {
        let status = admin.post(&tenants, &requested(version)).await.json();
        assert_rejected(&status, FIELD, "is withdrawn (CVE-1)");
    }

    admin.post(&tenants, &requested("1.34")).await.ok();
    let tenant = format!("{tenants}/x");
    let running = json!({ "status": { "kubernetesVersion": "v1.34.3" } });
    admin.merge(&format!("{tenant}/status"), &running).await.ok();
    assert_rejected(
        &admin.merge(&tenant, &requested("1.35")).await.json(),
        FIELD,
        "is withdrawn",
    );
    for version in ["1.34.3", "1.34.5"] {
        admin.merge(&tenant, &requested(version)).await.ok();
    }

    for (name, version, outcome, code) in [
        ("patched", "1.34.3", "get another patch release", 201),
        ("unpatched", "1.35.1", "are rejected", 422),
    ] {
        let mut template = configured(version);
        template["metadata"] = json!({ "name": name });
        let response = admin.post(&format!("{API}/virtualclustertemplates"), &template).await;
        let text = warning(&response);
        assert!(text.contains("is withdrawn") && text.contains(outcome), "{text}");

        let tenant = json!({ "metadata": { "name": name }, "spec": { "templateRef": { "name": name } } });
        let response = admin.post(&tenants, &tenant).await;
        assert_eq!(response.code, code, "{}", response.text);
    }
}

#[tokio::test]
async fn project_administrator_sets_windows_but_does_not_control_the_rollout() {
    let fixture = with_withdrawals().await;
    let bob = fixture.bob();
    let tenants = format!("{API}/namespaces/p-up/virtualclusterinstances");
    bob.post(&tenants, &requested("1.34.5")).await.ok();

    let window =
        |duration| json!({ "spec": { "maintenanceWindow": { "schedule": "0 2 * * SUN", "duration": duration } } });
    for (path, is_pinned) in [(format!("{API}/projects/up"), false), (format!("{tenants}/x"), true)] {
        let status = bob.merge(&path, &window("5m")).await.json();
        assert_rejected(&status, "spec.maintenanceWindow.duration", "from 1h to 24h");

        let response = bob.merge(&path, &window("4h")).await;
        assert_eq!(warning(&response).contains("requests exactly"), is_pinned, "{path}");
        assert_eq!(response.ok()["spec"]["maintenanceWindow"]["duration"], "4h");
    }

    let patch = format!("{CATALOG}/1.34.5");
    let resume = format!("{patch}/resumerollout");
    bob.post(&resume, &json!({})).await.fails(403);
    let forged = json!({ "status": { "requestedResume": 7 } });
    bob.merge(&format!("{patch}/status"), &forged).await.fails(403);

    let admin = fixture.admin();
    assert_eq!(
        admin.post(&resume, &json!({})).await.ok()["status"]["requestedResume"],
        1
    );
    assert_eq!(admin.merge(&patch, &forged).await.ok()["status"]["requestedResume"], 1);
}
