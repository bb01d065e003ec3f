//! Completes the shapes of pods with what other objects say about them: their groups, volumes and devices.

use super::devices::Resolver;
use super::relations::{Groups, Memberships};
use super::report::Observed;
use super::shape::{Amounts, MAX_SHAPE_BYTES, Shape};
use super::summary::{Pod, hash};
use super::volumes::{Needs, Storage, attachments};
use hanse_api::quantity::Quantity;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of DaemonSets in a report.
const MAX_DAEMON_SETS: usize = 100;
/// Maximum total size of the completed shapes as JSON, in bytes. It is more than a report holds.
const MAX_TOTAL_BYTES: usize = 2 << 20;
const TOO_MANY: &str = "the cluster has too many different affinity terms, spread constraints or volumes";

/// A pod with its complete shape.
pub(super) struct Resolved<'a> {
    /// Its `namespace/name`.
    pub(super) key: &'a str,
    pub(super) pod: &'a Pod,
    pub(super) shape: Arc<Shape>,
    /// True if it may not get the data of its volumes on another node.
    pub(super) is_tied: bool,
}

/// The pods and DaemonSets of a cluster.
pub(super) struct Workloads<'a> {
    pub(super) pods: Vec<Resolved<'a>>,
    /// The PodTemplates of ProvisioningRequests.
    pub(super) templates: Vec<Resolved<'a>>,
    pub(super) daemon_sets: Vec<Arc<Shape>>,
    /// False if a limit hides a relation between pods.
    pub(super) is_complete: bool,
}

impl<'a> Workloads<'a> {
    pub(super) fn new(observed: &Observed<'a>) -> Self {
        let templates = super::requests::templates(observed);
        let mut groups = Groups::new(
            observed
                .pods
                .shapes()
                .chain(observed.daemon_sets.shapes())
                .chain(templates.values().map(|&pod| &*pod.shape)),
            observed.namespaces,
        );
        let storage = Storage::new(observed.pods, observed.claims, observed.volumes, observed.classes);
        let mut devices = Resolver::new(observed.devices, &observed.intent.device_types, observed.pods);
        let unknown = Arc::new(Shape::unsupported(Amounts::new(), TOO_MANY));
        let mut cache = Cache {
            shapes: BTreeMap::new(),
            bytes: 0,
        };
        let mut all = Self {
            pods: Vec::new(),
            templates: Vec::new(),
            daemon_sets: Vec::new(),
            is_complete: true,
        };
        let namespace = |key: &'a str| key.split_once('/').unwrap_or_default().0;
        for (key, set) in observed.daemon_sets.entries().iter().take(MAX_DAEMON_SETS) {
            let memberships = groups.of(namespace(key), &set.labels, false);
            let needs = Needs::default().with_devices(devices.demand(&set.devices, &set.shape, None));
            let shape = memberships.and_then(|found| cache.complete(&set.shape, &found, &needs));
            all.is_complete &= shape.is_some();
            all.daemon_sets.push(shape.unwrap_or_else(|| Arc::clone(&set.shape)));
        }
        for (key, pod) in observed.pods.entries().iter().chain(templates) {
            let memberships = groups.of(namespace(key), &pod.labels, pod.deleted_at.is_some());
            let needs = storage
                .needs(pod)
                .with_devices(devices.demand(&pod.devices, &pod.shape, Some(pod)));
            let shape = memberships.and_then(|found| cache.complete(&pod.shape, &found, &needs));
            all.is_complete &= pod.node.is_empty() || (shape.is_some() && !pod.has_hidden_terms);
            let shape = shape.unwrap_or_else(|| Arc::clone(if pod.node.is_empty() { &unknown } else { &pod.shape }));
            all.pods.push(Resolved {
                key,
                pod,
                shape,
                is_tied: needs.is_tied,
            });
        }
        all.templates = all.pods.split_off(observed.pods.entries().len());
        all.pods.retain(|resolved| !devices.awaits_scheduler(resolved.pod));
        all
    }
}

/// The completed shapes, by a hash of their parts. `None` for one that is too large.
struct Cache {
    shapes: BTreeMap<u64, Option<Arc<Shape>>>,
    bytes: usize,
}

impl Cache {
    fn complete(&mut self, base: &Arc<Shape>, groups: &Memberships<'_>, needs: &Needs<'_>) -> Option<Arc<Shape>> {
        let devices = needs.devices.as_ref().map(|demand| &demand.digest);
        let ids = Vec::from_iter(groups.keys().chain(needs.places.keys()).chain(devices));
        if ids.is_empty() && needs.drivers.is_empty() && needs.problem.is_none() {
            return Some(Arc::clone(base));
        }
        let shape = self
            .shapes
            .entry(hash((&base.id, ids, &needs.drivers, &needs.problem)))
            .or_insert_with(|| {
                let volume_bytes: usize = needs.places.values().flatten().map(|reach| reach.bytes).sum();
                if volume_bytes > MAX_SHAPE_BYTES || self.bytes > MAX_TOTAL_BYTES {
                    return None;
                }
                let shape = complete(base, groups, needs);
                self.bytes += shape.bytes;
                shape.is_within_limits().then(|| Arc::new(shape))
            });
        shape.clone()
    }
}

fn complete(base: &Shape, groups: &Memberships<'_>, needs: &Needs<'_>) -> Shape {
    let mut requests = base.requests.clone();
    let mut spec = base.spec.clone();
    spec.groups.extend(groups.keys());
    spec.rules.extend(groups.values().filter_map(|rule| rule.cloned()));
    for places in needs.places.values() {
        spec.volumes
            .push(places.iter().flat_map(|reach| reach.terms.clone()).collect());
    }
    requests.extend(
        needs
            .drivers
            .iter()
            .map(|(driver, count)| (attachments(driver), Quantity::whole(*count))),
    );
    if let Some(demand) = needs.devices.as_ref().filter(|_| spec.unsupported.is_empty()) {
        requests.extend(demand.requests.clone());
        spec.volumes.extend_from_slice(&demand.places);
        (spec.unsupported, spec.has_devices) = (demand.problem.clone().unwrap_or_default(), true);
    }
    if let Some(problem) = &needs.problem {
        (spec.unsupported, spec.lacks_volume) = (problem.clone(), true);
    }
    Shape::new(requests, spec)
}
