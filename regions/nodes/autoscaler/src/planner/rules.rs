//! The topology rules of a report, in a form that is quick to check.
//!
//! A rule reads a counter: the pods of one group in each domain of one scope. A scope is a topology key together with
//! the nodes that count, which for a spread constraint depend on its pod.

use super::Effort;
use super::shapes::Shapes;
use crate::machine::HOSTNAME;
use hanse_api::nodes::Labels;
use hanse_api::nodes::pool::MAX_NODES;
use hanse_api::nodes::report::{MAX_CONSTRAINTS, NodesReport, PodShape, Relation, TopologyRule};
use hanse_api::nodes::scheduling::Taint;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;

/// Maximum numbers of scopes and counters, of the steps to find the domains of one node, and of the entries that all
/// counters may get. A pod whose rules exceed any of them gets no node and does not move.
const MAX_SCOPES: usize = 128;
const MAX_COUNTERS: usize = 4096;
const MAX_SITE_STEPS: usize = 8000;
const MAX_ENTRIES: usize = 500_000;
/// Maximum number of a node's taints that decide whether it is in a scope.
const MAX_TAINTS: usize = 16;

/// Returns true if a rule cannot strand a pod, because other workloads never keep it off a node of its own.
pub(super) fn is_met_by_new_node(rule: &TopologyRule) -> bool {
    rule.relation == Relation::AntiAffinity && rule.key == HOSTNAME
}

/// A topology key, and the nodes that count for it.
pub(super) struct Scope {
    /// The topology key, and then the other labels that a node must have.
    keys: Vec<String>,
    /// A shape that must select a node, and one that must tolerate it.
    selected_by: Option<usize>,
    tolerated_by: Option<usize>,
    /// True if each node is a domain.
    pub(super) is_by_node: bool,
    pub(super) is_spread: bool,
}

impl Scope {
    fn new(shape: usize, spec: &PodShape, rule: &TopologyRule) -> Self {
        let mut scope = Self {
            keys: vec![rule.key.clone()],
            selected_by: None,
            tolerated_by: None,
            is_by_node: rule.key == HOSTNAME,
            is_spread: false,
        };
        if let Relation::Spread(spread) = rule.relation {
            let others = spec
                .rules
                .iter()
                .filter(|r| matches!(r.relation, Relation::Spread(_)) && r.key != rule.key);
            scope.keys.extend(others.map(|other| other.key.clone()));
            scope.selected_by = (!spread.ignores_node_affinity && !spec.terms.is_empty()).then_some(shape);
            scope.tolerated_by = spread.honors_taints.then_some(shape);
            scope.is_spread = true;
        }
        scope
    }

    fn is_same(&self, other: &Self, shapes: &Shapes<'_>) -> bool {
        let terms = |scope: &Self| scope.selected_by.map(|shape| &shapes.all[shape].spec.terms);
        let tolerations = |scope: &Self| scope.tolerated_by.map(|shape| &shapes.all[shape].spec.tolerations);
        (self.is_spread, &self.keys, terms(self), tolerations(self))
            == (other.is_spread, &other.keys, terms(other), tolerations(other))
    }

    fn steps(&self, shapes: &Shapes<'_>) -> usize {
        let complexity = |shape: Option<usize>| shape.map_or(0, |shape| shapes.all[shape].complexity);
        self.keys.len() + complexity(self.selected_by) + MAX_TAINTS * complexity(self.tolerated_by)
    }
}

/// The definition of a counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Counter {
    group: u64,
    pub(super) scope: usize,
    pub(super) is_affinity: bool,
    is_met_by_new_node: bool,
}

/// A rule of a shape.
pub(super) struct Rule {
    pub(super) relation: Relation,
    pub(super) counter: usize,
    /// True if the pod is in the group.
    pub(super) selects_itself: bool,
}

/// The place of a node in the topology.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Site {
    /// Its number, which is its domain in the scopes by node. `None` until the topology has it.
    pub(super) node: Option<u64>,
    /// A hash of its value of the topology key, for each scope that it is in.
    pub(super) values: Rc<[Option<u64>]>,
    /// Number of the pods that DaemonSets are expected to start on it, by counter.
    pub(super) daemons: Rc<BTreeMap<usize, u64>>,
}

/// The rules of all shapes.
#[derive(Default)]
pub(super) struct Rules {
    pub(super) scopes: Vec<Scope>,
    pub(super) counters: Vec<Counter>,
    /// The rules of each shape, in their order. `None` if they exceed a limit.
    by_shape: Vec<Option<Vec<Rule>>>,
    /// The counters that count the pods of each shape, sorted.
    pub(super) counted_by: Vec<Vec<usize>>,
}

impl Rules {
    pub(super) fn new(shapes: &Shapes<'_>, report: &NodesReport) -> Self {
        let mut rules = Self {
            counted_by: vec![Vec::new(); shapes.all.len()],
            ..Self::default()
        };
        let groups = groups(shapes, report);
        let mut indices = BTreeMap::new();
        let mut site_steps = Effort(MAX_SITE_STEPS);
        let mut entries = Effort(MAX_ENTRIES);

        for (index, shape) in shapes.all.iter().enumerate() {
            let compile = |rule: &TopologyRule| {
                let counter = Counter {
                    group: rule.group,
                    scope: rules.add_scope(Scope::new(index, shape.spec, rule), shapes, &mut site_steps)?,
                    is_affinity: rule.relation == Relation::Affinity,
                    is_met_by_new_node: is_met_by_new_node(rule),
                };

                let known = indices.get(&counter).copied();
                let position = known.or_else(|| rules.add_counter(counter, groups.get(&rule.group), &mut entries))?;
                indices.insert(counter, position);
                Some(Rule {
                    relation: rule.relation,
                    counter: position,
                    selects_itself: shape.spec.groups.contains(&rule.group),
                })
            };

            let is_within_limits = shape.spec.rules.len().max(shape.spec.groups.len()) <= MAX_CONSTRAINTS;
            let compiled = if is_within_limits {
                shape.spec.rules.iter().map(compile).collect()
            } else {
                None
            };
            rules.by_shape.push(compiled);
        }
        rules
    }

