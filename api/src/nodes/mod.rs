//! Private nodes and node pools (docs/design/0042-node-pools.md): the types that their kinds, controllers and agents
//! share.
//!
//! - [`labels`]: well-known labels, annotations and resource names.
//! - [`properties`], `findings`: the keys that only a provider may set, and shared validation.
//! - [`scheduling`]: requirements, taints and tolerations.
//! - [`pool`]: the pools in a tenant cluster's `vcluster.yaml`.
//! - [`gpus`], [`capacity`]: what counts as a GPU, and the capacity report.
//! - [`intent`], [`report`]: messages between servers and agents.
//! - [`join`]: what a machine is told when it joins.

pub mod capacity;
pub(crate) mod findings;
pub mod gpus;
pub mod intent;
pub mod join;
pub mod labels;
pub mod pool;
pub mod properties;
pub mod report;
pub mod scheduling;

use crate::quantity::Quantity;
use std::collections::BTreeMap;

/// Labels or annotations.
pub type Labels = BTreeMap<String, String>;
/// Kubernetes quantities as they are written, such as `64Gi`, by resource name.
pub type ResourceList = BTreeMap<String, String>;

/// Returns the amount of `resource` in `list`. A missing or malformed quantity is zero.
pub fn amount(list: &ResourceList, resource: &str) -> Quantity {
    list.get(resource)
        .and_then(|text| text.parse().ok())
        .unwrap_or(Quantity::ZERO)
}
