//! The summaries of all objects of one resource, within a memory budget.

use super::relations::Group;
use super::shape::Shape;
use super::size::ENTRY_BYTES;
use super::wire::Object;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What is kept of an object.
pub(crate) trait Summary: PartialEq + Sized + Send + Sync {
    type Spec: DeserializeOwned + Default + Send;
    type Status: DeserializeOwned + Default + Send;
    /// Path of the resource in all namespaces.
    const PATH: &'static str;
    /// True if an API server may lack the resource, which then has no objects.
    const IS_OPTIONAL_API: bool = false;
    /// Field selector.
    const FIELDS: &'static str = "";
    /// Memory budget of the table in bytes.
    const MAX_BYTES: usize;

    /// Returns the summary of `object`, or `None` if it does not matter.
    fn of(object: Object<Self::Spec, Self::Status>) -> Option<Self>;

    /// Returns the estimated memory that it owns, without its shape.
    fn heap_bytes(&self) -> usize;

    /// Returns its shape, which the table shares among its entries.
    fn shape_mut(&mut self) -> Option<&mut Arc<Shape>> {
        None
    }

    /// Returns true if it is safe to act without this entry. Such entries leave a quarter of the budget to the others.
    fn is_optional(&self) -> bool {
        false
    }
}

/// Summaries by `namespace/name`.
pub(crate) struct Table<T> {
    entries: BTreeMap<String, T>,
    /// The shapes of the entries, by ID.
    shapes: BTreeMap<String, SharedShape>,
    bytes: usize,
    /// True once all objects have been listed.
    pub(crate) is_synced: bool,
    /// False if the API server lacks the resource.
    pub(crate) is_served: bool,
    /// True if an entry did not fit.
    pub(crate) has_dropped: bool,
    /// False if an entry that is not optional did not fit.
    pub(crate) is_complete: bool,
}

/// A shape that a table stores once for all entries that have it.
struct SharedShape {
    shape: Arc<Shape>,
    entries: usize,
}

fn entry_bytes<T: Summary>(key: &str, entry: &T) -> usize {
    ENTRY_BYTES + key.len() + size_of::<T>() + entry.heap_bytes()
}

/// Estimates the memory of a shape. Short strings take up several times the size of their JSON.
fn shape_bytes(shape: &Shape) -> usize {
    2048 + 8 * shape.bytes + shape.selected.iter().map(Group::bytes).sum::<usize>()
}

impl<T: Summary> Table<T> {
    pub(crate) const fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            shapes: BTreeMap::new(),
            bytes: 0,
            is_synced: false,
            is_served: true,
            has_dropped: false,
            is_complete: true,
        }
    }

    pub(crate) const fn entries(&self) -> &BTreeMap<String, T> {
        &self.entries
    }

    pub(crate) fn shapes(&self) -> impl Iterator<Item = &Shape> {
        self.shapes.values().map(|shared| &*shared.shape)
    }

    /// Stores or removes the entry for `key`. Returns true if the table has changed.
    pub(crate) fn set(&mut self, key: String, entry: Option<T>) -> bool {
        if self.entries.get(&key) == entry.as_ref() {
            return false;
        }
        self.remove(&key);
        if let Some(entry) = entry {
            self.insert(key, entry);
        }
        true
    }

    fn insert(&mut self, key: String, mut entry: T) {
        let new_shape = entry.shape_mut().filter(|shape| !self.shapes.contains_key(&shape.id));
        let bytes = new_shape.map_or(0, |shape| shape_bytes(shape)) + entry_bytes(&key, &entry);
        let reserved = if entry.is_optional() { T::MAX_BYTES / 4 } else { 0 };
        if self.bytes + bytes + reserved > T::MAX_BYTES {
            self.has_dropped = true;
            self.is_complete &= entry.is_optional();
            return;
        }

        if let Some(shape) = entry.shape_mut() {
            let shared = self.shapes.entry(shape.id.clone()).or_insert(SharedShape {
                shape: Arc::clone(shape),
                entries: 0,
            });
            *shape = Arc::clone(&shared.shape);
            shared.entries += 1;
        }
        self.bytes += bytes;
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: &str) {
        let Some(mut entry) = self.entries.remove(key) else {
            return;
        };
        self.bytes -= entry_bytes(key, &entry);
        if let Some(shape) = entry.shape_mut()
            && let Some(shared) = self.shapes.get_mut(&shape.id)
        {
            shared.entries -= 1;
            if shared.entries == 0 {
                self.shapes.remove(&shape.id);
                self.bytes -= shape_bytes(shape);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{pending, running, summary, with};
    use crate::observed::pod::Pod;
    use serde_json::json;

    #[test]
    fn shape_is_stored_once_and_freed_with_its_last_pod() {
        let mut table = Table::<Pod>::new();
        for name in ["a", "b"] {
            assert!(table.set(name.into(), summary(pending(name))));
        }
        assert!(!table.set("a".into(), summary(pending("a"))));
        assert!(Arc::ptr_eq(&table.entries["a"].shape, &table.entries["b"].shape));
        assert!(table.set("a".into(), None));
        assert_eq!(table.shapes.len(), 1);
        assert!(table.set("b".into(), None));
        assert_eq!((table.shapes.len(), table.bytes), (0, 0));
    }

    #[test]
    fn pending_pods_cannot_displace_bound_pods() {
        let large = |n: usize| json!({ "spec": { "nodeSelector": { "key": format!("{n:010000}") } } });
        let mut table = Table::<Pod>::new();
        for n in 0..400 {
            table.set(format!("p{n}"), summary(with(pending("p"), large(n))));
        }
        table.set("r".into(), summary(with(running("r", "n"), large(400))));
        assert!(table.has_dropped && table.is_complete && table.entries.contains_key("r"));
        for n in 401..600 {
            table.set(format!("r{n}"), summary(with(running("r", "n"), large(n))));
        }
        assert!(!table.is_complete && table.bytes <= Pod::MAX_BYTES);
    }
}
