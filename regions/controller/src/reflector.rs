//! The reflector: lists every kind at one revision, runs one watch per kind, and hands each [`Delta`] to all caches
//! that want it. A server has one, like client-go's shared informer factory.
//!
//! Each cache applies its deltas in a task of its own, behind a queue. A long plan, a definition that is slow to parse
//! or a panic therefore affects no other cache. If a queue is full, the reflector waits.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use hanse_api::kinds::KindName;
use hanse_api::tenants::config::{SharedConfig, TenantConfig};
use hanse_runtime::backoff::Backoff;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::cpu_shares;
use hanse_runtime::rng::SharedRng;
use hanse_runtime::shutdown::Phase;
use hanse_runtime::supervisor::{Supervisor, TaskKind};
use hanse_state::objects::{ObjectError, ObjectEvent, ObjectWatch, Objects, Page, StoredObject};
use tokio::sync::mpsc;

use crate::cache::{Cache, SharedCache};
use crate::delta::{DEFINED_KINDS, Delta};
use crate::object_ref::ObjectRef;

/// Number of messages that a cache may lag behind the reflector.
const QUEUE_SIZE: usize = 256;
/// Number of objects per list page.
const PAGE_SIZE: i64 = 500;
/// Minimum and maximum backoff after a list or watch fails.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));
/// Timeout for one list page. A whole list has no deadline, or a large one could never finish.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which idle watches are asked for their progress while a cache waits for [`Cache::on_synced`].
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Parses the definition of a stored object off the async workers, if its kind has one. While the caller holds the
/// result, [`TenantConfig::of`] is only a lookup.
pub async fn parse_definition(kind: KindName, value: &[u8]) -> Option<SharedConfig> {
    if !DEFINED_KINDS.contains(&kind) {
        return None;
    }
    Some(cpu_shares::force(TenantConfig::of_stored(value)).await)
}

/// What the reflector tells a cache.
#[derive(Clone)]
enum Message {
    /// A listed or changed object.
    Delta(Arc<Delta>),
    /// The list at this revision is complete.
    Listed(i64),
    /// All deltas of the kind up to this revision have been sent.
    Progress(KindName, i64),
    /// The deltas of all kinds up to this revision have been sent.
    Synced(i64),
    /// The list or a watch has failed, and a new list follows.
    Interrupted,
}

/// The reflector's end of the queue of one cache.
struct Subscriber {
    kinds: Vec<KindName>,
    queue: mpsc::Sender<Message>,
    needs_sync: bool,
    /// The latest revision that was sent, until a [`Message::Synced`] has covered it.
    awaited: Option<i64>,
}

impl Subscriber {
    async fn send(&self, message: Message) {
        // Sending fails only at shutdown.
        self.queue.send(message).await.ok();
    }
}

/// The watch of one kind.
struct KindWatch {
    kind: KindName,
    watch: ObjectWatch,
    /// Revision up to which all received events have been sent.
    synced: i64,
}

/// Keeps all caches of a server current.
#[derive(Default)]
struct Reflector {
    subscribers: Vec<Subscriber>,
}

/// The caches of a server before its reflector starts.
#[derive(Default)]
pub(crate) struct Caches {
    reflector: Reflector,
    tasks: Vec<(&'static str, BoxFuture<'static, ()>)>,
}

impl Caches {
    pub(crate) fn add<C: Cache>(&mut self, cache: C) -> Arc<SharedCache<C>> {
        let (queue, messages) = mpsc::channel(QUEUE_SIZE);
        self.reflector.subscribers.push(Subscriber {
            kinds: cache.handlers().kinds(),
            queue,
            needs_sync: C::NEEDS_SYNC,
            awaited: None,
        });
        let cache = Arc::new(SharedCache::new(cache));
        self.tasks.push((
            std::any::type_name::<C>(),
            apply_messages(Arc::clone(&cache), messages).boxed(),
        ));
        cache
    }

    /// Starts the tasks. They stop one phase after the controllers, whose last steps wait for their caches.
    pub(crate) fn start(mut self, objects: &Objects, clock: &SharedClock, rng: &SharedRng, supervisor: &Supervisor) {
        let reflector = self.reflector.run(objects.clone(), Arc::clone(clock), Arc::clone(rng));
        self.tasks.push(("reflector", reflector.boxed()));
        for (name, task) in self.tasks {
            let stop = supervisor.shutdown_token().phase(Phase::Agents);
            supervisor.spawn(TaskKind::Apply, name, async move {
                stop.run_until_cancelled(task).await;
                Ok(())
            });
        }
    }
}

