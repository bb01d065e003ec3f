//! What an object in a tenant's key space counts for, by the rules of a Kubernetes ResourceQuota.
//!
//! The messages declare only the fields of `k8s.io/api/core/v1` that matter. Their strings are bytes, because a tenant
//! can store text that is not UTF-8, and must not be able to make its usage uncountable.

use bytes::Bytes;
use hanse_api::access::quota::{Amounts, COUNTED_RESOURCES, CountedResource, add, base_name};
use hanse_api::nodes::gpus;
use hanse_api::nodes::labels::GPU_RESOURCES;
use hanse_api::quantity::{Quantity, QuantityError};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// Prefix of every protobuf value that kube-apiserver stores.
pub(crate) const MAGIC: &[u8] = b"k8s\0";
/// Label or annotation that makes a vCluster stop syncing a pod. The host then runs it whatever its status says.
const NOT_SYNCED: &[u8] = b"vcluster.loft.sh/controlled-by";
/// Objects that the control plane creates for itself. They are not counted, so that it can start at any usage.
const SYSTEM_KEYS: [&str; 4] = [
    "/registry/services/specs/default/kubernetes",
    "/registry/services/endpoints/default/kubernetes",
    "/registry/configmaps/kube-system/extension-apiserver-authentication",
    "/registry/configmaps/kube-system/kube-apiserver-legacy-service-account-token-tracking",
];

/// The error for a value that is not an object of its resource.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Undecodable;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Envelope {
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) raw: Bytes,
}

/// An entry of a `ResourceList`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) name: Bytes,
    #[prost(message, optional, tag = "2")]
    pub(crate) quantity: Option<Text>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Text {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) text: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Requirements {
    #[prost(message, repeated, tag = "1")]
    pub(crate) limits: Vec<Entry>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) requests: Vec<Entry>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Pod {
    #[prost(message, optional, tag = "2")]
    pub(crate) spec: Option<PodSpec>,
    #[prost(message, optional, tag = "3")]
    pub(crate) status: Option<PodStatus>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PodSpec {
    #[prost(message, repeated, tag = "2")]
    pub(crate) containers: Vec<Container>,
    #[prost(bytes = "bytes", tag = "10")]
    pub(crate) node_name: Bytes,
    #[prost(message, repeated, tag = "20")]
    pub(crate) init_containers: Vec<Container>,
    #[prost(message, repeated, tag = "32")]
    pub(crate) overhead: Vec<Entry>,
    #[prost(message, optional, tag = "40")]
    pub(crate) resources: Option<Requirements>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Container {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) name: Bytes,
    #[prost(message, optional, tag = "8")]
    pub(crate) resources: Option<Requirements>,
    #[prost(bytes = "bytes", tag = "24")]
    pub(crate) restart_policy: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PodStatus {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) phase: Bytes,
    #[prost(message, repeated, tag = "8")]
    pub(crate) containers: Vec<ContainerStatus>,
    #[prost(message, repeated, tag = "10")]
    pub(crate) init_containers: Vec<ContainerStatus>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ContainerStatus {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) name: Bytes,
    #[prost(message, repeated, tag = "10")]
    pub(crate) allocated: Vec<Entry>,
    #[prost(message, optional, tag = "11")]
    pub(crate) resources: Option<Requirements>,
}

#[derive(Clone, PartialEq, Message)]
struct Claim {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
    #[prost(message, optional, tag = "2")]
    spec: Option<ClaimSpec>,
    #[prost(message, optional, tag = "3")]
    status: Option<ClaimStatus>,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(message, repeated, tag = "12")]
    annotations: Vec<Annotation>,
}

