//! The reflector: keeps a [`Cache`] current by listing every kind at one revision and then running one watch per kind.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{BoxStream, SelectAll, StreamExt};
use hanse_api::kinds::KindName;
use hanse_runtime::backoff::Backoff;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::rng::SharedRng;
use hanse_state::objects::{ObjectError, ObjectEvent, Objects, Page, StoredObject};
use hanse_tunnel::AgentHub;
use parking_lot::RwLock;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

use crate::address::ObjectRef;
use crate::reconciler::Commit;
use crate::view::{CACHED_KINDS, Cache, Change, RawObject};

/// Number of changes that a controller may lag behind before it has to resync all keys.
const CHANGE_BUFFER: usize = 4096;
/// Number of objects per list page.
const PAGE_SIZE: i64 = 500;
/// Minimum and maximum backoff after a list or watch fails.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));
/// Timeout for the initial lists.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// A cache that one reflector task writes and many tasks read.
pub struct SharedCache {
    cache: RwLock<Cache>,
    changes: broadcast::Sender<Change>,
    version: watch::Sender<u64>,
    live: watch::Sender<bool>,
}

impl std::fmt::Debug for SharedCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedCache")
            .field("live", &self.is_live())
            .finish_non_exhaustive()
    }
}

impl SharedCache {
    /// Wraps `cache`. It is not live until the reflector has synced it.
    pub fn new(cache: Cache) -> Self {
        Self {
            cache: RwLock::new(cache),
            changes: broadcast::Sender::new(CHANGE_BUFFER),
            version: watch::Sender::new(0),
            live: watch::Sender::new(false),
        }
    }

    /// Creates a cache that counts as live without a reflector.
    #[cfg(test)]
    pub(crate) fn live(cache: Cache) -> Self {
        let cache = Self::new(cache);
        cache.live.send_replace(true);
        cache
    }

    /// Returns the number of change subscribers.
    #[cfg(test)]
    pub(crate) fn subscriber_count(&self) -> usize {
        self.changes.receiver_count()
    }

    /// Calls `read` with a consistent state of the cache. It must be quick, because it blocks the reflector.
    pub fn read<T>(&self, read: impl FnOnce(&Cache) -> T) -> T {
        read(&self.cache.read())
    }

