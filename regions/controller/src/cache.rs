//! The state that reconcilers plan from: the [`Cache`] trait, and the [`SharedCache`] that publishes its changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use hanse_api::kinds::KindName;
use hanse_api::meta::Object;
use hanse_base::opaque::Opaque;
use hanse_state::objects::ObjectKey;
use hanse_telemetry::metrics::{MetricFamily, Registry, register_callback};
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use tokio::sync::{broadcast, watch};

use crate::delta::Delta;
use crate::kind_cache::KindCache;
use crate::object_ref::ObjectRef;

/// Number of changes that a controller may lag behind before it has to resync all keys.
const CHANGE_BUFFER: usize = 4096;

/// One feature's view of the objects that the server's [reflector](crate::reflector) watches. It consists of
/// [`KindCache`]s, which share their objects with all other caches, and of [indexes](crate::Index) over them.
///
/// The deltas of each kind arrive in order, but different kinds may be a few deltas apart. Each list fills a new cache,
/// which then replaces the old one.
pub trait Cache: Default + Send + Sync + 'static {
    /// Notification of a change. Reconcilers map it to the keys that it affects.
    type Change: Clone + Send + 'static;

    /// True if the cache needs calls of [`Self::on_synced`].
    const NEEDS_SYNC: bool = false;

    /// Returns the kinds to watch, each with its handler.
    fn handlers(&self) -> Handlers<Self>;

    /// Takes over from the cache that this one replaces whatever a list cannot restore.
    fn inherit(&mut self, _old: &mut Self) {}
    /// Records the revision of the list or delta that becomes visible next.
    fn on_revision(&mut self, _revision: i64) {}
    /// Records that the deltas of all kinds up to `revision` have been applied.
    fn on_synced(&mut self, _revision: i64) {}
    /// Returns false while controllers should start no plans. It may change again before a plan reads the cache.
    fn can_plan(&self) -> bool {
        true
    }

    /// Applies a delta without a reflector, as tests do, and returns the changes.
    fn apply(&mut self, delta: &Delta) -> Vec<Self::Change> {
        self.handlers().apply(self, delta)
    }
}

type Handler<C> = Box<dyn Fn(&mut C, &Delta) -> Vec<<C as Cache>::Change> + Send + Sync>;

/// The kinds that a cache watches, each with the function that applies a delta and returns the changes to publish.
#[derive(Default)]
pub struct Handlers<C: Cache>(Vec<(KindName, Handler<C>)>);

impl<C: Cache> Handlers<C> {
    /// Calls `handle` with each delta of `kind`. It runs under the cache's lock, so it must be quick.
    #[must_use]
    pub fn on<I: IntoIterator<Item = C::Change>>(
        mut self,
        kind: KindName,
        handle: impl Fn(&mut C, &Delta) -> I + Send + Sync + 'static,
    ) -> Self {
        self.0
            .push((kind, Box::new(move |cache, delta| Vec::from_iter(handle(cache, delta)))));
        self
    }

    /// Keeps the objects of `kind` in `field`, and publishes `change` for each delta.
    #[must_use]
    pub fn store<Spec: 'static, Stat: 'static>(
        self,
        kind: KindName,
        field: fn(&mut C) -> &mut KindCache<Object<Spec, Stat>>,
        change: fn(ObjectRef) -> C::Change,
    ) -> Self
    where
        Object<Spec, Stat>: DeserializeOwned + Send + Sync,
    {
        self.on(kind, move |cache, delta| {
            field(cache).apply(delta);
            [change(delta.key.clone())]
        })
    }

    pub(crate) fn kinds(&self) -> Vec<KindName> {
        self.0.iter().map(|(kind, _)| *kind).collect()
    }

    pub(crate) fn apply(&self, cache: &mut C, delta: &Delta) -> Vec<C::Change> {
        let handler = self.0.iter().find(|(kind, _)| *kind == delta.kind);
        handler.map_or_else(Vec::new, |(_, handle)| handle(cache, delta))
    }
}

