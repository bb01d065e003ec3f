//! The shapes of a report in a form that is quick to compare with nodes.

use super::Effort;
use crate::machine::STORAGE;
use crate::model::Input;
use hanse_api::nodes::gpus::{self, includes_gpu};
use hanse_api::nodes::labels::ZONE;
use hanse_api::nodes::report::{ATTACHMENTS_PREFIX, MAX_CONSTRAINTS, MAX_SHAPES, NodeReport, NodesReport, PodShape};
use hanse_api::nodes::scheduling::{Requirement, Taint, TaintEffect};
use hanse_api::nodes::{Labels, ResourceList, amount};
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Maximum number of resources that pods are packed by. A pod that requests a further one fits no node.
const MAX_RESOURCES: usize = 24;
/// Maximum length of a shape's ID, in bytes. A shape with a longer one is ignored.
const MAX_ID_BYTES: usize = 64;
/// Maximum number of DaemonSets, and of their total complexity. The overhead of further ones is ignored.
const MAX_DAEMON_SETS: usize = 100;
const MAX_DAEMON_COMPLEXITY: usize = 4000;

/// A number of pods, with the index of their shape.
pub(super) type Pods = (usize, u32);

/// A pod shape.
pub(super) struct Shape<'a> {
    pub(super) id: &'a str,
    pub(super) spec: &'a PodShape,
    /// Requests in thousandths, by the index of the resource. None is zero.
    requests: Vec<(usize, u64)>,
    /// True if it requests a resource that no node or type has.
    is_unsatisfiable: bool,
    exclusive: Vec<usize>,
    /// True if it requests a GPU, or if another pod of its gang does.
    pub(super) wants_gpu: bool,
    /// True if it is planned in the place of DaemonSets with a lower priority.
    preempts: bool,
    /// Number of steps of a comparison with a node that has no taints.
    pub(super) complexity: usize,
}

impl Shape<'_> {
    pub(super) fn selects(&self, labels: &Labels) -> bool {
        meets(&self.spec.terms, |r| r.matches(labels))
    }

    /// Returns true if a node reaches all volumes of the pod.
    pub(super) fn reaches_volumes(&self, labels: &Labels) -> bool {
        self.spec
            .volumes
            .iter()
            .all(|terms| meets(terms, |r| meets_volume(r, labels)))
    }

    /// Returns a taint that keeps the pod off a node.
    pub(super) fn untolerated<'t>(&self, taints: &'t [Taint]) -> Option<&'t Taint> {
        let mut hard = taints
            .iter()
            .filter(|taint| taint.effect != TaintEffect::PreferNoSchedule);
        hard.find(|taint| !self.spec.tolerations.iter().any(|t| t.tolerates(taint)))
    }

    pub(super) fn accepts(&self, labels: &Labels, taints: &[Taint]) -> bool {
        self.selects(labels) && self.reaches_volumes(labels) && self.untolerated(taints).is_none()
    }
}

/// Returns true if there are no terms, or if all requirements of one pass `test`.
pub(super) fn meets(terms: &[Vec<Requirement>], test: impl Fn(&Requirement) -> bool) -> bool {
    terms.is_empty() || terms.iter().any(|term| term.iter().all(&test))
}

/// Returns true if a node meets a requirement of a volume. A CSI driver's own zone label, such as
/// `topology.ebs.csi.aws.com/zone`, appears only once the driver runs, so the standard label stands in for it.
pub(super) fn meets_volume(requirement: &Requirement, labels: &Labels) -> bool {
    let zone = || labels.get(ZONE).filter(|_| requirement.key.ends_with("/zone"));
    requirement.admits(labels.get(&requirement.key).or_else(zone))
}

/// The pod that a DaemonSet is expected to start on a node.
#[derive(Clone)]
struct Daemon {
    priority: i32,
    requests: Vec<(usize, u64)>,
    exclusive: Vec<usize>,
}

/// What is free on a node.
#[derive(Clone, Default)]
pub(super) struct Space {
    free: [u64; MAX_RESOURCES],
    exclusive: BTreeSet<usize>,
    /// The expected pods that have been subtracted. A node that reports its own space has none.
    daemons: Rc<Vec<Daemon>>,
}

