//! The state that reconcilers plan from: the [`Cache`] trait, the [`SharedCache`] that publishes its changes, and the
//! [`KindCache`] as a building block for typed caches.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use hanse_api::kinds::KindName;
use hanse_api::meta::Object;
use hanse_state::objects::ObjectKey;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use tokio::sync::{broadcast, watch};

use crate::object_ref::ObjectRef;

/// Number of changes that a controller may lag behind before it has to resync all keys.
const CHANGE_BUFFER: usize = 4096;

/// In-memory state that the [reflector](crate::reflector) derives from stored objects.
///
/// The events of each kind arrive in order, but different kinds may be a few events apart. The `on_` methods return the
/// changes that controllers are notified of.
pub trait Cache: Send + Sync + 'static {
    /// Notification of a change. Reconcilers map it to the keys that it affects.
    type Change: Clone + Send + 'static;

    /// Returns the kinds to list and watch.
    fn kinds(&self) -> Vec<KindName>;
    /// Replaces the contents with a list of all kinds at one revision.
    fn on_list(&mut self, objects: &[(KindName, RawObject)]) -> Vec<Self::Change>;
    /// Records a created or updated object.
    fn on_put(&mut self, kind: KindName, object: &RawObject) -> Vec<Self::Change>;
    /// Records a deleted object, given its last state.
    fn on_delete(&mut self, kind: KindName, object: &RawObject) -> Vec<Self::Change>;

    /// Returns false for an object that [`Self::on_list`] would ignore, so that it is not held in memory while listing.
    fn is_relevant(_object: &RawObject) -> bool {
        true
    }
    /// Records the revision of the list or event that is applied next.
    fn on_revision(&mut self, _revision: i64) {}
    /// Returns true while the cache needs calls of [`Self::on_synced`].
    fn awaits_sync(&self) -> bool {
        false
    }
    /// Records that the events of all kinds up to `revision` have been applied.
    fn on_synced(&mut self, _revision: i64) {}
}

/// The cache of a reconciler that watches nothing and runs only at each resync.
#[derive(Clone, Copy, Debug)]
pub struct NoCache;

impl Cache for NoCache {
    type Change = ();

    fn kinds(&self) -> Vec<KindName> {
        Vec::new()
    }

    fn on_list(&mut self, _objects: &[(KindName, RawObject)]) -> Vec<()> {
        Vec::new()
    }

    fn on_put(&mut self, _kind: KindName, _object: &RawObject) -> Vec<()> {
        Vec::new()
    }

    fn on_delete(&mut self, _kind: KindName, _object: &RawObject) -> Vec<()> {
        Vec::new()
    }
}

/// A cache that one reflector task writes and many tasks read.
pub struct SharedCache<C: Cache> {
    cache: RwLock<C>,
    /// The watched kinds, each with the highest revision that has been applied.
    applied: Vec<(KindName, AtomicI64)>,
    changes: broadcast::Sender<C::Change>,
    version: watch::Sender<u64>,
    live: watch::Sender<bool>,
}

impl<C: Cache> std::fmt::Debug for SharedCache<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedCache")
            .field("live", &self.is_live())
            .finish_non_exhaustive()
    }
}

impl<C: Cache> SharedCache<C> {
    /// Wraps `cache`. It is not live until the reflector has synced it.
    pub fn new(cache: C) -> Self {
        let applied = cache.kinds().into_iter().map(|kind| (kind, AtomicI64::new(0)));
        Self {
            applied: applied.collect(),
            cache: RwLock::new(cache),
            changes: broadcast::Sender::new(CHANGE_BUFFER),
            version: watch::Sender::new(0),
            live: watch::Sender::new(false),
        }
    }

    /// Returns the number of change subscribers.
    #[cfg(test)]
    pub(crate) fn subscriber_count(&self) -> usize {
        self.changes.receiver_count()
    }

    /// Calls `read` with a consistent state of the cache. It must be quick, because it blocks the reflector.
    pub fn read<T>(&self, read: impl FnOnce(&C) -> T) -> T {
        read(&self.cache.read())
    }

    /// Subscribes to all future changes.
    pub fn subscribe(&self) -> broadcast::Receiver<C::Change> {
        self.changes.subscribe()
    }

