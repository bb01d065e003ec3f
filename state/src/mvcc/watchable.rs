//! Delivers published changes to the watchers of a key space.
//!
//! A synced watcher receives events from a bounded in-memory queue. If the queue overflows, it is discarded and the
//! watcher becomes unsynced: it replays events from the engine until it has caught up. A slow watcher therefore uses
//! bounded memory, delays no other watcher and misses no events. It is cancelled only if events that it has not seen
//! are compacted.
//!
//! A revision is published and its events are queued under the same lock. So while that lock is held, an empty queue
//! means that the watcher has every event up to the published revision.

use crate::error::StoreError;
use crate::keys::KeySpace;
use crate::mvcc::Shared;
use crate::mvcc::budget::read_cost;
use crate::mvcc::index::{KeyRange, Version};
use crate::mvcc::read_pool::ReadPool;
use crate::mvcc::replay::{self, ReplayChunk};
use crate::mvcc::replay_cache::{ChunkHandle, ReplayCache, TakeResult};
use crate::mvcc::space::Space;
use crate::mvcc::watch_budget::WatchShare;
use crate::pb;
use crate::watch::{WatchItem, WatchRequest, WatchSource};
use futures::Stream;
use hanse_telemetry::metrics::{MetricFamily, counter_value, gauge_value};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};
use tokio::sync::oneshot;

/// Maximum number of revisions queued for one watcher.
const MAX_QUEUED_COMMITS: usize = 1024;
/// Maximum number of bytes queued for one watcher. Watchers share the memory of each change.
const MAX_QUEUED_BYTES_PER_WATCHER: usize = 8 << 20;
/// Maximum number of bytes queued for all watchers of a key space. Above it, every watcher with a non-empty queue
/// becomes unsynced.
const MAX_QUEUED_BYTES_PER_SPACE: usize = 256 << 20;
/// Size of one queue entry in bytes.
const QUEUE_ENTRY_SIZE: usize = size_of::<QueueEntry>();
/// Maximum number of watchers per tenant. It bounds the fan-out of a change, which delays later changes of all tenants.
const MAX_TENANT_WATCHERS: usize = 20_000;
/// Maximum number of watchers of the registry. It is higher because the registry may also store the data of whole
/// external clusters.
const MAX_REGISTRY_WATCHERS: usize = 100_000;
/// Capacity in entries up to which an empty queue keeps its allocation.
const IDLE_QUEUE_CAPACITY: usize = 64;

/// A change to one key.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) kv: pb::KeyValue,
    pub(crate) deleted: bool,
    /// The previous version of the key.
    pub(crate) previous: Option<Version>,
    /// The previous version with its value, loaded when the first watcher needs it.
    previous_kv: OnceLock<pb::KeyValue>,
}

impl Change {
    pub(crate) fn new(kv: pb::KeyValue, deleted: bool, previous: Option<Version>) -> Self {
        Self {
            kv,
            deleted,
            previous,
            previous_kv: OnceLock::new(),
        }
    }

    /// Sets the previous value, if the caller has already loaded it.
    pub(crate) fn with_previous(self, kv: Option<pb::KeyValue>) -> Self {
        if let Some(kv) = kv {
            // The cell is still empty, so this cannot fail.
            self.previous_kv.set(kv).ok();
        }
        self
    }
}

/// All changes of one revision.
#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) revision: i64,
    pub(crate) changes: Vec<Change>,
    /// Size of the changes, including the previous values that watchers may load into them.
    bytes: usize,
    /// Accounts for the memory that this commit uses in watcher queues.
    queued: OnceLock<QueuedBytesGuard>,
}

/// Counts a commit's bytes against the key space's total until the last reference to the commit is dropped.
#[derive(Debug)]
struct QueuedBytesGuard {
    total: Arc<AtomicUsize>,
    size: usize,
}

impl Drop for QueuedBytesGuard {
    fn drop(&mut self) {
        self.total.fetch_sub(self.size, Ordering::Relaxed);
    }
}