#[derive(Clone, PartialEq, Message)]
struct Annotation {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct ClaimSpec {
    #[prost(message, optional, tag = "2")]
    resources: Option<Requirements>,
    #[prost(bytes = "bytes", tag = "5")]
    storage_class: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct ClaimStatus {
    #[prost(message, repeated, tag = "5")]
    allocated: Vec<Entry>,
}

#[derive(Clone, PartialEq, Message)]
struct Service {
    #[prost(message, optional, tag = "2")]
    spec: Option<ServiceSpec>,
}

#[derive(Clone, PartialEq, Message)]
struct ServiceSpec {
    #[prost(message, repeated, tag = "1")]
    ports: Vec<Port>,
    #[prost(bytes = "bytes", tag = "4")]
    kind: Bytes,
    #[prost(bool, optional, tag = "20")]
    allocates_node_ports: Option<bool>,
}

#[derive(Clone, PartialEq, Message)]
struct Port {
    #[prost(int32, tag = "5")]
    node_port: i32,
}

/// Returns the resource of the object under `key`, if it can count against a quota.
pub(crate) fn resource_of(key: &[u8]) -> Option<CountedResource> {
    let mut resources = COUNTED_RESOURCES.iter().copied();
    resources.find(|resource| key.starts_with(resource.prefix.as_bytes()))
}

/// Returns the resources whose objects count for any of `names`.
pub(crate) fn resources_for<'a>(names: impl Iterator<Item = &'a String>) -> BTreeSet<CountedResource> {
    let devices = |name: &str| {
        GPU_RESOURCES
            .contains(&base_name(name))
            .then_some(CountedResource::DEVICE_CLAIMS)
    };
    names
        .flat_map(|name| CountedResource::of_quota(name).into_iter().chain(devices(name)))
        .collect()
}

/// Returns true if the usage of an object depends on its value, and not only on its key.
pub(crate) fn needs_value(resource: CountedResource) -> bool {
    [
        CountedResource::PODS,
        CountedResource::CLAIMS,
        CountedResource::DEVICE_CLAIMS,
        CountedResource::SERVICES,
    ]
    .contains(&resource)
}

/// Returns everything that a stored object counts for.
pub(crate) fn usage(resource: CountedResource, key: &[u8], value: &Bytes) -> Result<Amounts, Undecodable> {
    let mut amounts = Amounts::new();
    let is_root_ca = resource.name == "configmaps" && key.ends_with(b"/kube-root-ca.crt");
    if !is_root_ca && !SYSTEM_KEYS.iter().any(|system| system.as_bytes() == key) {
        amounts.insert(format!("count/{}", resource.name), Quantity::ONE);
        if resource.has_short_name() {
            amounts.insert(resource.name.to_owned(), Quantity::ONE);
        }
    }
    if resource == CountedResource::PODS {
        add_pod(&mut amounts, value)?;
    } else if resource == CountedResource::CLAIMS {
        add_claim(&mut amounts, decode(value)?)?;
    } else if resource == CountedResource::DEVICE_CLAIMS {
        amounts.extend(crate::devices::gpus(decode(value)?));
    } else if resource == CountedResource::SERVICES {
        add_service(&mut amounts, decode(value)?);
    }
    Ok(amounts)
}

fn decode<T: Message + Default>(value: &Bytes) -> Result<T, Undecodable> {
    if !value.starts_with(MAGIC) {
        return Err(Undecodable);
    }
    let envelope = Envelope::decode(value.slice(MAGIC.len()..)).map_err(|_| Undecodable)?;
    T::decode(envelope.raw).map_err(|_| Undecodable)
}

/// Raises each of `amounts` to its value in `entries`. Nothing validates a status, so a negative value counts as zero.
fn raise(amounts: &mut Amounts, entries: &[Entry]) -> Result<(), Undecodable> {
    for Entry { name, quantity } in entries {
        let text = quantity
            .as_ref()
            .map(|quantity| String::from_utf8_lossy(&quantity.text));
        let amount = match text.as_deref().unwrap_or("0").parse::<Quantity>() {
            Ok(amount) => amount,
            Err(QuantityError::Negative) => Quantity::ZERO,
            Err(QuantityError::Malformed) => return Err(Undecodable),
        };
        raise_one(amounts, &String::from_utf8_lossy(name), amount);
    }
    Ok(())
}

fn raise_one(amounts: &mut Amounts, name: &str, amount: Quantity) {
    let current = amounts.entry(name.to_owned()).or_default();
    *current = amount.max(*current);
}

/// One of the two lists in `Requirements`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Requests,
    Limits,
}

