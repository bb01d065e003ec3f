//! ProvisioningRequests, created and consumed as Kueue does it.

use super::{SeenClaims, TRAIN, create_slow_pool, running_pods};
use crate::nodes::{apply, gpu_pod};
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, wait_for_output, wait_for_text};
use serde_json::json;

const ATOMIC: &str = "best-effort-atomic-scale-up";

#[test]
fn provisioning_request_gets_all_of_its_nodes_or_none() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    create_slow_pool(&installation, 5, 3)?;
    let request = |name: &str, class: &str, count: u32| {
        let object = json!({
            "apiVersion": "autoscaling.x-k8s.io/v1", "kind": "ProvisioningRequest", "metadata": { "name": name },
            "spec": {
                "provisioningClassName": format!("{class}.autoscaling.x-k8s.io"),
                "podSets": [{ "podTemplateRef": { "name": "worker" }, "count": count }],
            },
        });
        apply(&installation, TRAIN, &object)
    };
    let wait = |name: &str, condition: &str| {
        let output = "-o=jsonpath={range .status.conditions[*]}{.type}={.status} {.reason}: {.message};{end}";
        wait_for_text(condition, || {
            installation.kubectl(TRAIN, &["get", "provreq", name, output])
        })
    };
    let mut seen = SeenClaims::default();
    let mut wait_for_claims = |current: usize, ever: usize| -> Result<()> {
        seen.until(&installation, |claims| {
            ensure!(claims.len() == current);
            Ok(())
        })?;
        ensure!(seen.0.len() == ever, "the claims were {:?}", seen.0);
        Ok(())
    };
    let template = json!({
        "apiVersion": "v1", "kind": "PodTemplate", "metadata": { "name": "worker" },
        "template": { "spec": gpu_pod("", 1)["spec"] },
    });
    apply(&installation, TRAIN, &template)?;
    request("huge", ATOMIC, 6)?;
    wait("huge", "Failed=True Unsatisfiable: more nodes would exceed the limit")?;
    wait_for_claims(0, 0)?;

    // A pod that no node can take still uses the quota.
    installation.hanse("quota set requests.nvidia.com/gpu=4")?;
    let mut other = gpu_pod("other", 3);
    other["spec"]["nodeSelector"] = json!({ "missing": "label" });
    apply(&installation, TRAIN, &other)?;
    request("job", ATOMIC, 2)?;
    wait("job", "leave only requests.nvidia.com/gpu=1 of the quota")?;
    wait_for_claims(0, 0)?;
    installation.kubectl(TRAIN, "delete pod other")?;
    wait("job", "Provisioned=True")?;
    let gpus = installation.kubectl(TRAIN, r"get nodes -o=jsonpath={..allocatable.nvidia\.com/gpu}")?;
    ensure!(gpus.trim() == "1 1", "{gpus}");
    wait_for_claims(2, 2)?;
    installation.process("agent", "eu")?.kill()?;
    installation.hanse("start eu")?;
    request("check", "check-capacity", 1)?;
    wait("check", "Provisioned=False CapacityIsNotFound")?;
    wait_for_text("provisioningrequest:default/check", || {
        installation.hanse("node list train")
    })?;

    for name in ["a", "b"] {
        let mut pod = gpu_pod(name, 1);
        pod["metadata"]["annotations"] = json!({ "autoscaling.x-k8s.io/consume-provisioning-request": "job" });
        apply(&installation, TRAIN, &pod)?;
    }
    wait("job", "BookingExpired=True Consumed")?;
    wait_for_output("2", || Ok(running_pods(&installation, TRAIN)?.to_string()))?;
    wait_for_claims(2, 2)?;
    installation.kubectl(TRAIN, "delete pods a b")?;
    wait("check", "Provisioned=True")?;
    wait_for_claims(1, 2)?;

    installation.kubectl(TRAIN, "delete crd provisioningrequests.autoscaling.x-k8s.io")?;
    wait_for_claims(0, 2)?;
    request("again", ATOMIC, 1)?;
    wait("again", "Provisioned=True")?;
    wait_for_claims(1, 3)?;
    installation.hanse("sleep train --yes")?;
    wait_for_claims(0, 3)?;
    installation.hanse("wake train")?;
    wait("again", "BookingExpired=True CapacityLost")?;
    wait_for_claims(0, 3)?;
    installation.finish()
}
