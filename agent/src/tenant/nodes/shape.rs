//! Converts a pod to its shape: everything that decides on which nodes it can run.

use super::wire::{Container, LabelSelector, Metadata, PodAffinityTerm, PodSpec, Resources};
use hanse_api::nodes::report::{Gang, PodShape};
use hanse_api::nodes::scheduling::{Operator, Requirement, Toleration};
use hanse_api::nodes::{Labels, ResourceList, gpus, labels};
use hanse_api::quantity::Quantity;
use hanse_runtime::pki::sha256_hex;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Node label: name of the node.
pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";
/// Number of hexadecimal digits of a shape's ID.
pub(super) const ID_DIGITS: usize = 16;
/// Maximum size of a shape as JSON, in bytes. A larger one is unsupported.
const MAX_SHAPE_BYTES: usize = 16 << 10;
/// Maximum number of resources that a pod requests.
const MAX_RESOURCES: usize = 32;
/// Maximum number of pods in a gang.
const MAX_GANG_SIZE: u32 = 10_000;
/// Maximum length of a gang's name in bytes.
const MAX_GANG_NAME_BYTES: usize = 253;
const TOO_LARGE: &str = "it has too many resources, node selectors, tolerations or host ports; remove some of them";

/// Amounts by resource name.
pub(super) type Amounts = BTreeMap<String, Quantity>;

/// A shape, with the values that are derived from it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shape {
    /// Digest of `spec`.
    pub(super) id: String,
    /// Size of `spec` as JSON.
    pub(super) bytes: usize,
    pub(super) requests: Amounts,
    pub(super) spec: PodShape,
}

impl Shape {
    /// Returns the shape of a pod, or of a pod template.
    pub(super) fn of(metadata: &Metadata, spec: &PodSpec) -> Self {
        let requests = effective_requests(spec);
        if requests.len() > MAX_RESOURCES {
            return Self::unsupported(requests, TOO_LARGE);
        }
        let mut shape = PodShape {
            tolerations: tolerations(spec),
            ..PodShape::default()
        };
        shape.unsupported = add_constraints(&mut shape, metadata, spec).err().unwrap_or_default();
        let shape = Self::new(requests, shape);
        if shape.bytes > MAX_SHAPE_BYTES {
            return Self::unsupported(shape.requests, TOO_LARGE);
        }
        shape
    }

    /// Returns a shape with only the requests of a pod. The pods of a DaemonSet then share one, although each selects
    /// its own node.
    pub(super) fn of_requests(spec: &PodSpec) -> Self {
        Self::new(effective_requests(spec), PodShape::default())
    }

    /// Returns a shape for which no node is planned.
    pub(super) fn unsupported(requests: Amounts, reason: &str) -> Self {
        let spec = PodShape {
            unsupported: reason.to_owned(),
            ..PodShape::default()
        };
        Self::new(requests, spec)
    }

    fn new(requests: Amounts, mut spec: PodShape) -> Self {
        let requests = limit_resources(requests, MAX_RESOURCES);
        spec.requests = format_amounts(&requests);
        let json = serde_json::json!(spec).to_string();
        Self {
            id: digest(&json),
            bytes: json.len(),
            requests,
            spec,
        }
    }
}

fn digest(text: &str) -> String {
    sha256_hex(text.as_bytes()).chars().take(ID_DIGITS).collect()
}

/// Returns the size of `value` as JSON.
pub(super) fn json_bytes(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}

/// Returns true for the resources of a device plugin.
pub(super) fn is_extended(resource: &str) -> bool {
    resource.contains('/')
}

/// Keeps at most `limit` resources, and prefers those that every plan depends on.
pub(super) fn limit_resources<T>(resources: BTreeMap<String, T>, limit: usize) -> BTreeMap<String, T> {
    let is_essential = |name: &str| ["cpu", "memory", "pods"].contains(&name) || gpus::whole_resource(name).is_some();
    let (mut essential, others): (Vec<_>, Vec<_>) = resources.into_iter().partition(|(name, _)| is_essential(name));
    essential.sort_by_key(|(name, _)| is_extended(name));
    essential.into_iter().chain(others).take(limit).collect()
}

