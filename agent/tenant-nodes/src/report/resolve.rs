//! Completes the shapes of pods with what other objects say about them: their groups, volumes and devices.

use super::devices::Resolver;
use super::groups::{Groups, Memberships};
use super::volumes::{Needs, Storage};
use crate::observed::Observed;
use crate::observed::fingerprint::hash;
use crate::observed::pod::{Pod, PriorityClass};
use crate::observed::shape::{Amounts, MAX_SHAPE_BYTES, Shape};
use crate::observed::table::Table;
use crate::observed::volumes::attachments;
use hanse_api::quantity::Quantity;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of DaemonSets in a report.
const MAX_DAEMON_SETS: usize = 100;
/// Maximum total size of the completed shapes as JSON, in bytes. It is more than a report holds.
const MAX_TOTAL_BYTES: usize = 2 << 20;
const TOO_MANY: &str = "the cluster has too many different affinity terms, spread constraints or volumes";

/// A pod with its complete shape.
pub(crate) struct Resolved<'a> {
    /// Its `namespace/name`.
    pub(crate) key: &'a str,
    pub(crate) pod: &'a Pod,
    pub(crate) shape: Arc<Shape>,
    /// True if it may not get the data of its volumes on another node.
    pub(crate) is_tied: bool,
}

/// The pods and DaemonSets of a cluster.
pub(crate) struct Workloads<'a> {
    pub(crate) pods: Vec<Resolved<'a>>,
    /// The PodTemplates of ProvisioningRequests and CapacityBuffers.
    pub(crate) templates: Vec<Resolved<'a>>,
    pub(crate) daemon_sets: Vec<Arc<Shape>>,
    /// False if a limit hides a relation between pods.
    pub(crate) is_complete: bool,
}

impl<'a> Workloads<'a> {
    /// Completes the shapes of the observed pods and DaemonSets, and of `templates`.
    pub(crate) fn new(observed: &Observed<'a>, templates: BTreeMap<&'a String, &'a Pod>) -> Self {
        let shapes = observed
            .pods
            .shapes()
            .chain(observed.daemon_sets.shapes())
            .chain(templates.values().map(|&pod| &*pod.shape));
        let mut groups = Groups::new(shapes, observed.namespaces);
        let mut devices = Resolver::new(observed.devices, &observed.intent.device_types, observed.pods);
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

        for (key, set) in observed.daemon_sets.entries().iter().take(MAX_DAEMON_SETS) {
            let memberships = groups.of(namespace_of(key), &set.labels, false);
            let needs = Needs::default().with_devices(devices.demand(&set.devices, &set.shape, None));
            let shape = memberships.and_then(|found| cache.complete(&set.shape, &found, &needs));
            all.is_complete &= shape.is_some();

            let shape = shape.unwrap_or_else(|| Arc::clone(&set.shape));
            let priority = priority_of(&set.priority_class, observed.priorities);
            all.daemon_sets.push(with_priority(shape, priority));
        }

        let storage = Storage::new(observed.pods, observed.claims, observed.volumes, observed.classes);
        let unknown = Arc::new(Shape::unsupported(Amounts::new(), TOO_MANY));
        for (key, pod) in observed.pods.entries().iter().chain(templates) {
            let memberships = groups.of(namespace_of(key), &pod.labels, pod.deleted_at.is_some());
            let needs = storage
                .needs(pod)
                .with_devices(devices.demand(&pod.devices, &pod.shape, Some(pod)));
            let shape = memberships.and_then(|found| cache.complete(&pod.shape, &found, &needs));

            let is_pending = pod.node.is_empty();
            if !is_pending && (shape.is_none() || pod.has_hidden_terms) {
                all.is_complete = false;
            }
            let shape = match shape {
                Some(shape) => shape,
                None if is_pending => Arc::clone(&unknown),
                None => Arc::clone(&pod.shape),
            };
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

/// Returns the priority that admission gives a pod that names `class`, or none if that is empty. If the class is not
/// known, the result is the highest priority, so that the plan does not count on preempting the pod.
fn priority_of(class: &str, classes: &Table<PriorityClass>) -> i32 {
    if !class.is_empty() {
        return classes.entries().get(class).map_or(i32::MAX, |class| class.value);
    }
    if !classes.is_complete {
        return i32::MAX;
    }

    let defaults = classes.entries().values().filter(|class| class.is_default);
    defaults.map(|class| class.value).min().unwrap_or_default()
}

fn with_priority(shape: Arc<Shape>, priority: i32) -> Arc<Shape> {
    if shape.spec.priority == priority {
        return shape;
    }

    let mut spec = shape.spec.clone();
    spec.priority = priority;
    Arc::new(Shape::new(shape.requests.clone(), spec))
}

fn namespace_of(key: &str) -> &str {
    let (namespace, _name) = key.split_once('/').unwrap_or_default();
    namespace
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
    for (driver, count) in &needs.drivers {
        requests.insert(attachments(driver), Quantity::whole(*count));
    }

    if let Some(demand) = &needs.devices
        && spec.unsupported.is_empty()
    {
        requests.extend(demand.requests.clone());
        spec.volumes.extend_from_slice(&demand.places);
        spec.unsupported = demand.problem.clone().unwrap_or_default();
        spec.has_devices = true;
    }
    if let Some(problem) = &needs.problem {
        spec.unsupported = problem.clone();
        spec.lacks_volume = true;
    }
    Shape::new(requests, spec)
}
