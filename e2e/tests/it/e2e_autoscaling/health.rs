//! Validation, repair, quarantine and power control on simulated nodes.

use super::TRAIN;
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails, wait_for_output, wait_for_text};
use serde_json::{Value, json};

/// Three machines, and a validation that runs until the test ends its pod.
const OBJECTS: &str = "
apiVersion: management.loft.sh/v1
kind: NodeProvider
metadata: {name: lab}
spec:
  simulated:
    nodeTypes: [{name: gpu, maxCapacity: 3, resources: {cpu: '8', memory: 32Gi, nvidia.com/gpu: '4'}}]
---
apiVersion: management.loft.sh/v1
kind: NodeProfile
metadata: {name: checked}
spec:
  repairRules: [{condition: FabricDown, status: 'True'}]
  validation:
    requestGPUs: true
    template:
      metadata: {annotations: {hanse.dev/simulated-duration: 1h}}
      spec: {containers: [{name: check, image: check}]}
";
const POOL: &str = "
privateNodes:
  enabled: true
  autoNodes: [{provider: lab, static: [{name: gpu, quantity: 1, profile: checked}]}]
";

#[test]
fn faulty_node_is_rebooted_and_then_quarantined() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let hanse = |line: &str| installation.hanse(line);
    let kubectl = |line: &str| installation.kubectl(TRAIN, line);
    let set_status = |object: &str, status: Value| {
        let file = installation.write("status.json", json!({ "status": status }))?;
        kubectl(&format!("patch {object} --subresource=status --patch-file {file}"))
    };
    let set_condition = |node: &str, kind: &str, status: &str, message: &str| {
        let condition = json!({ "type": kind, "status": status, "message": message });
        set_status(&format!("node {node}"), json!({ "conditions": [condition] }))
    };
    let work = || kubectl("get pods -l app=work -o jsonpath={.items[*].status.phase}");
    // Ends the next validation, and returns its node.
    let validate = |phase: &str, reason: &str| -> Result<String> {
        let running = "get pods -n kube-system -l hanse.dev/validates --field-selector=status.phase=Running";
        let field = |path: &str| kubectl(&format!("{running} -o jsonpath={{.items[*].{path}}}"));
        wait_for_text(r#""nvidia.com/gpu":"4""#, || {
            field("spec.containers[0].resources.limits")
        })?;
        wait_for_output("Pending", work)?;
        let node = field("spec.nodeName")?;
        let pod = field("metadata.name")?;
        let exit = json!({ "terminated": { "exitCode": i32::from(phase == "Failed"), "message": "GPU 2 is slow" } });
        let container = json!({ "name": "check", "state": exit });
        let status = json!({ "phase": phase, "reason": reason, "containerStatuses": [container] });
        set_status(&format!("pod -n kube-system {pod}"), status).map(|_| node)
    };
    let xid = format!("ErrorCode:79 {} Recommended Action=RESTART_BM;", "NVRM ".repeat(40));
    installation.apply(MANAGEMENT, OBJECTS)?;
    hanse("project update default --allow-node-types=lab.*")?;
    hanse("quota set nodeclaims.gpus=12")?;
    hanse(&format!(
        "create train --values {}",
        installation.write("vcluster.yaml", POOL)?
    ))?;
    hanse("connect train")?;
    kubectl("create deployment work --image=work")?;
    let first = validate("Succeeded", "")?;
    wait_for_output("Running", work)?;
    ensure_fails(hanse(&format!("node power {first} off")), "only a standalone machine")?;

    set_condition(&first, "SysLogsXIDError", "True", &xid)?;
    wait_for_text("was rebooted", || hanse("node list train"))?;
    set_condition(&first, "SysLogsXIDError", "False", "")?;
    // The kubelet is back before the device plugin.
    validate("Failed", "UnexpectedAdmissionError")?;
    ensure!(validate("Succeeded", "")? == first);
    wait_for_output("Running", work)?;
    wait_for_output("", || kubectl("get jobs -n kube-system -o name"))?;
    ensure!(hanse(&format!("node logs {first}"))?.matches("is off").count() == 1);

    set_condition(&first, "FabricDown", "True", "")?;
    wait_for_text("FabricDown", || hanse("provider quarantined"))?;
    validate("Failed", "")?;
    wait_for_text("PoolBackoff", || hanse("node list train"))?;
    wait_for_text("GPU 2 is slow (exit code 1)", || hanse("provider quarantined"))?;

    let last = validate("Succeeded", "")?;
    wait_for_output("Running", work)?;
    set_condition(&last, "SysLogsXIDError", "True", &xid)?;
    wait_for_text("Rebooting", || hanse("node list train"))?;
    hanse("delete train --yes")?;
    wait_for_text(&last, || hanse("provider quarantined"))?;
    let capacity = "get nodetype lab.gpu -o jsonpath={.status.capacity}";
    wait_for_output(r#"{"total":0}"#, || installation.kubectl(MANAGEMENT, capacity))?;
    hanse(&format!("provider return lab {first}"))?;

    hanse("node create box --type lab.gpu")?;
    hanse("node power box off")?;
    ensure_fails(hanse("node power box reboot"), "power it on")?;
    hanse("node power box on")?;
    hanse("node power box reboot")?;
    ensure!(hanse("node logs box")?.matches("is on").count() == 2);
    installation.finish()
}