/// Parses quantities. A malformed one is zero.
pub(super) fn parse_amounts(list: &ResourceList) -> Amounts {
    let parse = |text: &String| text.parse().unwrap_or(Quantity::ZERO);
    list.iter().map(|(name, text)| (name.clone(), parse(text))).collect()
}

/// Formats the amounts that are not zero.
pub(super) fn format_amounts(amounts: &Amounts) -> ResourceList {
    let format = |name: &str, amount: Quantity| match name {
        "memory" | "ephemeral-storage" => amount.to_bytes_string(),
        _ => amount.to_string(),
    };
    let nonzero = amounts.iter().filter(|(_, amount)| **amount != Quantity::ZERO);
    nonzero
        .map(|(name, amount)| (name.clone(), format(name, *amount)))
        .collect()
}

pub(super) fn add_amounts(total: &mut Amounts, amounts: &Amounts) {
    for (name, amount) in amounts {
        match total.get_mut(name) {
            Some(sum) => *sum = sum.plus(*amount),
            None => {
                total.insert(name.clone(), *amount);
            }
        }
    }
}

fn is_sidecar(init_container: &Container) -> bool {
    init_container.restart_policy == "Always"
}

/// Returns a container's requests. The API server defaults them to the limits in pods, but not in templates.
fn container_requests(resources: &Resources) -> Amounts {
    let mut requests = parse_amounts(&resources.limits);
    requests.extend(parse_amounts(&resources.requests));
    requests
}

/// Returns the requests as the scheduler counts them (KEP-753 for sidecars, KEP-2837 for pod-level resources).
fn effective_requests(spec: &PodSpec) -> Amounts {
    let (mut total, mut peak) = (Amounts::new(), Amounts::new());
    for container in &spec.init_containers {
        let requests = container_requests(&container.resources);
        if is_sidecar(container) {
            add_amounts(&mut total, &requests);
            continue;
        }
        // An init container runs together with the sidecars that are declared before it.
        for (name, amount) in requests {
            let need = amount.plus(total.get(&name).copied().unwrap_or(Quantity::ZERO));
            let highest = peak.entry(name).or_insert(need);
            *highest = need.max(*highest);
        }
    }
    for container in &spec.containers {
        add_amounts(&mut total, &container_requests(&container.resources));
    }
    for (name, need) in peak {
        let highest = total.entry(name).or_insert(need);
        *highest = need.max(*highest);
    }
    for (name, limit) in parse_amounts(&spec.resources.limits) {
        total.entry(name).or_insert(limit);
    }
    total.extend(parse_amounts(&spec.resources.requests));
    add_amounts(&mut total, &parse_amounts(&spec.overhead));
    total.retain(|_, amount| *amount != Quantity::ZERO);
    total.insert("pods".to_owned(), Quantity::ONE);
    total
}

/// A pod that is decoded for its requests.
#[derive(serde::Deserialize)]
pub(crate) struct PodRequests {
    spec: PodSpec,
}

impl PodRequests {
    /// Returns the requests as the scheduler counts them.
    pub(crate) fn amounts(&self) -> BTreeMap<String, Quantity> {
        effective_requests(&self.spec)
    }
}

/// Returns the tolerations, without those that compare numbers.
pub(super) fn tolerations(spec: &PodSpec) -> Vec<Toleration> {
    let tolerations = spec.tolerations.iter().filter_map(|toleration| {
        let value = match toleration.operator.as_str() {
            "Exists" => None,
            "" | "Equal" => Some(toleration.value.clone()),
            _ => return None,
        };
        Some(Toleration {
            key: toleration.key.clone(),
            value,
            effect: toleration.effect,
        })
    });
    tolerations.collect()
}

