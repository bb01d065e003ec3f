//! The consumer's end of a watch. It drains the watcher's queue, and replays the events that the queue has missed.

use crate::error::StoreError;
use crate::keys::KeySpace;
use crate::mvcc::Shared;
use crate::mvcc::index::KeyRange;
use crate::mvcc::space::Space;
use crate::mvcc::watch::budget::WatchShare;
use crate::mvcc::watch::dispatcher::{Inbox, QueueEntry};
use crate::mvcc::watch::event::{Change, Commit, build_event, matches_watch};
use crate::mvcc::watch::replay::{self, ReplayChunk};
use crate::mvcc::watch::replay_cache::{ChunkHandle, TakeResult};
use crate::pb;
use crate::watch::{WatchItem, WatchRequest, WatchSource};
use futures::Stream;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;

/// Maximum number of watchers per tenant. It bounds the fan-out of a change, which delays later changes of all tenants.
const MAX_TENANT_WATCHERS: usize = 20_000;
/// Maximum number of watchers of the registry. It is higher because the registry may also store the data of whole
/// external clusters.
const MAX_REGISTRY_WATCHERS: usize = 100_000;
/// Capacity in entries up to which an empty queue keeps its allocation.
const IDLE_QUEUE_CAPACITY: usize = 64;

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
        let mut this = Self {
            shared,
            space,
            range,
            request,
            share,
            inbox,
            next,
            ready: VecDeque::new(),
            replay: None,
            ended: false,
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

        let revision = self.space.dispatcher.synced_revision(&self.inbox, &self.shared)?;
        // A watch on a future revision reports no progress until that revision is reached.
        (revision + 1 >= self.request.start_revision).then_some(revision)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.space.dispatcher.unregister(&self.range, &self.inbox);
    }
}
