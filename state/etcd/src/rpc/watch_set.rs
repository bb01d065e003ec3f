//! The set of watches on one gRPC stream. They are polled together and can be looked up or removed by ID.

use futures::stream::{SelectAll, StreamExt};
use futures::{FutureExt, Stream};
use hanse_state::store::WatchItem;
use hanse_state::watch::Watch;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// A watch item, tagged with the watch that produced it.
pub(crate) struct TaggedItem {
    pub(crate) id: i64,
    /// Whether the client allows large responses to be split, as in `WatchCreateRequest.fragment`.
    pub(crate) fragment: bool,
    pub(crate) item: WatchItem,
}

/// A watch that is shared between the ID map and `SelectAll`, which has no lookup or removal by key.
#[derive(Default)]
struct Slot {
    /// `None` once the watch has been removed.
    watch: Option<Watch>,
    waker: Option<Waker>,
}

struct TaggedWatch {
    id: i64,
    fragment: bool,
    slot: Arc<Mutex<Slot>>,
}

impl Stream for TaggedWatch {
    type Item = TaggedItem;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<TaggedItem>> {
        let mut slot = self.slot.lock();
        let Some(watch) = slot.watch.as_mut() else {
            return Poll::Ready(None);
        };
        match watch.poll_next_unpin(context) {
            Poll::Ready(item) => Poll::Ready(item.map(|item| TaggedItem {
                id: self.id,
                fragment: self.fragment,
                item,
            })),
            Poll::Pending => {
                slot.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// The watches of one stream.
#[derive(Default)]
pub(crate) struct WatchSet {
    slots: HashMap<i64, Arc<Mutex<Slot>>>,
    streams: SelectAll<TaggedWatch>,
    next_id: i64,
}

impl WatchSet {
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the ID for a new watch: `requested` if it is unused, or the next unused ID if `requested` is 0.
    /// Returns `None` if `requested` is in use.
    pub(crate) fn allocate_id(&mut self, requested: i64) -> Option<i64> {
        if requested != 0 {
            return (!self.slots.contains_key(&requested)).then_some(requested);
        }
        while self.slots.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Some(self.next_id - 1)
    }

    pub(crate) fn insert(&mut self, id: i64, watch: Watch, fragment: bool) {
        let slot = Arc::new(Mutex::new(Slot {
            watch: Some(watch),
            waker: None,
        }));
        self.slots.insert(id, slot.clone());
        self.streams.push(TaggedWatch { id, fragment, slot });
    }

    /// Removes a watch. Returns false if the ID is unknown.
    pub(crate) fn remove(&mut self, id: i64) -> bool {
        let Some(slot) = self.slots.remove(&id) else {
            return false;
        };
        let mut slot = slot.lock();
        slot.watch = None;
        // Wake the stream, so that it ends and `SelectAll` drops it.
        if let Some(waker) = slot.waker.take() {
            waker.wake();
        }
        true
    }

    /// Returns the next item of any watch, or `None` if there are no watches.
    pub(crate) async fn next(&mut self) -> Option<TaggedItem> {
        self.streams.next().await
    }

    /// Returns the next item of a watch if one is available without waiting.
    pub(crate) fn try_next(&self, id: i64) -> Option<WatchItem> {
        let slot = self.slots.get(&id)?;
        slot.lock().watch.as_mut()?.next().now_or_never().flatten()
    }

    /// Returns the revision up to which all watches have delivered their events. Returns `None` if any watch has
    /// pending events, or if there are no watches.
    pub(crate) fn progress(&self) -> Option<i64> {
        let mut min_revision = None;
        for slot in self.slots.values() {
            let revision = slot.lock().watch.as_ref()?.progress()?;
            min_revision = Some(min_revision.map_or(revision, |min_revision: i64| min_revision.min(revision)));
        }
        min_revision
    }
}