/// The cache of a reconciler that watches nothing and runs only at each resync.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoCache;

impl Cache for NoCache {
    type Change = ();

    fn handlers(&self) -> Handlers<Self> {
        Handlers::default()
    }
}

/// A subscription to the changes of a cache.
pub struct Changes<C: Cache> {
    receiver: broadcast::Receiver<Option<C::Change>>,
    /// Keeps the channel open.
    _cache: Arc<SharedCache<C>>,
}

impl<C: Cache> Changes<C> {
    /// Returns the next change, or `None` if anything may have changed, because the cache was listed again or the
    /// subscriber has fallen behind. This method is cancel safe.
    pub async fn recv(&mut self) -> Option<C::Change> {
        let received = self.receiver.recv().await;
        if received.is_err() {
            // The resync covers the buffered changes. With a full buffer, each further change would cause another one.
            self.receiver = self.receiver.resubscribe();
        }
        received.ok().flatten()
    }
}

/// A cache that one reflector task writes and many tasks read.
pub struct SharedCache<C: Cache> {
    cache: Opaque<RwLock<C>>,
    /// The watched kinds, each with the highest revision that has been applied.
    applied: Vec<(KindName, AtomicI64)>,
    changes: broadcast::Sender<Option<C::Change>>,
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
        let applied = cache
            .handlers()
            .kinds()
            .into_iter()
            .map(|kind| (kind, AtomicI64::new(0)));
        Self {
            applied: applied.collect(),
            cache: Opaque::new(RwLock::new(cache)),
            changes: broadcast::Sender::new(CHANGE_BUFFER),
            version: watch::Sender::new(0),
            live: watch::Sender::new(false),
        }
    }

    /// Returns true while the cache has a subscriber, such as a running controller.
    pub(crate) fn is_in_use(&self) -> bool {
        self.changes.receiver_count() > 0
    }

    /// Exports gauges that `measure` computes at each scrape. It is given an empty cache unless a controller on this
    /// server uses this one, so that only the holder of the lease counts. `name` must be unique and is not exported.
    pub fn export_gauges(
        self: &Arc<Self>,
        registry: &Registry,
        name: &'static str,
        measure: fn(&C) -> Vec<MetricFamily>,
    ) {
        let cache = Arc::downgrade(self);
        register_callback(registry, name, move || {
            match cache.upgrade().filter(|cache| cache.is_in_use()) {
                Some(cache) => cache.read(measure),
                None => measure(&C::default()),
            }
        });
    }

    /// Calls `read` with a consistent state of the cache. It must be quick, because it blocks updates.
    pub fn read<T>(&self, read: impl FnOnce(&C) -> T) -> T {
        read(&self.cache.read())
    }

    /// Subscribes to all future changes.
    pub fn subscribe(self: &Arc<Self>) -> Changes<C> {
        Changes {
            receiver: self.changes.subscribe(),
            _cache: Arc::clone(self),
        }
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
            self.changes.send(Some(change)).ok();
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

    /// Replaces the contents with `listed`, which has all `kinds` at `revision`, and makes the cache live.
    pub(crate) fn replace(&self, kinds: &[KindName], revision: i64, mut listed: C) {
        listed.on_revision(revision);
        listed.on_synced(revision);
        self.update_to(kinds, revision, |cache| {
            listed.inherit(cache);
            // The old contents are freed after the lock is released.
            std::mem::swap(cache, &mut listed);
            Vec::new()
        });
        self.set_live(true);
        self.changes.send(None).ok();
    }

    /// Records whether the watches are running.
    pub(crate) fn set_live(&self, live: bool) {
        self.live.send_replace(live);
        self.version.send_modify(|n| *n += 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn subscriber_that_falls_behind_resyncs_once() {
        let cache = Arc::new(SharedCache::new(NoCache));
        let mut changes = cache.subscribe();
        for (count, expected) in [(CHANGE_BUFFER + 1, None), (1, Some(()))] {
            cache.update(|_| vec![(); count]);
            assert_eq!(changes.recv().await, expected);
        }
    }
}
