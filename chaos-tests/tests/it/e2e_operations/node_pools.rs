//! Node pools with real servers, agents and tenant control planes, and the simulated provider.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

/// Timeout for each step on a slow machine. The longest one includes 100 seconds of simulated delays.
const TIMEOUT: Duration = Duration::from_secs(240);
const GPU_JOB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/examples/gpu-job.yaml");
const MANAGEMENT: &str = "hanse_management";
const TRAIN: &str = "hanse_train_default";
/// A pool of 0 to 5 nodes from the provider `slow`.
const SLOW_POOL: &str = "
privateNodes:
  enabled: true
  autoNodes:
    - provider: slow
      dynamic:
        - {name: gpu, limits: {nodes: 5}, disruption: {consolidateAfter: 5s}}
";

fn hanse(installation: &Installation, line: &str) -> Result<String> {
    installation.hanse(&Vec::from_iter(line.split(' ')))
}

fn document(installation: &Installation, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&hanse(installation, &format!("{line} -o json"))?)?)
}

fn kubectl(installation: &Installation, context: &str, line: &str) -> Result<String> {
    installation.kubectl(context, &Vec::from_iter(line.split(' ')))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Waits until the output of `read` contains `expected`.
fn wait_for(installation: &Installation, expected: &str, read: impl Fn() -> Result<String>) -> Result<()> {
    let waited = installation.wait_until(expected, TIMEOUT, || {
        let actual = read()?;
        ensure!(actual.contains(expected), "{actual}");
        Ok(())
    });
    waited.map(drop)
}

/// Applies `object`. It retries, because a new tenant cluster rejects pods until it has its service account.
fn apply(installation: &Installation, context: &str, object: &Value) -> Result<()> {
    let file = installation.scratch_path("object.json").display().to_string();
    std::fs::write(&file, object.to_string())?;
    let apply = || installation.kubectl(context, &["apply", "-f", &file]).map(drop);
    installation.wait_until("kubectl apply", TIMEOUT, apply).map(drop)
}

fn gpu_pod(name: &str, gpus: u32) -> Value {
    let resources = json!({ "limits": { "nvidia.com/gpu": gpus.to_string() } });
    let spec = json!({
        "nodeSelector": { "hanse.dev/gpu-model": "l4" },
        "containers": [{ "name": "main", "image": "nginx", "resources": resources }],
    });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec })
}

fn running_pods(installation: &Installation, context: &str) -> Result<usize> {
    let names = kubectl(
        installation,
        context,
        "get pods --field-selector=status.phase=Running -o name",
    )?;
    Ok(names.lines().count())
}

/// Creates the provider `slow` with these delays in seconds, and the tenant cluster `train` in eu with a pool of it.
fn create_slow_pool(installation: &Installation, provisioning: u32, gpu_startup: u32) -> Result<()> {
    let node_type = json!({
        "name": "l4", "properties": { "hanse.dev/gpu-model": "l4" },
        "resources": { "cpu": "8", "memory": "32Gi", "nvidia.com/gpu": "1" },
    });
    let provider = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "NodeProvider", "metadata": { "name": "slow" },
        "spec": { "simulated": {
            "provisioningSeconds": provisioning, "gpuStartupSeconds": gpu_startup, "nodeTypes": [node_type],
        } },
    });
    hanse(installation, "connect --management")?;
    apply(installation, MANAGEMENT, &provider)?;
    let values = installation.scratch_path("vcluster.yaml").display().to_string();
    std::fs::write(&values, SLOW_POOL)?;
    installation.hanse(&["create", "train", "--region", "eu", "--values", &values])?;
    hanse(installation, "connect train").map(drop)
}

/// The UIDs of all claims of `train` that were seen. Polling misses none, because provisioning takes many seconds.
#[derive(Default)]
struct SeenClaims(BTreeSet<String>);

impl SeenClaims {
    /// Records claims until `condition` succeeds for the current ones.
    fn until(&mut self, installation: &Installation, condition: impl Fn(&[Value]) -> Result<()>) -> Result<()> {
        let waited = installation.wait_until("the claims", TIMEOUT, || {
            let nodes = document(installation, "nodes train")?;
            let claims = items(&nodes["claims"]);
            let uids = claims.iter().map(|claim| text(&claim["metadata"]["uid"]).to_owned());
            self.0.extend(uids);
            condition(claims).with_context(|| format!("{nodes:#}"))
        });
        waited.map(drop)
    }

    /// Waits until the pod `job` runs, deletes it, and checks that there was only ever one claim, which is released.
    fn finish_job(mut self, installation: &Installation) -> Result<()> {
        self.until(installation, |_| {
            ensure!(running_pods(installation, TRAIN)? == 1, "the pod is not running");
            Ok(())
        })?;
        kubectl(installation, TRAIN, "delete pod job")?;
        self.until(installation, |claims| {
            ensure!(claims.is_empty() && kubectl(installation, TRAIN, "get nodes -o name")?.is_empty());
            Ok(())
        })?;
        ensure!(self.0.len() == 1, "the claims were {:?}", self.0);
        Ok(())
    }
}

