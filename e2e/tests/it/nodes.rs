//! Node pools with real servers, agents and tenant control planes, and the simulated provider.
//! `e2e_autoscaling` has the slow cases.

use anyhow::{Result, ensure};
use hanse_e2e::{Background, Installation, ensure_fails, wait_for_output, wait_for_text};
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::File;

const TRAIN: &str = "hanse_train_pools";

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Applies `object`. It retries, because a new tenant cluster rejects pods until it has its service account.
pub fn apply(installation: &Installation, context: &str, object: &Value) -> Result<()> {
    eventually("kubectl apply", || installation.apply(context, object)).map(drop)
}

pub fn gpu_pod(name: &str, gpus: u32) -> Value {
    let resources = json!({ "limits": { "nvidia.com/gpu": gpus.to_string() } });
    let spec = json!({
        "nodeSelector": { "hanse.dev/gpu-model": "l4" },
        "containers": [{ "name": "main", "image": "nginx", "resources": resources }],
    });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec })
}

#[test]
fn example_job_gets_a_node_from_zero_which_is_then_released() -> Result<()> {
    let installation = Installation::shared("pools")?;
    run_example(&installation)?;
    oversized_pod_is_told_why_it_waits(&installation)?;
    token_creates_a_claim_that_waits_for_its_machine(&installation)?;
    running_job_is_lost_only_with_a_confirmation(&installation)?;
    installation.finish()
}

/// Returns the example job, with a duration that outlasts the test.
fn long_job() -> String {
    crate::deploy::read("deploy/examples/gpu-job.yaml").replace("20s", "2h")
}

fn run_example(installation: &Installation) -> Result<()> {
    installation.hanse("create train --template gpu")?;
    installation.hanse("connect train")?;
    wait_for_text("workers", || installation.hanse("node list train"))?;
    ensure!(installation.kubectl(TRAIN, "get nodes -o name")?.is_empty());

    let out = installation.scratch_path("out");
    let err = installation.scratch_path("err");
    let mut command = installation.hanse_command();
    command.args(["node", "list", "train", "-p=pools", "--watch", "--timeout", "4m"]);
    command.stdout(File::create(&out)?).stderr(File::create(&err)?);
    let mut watch = Background(command.spawn()?);
    wait_for_text("watching train", || Ok(std::fs::read_to_string(&err)?))?;

    // The job ends when the watch has seen it, and not after a time in which a slow watch could miss it.
    installation.apply(TRAIN, long_job())?;
    wait_for_text("1/1 l4 GPUs in use", || Ok(std::fs::read_to_string(&out)?))?;
    installation.kubectl(
        TRAIN,
        "annotate pods --all --overwrite hanse.dev/simulated-duration=1ms",
    )?;

    // This needs no pool, so it fills the time for which the empty node is kept.
    reservation_keeps_gpus_from_a_standalone_machine(installation)?;

    let status = watch.0.wait()?;
    let output = std::fs::read_to_string(&out)?;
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
    ensure!(installation.kubectl(TRAIN, "get job gpu-job -o jsonpath={.status.succeeded}")? == "1");
    wait_for_output("", || installation.kubectl(TRAIN, "get nodes -o name"))
}

fn oversized_pod_is_told_why_it_waits(installation: &Installation) -> Result<()> {
    apply(installation, TRAIN, &gpu_pod("huge", 9))?;
    wait_for_text("NoNodeTypeFits", || installation.hanse("node list train"))?;
    let nodes = installation.json("node list train")?;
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
    wait_for_text("request less", || installation.kubectl(TRAIN, events))?;
    installation.kubectl(TRAIN, "delete pod huge").map(drop)
}

fn reservation_keeps_gpus_from_a_standalone_machine(installation: &Installation) -> Result<()> {
    let run = |line: &str| installation.hanse(line);
    ensure!(run("provider list")?.contains("Available"));
    ensure!(run("provider test simulated")?.contains("Passed"));
    let is_pool = |line: &str| line.contains("train") && line.contains("workers");
    ensure!(run("node pools -A")?.lines().any(is_pool));
    ensure!(run("node types -o wide")?.contains("nvl72-1"));
    run("project create ml")?;
    let excessive = run("reservation create rack -p ml --model gb200 --gpus 76 --duration 1d");
    ensure!(excessive.is_err_and(|error| format!("{error:#}").contains("spec.gpus")));
    run("reservation create rack -p ml --model gb200 --gpus 72 --duration 1d")?;
    wait_for_text("Active", || run("reservation list"))?;
    let report = installation.json("gpus gb200")?;
    ensure!(report[0]["reserved"] == 72 && report[0]["available"] == 0, "{report:#}");

    run("node create held -p pools --type simulated.gb200x4 --no-wait")?;
    wait_for_text("GpusReserved", || run("node get held -p pools"))?;
    ensure!(run("node create own -p ml --provider simulated --require hanse.dev/gpu-model=gb200")?.contains("zone-b"));
    wait_for_text("The machine is running", || run("node logs own -p ml"))?;
    run("reservation delete rack --yes")?;
    wait_for_text("Available", || run("node list -p pools"))?;
    run("node delete held -p pools --yes")?;
    run("node delete own -p ml --yes")?;
    ensure!(installation.json("gpus gb200")?[0]["available"] == 72);
    Ok(())
}

fn token_creates_a_claim_that_waits_for_its_machine(installation: &Installation) -> Result<()> {
    let command = installation.hanse("node token train -p pools --node-name mine --taint gpu:NoSchedule")?;
    ensure!(command.starts_with("sh ") && command.contains("hanse node join"));
    wait_for_text("WaitingForNode", || installation.hanse("node get mine -p pools"))?;
    ensure!(installation.json("node get mine -p pools")?["spec"]["taints"][0]["key"] == "gpu");
    installation.hanse("node delete mine -p pools --yes").map(drop)
}

fn running_job_is_lost_only_with_a_confirmation(installation: &Installation) -> Result<()> {
    installation.apply(TRAIN, long_job().replace("gpu-job", "long"))?;
    wait_for_text("Running", || installation.kubectl(TRAIN, "get pods -l job-name=long"))?;
    installation.write("other.yaml", "sleep: {auto: {afterInactivity: 9h}}")?;
    for (command, loss) in [
        ("sleep train", "1 machine: train-workers-"),
        ("update train -f other.yaml", "1 pod: default/long-"),
        ("delete train --purge", "1 unfinished Job: default/long"),
    ] {
        ensure_fails(installation.hanse(command), loss)?;
    }
    ensure_fails(
        installation.management("annotate vci train sleepmode.loft.sh/force=true"),
        "hanse.dev/confirm-loss=",
    )?;
    ensure!(
        installation
            .hanse("update train -f other.yaml --dry-run")?
            .contains("dry run")
    );
    installation.hanse("auto-sleep train --after 1s")?;
    wait_for_text("while it has 1 unfinished Job: default/long", || {
        installation.hanse("get train")
    })?;
    ensure!(installation.json("get train")?["spec"]["templateRef"]["name"] == "gpu");

    installation.hanse("auto-sleep train --off")?;
    installation.hanse("update train --template standard --yes")?;
    installation.hanse("sleep train --yes").map(drop)
}
