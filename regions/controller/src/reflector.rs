//! The reflector: lists every kind at one revision, runs one watch per kind, and hands each [`Delta`] to all caches
//! that want it. A server has one, like client-go's shared informer factory.
//!
//! Each cache applies its deltas in a task of its own, behind a queue. A long plan, a definition that is slow to parse
//! or a panic therefore affects no other cache.
//!
//! **Failures.** If some caches do not keep up, or one of their kinds cannot be listed, the reflector splits in two, so
//! that the other caches do not wait for them. All kinds of a cache still come from one reflector, and from one
//! revision. The two share no objects, which costs memory until the server restarts. An object that cannot be unsealed
//! fails the list of its kind, because a server that lacks a key must leave the work to one that has it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::kinds::KindName;
use hanse_api::tenants::config::{SharedConfig, TenantConfig};
use hanse_base::backoff::Backoff;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::cpu_shares;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_state::objects::{ObjectError, ObjectEvent, ObjectWatch, Objects, Page, StoredObject};
use hanse_state::{GroupId, StoreError};
use tokio::sync::mpsc;

use crate::cache::{Cache, SharedCache};
use crate::delta::{DEFINED_KINDS, Delta};
use crate::object_ref::ObjectRef;

/// Number of messages that a cache may lag behind the reflector.
const QUEUE_SIZE: usize = 256;
/// Time in which a cache must work off half of a full queue, or be split off.
const LAG_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of objects per list page.
const PAGE_SIZE: i64 = 500;
/// Minimum and maximum backoff after a list or watch fails.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Timeout for one list page. A whole list has no deadline, or a large one could never finish.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time after which a list may start without the management quorum.
const QUORUM_WAIT: Duration = Duration::from_secs(2);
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
    /// The watches are not running, and a list follows.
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
    fn is_lagging(&self) -> bool {
        self.queue.capacity() < QUEUE_SIZE / 2
    }
}

/// The reason why a reflector lists again.
#[derive(Debug, thiserror::Error)]
enum Restart {
    #[error("cannot read the store: {0}")]
    Store(ObjectError),
    #[error("cannot list or watch {}: {error}", kind.plural)]
    Kind { kind: KindName, error: Box<ObjectError> },
    #[error("the watch of {0} has ended")]
    WatchEnded(&'static str),
    #[error("a cache does not keep up")]
    Lagging,
}

impl Restart {
    fn of(kind: KindName, error: ObjectError) -> Self {
        let error = Box::new(error);
        Self::Kind { kind, error }
    }

    fn affects(&self, subscriber: &Subscriber) -> bool {
        match self {
            Self::Kind { kind, .. } => subscriber.kinds.contains(kind),
            Self::Lagging => subscriber.is_lagging(),
            Self::Store(_) | Self::WatchEnded(_) => true,
        }
    }
}

/// The watch of one kind.
struct KindWatch {
    kind: KindName,
    watch: ObjectWatch,
    /// Revision up to which all received events have been sent.
    synced: i64,
}

/// Keeps caches current.
struct Reflector {
    subscribers: Vec<Subscriber>,
    objects: Objects,
    clock: SharedClock,
}

/// The caches of a server before its reflector starts.
#[derive(Default)]
pub(crate) struct Caches {
    subscribers: Vec<Subscriber>,
    tasks: Vec<(&'static str, BoxFuture<'static, ()>)>,
}

impl Caches {
    pub(crate) fn add<C: Cache>(&mut self, cache: C) -> Arc<SharedCache<C>> {
        let (queue, messages) = mpsc::channel(QUEUE_SIZE);
        self.subscribers.push(Subscriber {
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
        let reflector = Reflector::new(self.subscribers, objects, clock);
        self.tasks.push(("reflector", reflector.run(Arc::clone(rng))));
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
    fn new(subscribers: Vec<Subscriber>, objects: &Objects, clock: &SharedClock) -> Self {
        Self {
            subscribers,
            objects: objects.clone(),
            clock: Arc::clone(clock),
        }
    }

    /// Lists and watches, and starts again or splits whenever that fails. It never completes.
    fn run(mut self, rng: SharedRng) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
            let mut delay = None;
            loop {
                let Err(reason) = async {
                    self.send_to_all(Message::Interrupted).await?;
                    if let Some(delay) = delay {
                        self.clock.sleep(delay).await;
                    }
                    let watches = self.list_and_open_watches().await?;
                    backoff.reset();
                    self.follow(watches).await
                }
                .await;

                let affected = Vec::from_iter(self.subscribers.extract_if(.., |one| reason.affects(one)));
                if !affected.is_empty() && !self.subscribers.is_empty() {
                    tracing::warn!(%reason, caches = affected.len(), "moving caches to a reflector of their own");
                    let other = Self::new(affected, &self.objects, &self.clock).run(Arc::clone(&rng));
                    tokio::join!(self.run(rng), other);
                    return;
                }

                self.subscribers.extend(affected);
                tracing::info!(%reason, "restarting the list and watch of management objects");
                delay = Some(backoff.next(rng.as_ref()));
            }
        })
    }

