//! The building blocks of a cache: the objects of one kind, and secondary indexes.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hanse_api::meta::Object;
use serde::de::DeserializeOwned;
use slab::Slab;

use crate::delta::Delta;
use crate::object_ref::ObjectRef;

/// A cached object and its mod revision.
#[derive(Debug)]
pub struct CachedObject<T> {
    /// Revision of the object's last change.
    pub revision: i64,
    /// The object.
    pub object: Arc<T>,
}

impl<T> Clone for CachedObject<T> {
    fn clone(&self) -> Self {
        Self {
            revision: self.revision,
            object: Arc::clone(&self.object),
        }
    }
}

/// Cached objects of one kind.
#[derive(Debug)]
pub struct KindCache<T> {
    /// Position of each object in `items`. A B-tree of the objects themselves would be compiled again for every `T`.
    slots: BTreeMap<ObjectRef, usize>,
    items: Slab<CachedObject<T>>,
    unreadable: BTreeSet<ObjectRef>,
}

impl<T> Default for KindCache<T> {
    fn default() -> Self {
        Self {
            slots: BTreeMap::new(),
            items: Slab::new(),
            unreadable: BTreeSet::new(),
        }
    }
}

impl<T> KindCache<T> {
    /// Returns the object that `object_ref` refers to.
    pub fn get(&self, object_ref: &ObjectRef) -> Option<&CachedObject<T>> {
        self.items.get(*self.slots.get(object_ref)?)
    }

    /// Returns the object that `object_ref` refers to, without its revision.
    pub fn object(&self, object_ref: &ObjectRef) -> Option<&T> {
        Some(&self.get(object_ref)?.object)
    }

    /// Iterates over all objects, without their references and revisions.
    pub fn objects(&self) -> impl Iterator<Item = &T> {
        self.slots.values().map(|slot| self.items[*slot].object.as_ref())
    }

    /// Returns true if the object exists, whether or not it can be decoded.
    pub fn exists(&self, object_ref: &ObjectRef) -> bool {
        self.slots.contains_key(object_ref) || self.is_unreadable(object_ref)
    }

    /// Returns the cluster-scoped object called `name`.
    pub fn get_by_name(&self, name: &str) -> Option<&CachedObject<T>> {
        self.get(&ObjectRef::cluster_scoped(name))
    }

    /// Iterates over all objects, ordered by namespace and name.
    pub fn iter(&self) -> impl Iterator<Item = (&ObjectRef, &CachedObject<T>)> {
        self.slots.iter().map(|(key, slot)| (key, &self.items[*slot]))
    }

    /// Iterates over the objects in `namespace`, ordered by name.
    pub fn of_namespace<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a CachedObject<T>> + use<'a, T> {
        self.slots
            .range(range_of(namespace))
            .map(|(_, slot)| &self.items[*slot])
    }

    /// Iterates over the references to the objects of [`Self::of_namespace`].
    pub fn refs_in<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a ObjectRef> + use<'a, T> {
        self.slots.range(range_of(namespace)).map(|(key, _)| key)
    }

    /// Returns true if the object exists but this version cannot decode it. Callers must not treat it as absent.
    pub fn is_unreadable(&self, object_ref: &ObjectRef) -> bool {
        self.unreadable.contains(object_ref)
    }

    /// Iterates over the objects in `namespace` that this version cannot decode.
    pub fn unreadable_in<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a ObjectRef> + use<'a, T> {
        self.unreadable.range(range_of(namespace))
    }

    /// Returns true if this version cannot decode some object of this kind.
    pub fn has_unreadable(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Returns references to all objects, including the undecodable ones.
    pub fn object_refs(&self) -> Vec<ObjectRef> {
        self.slots.keys().chain(&self.unreadable).cloned().collect()
    }

    /// Applies a delta, but stores what `derive` makes of the object. Returns the previous entry.
    pub fn apply_with<Spec, Stat, Entry: Into<Arc<T>>>(
        &mut self,
        delta: &Delta,
        derive: impl FnOnce(Arc<Object<Spec, Stat>>) -> Entry,
    ) -> Option<Arc<T>>
    where
        Object<Spec, Stat>: DeserializeOwned + Send + Sync + 'static,
    {
        // The object is marked first, so that a panic in `derive` does not make it look absent.
        let before = self.mark_unreadable(&delta.key);

        if let Some(object) = delta.object() {
            self.insert(delta, derive(object).into());
        } else if delta.is_deleted {
            self.unreadable.remove(&delta.key);
        }
        before
    }

    /// Marks an object as unreadable, and returns its previous entry.
    fn mark_unreadable(&mut self, key: &ObjectRef) -> Option<Arc<T>> {
        self.unreadable.insert(key.clone());
        let slot = self.slots.remove(key)?;
        Some(self.items.remove(slot).object)
    }

    /// Stores the entry of an object that is marked as unreadable.
    fn insert(&mut self, delta: &Delta, object: Arc<T>) {
        let revision = delta.revision;
        let slot = self.items.insert(CachedObject { revision, object });
        self.slots.insert(delta.key.clone(), slot);
        self.unreadable.remove(&delta.key);
    }

    /// Applies a delta, but stores only a summary of the object. Returns true if the entry has changed.
    pub fn summarize<Spec, Stat>(&mut self, delta: &Delta, summary: impl FnOnce(&Object<Spec, Stat>) -> T) -> bool
    where
        Object<Spec, Stat>: DeserializeOwned + Send + Sync + 'static,
        T: PartialEq,
    {
        let existed = self.exists(&delta.key);
        let before = self.apply_with(delta, |object| summary(&object));
        existed != self.exists(&delta.key) || before.as_deref() != self.object(&delta.key)
    }
}