impl Space {
    /// Returns how many of `count` pods fit.
    pub(super) fn fits(&self, shape: &Shape<'_>, count: u32) -> u32 {
        let space = self.open_to(shape);
        if shape.is_unsatisfiable || !space.has_space(&shape.requests, &shape.exclusive) {
            return 0;
        }
        if !shape.exclusive.is_empty() {
            return count.min(1);
        }
        let by_resource = shape
            .requests
            .iter()
            .map(|(resource, need)| space.free[*resource] / need);
        by_resource.fold(count, |count, fit| count.min(u32::try_from(fit).unwrap_or(u32::MAX)))
    }

    /// Subtracts `count` pods. Like the scheduler, pods that preempt spare each DaemonSet that still fits beside them.
    pub(super) fn take(&mut self, shape: &Shape<'_>, count: u32) {
        let victims = if shape.preempts {
            self.evict_below(shape.spec.priority)
        } else {
            Vec::new()
        };

        self.occupy(&shape.requests, &shape.exclusive, count);
        for daemon in victims {
            if self.has_space(&daemon.requests, &daemon.exclusive) {
                self.add_daemon(daemon);
            }
        }
    }

    /// Returns the largest fraction of any resource that a pod takes. The pod must fit.
    pub(super) fn share(&self, shape: &Shape<'_>) -> f64 {
        let space = self.open_to(shape);
        let least = if shape.exclusive.is_empty() { 1e-6 } else { 1.0 };
        let shares = shape.requests.iter();
        shares
            .map(|(resource, need)| *need as f64 / space.free[*resource] as f64)
            .fold(least, f64::max)
    }

    /// Returns the space together with that of the DaemonSets that a pod preempts.
    pub(super) fn open_to(&self, shape: &Shape<'_>) -> Cow<'_, Self> {
        let mut space = Cow::Borrowed(self);
        if shape.preempts {
            space.to_mut().evict_below(shape.spec.priority);
        }
        space
    }

    fn has_space(&self, requests: &[(usize, u64)], exclusive: &[usize]) -> bool {
        requests.iter().all(|(resource, need)| self.free[*resource] >= *need)
            && exclusive.iter().all(|key| !self.exclusive.contains(key))
    }

    fn occupy(&mut self, requests: &[(usize, u64)], exclusive: &[usize], count: u32) {
        for (resource, need) in requests {
            self.free[*resource] = self.free[*resource].saturating_sub(need.saturating_mul(u64::from(count)));
        }
        if count > 0 {
            self.exclusive.extend(exclusive);
        }
    }

    fn add_daemon(&mut self, daemon: Daemon) {
        self.occupy(&daemon.requests, &daemon.exclusive, 1);
        Rc::make_mut(&mut self.daemons).push(daemon);
    }

    /// Frees the space of the DaemonSets with a lower priority, and returns them, highest priority first.
    fn evict_below(&mut self, priority: i32) -> Vec<Daemon> {
        let all = self.daemons.iter().cloned();
        let (mut victims, kept): (Vec<Daemon>, Vec<Daemon>) = all.partition(|daemon| daemon.priority < priority);
        self.daemons = Rc::new(kept);

        for daemon in &victims {
            for (resource, need) in &daemon.requests {
                self.free[*resource] = self.free[*resource].saturating_add(*need);
            }
            self.exclusive.retain(|key| !daemon.exclusive.contains(key));
        }
        victims.sort_by_key(|daemon| Reverse(daemon.priority));
        victims
    }
}

/// The shapes of a report, by priority and then largest first. Packing in this order is first-fit decreasing.
pub(super) struct Shapes<'a> {
    pub(super) all: Vec<Shape<'a>>,
    by_id: BTreeMap<&'a str, usize>,
    /// The resources that pods request and that some node or type has.
    resources: Vec<&'a str>,
    pub(super) daemon_sets: Vec<usize>,
}

