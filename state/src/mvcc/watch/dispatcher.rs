//! Delivers published changes to the watchers of a key space.
//!
//! A revision is published and its events are queued under the same lock. So while that lock is held, an empty queue
//! means that the watcher has every event up to the published revision.

use crate::mvcc::Shared;
use crate::mvcc::index::KeyRange;
use crate::mvcc::watch::event::{Commit, QueuedBytesGuard};
use crate::mvcc::watch::read_pool::ReadPool;
use crate::mvcc::watch::replay_cache::ReplayCache;
use crate::watch::WatchItem;
use hanse_telemetry::metrics::{MetricFamily, counter_value, gauge_value};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

/// Maximum number of revisions queued for one watcher.
const MAX_QUEUED_COMMITS: usize = 1024;
/// Maximum number of bytes queued for one watcher. Watchers share the memory of each change.
const MAX_QUEUED_BYTES_PER_WATCHER: usize = 8 << 20;
/// Maximum number of bytes queued for all watchers of a key space. Above it, every watcher with a non-empty queue
/// becomes unsynced.
const MAX_QUEUED_BYTES_PER_SPACE: usize = 256 << 20;
/// Size of one queue entry in bytes.
const QUEUE_ENTRY_SIZE: usize = size_of::<QueueEntry>();

#[derive(Debug)]
pub(super) enum QueueEntry {
    Commit(Arc<Commit>),
    Progress(i64),
}

/// The queue of one watcher. The dispatcher fills it, and the watcher's subscription drains it.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    pub(super) queue: VecDeque<QueueEntry>,
    pub(super) bytes: usize,
    /// True if the queue overflowed or the state was replaced, so that the watcher must replay from the engine.
    pub(super) unsynced: bool,
    /// True while the watcher replays missed events from the engine.
    pub(super) replaying: bool,
    pub(super) closed: Option<WatchItem>,
    /// Progress to report before `closed`.
    pub(super) last_progress: Option<i64>,
    /// True if an event was queued since the last progress notification round.
    active: bool,
    /// Position of the watcher among the watchers of the same range.
    position: usize,
    pub(super) waker: Option<Waker>,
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

        let is_too_large = self.bytes + bytes > MAX_QUEUED_BYTES_PER_WATCHER && !self.queue.is_empty();
        if self.queue.len() >= MAX_QUEUED_COMMITS || is_too_large {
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
    pub(super) replay_cache: Arc<ReplayCache>,
    /// Reads events from the engine for unsynced watchers.
    pub(super) read_pool: Arc<ReadPool>,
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

        // With sorted keys, the work is not the product of the numbers of ranges and changes.
        let mut keys: Vec<&[u8]> = commit.changes.iter().map(|change| change.kv.key.as_ref()).collect();
        keys.sort_unstable();

        let bytes = commit.bytes;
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
                for watcher in watchers.all() {
                    watcher.inbox.lock().shed_queue();
                }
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
    pub(super) fn register(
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
    pub(super) fn resume_queueing(&self, inbox: &Mutex<Inbox>, shared: &Shared) -> i64 {
        let _watchers = self.watchers.lock();
        let mut inbox = inbox.lock();
        inbox.queue = VecDeque::new();
        inbox.bytes = 0;
        inbox.unsynced = false;
        shared.revision()
    }

    /// Returns the published revision if the watcher has taken every event up to it from its `inbox`.
    pub(super) fn synced_revision(&self, inbox: &Mutex<Inbox>, shared: &Shared) -> Option<i64> {
        let _watchers = self.watchers.lock();
        let inbox = inbox.lock();
        if inbox.unsynced || inbox.closed.is_some() || !inbox.queue.is_empty() {
            return None;
        }
        Some(shared.revision())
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
    pub(super) fn unregister(&self, range: &KeyRange, inbox: &Mutex<Inbox>) {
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

        // A dropped key space stays in memory as a fence, and would keep its table.
        if watchers.count == 0 {
            watchers.ranges.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_of_ranges_is_freed_with_the_last_watcher() {
        let range = KeyRange::One("key".into());
        let inbox = Arc::new(Mutex::new(Inbox::default()));
        let watcher = Watcher {
            progress_notify: false,
            inbox: Arc::clone(&inbox),
        };
        let dispatcher = WatchDispatcher::default();
        *dispatcher.watchers.lock() = WatcherGroup {
            ranges: HashMap::from([(range.clone(), vec![watcher])]),
            count: 1,
            events: 0,
        };

        dispatcher.unregister(&range, &inbox);
        assert_eq!(dispatcher.watchers.lock().ranges.capacity(), 0);
    }
}