fn has_condition(claim: &Value, kind: &str, field: &str, value: &str) -> bool {
    let conditions = items(&claim["status"]["conditions"]);
    conditions.iter().any(|c| c["type"] == kind && c[field] == value)
}

#[test]
fn example_job_gets_a_node_from_zero_which_is_then_released() -> Result<()> {
    let installation = Installation::up_with_regions(180, &["eu"])?;
    run_example(&installation)?;
    oversized_pod_is_told_why_it_waits(&installation)?;
    reservation_keeps_gpus_from_a_standalone_machine(&installation)?;
    token_creates_a_claim_that_waits_for_its_machine(&installation)?;
    installation.finish()
}

fn run_example(installation: &Installation) -> Result<()> {
    hanse(installation, "create train --template gpu")?;
    hanse(installation, "connect train")?;
    wait_for(installation, "workers", || hanse(installation, "nodes train"))?;
    ensure!(kubectl(installation, TRAIN, "get nodes -o name")?.is_empty());

    let (out, err) = (installation.scratch_path("out"), installation.scratch_path("err"));
    let mut command = installation.hanse_command();
    command.args(["nodes", "train", "--watch", "--timeout", "4m"]);
    let mut watch = command
        .stdout(File::create(&out)?)
        .stderr(File::create(&err)?)
        .spawn()?;
    wait_for(installation, "watching train", || Ok(std::fs::read_to_string(&err)?))?;
    installation.kubectl(TRAIN, &["apply", "-f", GPU_JOB])?;
    let (status, output) = (watch.wait()?, std::fs::read_to_string(&out)?);
    println!("{output}");
    ensure!(status.success(), "{}", std::fs::read_to_string(&err)?);
    let node_lines = Vec::from_iter(output.lines().filter(|line| line.contains(" node/")));
    let mut remaining = node_lines.iter();
    for step in [
        "Provisioning",
        "simulated.l4x1-spot: Ready, 1/1 l4 GPUs in use",
        "Released",
    ] {
        ensure!(
            remaining.any(|line| line.contains(step)),
            "{step} is missing or out of order"
        );
    }
    let names = BTreeSet::from_iter(node_lines.iter().map(|line| line.split_whitespace().nth(1)));
    ensure!(names.len() == 1, "{names:?}");
    ensure!(kubectl(installation, TRAIN, "get job gpu-job -o jsonpath={.status.succeeded}")? == "1");
    let deleted = installation.wait_until("the deletion of the node", TIMEOUT, || {
        ensure!(kubectl(installation, TRAIN, "get nodes -o name")?.is_empty());
        Ok(())
    });
    deleted.map(drop)
}

fn oversized_pod_is_told_why_it_waits(installation: &Installation) -> Result<()> {
    apply(installation, TRAIN, &gpu_pod("huge", 9))?;
    wait_for(installation, "NoNodeTypeFits", || hanse(installation, "nodes train"))?;
    let nodes = document(installation, "nodes train")?;
    let waiting = &nodes["waiting"][0];
    ensure!(
        waiting["example"] == "default/huge" && waiting["isBlocked"] == true,
        "{nodes:#}"
    );
    ensure!(
        text(&waiting["message"]).contains("requests 9 of nvidia.com/gpu"),
        "{nodes:#}"
    );
    ensure!(items(&nodes["claims"]).is_empty(), "{nodes:#}");
    let events = "get events --field-selector=involvedObject.name=huge";
    wait_for(installation, "request less", || kubectl(installation, TRAIN, events))?;
    kubectl(installation, TRAIN, "delete pod huge").map(drop)
}

fn reservation_keeps_gpus_from_a_standalone_machine(installation: &Installation) -> Result<()> {
    let run = |line: &str| hanse(installation, line);
    ensure!(run("node providers")?.contains("Available") && run("node pools -A")?.contains("workers"));
    ensure!(run("node types -o wide")?.contains("nvl72-1"));
    run("project create ml")?;
    let excessive = run("reservation create rack -p ml --model gb200 --gpus 76 --duration 1d");
    ensure!(excessive.is_err_and(|error| format!("{error:#}").contains("spec.gpus")));
    run("reservation create rack -p ml --model gb200 --gpus 72 --duration 1d")?;
    wait_for(installation, "Active", || run("reservation list"))?;
    let report = document(installation, "gpus gb200")?;
    ensure!(report[0]["reserved"] == 72 && report[0]["available"] == 0, "{report:#}");

    run("node create held --type simulated.gb200x4 --no-wait")?;
    wait_for(installation, "GpusReserved", || run("node get held"))?;
    ensure!(run("node create own -p ml --provider simulated --require hanse.dev/gpu-model=gb200")?.contains("zone-b"));
    wait_for(installation, "The machine is running", || run("node logs own -p ml"))?;
    run("reservation delete rack")?;
    wait_for(installation, "Available", || run("node list"))?;
    run("node release held --wait")?;
    run("node release own -p ml --wait")?;
    ensure!(document(installation, "gpus gb200")?[0]["available"] == 72);
    Ok(())
}

