//! Runs the steps that `docs/conformance/ai.md` lists, on one real node.

use super::GpuCloud;
use anyhow::Result;
use hanse_e2e::Installation;
use hanse_testkit::{Run as _, local_node_dir, repo_path};
use serde_json::json;
use std::time::Instant;

const STEPS: [&str; 7] = [
    "set_up",
    "secure_accelerator_access",
    "ai_inference",
    "ai_service_metrics",
    "accelerator_metrics",
    "pod_autoscaling",
    "robust_controller",
];

fn check(installation: &Installation) -> Result<()> {
    let tools = local_node_dir().with_file_name("ai").canonicalize()?;
    let patch = json!({"spec": {"properties": {"local.hanse.dev/tools": tools}}}).to_string();
    installation.management(&["patch", "nodeprovider", "local", "--type=merge", "--patch", &patch])?;
    installation.run("hanse create ai -f deploy/conformance/ai/vcluster.yaml; hanse connect ai")?;
    installation.hanse("app create gpu-operator --tenant ai")?;
    for step in STEPS {
        let started = Instant::now();
        let mut script = installation.command(repo_path("deploy/conformance/ai/check.sh"));
        script.arg(&tools).arg(step).env("no_proxy", "*").run()?;
        println!("--- {step} ({:.0?})", started.elapsed());
    }
    Ok(())
}

#[test]
fn ai_workloads_are_isolated_routed_measured_and_scaled() -> Result<()> {
    let cloud = GpuCloud::start("eu")?;
    let result = check(&cloud.installation);
    cloud.finish(result)
}