    fn add_scope(&mut self, scope: Scope, shapes: &Shapes<'_>, steps: &mut Effort) -> Option<usize> {
        let known = self.scopes.iter().position(|known| known.is_same(&scope, shapes));
        if known.is_some() || self.scopes.len() == MAX_SCOPES || !steps.spend(scope.steps(shapes)) {
            return known;
        }
        self.scopes.push(scope);
        Some(self.scopes.len() - 1)
    }

    fn add_counter(&mut self, counter: Counter, group: Option<&Group>, entries: &mut Effort) -> Option<usize> {
        let index = self.counters.len();
        if index == MAX_COUNTERS || !entries.spend(group.map_or(0, |group| group.entries)) {
            return None;
        }
        for shape in group.into_iter().flat_map(|group| &group.shapes) {
            self.counted_by[*shape].push(index);
        }
        self.counters.push(counter);
        Some(index)
    }

    /// Returns the site of a node on which the shapes `daemons` are expected.
    pub(super) fn site(&self, shapes: &Shapes<'_>, labels: &Labels, taints: &[Taint], daemons: &[usize]) -> Site {
        let taints = &taints[..taints.len().min(MAX_TAINTS)];
        let value = |scope: &Scope| {
            let counts = scope.keys.iter().all(|key| labels.contains_key(key))
                && scope.selected_by.is_none_or(|shape| shapes.all[shape].selects(labels))
                && scope
                    .tolerated_by
                    .is_none_or(|shape| shapes.all[shape].untolerated(taints).is_none());
            counts.then(|| BuildHasherDefault::<DefaultHasher>::new().hash_one(&labels[&scope.keys[0]]))
        };

        let mut counts = BTreeMap::new();
        for counter in daemons.iter().flat_map(|shape| &self.counted_by[*shape]) {
            *counts.entry(*counter).or_default() += 1;
        }
        Site {
            node: None,
            values: self.scopes.iter().map(value).collect(),
            daemons: Rc::new(counts),
        }
    }

    /// Returns false if the rules of a shape exceed a limit.
    pub(super) fn is_known(&self, shape: usize) -> bool {
        self.by_shape[shape].is_some()
    }

    pub(super) fn of(&self, shape: usize) -> &[Rule] {
        self.by_shape[shape].as_deref().unwrap_or_default()
    }

    /// Returns true if a pod has a rule, or if a rule counts it.
    pub(super) fn is_related(&self, shape: usize) -> bool {
        !(self.of(shape).is_empty() && self.counted_by[shape].is_empty())
    }

    pub(super) fn is_spread(&self, shape: usize) -> bool {
        self.of(shape)
            .iter()
            .any(|rule| matches!(rule.relation, Relation::Spread(_)))
    }

    /// Returns the counters of the pods with which a pod must share its node.
    pub(super) fn companions(&self, shape: usize) -> impl Iterator<Item = usize> {
        let counters = self.of(shape).iter().map(|rule| rule.counter);
        counters.filter(|counter| self.joins_pods(*counter))
    }

    /// Returns true if a counter is for affinity by node.
    pub(super) fn joins_pods(&self, counter: usize) -> bool {
        self.counters[counter].is_affinity && self.scopes[self.counters[counter].scope].is_by_node
    }

    /// Returns the counters through which a pod can take the only place of another one, or lose its own.
    pub(super) fn contended_by(&self, shape: usize) -> impl Iterator<Item = usize> {
        let read = self.of(shape).iter().map(|rule| rule.counter);
        let counters = read.chain(self.counted_by[shape].iter().copied());
        counters.filter(|counter| !self.counters[*counter].is_met_by_new_node)
    }
}

/// The pods of a group.
#[derive(Default)]
struct Group {
    shapes: Vec<usize>,
    /// Upper bound of the number of pairs of one of these shapes and a node that has it.
    entries: usize,
}

fn groups(shapes: &Shapes<'_>, report: &NodesReport) -> BTreeMap<u64, Group> {
    let nodes = report.nodes.iter().chain(&report.other_nodes);
    let pending = report
        .pending
        .iter()
        .filter_map(|(id, pods)| Some((shapes.index_of(id)?, pods.count)));
    let placeholders = report
        .buffers
        .iter()
        .filter_map(|buffer| Some((shapes.index_of(&buffer.shape)?, buffer.replicas)));
    let daemons = shapes.daemon_sets.iter().map(|shape| (*shape, u32::MAX));
    let mut totals = vec![1_u32; shapes.all.len()];
    for (shape, count) in nodes
        .flat_map(|node| shapes.all_pods_of(node))
        .chain(pending)
        .chain(placeholders)
        .chain(daemons)
    {
        totals[shape] = totals[shape].saturating_add(count);
    }

    let mut groups = BTreeMap::<u64, Group>::new();
    for (index, shape) in shapes.all.iter().enumerate() {
        for id in shape.spec.groups.iter().take(MAX_CONSTRAINTS) {
            let group = groups.entry(*id).or_default();
            group.shapes.push(index);
            group.entries += (totals[index] as usize).min(2 * MAX_NODES);
        }
    }
    groups
}
