//! What a node type or a claim says about its machine and its node.

use hanse_api::name::project_of_namespace;
use hanse_api::nodes::claim::{Allocation, NodeClaimSpec, NodeClaimStatus};
use hanse_api::nodes::labels::{CAPACITY_TYPE, GPU_MODEL, NODE_POOL, NODE_PROFILE, REGION, SPOT};
use hanse_api::nodes::profile::NodeProfileSpec;
use hanse_api::nodes::scheduling::Taint;
use hanse_api::nodes::{Labels, NodeClaim, NodeType, amount, gpus};
use hanse_api::quantity::Quantity;
use hanse_api::{Conditions, Timestamp};
use std::collections::BTreeMap;

/// Model of the GPUs of a type that names none. They are counted, so that a quota can limit them.
const UNKNOWN_MODEL: &str = "unknown";
/// Allocatable ephemeral storage of a type that declares none. Every node has some.
const DEFAULT_STORAGE: &str = "20Gi";
pub(crate) const STORAGE: &str = "ephemeral-storage";
/// Label of a node with its name.
pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";

/// Returns what a claim of `node_type` holds. `region` applies if the type has none.
pub fn allocation(node_type: &NodeType, region: &str) -> Allocation {
    let spec = &node_type.spec;
    let without_overhead = |(name, capacity): (&String, &String)| {
        let text = match amount(&spec.overhead.kube_reserved, name) {
            reserved if reserved == Quantity::ZERO => capacity.clone(),
            reserved => format_amount(name, amount(&spec.resources, name).minus(reserved)),
        };
        (name.clone(), text)
    };

    let gpus = gpus::physical(&spec.properties, &spec.resources);
    let model = spec.properties.get(GPU_MODEL).map_or(UNKNOWN_MODEL, String::as_str);
    let mut allocatable = BTreeMap::from([(STORAGE.to_owned(), DEFAULT_STORAGE.to_owned())]);
    allocatable.extend(spec.resources.iter().map(without_overhead));

    Allocation {
        node_type: node_type.metadata.name.clone(),
        properties: spec.properties.clone(),
        resources: spec.resources.clone(),
        allocatable,
        devices: spec.devices.clone(),
        cost: spec.cost,
        region: spec.properties.get(REGION).map_or(region, String::as_str).to_owned(),
        gpu_model: if gpus > 0 { model.to_owned() } else { String::new() },
        gpus,
    }
}

/// Returns the labels of a claim's node. The profile overrides the claim, and the node type overrides both.
pub fn node_labels(spec: &NodeClaimSpec, status: &NodeClaimStatus, profile: Option<&NodeProfileSpec>) -> Labels {
    let mut labels = spec.node_labels.clone();
    if let Some(profile) = profile {
        labels.extend(profile.node_labels.clone());
    }

    let mut region = "";
    if let Some(allocation) = &status.allocation {
        labels.extend(allocation.properties.clone());
        region = &allocation.region;
    }

    let pool = status.pool.as_str();
    let profile = spec.profile_ref.as_str();
    for (key, value) in [(REGION, region), (NODE_POOL, pool), (NODE_PROFILE, profile)] {
        if !value.is_empty() {
            labels.insert(key.to_owned(), value.to_owned());
        }
    }
    labels
}

/// Returns the permanent taints of a claim's node. A taint of the profile overrides one with the same key and effect.
pub fn node_taints(spec: &NodeClaimSpec, profile: Option<&NodeProfileSpec>) -> Vec<Taint> {
    let overrides = profile.map_or(&[][..], |profile| &profile.taints);
    let is_kept = |taint: &&Taint| !overrides.iter().any(|o| o.key == taint.key && o.effect == taint.effect);
    spec.taints.iter().filter(is_kept).chain(overrides).cloned().collect()
}

/// Returns what a machine counts for in its pool. Its GPUs are the physical ones, however they are divided.
pub(crate) fn pool_amounts(machine: &Allocation) -> BTreeMap<&str, Quantity> {
    let resources = &machine.resources;
    let mut amounts = BTreeMap::from_iter(resources.keys().map(|name| (name.as_str(), amount(resources, name))));
    if let Some(name) = gpus::status_resource(resources) {
        amounts.insert(name, Quantity::whole(machine.gpus.into()));
    }
    amounts
}

/// Returns a quantity without its fraction.
pub(crate) fn whole_units(quantity: Quantity) -> u64 {
    quantity.as_millis() / 1000
}

/// Formats an amount of `resource` in the unit that is usual for it.
pub(crate) fn format_amount(resource: &str, quantity: Quantity) -> String {
    if resource == "memory" || resource.ends_with("storage") || resource.starts_with("hugepages-") {
        quantity.to_bytes_string()
    } else {
        quantity.to_string()
    }
}

pub(crate) fn is_spot(properties: &Labels) -> bool {
    properties.get(CAPACITY_TYPE).is_some_and(|value| value == SPOT)
}

pub(crate) fn is_deleted(claim: &NodeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_some()
}

pub(crate) fn project_of(claim: &NodeClaim) -> &str {
    let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
    project_of_namespace(namespace).unwrap_or(namespace)
}

/// Returns the time at which the condition `kind` became true, or `None` if it is not true.
pub(crate) fn true_since(claim: &NodeClaim, kind: &str) -> Option<Timestamp> {
    let condition = claim.status.conditions.met(kind);
    condition.map(|condition| condition.last_transition_time)
}
