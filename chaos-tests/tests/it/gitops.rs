//! Follows the guides to GitOps and the REST API, with the manifests in `deploy/examples/platform/`.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::{Installation, guide};
use hanse_testkit::{hanse_binary, tool};
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

const GUIDE: &str = include_str!("../../../docs/guides/gitops.md");
const TIMEOUT: Duration = Duration::from_secs(180);
/// kubectl in the namespace of Argo CD.
pub const ARGOCD: &str = "kubectl --context hanse_tools_shop -n argocd";

/// An installation, and an administrator's shell in a directory that has `deploy/`.
pub struct Platform(pub Installation);

impl Platform {
    pub fn up(block: u8) -> Result<Self> {
        let installation = Installation::up_with_regions(block, &["eu"])?;
        let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy");
        for (name, target) in [
            ("hanse", hanse_binary()),
            ("kubectl", tool("kubectl")),
            ("deploy", deploy),
        ] {
            symlink(target, installation.scratch_path(name))?;
        }
        Ok(Self(installation))
    }

    /// Starts an installation, and follows the guide until `staging` is registered.
    pub fn with_example(block: u8) -> Result<Self> {
        let platform = Self::up(block)?;
        platform.follow("Apply a platform")?;
        platform.follow("Register tenant clusters with Argo CD")?;
        Ok(platform)
    }

    fn follow(&self, heading: &str) -> Result<()> {
        let blocks = guide::section(GUIDE, heading)?;
        blocks.iter().try_for_each(|block| self.run(&block.script).map(drop))
    }

    pub fn run(&self, script: &str) -> Result<String> {
        let mut command = self.0.program_command(Path::new("bash"));
        let output = command
            .args(["-euo", "pipefail", "-c", &format!("PATH=$PWD:$PATH\n{script}")])
            .current_dir(self.0.scratch_path(""))
            .env("HANSE_URL", self.0.url())
            .env("HANSE_CA", self.0.home().join("pki/ca.pem"))
            .env("no_proxy", "*")
            .output()?;
        let (stdout, stderr) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
        ensure!(output.status.success(), "{script}\n{stdout}{stderr}");
        Ok(stdout)
    }

    /// Checks that `script` fails with `text` in its output.
    pub fn fails(&self, script: &str, text: &str) -> Result<()> {
        let output = self.run(&format!("! {script} 2>&1"))?;
        ensure!(output.contains(text), "{script}: expected {text:?} in {output}");
        Ok(())
    }

    pub fn eventually<T>(&self, mut check: impl FnMut() -> Result<T>) -> Result<()> {
        self.0.wait_until("a change", TIMEOUT, || check().map(drop)).map(drop)
    }

    /// Returns a kubectl command that uses only the cluster Secret of `staging`, which `kubectl` reads.
    pub fn argo_client(&self, kubectl: &str, file: &str) -> Result<String> {
        let selector = "argocd.argoproj.io/secret-type=cluster,hanse.dev/tenant-cluster=staging";
        let secret = self.run(&format!(
            "{kubectl} get secrets -l {selector} -o 'jsonpath={{.items[0]}}'"
        ))?;
        let data = serde_json::from_str::<Secret>(&secret)?.data.context("no data")?;
        ensure!(data["name"].0 == b"shop.staging");
        let config: Value = serde_json::from_slice(&data["config"].0)?;
        let (server, ca) = (
            std::str::from_utf8(&data["server"].0)?,
            &config["tlsClientConfig"]["caData"],
        );
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "argo",
            "clusters": [{ "name": "argo", "cluster": { "server": server, "certificate-authority-data": ca } }],
            "users": [{ "name": "argo", "user": { "token": config["bearerToken"] } }],
            "contexts": [{ "name": "argo", "context": { "cluster": "argo", "user": "argo" } }],
        });
        std::fs::write(self.0.scratch_path(file), kubeconfig.to_string())?;
        Ok(format!("kubectl --kubeconfig {file}"))
    }

    /// Waits until the Secret of `staging` is gone, and checks that its key was revoked by then.
    pub fn wait_for_removal(&self, kubectl: &str, client: &str) -> Result<()> {
        self.eventually(|| self.fails(&format!("{kubectl} get secret hanse.shop.staging"), "NotFound"))?;
        self.fails(&format!("{client} get namespaces"), "logged in")
    }

    fn ensure_apply_changes_nothing(&self) -> Result<()> {
        let files = "-f deploy/examples/platform/";
        let state =
            format!("kubectl get {files} -o 'jsonpath={{range .items[*]}}{{.metadata.generation}}{{.spec}}{{end}}'");
        let before = self.run(&state)?;
        let output = self.run(&format!("kubectl apply --server-side {files} 2>&1"))?;
        ensure!(!output.contains("Warning"), "{output}");
        ensure!(self.run(&state)? == before, "the second apply changed an object");
        // A status can change between kubectl's read and its dry run. A difference in a manifest would persist.
        self.eventually(|| self.run(&format!("kubectl diff --server-side {files}")))
    }
}

#[test]
fn example_platform_applies_twice_without_a_change_and_registers_its_tenant() -> Result<()> {
    let platform = Platform::with_example(202)?;
    platform.ensure_apply_changes_nothing()?;

    let argo = platform.argo_client(ARGOCD, "argo")?;
    platform.run(&format!(
        "{argo} get configmap shop-settings; {argo} create namespace web"
    ))?;
    for path in ["project/shop/virtualcluster/tools", "management"] {
        platform.fails(
            &format!("{argo} --server $HANSE_URL/kubernetes/{path} get --raw /api"),
            "Forbidden",
        )?;
    }

    platform.run("hanse sleep staging --project shop")?;
    platform.ensure_apply_changes_nothing()?;
    platform.fails(&format!("{argo} get namespaces"), "asleep")?;

    platform.run("kubectl delete vci/staging -n p-shop")?;
    platform.wait_for_removal(ARGOCD, &argo)?;
    platform.follow("Clean up")?;
    platform.0.finish()
}

#[test]
fn examples_of_the_rest_api_guide_work() -> Result<()> {
    let (platform, text) = (Platform::up(203)?, include_str!("../../../docs/guides/rest-api.md"));
    std::fs::write(platform.0.scratch_path("preview.py"), guide::file(text, "python")?)?;
    let script: String = guide::blocks(text).into_iter().map(|block| block.script).collect();
    let output = platform.run(&script)?;
    for expected in [r#""displayName":"Preview""#, r#""type":"ADDED""#, "\nkube-system\n"] {
        ensure!(output.contains(expected), "{expected} is missing from {output}");
    }
    platform.0.finish()
}
