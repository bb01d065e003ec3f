//! Node pools with slow machines, a quota in two regions, the loss of their coordinator, and consolidation.

mod buffers;
mod requests;

mod health;

use crate::nodes::{apply, gpu_pod, items, text};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails, wait_for_output, wait_for_text};
use hanse_testkit::TIMEOUT;
use hanse_testkit::blocking::{eventually, eventually_within};
use serde_json::{Value, json};
use std::collections::BTreeSet;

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

fn running_pods(installation: &Installation, context: &str) -> Result<usize> {
    let names = installation.kubectl(context, "get pods --field-selector=status.phase=Running -o name")?;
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
    apply(installation, MANAGEMENT, &provider)?;
    installation.hanse("project update default --allow-node-types=slow.*")?;
    let values = installation.write("vcluster.yaml", SLOW_POOL)?;
    installation.hanse(&["create", "train", "--region", "eu", "--values", &values])?;
    installation.hanse("connect train").map(drop)
}

/// The UIDs of all claims of `train` that were seen. Polling misses none, because provisioning takes many seconds.
#[derive(Default)]
struct SeenClaims(BTreeSet<String>);

impl SeenClaims {
    /// Records claims until `condition` succeeds for the current ones.
    fn until(&mut self, installation: &Installation, condition: impl Fn(&[Value]) -> Result<()>) -> Result<()> {
        // The longest wait includes 100 seconds of simulated delays.
        eventually_within("the claims", 2 * TIMEOUT, || {
            let nodes = installation.json("node list train")?;
            let claims = items(&nodes["claims"]);
            let uids = claims.iter().map(|claim| text(&claim["metadata"]["uid"]).to_owned());
            self.0.extend(uids);
            condition(claims).with_context(|| format!("{nodes:#}"))
        })
    }

    /// Waits until the pod `job` runs, deletes it, and checks that there was only ever one claim, which is released.
    fn finish_job(mut self, installation: &Installation) -> Result<()> {
        self.until(installation, |_| {
            ensure!(running_pods(installation, TRAIN)? == 1, "the pod is not running");
            Ok(())
        })?;
        installation.kubectl(TRAIN, "delete pod job")?;
        self.until(installation, |claims| {
            ensure!(claims.is_empty() && installation.kubectl(TRAIN, "get nodes -o name")?.is_empty());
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
fn node_that_advertises_its_gpu_late_is_the_only_one_requested() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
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
    let installation = Installation::up()?;
    installation.disable_failover()?;
    installation.hanse("quota set gpu.hanse.dev/l4=3")?;
    let regions = ["eu", "us"];
    for region in regions {
        installation.hanse(&format!("create {region} --region {region} --template gpu"))?;
        installation.hanse(&format!("connect {region}"))?;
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
        eventually("the pods", || {
            let running = running_pods(&installation, &contexts[0])? + running_pods(&installation, &contexts[1])?;
            let allocated = installation.json("gpus l4")?[0]["allocated"].as_u64();
            peak = u64::max(peak, allocated.context("the report has no allocation")?);
            ensure!(running >= expected, "{running} pods run");
            Ok(())
        })?;
        Ok(peak)
    };
    ensure!(wait_for_pods(3)? == 3);
    wait_for_text("GpuQuotaExceeded", || {
        Ok(installation.hanse("node list eu")? + &installation.hanse("node list us")?)
    })?;
    let report = installation.json("gpus l4")?;
    let project = &report[0]["projects"][0];
    ensure!(project["quota"] == 3 && project["allocated"] == 3, "{report:#}");
    ensure!(items(&project["regions"]).len() == 2, "{report:#}");
    ensure!(installation.json("quota")?["project"]["used"]["gpu.hanse.dev/l4"] == "3");

    installation.hanse("quota set gpu.hanse.dev/l4=4")?;
    ensure!(wait_for_pods(4)? == 4);
    installation.finish()
}

#[test]
fn another_region_finishes_the_claim_of_a_killed_coordinator() -> Result<()> {
    const CALL: &str = "Creating a simulated machine";
    let installation = Installation::up()?;
    installation.disable_failover()?;
    create_slow_pool(&installation, 30, 0)?;
    apply(&installation, TRAIN, &gpu_pod("job", 1))?;
    let mut seen = SeenClaims::default();
    let log = |claims: &[Value]| {
        let claim = claims.first().context("there is no claim")?;
        installation.hanse(&format!("node logs {}", text(&claim["metadata"]["name"])))
    };
    seen.until(&installation, |claims| {
        ensure!(log(claims)?.contains(CALL), "the provider has not been called");
        Ok(())
    })?;

    installation.hanse("kill eu")?;
    seen.until(&installation, |claims| {
        ensure!(
            claims
                .iter()
                .any(|claim| has_condition(claim, "Launched", "status", "True"))
        );
        ensure!(log(claims)?.matches(CALL).count() >= 2, "the call was not repeated");
        Ok(())
    })?;
    installation.hanse("start eu")?;
    seen.finish_job(&installation)?;
    installation.finish()
}

const HOSTNAME: &str = "kubernetes.io/hostname";
/// Keeps nodes from being cordoned, which holds a removal at its first step.
const NO_CORDON: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-cordon}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [UPDATE], resources: [nodes]}]
  validations: [{expression: '!has(object.spec.unschedulable)'}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-cordon}
