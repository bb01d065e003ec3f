//! Converts pod affinity, anti-affinity and topology spread constraints to rules about groups of pods. Labels and
//! selectors stay in the agent: a shape lists only the groups that its pods are in.

use super::fingerprint::hash;
use super::selector::Selector;
use super::size::ENTRY_BYTES;
use super::wire::{Metadata, PodAffinityTerm, PodSpec, SpreadConstraint};
use hanse_api::nodes::report::{Relation, Spread, TopologyRule};
use std::collections::BTreeSet;
use std::hash::Hash;

/// A selector of pods in some namespaces.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Term {
    /// Hashes of the names of namespaces.
    pub(crate) namespaces: BTreeSet<u64>,
    pub(crate) namespace_selector: Option<Selector>,
    pub(crate) selector: Selector,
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

    pub(crate) fn selectors(&self) -> impl Iterator<Item = &Selector> {
        self.namespace_selector.iter().chain([&self.selector])
    }
}

/// The pods that match all of some terms.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) id: u64,
    pub(crate) terms: Vec<Term>,
    /// Set for anti-affinity: the rule by which its pods avoid the pods that have the term.
    pub(crate) reverse: Option<TopologyRule>,
}

impl Group {
    pub(crate) fn bytes(&self) -> usize {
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
pub(crate) struct Relations {
    pub(crate) rules: Vec<TopologyRule>,
    pub(crate) selected: Vec<Group>,
}

impl Relations {
    /// Returns only the anti-affinity of a pod. It is all that restricts other pods.
    pub(crate) fn of_neighbour(metadata: &Metadata, spec: &PodSpec) -> Self {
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

    pub(crate) fn of(metadata: &Metadata, spec: &PodSpec) -> Self {
        let mut relations = Self::of_neighbour(metadata, spec);

        // The scheduler counts only the pods that match all affinity terms.
        let required = &spec.affinity.pod_affinity.required;
        let terms: Option<Vec<Term>> = required.iter().map(|term| Term::of_affinity(term, metadata)).collect();
        let group = relations.select(terms.unwrap_or_default());
        for term in required {
            relations
                .rules
                .push(rule(Relation::Affinity, group, &term.topology_key));
        }

        for spread in &spec.topology_spread_constraints {
            if spread.when_unsatisfiable == "ScheduleAnyway" {
                continue;
            }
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
        if !terms.is_empty() {
            self.selected.push(Group {
                id,
                terms,
                reverse: None,
            });
        }
        id
    }

    /// Returns the groups that a pod is in because it has an anti-affinity term.
    pub(crate) fn own_groups(&self) -> Vec<u64> {
        let groups = self
            .selected
            .iter()
            .filter_map(|group| Some(group.reverse.as_ref()?.group));
        BTreeSet::from_iter(groups).into_iter().collect()
    }
}
