//! The reflector: keeps a [`Cache`] current by listing every kind at one revision and then running one watch per kind.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use hanse_api::kinds::{KindName, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenant_config::{SharedConfig, TenantConfig};
use hanse_runtime::backoff::Backoff;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::cpu_shares;
use hanse_runtime::rng::SharedRng;
use hanse_state::objects::{ObjectError, ObjectEvent, ObjectWatch, Objects, Page, StoredObject};

use crate::cache::{Cache, RawObject, SharedCache};
use crate::object_ref::ObjectRef;

/// Number of objects per list page.
const PAGE_SIZE: i64 = 500;
/// Minimum and maximum backoff after a list or watch fails.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));
/// Timeout for one list page. A whole list has no deadline, or a large one could never finish.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which idle watches are asked for their progress while [`Cache::awaits_sync`] is true.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Keeps `cache` current, and lists again whenever a watch fails. It never returns; drop the future to stop it.
pub async fn run<C: Cache>(
    cache: &SharedCache<C>,
    objects: &Objects,
    clock: &SharedClock,
    rng: &SharedRng,
) -> Infallible {
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    loop {
        let reason = match list_and_open_watches(cache, objects, clock).await {
            Ok(watches) => {
                backoff.reset();
                cache.set_live(true);
                let reason = follow_watches(cache, watches, clock).await;
                cache.set_live(false);
                reason
            }
            Err(reason) => reason,
        };
        tracing::info!(reason, "restarting the list and watch of management objects");
        clock.sleep(backoff.next(rng.as_ref())).await;
    }
}

/// Parses the definition of a stored object off the async workers, if its kind has one. While the caller holds the
/// result, [`TenantConfig::of`] is only a lookup, so it may be called under the lock of a cache.
pub async fn parse_definition(kind: KindName, value: &[u8]) -> Option<SharedConfig> {
    if kind != VIRTUAL_CLUSTER_INSTANCES && kind != SPACE_INSTANCES {
        return None;
    }
    Some(cpu_shares::force(TenantConfig::of_stored(value)).await)
}

/// The watch of one kind.
struct KindWatch {
    kind: KindName,
    watch: ObjectWatch,
    /// Revision up to which all received events have been applied.
    synced: i64,
}

impl KindWatch {
    /// Returns the revision up to which the cache reflects this kind.
    fn synced_revision(&self) -> i64 {
        self.synced.max(self.watch.progress().unwrap_or(0))
    }

    /// Applies an event to `cache`. Fails with the reason if the watch cannot continue.
    fn apply<C: Cache>(&mut self, cache: &SharedCache<C>, event: ObjectEvent) -> Result<(), String> {
        let kind = self.kind;
        // After a put or a delete, more events with the same revision may follow.
        self.synced = self.synced.max(match event {
            ObjectEvent::Put { new, .. } => {
                let revision = new.revision;
                cache.update_to(&[kind], revision, |cache| cache.on_put(kind, &to_raw(new)));
                revision - 1
            }
            ObjectEvent::Deleted { old, revision } => {
                cache.update_to(&[kind], revision, |cache| cache.on_delete(kind, &to_raw(old)));
                revision - 1
            }
            ObjectEvent::Progress { revision } => {
                cache.update_to(&[kind], revision, |_| Vec::new());
                revision
            }
            ObjectEvent::Expired { compacted } => {
                return Err(format!("{} is compacted up to {compacted}", kind.plural));
            }
        });
        Ok(())
    }
}