spec: {policyName: no-cordon, validationActions: [Deny]}
";

fn node_term(node: &str) -> Value {
    json!({ "matchExpressions": [{ "key": HOSTNAME, "operator": "In", "values": [node] }] })
}

/// Returns a Deployment whose pod has `spec`, and prefers `node`.
fn deployment(name: &str, node: &str, mut spec: Value) -> Value {
    let preferred = json!([{ "weight": 100, "preference": node_term(node) }]);
    spec["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] = preferred;
    spec["containers"] = json!([{ "name": "main", "image": "nginx" }]);
    let template = json!({ "metadata": { "labels": { "app": name } }, "spec": spec });
    let spec = json!({ "selector": { "matchLabels": { "app": name } }, "template": template });
    json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name }, "spec": spec })
}

#[test]
fn nodes_follow_a_new_image_a_cheaper_type_and_an_upgrade() -> Result<()> {
    let installation = Installation::up()?;
    installation.disable_failover()?;
    installation.hanse("project update default --allow-node-types=lab.*")?;
    let offer = |image: &str, cpus: &[u32], seconds: u32| {
        let types = cpus
            .iter()
            .map(|n| json!({ "name": format!("c{n}"), "resources": { "cpu": n, "memory": "8Gi" } }));
        let simulated = json!({ "provisioningSeconds": seconds, "nodeTypes": Vec::from_iter(types) });
        let provider = json!({
            "apiVersion": "management.loft.sh/v1", "kind": "NodeProvider", "metadata": { "name": "lab" },
            "spec": { "properties": { "example.com/image": image }, "simulated": simulated },
        });
        apply(&installation, MANAGEMENT, &provider)
    };
    let values = |kind: &str, pool: Value| {
        let nodes = json!({ "enabled": true, "autoNodes": [{ "provider": "lab", kind: [pool] }] });
        installation.write("vcluster.yaml", json!({ "privateNodes": nodes }))
    };
    let settled = |claims: &[Value], count: usize, key: &str, value: &str| {
        let is_done = |claim: &Value| {
            claim["status"]["phase"] == "Available" && claim["status"]["allocation"]["properties"][key] == value
        };
        ensure!(claims.len() == count && claims.iter().all(is_done));
        ensure!(installation.kubectl(TRAIN, "get nodes -o name")?.lines().count() == count);
        ensure!(running_pods(&installation, TRAIN)? == 1);
        Ok(())
    };
    offer("v1", &[16], 0)?;
    let fixed = values("static", json!({ "name": "cpu", "quantity": 2 }))?;
    installation.hanse(&[
        "create",
        "train",
        "--region=eu",
        "--kubernetes=1.33",
        "--values",
        &fixed,
    ])?;
    installation.hanse("connect train")?;
    installation.kubectl(TRAIN, "create deployment web --image=nginx")?;
    let mut seen = SeenClaims::default();
    seen.until(&installation, |claims| settled(claims, 2, "example.com/image", "v1"))?;

    offer("v2", &[16], 20)?;
    wait_for_text("the image of node type lab.c16 changed", || {
        installation.hanse("node list train")
    })?;
    wait_for_text("Provisioning", || installation.hanse("node list train"))?;
    installation.hanse("kill eu")?;
    seen.until(&installation, |claims| {
        ensure!(
            claims.len() == 3
                && claims
                    .iter()
                    .all(|claim| has_condition(claim, "Launched", "status", "True"))
        );
        Ok(())
    })?;
    installation.hanse("start eu")?;
    seen.until(&installation, |claims| settled(claims, 2, "example.com/image", "v2"))?;
    ensure!(seen.0.len() == 4, "the claims were {:?}", seen.0);

    offer("v2", &[16, 2], 0)?;
    let disruption = json!({ "consolidationPolicy": "WhenEmptyOrUnderutilized", "consolidateAfter": "5s" });
    let dynamic = values("dynamic", json!({ "name": "cpu", "disruption": disruption }))?;
    installation.hanse(&["update", "train", "--values", &dynamic, "--yes"])?;
    seen.until(&installation, |claims| {
        settled(claims, 1, "vcluster.com/node-type", "lab.c2")
    })?;
    ensure!(seen.0.len() == 5, "the claims were {:?}", seen.0);

    let node = installation.kubectl(TRAIN, "get nodes -o jsonpath={.items[0].metadata.name}")?;
    let upgrade_with_kubelet = |version: &str| {
        let patch = json!({ "status": { "nodeInfo": { "kubeletVersion": format!("v{version}") } } });
        installation.kubectl(TRAIN, &format!("patch node {node} --subresource=status -p {patch}"))?;
        wait_for_text(&format!("its kubelet has version {version}"), || {
            installation.hanse("node list train")
        })?;
        installation.hanse("upgrade train --kubernetes=1.34")
    };
    ensure_fails(upgrade_with_kubelet("1.30.0"), &format!("{node} (1.30.0)"))?;
    let output = upgrade_with_kubelet("1.31.0")?;
    ensure!(output.contains("1 of 1 nodes are current"), "{output}");
    seen.until(&installation, |claims| {
        settled(claims, 1, "vcluster.com/node-type", "lab.c2")
    })?;
    ensure!(seen.0.len() == 6, "the claims were {:?}", seen.0);
    installation.finish()
}