    /// Sends a message to one cache. Fails if the wait for that cache holds up another.
    async fn send(&self, subscriber: &Subscriber, message: Message) -> Result<(), Restart> {
        let queue = &subscriber.queue;
        if queue.capacity() == 0 {
            while timeout(self.clock.as_ref(), LAG_TIMEOUT, queue.reserve_many(QUEUE_SIZE / 2))
                .await
                .is_err()
            {
                if subscriber.is_lagging() && !self.subscribers.iter().all(Subscriber::is_lagging) {
                    return Err(Restart::Lagging);
                }
            }
        }
        // Sending fails only at shutdown.
        queue.send(message).await.ok();
        Ok(())
    }

    async fn send_to_all(&self, message: Message) -> Result<(), Restart> {
        for subscriber in &self.subscribers {
            self.send(subscriber, message.clone()).await?;
        }
        Ok(())
    }

    /// Sends a message about `revision` to the caches that watch `kind`.
    async fn publish(&mut self, kind: KindName, revision: i64, message: Message) -> Result<(), Restart> {
        for index in 0..self.subscribers.len() {
            let subscriber = &mut self.subscribers[index];
            if subscriber.kinds.contains(&kind) {
                subscriber.awaited = subscriber.awaited.max(subscriber.needs_sync.then_some(revision));
                self.send(&self.subscribers[index], message.clone()).await?;
            }
        }
        Ok(())
    }

    async fn read<T>(&self, read: impl Future<Output = Result<T, ObjectError>>) -> Result<T, ObjectError> {
        let result = timeout(self.clock.as_ref(), PAGE_TIMEOUT, read).await;
        result.map_err(|_| StoreError::Timeout)?
    }

    /// Returns the current revision. Calls to regional store groups are routed by the management group's caches, so
    /// where there is such a group, these start from the local replica if no quorum responds.
    async fn list_revision(&self) -> Result<i64, ObjectError> {
        let store = self.objects.store();
        let groups = self.objects.api::<StoreGroup>().local();
        let is_management = store.machine().group() == GroupId::MANAGEMENT;
        if !is_management || groups.select(|group| group.spec.is_regional()).await?.is_empty() {
            return self.objects.revision().await;
        }

        if let Ok(Ok(revision)) = timeout(self.clock.as_ref(), QUORUM_WAIT, self.objects.revision()).await {
            return Ok(revision);
        }
        tracing::info!("no quorum responds; listing management objects from the local replica");
        Ok(store.revision())
    }

    /// Sends a list of all kinds at one revision, and returns watches that continue from it.
    async fn list_and_open_watches(&mut self) -> Result<Vec<KindWatch>, Restart> {
        let objects = self.objects.clone();
        // Kinds are listed in the order in which the caches name them.
        let mut kinds = Vec::from_iter(self.subscribers.iter().flat_map(|subscriber| subscriber.kinds.clone()));
        let mut seen = BTreeSet::new();
        kinds.retain(|kind| seen.insert(*kind));

        // Without a quorum this read fails, so that no kind is blamed.
        let mut revision = self.read(self.list_revision()).await.map_err(Restart::Store)?;
        for &kind in &kinds {
            let mut next = Some(Page {
                limit: PAGE_SIZE,
                revision,
                // This server has applied that revision, so no page needs a round trip.
                local: true,
                ..Page::default()
            });
            while let Some(page) = next {
                let list = self.read(objects.list(&kind, None, page.clone())).await;
                let list = list.map_err(|error| Restart::of(kind, error))?;
                revision = list.revision;
                next = list.next_page(page);
                for stored in list.items {
                    self.publish(kind, revision, put(kind, stored)).await?;
                }
            }
        }

        let mut watches = Vec::new();
        for kind in kinds {
            let watch = objects.watch(&kind, None, revision).await;
            watches.push(KindWatch {
                kind,
                watch: watch.map_err(|error| Restart::of(kind, error))?,
                synced: revision,
            });
        }
        self.send_to_all(Message::Listed(revision)).await?;
        Ok(watches)
    }

