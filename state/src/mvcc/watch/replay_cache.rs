//! A bounded cache of past events that have been read for unsynced watchers but not yet consumed.
//!
//! Any number of watches may start in the past, and their clients may never read. When the cache is full, the oldest
//! chunk is evicted, and its watcher reads it from the engine again.

use crate::watch::WatchItem;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Maximum size of the cached events of one key space, in bytes.
const MAX_CACHED_BYTES: usize = if cfg!(test) { 64 << 10 } else { 256 << 20 };
/// Estimated size of an item in bytes, excluding keys and values.
const ITEM_OVERHEAD: usize = 128;

/// The replay cache of one key space.
#[derive(Debug, Default)]
pub(crate) struct ReplayCache(Mutex<CacheState>);

#[derive(Debug, Default)]
struct CacheState {
    /// Chunks in insertion order.
    chunks: BTreeMap<u64, CachedChunk>,
    next_id: u64,
    bytes: usize,
}

#[derive(Debug)]
struct CachedChunk {
    items: VecDeque<WatchItem>,
    bytes: usize,
}

/// Handle to a cached chunk. Dropping it removes the chunk.
#[derive(Debug)]
pub(crate) struct ChunkHandle {
    cache: Arc<ReplayCache>,
    id: u64,
}

/// Result of taking an item from a cached chunk.
#[derive(Debug, PartialEq)]
pub(crate) enum TakeResult {
    Item(WatchItem),
    /// All items have been taken.
    Exhausted,
    /// The chunk was evicted, so its remaining items must be read again.
    Evicted,
}

impl CacheState {
    fn remove(&mut self, id: u64) {
        if let Some(chunk) = self.chunks.remove(&id) {
            self.bytes -= chunk.bytes;
        }
    }
}

impl ReplayCache {
    /// Caches `items`, whose keys and values total `bytes`.
    pub(crate) fn insert(self: Arc<Self>, items: Vec<WatchItem>, bytes: usize) -> ChunkHandle {
        self.insert_with_limit(items, bytes, MAX_CACHED_BYTES)
    }

    fn insert_with_limit(self: Arc<Self>, items: Vec<WatchItem>, bytes: usize, limit: usize) -> ChunkHandle {
        let bytes = bytes + ITEM_OVERHEAD * items.len();
        let id = {
            let mut state = self.0.lock();
            while state.bytes + bytes > limit
                && let Some((oldest, _)) = state.chunks.first_key_value()
            {
                let oldest = *oldest;
                state.remove(oldest);
            }
            let id = state.next_id;
            state.next_id += 1;
            state.bytes += bytes;
            let items = items.into();
            state.chunks.insert(id, CachedChunk { items, bytes });
            id
        };
        ChunkHandle { cache: self, id }
    }
}

impl ChunkHandle {
    /// Takes the next item.
    pub(crate) fn take(&self) -> TakeResult {
        let mut state = self.cache.0.lock();
        match state.chunks.get_mut(&self.id) {
            None => TakeResult::Evicted,
            Some(chunk) => chunk.items.pop_front().map_or(TakeResult::Exhausted, TakeResult::Item),
        }
    }
}

impl Drop for ChunkHandle {
    fn drop(&mut self) {
        self.cache.0.lock().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::MemoryEngine;
    use crate::key_space::Access;
    use crate::keys::GroupId;
    use crate::mvcc::Machine;
    use crate::pb::command::command::Op;
    use crate::pb::{self, request_op::Request};
    use crate::watch::{Watch, WatchRequest};

    /// The watchers' chunks exceed the cache size, but no event is lost or duplicated.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn unsynced_watchers_get_every_event_once_despite_eviction() {
        const REVISIONS: i64 = 60;
        let machine = Machine::open(GroupId::TENANTS, Arc::new(MemoryEngine::new())).unwrap();
        let access = Access::tenant("t");
        for number in 0..REVISIONS {
            let put = pb::PutRequest {
                key: "k".into(),
                value: vec![b'x'; 1000].into(),
                ..Default::default()
            };
            let op = pb::RequestOp {
                request: Some(Request::RequestPut(put)),
            };
            let txn = pb::TxnRequest {
                success: vec![op],
                ..Default::default()
            };
            let command = Machine::command(number, &access.space, None, Op::Txn(txn));
            machine.apply(vec![command], None).unwrap();
        }
        let request = WatchRequest {
            key: "k".into(),
            start_revision: 2,
            ..Default::default()
        };
        let watch = |_| machine.watch(&access, request.clone()).unwrap();
        let mut watches: Vec<Watch> = (0..20).map(watch).collect();
        // Wait until every watcher has read a chunk. Most of the chunks have then been evicted.
        let cache = Arc::clone(&machine.shared.space(&access.space).dispatcher.replay_cache);
        while cache.0.lock().next_id < 20 {
            tokio::task::yield_now().await;
        }
        for watch in &mut watches {
            for expected in 2..REVISIONS + 2 {
                let item = watch.next().await;
                let Some(WatchItem::Events { revision, events }) = item else {
                    panic!("{item:?}")
                };
                assert_eq!((revision, events.len()), (expected, 1));
            }
            assert_eq!(watch.progress(), None, "the watch has not yet polled for more events");
        }
        assert!(cache.0.lock().next_id > 20, "evicted chunks were read again");
    }

    fn item(revision: i64) -> WatchItem {
        WatchItem::Progress { revision }
    }

    #[test]
    fn oldest_chunk_is_evicted_when_cache_is_full() {
        let cache = Arc::<ReplayCache>::default();
        let put = |revision: i64, bytes| {
            Arc::clone(&cache).insert_with_limit(vec![item(revision), item(revision + 1)], bytes, 3000)
        };
        let first = put(1, 1000);
        let second = put(11, 1000);
        assert_eq!(first.take(), TakeResult::Item(item(1)));
        let third = put(21, 1000);
        assert_eq!(first.take(), TakeResult::Evicted);
        assert_eq!(second.take(), TakeResult::Item(item(11)));
        drop(second);
        let large = put(31, 100_000);
        assert_eq!(third.take(), TakeResult::Evicted);
        for expected in [
            TakeResult::Item(item(31)),
            TakeResult::Item(item(32)),
            TakeResult::Exhausted,
        ] {
            assert_eq!(large.take(), expected, "a single chunk may exceed the size limit");
        }
        drop((first, third, large));
        let state = cache.0.lock();
        assert_eq!((state.bytes, state.chunks.len()), (0, 0));
    }
}
