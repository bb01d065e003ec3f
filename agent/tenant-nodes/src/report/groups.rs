//! Finds the groups that select a pod, within a limit on the number of comparisons.

use crate::observed::fingerprint::{Fingerprints, hash};
use crate::observed::namespace::Namespace;
use crate::observed::relations::{Group, Term};
use crate::observed::selector::Selector;
use crate::observed::shape::Shape;
use crate::observed::table::Table;
use hanse_api::nodes::report::{MAX_CONSTRAINTS, TopologyRule};
use std::collections::BTreeMap;

/// Maximum number of comparisons between pods and selectors per report.
const MAX_COMPARISONS: usize = 5_000_000;
/// Maximum number of labels by which a group is indexed. One with more is compared with every pod, because an entry of
/// the index takes many times the memory that the table of pods has counted for it.
const MAX_INDEXED_LABELS: usize = 16;

/// The groups that select a pod, by ID, each with the rule that the pod gets from it.
pub(crate) type Memberships<'a> = BTreeMap<u64, Option<&'a TopologyRule>>;

/// All groups of a cluster.
pub(crate) struct Groups<'a> {
    /// Each group and the cost of comparing a pod with it, by the fingerprints of which its pods have one. The groups
    /// under `None` are compared with every pod.
    by_label: BTreeMap<Option<u64>, Vec<(&'a Group, usize)>>,
    namespaces: &'a Table<Namespace>,
    comparisons: usize,
}

impl<'a> Groups<'a> {
    pub(crate) fn new(shapes: impl Iterator<Item = &'a Shape>, namespaces: &'a Table<Namespace>) -> Self {
        let groups = BTreeMap::from_iter(shapes.flat_map(|shape| &shape.selected).map(|group| (group.id, group)));

        let mut by_label = BTreeMap::<Option<u64>, Vec<(&Group, usize)>>::new();
        for group in groups.into_values() {
            let cost: usize = group.terms.iter().flat_map(Term::selectors).map(Selector::cost).sum();
            match group.terms.iter().find_map(|term| term.selector.one_of()) {
                Some(labels) if labels.len() <= MAX_INDEXED_LABELS => {
                    for label in labels {
                        by_label.entry(Some(*label)).or_default().push((group, cost));
                    }
                }
                _ => by_label.entry(None).or_default().push((group, cost)),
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
    pub(crate) fn of(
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
                    Some(selector) => selector.matches(&known?.labels),
                    None => false,
                };
                is_member &= (is_selected || term.namespaces.contains(&name)) && term.selector.matches(labels);
            }
            if is_member {
                found.insert(group.id, group.reverse.as_ref());
            }
        }
        (found.len() <= MAX_CONSTRAINTS).then_some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observed::wire::Metadata;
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