    /// Subscribes to all future changes.
    pub fn subscribe(&self) -> broadcast::Receiver<Change> {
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
    pub async fn wait_until(&self, mut condition: impl FnMut(&Cache) -> bool) {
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

    /// Waits until the cache contains everything that `commit` wrote.
    pub async fn wait_for_commit(&self, commit: &Commit) {
        self.wait_until(|cache| {
            commit
                .keys
                .iter()
                .all(|key| cache.applied_revision(key.kind) >= commit.revision)
        })
        .await;
    }

    /// Applies `update` to the cache and notifies subscribers of the changes that it returns.
    pub fn update(&self, update: impl FnOnce(&mut Cache) -> Vec<Change>) {
        let changes = update(&mut self.cache.write());
        for change in changes {
            // Sending fails if no controller is running, which is fine.
            self.changes.send(change).ok();
        }
        self.version.send_modify(|n| *n += 1);
    }

    /// Runs the reflector until `cancel` is cancelled.
    pub async fn run_reflector(
        &self,
        objects: &Objects,
        clock: &SharedClock,
        rng: &SharedRng,
        cancel: CancellationToken,
    ) {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            let reason = tokio::select! {
                biased;
                () = cancel.cancelled() => return,
                reason = self.list_and_watch(objects, clock, &mut backoff) => reason,
            };
            self.live.send_replace(false);
            let wait = backoff.next(rng.as_ref());
            tracing::info!(reason = reason, "restarting the list and watch of management objects");
            tokio::select! {
                () = cancel.cancelled() => return,
                () = clock.sleep(wait) => {}
            }
        }
    }

    async fn list_and_watch(&self, objects: &Objects, clock: &SharedClock, backoff: &mut Backoff) -> String {
        let (revision, raw_objects) = match timeout(clock.as_ref(), LIST_TIMEOUT, list_all(objects)).await {
            Ok(Ok(listed)) => listed,
            Ok(Err(error)) => return format!("cannot list: {error}"),
            Err(elapsed) => return format!("cannot list: {elapsed}"),
        };
        let mut events: SelectAll<BoxStream<'_, (KindName, Result<ObjectEvent, ObjectError>)>> = SelectAll::new();
        for kind in CACHED_KINDS {
            match objects.watch(&kind, None, revision).await {
                Ok(watch) => events.push(
                    futures::stream::unfold(watch, move |mut watch| async move {
                        watch.next().await.map(|event| ((kind, event), watch))
                    })
                    .boxed(),
                ),
                Err(error) => return format!("cannot watch {}: {error}", kind.plural),
            }
        }
        self.replace(revision, raw_objects);
        self.live.send_replace(true);
        self.version.send_modify(|n| *n += 1);
        backoff.reset();
        let watch_count = events.len();
        while let Some((kind, event)) = events.next().await {
            let event_result = event.map_err(|error| format!("watch of {}: {error}", kind.plural));
            if let Err(reason) = event_result.and_then(|event| self.apply_event(kind, event)) {
                return reason;
            }
            if events.len() < watch_count {
                break;
            }
        }
        "a watch ended".to_owned()
    }

    /// Replaces all cached objects with the list at `revision`. Session state is preserved.
    fn replace(&self, revision: i64, raw_objects: Vec<(KindName, RawObject)>) {
        self.update(|cache| {
            let mut changes = Vec::new();
            let absent = cache.absent_from(&raw_objects);
            for (kind, object_ref) in absent {
                changes.extend(cache.delete(kind, &object_ref, revision));
            }
            for (kind, raw) in &raw_objects {
                changes.extend(cache.put(*kind, raw));
            }
            for kind in CACHED_KINDS {
                cache.advance_revision(kind, revision);
            }
            changes
        });
    }

    fn apply_event(&self, kind: KindName, event: ObjectEvent) -> Result<(), String> {
        match event {
            ObjectEvent::Put { new, .. } => {
                let raw = to_raw(new);
                self.update(|cache| cache.put(kind, &raw).into_iter().collect());
            }
            ObjectEvent::Deleted { old, revision } => {
                let object_ref = ObjectRef::new(old.namespace, old.name);
                self.update(|cache| cache.delete(kind, &object_ref, revision).into_iter().collect());
            }
            ObjectEvent::Progress { revision } => self.update(|cache| {
                cache.advance_revision(kind, revision);
                Vec::new()
            }),
            ObjectEvent::Expired { compacted } => {
                return Err(format!("{} is compacted up to {compacted}", kind.plural));
            }
        }
        Ok(())
    }

    /// Tracks which agents have a session with this server, until `cancel` is cancelled.
    pub async fn track_sessions(&self, hub: &dyn AgentHub, clock: &SharedClock, cancel: CancellationToken) {
        let mut changes = hub.changes();
        loop {
            changes.mark_unchanged();
            let connected: BTreeSet<String> = hub.sessions().into_iter().map(|s| s.cluster).collect();
            let now = clock.wall();
            self.update(|cache| cache.set_sessions(&connected, now));
            tokio::select! {
                () = cancel.cancelled() => return,
                changed = changes.changed() => if changed.is_err() {
                    return;
                }
            }
        }
    }
}

fn to_raw(stored: StoredObject) -> RawObject {
    RawObject {
        object_ref: ObjectRef::new(stored.namespace, stored.name),
        value: stored.value,
        revision: stored.revision,
    }
}

async fn list_all(objects: &Objects) -> Result<(i64, Vec<(KindName, RawObject)>), ObjectError> {
    let mut raw_objects = Vec::new();
    let mut at = 0;
    for kind in CACHED_KINDS {
        let mut after = None;
        loop {
            let page = Page {
                limit: PAGE_SIZE,
                after: after.take(),
                revision: at,
                local: false,
            };
            let list = objects.list(&kind, None, page).await?;
            at = list.revision;
            after = list
                .items
                .last()
                .map(|last| (last.namespace.clone(), last.name.clone()));
            raw_objects.extend(list.items.into_iter().map(|stored| (kind, to_raw(stored))));
            if !list.more || after.is_none() {
                break;
            }
        }
    }
    Ok((at, raw_objects))
}