fn token_creates_a_claim_that_waits_for_its_machine(installation: &Installation) -> Result<()> {
    let command = hanse(installation, "node token train --node-name mine --taint gpu:NoSchedule")?;
    ensure!(command.lines().count() == 1 && command.contains("hanse node join"));
    wait_for(installation, "WaitingForNode", || hanse(installation, "node get mine"))?;
    ensure!(document(installation, "node get mine")?["spec"]["taints"][0]["key"] == "gpu");
    hanse(installation, "node release mine --wait").map(drop)
}

#[test]
fn node_that_advertises_its_gpu_late_is_the_only_one_requested() -> Result<()> {
    let installation = Installation::up_with_regions(181, &["eu"])?;
    create_slow_pool(&installation, 10, 90)?;
    apply(&installation, TRAIN, &gpu_pod("job", 1))?;
    let mut seen = SeenClaims::default();
    seen.until(&installation, |claims| {
        let lacks_gpu = |claim: &Value| has_condition(claim, "Initialized", "reason", "ResourceNotRegistered");
        ensure!(claims.iter().any(lacks_gpu), "no node is ready without its GPU");
        Ok(())
    })?;
    ensure!(running_pods(&installation, TRAIN)? == 0);
    seen.finish_job(&installation)?;
    installation.finish()
}

#[test]
fn gpu_quota_is_shared_by_two_regions() -> Result<()> {
    let installation = Installation::up(182)?;
    hanse(&installation, "quota set gpu.hanse.dev/l4=3")?;
    let regions = ["eu", "us"];
    for region in regions {
        hanse(
            &installation,
            &format!("create {region} --region {region} --template gpu"),
        )?;
        hanse(&installation, &format!("connect {region}"))?;
    }
    let contexts = regions.map(|region| format!("hanse_{region}_default"));
    for name in ["a", "b"] {
        for context in &contexts {
            apply(&installation, context, &gpu_pod(name, 1))?;
        }
    }
    // Returns the highest allocation on the way to `expected` running pods.
    let wait_for_pods = |expected: usize| -> Result<u64> {
        let mut peak = 0;
        installation.wait_until("the pods", TIMEOUT, || {
            let running = running_pods(&installation, &contexts[0])? + running_pods(&installation, &contexts[1])?;
            let allocated = document(&installation, "gpus l4")?[0]["allocated"].as_u64();
            peak = u64::max(peak, allocated.context("the report has no allocation")?);
            ensure!(running >= expected, "{running} pods run");
            Ok(())
        })?;
        Ok(peak)
    };
    ensure!(wait_for_pods(3)? == 3);
    wait_for(&installation, "GpuQuotaExceeded", || {
        Ok(hanse(&installation, "nodes eu")? + &hanse(&installation, "nodes us")?)
    })?;
    let report = document(&installation, "gpus l4")?;
    let project = &report[0]["projects"][0];
    ensure!(project["quota"] == 3 && project["allocated"] == 3, "{report:#}");
    ensure!(items(&project["regions"]).len() == 2, "{report:#}");
    ensure!(document(&installation, "quota")?["project"]["used"]["gpu.hanse.dev/l4"] == "3");

    hanse(&installation, "quota set gpu.hanse.dev/l4=4")?;
    ensure!(wait_for_pods(4)? == 4);
    installation.finish()
}

#[test]
fn another_region_finishes_the_claim_of_a_killed_coordinator() -> Result<()> {
    const CALL: &str = "Creating a simulated machine";
    let installation = Installation::up(183)?;
    installation.disable_failover()?;
    create_slow_pool(&installation, 30, 0)?;
    apply(&installation, TRAIN, &gpu_pod("job", 1))?;
    let mut seen = SeenClaims::default();
    let log = |claims: &[Value]| {
        let claim = claims.first().context("there is no claim")?;
        hanse(
            &installation,
            &format!("node logs {}", text(&claim["metadata"]["name"])),
        )
    };
    seen.until(&installation, |claims| {
        ensure!(log(claims)?.contains(CALL), "the provider has not been called");
        Ok(())
    })?;

    hanse(&installation, "kill eu")?;
    seen.until(&installation, |claims| {
        ensure!(
            claims
                .iter()
                .any(|claim| has_condition(claim, "Launched", "status", "True"))
        );
        ensure!(log(claims)?.matches(CALL).count() >= 2, "the call was not repeated");
        Ok(())
    })?;
    hanse(&installation, "start eu")?;
    seen.finish_job(&installation)?;
    installation.finish()
}
