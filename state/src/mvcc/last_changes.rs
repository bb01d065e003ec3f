//! The revision at which each kind of object in the registry last changed, so that a cache of a few kinds survives
//! writes to the others. It is not stored, and may differ between members.

use crate::keys;
use crate::mvcc::watch::event::Commit;
use hanse_meta::kinds::KindName;
use std::collections::BTreeMap;

/// Maximum number of kinds. A change of a further one counts as a change of all.
const MAX_KINDS: usize = 1024;

/// Upper bounds of the revisions at which kinds last changed.
#[derive(Debug)]
pub(super) struct LastChanges {
    /// The bound for the kinds that are not in `by_prefix`.
    floor: i64,
    /// The later changes, by the key prefix of their kind.
    by_prefix: BTreeMap<Vec<u8>, i64>,
}

impl LastChanges {
    /// Creates the bounds for a state in which any kind may have changed at `revision`.
    pub(super) const fn at(revision: i64) -> Self {
        Self {
            floor: revision,
            by_prefix: BTreeMap::new(),
        }
    }

    /// Records a commit of the registry. Commits must be recorded in order.
    pub(super) fn record(&mut self, commit: &Commit) {
        // A restore changes keys without listing them.
        if commit.changes.is_empty() {
            *self = Self::at(commit.revision);
        }

        for change in &commit.changes {
            let Some(prefix) = keys::kind_prefix_of(&change.kv.key) else {
                continue;
            };
            if let Some(revision) = self.by_prefix.get_mut(prefix) {
                *revision = commit.revision;
            } else if self.by_prefix.len() < MAX_KINDS {
                self.by_prefix.insert(prefix.to_vec(), commit.revision);
            } else {
                *self = Self::at(commit.revision);
            }
        }
    }

    /// Returns a revision after which no change of `kinds` was recorded.
    pub(super) fn of(&self, kinds: &[KindName]) -> i64 {
        let changes = kinds
            .iter()
            .filter_map(|kind| self.by_prefix.get(keys::kind_prefix(kind).as_bytes()));
        changes.copied().max().unwrap_or(self.floor)
    }
}
