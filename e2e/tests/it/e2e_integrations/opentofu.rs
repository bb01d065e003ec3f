//! OpenTofu's Kubernetes provider, with the example of the GitOps guide.

use crate::deploy::read;
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails, guide};
use std::fs;

const EXAMPLE: &str = "deploy/examples/opentofu";
const OBJECTS: [&str; 3] = ["team/research", "project/research", "vci/notebooks"];

#[test]
fn provider_creates_updates_and_destroys_objects_without_drift() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    installation.add_tools(&["tofu", "terraform-provider-kubernetes"])?;
    // The state is written next to the configuration.
    fs::create_dir_all(installation.scratch_path(EXAMPLE))?;
    let main = format!("{EXAMPLE}/main.tf");
    installation.write(&main, read(&main))?;
    // With this override, OpenTofu needs neither `init` nor a registry.
    let bin = installation.scratch_path("bin");
    let config = format!("provider_installation {{\n dev_overrides {{\n \"hashicorp/kubernetes\" = {bin:?}\n }}\n}}");
    let config = installation.write("tofurc", config)?;
    let run = |script: &str| {
        let variables = format!("TF_CLI_CONFIG_FILE={config} CHECKPOINT_DISABLE=1 KUBE_CONFIG_PATH=$KUBECONFIG");
        installation.run(&format!("export {variables} TF_CLI_ARGS=-no-color\n{script}"))
    };
    let tofu = |line: &str| run(&format!("tofu -chdir={EXAMPLE} {line}"));
    let get = |objects: &str| installation.management(&format!("get -n p-research {objects} -o jsonpath={{..spec}}"));

    for block in guide::section(&read("docs/guides/gitops.md"), "Use OpenTofu or Terraform")? {
        run(&block.script)?;
    }
    tofu("plan -detailed-exitcode")?;

    let changes = "-var display_name=Science -var sleep_after=45m";
    let output = tofu(&format!("apply -auto-approve {changes}"))?;
    ensure!(output.contains("0 added, 3 changed, 0 destroyed"), "{output}");
    for (object, expected) in OBJECTS.into_iter().zip(["Science", "Science", "45m"]) {
        let spec = get(object)?;
        ensure!(spec.contains(expected), "{object}: {spec}");
    }
    tofu(&format!("plan -detailed-exitcode {changes}"))?;
    installation.run("hanse sleep notebooks --project research")?;
    tofu(&format!("plan -detailed-exitcode {changes}"))?;

    tofu(&format!("destroy -auto-approve {changes}"))?;
    for object in OBJECTS {
        ensure_fails(get(object), "NotFound")?;
    }
    installation.finish()
}