/// Sets the gang, the exclusive keys and the terms. Returns the reason if no node can be planned for the pod.
fn add_constraints(shape: &mut PodShape, metadata: &Metadata, spec: &PodSpec) -> Result<(), String> {
    let anti_affinity = &spec.affinity.pod_anti_affinity.required;
    let mut exclusive = host_ports(spec);
    exclusive.extend(
        anti_affinity
            .iter()
            .filter_map(|term| anti_affinity_key(term, metadata)),
    );
    shape.exclusive = exclusive.into_iter().collect();
    shape.gang = gang(metadata)?;
    shape.terms = terms(spec)?;
    let reason = if !spec.affinity.pod_affinity.required.is_empty() {
        "spec.affinity.podAffinity has required terms; make them preferred, or declare a gang"
    } else if anti_affinity.iter().any(|term| term.topology_key != HOSTNAME) {
        "spec.affinity.podAntiAffinity requires a topology other than kubernetes.io/hostname; make it preferred"
    } else if !spec.resource_claims.is_empty() {
        "it has spec.resourceClaims; request an extended resource, such as nvidia.com/gpu, or use a static pool"
    } else {
        return Ok(());
    };
    Err(reason.to_owned())
}

fn equalities(labels: &Labels) -> impl Iterator<Item = Requirement> {
    labels.iter().map(|(key, value)| Requirement {
        key: key.clone(),
        operator: Operator::In,
        values: vec![value.clone()],
    })
}

/// Returns the requirements that a pod's labels must all meet.
pub(super) fn requirements(selector: &LabelSelector) -> Vec<Requirement> {
    let expressions = selector.match_expressions.iter().cloned();
    equalities(&selector.match_labels).chain(expressions).collect()
}

fn terms(spec: &PodSpec) -> Result<Vec<Vec<Requirement>>, String> {
    let selector = Vec::from_iter(equalities(&spec.node_selector));
    let Some(affinity) = &spec.affinity.node_affinity.required else {
        return Ok(Vec::from_iter((!selector.is_empty()).then_some(selector)));
    };
    // Each term repeats the selector, so the size is checked before the terms are built.
    if json_bytes(&selector).saturating_mul(affinity.node_selector_terms.len()) > MAX_SHAPE_BYTES {
        return Err(TOO_LARGE.to_owned());
    }
    let mut terms = Vec::new();
    for term in &affinity.node_selector_terms {
        // The only field that can be selected is the node's name.
        let names = term.match_fields.iter().map(|field| Requirement {
            key: HOSTNAME.to_owned(),
            ..field.clone()
        });
        let own = Vec::from_iter(term.match_expressions.iter().cloned().chain(names));
        if !own.is_empty() {
            terms.push([selector.clone(), own].concat());
        }
    }
    if terms.is_empty() {
        return Err("spec.affinity.nodeAffinity has only empty terms, which match no node; remove them".to_owned());
    }
    Ok(terms)
}

/// Returns a key for each host port. Addresses are ignored, which at worst adds a node.
pub(super) fn host_ports(spec: &PodSpec) -> BTreeSet<String> {
    let sidecars = spec.init_containers.iter().filter(|container| is_sidecar(container));
    let ports = sidecars.chain(&spec.containers).flat_map(|container| &container.ports);
    let keys = ports.filter_map(|port| {
        let number = if spec.host_network {
            port.container_port
        } else {
            port.host_port
        };
        (number > 0).then(|| format!("port/{}/{number}", port.protocol.as_deref().unwrap_or("TCP")))
    });
    keys.collect()
}

/// Returns a key if `term` keeps the pod away from the nodes of pods like itself.
pub(super) fn anti_affinity_key(term: &PodAffinityTerm, metadata: &Metadata) -> Option<String> {
    let selector = requirements(term.label_selector.as_ref()?);
    let covers_namespace = term.namespace_selector.is_some()
        || term.namespaces.is_empty()
        || term.namespaces.contains(&metadata.namespace);
    let selects_itself = covers_namespace && selector.iter().all(|required| required.matches(&metadata.labels));
    (term.topology_key == HOSTNAME && selects_itself).then(|| {
        let identity = serde_json::json!([metadata.namespace, selector]).to_string();
        format!("anti-affinity/{}", digest(&identity))
    })
}

