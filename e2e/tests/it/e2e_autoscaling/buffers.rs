//! CapacityBuffers.

use super::{SeenClaims, TRAIN, create_slow_pool, running_pods};
use crate::nodes::{apply, gpu_pod};
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_output, wait_for_text};
use serde_json::{Value, json};

#[test]
fn capacity_buffer_keeps_a_spare_node_within_the_limits() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    create_slow_pool(&installation, 5, 3)?;
    let buffer = |spec: Value| {
        json!({
            "apiVersion": "autoscaling.x-k8s.io/v1beta1", "kind": "CapacityBuffer",
            "metadata": { "name": "spare" }, "spec": spec,
        })
    };
    let set_replicas = |count: u32| {
        let spec = json!({ "podTemplateRef": { "name": "worker" }, "replicas": count });
        apply(&installation, TRAIN, &buffer(spec))
    };
    let wait = |expected: &str| {
        let output = "-o=jsonpath={.status.readyReplicas}/{.status.replicas} {.status.conditions[1].reason}";
        wait_for_text(expected, || {
            installation.kubectl(TRAIN, &["get", "cb", "spare", output])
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

    set_replicas(1)?;
    wait("0/0 PodTemplateNotFound")?;
    let scalable = json!({ "scalableRef": { "kind": "Deployment", "name": "web" }, "percentage": 20 });
    ensure_fails(installation.apply(TRAIN, buffer(scalable)), "use podTemplateRef")?;

    let template = json!({
        "apiVersion": "v1", "kind": "PodTemplate", "metadata": { "name": "worker" },
        "template": { "spec": gpu_pod("", 1)["spec"] },
    });
    apply(&installation, TRAIN, &template)?;
    wait("1/1 FitsExistingCapacity")?;
    wait_for_claims(1, 1)?;
    wait_for_text("default/spare", || installation.hanse("node list train"))?;

    // The pod takes the spare node, and the buffer gets the next one.
    apply(&installation, TRAIN, &gpu_pod("job", 1))?;
    wait_for_output("1", || Ok(running_pods(&installation, TRAIN)?.to_string()))?;
    wait_for_claims(2, 2)?;
    wait("1/1 FitsExistingCapacity")?;

    set_replicas(9)?;
    wait("4/9 PoolLimitReached")?;
    wait_for_claims(5, 5)?;

    installation.kubectl(TRAIN, "delete cb spare")?;
    wait_for_claims(1, 5)?;
    installation.finish()
}