impl Commit {
    pub(crate) fn new(revision: i64, changes: Vec<Change>) -> Self {
        let size = |change: &Change| {
            let previous = change.previous.map_or(0, |version| u64::from(version.size));
            read_cost(&change.kv.key, change.kv.value.len() as u64 + previous)
        };
        let bytes = usize::try_from(changes.iter().map(size).sum::<u64>()).unwrap_or(usize::MAX);
        let queued = OnceLock::new();
        Self {
            revision,
            changes,
            bytes,
            queued,
        }
    }
}

#[derive(Debug)]
enum QueueEntry {
    Commit(Arc<Commit>),
    Progress(i64),
}

#[derive(Debug, Default)]
struct Inbox {
    queue: VecDeque<QueueEntry>,
    bytes: usize,
    /// True if the queue overflowed or the state was replaced, so that the watcher must replay from the engine.
    unsynced: bool,
    /// True while the watcher replays missed events from the engine.
    replaying: bool,
    closed: Option<WatchItem>,
    /// Progress to report before `closed`.
    last_progress: Option<i64>,
    /// True if an event was queued since the last progress notification round.
    active: bool,
    /// Position of the watcher among the watchers of the same range.
    position: usize,
    waker: Option<Waker>,
}

impl Inbox {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn mark_unsynced(&mut self) {
        self.queue = VecDeque::new();
        self.bytes = 0;
        self.unsynced = true;
        self.wake();
    }

    /// Discards the queue and marks the watcher as unsynced, unless the queue is empty.
    fn shed_queue(&mut self) {
        if !self.queue.is_empty() {
            self.mark_unsynced();
        }
    }

    fn push(&mut self, commit: &Arc<Commit>, bytes: usize) {
        self.active = true;
        if self.unsynced || self.closed.is_some() {
            return;
        }
        if self.queue.len() >= MAX_QUEUED_COMMITS
            || self.bytes + bytes > MAX_QUEUED_BYTES_PER_WATCHER && !self.queue.is_empty()
        {
            self.mark_unsynced();
            return;
        }
        self.bytes += bytes;
        self.queue.push_back(QueueEntry::Commit(commit.clone()));
        self.wake();
    }
}

#[derive(Debug)]
struct Watcher {
    progress_notify: bool,
    inbox: Arc<Mutex<Inbox>>,
}

/// Statistics of a set of watchers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WatcherStats {
    pub(crate) watches: u64,
    /// Number of unsynced watchers.
    pub(crate) unsynced: u64,
    /// Number of queued revisions.
    pub(crate) pending: u64,
    /// Number of events sent to watchers since startup.
    pub(crate) events: u64,
}

impl std::iter::Sum for WatcherStats {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            watches: sum.watches + one.watches,
            unsynced: sum.unsynced + one.unsynced,
            pending: sum.pending + one.pending,
            events: sum.events + one.events,
        })
    }
}

/// Returns the metric families to export.
pub(crate) fn metric_families(stats: WatcherStats) -> [MetricFamily; 4] {
    [
        gauge_value(
            "etcd_debugging_mvcc_watcher_total",
            "Number of watchers.",
            stats.watches,
        ),
        gauge_value(
            "etcd_debugging_mvcc_slow_watcher_total",
            "Number of unsynced watchers, which replay events from the engine.",
            stats.unsynced,
        ),
        gauge_value(
            "etcd_debugging_mvcc_pending_events_total",
            "Number of revisions queued for watchers.",
            stats.pending,
        ),
        counter_value(
            "etcd_debugging_mvcc_events_total",
            "Number of events sent to watchers.",
            stats.events,
        ),
    ]
}

/// The watchers of one key space. They are grouped by key range, so that each range is matched only once.
#[derive(Debug, Default)]
pub(crate) struct WatchDispatcher {
    watchers: Mutex<WatcherGroup>,
    /// Number of bytes queued for all watchers.
    queued: Arc<AtomicUsize>,
    /// Events that were read from the engine for unsynced watchers.
    pub(crate) replay_cache: Arc<ReplayCache>,
    /// Reads events from the engine for unsynced watchers.
    read_pool: Arc<ReadPool>,
}

