//! The fixed simulated nodes of a tenant. Those of node claims belong to the module `nodes`.

use super::render::SIMULATED_LABEL;
use futures::stream::{self, TryStreamExt};
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::nodes::labels::{CLAIM_UID, SIMULATED_ROLE};
use hanse_applier::{ApplyError, Entry, Goal, Ownership};
use hanse_k8s::{ApiClient, Metadata, Selection};
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::ObjectMeta;
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Maximum number of simulated nodes per tenant.
pub const MAX_NODES: u32 = 1000;
/// Maximum number of labelled nodes that are read. The tenant's administrator can create more.
const MAX_LISTED_NODES: usize = 2 * MAX_NODES as usize;
/// Number of nodes that are updated concurrently.
const CONCURRENCY: usize = 8;
/// Name of the GPU extended resource.
const GPU_RESOURCE: &str = "nvidia.com/gpu";

/// Desired simulated nodes of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredNodes {
    /// Number of nodes.
    pub count: u32,
    /// Number of GPUs per node.
    pub gpus: u32,
}

impl DesiredNodes {
    /// Returns the nodes that `intent` asks for.
    pub(super) const fn of(intent: &TenantIntent) -> Self {
        Self {
            count: intent.simulated_nodes,
            gpus: intent.simulated_gpus,
        }
    }
}

/// A change to one node.
#[derive(Clone, Debug, PartialEq)]
enum NodeChange {
    Create(String),
    Resize(String),
    Delete(String),
}

/// Returns the path of the nodes of this module.
pub(super) fn path() -> String {
    format!("/api/v1/nodes?labelSelector={SIMULATED_LABEL}%3Dtrue,!{CLAIM_UID}")
}

/// Creates, resizes and deletes simulated nodes to match `desired`.
///
/// # Errors
///
/// Returns an error if a request to the API server fails.
pub(super) async fn reconcile(api: &ApiClient, desired: &DesiredNodes) -> Result<(), ApplyError> {
    let mut present = BTreeMap::new();
    let keep = |node: ListedNode| {
        present.insert(node.metadata.name, gpus(node.status.as_ref()));
        if present.len() < MAX_LISTED_NODES {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    let listed = api.for_each(&Selection::at(path()), keep).await;
    listed.map_err(|error| ApplyError::named("list", "the simulated nodes", error))?;

    stream::iter(changes(desired, &present).into_iter().map(Ok))
        .try_for_each_concurrent(CONCURRENCY, |change| apply(api, change, desired.gpus))
        .await
}

#[derive(Deserialize)]
struct ListedNode {
    metadata: Metadata,
    status: Option<NodeStatus>,
}

fn gpus(status: Option<&NodeStatus>) -> u32 {
    let capacity = status.and_then(|status| status.capacity.as_ref());
    capacity
        .and_then(|capacity| capacity.get(GPU_RESOURCE))
        .and_then(|quantity| quantity.0.parse().ok())
        .unwrap_or(0)
}

fn changes(desired: &DesiredNodes, present: &BTreeMap<String, u32>) -> Vec<NodeChange> {
    let names: BTreeSet<String> = (1..=desired.count.min(MAX_NODES)).map(|n| format!("sim-{n}")).collect();
    let mut changes = Vec::new();
    for name in &names {
        match present.get(name) {
            None => changes.push(NodeChange::Create(name.clone())),
            Some(gpus) if *gpus != desired.gpus => changes.push(NodeChange::Resize(name.clone())),
            Some(_) => {}
        }
    }
    changes.extend(
        present
            .keys()
            .filter(|name| !names.contains(*name))
            .cloned()
            .map(NodeChange::Delete),
    );
    changes
}

async fn apply(api: &ApiClient, change: NodeChange, gpus: u32) -> Result<(), ApplyError> {
    let entry = match change {
        NodeChange::Create(name) => Entry::new(json!(node(&name, gpus)), Goal::Exists),
        NodeChange::Delete(name) => Entry::new(json!(node(&name, gpus)), Goal::Absent(Ownership::Name)),
        NodeChange::Resize(name) => return resize(api, &name, gpus).await,
    };
    entry.enforce(api).await.map(drop)
}

async fn resize(api: &ApiClient, name: &str, gpus: u32) -> Result<(), ApplyError> {
    let resources = resources(gpus);
    let patch = json!({ "status": { "capacity": resources, "allocatable": resources } });
    let patched = api.merge(&format!("/api/v1/nodes/{name}/status"), &patch).await;
    patched.map_err(|error| ApplyError::named("resize", format!("Node {name}"), error))
}

/// Returns a node's resources. The GPU count is included even if zero, so that a merge patch overwrites the old count.
fn resources(gpus: u32) -> BTreeMap<String, Quantity> {
    let mut resources: BTreeMap<String, Quantity> = [
        ("cpu", "32"),
        ("memory", "256Gi"),
        ("ephemeral-storage", "1Ti"),
        ("pods", "110"),
    ]
    .map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())))
    .into();
    resources.insert(GPU_RESOURCE.to_owned(), Quantity(gpus.to_string()));
    resources
}

fn node(name: &str, gpus: u32) -> Node {
    let mut resources = resources(gpus);
    if gpus == 0 {
        resources.remove(GPU_RESOURCE);
    }

    let mut labels: BTreeMap<String, String> = [
        (SIMULATED_LABEL, "true"),
        (SIMULATED_ROLE, ""),
        ("kubernetes.io/hostname", name),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", "amd64"),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()))
    .into();
    if gpus > 0 {
        labels.insert("nvidia.com/gpu.present".into(), "true".into());
    }

    Node {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            labels: Some(labels),
            ..ObjectMeta::default()
        },
        status: Some(NodeStatus {
            capacity: Some(resources.clone()),
            allocatable: Some(resources),
            ..NodeStatus::default()
        }),
        ..Node::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_are_changed() {
        let present = |nodes: &[(&str, u32)]| nodes.iter().map(|(name, gpus)| ((*name).to_owned(), *gpus)).collect();
        let two = DesiredNodes { count: 2, gpus: 4 };
        assert_eq!(changes(&two, &present(&[("sim-1", 4), ("sim-2", 4)])), []);
        assert_eq!(
            changes(&two, &present(&[("sim-1", 0), ("sim-3", 4)])),
            [
                NodeChange::Resize("sim-1".into()),
                NodeChange::Create("sim-2".into()),
                NodeChange::Delete("sim-3".into())
            ]
        );
        assert_eq!(
            changes(&DesiredNodes::default(), &present(&[("sim-1", 0)])),
            [NodeChange::Delete("sim-1".into())]
        );
        let many = DesiredNodes {
            count: u32::MAX,
            gpus: 0,
        };
        assert_eq!(changes(&many, &present(&[])).len(), MAX_NODES as usize);
    }

    #[test]
    fn gpus_are_reported_as_node_capacity() {
        assert_eq!(gpus(node("a", 8).status.as_ref()), 8);
        assert_eq!(gpus(node("a", 0).status.as_ref()), 0);
        assert!(
            !node("a", 0)
                .status
                .unwrap()
                .capacity
                .unwrap()
                .contains_key(GPU_RESOURCE)
        );
    }
}
