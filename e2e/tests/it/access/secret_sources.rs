//! A project secret that follows a shared secret.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails, wait_for_text};
use serde_json::{Value, json};

/// Name of the project, and of the shared secret.
const NAME: &str = "secret-sources";

fn share(installation: &Installation, value: &str, projects: &Value) -> Result<()> {
    let secret = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "SharedSecret",
        "metadata": { "name": NAME, "namespace": "vcluster-platform" },
        "spec": { "data": { "password": value }, "projects": projects },
    });
    installation.apply(MANAGEMENT, secret).map(drop)
}

/// Waits until the secret has the reason and the base64 value in `expected`.
fn wait_for_copy(installation: &Installation, expected: &str) -> Result<()> {
    let output = "jsonpath={.status.conditions[0].reason} {.spec.data.password}";
    wait_for_text(expected, || {
        installation.management(&["get", "projectsecret/mail", "-o", output])
    })
}

fn limit_secrets(installation: &Installation, bytes: &str) -> Result<()> {
    let patch = json!({ "spec": { "limits": { "secret-bytes": bytes } } }).to_string();
    installation
        .management(&["patch", "project", NAME, "--type=merge", "-p", &patch])
        .map(drop)
}

#[test]
fn project_secret_follows_a_shared_secret_while_it_is_granted() -> Result<()> {
    let installation = Installation::shared(NAME)?;
    let granted = json!([{ "name": NAME }]);
    share(&installation, "b25l", &json!([]))?;
    ensure_fails(
        installation.hanse(&["secret", "follow", "mail", "--shared", NAME]),
        "is not granted to this project",
    )?;

    for value in ["b25l", "dHdv"] {
        share(&installation, value, &granted)?;
        wait_for_copy(&installation, &format!("Synced {value}"))?;
    }
    let table = installation.hanse("secret list")?;
    ensure!(
        table.contains("shared secret secret-sources") && !table.contains("dHdv"),
        "{table}"
    );
    wait_for_text("copied the values of", || {
        installation.hanse("audit list --resource projectsecrets --verb update -o json")
    })?;

    share(&installation, "bmV3", &json!([]))?;
    wait_for_copy(&installation, "NotGranted dHdv")?;

    limit_secrets(&installation, "4Ki")?;
    share(&installation, &"QUFB".repeat(2000), &granted)?;
    wait_for_copy(&installation, "NotStored dHdv")?;
    limit_secrets(&installation, "1Mi")?;
    wait_for_copy(&installation, "Synced QUFB")?;

    installation.hanse("secret unfollow mail")?;
    let secret = installation.json("secret get mail")?;
    ensure!(secret["status"]["conditions"].is_null(), "{secret}");
    ensure!(secret["spec"]["data"]["password"].is_string(), "{secret}");
    installation.finish()
}