#[derive(Debug, Default)]
struct WatcherGroup {
    ranges: HashMap<KeyRange, Vec<Watcher>>,
    count: usize,
    /// Number of events sent since startup, counted once per watcher.
    events: u64,
}

impl WatcherGroup {
    fn all(&self) -> impl Iterator<Item = &Watcher> {
        self.ranges.values().flatten()
    }
}

impl WatchDispatcher {
    /// Calls `publish` to make the revision visible and queues its changes, atomically from the watchers' point of
    /// view.
    pub(crate) fn dispatch(&self, commit: &Arc<Commit>, publish: impl FnOnce()) {
        let mut watchers = self.watchers.lock();
        publish();
        if watchers.ranges.is_empty() {
            return;
        }
        let bytes = commit.bytes;
        // With sorted keys, the work is not the product of the numbers of ranges and changes.
        let mut keys: Vec<&[u8]> = commit.changes.iter().map(|change| change.kv.key.as_ref()).collect();
        keys.sort_unstable();
        let mut queues = 0;
        let WatcherGroup { ranges, events, .. } = &mut *watchers;
        for (range, range_watchers) in ranges {
            let matching = range.count_in(&keys);
            if matching > 0 {
                *events += (matching * range_watchers.len()) as u64;
                queues += range_watchers.len();
                for watcher in range_watchers {
                    watcher.inbox.lock().push(commit, bytes);
                }
            }
        }
        if queues > 0 {
            let size = bytes + queues * QUEUE_ENTRY_SIZE;
            let total = Arc::clone(&self.queued);
            let before = total.fetch_add(size, Ordering::Relaxed);
            // Each commit is dispatched only once, so this cannot fail.
            commit.queued.set(QueuedBytesGuard { total, size }).ok();
            if before + size > MAX_QUEUED_BYTES_PER_SPACE {
                watchers.all().for_each(|watcher| watcher.inbox.lock().shed_queue());
            }
        }
    }

    /// Sends progress notifications to idle watchers that requested them.
    pub(crate) fn notify_progress(&self, shared: &Shared) {
        let watchers = self.watchers.lock();
        let revision = shared.revision();
        for watcher in watchers.all().filter(|watcher| watcher.progress_notify) {
            let mut inbox = watcher.inbox.lock();
            if !inbox.active && !inbox.unsynced && inbox.closed.is_none() && inbox.queue.is_empty() {
                inbox.queue.push_back(QueueEntry::Progress(revision));
                inbox.wake();
            }
            inbox.active = false;
        }
    }

    /// Marks all watchers as unsynced, because their queues may no longer match the stored state.
    pub(crate) fn mark_all_unsynced(&self) {
        for watcher in self.watchers.lock().all() {
            watcher.inbox.lock().mark_unsynced();
        }
    }

    /// Ends all watches with the item `last`.
    pub(crate) fn close(&self, last: &WatchItem) {
        for watcher in self.watchers.lock().all() {
            let mut inbox = watcher.inbox.lock();
            inbox.closed = Some(last.clone());
            inbox.wake();
        }
    }

    /// Ends all watches, so that they resume in another group. With `progress`, synced watchers first learn how far
    /// they are, because the last event of an idle watch may be compacted.
    pub(crate) fn hand_over(&self, shared: &Shared, progress: bool) {
        for watcher in self.watchers.lock().all() {
            let mut inbox = watcher.inbox.lock();
            if inbox.closed.is_none() {
                let pending = inbox.queue.iter().find_map(|entry| match entry {
                    QueueEntry::Commit(commit) => Some(commit.revision - 1),
                    QueueEntry::Progress(_) => None,
                });
                inbox.last_progress = (progress && !inbox.unsynced).then(|| pending.unwrap_or(shared.revision()));
                inbox.closed = Some(WatchItem::Lagged);
                inbox.wake();
            }
        }
    }

