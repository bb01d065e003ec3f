//! Dynamic Resource Allocation (DRA). The planner sees devices as resources, and selectors as a choice of node types.
//!
//! - `objects`: claims, templates, classes and slices.
//! - `selector`, `demand`: what the claims of a pod require of its node.
//! - `simulated`: the slices of simulated nodes.

mod demand;
mod objects;
mod selector;
mod simulated;
#[cfg(test)]
mod tests;

pub(super) use self::demand::{Demand, PodClaims, Resolver};

use self::objects::{Claim, Class, Requests, Slice};
use super::reflector;
use super::session::Session;
use super::shape::limit_resources;
use super::table::Table;
use hanse_api::nodes::intent::NodesIntent;
use hanse_api::nodes::report::NodeReport;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// Maximum number of kinds of devices that are reported for a node.
const MAX_KINDS: usize = 32;

/// The DRA objects of a cluster. There are none before Kubernetes 1.34.
pub(super) struct Tables {
    claims: watch::Sender<Table<Claim>>,
    templates: watch::Sender<Table<Requests>>,
    classes: watch::Sender<Table<Class>>,
    slices: watch::Sender<Table<Slice>>,
}

/// Maintains the tables and the slices of simulated nodes until the future is dropped.
pub(super) async fn run(session: &Session) {
    let tables = &session.devices;
    tokio::join!(
        Box::pin(reflector::run(session, &tables.claims)),
        Box::pin(reflector::run(session, &tables.templates)),
        Box::pin(reflector::run(session, &tables.classes)),
        Box::pin(reflector::run(session, &tables.slices)),
        Box::pin(simulated::run(session)),
    );
}

impl Tables {
    pub(super) fn new() -> Self {
        Self {
            claims: watch::Sender::new(Table::new()),
            templates: watch::Sender::new(Table::new()),
            classes: watch::Sender::new(Table::new()),
            slices: watch::Sender::new(Table::new()),
        }
    }

    pub(super) fn is_synced(&self) -> bool {
        self.claims.borrow().is_synced
            && self.templates.borrow().is_synced
            && self.classes.borrow().is_synced
            && self.slices.borrow().is_synced
    }

    /// Returns a future that completes once a table has changed after this call.
    pub(super) fn changed(&self) -> impl Future<Output = ()> {
        let mut claims = self.claims.subscribe();
        let mut templates = self.templates.subscribe();
        let mut classes = self.classes.subscribe();
        let mut slices = self.slices.subscribe();
        async move {
            tokio::select! {
                _ = claims.changed() => {}
                _ = templates.changed() => {}
                _ = classes.changed() => {}
                _ = slices.changed() => {}
            }
        }
    }

    /// Adds the published and the allocated devices to `nodes`. A device counts once, however many pods share it.
    pub(super) fn add_to(&self, intent: &NodesIntent, nodes: &mut [NodeReport]) {
        let claims = self.claims.borrow();
        let slices = self.slices.borrow();
        let allocated = BTreeSet::from_iter(claims.entries().values().flat_map(|claim| claim.devices.iter()));
        let mut pools = BTreeMap::<u64, BTreeMap<i64, Vec<&Slice>>>::new();
        for slice in slices.entries().values() {
            let generations = pools.entry(slice.pool).or_default();
            generations.entry(slice.generation).or_default().push(slice);
        }
        let latest = pools
            .values()
            .filter_map(|generations| generations.values().next_back());
        let mut by_node = BTreeMap::<&str, BTreeMap<String, (usize, usize)>>::new();
        for (slice, size) in latest.flat_map(|pool| pool.iter().map(move |slice| (slice, pool.len()))) {
            let kinds = by_node.entry(&slice.node).or_default();
            for (resource, devices) in &slice.devices {
                let (published, used) = kinds.entry(resource.clone()).or_default();
                *published += if size == slice.pool_size { devices.len() } else { 0 };
                *used += devices.iter().filter(|device| allocated.contains(device)).count();
            }
        }
        for node in nodes {
            node.has_device_api = slices.is_served && !intent.device_types.is_empty();
            let kinds = by_node.remove(node.name.as_str()).unwrap_or_default();
            for (resource, (published, used)) in limit_resources(kinds, MAX_KINDS) {
                node.allocatable.insert(resource.clone(), published.to_string());
                node.requested.insert(resource, used.to_string());
            }
        }
    }
}
