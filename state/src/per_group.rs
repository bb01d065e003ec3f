//! What a server runs for each regional store group in which it votes (docs/design/autonomy.md).

use crate::objects::Objects;
use std::collections::BTreeMap;
use std::fmt;
use tokio::sync::watch;

/// The regional registries that this server runs.
pub type Registries = PerGroup<Objects>;

/// A map from the IDs of store groups to handles. Its clones share the entries.
#[derive(Clone)]
pub struct PerGroup<T>(watch::Sender<BTreeMap<u32, T>>);

impl<T> Default for PerGroup<T> {
    fn default() -> Self {
        Self(watch::Sender::new(BTreeMap::new()))
    }
}

impl<T> fmt::Debug for PerGroup<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.borrow().keys()).finish()
    }
}

impl<T: Clone> PerGroup<T> {
    /// Returns the handle of `group`.
    pub fn get(&self, group: u32) -> Option<T> {
        self.0.borrow().get(&group).cloned()
    }

    /// Returns all entries, ordered by ID.
    pub fn all(&self) -> Vec<(u32, T)> {
        Vec::from_iter(self.0.borrow().clone())
    }

    /// Sets the handle of `group`.
    pub fn insert(&self, group: u32, handle: T) {
        self.0.send_modify(|all| drop(all.insert(group, handle)));
    }

    /// Removes the handle of `group`.
    pub fn remove(&self, group: u32) {
        self.0.send_if_modified(|all| all.remove(&group).is_some());
    }

    /// Returns a receiver that is notified of every change.
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<u32, T>> {
        self.0.subscribe()
    }
}