impl Side {
    fn of(self, requirements: Option<&Requirements>) -> &[Entry] {
        match (self, requirements) {
            (Self::Requests, Some(requirements)) => &requirements.requests,
            (Self::Limits, Some(requirements)) => &requirements.limits,
            (_, None) => &[],
        }
    }
}

fn is_synced(pod: &Bytes) -> bool {
    !pod.windows(NOT_SYNCED.len()).any(|text| text == NOT_SYNCED)
}

/// Returns true if a stored pod has a node, or may have one on its host.
pub(crate) fn is_scheduled(value: &Bytes) -> bool {
    let spec = decode::<Pod>(value).ok().and_then(|pod| pod.spec);
    spec.is_some_and(|spec| !spec.node_name.is_empty() || !is_synced(value))
}

fn add_pod(amounts: &mut Amounts, value: &Bytes) -> Result<(), Undecodable> {
    let pod: Pod = decode(value)?;
    let spec = pod.spec.unwrap_or_default();
    let status = pod.status.unwrap_or_default();
    let has_ended = status.phase == "Succeeded" || status.phase == "Failed";
    if has_ended && is_synced(value) {
        amounts.remove(CountedResource::PODS.name);
        return Ok(());
    }

    for (name, amount) in pod_total(&spec, &status, Side::Requests)? {
        // A status can name any resource, and must not add to the usage of claims.
        if name != "storage" {
            amounts.insert(format!("requests.{name}"), amount);
        }
        if ["cpu", "memory", "ephemeral-storage"].contains(&name.as_str()) || name.starts_with("hugepages-") {
            amounts.insert(name, amount);
        }
    }

    for (name, amount) in pod_total(&spec, &status, Side::Limits)? {
        amounts.insert(format!("limits.{name}"), amount);
    }
    Ok(())
}

/// Returns the most that a pod needs at any time (KEP-753 for sidecars, KEP-2837 for pod-level resources). During a
/// resize (KEP-1287), a container counts with the larger of what it asks for and what it has.
fn pod_total(spec: &PodSpec, status: &PodStatus, side: Side) -> Result<Amounts, Undecodable> {
    let statuses = status.containers.iter().chain(&status.init_containers);
    let statuses: BTreeMap<&Bytes, &ContainerStatus> = statuses.map(|status| (&status.name, status)).collect();
    let of_container = |container: &Container| -> Result<Amounts, Undecodable> {
        let mut amounts = Amounts::new();
        raise(&mut amounts, side.of(container.resources.as_ref()))?;
        if let Some(status) = statuses.get(&container.name) {
            raise(&mut amounts, side.of(status.resources.as_ref()))?;
            if side == Side::Requests {
                raise(&mut amounts, &status.allocated)?;
            }
        }
        Ok(amounts)
    };

    let mut total = Amounts::new();
    let mut during_init = Amounts::new();
    for container in &spec.init_containers {
        let own = of_container(container)?;
        // A sidecar keeps running, beside the later init containers and the other containers.
        if container.restart_policy == "Always" {
            add(&mut total, &own);
            continue;
        }
        for (name, amount) in own {
            let sidecars = total.get(&name).copied().unwrap_or_default();
            raise_one(&mut during_init, &name, amount.plus(sidecars));
        }
    }

    for container in &spec.containers {
        add(&mut total, &of_container(container)?);
    }
    for (name, amount) in during_init {
        raise_one(&mut total, &name, amount);
    }

    let mut pod_level = Amounts::new();
    raise(&mut pod_level, side.of(spec.resources.as_ref()))?;
    total.extend(pod_level);

    let mut overhead = Amounts::new();
    raise(&mut overhead, &spec.overhead)?;
    overhead.retain(|name, _| side == Side::Requests || total.contains_key(name));
    add(&mut total, &overhead);

    add_divided_gpus(&mut total);
    Ok(total)
}

