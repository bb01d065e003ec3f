//! Reads past events from the engine for unsynced watchers, which started at an old revision or fell behind.

use crate::engine::Cf;
use crate::error::StoreError;
use crate::keys;
use crate::mvcc::Shared;
use crate::mvcc::index::{KeyRange, Version};
use crate::mvcc::record::{self, EventRecord};
use crate::mvcc::space::Space;
use crate::mvcc::watch::event::{build_event, matches_watch};
use crate::mvcc::watch::replay_cache::ChunkHandle;
use crate::pb;
use crate::watch::{WatchItem, WatchRequest};
use bytes::Bytes;
use std::sync::Arc;

/// Number of examined records after which a chunk ends. A revision is never split.
const CHUNK_RECORDS: usize = 4096;
/// Size of events in bytes after which a chunk ends. A revision is never split.
const CHUNK_BYTES: usize = 1 << 20;

/// Result of reading one chunk.
pub(crate) enum ReplayChunk {
    /// The items, stored in the replay cache, and the revision at which to continue.
    Items { items: ChunkHandle, next: i64 },
    /// The requested revisions have been compacted.
    Compacted { compact_revision: i64 },
    /// Storage failed.
    Failed,
}

/// Reads one chunk of the events in `from..=up_to` that match a watch.
pub(crate) fn read_chunk(
    shared: &Shared,
    space: &Space,
    range: &KeyRange,
    request: &WatchRequest,
    from: i64,
    up_to: i64,
) -> ReplayChunk {
    let _guard = shared.install_lock.read();
    let read = read_events(shared, space, range, request, from, up_to);
    // Check the compact revision after the read, because a concurrent compaction may have made it incomplete.
    let compact_revision = space.compact_revision();
    match read {
        Ok(_) | Err(_) if from < compact_revision => ReplayChunk::Compacted { compact_revision },
        Ok(ReplayedEvents { items, bytes, next }) => ReplayChunk::Items {
            items: Arc::clone(&space.dispatcher.replay_cache).insert(items, bytes),
            next,
        },
        Err(error) => {
            tracing::error!(%error, "cannot read past events for a watch");
            ReplayChunk::Failed
        }
    }
}

struct ReplayedEvents {
    items: Vec<WatchItem>,
    /// Total size of the items' events.
    bytes: usize,
    next: i64,
}

fn read_events(
    shared: &Shared,
    space: &Space,
    range: &KeyRange,
    request: &WatchRequest,
    from: i64,
    up_to: i64,
) -> Result<ReplayedEvents, StoreError> {
    let start = keys::event_key(&space.prefix, from, 0);
    let end = keys::event_key(&space.prefix, up_to + 1, 0);
    let mut cursor = shared.engine.cursor(Cf::Rev, &start, &end)?;

    let mut items = Vec::new();
    let mut current_revision = 0;
    let mut events = Vec::new();
    let mut examined = 0;
    let mut bytes = 0;
    while let Some((key, value)) = cursor.current() {
        let split = key.get(space.prefix.len()..).and_then(keys::split_event_key);
        let (revision, _) = split.ok_or_else(|| StoreError::Corrupt("an event has a malformed key".to_owned()))?;

        if revision != current_revision {
            flush(&mut items, current_revision, &mut events);
            current_revision = revision;
            if examined >= CHUNK_RECORDS || bytes >= CHUNK_BYTES {
                let next = revision;
                return Ok(ReplayedEvents { items, bytes, next });
            }
        }

        examined += 1;
        let record = EventRecord::decode(value, revision)?;
        let deleted = record.version.is_tombstone();
        if matches_watch(request, range, &record.key, deleted) {
            let Some(event) = load_event(shared, space, record, request.prev_kv)? else {
                // If a compaction caused this, the caller reports the compaction instead.
                return Err(StoreError::Corrupt(format!(
                    "the value of an event at revision {revision} is missing"
                )));
            };
            let kvs = event.kv.iter().chain(&event.prev_kv);
            bytes += kvs
                .map(|kv| size_of::<pb::Event>() + kv.value.len() + kv.key.len())
                .sum::<usize>();
            events.push(event);
        }
        cursor.advance()?;
    }

    flush(&mut items, current_revision, &mut events);
    let next = up_to + 1;
    Ok(ReplayedEvents { items, bytes, next })
}

/// Moves the `events` of one revision into an item, unless there are none.
fn flush(items: &mut Vec<WatchItem>, revision: i64, events: &mut Vec<pb::Event>) {
    if !events.is_empty() {
        let events = std::mem::take(events);
        items.push(WatchItem::Events { revision, events });
    }
}

/// Builds an event with its values. Returns `None` if a value has been pruned.
fn load_event(
    shared: &Shared,
    space: &Space,
    record: EventRecord,
    with_previous: bool,
) -> Result<Option<pb::Event>, StoreError> {
    let EventRecord { version, previous, key } = record;
    let mut prev_kv = None;
    if with_previous && previous > 0 {
        prev_kv = load_at(shared, space, &key, previous)?;
        if prev_kv.is_none() {
            return Ok(None);
        }
    }

    if version.is_tombstone() {
        let kv = pb::KeyValue {
            key,
            mod_revision: version.modified,
            ..Default::default()
        };
        return Ok(Some(build_event(kv, true, prev_kv)));
    }
    let Some(kv) = load_at(shared, space, &key, version.modified)? else {
        return Ok(None);
    };
    Ok(Some(build_event(kv, false, prev_kv)))
}

fn load_at(shared: &Shared, space: &Space, key: &Bytes, revision: i64) -> Result<Option<pb::KeyValue>, StoreError> {
    let Some(raw) = shared.engine.get(Cf::Key, &space.version_key(key, revision))? else {
        return Ok(None);
    };
    let version = record::decode_version(&raw, revision)?;
    Ok(Some(record::key_value(
        key.clone(),
        &version,
        record::version_value(&raw)?,
    )))
}

/// Reads a version with its value. Returns `None` if it has been pruned.
pub(crate) fn load_version(
    shared: &Shared,
    space: &Space,
    key: &Bytes,
    version: &Version,
) -> Result<Option<pb::KeyValue>, StoreError> {
    let _guard = shared.install_lock.read();
    load_at(shared, space, key, version.modified)
}
