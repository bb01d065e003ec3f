//! Tests with the real Helm 4 and a chart of Hanse's kinds.

use super::kubectl::Kubectl;
use crate::fixture::{API, Client, Fixture, soon};
use hanse_gateway::access_key;
use hanse_testkit::{eventually, tool};
use serde_json::{Value, json};

const CHART: &str = "apiVersion: v2\nname: shop\nversion: 0.1.0\n";
const KINDS: &str = r#"{{ if .Values.web }}
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata: {name: web, namespace: "p-{{ .Release.Name }}"}
spec: {displayName: {{ .Values.title | quote }}}
---
{{ end }}
apiVersion: management.loft.sh/v1
kind: Team
metadata: {name: "{{ .Release.Name }}-devs"}
spec: {displayName: {{ .Values.title | quote }}, users: [bob]}
---
apiVersion: management.loft.sh/v1
kind: Project
metadata: {name: {{ .Release.Name }}}
spec:
  displayName: {{ .Values.title | quote }}
  members: [{kind: Team, name: "{{ .Release.Name }}-devs", clusterRole: loft-management-project-user}]
  allowedClusters: [{name: "*"}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: "{{ .Release.Name }}-notes", namespace: p-default}
data: {title: {{ .Values.title | quote }}}
"#;

/// Stands in for the tenant cluster controller: removes the finalizers once the cluster is terminating.
async fn finalize_when_deleted(client: Client, path: String) {
    let reader = client.clone();
    let object = path.clone();
    let deleted = async move || reader.get(&object).await.json()["metadata"]["deletionTimestamp"].is_string();
    eventually("the deletion", deleted).await.unwrap();
    let free = json!({ "metadata": { "finalizers": null } });
    client.merge(&path, &free).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn helm_installs_upgrades_rolls_back_and_uninstalls_a_chart() {
    let fixture = Fixture::start().await;
    let helm = Kubectl::new(&fixture, &access_key("admin", "admin-secret")).with(tool("helm"));
    helm.file("chart/Chart.yaml", CHART);
    let templates = helm.file("chart/templates/all.yaml", KINDS);
    let chart = templates.trim_end_matches("/templates/all.yaml");
    let admin = fixture.admin();
    let title = async || -> Vec<Value> {
        let mut titles = Vec::new();
        for path in [
            "projects/shop",
            "teams/shop-devs",
            "namespaces/p-shop/virtualclusterinstances/web",
        ] {
            titles.push(admin.get(&format!("{API}/{path}")).await.ok()["spec"]["displayName"].clone());
        }
        titles
    };
    let bad = ["install", "shop", chart, "--set", "title=A", "--namespace", "p-none"];
    assert!(helm.fails(&bad).await.contains("not found"));
    helm.ok(&["install", "shop", chart, "--set", "title=One,web=yes"]).await;
    assert_eq!(title().await, ["One"; 3]);
    helm.ok(&["upgrade", "shop", chart, "--set", "title=Two,web=yes"]).await;
    assert_eq!(title().await, ["Two"; 3]);
    helm.ok(&["rollback", "shop", "1"]).await;
    assert_eq!(title().await, ["One"; 3]);
    let history = helm.ok(&["history", "shop", "--output", "json"]).await;
    assert!(history.contains("Rollback to 1"), "{history}");
    assert!(helm.ok(&["list"]).await.contains("deployed"));
    let tenant = format!("{API}/namespaces/p-shop/virtualclusterinstances/web");
    let finalizer = tokio::spawn(finalize_when_deleted(admin.clone(), tenant.clone()));
    // Helm deletes the project before its contents, and waits for all of them.
    helm.ok(&["uninstall", "shop", "--wait"]).await;
    soon(finalizer).await.unwrap();
    for path in [
        &tenant,
        &format!("{API}/projects/shop"),
        &format!("{API}/teams/shop-devs"),
    ] {
        admin.get(path).await.fails(404);
    }
    let releases = admin
        .get("/kubernetes/management/api/v1/namespaces/p-default/secrets")
        .await;
    assert_eq!(releases.ok()["items"], json!([]));
}
