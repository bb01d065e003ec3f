//! Derives the node types of a provider.

use super::node_type::{NodeTypeSpec, NodeTypeStatus};
use super::provider::ProviderNodeType;
use super::{NodeProvider, NodeType};
use crate::kinds::NODE_TYPES;
use crate::meta::ObjectMeta;
use crate::nodes::properties::{configured, is_node_label, open_keys};
use crate::nodes::{Labels, ResourceList, amount, gpus, labels};
use crate::quantity::Quantity;

/// Number of pods per node if a type sets none. It is the kubelet's default.
const DEFAULT_PODS: &str = "110";
/// Properties that a type has unless it or its provider sets them.
const DEFAULT_PROPERTIES: [(&str, &str); 4] = [
    ("kubernetes.io/arch", "amd64"),
    ("kubernetes.io/os", "linux"),
    (labels::CAPACITY_TYPE, labels::ON_DEMAND),
    (labels::ZONE, "global"),
];

/// Returns the name of the NodeType for the type `name` of `provider`.
pub fn type_name(provider: &str, name: &str) -> String {
    format!("{provider}.{name}")
}

/// Splits the name of a NodeType into the names of its provider and of the type within it.
pub fn split_type_name(name: &str) -> Option<(&str, &str)> {
    name.split_once('.')
}

/// Returns the node types of `provider`, with all defaults applied and without status.
///
/// Project members can read node types, so these contain no modules, templates or settings of the provider.
pub fn node_types(provider: &NodeProvider) -> Vec<NodeType> {
    let declared = provider.spec.node_types().iter();
    declared.map(|declared| node_type(provider, declared)).collect()
}

/// Returns one node type of `provider`. See [`node_types`].
pub fn node_type(provider: &NodeProvider, declared: &ProviderNodeType) -> NodeType {
    let name = type_name(&provider.metadata.name, &declared.name);
    let mut resources = declared.resources.clone();
    resources.entry("pods".into()).or_insert_with(|| DEFAULT_PODS.into());
    for devices in &declared.devices {
        resources.insert(devices.resource(), devices.count.to_string());
    }

    let mut properties = Labels::from(DEFAULT_PROPERTIES.map(|(key, value)| (key.to_owned(), value.to_owned())));
    properties.insert(labels::INSTANCE_TYPE.into(), declared.name.clone());
    properties.extend(configured(provider, declared));
    if provider.spec.kubernetes_module().is_some() {
        properties.insert(labels::NODE_PROVIDER.into(), provider.metadata.name.clone());
    }
    properties.insert(labels::NODE_TYPE.into(), name.clone());
    properties.retain(|key, value| is_node_label(key, value));

    match gpus::physical(&properties, &resources) {
        0 => properties.remove(labels::GPU_MODEL),
        count => properties.insert(labels::GPU_COUNT.into(), count.to_string()),
    };
    match provider.spec.simulated {
        None => properties.remove(labels::SIMULATED),
        Some(_) => properties.insert(labels::SIMULATED.into(), "true".into()),
    };

    let quarantined = provider.status.quarantined.iter();
    let quarantined = quarantined
        .filter(|machine| machine.node_type == name && !machine.is_claimed)
        .count();
    let quarantined = u32::try_from(quarantined).unwrap_or(u32::MAX);
    let max_capacity = declared.max_capacity.map(|all| all.saturating_sub(quarantined));

    NodeType {
        api_version: format!("{}/{}", NODE_TYPES.group, NODE_TYPES.version),
        kind: NODE_TYPES.kind.to_owned(),
        metadata: ObjectMeta {
            name,
            ..ObjectMeta::default()
        },
        spec: NodeTypeSpec {
            provider_ref: provider.metadata.name.clone(),
            display_name: declared.display_name.clone(),
            properties,
            open_properties: open_keys(provider),
            cost: declared.cost.unwrap_or_else(|| default_cost(&resources)),
            resources,
            devices: declared.devices.clone(),
            overhead: declared.overhead.clone(),
            max_capacity,
            digests: super::drift::of_type(&provider.spec, declared),
        },
        status: NodeTypeStatus::default(),
    }
}

/// Returns 10 per CPU, 2 per GiB of memory, and 10,000 per unit of each extended resource.
fn default_cost(resources: &ResourceList) -> u64 {
    let cost = |name: &String| {
        let thousandths = |unit: u64| {
            let scaled = amount(resources, name).times(1000);
            scaled.in_units_of(Quantity::whole(unit))
        };
        match name.as_str() {
            "cpu" => thousandths(1).saturating_mul(10),
            "memory" => thousandths(1 << 30).saturating_mul(2),
            name if name.contains('/') => thousandths(1).saturating_mul(10_000),
            _ => 0,
        }
    };
    resources.keys().map(cost).fold(0, u64::saturating_add).div_ceil(1000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn types_have_defaults_and_none_of_the_providers_settings() {
        let provider = json!({ "metadata": { "name": "dc" }, "spec": {
            "properties": {
                "rack": "a", labels::GPU_MODEL: "h100", "metal3.vcluster.com/image-checksum": "abc",
                "endpoint": "https://internal.example",
            },
            "simulated": { "nodeTypes": [
                { "name": "gpu", "resources": { "cpu": "8", "memory": "32Gi", "nvidia.com/gpu": "2" },
                  "properties": { "rack": "b", labels::ZONE: "z1" } },
                { "name": "cpu", "resources": { "cpu": "1500m", "memory": "1Gi", "pods": "8" } },
                { "name": "free", "resources": { "cpu": "1", "memory": "1Gi" }, "cost": 0 },
            ] },
        } });
        let types = node_types(&serde_json::from_value(provider).unwrap());
        let costs: Vec<u64> = types.iter().map(|node_type| node_type.spec.cost).collect();
        assert_eq!(costs, [20_144, 17, 0]);
        assert_eq!(types[0].metadata.name, "dc.gpu");
        let expected = json!({
            "rack": "b", labels::GPU_MODEL: "h100", labels::ZONE: "z1", labels::NODE_TYPE: "dc.gpu",
            labels::INSTANCE_TYPE: "gpu", labels::CAPACITY_TYPE: "on-demand", "kubernetes.io/os": "linux",
            "kubernetes.io/arch": "amd64", labels::GPU_COUNT: "2", labels::SIMULATED: "true",
        });
        assert_eq!(json!(types[0].spec.properties), expected);
        assert_eq!(types[0].spec.resources["pods"], "110");
        assert_eq!(types[1].spec.resources["pods"], "8");
        assert!(!types[1].spec.properties.contains_key(labels::GPU_MODEL));
    }
}
