//! Dynamic Resource Allocation (DRA). The planner sees devices as resources, and selectors as a choice of node types.
//!
//! - `demand`: what the claims of a pod require of its node.
//! - `selector`: the CEL selectors of those claims.

mod demand;
mod selector;
#[cfg(test)]
mod tests;

pub(crate) use self::demand::{Demand, Resolver};

use crate::observed::devices::{Slice, Tables};
use crate::observed::shape::limit_resources;
use hanse_api::nodes::intent::NodesIntent;
use hanse_api::nodes::report::NodeReport;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of kinds of devices that are reported for a node.
const MAX_KINDS: usize = 32;

/// The numbers of a node's devices of one kind.
#[derive(Default)]
struct Counts {
    published: usize,
    used: usize,
}

/// Adds the published and the allocated devices to `nodes`. A device counts once, however many pods share it.
pub(crate) fn add_to_nodes(tables: &Tables, intent: &NodesIntent, nodes: &mut [NodeReport]) {
    let claims = tables.claims.borrow();
    let slices = tables.slices.borrow();
    let allocated = BTreeSet::from_iter(claims.entries().values().flat_map(|claim| claim.devices.iter()));

    let mut pools = BTreeMap::<u64, BTreeMap<i64, Vec<&Slice>>>::new();
    for slice in slices.entries().values() {
        let generations = pools.entry(slice.pool).or_default();
        generations.entry(slice.generation).or_default().push(slice);
    }

    let mut by_node = BTreeMap::<&str, BTreeMap<String, Counts>>::new();
    for latest in pools
        .values()
        .filter_map(|generations| generations.values().next_back())
    {
        for slice in latest {
            let is_pool_complete = latest.len() == slice.pool_size;
            let kinds = by_node.entry(&slice.node).or_default();
            for (resource, devices) in &slice.devices {
                let counts = kinds.entry(resource.clone()).or_default();
                if is_pool_complete {
                    counts.published += devices.len();
                }
                counts.used += devices.iter().filter(|device| allocated.contains(device)).count();
            }
        }
    }

    for node in nodes {
        node.has_device_api = slices.is_served && !intent.device_types.is_empty();
        let kinds = by_node.remove(node.name.as_str()).unwrap_or_default();
        for (resource, counts) in limit_resources(kinds, MAX_KINDS) {
            node.allocatable.insert(resource.clone(), counts.published.to_string());
            node.requested.insert(resource, counts.used.to_string());
        }
    }
}