    /// Returns a counter that increases with every update.
    pub fn version(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Returns true if the watches are running. Otherwise the cache is stale and must not be used for planning.
    pub fn is_live(&self) -> bool {
        *self.live.borrow()
    }

    /// Waits until `condition` is true.
    pub async fn wait_until(&self, mut condition: impl FnMut(&C) -> bool) {
        let mut version = self.version();
        loop {
            version.mark_unchanged();
            if self.read(&mut condition) {
                return;
            }
            if version.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until the cache contains the writes to `keys` at `revision`. Kinds that are not watched are ignored.
    pub async fn wait_for_writes(&self, keys: &[ObjectKey], revision: i64) {
        let written = || {
            self.applied
                .iter()
                .filter(|(kind, _)| keys.iter().any(|key| key.kind == *kind))
        };
        self.wait_until(|_| written().all(|(_, applied)| applied.load(Ordering::Acquire) >= revision))
            .await;
    }

    /// Applies `update` to the cache and notifies subscribers of the changes that it returns.
    pub fn update(&self, update: impl FnOnce(&mut C) -> Vec<C::Change>) {
        let changes = update(&mut self.cache.write());
        for change in changes {
            // Sending fails if no controller is running, which is fine.
            self.changes.send(change).ok();
        }
        self.version.send_modify(|n| *n += 1);
    }

    /// Like [`Self::update`], and records that the events of `kinds` have been applied up to `revision`.
    pub(crate) fn update_to(&self, kinds: &[KindName], revision: i64, update: impl FnOnce(&mut C) -> Vec<C::Change>) {
        self.update(|cache| {
            for (_, applied) in self.applied.iter().filter(|(kind, _)| kinds.contains(kind)) {
                applied.fetch_max(revision, Ordering::Release);
            }
            cache.on_revision(revision);
            update(cache)
        });
    }

    /// Records whether the watches are running.
    pub(crate) fn set_live(&self, live: bool) {
        self.live.send_replace(live);
        self.version.send_modify(|n| *n += 1);
    }
}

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

/// An undecoded object from a list or a watch.
#[derive(Clone, Debug)]
pub struct RawObject {
    /// Namespace and name of the object.
    pub object_ref: ObjectRef,
    /// The object as JSON.
    pub value: Bytes,
    /// Revision of the object's last change.
    pub revision: i64,
}

/// Cached objects of one kind.
#[derive(Debug)]
pub struct KindCache<T> {
    items: BTreeMap<ObjectRef, CachedObject<T>>,
    unreadable: BTreeSet<ObjectRef>,
}

impl<T> Default for KindCache<T> {
    fn default() -> Self {
        Self {
            items: BTreeMap::new(),
            unreadable: BTreeSet::new(),
        }
    }
}

impl<T> KindCache<T> {
    /// Returns the object that `object_ref` refers to.
    pub fn get(&self, object_ref: &ObjectRef) -> Option<&CachedObject<T>> {
        self.items.get(object_ref)
    }

    /// Returns the cluster-scoped object called `name`.
    pub fn get_by_name(&self, name: &str) -> Option<&CachedObject<T>> {
        self.items.get(&ObjectRef::cluster_scoped(name))
    }

    /// Iterates over all objects, ordered by namespace and name.
    pub fn iter(&self) -> impl Iterator<Item = (&ObjectRef, &CachedObject<T>)> {
        self.items.iter()
    }

    /// Iterates over the objects in `namespace`, ordered by name.
    pub fn of_namespace<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a CachedObject<T>> + use<'a, T> {
        let range = ObjectRef::new(namespace, "")..ObjectRef::new(format!("{namespace}\0"), "");
        self.items.range(range).map(|(_, cached)| cached)
    }

    /// Returns true if the object exists but this version cannot decode it. Callers must not treat it as absent.
    pub fn is_unreadable(&self, object_ref: &ObjectRef) -> bool {
        self.unreadable.contains(object_ref)
    }

    /// Returns true if this version cannot decode some object of this kind.
    pub fn has_unreadable(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Returns references to all objects, including the undecodable ones.
    pub fn object_refs(&self) -> Vec<ObjectRef> {
        self.items.keys().chain(&self.unreadable).cloned().collect()
    }

    /// Removes an object.
    pub fn delete(&mut self, object_ref: &ObjectRef) {
        self.items.remove(object_ref);
        self.unreadable.remove(object_ref);
    }
}

impl<Spec, Stat> KindCache<Object<Spec, Stat>>
where
    Object<Spec, Stat>: DeserializeOwned,
{
    /// Decodes and inserts an object. One that cannot be decoded is marked as unreadable.
    pub fn put(&mut self, kind: KindName, raw: &RawObject) {
        self.put_with(kind, raw, |_| {});
    }

    /// Inserts an object like [`Self::put`], after `transform` has changed it.
    pub fn put_with(&mut self, kind: KindName, raw: &RawObject, transform: impl FnOnce(&mut Object<Spec, Stat>)) {
        let decode = || {
            let mut object: Object<Spec, Stat> =
                hanse_api::json::from_slice(&raw.value).map_err(|error| error.to_string())?;
            object.metadata.name.clone_from(&raw.object_ref.name);
            object.metadata.namespace = Some(raw.object_ref.namespace.clone()).filter(|n| !n.is_empty());
            transform(&mut object);
            Ok(object)
        };
        match catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(|_| Err("panicked".to_owned())) {
            Ok(object) => {
                self.unreadable.remove(&raw.object_ref);
                self.items.insert(
                    raw.object_ref.clone(),
                    CachedObject {
                        revision: raw.revision,
                        object: Arc::new(object),
                    },
                );
            }
            Err(error) => {
                tracing::error!(
                    kind = kind.kind, object = %raw.object_ref, revision = raw.revision, %error,
                    "cannot decode a stored object; ignoring it until it is repaired"
                );
                self.items.remove(&raw.object_ref);
                self.unreadable.insert(raw.object_ref.clone());
            }
        }
    }
}