impl<'a> Shapes<'a> {
    pub(super) fn new(input: &Input<'a>, report: &'a NodesReport) -> Self {
        let specs = report.shapes.iter().filter(|(id, _)| id.len() <= MAX_ID_BYTES);
        let mut specs = Vec::from_iter(specs.take(MAX_SHAPES));
        specs.sort_by_cached_key(|(_, spec)| {
            let size = ["cpu", "memory"].map(|name| amount(&spec.requests, name));
            Reverse((spec.priority, gpus::total(&spec.requests), size))
        });

        let resources = packed_resources(input, report, &specs);
        let with_gpus = specs.iter().filter(|(_, spec)| includes_gpu(&spec.requests));
        let gpu_gangs = BTreeSet::from_iter(with_gpus.filter_map(|(_, spec)| Some(&spec.gang.as_ref()?.name)));

        let mut keys = BTreeMap::<&str, usize>::new();
        let mut all = Vec::new();
        for &(id, spec) in &specs {
            let mut shape = Shape {
                id,
                spec,
                requests: Vec::new(),
                is_unsatisfiable: false,
                exclusive: Vec::new(),
                wants_gpu: includes_gpu(&spec.requests) || spec.gang.iter().any(|gang| gpu_gangs.contains(&gang.name)),
                preempts: false,
                complexity: complexity(spec),
            };
            for name in spec.requests.keys() {
                let index = resources.iter().position(|resource| *resource == name.as_str());
                match (index, amount(&spec.requests, name).as_millis()) {
                    (_, 0) => {}
                    (Some(index), need) => shape.requests.push((index, need)),
                    (None, _) => shape.is_unsatisfiable = true,
                }
            }
            for key in spec.exclusive.iter().take(MAX_CONSTRAINTS) {
                let next = keys.len();
                shape.exclusive.push(*keys.entry(key).or_insert(next));
            }
            all.push(shape);
        }

        let by_id = BTreeMap::from_iter(all.iter().enumerate().map(|(index, shape)| (shape.id, index)));
        let mut effort = Effort(MAX_DAEMON_COMPLEXITY);
        let daemon_sets = report
            .daemon_sets
            .iter()
            .filter_map(|id| by_id.get(id.as_str()).copied());
        let daemon_sets = daemon_sets.filter(|index| effort.spend(all[*index].complexity));
        let daemon_sets = daemon_sets.take(MAX_DAEMON_SETS).collect();

        Self {
            all,
            by_id,
            resources,
            daemon_sets,
        }
    }

    /// Returns true if the scheduler would preempt the pod of any DaemonSet for a pod of `shape`.
    pub(super) fn can_preempt(&self, shape: usize) -> bool {
        let spec = self.all[shape].spec;
        let is_lower = |daemon: &usize| self.all[*daemon].spec.priority < spec.priority;
        !spec.never_preempts && self.daemon_sets.iter().any(is_lower)
    }

    /// Plans the pods of `shape` in the place of the DaemonSets that they can preempt.
    pub(super) fn allow_preemption(&mut self, shape: usize) {
        let shape = &mut self.all[shape];
        shape.preempts = true;
        shape.complexity += self.daemon_sets.len();
    }

    pub(super) fn index_of(&self, id: &str) -> Option<usize> {
        self.by_id.get(id).copied()
    }

    /// Returns the pods of a node whose shapes are known, largest first.
    pub(super) fn pods_of(&self, node: &NodeReport) -> Vec<Pods> {
        self.known(&node.pods)
    }

    /// Returns the pods of a node together with those that only restrict their neighbours.
    pub(super) fn all_pods_of(&self, node: &NodeReport) -> Vec<Pods> {
        [self.known(&node.pods), self.known(&node.other_pods)].concat()
    }

    /// Returns true if one node has space for all of `pods`, and if they accept it.
    pub(super) fn holds(&self, space: &Space, labels: &Labels, taints: &[Taint], pods: &[Pods]) -> bool {
        let mut space = space.clone();
        pods.iter().all(|&(shape, count)| {
            let shape = &self.all[shape];
            let fits = space.fits(shape, count) == count;
            space.take(shape, count);
            fits && shape.accepts(labels, taints)
        })
    }

    /// Returns the steps of comparing `pods` with one node that has no taints.
    pub(super) fn complexity(&self, pods: &[Pods]) -> usize {
        pods.iter().map(|(shape, _)| self.all[*shape].complexity).sum()
    }

