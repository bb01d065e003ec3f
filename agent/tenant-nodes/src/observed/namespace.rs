//! What is kept of namespaces, which pod affinity terms select by their labels.

use super::fingerprint::Fingerprints;
use super::table::Summary;
use super::wire::Object;
use serde::de::IgnoredAny;

/// The labels of a namespace.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Namespace {
    pub(crate) labels: Fingerprints,
}

impl Summary for Namespace {
    type Spec = IgnoredAny;
    type Status = IgnoredAny;
    const PATH: &'static str = "/api/v1/namespaces";
    /// Enough for about 10,000 namespaces.
    const MAX_BYTES: usize = 2 << 20;

    fn of(object: Object<Self::Spec, Self::Status>) -> Option<Self> {
        Some(Self {
            labels: Fingerprints::of(&object.metadata.labels),
        })
    }

    fn heap_bytes(&self) -> usize {
        size_of_val(self.labels.hashes())
    }
}