#[test]
fn consolidation_removes_only_the_node_whose_pod_can_move() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let kubectl = |line: &str| installation.kubectl(TRAIN, line);
    let values = |kind: &str, pool: Value| {
        let nodes = json!({ "enabled": true, "autoNodes": [{ "provider": "simulated", kind: [pool] }] });
        installation.write("vcluster.yaml", json!({ "privateNodes": nodes }))
    };
    let fixed = values("static", json!({ "name": "cpu", "quantity": 7 }))?;
    installation.hanse(&["create", "train", "--values", &fixed])?;
    installation.hanse("connect train")?;
    wait_for_text("7/7", || installation.hanse("node list train"))?;
    wait_for_output("", || kubectl("get nodes -o jsonpath={.items[*].spec.taints}"))?;
    let list_nodes = || kubectl("get nodes -o jsonpath={.items[*].metadata.name}");
    let names = list_nodes()?;
    let nodes = Vec::from_iter(names.split(' '));

    let term = json!({ "topologyKey": HOSTNAME, "labelSelector": { "matchLabels": { "app": "db" } } });
    let anti_affinity = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] });
    let selector = json!({ "matchExpressions": [{ "key": "app", "operator": "In", "values": ["db", "spread"] }] });
    let spread = json!({
        "topologyKey": HOSTNAME, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector,
    });
    // Each of these pods selects one other node, which only its relation to the pod there rules out.
    let on_db_or = |other: usize, mut spec: Value| {
        let terms = json!({ "nodeSelectorTerms": [node_term(nodes[1]), node_term(nodes[other])] });
        spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] = terms;
        spec
    };
    let pods = [
        ("plain", json!({})),
        ("db", on_db_or(2, json!({}))),
        (
            "web",
            on_db_or(2, json!({ "affinity": { "podAntiAffinity": anti_affinity } })),
        ),
        ("spread", on_db_or(3, json!({ "topologySpreadConstraints": [spread] }))),
        ("named", json!({ "nodeName": nodes[4] })),
    ];
    for ((name, spec), node) in pods.into_iter().zip(&nodes) {
        apply(&installation, TRAIN, &deployment(name, node, spec))?;
        wait_for_text(node, || kubectl(&format!("get pods -l app={name} -o wide")))?;
    }
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "data" },
        "spec": {
            "capacity": { "storage": "1Gi" }, "accessModes": ["ReadWriteOnce"], "local": { "path": "/data" },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [node_term(nodes[5])] } },
        },
    });
    apply(&installation, TRAIN, &volume)?;
    installation.apply(TRAIN, NO_CORDON)?;
    let cordon = format!(
        r#"patch node {} --dry-run=server -p {{"spec":{{"unschedulable":true}}}}"#,
        nodes[0]
    );
    eventually("the policy", || ensure_fails(kubectl(&cordon), "no-cordon"))?;

    let disruption = json!({
        "consolidationPolicy": "WhenEmptyOrUnderutilized", "consolidateAfter": "1s", "budgets": [{ "nodes": "100%" }],
    });
    let dynamic = values("dynamic", json!({ "name": "cpu", "disruption": disruption }))?;
    installation.hanse(&["update", "train", "--values", &dynamic, "--yes"])?;
    let removals = "get nodepoolset train -n p-default -o jsonpath={.status.removals[*].node}";
    wait_for_output(&[nodes[0], nodes[6]].join(" "), || {
        installation.kubectl(MANAGEMENT, removals)
    })?;
    let spec = deployment("late", nodes[6], json!({}))["spec"]["template"]["spec"].take();
    let late = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "late" }, "spec": spec });
    apply(&installation, TRAIN, &late)?;
    wait_for_text(nodes[6], || kubectl("get pod late -o wide"))?;
    kubectl("delete validatingadmissionpolicybinding no-cordon")?;

    wait_for_output(&nodes[1..].join(" "), list_nodes)?;
    wait_for_output("", || installation.kubectl(MANAGEMENT, removals))?;
    wait_for_output("6", || Ok(running_pods(&installation, TRAIN)?.to_string()))?;
    ensure!(!kubectl("get nodes")?.contains("SchedulingDisabled"));
    installation.finish()
}

