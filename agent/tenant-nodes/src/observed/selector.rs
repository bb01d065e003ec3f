//! Label selectors: their requirements, and the form in which they are compared with the fingerprints of labels.

use super::fingerprint::{Fingerprints, hash};
use super::size::ENTRY_BYTES;
use super::wire::LabelSelector;
use hanse_api::nodes::Labels;
use hanse_api::nodes::scheduling::{Operator, Requirement};

/// Returns the requirement that a label has one of `values`.
pub(crate) fn one_of<'a>(key: &str, values: impl IntoIterator<Item = &'a str>) -> Requirement {
    Requirement {
        key: key.to_owned(),
        operator: Operator::In,
        values: values.into_iter().map(str::to_owned).collect(),
    }
}

pub(crate) fn equalities(labels: &Labels) -> impl Iterator<Item = Requirement> {
    labels.iter().map(|(key, value)| one_of(key, [value.as_str()]))
}

/// Returns the requirements that a pod's labels must all meet.
fn requirements(selector: &LabelSelector) -> Vec<Requirement> {
    let expressions = selector.match_expressions.iter().cloned();
    equalities(&selector.match_labels).chain(expressions).collect()
}

/// A requirement of a label selector.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Clause {
    /// True if a match must have one of the fingerprints, and false if it must have none.
    is_expected: bool,
    fingerprints: Vec<u64>,
}

impl Clause {
    fn of(requirement: &Requirement) -> Self {
        let pairs = || Vec::from_iter(requirement.values.iter().map(|value| hash((&requirement.key, value))));
        let (is_expected, fingerprints) = match requirement.operator {
            Operator::In => (true, pairs()),
            Operator::NotIn => (false, pairs()),
            Operator::DoesNotExist => (false, vec![hash(&requirement.key)]),
            // Label selectors cannot compare numbers.
            Operator::Exists | Operator::Gt | Operator::Lt => (true, vec![hash(&requirement.key)]),
        };
        Self {
            is_expected,
            fingerprints,
        }
    }

    fn matches(&self, labels: &Fingerprints) -> bool {
        let has_any = self.fingerprints.iter().any(|hash| labels.contains(*hash));
        has_any == self.is_expected
    }
}

/// A label selector that compares fingerprints.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Selector(Vec<Clause>);

impl Selector {
    pub(crate) fn of(selector: &LabelSelector) -> Self {
        Self(requirements(selector).iter().map(Clause::of).collect())
    }

    pub(crate) fn require(&mut self, key: &str, value: &str) {
        self.0.push(Clause {
            is_expected: true,
            fingerprints: vec![hash((key, value))],
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns fingerprints of which every match has one.
    pub(crate) fn one_of(&self) -> Option<&[u64]> {
        let clause = self.0.iter().rev().find(|clause| clause.is_expected)?;
        Some(clause.fingerprints.as_slice())
    }

    pub(crate) fn matches(&self, labels: &Fingerprints) -> bool {
        self.0.iter().all(|clause| clause.matches(labels))
    }

    /// Returns the number of comparisons that [`Self::matches`] makes at most.
    pub(crate) fn cost(&self) -> usize {
        1 + self.0.iter().map(|clause| clause.fingerprints.len()).sum::<usize>()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.0.len() * ENTRY_BYTES + self.cost() * size_of::<u64>()
    }
}