    /// Sends events until a new list is needed.
    async fn follow(&mut self, mut watches: Vec<KindWatch>) -> Result<Infallible, Restart> {
        let clock = Arc::clone(&self.clock);
        loop {
            for index in 0..self.subscribers.len() {
                let subscriber = &mut self.subscribers[index];
                if subscriber.awaited.is_some() {
                    let synced = synced_revision(&watches, &subscriber.kinds);
                    subscriber.awaited.take_if(|awaited| *awaited <= synced);
                    self.send(&self.subscribers[index], Message::Synced(synced)).await?;
                }
            }

            let awaits_sync = self.subscribers.iter().any(|subscriber| subscriber.awaited.is_some());
            let (index, event) = tokio::select! {
                next = next_event(&mut watches) => next,
                () = async { clock.sleep(PROGRESS_POLL_INTERVAL).await }, if awaits_sync => continue,
            };

            let kind = watches[index].kind;
            let (revision, message) = match event.ok_or(Restart::WatchEnded(kind.plural))? {
                Ok(ObjectEvent::Put { new, .. }) => (new.revision, put(kind, new)),
                Ok(ObjectEvent::Deleted { old, revision }) => {
                    let delta = Delta::delete(kind, ObjectRef::new(old.namespace, old.name), old.value, revision);
                    (revision, Message::Delta(Arc::new(delta)))
                }
                Ok(ObjectEvent::Progress { revision }) => (revision, Message::Progress(kind, revision)),
                Ok(ObjectEvent::Expired { .. }) => return Err(Restart::WatchEnded(kind.plural)),
                Err(error) => return Err(Restart::of(kind, error)),
            };

            // After a delta, more with the same revision may follow.
            let synced = if matches!(message, Message::Delta(_)) {
                revision - 1
            } else {
                revision
            };
            watches[index].synced = watches[index].synced.max(synced);
            self.publish(kind, revision, message).await?;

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
    use hanse_api::kinds::{PROJECTS, USERS};
    use hanse_base::clock::SystemClock;
    use hanse_base::rng::SystemRng;
    use hanse_crypto::seal::Sealer;
    use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
    use hanse_state::objects::{ObjectKey, Op};
    use hanse_state::sealed::SealedStore;
    use hanse_state::{GroupId, LocalStore, LocalStoreDeps};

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
            caches.subscribers[0].queue.send(message.clone()).await.unwrap();
        }
        drop(caches.subscribers);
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
        let first = cache_after(&messages).await;
        let second = cache_after(&messages).await;
        let object = |cache: &Projects| Arc::clone(&cache.0.get_by_name("a").unwrap().object);
        assert!(Arc::ptr_eq(&first.read(object), &second.read(object)));
        assert!(first.read(|cache| cache.0.is_unreadable(&ObjectRef::cluster_scoped("panic"))));
    }

    fn open_store(supervisor: &Supervisor) -> Objects {
        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: supervisor.clone(),
        };
        Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps).unwrap())
    }

    async fn create(objects: &Objects, kind: KindName, name: &str) {
        let key = ObjectKey::new(&kind, "", name);
        let value = "{}".into();
        objects.commit(vec![Op::Create { key, value }]).await.unwrap();
    }

    async fn wait_for(cache: &SharedCache<Projects>, name: &str) {
        let cached = cache.wait_until(|cache| cache.0.get_by_name(name).is_some());
        timeout(SystemClock::shared().as_ref(), Duration::from_secs(60), cached)
            .await
            .expect(name);
    }

    #[tokio::test]
    async fn stuck_cache_holds_up_no_other_and_catches_up() {
        let supervisor = Supervisor::default();
        let mut caches = Caches::default();
        let stuck = caches.add(Projects::default());
        let healthy = caches.add(Projects::default());
        let objects = open_store(&supervisor);
        let (_, resume) = caches.tasks.remove(0);
        caches.start(&objects, &SystemClock::shared(), &SystemRng::shared(), &supervisor);
        for number in 0..QUEUE_SIZE {
            create(&objects, PROJECTS, &number.to_string()).await;
        }
        create(&objects, PROJECTS, "last").await;
        wait_for(&healthy, "last").await;
        futures::future::select(resume, pin!(wait_for(&stuck, "last"))).await;
        assert_eq!(stuck.read(|cache| cache.0.object_refs().len()), QUEUE_SIZE + 1);
    }

    #[tokio::test]
    async fn missing_seal_key_stops_only_the_caches_that_need_it_until_it_arrives() {
        let supervisor = Supervisor::default();
        let mut caches = Caches::default();
        let failing = caches.add(Projects::default());
        let healthy = caches.add(Projects::default());
        caches.subscribers[0].kinds.push(USERS);
        let raw = open_store(&supervisor);
        let keys = [[1; 32], [2; 32]];
        let sealers = keys.map(|key| Sealer::from_key(&key).unwrap());
        let [ours, theirs] = sealers.clone().map(|sealer| {
            let store = SealedStore::new(Arc::clone(raw.store()), &[USERS], sealer, SystemRng::shared());
            Objects::new(Arc::new(store))
        });
        create(&theirs, USERS, "ann").await;
        create(&ours, PROJECTS, "a").await;
        caches.start(&ours, &SystemClock::shared(), &SystemRng::shared(), &supervisor);
        wait_for(&healthy, "a").await;
        assert!(!failing.is_live());
        sealers[0].set_keys(&keys[0], &keys).unwrap();
        wait_for(&failing, "a").await;
    }
}
