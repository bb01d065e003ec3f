//! Tests the built-in templates with the `hanse` CLI, as an administrator and as a project user who is limited to them.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_output, wait_for_text};

/// Context of the tenant cluster.
const DEV: &str = "hanse_dev_templates";

#[test]
fn project_user_creates_and_changes_a_tenant_from_built_in_templates() -> Result<()> {
    let installation = Installation::shared("templates")?;
    installation
        .hanse("project update templates --allowed-templates gpu --default-template small --require-template")?;
    let bob = installation.add_user("bob", "user")?;

    let listed = bob.hanse("template list")?;
    ensure!(listed.contains("small (default)") && !listed.contains("standard"));
    ensure!(bob.hanse("template get small")?.contains("unassigned"));
    bob.write("vcluster.yaml", "sleep: {}\n")?;
    for (flag, code, expected) in [
        ("--values vcluster.yaml", 4, "requires a template"),
        ("--template standard", 4, "does not allow"),
        ("--set team=Not_Valid", 2, "spec.parameters[team]"),
        ("--simulated-nodes 51", 4, "max-simulated-nodes"),
    ] {
        let error = ensure_fails(bob.hanse(&format!("create dev {flag}")), expected)?;
        ensure!(error.starts_with(&format!("exit status: {code}")), "{error}");
    }

    for (command, expected) in [
        ("hanse create dev -p templates", "are simulated"),
        ("hanse connect dev -p templates", "are simulated"),
        ("hanse get dev -p templates", "are simulated"),
        ("hanse list", "Simulated"),
        (
            "kubectl get pods",
            "Warning: the nodes of this tenant cluster are simulated",
        ),
        ("kubectl get nodes", " simulated "),
    ] {
        let output = bob.run(&format!("{command} 2>&1"))?;
        ensure!(output.contains(expected), "{command}: {output}");
    }
    let team = "get configmap tenant-info -o jsonpath={.data.team}";
    wait_for_output("unassigned", || bob.kubectl(DEV, team))?;
    bob.hanse("update dev --set team=blue")?;
    wait_for_output("blue", || bob.kubectl(DEV, team))?;
    ensure!(
        bob.run("hanse update dev -p templates --set team=blue 2>&1")?
            .contains("unchanged")
    );
    bob.hanse("update dev --sync")?;
    bob.hanse("update dev --template gpu --set gpus=4")?;
    wait_for_output("", || bob.kubectl(DEV, "get nodes -o name"))?;
    wait_for_text("nvidia.com/gpu=4", || bob.hanse("node list dev"))?;
    ensure!(bob.hanse("node types -p templates")?.contains("simulated.h100x1") && bob.hanse("gpus")?.contains("h100"));
    ensure_fails(bob.hanse("provider list"), "exit status: 4")?;
    ensure!(bob.run("hanse list -o wide")?.contains("gpu"));
    ensure!(bob.hanse("get dev")?.contains("are simulated"));

    // This is the default outside `hanse up`.
    installation.hanse("connect --management --no-switch")?;
    let opt_out = r#"patch project templates --type=merge -p={"spec":{"limits":{"default-simulated-nodes":0}}}"#;
    installation.kubectl(hanse_e2e::MANAGEMENT, opt_out)?;
    ensure_fails(bob.hanse("create real"), "set privateNodes.enabled")?;
    installation.finish()
}