fn gang(metadata: &Metadata) -> Result<Option<Gang>, String> {
    let keys = [labels::GANG_NAME, labels::GANG_SIZE, labels::GANG_TOPOLOGY];
    let [name, size, topology] = keys.map(|key| metadata.annotations.get(key).map(String::as_str));
    if name.or(size).or(topology).is_none() {
        return Ok(None);
    }
    let invalid = |key: &str, expected: String| format!("its annotation {key} must be {expected}");
    let name = name
        .filter(|name| (1..=MAX_GANG_NAME_BYTES).contains(&name.len()))
        .ok_or_else(|| invalid(labels::GANG_NAME, format!("a name of 1 to {MAX_GANG_NAME_BYTES} bytes")))?;
    let size = size
        .and_then(|size| size.parse::<u32>().ok())
        .filter(|size| (1..=MAX_GANG_SIZE).contains(size))
        .ok_or_else(|| invalid(labels::GANG_SIZE, format!("a number from 1 to {MAX_GANG_SIZE}")))?;
    let topology_key = match topology {
        None | Some("zone") => labels::ZONE,
        Some("nvlink") => labels::NVLINK_DOMAIN,
        Some(_) => return Err(invalid(labels::GANG_TOPOLOGY, "zone or nvlink".to_owned())),
    };
    Ok(Some(Gang {
        name: format!("{}/{name}", metadata.namespace),
        size,
        topology_key: topology_key.to_owned(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

    fn shape(annotations: Value, spec: Value) -> Shape {
        let metadata = json!({ "namespace": "ml", "labels": { "app": "a" }, "annotations": annotations });
        Shape::of(
            &serde_json::from_value(metadata).unwrap(),
            &serde_json::from_value(spec).unwrap(),
        )
    }

    #[test]
    fn requests_are_counted_as_the_scheduler_counts_them() {
        let cpu = |amount: &str| json!({ "resources": { "requests": { "cpu": amount } } });
        let sidecar = |amount: &str| json!({ "restartPolicy": "Always", "resources": cpu(amount)["resources"] });
        let cases = [
            (json!({ "containers": [cpu("1"), cpu("500m")] }), "1500m"),
            (
                json!({ "containers": [cpu("1")], "initContainers": [cpu("3"), cpu("2")] }),
                "3",
            ),
            (json!({ "containers": [cpu("4")], "initContainers": [cpu("3")] }), "4"),
            (
                json!({ "containers": [cpu("1")], "initContainers": [sidecar("2")] }),
                "3",
            ),
            (
                json!({ "containers": [cpu("1")], "initContainers": [sidecar("2"), cpu("4")] }),
                "6",
            ),
            (
                json!({ "containers": [cpu("1")], "initContainers": [cpu("4"), sidecar("2")] }),
                "4",
            ),
            (
                json!({ "containers": [cpu("1")], "overhead": { "cpu": "250m" } }),
                "1250m",
            ),
            (
                json!({ "containers": [{ "resources": { "limits": { "cpu": "2" } } }] }),
                "2",
            ),
            (
                json!({ "containers": [cpu("1")], "resources": { "limits": { "cpu": "8" } } }),
                "1",
            ),
            (
                json!({ "containers": [{}], "resources": { "limits": { "cpu": "8" } } }),
                "8",
            ),
            (
                json!({ "containers": [cpu("1")], "resources": cpu("5")["resources"], "overhead": { "cpu": "1" } }),
                "6",
            ),
        ];
        for (spec, expected) in cases {
            let requests = shape(json!({}), spec.clone()).spec.requests;
            assert_eq!(json!(requests), json!({ "cpu": expected, "pods": "1" }), "{spec}");
        }
    }

    #[test]
    fn equal_amounts_have_one_id() {
        let id = |memory: &str| {
            let spec = json!({ "containers": [{ "resources": { "requests": { "memory": memory } } }] });
            shape(json!({}), spec).id
        };
        assert_eq!(id("1Gi"), id("1024Mi"));
        assert_ne!(id("1Gi"), id("1G"));
    }

    #[test]
    fn constraints_are_converted() {
        let zone = json!({ "key": "zone", "operator": "NotIn", "values": ["b"] });
        let disk = json!({ "key": "disk", "values": ["ssd"] });
        let name = json!({ "key": "metadata.name", "operator": "In", "values": ["n"] });
        let terms = json!([{ "matchExpressions": [zone] }, {}, { "matchFields": [name] }]);
        let cases = [
            (json!({}), "terms", Value::Null),
            (json!({ "nodeSelector": { "disk": "ssd" } }), "terms", json!([[disk]])),
            (
                json!({
                    "nodeSelector": { "disk": "ssd" },
                    "affinity": { "nodeAffinity": { REQUIRED: { "nodeSelectorTerms": terms } } },
                }),
                "terms",
                json!([[disk, zone], [disk, { "key": HOSTNAME, "values": ["n"] }]]),
            ),
            (
                json!({ "tolerations": [
                    { "operator": "Exists", "effect": "NoSchedule" }, { "key": "a" }, { "key": "b", "operator": "Gt" },
                ] }),
                "tolerations",
                json!([{ "effect": "NoSchedule" }, { "key": "a", "value": "" }]),
            ),
            (
                json!({
                    "containers": [{ "ports": [{ "containerPort": 1 }, { "hostPort": 53, "protocol": "UDP" }] }],
                    "initContainers": [{ "ports": [{ "hostPort": 2 }] }],
                }),
                "exclusive",
                json!(["port/UDP/53"]),
            ),
            (
                json!({ "hostNetwork": true, "containers": [{ "ports": [{ "containerPort": 80 }] }] }),
                "exclusive",
                json!(["port/TCP/80"]),
            ),
        ];
        for (spec, field, expected) in cases {
            let shape = shape(json!({}), spec.clone()).spec;
            assert_eq!(json!(shape)[field], expected, "{spec}");
            assert_eq!(shape.unsupported, "", "{spec}");
        }
    }

    #[test]
    fn only_anti_affinity_to_its_own_kind_is_exclusive() {
        for (app, namespaces, keys) in [("a", json!([]), 1), ("b", json!([]), 0), ("a", json!(["other"]), 0)] {
            let selector = json!({ "matchLabels": { "app": app } });
            let term = json!({ "topologyKey": HOSTNAME, "labelSelector": selector, "namespaces": namespaces });
            let shape = shape(
                json!({}),
                json!({ "affinity": { "podAntiAffinity": { REQUIRED: [term] } } }),
            );
            assert_eq!(shape.spec.exclusive.len(), keys, "{term}");
        }
    }

    #[test]
    fn gang_is_scoped_to_its_namespace() {
        let annotations = json!({ labels::GANG_NAME: "g", labels::GANG_SIZE: "4", labels::GANG_TOPOLOGY: "nvlink" });
        assert_eq!(
            json!(shape(annotations, json!({})).spec.gang),
            json!({ "name": "ml/g", "size": 4, "topologyKey": labels::NVLINK_DOMAIN })
        );
    }

    #[test]
    fn unsupported_pods_name_the_cause_and_stay_small() {
        let many = Labels::from_iter((0..5000).map(|n| (format!("example.com/k{n}"), "1".to_owned())));
        let affinity = |kind: &str, required: Value| json!({ "affinity": { kind: { REQUIRED: required } } });
        let (name, size, topology) = (labels::GANG_NAME, labels::GANG_SIZE, labels::GANG_TOPOLOGY);
        let cases = [
            (json!({ name: "g" }), json!({}), size),
            (json!({ name: "g", size: "0" }), json!({}), size),
            (json!({ size: "2" }), json!({}), name),
            (json!({ name: "g", size: "2", topology: "rack" }), json!({}), topology),
            (json!({}), affinity("podAffinity", json!([{}])), "podAffinity"),
            (
                json!({}),
                affinity("podAntiAffinity", json!([{ "topologyKey": "zone" }])),
                "podAntiAffinity",
            ),
            (
                json!({}),
                affinity("nodeAffinity", json!({ "nodeSelectorTerms": [{}] })),
                "empty terms",
            ),
            (
                json!({}),
                json!({ "resourceClaims": [{ "name": "gpu" }] }),
                "resourceClaims",
            ),
            (json!({}), json!({ "nodeSelector": many }), "too many"),
            (json!({}), json!({ "overhead": many }), "too many"),
        ];
        for (annotations, spec, expected) in cases {
            let shape = shape(annotations, spec);
            assert!(shape.spec.unsupported.contains(expected), "{expected}: {shape:?}");
            assert!(shape.bytes <= MAX_SHAPE_BYTES && shape.spec.requests["pods"] == "1");
        }
    }
}