async fn apply_messages<C: Cache>(shared: Arc<SharedCache<C>>, mut messages: mpsc::Receiver<Message>) {
    let handlers = shared.read(C::handlers);
    let apply = |cache: &mut C, delta: &Delta| {
        catch_unwind(AssertUnwindSafe(|| handlers.apply(cache, delta))).unwrap_or_else(|_| {
            tracing::error!(kind = delta.kind.kind, object = %delta.key, "panicked while caching an object");
            Vec::new()
        })
    };
    // Readers see the old contents until a list is complete.
    let mut listing = Some(C::default());
    while let Some(message) = messages.recv().await {
        match message {
            Message::Delta(delta) => {
                // A panic of the parser recurs wherever the result is used, and is handled there.
                AssertUnwindSafe(delta.parse_definition()).catch_unwind().await.ok();
                match &mut listing {
                    Some(cache) => drop(apply(cache, &delta)),
                    None => shared.update_to(&[delta.kind], delta.revision, |cache| apply(cache, &delta)),
                }
            }
            Message::Listed(revision) => {
                if let Some(listed) = listing.take() {
                    shared.replace(&handlers.kinds(), revision, listed);
                }
            }
            Message::Progress(kind, revision) => shared.update_to(&[kind], revision, |_| Vec::new()),
            Message::Synced(revision) => shared.update(|cache| {
                cache.on_synced(revision);
                Vec::new()
            }),
            Message::Interrupted => {
                shared.set_live(false);
                listing = Some(C::default());
            }
        }
    }
}

impl Reflector {
    /// Lists and watches, and lists again whenever that fails. It never returns.
    async fn run(mut self, objects: Objects, clock: SharedClock, rng: SharedRng) {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            let Err(reason) = async {
                let watches = self.list_and_open_watches(&objects, &clock).await?;
                backoff.reset();
                self.follow(watches, &clock).await
            }
            .await;
            tracing::info!(reason, "restarting the list and watch of management objects");
            for subscriber in &self.subscribers {
                subscriber.send(Message::Interrupted).await;
            }
            clock.sleep(backoff.next(rng.as_ref())).await;
        }
    }

    /// Sends a message about `revision` to the caches that watch `kind`.
    async fn publish(&mut self, kind: KindName, revision: i64, message: Message) {
        for subscriber in &mut self.subscribers {
            if subscriber.kinds.contains(&kind) {
                subscriber.awaited = subscriber.awaited.max(subscriber.needs_sync.then_some(revision));
                subscriber.send(message.clone()).await;
            }
        }
    }

    /// Sends a list of all kinds at one revision, and returns watches that continue from it. Fails with the reason.
    async fn list_and_open_watches(
        &mut self,
        objects: &Objects,
        clock: &SharedClock,
    ) -> Result<Vec<KindWatch>, String> {
        // Kinds are listed in the order in which the caches name them.
        let mut kinds = Vec::from_iter(self.subscribers.iter().flat_map(|subscriber| subscriber.kinds.clone()));
        let mut seen = BTreeSet::new();
        kinds.retain(|kind| seen.insert(*kind));
        let mut revision = 0;
        for &kind in &kinds {
            let mut next = Some(Page {
                limit: PAGE_SIZE,
                revision,
                ..Page::default()
            });
            while let Some(page) = next {
                let list = timeout(clock.as_ref(), PAGE_TIMEOUT, objects.list(&kind, None, page.clone()))
                    .await
                    .map_err(|elapsed| format!("cannot list {}: {elapsed}", kind.plural))?
                    .map_err(|error| format!("cannot list {}: {error}", kind.plural))?;
                (revision, next) = (list.revision, list.next_page(page));
                for stored in list.items {
                    self.publish(kind, revision, put(kind, stored)).await;
                }
            }
        }
        let mut watches = Vec::new();
        for kind in kinds {
            let watch = objects.watch(&kind, None, revision).await;
            watches.push(KindWatch {
                kind,
                watch: watch.map_err(|error| format!("cannot watch {}: {error}", kind.plural))?,
                synced: revision,
            });
        }
        for subscriber in &self.subscribers {
            subscriber.send(Message::Listed(revision)).await;
        }
        Ok(watches)
    }

    /// Sends events until a watch ends, and fails with the reason.
    async fn follow(&mut self, mut watches: Vec<KindWatch>, clock: &SharedClock) -> Result<Infallible, String> {
        loop {
            for subscriber in &mut self.subscribers {
                if subscriber.awaited.is_some() {
                    let synced = synced_revision(&watches, &subscriber.kinds);
                    subscriber.awaited.take_if(|awaited| *awaited <= synced);
                    subscriber.send(Message::Synced(synced)).await;
                }
            }
            let awaits_sync = self.subscribers.iter().any(|subscriber| subscriber.awaited.is_some());
            let (index, event) = tokio::select! {
                next = next_event(&mut watches) => next,
                () = async { clock.sleep(PROGRESS_POLL_INTERVAL).await }, if awaits_sync => continue,
            };
            let kind = watches[index].kind;
            let (revision, message) = match event.ok_or("a watch ended")? {
                Ok(ObjectEvent::Put { new, .. }) => (new.revision, put(kind, new)),
                Ok(ObjectEvent::Deleted { old, revision }) => {
                    let delta = Delta::delete(kind, ObjectRef::new(old.namespace, old.name), old.value, revision);
                    (revision, Message::Delta(Arc::new(delta)))
                }
                Ok(ObjectEvent::Progress { revision }) => (revision, Message::Progress(kind, revision)),
                Ok(ObjectEvent::Expired { compacted }) => {
                    return Err(format!("{} is compacted up to {compacted}", kind.plural));
                }
                Err(error) => return Err(format!("watch of {}: {error}", kind.plural)),
            };
            // After a delta, more with the same revision may follow.
            let synced = revision - i64::from(matches!(message, Message::Delta(_)));
            watches[index].synced = watches[index].synced.max(synced);
            self.publish(kind, revision, message).await;
            // Poll this watch last next time, so that a busy kind cannot starve the others.
            watches.rotate_left(index + 1);
        }
    }
}