/// Fills `cache` from a list, and returns watches that continue from it. Fails with the reason.
async fn list_and_open_watches<C: Cache>(
    cache: &SharedCache<C>,
    objects: &Objects,
    clock: &SharedClock,
) -> Result<Vec<KindWatch>, String> {
    let kinds = cache.read(C::kinds);
    let (revision, listed) = list_all::<C>(objects, &kinds, clock).await?;
    let mut definitions = Vec::new();
    for (kind, raw) in &listed {
        definitions.extend(parse_definition(*kind, &raw.value).await);
    }
    let mut watches = Vec::with_capacity(kinds.len());
    for &kind in &kinds {
        let watch = objects.watch(&kind, None, revision).await;
        watches.push(KindWatch {
            kind,
            watch: watch.map_err(|error| format!("cannot watch {}: {error}", kind.plural))?,
            synced: revision,
        });
    }
    cache.update_to(&kinds, revision, |cache| cache.on_list(&listed));
    Ok(watches)
}

/// Applies events to `cache` until a watch ends, and returns the reason.
async fn follow_watches<C: Cache>(cache: &SharedCache<C>, mut watches: Vec<KindWatch>, clock: &SharedClock) -> String {
    loop {
        if cache.read(C::awaits_sync) {
            let synced = watches.iter().map(KindWatch::synced_revision).min().unwrap_or(0);
            cache.update(|cache| {
                cache.on_synced(synced);
                Vec::new()
            });
        }
        let awaits_sync = cache.read(C::awaits_sync);
        let (index, event) = tokio::select! {
            next = next_event(&mut watches) => next,
            () = async { clock.sleep(PROGRESS_POLL_INTERVAL).await }, if awaits_sync => continue,
        };
        let watch = &mut watches[index];
        let _definition = match &event {
            Some(Ok(ObjectEvent::Put { new, .. })) => parse_definition(watch.kind, &new.value).await,
            _ => None,
        };
        let applied = match event {
            Some(Ok(event)) => watch.apply(cache, event),
            Some(Err(error)) => Err(format!("watch of {}: {error}", watch.kind.plural)),
            None => Err("a watch ended".to_owned()),
        };
        if let Err(reason) = applied {
            return reason;
        }
        // Poll this watch last next time, so that a busy kind cannot starve the others.
        watches.rotate_left(index + 1);
    }
}

/// Returns the index of the first watch that is ready, and its event. This function is cancel safe.
async fn next_event(watches: &mut [KindWatch]) -> (usize, Option<Result<ObjectEvent, ObjectError>>) {
    poll_fn(|cx| {
        for (index, kind_watch) in watches.iter_mut().enumerate() {
            if let Poll::Ready(event) = pin!(kind_watch.watch.next()).poll(cx) {
                return Poll::Ready((index, event));
            }
        }
        Poll::Pending
    })
    .await
}

fn to_raw(stored: StoredObject) -> RawObject {
    RawObject {
        object_ref: ObjectRef::new(stored.namespace, stored.name),
        value: stored.value,
        revision: stored.revision,
    }
}

/// Lists all `kinds` at one revision, and returns that revision and the objects that are relevant to `C`.
async fn list_all<C: Cache>(
    objects: &Objects,
    kinds: &[KindName],
    clock: &SharedClock,
) -> Result<(i64, Vec<(KindName, RawObject)>), String> {
    let mut raw_objects = Vec::new();
    let mut at = 0;
    for &kind in kinds {
        let mut after = None;
        loop {
            let page = Page {
                limit: PAGE_SIZE,
                after: after.take(),
                revision: at,
                local: false,
            };
            let list = timeout(clock.as_ref(), PAGE_TIMEOUT, objects.list(&kind, None, page))
                .await
                .map_err(|elapsed| format!("cannot list {}: {elapsed}", kind.plural))?
                .map_err(|error| format!("cannot list {}: {error}", kind.plural))?;
            at = list.revision;
            after = list
                .items
                .last()
                .map(|last| (last.namespace.clone(), last.name.clone()));
            let relevant = list.items.into_iter().map(to_raw).filter(C::is_relevant);
            raw_objects.extend(relevant.map(|raw| (kind, raw)));
            if !list.more || after.is_none() {
                break;
            }
        }
    }
    Ok((at, raw_objects))
}