    fn known(&self, pods: &BTreeMap<String, u32>) -> Vec<Pods> {
        let pods = pods.iter().filter(|(_, count)| **count > 0);
        let mut pods = Vec::from_iter(pods.filter_map(|(id, count)| Some((self.index_of(id)?, *count))));
        pods.sort_unstable();
        pods
    }

    /// Returns the free amount of a resource, in thousandths.
    pub(super) fn free(&self, space: &Space, resource: &str) -> u64 {
        let index = self.resources.iter().position(|name| *name == resource);
        index.map_or(0, |index| space.free[index])
    }

    /// Returns the space of a new node once the DaemonSets that select it run, and their shapes.
    pub(super) fn new_space(
        &self,
        allocatable: &ResourceList,
        labels: &Labels,
        taints: &[Taint],
    ) -> (Space, Vec<usize>) {
        let mut space = Space::default();
        let mut daemons = Vec::new();
        for (free, name) in space.free.iter_mut().zip(&self.resources) {
            *free = capacity(allocatable, name);
        }
        for &index in &self.daemon_sets {
            let shape = &self.all[index];
            if space.fits(shape, 1) == 1 && shape.accepts(labels, taints) {
                space.add_daemon(Daemon {
                    priority: shape.spec.priority,
                    requests: shape.requests.clone(),
                    exclusive: shape.exclusive.clone(),
                });
                daemons.push(index);
            }
        }
        (space, daemons)
    }

    /// Returns the space that a node reports. A resource that it does not advertise, as while its device plugin
    /// restarts, counts as in `expected`.
    pub(super) fn reported_space(&self, node: &NodeReport, expected: Option<&ResourceList>) -> Space {
        let mut space = Space::default();
        for (free, name) in space.free.iter_mut().zip(&self.resources) {
            let total = match (capacity(&node.allocatable, name), expected) {
                (0, Some(expected)) => amount(expected, name).as_millis(),
                (total, _) => total,
            };
            *free = total.saturating_sub(amount(&node.requested, name).as_millis());
        }
        for (shape, _) in self.all_pods_of(node) {
            space.exclusive.extend(&self.all[shape].exclusive);
        }
        space
    }
}

/// Returns the amount of a node's resource, in thousandths.
fn capacity(allocatable: &ResourceList, name: &str) -> u64 {
    if name.starts_with(ATTACHMENTS_PREFIX) && !allocatable.contains_key(name) {
        u64::MAX
    } else {
        amount(allocatable, name).as_millis()
    }
}

/// Returns the resources to pack by. Those of node types come first, so that a report cannot displace them.
fn packed_resources<'a>(input: &Input<'a>, report: &'a NodesReport, specs: &[(&String, &'a PodShape)]) -> Vec<&'a str> {
    let requested = specs.iter().flat_map(|(_, spec)| spec.requests.keys());
    let mut requested = BTreeSet::from_iter(requested.map(String::as_str));

    let types = input.types.iter().map(|&node_type| &node_type.spec.resources);
    let machines = input
        .claims
        .iter()
        .filter_map(|&claim| claim.status.allocation.as_ref());
    let lists = types.chain(machines.map(|machine| &machine.resources));
    let lists = lists.chain(report.nodes.iter().map(|node| &node.allocatable));
    let names = lists.flat_map(|list| list.keys()).map(String::as_str);

    let attachments = Vec::from_iter(
        requested
            .iter()
            .copied()
            .filter(|name| name.starts_with(ATTACHMENTS_PREFIX)),
    );
    names
        .chain([STORAGE])
        .chain(attachments)
        .filter(|name| requested.remove(*name))
        .take(MAX_RESOURCES)
        .collect()
}

fn complexity(spec: &PodShape) -> usize {
    let terms = spec.terms.iter().chain(spec.volumes.iter().flatten());
    let requirements = terms.clone().flatten().map(|r| 1 + r.values.len());
    let lists =
        terms.count() + spec.volumes.len() + spec.tolerations.len() + spec.exclusive.len() + spec.requests.len();
    1 + lists + requirements.sum::<usize>()
}
