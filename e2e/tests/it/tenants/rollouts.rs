//! Changes a template that a running tenant cluster follows: first harmlessly, and then in a way that fails.
//! The simulation in `hanse-regions` tests the order and the batches of several tenant clusters.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails};
use serde_json::json;

const WATCH: &str = "template rollout status web --watch --timeout 3m";

/// Writes the manifest of the template, and returns its path.
fn manifest(installation: &Installation, plan: &str, values: &str) -> Result<String> {
    let objects = format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: plan\n  namespace: default\ndata:\n  plan: {plan}\n"
    );
    let template = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "VirtualClusterTemplate", "metadata": { "name": "web" },
        "spec": { "template": {
            "instanceTemplate": { "spec": { "simulatedNodes": 0 } },
            "helmRelease": { "values": values }, "objects": objects,
        } },
    });
    installation.write("web.json", template)
}

fn plan(installation: &Installation) -> Result<String> {
    installation.kubectl("hanse_a_rollouts", "get configmap plan -o=jsonpath={.data.plan}")
}

#[test]
fn template_change_is_previewed_rolled_out_and_stopped_by_a_failure() -> Result<()> {
    let installation = Installation::shared("rollouts")?;
    installation.management(&["apply", "-f", &manifest(&installation, "bronze", "")?])?;
    installation.hanse("create a --template web --template-version x.x.x")?;
    installation.hanse("connect a")?;
    ensure_fails(
        installation.management(r#"patch vct web --type=merge -p={"spec":{"rollout":{"batchSize":0}}}"#),
        "from 1 to 100",
    )?;

    let silver = manifest(&installation, "silver", "")?;
    let preview = installation.hanse(&["template", "diff", "-f", &silver])?;
    ensure!(preview.contains("in a rollout: rollouts/a\n"), "{preview}");
    ensure!(preview.contains("-  plan: bronze\n+  plan: silver\n"), "{preview}");
    installation.hanse("template rollout pause web")?;
    installation.management(&["apply", "-f", &silver])?;
    ensure_fails(installation.hanse(WATCH), "0 of 1 processed")?;
    ensure!(installation.hanse("template diff web")? == preview);
    installation.hanse("template rollout resume web")?;
    let status = installation.hanse(WATCH)?;
    ensure!(status.contains("1 of 1 processed, 1 verified"), "{status}");
    ensure!(plan(&installation)? == "silver");

    let broken =
        "controlPlane:\n  distro:\n    k8s:\n      apiServer:\n        extraArgs: [--kubernetes-service-node-port=1]\n";
    installation.management(&["apply", "-f", &manifest(&installation, "gold", broken)?])?;
    let failed = format!("{:?}", installation.hanse(WATCH));
    ensure!(
        failed.contains("rollouts/a") && failed.contains("RolledBack"),
        "{failed}"
    );

    installation.management(&["apply", "-f", &manifest(&installation, "silver", "")?])?;
    installation.hanse(WATCH)?;
    ensure!(plan(&installation)? == "silver");
    let audit = installation.hanse("audit list -p rollouts --resource virtualclusterinstances --limit 1000 -o json")?;
    ensure!(audit.contains("applied template web"), "no audit event for the rollout");
    installation.finish()
}
