//! Converts pod affinity, anti-affinity and topology spread constraints to rules about groups of pods. Labels and
//! selectors stay in the agent: a shape lists only the groups that its pods are in.

use super::shape::Shape;
use super::summary::{Fingerprints, Selector, hash};
use super::table::{ENTRY_BYTES, Summary, Table};
use super::wire::{Metadata, Object, PodAffinityTerm, PodSpec, SpreadConstraint};
use hanse_api::nodes::report::{MAX_CONSTRAINTS, Relation, Spread, TopologyRule};
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;

/// Maximum number of comparisons between pods and selectors per report.
const MAX_COMPARISONS: usize = 5_000_000;
/// Maximum number of labels by which a group is indexed. One with more is compared with every pod, because an entry of
/// the index takes many times the memory that the table of pods has counted for it.
const MAX_INDEXED_LABELS: usize = 16;

/// The labels of a namespace.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Namespace(Fingerprints);

impl Summary for Namespace {
    type Spec = IgnoredAny;
    type Status = IgnoredAny;
    const PATH: &'static str = "/api/v1/namespaces";
    /// Enough for about 10,000 namespaces.
    const MAX_BYTES: usize = 2 << 20;

    fn of(object: Object<Self::Spec, Self::Status>) -> Option<Self> {
        Some(Self(Fingerprints::of(&object.metadata.labels)))
    }

    fn heap_bytes(&self) -> usize {
        size_of_val(self.0.hashes())
    }
}

/// A selector of pods in some namespaces.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Term {
    namespaces: BTreeSet<u64>,
    namespace_selector: Option<Selector>,
    selector: Selector,
}

impl Term {
    /// Returns `None` for a term that selects nothing. The API server has added `matchLabelKeys` to the selector.
    fn of_affinity(term: &PodAffinityTerm, metadata: &Metadata) -> Option<Self> {
        let own = (term.namespaces.is_empty() && term.namespace_selector.is_none()).then_some(&metadata.namespace);
        Some(Self {
            namespaces: term.namespaces.iter().chain(own).map(hash).collect(),
            namespace_selector: term.namespace_selector.as_ref().map(Selector::of),
            selector: Selector::of(term.label_selector.as_ref()?),
        })
    }

    /// Returns `None` for a constraint that counts nothing, as one with an empty selector does.
    fn of_spread(spread: &SpreadConstraint, metadata: &Metadata) -> Option<Self> {
        let mut selector = Selector::of(spread.label_selector.as_ref()?);
        for (key, value) in spread
            .match_label_keys
            .iter()
            .filter_map(|key| metadata.labels.get_key_value(key))
        {
            selector.require(key, value);
        }
        (!selector.is_empty()).then(|| Self {
            namespaces: [hash(&metadata.namespace)].into(),
            namespace_selector: None,
            selector,
        })
    }

    fn selectors(&self) -> impl Iterator<Item = &Selector> {
        self.namespace_selector.iter().chain([&self.selector])
    }
}

/// The pods that match all of some terms.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Group {
    id: u64,
    terms: Vec<Term>,
    /// Set for anti-affinity: the rule by which its pods avoid the pods that have the term.
    reverse: Option<TopologyRule>,
}

impl Group {
    pub(super) fn bytes(&self) -> usize {
        let bytes = |term: &Term| {
            ENTRY_BYTES * (1 + term.namespaces.len()) + term.selectors().map(Selector::heap_bytes).sum::<usize>()
        };
        ENTRY_BYTES + self.terms.iter().map(bytes).sum::<usize>()
    }
}

/// Returns an ID that is exact as a JSON number.
fn group_id(identity: impl Hash) -> u64 {
    hash(identity) >> 11
}

fn rule(relation: Relation, group: u64, key: &str) -> TopologyRule {
    TopologyRule {
        relation,
        group,
        key: key.to_owned(),
    }
}

/// The rules that a pod states, and the groups that they select.
#[derive(Default)]
pub(super) struct Relations {
    pub(super) rules: Vec<TopologyRule>,
    pub(super) selected: Vec<Group>,
}

impl Relations {
    /// Returns only the anti-affinity of a pod. It is all that restricts other pods.
    pub(super) fn of_neighbour(metadata: &Metadata, spec: &PodSpec) -> Self {
        let mut relations = Self::default();
        for required in &spec.affinity.pod_anti_affinity.required {
            let Some(term) = Term::of_affinity(required, metadata) else {
                continue;
            };
            let id = group_id((&term, &required.topology_key));
            let key = &required.topology_key;
            relations.rules.push(rule(Relation::AntiAffinity, id, key));
            let reverse = Some(rule(Relation::AntiAffinity, group_id(id), key));
            relations.selected.push(Group {
                id,
                terms: vec![term],
                reverse,
            });
        }
        relations
    }

