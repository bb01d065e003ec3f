//! Deletes a tenant cluster, restores it under another name and with its project, and purges it.

use super::{control_plane, issuer, uid};
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails};
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};

const DEFINITION: &str = r#"
spec:
  template:
    apps: [{name: hello, namespace: default}]
    helmRelease:
      values: |
        experimental: {deploy: {vcluster: {manifests: "{apiVersion: v1, kind: ConfigMap, metadata: {name: deployed}}"}}}
"#;

#[test]
fn deleted_tenant_is_restored_with_its_data_and_certificates_until_it_is_purged() -> Result<()> {
    let installation = Installation::shared("undelete")?;
    let context = installation.create_tenant("work", "eu")?;
    installation.kubectl(&context, "create configmap kept --from-literal=answer=42")?;
    installation.kubectl(&context, "create serviceaccount robot")?;
    let token = installation.kubectl(&context, "create token robot")?;
    installation.write("definition.yaml", DEFINITION)?;
    installation.management("patch vci work --type merge --patch-file definition.yaml")?;
    let installed = |name: &str| {
        installation.wait_for(&format!(
            "hanse app list -p undelete | grep -E '{name}[.]hello.* Ready' >&2
             kubectl --context hanse_{name}_undelete get configmap deployed hello -o jsonpath={{..uid}}"
        ))
    };
    let uids = installed("work")?;
    let url = issuer::of(&installation, "work")?;

    let work = uid(&installation, "work")?;
    let notes = installation.run("hanse delete work -p undelete --yes 2>&1 >/dev/null")?;
    ensure!(
        notes.contains("kept until") && notes.contains("hanse undelete work"),
        "{notes}"
    );
    ensure!(control_plane(&work).is_empty());
    ensure!(installation.hanse("list --deleted")?.contains("work-"));
    ensure!(installation.management("get dvc -A")?.contains("work-"));
    eventually("the issuer to end", || {
        ensure_fails(issuer::verify(&installation, &url, &token), "404")
    })?;

    installation.hanse("undelete work --as again")?;
    installation.hanse("connect again")?;
    let context = "hanse_again_undelete";
    let answer = installation.kubectl(context, "get configmap kept -o=jsonpath={.data.answer}")?;
    ensure!(answer == "42", "{answer}");
    ensure!(installed("again")? == uids);
    let revisions = installation.kubectl(context, "get secrets -l owner=helm -o=name")?;
    ensure!(revisions.lines().count() == 1, "the app was upgraded: {revisions}");
    installation.kubectl(context, "create configmap new")?;
    let body =
        json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": { "token": token.trim() } });
    let review = installation.write("review.json", body)?;
    let result = installation.kubectl(context, &["create", "-o=json", "-f", &review])?;
    let status = &serde_json::from_str::<Value>(&result)?["status"];
    ensure!(status["authenticated"] == true, "{status}");
    ensure!(issuer::of(&installation, "again")? == url);
    issuer::verify(&installation, &url, &token)?;

    installation.hanse("snapshot create again")?;
    installation.run("hanse project delete undelete --yes; hanse project list --deleted | grep undelete")?;
    ensure!(control_plane(&work).is_empty());
    ensure_fails(
        installation.run("hanse project create undelete"),
        "hanse project undelete",
    )?;
    installation.run("hanse project undelete undelete")?;
    installation.hanse("connect again")?;
    installation.kubectl(context, "get configmap kept new")?;
    ensure!(installation.hanse("snapshot list again")?.contains("Completed"));

    // The same works with kubectl.
    installation.management("delete vci again")?;
    let query = r#"-o=jsonpath={.items[?(@.spec.name=="again")].metadata.name}"#;
    let id = installation.management(&["get", "dvc", query])?;
    installation.write("restore.json", r#"{"spec":{"name":"again"}}"#)?;
    let path =
        format!("/kubernetes/management/apis/hanse.dev/v1/namespaces/p-undelete/deletedvirtualclusters/{id}/restore");
    installation.management(&format!(
        "--server {} create -f restore.json --raw {path}",
        installation.url()
    ))?;

    installation.hanse("delete again --purge --yes")?;
    ensure!(installation.hanse("list --deleted -o json")?.trim() == "[]");
    ensure!(installation.hanse("undelete again").is_err());
    installation.finish()
}