    /// Registers a watcher. Returns its inbox and the current revision, or `None` if there are already `limit`
    /// watchers.
    fn register(
        &self,
        range: &KeyRange,
        progress_notify: bool,
        limit: usize,
        shared: &Shared,
    ) -> Option<(Arc<Mutex<Inbox>>, i64)> {
        let mut watchers = self.watchers.lock();
        if watchers.count >= limit {
            return None;
        }
        watchers.count += 1;
        let range_watchers = watchers.ranges.entry(range.clone()).or_default();
        let inbox = Inbox {
            position: range_watchers.len(),
            ..Inbox::default()
        };
        let inbox = Arc::new(Mutex::new(inbox));
        range_watchers.push(Watcher {
            progress_notify,
            inbox: inbox.clone(),
        });
        Some((inbox, shared.revision()))
    }

    /// Resumes queueing for an unsynced watcher. Returns the revision up to which it must replay.
    fn resume_queueing(&self, inbox: &Mutex<Inbox>, shared: &Shared) -> i64 {
        let _watchers = self.watchers.lock();
        let mut inbox = inbox.lock();
        inbox.queue = VecDeque::new();
        inbox.bytes = 0;
        inbox.unsynced = false;
        shared.revision()
    }

    /// Returns statistics of the watchers.
    pub(crate) fn stats(&self) -> WatcherStats {
        let watchers = self.watchers.lock();
        let one = |watcher: &Watcher| {
            let inbox = watcher.inbox.lock();
            WatcherStats {
                watches: 1,
                unsynced: u64::from(inbox.unsynced || inbox.replaying),
                pending: inbox.queue.len() as u64,
                events: 0,
            }
        };
        let stats: WatcherStats = watchers.all().map(one).sum();
        WatcherStats {
            events: watchers.events,
            ..stats
        }
    }

    /// Returns the number of watchers.
    pub(crate) fn len(&self) -> usize {
        self.watchers.lock().count
    }

    /// Unregisters a watcher in constant time, because a client may close thousands of watches at once.
    fn unregister(&self, range: &KeyRange, inbox: &Mutex<Inbox>) {
        let mut watchers = self.watchers.lock();
        let Some(range_watchers) = watchers.ranges.get_mut(range) else {
            return;
        };
        let position = inbox.lock().position;
        range_watchers.swap_remove(position);
        if let Some(moved) = range_watchers.get(position) {
            moved.inbox.lock().position = position;
        }
        if range_watchers.is_empty() {
            watchers.ranges.remove(range);
        }
        watchers.count -= 1;
    }
}

/// The replay of past events to an unsynced watcher.
struct Replay {
    /// Last revision to replay. Reaching it may take several chunks.
    up_to: i64,
    state: ReplayState,
}

enum ReplayState {
    Reading(oneshot::Receiver<ReplayChunk>),
    /// A chunk is ready in the replay cache. The next chunk starts at revision `next`.
    Ready {
        items: ChunkHandle,
        next: i64,
    },
}

/// The consumer's end of a watch.
pub(crate) struct Subscription {
    shared: Arc<Shared>,
    space: Arc<Space>,
    range: KeyRange,
    request: WatchRequest,
    share: WatchShare,
    inbox: Arc<Mutex<Inbox>>,
    /// First revision that has been neither yielded nor added to `ready`.
    next: i64,
    ready: VecDeque<WatchItem>,
    replay: Option<Replay>,
    ended: bool,
}

impl Subscription {
    /// Registers a watcher in the key space. Also returns the revision at which it was registered.
    pub(crate) fn new(
        shared: Arc<Shared>,
        space: Arc<Space>,
        request: WatchRequest,
    ) -> Result<(i64, Self), StoreError> {
        let range = KeyRange::new(&request.key, &request.range_end);
        let limit = match space.name {
            KeySpace::Registry => MAX_REGISTRY_WATCHERS,
            KeySpace::Tenant(_) => MAX_TENANT_WATCHERS,
        };
        let share = space.watch_budget.reserve(&request)?;
        let registered = space
            .dispatcher
            .register(&range, request.progress_notify, limit, &shared);
        let (inbox, created) = registered.ok_or(StoreError::Overloaded)?;
        let next = if request.start_revision > 0 {
            request.start_revision
        } else {
            created + 1
        };
        let ready = VecDeque::new();
        let replay = None;
        let ended = false;
        let mut this = Self {
            shared,
            space,
            range,
            request,
            share,
            inbox,
            next,
            ready,
            replay,
            ended,
        };
        this.replay_to(created);
        Ok((created, this))
    }

