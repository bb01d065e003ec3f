use super::selector::selects;
use crate::changes::simulated_devices::slice;
use crate::fixtures::{Cluster, node, pending, running, summary, table, with};
use crate::observed::devices::{Claim, Slice};
use hanse_api::nodes::devices::Devices;
use serde_json::{Value, json};

const DRIVER: &str = "gpu.nvidia.com";
const GPUS: &str = "devices/gpu.nvidia.com/gpu";

fn gpus(count: u32, kind: &str, memory: &str) -> Devices {
    let attributes = json!({
        "type": { "string": kind }, "profile": { "string": "1g.10gb" }, "productName": { "string": "NVIDIA H100 NVL" },
        "cudaComputeCapability": { "version": "9.0.0" }, "example.com/numa": { "int": 1 },
    });
    let devices =
        json!({ "driver": DRIVER, "count": count, "attributes": attributes, "capacity": { "memory": memory } });
    serde_json::from_value(devices).unwrap()
}

/// Expands `@` to the attributes of the driver, and `#` to its capacities.
fn cel(short: &str) -> String {
    short
        .replace('@', "device.attributes['gpu.nvidia.com']")
        .replace('#', "device.capacity[\"gpu.nvidia.com\"]")
}

#[test]
fn selectors_match_only_what_is_declared_and_supported() {
    for (expression, expected) in [
        ("device.driver == 'gpu.nvidia.com' &&\n  @.type == 'gpu'\n", Some(true)),
        ("@['type'] in ['mig', 'vfio'] || !(@.type != 'mig')", Some(false)),
        ("true || false && false", Some(true)),
        ("#.memory.compareTo(quantity('81920Mi')) >= 0", Some(true)),
        ("#.memory.isGreaterThan(quantity('80Gi'))", Some(false)),
        ("@.cudaComputeCapability.compareTo(semver('10.0.0')) == -1", Some(true)),
        ("@.productName.lowerAscii().matches('^.*h100.*$')", Some(true)),
        ("@.productName.matches('^H100|A100')", Some(false)),
        (
            "has(@.type) && 'memory' in # && device.attributes['example.com'].numa < 2",
            Some(true),
        ),
        ("device.attributes['example.com'].type == 'gpu'", Some(false)),
        ("@.uuid != 'a' || !has(@.uuid) || !(1 in [@.index])", None),
        ("@.uuid != 'a' || !has(@.uuid)", Some(false)),
        ("@.uuid == 'a' || @.productName.contains('H100')", Some(true)),
        ("@.productName.matches('[AH]100')", None),
        ("[1].all(x, x > 0)", None),
        ("true ? false : true", None),
        (&"(".repeat(10_000), None),
        (&"!".repeat(10_000), None),
    ] {
        assert_eq!(
            selects(&cel(expression), &gpus(1, "gpu", "80Gi")).ok(),
            expected,
            "{expression}"
        );
    }
}

proptest::proptest! {
    #[test]
    fn no_selector_causes_a_panic(expression in r"([@#.,()\[\]'!é1 -]|has|type|&&|==|in){0,30}") {
        drop(selects(&cel(&expression), &gpus(1, "gpu", "80Gi")));
    }
}

#[test]
fn long_names_in_an_imitated_api_are_not_kept() {
    let long = "é".repeat(1000);
    let devices = json!({ long.as_str(): 1, "requests": [{ "exactly": { "deviceClassName": long } }] });
    let Claim { requests, .. } = summary::<Claim>(json!({ "spec": { "devices": devices } })).unwrap();
    assert_eq!(requests.all[0].device_class_name.len(), 252);
    assert_eq!(requests.unmodelled.unwrap().len(), 252);
    for (driver, pool) in [(long.as_str(), "a"), (DRIVER, long.as_str())] {
        let spec = json!({ "nodeName": "n", "driver": driver, "pool": { "name": pool } });
        assert!(summary::<Slice>(json!({ "spec": spec })).is_none());
    }
}

fn selecting(expression: &str) -> Value {
    json!({ "selectors": [{ "cel": { "expression": cel(expression) } }] })
}

