//! The list of everything that an API server serves.

use crate::kind::Kind;
use std::collections::BTreeSet;
use std::fmt;

/// Discovery information for a resource without stored objects.
#[derive(Clone, Copy, Debug)]
pub struct SpecialResource {
    /// API group.
    pub group: &'static str,
    /// Resource name.
    pub plural: &'static str,
    /// Singular name in lower case.
    pub singular: &'static str,
    /// Kind of its requests and responses.
    pub kind: &'static str,
    /// Supported verbs.
    pub verbs: &'static [&'static str],
    /// One-sentence description.
    pub description: &'static str,
    /// Example `spec` in JSON for the API reference. Empty for read-only resources.
    pub example: &'static str,
}

/// The kinds and special resources of an API server.
pub struct ServedKinds {
    /// All kinds, in discovery order.
    pub kinds: Vec<&'static dyn Kind>,
    /// Resources that have their own handlers. The API server only lists them in discovery.
    pub special: &'static [SpecialResource],
}

impl fmt::Debug for ServedKinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServedKinds(..)")
    }
}

impl ServedKinds {
    /// Returns the kind for a group, version and resource name.
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&'static dyn Kind> {
        self.kinds.iter().copied().find(|kind| {
            let names = kind.names();
            names.group == group && names.version == version && names.plural == plural
        })
    }

    /// Returns all API groups except the core group.
    pub fn groups(&self) -> Vec<&'static str> {
        let of_kinds = self.kinds.iter().map(|kind| kind.names().group);
        let all: BTreeSet<&str> = of_kinds
            .chain(self.special.iter().map(|special| special.group))
            .collect();
        all.into_iter().filter(|group| !group.is_empty()).collect()
    }

    /// Returns the kinds of an API group.
    pub fn kinds_of(&self, group: &str) -> impl Iterator<Item = &'static dyn Kind> {
        self.kinds
            .iter()
            .copied()
            .filter(move |kind| kind.names().group == group)
    }

    /// Returns the special resources of an API group.
    pub fn special_resources(&self, group: &str) -> impl Iterator<Item = &'static SpecialResource> {
        self.special.iter().filter(move |special| special.group == group)
    }
}