    fn replay_to(&mut self, up_to: i64) {
        self.replay = None;
        if self.next < self.space.compact_revision() {
            return self.end(WatchItem::Compacted {
                revision: self.space.compact_revision(),
            });
        }
        if self.next <= up_to {
            let shared = self.shared.clone();
            let space = self.space.clone();
            let range = self.range.clone();
            let request = self.request.clone();
            let from = self.next;
            let share = Arc::clone(&self.share);
            let read = move || {
                let _share = share;
                replay::read_chunk(&shared, &space, &range, &request, from, up_to)
            };
            let state = ReplayState::Reading(self.space.dispatcher.read_pool.run(read));
            self.replay = Some(Replay { up_to, state });
        }
        self.inbox.lock().replaying = self.replay.is_some();
    }

    fn end(&mut self, last: WatchItem) {
        self.ready.push_back(last);
        self.ended = true;
        self.replay = None;
        self.inbox.lock().replaying = false;
    }

    /// Advances the replay by one step, which may complete it.
    fn poll_replay(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(Replay { up_to, state }) = &mut self.replay else {
            return Poll::Ready(());
        };
        let up_to = *up_to;
        match state {
            ReplayState::Reading(work) => match ready!(Pin::new(work).poll(context)) {
                Ok(ReplayChunk::Items { items, next }) => *state = ReplayState::Ready { items, next },
                Ok(ReplayChunk::Compacted { compact_revision }) => self.end(WatchItem::Compacted {
                    revision: compact_revision,
                }),
                // The read failed or was cancelled at shutdown. The client can resume on another member.
                Ok(ReplayChunk::Failed) | Err(_) => self.end(WatchItem::Lagged),
            },
            ReplayState::Ready { items, next } => match items.take() {
                TakeResult::Item(item) => {
                    if let WatchItem::Events { revision, .. } = &item {
                        self.next = revision + 1;
                    }
                    self.ready.push_back(item);
                }
                TakeResult::Exhausted => {
                    self.next = *next;
                    self.replay_to(up_to);
                }
                TakeResult::Evicted => self.replay_to(up_to),
            },
        }
        Poll::Ready(())
    }

    /// Processes the next item of the inbox. If there is none, stores the waker and returns false.
    fn drain_inbox(&mut self, context: &Context<'_>) -> bool {
        let mut inbox = self.inbox.lock();
        if let Some(last) = inbox.closed.take() {
            let progress = inbox.last_progress;
            drop(inbox);
            if let Some(revision) = progress {
                self.deliver(QueueEntry::Progress(revision));
            }
            self.end(last);
            return true;
        }
        if inbox.unsynced {
            drop(inbox);
            let up_to = self.space.dispatcher.resume_queueing(&self.inbox, &self.shared);
            self.replay_to(up_to);
            return true;
        }
        // Take one entry at a time. Events that have left the queue no longer count against the key space's limit.
        let Some(queued) = inbox.queue.pop_front() else {
            inbox.waker = Some(context.waker().clone());
            return false;
        };
        if let QueueEntry::Commit(commit) = &queued {
            inbox.bytes = inbox.bytes.saturating_sub(commit.bytes);
        }
        if inbox.queue.is_empty() && inbox.queue.capacity() > IDLE_QUEUE_CAPACITY {
            // Release the memory of a past burst, because most watchers are idle most of the time.
            inbox.queue = VecDeque::new();
        }
        drop(inbox);
        self.deliver(queued);
        true
    }

