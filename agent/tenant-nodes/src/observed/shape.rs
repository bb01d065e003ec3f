//! Converts a pod to its shape: everything that decides on which nodes it can run.

use super::relations::{Group, Relations};
use super::selector::equalities;
use super::size::json_bytes;
use super::wire::{Container, Metadata, NodeSelector, PodSpec, Resources};
use hanse_api::nodes::report::{Gang, MAX_CONSTRAINTS, PodShape, Terms};
use hanse_api::nodes::scheduling::{Requirement, Toleration};
use hanse_api::nodes::{ResourceList, gpus, labels};
use hanse_api::quantity::Quantity;
use hanse_crypto::pki::sha256_hex;
use std::collections::{BTreeMap, BTreeSet};

/// Node label: name of the node.
pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";
/// Number of hexadecimal digits of a shape's ID.
pub(crate) const ID_DIGITS: usize = 16;
/// Maximum size of a shape as JSON, in bytes. A larger one is unsupported.
pub(crate) const MAX_SHAPE_BYTES: usize = 16 << 10;
/// Maximum number of resources that a pod requests.
const MAX_RESOURCES: usize = 32;
/// Maximum number of pods in a gang.
const MAX_GANG_SIZE: u32 = 10_000;
/// Maximum length of a gang's name in bytes.
const MAX_GANG_NAME_BYTES: usize = 253;
const TOO_LARGE: &str = "it has too many resources, selectors, affinity terms, tolerations or host ports";

/// Amounts by resource name.
pub(crate) type Amounts = BTreeMap<String, Quantity>;

/// A shape, with the values that are derived from it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    /// Digest of `spec`.
    pub(crate) id: String,
    /// Size of `spec` as JSON.
    pub(crate) bytes: usize,
    pub(crate) requests: Amounts,
    pub(crate) spec: PodShape,
    /// The groups that the pod's own rules select.
    pub(crate) selected: Vec<Group>,
}

impl Shape {
    /// Returns the shape of a pod, or of a pod template, without what other objects add to it.
    pub(crate) fn of(metadata: &Metadata, spec: &PodSpec) -> Self {
        let mut shape = PodShape {
            priority: spec.priority,
            never_preempts: spec.preemption_policy == "Never",
            tolerations: tolerations(spec),
            ..PodShape::default()
        };
        shape.unsupported = add_constraints(&mut shape, metadata, spec).err().unwrap_or_default();
        Self::with_relations(shape, spec, Relations::of(metadata, spec))
    }

    /// Returns a shape with only what a pod takes from its neighbours. The pods of a DaemonSet then share one, although
    /// each selects its own node.
    pub(crate) fn of_neighbour(metadata: &Metadata, spec: &PodSpec) -> Self {
        Self::with_relations(PodShape::default(), spec, Relations::of_neighbour(metadata, spec))
    }

    fn with_relations(mut shape: PodShape, spec: &PodSpec, relations: Relations) -> Self {
        let requests = effective_requests(spec);
        let has_too_many = requests.len() > MAX_RESOURCES;
        shape.exclusive = host_ports(spec).into_iter().collect();
        shape.groups = relations.own_groups();
        shape.rules = relations.rules;

        let shape = Self {
            selected: relations.selected,
            ..Self::new(requests, shape)
        };
        if has_too_many || !shape.is_within_limits() {
            return Self::unsupported(shape.requests, TOO_LARGE);
        }
        shape
    }

    pub(crate) fn is_within_limits(&self) -> bool {
        self.bytes <= MAX_SHAPE_BYTES && self.spec.rules.len().max(self.spec.groups.len()) <= MAX_CONSTRAINTS
    }

    /// Returns true if it takes more than resources from other pods, or if they depend on it.
    pub(crate) fn affects_neighbours(&self) -> bool {
        !(self.spec.groups.is_empty() && self.spec.exclusive.is_empty())
    }

    /// Returns a shape for which no node is planned.
    pub(crate) fn unsupported(requests: Amounts, reason: &str) -> Self {
        let spec = PodShape {
            unsupported: reason.to_owned(),
            ..PodShape::default()
        };
        Self::new(requests, spec)
    }

    pub(crate) fn new(requests: Amounts, mut spec: PodShape) -> Self {
        let requests = limit_resources(requests, MAX_RESOURCES);
        spec.requests = format_amounts(&requests);
        let json = serde_json::json!(spec).to_string();
        Self {
            id: digest(&json),
            bytes: json.len(),
            requests,
            spec,
            selected: Vec::new(),
        }
    }
}

fn digest(text: &str) -> String {
    sha256_hex(text.as_bytes()).chars().take(ID_DIGITS).collect()
}

