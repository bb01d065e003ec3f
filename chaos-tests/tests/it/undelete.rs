//! Deletes a tenant cluster, restores it under another name, and purges it.

use anyhow::{Result, ensure};
use hanse_chaos_tests::Installation;
use serde_json::{Value, json};

const MANAGEMENT: &str = "hanse_management";

#[test]
fn deleted_tenant_is_restored_with_its_data_and_certificates_until_it_is_purged() -> Result<()> {
    let installation = Installation::up_with_regions(164, &["eu"])?;
    installation.hanse(&["connect", "--management", "--no-switch"])?;
    let context = installation.create_tenant("work", "eu")?;
    installation.kubectl(&context, &["create", "configmap", "kept", "--from-literal=answer=42"])?;
    installation.kubectl(&context, &["create", "serviceaccount", "robot"])?;
    let token = installation.kubectl(&context, &["create", "token", "robot"])?;

    let deleted = installation
        .hanse_command()
        .args(["delete", "work", "--wait"])
        .output()?;
    let notes = String::from_utf8_lossy(&deleted.stderr);
    ensure!(
        notes.contains("kept until") && notes.contains("hanse undelete work"),
        "{notes}"
    );
    ensure!(installation.tenant_processes("eu")?.is_empty());
    ensure!(installation.hanse(&["undelete", "--list"])?.contains("work-"));
    ensure!(
        installation
            .kubectl(MANAGEMENT, &["get", "dvc", "-A"])?
            .contains("work-")
    );

    installation.hanse(&["undelete", "work", "--as", "again"])?;
    installation.hanse(&["connect", "again"])?;
    let context = "hanse_again_default";
    let answer = installation.kubectl(context, &["get", "configmap", "kept", "-o=jsonpath={.data.answer}"])?;
    ensure!(answer == "42", "{answer}");
    installation.kubectl(context, &["create", "configmap", "new"])?;
    let review = installation.scratch_path("review.json");
    let body =
        json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": { "token": token.trim() } });
    std::fs::write(&review, body.to_string())?;
    let result = installation.kubectl(context, &["create", "-o=json", "-f", &review.to_string_lossy()])?;
    let status = &serde_json::from_str::<Value>(&result)?["status"];
    ensure!(status["authenticated"] == true, "{status}");

    // The same works with kubectl.
    installation.kubectl(MANAGEMENT, &["-n", "p-default", "delete", "vci", "again"])?;
    let query = r#"-o=jsonpath={.items[?(@.spec.name=="again")].metadata.name}"#;
    let id = installation.kubectl(MANAGEMENT, &["-n", "p-default", "get", "dvc", query])?;
    let request = installation.scratch_path("restore.json");
    std::fs::write(&request, r#"{"spec":{"name":"again"}}"#)?;
    let path =
        format!("/kubernetes/management/apis/hanse.dev/v1/namespaces/p-default/deletedvirtualclusters/{id}/restore");
    installation.kubectl(
        MANAGEMENT,
        &[
            "--server",
            &installation.url(),
            "create",
            "-f",
            &request.to_string_lossy(),
            "--raw",
            &path,
        ],
    )?;

    installation.hanse(&["delete", "again", "--purge"])?;
    ensure!(installation.hanse(&["undelete", "--list", "-o", "json"])?.trim() == "[]");
    ensure!(installation.hanse(&["undelete", "again"]).is_err());
    installation.finish()
}
