//! Hashes that stand in for names, labels and annotations, whose size the tenant chooses.

use hanse_api::nodes::Labels;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Returns a hash of `value`. A collision would affect only the tenant that has caused it.
pub(crate) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Sorted hashes of the keys and the pairs of labels or annotations. Their size does not depend on the values.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fingerprints(Box<[u64]>);

impl Fingerprints {
    pub(crate) fn of(labels: &Labels) -> Self {
        let mut hashes = Vec::from_iter(labels.iter().flat_map(|(key, value)| [hash(key), hash((key, value))]));
        hashes.sort_unstable();
        Self(hashes.into())
    }

    pub(crate) fn hashes(&self) -> &[u64] {
        &self.0
    }

    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.0.binary_search(&hash).is_ok()
    }

    pub(crate) fn has_pair(&self, key: &str, value: &str) -> bool {
        self.contains(hash((key, value)))
    }
}