/// Returns true for the resources of a device plugin.
pub(crate) fn is_extended(resource: &str) -> bool {
    resource.contains('/')
}

/// Keeps at most `limit` resources, and prefers those that every plan depends on.
pub(crate) fn limit_resources<T>(resources: BTreeMap<String, T>, limit: usize) -> BTreeMap<String, T> {
    let is_essential = |name: &str| ["cpu", "memory", "pods"].contains(&name) || gpus::whole_resource(name).is_some();
    let (mut essential, others): (Vec<_>, Vec<_>) = resources.into_iter().partition(|(name, _)| is_essential(name));
    essential.sort_by_key(|(name, _)| is_extended(name));
    essential.into_iter().chain(others).take(limit).collect()
}

/// Parses quantities. A malformed one is zero.
pub(crate) fn parse_amounts(list: &ResourceList) -> Amounts {
    let parse = |text: &String| text.parse().unwrap_or(Quantity::ZERO);
    list.iter().map(|(name, text)| (name.clone(), parse(text))).collect()
}

/// Formats the amounts that are not zero.
pub(crate) fn format_amounts(amounts: &Amounts) -> ResourceList {
    let format = |name: &str, amount: Quantity| match name {
        "memory" | "ephemeral-storage" => amount.to_bytes_string(),
        _ => amount.to_string(),
    };
    let nonzero = amounts.iter().filter(|(_, amount)| **amount != Quantity::ZERO);
    nonzero
        .map(|(name, amount)| (name.clone(), format(name, *amount)))
        .collect()
}

pub(crate) fn add_amounts(total: &mut Amounts, amounts: &Amounts) {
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
    let mut total = Amounts::new();
    let mut init_peak = Amounts::new();
    for container in &spec.init_containers {
        let requests = container_requests(&container.resources);
        if is_sidecar(container) {
            add_amounts(&mut total, &requests);
            continue;
        }
        // An init container runs together with the sidecars that are declared before it.
        for (name, amount) in requests {
            let need = amount.plus(total.get(&name).copied().unwrap_or(Quantity::ZERO));
            let highest = init_peak.entry(name).or_insert(need);
            *highest = need.max(*highest);
        }
    }

    for container in &spec.containers {
        add_amounts(&mut total, &container_requests(&container.resources));
    }
    for (name, need) in init_peak {
        let highest = total.entry(name).or_insert(need);
        *highest = need.max(*highest);
    }

    // A pod-level request replaces those of the containers. A pod-level limit counts only if nothing is requested.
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
pub struct PodRequests {
    spec: PodSpec,
}

impl PodRequests {
    /// Returns the requests as the scheduler counts them.
    pub fn amounts(&self) -> BTreeMap<String, Quantity> {
        effective_requests(&self.spec)
    }
}

/// Returns the tolerations, without those that compare numbers.
pub(crate) fn tolerations(spec: &PodSpec) -> Vec<Toleration> {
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

/// Sets the gang and the terms. Returns the reason if no node can be planned for the pod.
fn add_constraints(shape: &mut PodShape, metadata: &Metadata, spec: &PodSpec) -> Result<(), String> {
    shape.gang = gang(metadata)?;
    shape.terms = node_terms(
        equalities(&spec.node_selector).collect(),
        spec.affinity.node_affinity.required.as_ref(),
    )?;
    Ok(())
}

/// Returns the terms for the nodes that meet both `selector` and `affinity`.
pub(crate) fn node_terms(selector: Vec<Requirement>, affinity: Option<&NodeSelector>) -> Result<Terms, String> {
    let Some(affinity) = affinity else {
        return Ok(if selector.is_empty() {
            Vec::new()
        } else {
            vec![selector]
        });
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
fn host_ports(spec: &PodSpec) -> BTreeSet<String> {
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
    use hanse_api::nodes::Labels;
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
    fn shape_has_the_priority_of_its_pod() {
        assert_eq!(shape(json!({}), json!({ "priority": 100 })).spec.priority, 100);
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
        let name = labels::GANG_NAME;
        let size = labels::GANG_SIZE;
        let topology = labels::GANG_TOPOLOGY;
        let cases = [
            (json!({ name: "g" }), json!({}), size),
            (json!({ name: "g", size: "0" }), json!({}), size),
            (json!({ size: "2" }), json!({}), name),
            (json!({ name: "g", size: "2", topology: "rack" }), json!({}), topology),
            (
                json!({}),
                affinity("podAffinity", json!(vec![json!({}); 33])),
                "too many",
            ),
            (
                json!({}),
                affinity("nodeAffinity", json!({ "nodeSelectorTerms": [{}] })),
                "empty terms",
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