fn uses(pod: Value, field: &str, name: &str) -> Value {
    with(
        pod,
        json!({ "spec": { "resourceClaims": [{ "name": "gpu", format!("resource{field}Name"): name }] } }),
    )
}

/// Returns a cluster in which the template `t` and the claims `free` and `held` make `request`.
fn cluster(request: Value, pods: Vec<Value>) -> Cluster {
    let mut cluster = Cluster::new(node("n"), pods);
    let types = [
        ("l4", gpus(2, "gpu", "24Gi")),
        ("mig", gpus(56, "mig", "10Gi")),
        ("h100", gpus(8, "gpu", "80Gi")),
    ];
    cluster.intent.device_types.extend(types.map(|(name, devices)| {
        let machine = json!({
            "nodeType": name, "devices": [devices], "properties": { "model": name },
            "allocatable": { "cpu": "8", "pods": "9" },
        });
        serde_json::from_value::<hanse_api::nodes::claim::Allocation>(machine).unwrap()
    }));
    let request = with(json!({ "deviceClassName": "gpu", "count": 1 }), request);
    let spec = json!({ "devices": { "requests": [{ "name": "r", "exactly": request }] } });
    let object = |name: &str, spec: &Value| json!({ "metadata": { "namespace": "ml", "name": name }, "spec": spec });
    let class = |name| json!({ "metadata": { "name": name }, "spec": selecting(&format!("@.type == '{name}'")) });
    let allocation = json!({
        "devices": { "results": [{ "driver": DRIVER, "pool": "n-0", "device": "device-0" }] },
        "nodeSelector": { "nodeSelectorTerms": [{ "matchFields": [{ "key": "metadata.name", "values": ["n"] }] }] },
    });
    let held = with(object("held", &spec), json!({ "status": { "allocation": allocation } }));
    let tables = &cluster.devices;
    tables.claims.send_replace(table([object("free", &spec), held]));
    tables
        .templates
        .send_replace(table([object("t", &json!({ "spec": spec }))]));
    tables.classes.send_replace(table(["gpu", "mig"].map(class)));
    cluster
}

/// Describes the pending pods, sorted.
fn demands(mut cluster: Cluster) -> String {
    let report = cluster.report(0);
    let mut lines = Vec::from_iter(report.pending.keys().map(|id| {
        let shape = &report.shapes[id];
        let devices = shape
            .requests
            .iter()
            .filter_map(|(name, n)| Some(format!("{n} {}", name.rsplit_once('/')?.1)));
        let places = shape
            .volumes
            .iter()
            .flatten()
            .flatten()
            .map(|r| format!(" on {}.", r.values.join(",")));
        String::from_iter(devices.chain(places)) + &shape.unsupported
    }));
    lines.sort();
    lines.join("\n")
}

#[test]
fn requests_become_amounts_and_node_types() {
    let all = |class: &str| json!({ "deviceClassName": class, "allocationMode": "All", "count": null });
    let long = selecting(&format!("{}true", " ".repeat(1 << 19)));
    for (request, model, expected) in [
        (json!({}), None, "1 gpu on l4,h100."),
        (json!({ "count": 4 }), None, "4 gpu on h100."),
        (json!({ "count": 9 }), None, "no node type"),
        (json!({ "deviceClassName": "mig" }), None, "1 mig-1g.10gb on mig."),
        (
            selecting("#.memory.isGreaterThan(quantity('40Gi'))"),
            None,
            "1 gpu on h100.",
        ),
        (all("gpu"), None, "2 gpu on l4."),
        (all("gpu"), Some("h100"), "8 gpu on h100."),
        (all("mig"), None, "no node type"),
        (
            json!({ "deviceClassName": "gup" }),
            None,
            "DeviceClass gup does not exist",
        ),
        (selecting("@.type.size() > 1"), None, "at `.size() > 1`"),
        (json!({ "adminAccess": true }), None, "with adminAccess"),
        (json!({ "capacity": {} }), None, "with capacity"),
    ] {
        let pod = with(pending("a"), json!({ "spec": { "nodeSelector": { "model": model } } }));
        let found = demands(cluster(request, vec![uses(pod, "ClaimTemplate", "t")]));
        assert!(found.contains(expected), "{expected}: {found}");
    }
    let pods = (0..8).map(|n| with(pending(&format!("p{n}")), json!({ "spec": { "priority": n } })));
    let pods = pods.map(|pod| uses(pod, "ClaimTemplate", "t"));
    assert!(demands(cluster(long, pods.collect())).contains("too many"));
}

