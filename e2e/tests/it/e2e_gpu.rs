//! Follows the guide "Train on GPUs" with real kubelets and the real Kueue. The GPUs and PyTorch are stand-ins.

mod ai_conformance;

use anyhow::Result;
use hanse_e2e::{Background, Installation, guide};
use hanse_testkit::blocking::eventually_within;
use hanse_testkit::{TIMEOUT, local_node_dir, repo_path, require_root};
use std::process::Command;

/// An installation with the catalog, the template `gpu-training`, and the node types `cpu`, `gpu` and `dra`.
struct GpuCloud {
    installation: Installation,
    /// URL of the Helm repository in the directory `charts`.
    charts: String,
    _chart_server: Background,
}

impl GpuCloud {
    fn start(regions: &str) -> Result<Self> {
        require_root();
        let installation = Installation::new()?;
        let tools = local_node_dir().with_file_name("gpu");
        installation.add_tools(&["helm", "tofu"])?;
        std::os::unix::fs::symlink(repo_path("deploy"), installation.scratch_path("deploy"))?;
        let block = installation.block();
        let dir = installation.scratch_path("charts");
        std::fs::create_dir(&dir)?;
        let address = format!("127.{block}.0.1:8879");
        let mut server = Command::new(tools.join("busybox"));
        server.args(["httpd", "-f", "-p", &address, "-h"]).arg(dir);
        let cloud = Self {
            installation,
            charts: format!("http://{address}"),
            _chart_server: Background(server.spawn()?),
        };
        cloud.step(&format!("add_provider '{}' {block} {regions}", tools.display()))?;
        cloud.follow("Offer the template")?;
        cloud.step(&format!("replace_sources '{}' {}", tools.display(), cloud.charts))?;
        Ok(cloud)
    }

    /// Runs a script that can call the functions of `steps.sh`.
    fn step(&self, script: &str) -> Result<String> {
        let steps = repo_path("e2e/tests/it/e2e_gpu/steps.sh");
        self.installation.run(&format!(". '{}'\n{script}", steps.display()))
    }

    fn wait_until(&self, step: &str) -> Result<()> {
        let output = eventually_within(step, 3 * TIMEOUT, || self.step(step))?;
        println!("--- {step}\n{output}");
        Ok(())
    }

    fn follow(&self, heading: &str) -> Result<()> {
        let blocks = guide::section(&crate::deploy::read("docs/guides/gpu-training.md"), heading)?;
        let script = String::from_iter(blocks.into_iter().map(|block| block.script));
        let output = self.installation.run(&format!("PROVIDER=local\n{script}"))?;
        println!("--- {heading}\n{output}");
        Ok(())
    }

    /// Stops the installation. After a failure, it first prints the state of the nodes, apps and pods.
    fn finish(self, result: Result<()>) -> Result<()> {
        if result.is_err() {
            eprintln!("{}", self.step("print_state")?);
        }
        result?;
        self.installation.finish()
    }
}

fn train(cloud: &GpuCloud) -> Result<()> {
    cloud.step("extend_template")?;
    cloud.follow("Create a tenant cluster")?;
    cloud.step("apps_were_installed_in_order")?;

    cloud.step("submit_impossible_job")?;
    cloud.wait_until("impossible_job_has_failed")?;
    cloud.step("impossible_job_holds_nothing")?;

    cloud.follow("Run a job")?;
    cloud.wait_until("workers_are_training")?;
    cloud.step("workers_started_after_both_nodes")?;
    cloud.wait_until("six_of_eight_gpus_are_busy")?;
    cloud.follow("See whether the GPUs are busy")?;

    cloud.step("workers >before")?;
    cloud.follow("Upgrade Kubernetes")?;
    cloud.wait_until("only_the_workers_have_old_nodes")?;
    cloud.step("workers | diff before - >&2; finish_training")?;
    cloud.wait_until("only_a_new_system_node_remains")?;
    cloud.step("kubectl delete job training --cascade=foreground")?;
    cloud.follow("Run a job")?;
    cloud.wait_until("workers_have_new_nodes")?;

    cloud.step("workers >before; claim_devices")?;
    cloud.wait_until("pod_has_its_devices")?;
    cloud.step("devices_have_one_node_and_count_in_quotas; submit_next_job")?;

    cloud.step("kill_region_while_a_machine_starts")?;
    cloud.wait_until("next_job_runs_after_the_failover")?;
    cloud.wait_until("each_machine_has_a_node")?;

    cloud.step("report_gpu_fault")?;
    cloud.wait_until("next_job_has_resumed")?;
    cloud.step("node_was_rebooted_and_validated; workers | diff before - >&2")?;

    cloud.follow("Clean up")?;
    cloud.wait_until("no_machine_remains")
}

#[test]
fn queued_job_starts_on_all_nodes_together_and_survives_an_upgrade_and_faults() -> Result<()> {
    let cloud = GpuCloud::start("eu,us,ap")?;
    let result = train(&cloud);
    cloud.finish(result)
}