/// Returns NVIDIA's DeviceClass for whole GPUs under `name`, and a template of that name for `count` large GPUs.
fn gpu_template(name: &str, count: u32) -> Value {
    let object = |kind: &str, spec: Value| {
        let metadata = json!({ "name": name });
        json!({ "apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": metadata, "spec": spec })
    };
    let [whole, large] = [
        "device.driver == 'gpu.nvidia.com' && device.attributes['gpu.nvidia.com'].type == 'gpu'",
        "device.capacity['gpu.nvidia.com'].memory.compareTo(quantity('40Gi')) >= 0",
    ]
    .map(|expression| json!([{ "cel": { "expression": expression } }]));
    let request = json!({ "name": "gpu", "exactly": { "deviceClassName": name, "count": count, "selectors": large } });
    let template = object(
        "ResourceClaimTemplate",
        json!({ "spec": { "devices": { "requests": [request] } } }),
    );
    let class = object("DeviceClass", json!({ "selectors": whole }));
    json!({ "apiVersion": "v1", "kind": "List", "items": [class, template] })
}

#[test]
fn resource_claims_scale_from_zero_within_quotas_and_are_billed() -> Result<()> {
    const NVIDIA: &str = "gpu.nvidia.com";
    let installation = Installation::up_with_regions(&["eu"])?;
    let hanse = |line: &str| installation.hanse(line);
    let kubectl = |line: &str| installation.kubectl(TRAIN, line);
    let types = [("a10", "24Gi", 1000), ("b200", "180Gi", 9000)].map(|(name, memory, cost)| {
        let attributes = json!({ "type": { "string": "gpu" } });
        json!({
            "name": name, "cost": cost, "properties": { "hanse.dev/gpu-model": name },
            "resources": { "cpu": "8", "memory": "32Gi" },
            "devices": [{ "driver": NVIDIA, "count": 4, "attributes": attributes, "capacity": { "memory": memory } }],
        })
    });
    let provider = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "NodeProvider", "metadata": { "name": "slow" },
        "spec": { "simulated": { "gpuStartupSeconds": 5, "nodeTypes": types } },
    });
    apply(&installation, MANAGEMENT, &provider)?;
    hanse("project update default --allow-node-types=slow.*")?;
    hanse("quota set gpu.hanse.dev/b200=4 requests.nvidia.com/gpu=6")?;
    let values = installation.write("vcluster.yaml", SLOW_POOL)?;
    installation.hanse(&["create", "train", "--values", &values])?;
    hanse("connect train")?;
    let run = |name: &str, template: &str| {
        let spec = json!({
            "resourceClaims": [{ "name": "gpu", "resourceClaimTemplateName": template }],
            "containers": [{ "name": "main", "image": "nginx", "resources": { "claims": [{ "name": "gpu" }] } }],
        });
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec });
        apply(&installation, TRAIN, &pod)
    };
    let events = |pod: &str| kubectl(&format!("events --for pod/{pod}"));
    let running = || Ok(running_pods(&installation, TRAIN)?.to_string());
    let gpus = |field: &str| Ok(installation.json("gpus b200")?[0][field].to_string());

    run("first", NVIDIA)?;
    wait_for_text("DevicesUnavailable", || events("first"))?;
    apply(&installation, TRAIN, &gpu_template(NVIDIA, 3))?;
    wait_for_output("1", running)?;
    wait_for_output("3", || gpus("used"))?;
    run("second", NVIDIA)?;
    wait_for_text("GpuQuotaExceeded", || events("second"))?;
    ensure!(gpus("allocated")? == "4");

    // One GPU is free, but the claims have reached the limit on requests, which another class does not evade.
    apply(&installation, TRAIN, &gpu_template("own", 1))?;
    run("third", "own")?;
    wait_for_text("requests.nvidia.com/gpu", || events("third"))?;
    hanse("quota set gpu.hanse.dev/b200=16 requests.nvidia.com/gpu=7")?;
    wait_for_output("3", running)?;
    ensure!(items(&installation.json("node list train")?["claims"]).len() == 2);
    wait_for_text(",gpu,b200,", || hanse("cost --since=1h --items -o=csv"))?;

    kubectl("delete pods --all")?;
    wait_for_output("", || kubectl("get nodes,resourceslices -o name"))?;
    installation.finish()
}
