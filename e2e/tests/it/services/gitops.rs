//! Follows the guides to GitOps and the REST API, with the manifests in `deploy/examples/platform/`.

use crate::deploy::read;
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, ensure_fails, guide};
use hanse_testkit::blocking::eventually;
use hanse_testkit::repo_path;
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};
use std::os::unix::fs::symlink;

/// kubectl in the namespace of Argo CD.
pub const ARGOCD: &str = "kubectl --context hanse_tools_shop -n argocd";

/// Follows the guide until `staging` is registered.
pub fn apply_example(installation: &Installation) -> Result<()> {
    symlink(repo_path("deploy"), installation.scratch_path("deploy"))?;
    follow(installation, "Apply a platform")?;
    follow(installation, "Register tenant clusters with Argo CD")
}

fn follow(installation: &Installation, heading: &str) -> Result<()> {
    let blocks = guide::section(&read("docs/guides/gitops.md"), heading)?;
    blocks
        .iter()
        .try_for_each(|block| installation.run(&block.script).map(drop))
}

/// Returns a kubectl command that uses only the cluster Secret of `staging`, which `kubectl` reads.
pub fn argo_client(installation: &Installation, kubectl: &str, file: &str) -> Result<String> {
    let selector = "argocd.argoproj.io/secret-type=cluster,hanse.dev/tenant-cluster=staging";
    let secret = installation.run(&format!(
        "{kubectl} get secrets -l {selector} -o 'jsonpath={{.items[0]}}'"
    ))?;
    let data = serde_json::from_str::<Secret>(&secret)?.data.context("no data")?;
    ensure!(data["name"].0 == b"shop.staging");
    let config: Value = serde_json::from_slice(&data["config"].0)?;
    let server = std::str::from_utf8(&data["server"].0)?;
    let ca = &config["tlsClientConfig"]["caData"];
    let kubeconfig = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "argo",
        "clusters": [{ "name": "argo", "cluster": { "server": server, "certificate-authority-data": ca } }],
        "users": [{ "name": "argo", "user": { "token": config["bearerToken"] } }],
        "contexts": [{ "name": "argo", "context": { "cluster": "argo", "user": "argo" } }],
    });
    installation.write(file, kubeconfig)?;
    Ok(format!("kubectl --kubeconfig {file}"))
}

/// Waits until the Secret of `staging` is gone, and checks that its key was revoked by then.
pub fn wait_for_removal(installation: &Installation, kubectl: &str, client: &str) -> Result<()> {
    eventually("the removal of the Secret", || {
        ensure_fails(
            installation.run(&format!("{kubectl} get secret hanse.shop.staging")),
            "NotFound",
        )
    })?;
    ensure_fails(installation.run(&format!("{client} get namespaces")), "logged in").map(drop)
}

fn ensure_apply_changes_nothing(installation: &Installation) -> Result<()> {
    let files = "-f deploy/examples/platform/";
    let state =
        format!("kubectl get {files} -o 'jsonpath={{range .items[*]}}{{.metadata.generation}}{{.spec}}{{end}}'");
    let before = installation.run(&state)?;
    let output = installation.run(&format!("kubectl apply --server-side {files} 2>&1"))?;
    ensure!(!output.contains("Warning"), "{output}");
    ensure!(
        installation.run(&state)? == before,
        "the second apply changed an object"
    );
    // A status can change between kubectl's read and its dry run. A difference in a manifest would persist.
    installation
        .wait_for(&format!("kubectl diff --server-side {files}"))
        .map(drop)
}

#[test]
fn example_platform_applies_twice_without_a_change_and_registers_its_tenant() -> Result<()> {
    let installation = Installation::shared_without_project()?;
    installation.defer("kubectl delete project shop --ignore-not-found --wait=false");
    apply_example(&installation)?;
    ensure_apply_changes_nothing(&installation)?;

    let argo = argo_client(&installation, ARGOCD, "argo")?;
    installation.run(&format!(
        "{argo} get configmap shop-settings; {argo} create namespace web"
    ))?;
    for path in ["project/shop/virtualcluster/tools", "management"] {
        ensure_fails(
            installation.run(&format!("{argo} --server $HANSE_URL/kubernetes/{path} get --raw /api")),
            "Forbidden",
        )?;
    }

    installation.run("hanse sleep staging --project shop")?;
    ensure_apply_changes_nothing(&installation)?;
    ensure_fails(installation.run(&format!("{argo} get namespaces")), "asleep")?;

    installation.run("kubectl delete vci/staging -n p-shop")?;
    wait_for_removal(&installation, ARGOCD, &argo)?;
    follow(&installation, "Clean up")?;
    installation.finish()
}

#[test]
fn examples_of_the_rest_api_guide_work() -> Result<()> {
    let installation = Installation::shared_without_project()?;
    let text = &read("docs/guides/rest-api.md");
    installation.defer("kubectl delete -n p-default vci/preview --ignore-not-found --wait=false");
    installation.write("preview.py", guide::file(text, "python")?)?;
    let script: String = guide::blocks(text).into_iter().map(|block| block.script).collect();
    let output = installation.run(&script)?;
    for expected in [r#""displayName":"Preview""#, r#""type":"ADDED""#, "\nkube-system\n"] {
        ensure!(output.contains(expected), "{expected} is missing from {output}");
    }
    installation.finish()
}