impl<Spec, Stat> KindCache<Object<Spec, Stat>>
where
    Object<Spec, Stat>: DeserializeOwned + Send + Sync + 'static,
{
    /// Applies a delta, and returns the previous object. One that cannot be decoded is marked as unreadable.
    pub fn apply(&mut self, delta: &Delta) -> Option<Arc<Object<Spec, Stat>>> {
        self.apply_with(delta, |object: Arc<Object<Spec, Stat>>| object)
    }

    /// Applies a delta, and returns true if that changed the part of the object that `select` returns.
    pub fn apply_and_compare<Part: PartialEq>(
        &mut self,
        delta: &Delta,
        select: impl Fn(&Object<Spec, Stat>) -> Part,
    ) -> bool {
        self.apply(delta).as_deref().map(&select) != self.object(&delta.key).map(&select)
    }
}

fn range_of(namespace: &str) -> std::ops::Range<ObjectRef> {
    ObjectRef::new(namespace, "")..ObjectRef::new(format!("{namespace}\0"), "")
}

/// A secondary index, which finds objects by a value. An object has at most one value in each index.
#[derive(Debug)]
pub struct Index<V> {
    /// The sorted objects of each value. No list is empty.
    objects: BTreeMap<V, Vec<ObjectRef>>,
    values: BTreeMap<ObjectRef, V>,
}

impl<V> Default for Index<V> {
    fn default() -> Self {
        Self {
            objects: BTreeMap::new(),
            values: BTreeMap::new(),
        }
    }
}

impl<V: Ord + Clone> Index<V> {
    /// Sets or removes the value of an object. Returns its previous and its new value, without duplicates.
    pub fn set(&mut self, key: &ObjectRef, value: Option<V>) -> Vec<V> {
        if self.values.get(key) == value.as_ref() {
            return Vec::from_iter(value);
        }
        let before = self.values.remove(key);
        if let Some(before) = &before
            && let Some(keys) = self.objects.get_mut(before)
        {
            keys.remove(keys.partition_point(|other| other < key));
            if keys.is_empty() {
                self.objects.remove(before);
            }
        }
        if let Some(value) = &value {
            let keys = self.objects.entry(value.clone()).or_default();
            keys.insert(keys.partition_point(|other| other < key), key.clone());
            self.values.insert(key.clone(), value.clone());
        }
        before.into_iter().chain(value).collect()
    }

    /// Returns the objects that have `value`, ordered by namespace and name.
    pub fn get<Q: Ord + ?Sized>(&self, value: &Q) -> &[ObjectRef]
    where
        V: Borrow<Q>,
    {
        self.objects.get(value).map_or(&[], Vec::as_slice)
    }

    /// Iterates over the values that some object has, in order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.objects.keys()
    }

    /// Iterates over the objects whose value is at least `first`, ordered by value.
    pub fn starting_at(&self, first: V) -> impl Iterator<Item = &ObjectRef> {
        self.objects.range(first..).flat_map(|(_, keys)| keys)
    }
}