    fn deliver(&mut self, queued: QueueEntry) {
        match queued {
            _ if self.ended => {}
            QueueEntry::Progress(revision) => {
                if revision + 1 >= self.next && revision + 1 >= self.request.start_revision {
                    self.next = revision + 1;
                    self.ready.push_back(WatchItem::Progress { revision });
                }
            }
            QueueEntry::Commit(commit) if commit.revision < self.next => {}
            QueueEntry::Commit(commit) => {
                let revision = commit.revision;
                match self.matching_events(&commit) {
                    Ok(events) if events.is_empty() => {}
                    Ok(events) => self.ready.push_back(WatchItem::Events { revision, events }),
                    Err(last) => self.end(last),
                }
                self.next = revision + 1;
            }
        }
    }

    /// Returns the events of `commit` that match this watch, or the item that ends the watch.
    fn matching_events(&self, commit: &Commit) -> Result<Vec<pb::Event>, WatchItem> {
        let mut events = Vec::new();
        for change in &commit.changes {
            if matches_watch(&self.request, &self.range, &change.kv.key, change.deleted) {
                let prev_kv = if self.request.prev_kv {
                    self.load_previous(change)?
                } else {
                    None
                };
                events.push(build_event(change.kv.clone(), change.deleted, prev_kv));
            }
        }
        Ok(events)
    }

    /// Loads the previous value, which is `None` if the key did not exist. Fails with the item that ends the watch.
    fn load_previous(&self, change: &Change) -> Result<Option<pb::KeyValue>, WatchItem> {
        let Some(version) = change.previous.filter(|version| !version.is_tombstone()) else {
            return Ok(None);
        };
        if let Some(kv) = change.previous_kv.get() {
            return Ok(Some(kv.clone()));
        }
        match replay::load_version(&self.shared, &self.space, &change.kv.key, &version) {
            Ok(Some(kv)) => Ok(Some(change.previous_kv.get_or_init(|| kv).clone())),
            Ok(None) => Err(WatchItem::Compacted {
                revision: self.space.compact_revision(),
            }),
            // The history still exists, so the client can resume on another member.
            Err(error) => {
                tracing::error!(%error, "cannot read the previous value for a watch event");
                Err(WatchItem::Lagged)
            }
        }
    }
}

/// Returns true if a change matches a watch's range and filters.
pub(crate) fn matches_watch(request: &WatchRequest, range: &KeyRange, key: &[u8], deleted: bool) -> bool {
    let filtered = if deleted { request.no_delete } else { request.no_put };
    !filtered && range.contains(key)
}

/// Builds an etcd event.
pub(crate) fn build_event(kv: pb::KeyValue, deleted: bool, prev_kv: Option<pb::KeyValue>) -> pb::Event {
    let kind = if deleted {
        pb::event::EventType::Delete
    } else {
        pb::event::EventType::Put
    };
    pb::Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv,
    }
}

impl Stream for Subscription {
    type Item = WatchItem;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<WatchItem>> {
        let this = self.get_mut();
        loop {
            if let Some(item) = this.ready.pop_front() {
                return Poll::Ready(Some(item));
            }
            if this.ended {
                return Poll::Ready(None);
            }
            if this.replay.is_some() && this.inbox.lock().closed == Some(WatchItem::Lagged) {
                // The history may have been erased, which a replay cannot tell from having no events.
                this.end(WatchItem::Lagged);
            } else if this.replay.is_some() {
                ready!(this.poll_replay(context));
            } else if !this.drain_inbox(context) {
                return Poll::Pending;
            }
        }
    }
}

impl WatchSource for Subscription {
    fn progress(&self) -> Option<i64> {
        if !self.ready.is_empty() || self.replay.is_some() || self.ended {
            return None;
        }
        let _watchers = self.space.dispatcher.watchers.lock();
        let inbox = self.inbox.lock();
        if inbox.unsynced || inbox.closed.is_some() || !inbox.queue.is_empty() {
            return None;
        }
        let revision = self.shared.revision();
        // A watch on a future revision reports no progress until that revision is reached.
        (revision + 1 >= self.request.start_revision).then_some(revision)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.space.dispatcher.unregister(&self.range, &self.inbox);
    }
}