/// Adds MIG and shared GPUs to the whole ones of their vendor, so that they cannot evade a limit on those.
fn add_divided_gpus(amounts: &mut Amounts) {
    let mut parts = Amounts::new();
    for (name, amount) in amounts.iter() {
        if let Some(whole) = gpus::whole_resource(name).filter(|whole| *whole != name.as_str()) {
            let sum = parts.entry(whole.to_owned()).or_default();
            *sum = sum.plus(gpus::in_gpus(name, *amount));
        }
    }
    add(amounts, &parts);
}

/// Returns the limits on CPU and memory among `names` for which a new pod states no amount. Without one, it could use
/// any amount and count for nothing.
pub(crate) fn unspecified<'a>(pod: &Bytes, names: &'a BTreeSet<String>) -> Result<Vec<&'a str>, Undecodable> {
    let spec = decode::<Pod>(pod)?.spec.unwrap_or_default();
    let is_missing = |name: &&str| {
        let (side, resource) = match name.strip_prefix("limits.") {
            Some(resource) => (Side::Limits, resource),
            None => (Side::Requests, name.strip_prefix("requests.").unwrap_or(name)),
        };
        let states = |requirements: &Option<Requirements>| {
            side.of(requirements.as_ref())
                .iter()
                .any(|entry| entry.name == resource)
        };
        let mut containers = spec.containers.iter().chain(&spec.init_containers);
        ["cpu", "memory"].contains(&resource)
            && !states(&spec.resources)
            && !containers.all(|container| states(&container.resources))
    };
    Ok(names.iter().map(String::as_str).filter(is_missing).collect())
}

fn add_claim(amounts: &mut Amounts, claim: Claim) -> Result<(), Undecodable> {
    let spec = claim.spec.unwrap_or_default();
    let mut sizes = Amounts::new();
    raise(&mut sizes, Side::Requests.of(spec.resources.as_ref()))?;
    // A volume keeps its size if the request for a failed expansion is lowered again (KEP-1790).
    raise(&mut sizes, &claim.status.unwrap_or_default().allocated)?;
    let size = sizes.get("storage").copied().unwrap_or_default();
    amounts.insert("requests.storage".to_owned(), size);

    let mut annotations = claim.metadata.unwrap_or_default().annotations.into_iter();
    let annotated = annotations.find(|annotation| annotation.key == "volume.beta.kubernetes.io/storage-class");
    let class = annotated.map_or(spec.storage_class, |annotation| annotation.value);
    if !class.is_empty() {
        let prefix = format!("{}.storageclass.storage.k8s.io", String::from_utf8_lossy(&class));
        amounts.insert(format!("{prefix}/requests.storage"), size);
        amounts.insert(format!("{prefix}/persistentvolumeclaims"), Quantity::ONE);
    }
    Ok(())
}

fn add_service(amounts: &mut Amounts, service: Service) {
    let spec = service.spec.unwrap_or_default();
    let is_load_balancer = spec.kind == "LoadBalancer";
    if is_load_balancer {
        amounts.insert("services.loadbalancers".to_owned(), Quantity::ONE);
    }
    if is_load_balancer || spec.kind == "NodePort" {
        let allocates = !is_load_balancer || spec.allocates_node_ports != Some(false);
        let ports = spec.ports.iter().filter(|port| allocates || port.node_port != 0);
        amounts.insert("services.nodeports".to_owned(), Quantity::whole(ports.count() as u64));
    }
}