#[test]
fn only_a_claim_that_needs_devices_asks_for_them_once() {
    let untried = json!({ "status": { "conditions": null } });
    for (field, name, change, expected) in [
        (
            "Claim",
            "free",
            json!({}),
            "1 gpu on l4,h100.\nthe pods of ResourceClaim ml/free share",
        ),
        ("Claim", "held", json!({}), " on n."),
        ("Claim", "typo", untried.clone(), "ResourceClaim ml/typo does not exist"),
        (
            "ClaimTemplate",
            "typo",
            untried.clone(),
            "ResourceClaimTemplate ml/typo does not",
        ),
        ("ClaimTemplate", "t", untried, ""),
    ] {
        let pods = ["a", "b"].map(|pod| uses(with(pending(pod), change.clone()), field, name));
        let found = demands(cluster(json!({}), pods.into()));
        assert!(
            found.starts_with(expected) && found.is_empty() == expected.is_empty(),
            "{found}"
        );
    }
}

#[test]
fn pod_moves_only_if_it_would_get_the_same_devices() {
    for (field, name, request, expected) in [
        ("ClaimTemplate", "t", json!({}), true),
        ("ClaimTemplate", "deleted", json!({}), false),
        ("ClaimTemplate", "t", json!({ "count": null }), false),
        ("ClaimTemplate", "t", json!({ "capacity": {} }), false),
        ("Claim", "held", json!({}), false),
    ] {
        let status = json!({ "resourceClaimStatuses": [{ "name": "gpu", "resourceClaimName": "held" }] });
        let pod = uses(with(running("a", "n"), json!({ "status": status })), field, name);
        let node = cluster(request.clone(), vec![pod]).report(0).nodes.remove(0);
        assert_eq!(
            (node.immovable.is_empty(), node.is_modelled),
            (false, expected),
            "{name} {request}"
        );
    }
}

#[test]
fn node_has_the_devices_of_complete_pools_and_a_shared_one_counts_once() {
    let part = |name: &str, count, generation: u32, size: u32| {
        let pool = json!({ "name": "n-0", "generation": generation, "resourceSliceCount": size });
        with(
            slice(name, "n", "", &gpus(count, "gpu", "1")),
            json!({ "spec": { "pool": pool } }),
        )
    };
    for (slices, expected) in [
        (vec![part("a", 8, 1, 2)], "0"),
        (vec![part("a", 8, 1, 1), part("b", 7, 2, 1)], "7"),
    ] {
        let mut cluster = cluster(
            json!({}),
            ["a", "b"].map(|pod| uses(running(pod, "n"), "Claim", "held")).into(),
        );
        cluster.devices.slices.send_replace(table(slices));
        let node = cluster.report(0).nodes.remove(0);
        assert_eq!([&node.allocatable[GPUS], &node.requested[GPUS]], [expected, "1"]);
    }
}

#[test]
fn provisioning_request_has_the_demand_of_its_pods() {
    let mut cluster = cluster(json!({}), Vec::new());
    let pod = uses(pending("a"), "ClaimTemplate", "t");
    let spec = json!({
        "provisioningClassName": "best-effort-atomic-scale-up.autoscaling.x-k8s.io",
        "podSets": [{ "podTemplateRef": { "name": "a" }, "count": 2 }],
    });
    cluster.templates = table([json!({ "metadata": pod["metadata"], "template": { "spec": pod["spec"] } })]);
    cluster.requests = table([json!({ "metadata": pod["metadata"], "spec": spec })]);
    assert_eq!(demands(cluster), "1 gpu on l4,h100.");
}