/// Returns the revision up to which the events of all `kinds` have been sent.
fn synced_revision(watches: &[KindWatch], kinds: &[KindName]) -> i64 {
    let watches = watches.iter().filter(|one| kinds.contains(&one.kind));
    let revisions = watches.map(|one| one.synced.max(one.watch.progress().unwrap_or(0)));
    revisions.min().unwrap_or(0)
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

fn put(kind: KindName, stored: StoredObject) -> Message {
    let key = ObjectRef::new(stored.namespace, stored.name);
    Message::Delta(Arc::new(Delta::put(kind, key, stored.value, stored.revision)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Handlers;
    use crate::kind_cache::KindCache;
    use hanse_api::access::Project;
    use hanse_api::kinds::PROJECTS;

    #[derive(Default)]
    struct Projects(KindCache<Project>);

    impl Cache for Projects {
        type Change = ();

        fn handlers(&self) -> Handlers<Self> {
            Handlers::<Self>::default().on(PROJECTS, |cache, delta| {
                cache.0.apply_with(delta, |project: Arc<Project>| {
                    assert_ne!(project.metadata.name, "panic");
                    project
                });
                [()]
            })
        }
    }

    fn project(name: &str) -> Message {
        Message::Delta(Arc::new(Delta::put(PROJECTS, ObjectRef::cluster_scoped(name), "{}", 1)))
    }

    async fn cache_after(messages: &[Message]) -> Arc<SharedCache<Projects>> {
        let mut caches = Caches::default();
        let cache = caches.add(Projects::default());
        for message in messages {
            caches.reflector.subscribers[0].send(message.clone()).await;
        }
        drop(caches.reflector);
        caches.tasks.remove(0).1.await;
        cache
    }

    #[tokio::test]
    async fn relist_becomes_visible_at_once_and_drops_objects_deleted_without_a_watch() {
        let messages = [
            project("a"),
            Message::Listed(1),
            Message::Interrupted,
            project("b"),
            Message::Listed(2),
        ];
        for (count, is_live, name) in [(2, true, "a"), (4, false, "a"), (5, true, "b")] {
            let cache = cache_after(&messages[..count]).await;
            assert_eq!(cache.is_live(), is_live);
            assert_eq!(
                cache.read(|cache| cache.0.object_refs()),
                [ObjectRef::cluster_scoped(name)]
            );
        }
    }

    #[tokio::test]
    async fn caches_share_objects_and_a_panic_makes_only_its_object_unreadable() {
        let messages = [Message::Listed(1), project("panic"), project("a")];
        let (first, second) = (cache_after(&messages).await, cache_after(&messages).await);
        let object = |cache: &Projects| Arc::clone(&cache.0.get_by_name("a").unwrap().object);
        assert!(Arc::ptr_eq(&first.read(object), &second.read(object)));
        assert!(first.read(|cache| cache.0.is_unreadable(&ObjectRef::cluster_scoped("panic"))));
    }
}