    pub(super) fn of(metadata: &Metadata, spec: &PodSpec) -> Self {
        let mut relations = Self::of_neighbour(metadata, spec);
        // The scheduler counts only the pods that match all affinity terms.
        let required = &spec.affinity.pod_affinity.required;
        let terms: Option<Vec<Term>> = required.iter().map(|term| Term::of_affinity(term, metadata)).collect();
        let group = relations.select(terms.unwrap_or_default());
        relations.rules.extend(
            required
                .iter()
                .map(|term| rule(Relation::Affinity, group, &term.topology_key)),
        );
        for spread in spec
            .topology_spread_constraints
            .iter()
            .filter(|spread| spread.when_unsatisfiable != "ScheduleAnyway")
        {
            let group = relations.select(Vec::from_iter(Term::of_spread(spread, metadata)));
            let relation = Relation::Spread(Spread {
                max_skew: spread.max_skew,
                min_domains: spread.min_domains,
                ignores_node_affinity: spread.node_affinity_policy == "Ignore",
                honors_taints: spread.node_taints_policy == "Honor",
            });
            relations.rules.push(rule(relation, group, &spread.topology_key));
        }
        relations
    }

    /// Returns the ID of the group of `terms`. Without terms, no pod is in it.
    fn select(&mut self, terms: Vec<Term>) -> u64 {
        let id = group_id(&terms);
        self.selected.extend((!terms.is_empty()).then_some(Group {
            id,
            terms,
            reverse: None,
        }));
        id
    }

    /// Returns the groups that a pod is in because it has an anti-affinity term.
    pub(super) fn own_groups(&self) -> Vec<u64> {
        let groups = self
            .selected
            .iter()
            .filter_map(|group| Some(group.reverse.as_ref()?.group));
        BTreeSet::from_iter(groups).into_iter().collect()
    }
}

/// The groups that select a pod, by ID, each with the rule that the pod gets from it.
pub(super) type Memberships<'a> = BTreeMap<u64, Option<&'a TopologyRule>>;

/// All groups of a cluster.
pub(super) struct Groups<'a> {
    /// Each group and the cost of comparing a pod with it, by the fingerprints of which its pods have one.
    by_label: BTreeMap<Option<u64>, Vec<(&'a Group, usize)>>,
    namespaces: &'a Table<Namespace>,
    comparisons: usize,
}

impl<'a> Groups<'a> {
    pub(super) fn new(shapes: impl Iterator<Item = &'a Shape>, namespaces: &'a Table<Namespace>) -> Self {
        let groups = BTreeMap::from_iter(shapes.flat_map(|shape| &shape.selected).map(|group| (group.id, group)));
        let mut by_label = BTreeMap::<_, Vec<_>>::new();
        for group in groups.into_values() {
            let cost = group.terms.iter().flat_map(Term::selectors).map(Selector::cost).sum();
            let required = group.terms.iter().find_map(|term| term.selector.one_of());
            let required = required.filter(|labels| labels.len() <= MAX_INDEXED_LABELS);
            for label in required.map_or(vec![None], |labels| labels.iter().copied().map(Some).collect()) {
                by_label.entry(label).or_default().push((group, cost));
            }
        }
        Self {
            by_label,
            namespaces,
            comparisons: MAX_COMPARISONS,
        }
    }

    /// Returns the groups that select a pod, or `None` if a limit is reached. A terminating pod counts only for
    /// anti-affinity.
    pub(super) fn of(
        &mut self,
        namespace: &str,
        labels: &Fingerprints,
        is_terminating: bool,
    ) -> Option<Memberships<'a>> {
        let name = hash(namespace);
        let known = self.namespaces.entries().get(namespace);
        let mut found = Memberships::new();
        let keys = labels.hashes().iter().copied().map(Some).chain([None]);
        for &(group, cost) in keys.filter_map(|key| self.by_label.get(&key)).flatten() {
            self.comparisons = self.comparisons.checked_sub(cost)?;
            let mut is_member = !is_terminating || group.reverse.is_some();
            for term in &group.terms {
                let is_selected = match &term.namespace_selector {
                    Some(selector) => selector.matches(&known?.0),
                    None => false,
                };
                is_member &= (is_selected || term.namespaces.contains(&name)) && term.selector.matches(labels);
            }
            found.extend(is_member.then_some((group.id, group.reverse.as_ref())));
        }
        (found.len() <= MAX_CONSTRAINTS).then_some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn long_selector_matches_without_growing_the_index() {
        let values = Vec::from_iter((0..10_000).map(|value| format!("v{value}")));
        let selector = json!({ "matchExpressions": [{ "key": "app", "operator": "In", "values": values }] });
        let spec = json!({ "topologySpreadConstraints": [{ "topologyKey": "zone", "labelSelector": selector }] });
        let shape = Shape::of(&Metadata::default(), &serde_json::from_value(spec).unwrap());
        let namespaces = Table::new();
        let mut groups = Groups::new(std::iter::once(&shape), &namespaces);
        for (value, expected) in [("v7", 1), ("other", 0)] {
            let labels = Fingerprints::of(&[("app".to_owned(), value.to_owned())].into());
            assert_eq!(groups.of("", &labels, false).unwrap().len(), expected);
        }
        assert_eq!(groups.by_label.len(), 1);
    }
}
