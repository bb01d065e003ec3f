//! Cache that decodes and encodes each watch event once for all watchers, like `cachingObject` in Kubernetes.
//!
//! The store gives every watcher the same buffer, so entries are keyed by the buffer's address.

use super::table::{IncludeObject, Renderer};
use crate::backend::Backend;
use crate::negotiation::ResponseFormat;
use bytes::Bytes;
use hanse_api::Timestamp;
use hanse_api::kinds::KindName;
use hanse_api::status::ApiResult;
use hanse_state::objects::StoredObject;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of cached events. Watchers that lag further behind encode their own.
const MAX_ENTRIES: usize = 64;
/// Maximum total bytes of cached lines, and of cached objects (as JSON). A larger entry is not cached.
const MAX_LINE_BYTES: usize = 8 << 20;
const MAX_OBJECT_BYTES: usize = 2 << 20;

/// Cache of encoded events and decoded objects, shared by all watches of a server.
#[derive(Clone, Debug)]
pub(crate) struct EncodeCache {
    lines: Arc<Mutex<FifoCache<LineKey, Bytes>>>,
    objects: Arc<Mutex<FifoCache<i64, Arc<Value>>>>,
}

/// Everything besides the stored object that affects an encoded watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LineKey {
    event_type: &'static str,
    /// The `resourceVersion` in the event.
    revision: i64,
    kind: &'static KindName,
    form: ResponseFormat,
    /// For tables only: what a row includes, whether it is the first row, and the second at which ages are computed.
    row: Option<(IncludeObject, bool, i64)>,
}

impl LineKey {
    /// Creates the key for an event about an object at `revision`. `first` is true for the first event of a watch.
    pub(crate) fn new(
        event_type: &'static str,
        revision: i64,
        renderer: &Renderer,
        first: bool,
        now: Timestamp,
    ) -> Self {
        let is_table = matches!(renderer.format, ResponseFormat::Table(_));
        Self {
            event_type,
            revision,
            kind: renderer.kind.names(),
            form: renderer.format,
            row: is_table.then(|| (renderer.include, first, now.as_millis().div_euclid(1000))),
        }
    }
}

impl Default for EncodeCache {
    fn default() -> Self {
        Self {
            lines: Arc::new(Mutex::new(FifoCache::new(MAX_LINE_BYTES))),
            objects: Arc::new(Mutex::new(FifoCache::new(MAX_OBJECT_BYTES))),
        }
    }
}

impl EncodeCache {
    /// Returns the cached line for a stored object, or calls `encode` and caches the result.
    pub(crate) fn line(
        &self,
        key: LineKey,
        stored: &Bytes,
        encode: impl FnOnce() -> ApiResult<Bytes>,
    ) -> ApiResult<Bytes> {
        if let Some(cached) = self.lines.lock().get(stored, &key) {
            return Ok(cached);
        }
        // Encode outside the lock, so that other lookups are not blocked. Two watchers may encode the same line.
        let encoded = encode()?;
        let size = encoded.len();
        self.lines.lock().insert(stored, key, encoded.clone(), size);
        Ok(encoded)
    }

    /// Returns the cached result of [`Backend::parse`] for a stored object.
    pub(crate) fn object(&self, stored: &StoredObject) -> ApiResult<Arc<Value>> {
        if let Some(cached) = self.objects.lock().get(&stored.value, &stored.revision) {
            return Ok(cached);
        }
        let object = Arc::new(Backend::parse(stored)?);
        let size = stored.value.len();
        self.objects
            .lock()
            .insert(&stored.value, stored.revision, Arc::clone(&object), size);
        Ok(object)
    }
}

/// Bounded FIFO cache of values derived from stored objects.
#[derive(Debug)]
struct FifoCache<K, V> {
    entries: VecDeque<CacheEntry<K, V>>,
    size: usize,
    max_size: usize,
}

#[derive(Debug)]
struct CacheEntry<K, V> {
    /// Keeps the buffer alive, so that its address is not reused.
    stored: Bytes,
    key: K,
    value: V,
    size: usize,
}

impl<K: PartialEq, V: Clone> FifoCache<K, V> {
    const fn new(max_size: usize) -> Self {
        Self {
            entries: VecDeque::new(),
            size: 0,
            max_size,
        }
    }

    fn get(&self, stored: &Bytes, key: &K) -> Option<V> {
        let is_same = |entry: &&CacheEntry<K, V>| std::ptr::eq(&*entry.stored, &**stored) && entry.key == *key;
        // Search from the back, because most lookups are for the newest events.
        self.entries.iter().rev().find(is_same).map(|entry| entry.value.clone())
    }

    fn insert(&mut self, stored: &Bytes, key: K, value: V, size: usize) {
        if size > self.max_size {
            return;
        }
        self.size += size;
        let stored = stored.clone();
        self.entries.push_back(CacheEntry {
            stored,
            key,
            value,
            size,
        });
        while self.size > self.max_size || self.entries.len() > MAX_ENTRIES {
            let Some(oldest) = self.entries.pop_front() else { return };
            self.size -= oldest.size;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn renderer(form: ResponseFormat) -> Renderer {
        Renderer {
            kind: &testing::PROJECT,
            format: form,
            include: IncludeObject::Metadata,
        }
    }

    #[test]
    fn identical_lines_are_encoded_once() {
        let cache = EncodeCache::default();
        let stored = Bytes::from("an object");
        let now = Timestamp::from_millis;
        let line = |form, first, millis| LineKey::new("ADDED", 7, &renderer(form), first, now(millis));
        let encode_count = |line, stored: &Bytes| {
            let mut count = 0;
            let encode = || {
                count += 1;
                Ok(Bytes::from("a line"))
            };
            assert_eq!(cache.line(line, stored, encode).unwrap(), "a line");
            count
        };
        let table = ResponseFormat::Table("v1");
        assert_eq!(encode_count(line(ResponseFormat::Objects, true, 0), &stored), 1);
        assert_eq!(
            encode_count(line(ResponseFormat::Objects, false, 5000), &stored.clone()),
            0
        );
        assert_eq!(
            encode_count(
                LineKey::new("DELETED", 7, &renderer(ResponseFormat::Objects), true, now(0)),
                &stored
            ),
            1
        );
        assert_eq!(
            encode_count(
                LineKey::new("ADDED", 8, &renderer(ResponseFormat::Objects), true, now(0)),
                &stored
            ),
            1
        );
        assert_eq!(encode_count(line(table, true, 1000), &stored), 1);
        assert_eq!(encode_count(line(table, true, 1999), &stored), 0);
        assert_eq!(
            encode_count(line(table, true, 2000), &stored),
            1,
            "a different age must be encoded separately"
        );
        assert_eq!(
            encode_count(line(table, false, 2000), &stored),
            1,
            "a row without headings must be encoded separately"
        );
        let equal = Bytes::copy_from_slice(&stored);
        assert_eq!(
            encode_count(line(ResponseFormat::Objects, true, 0), &equal),
            1,
            "a different object must be encoded separately"
        );
    }

    #[test]
    fn cache_is_bounded_by_entries_and_bytes() {
        let mut cache = FifoCache::new(100);
        let stored: Vec<Bytes> = (0..200).map(|n| Bytes::from(format!("object {n}"))).collect();
        for object in &stored {
            cache.insert(object, (), object.clone(), 1);
        }
        assert_eq!((cache.entries.len(), cache.size), (MAX_ENTRIES, MAX_ENTRIES));
        assert_eq!(cache.get(&stored[199], &()), Some(stored[199].clone()));
        assert_eq!(cache.get(&stored[0], &()), None);
        cache.insert(&stored[0], (), stored[0].clone(), 101);
        assert_eq!(
            cache.get(&stored[0], &()),
            None,
            "an oversized entry must not be cached"
        );
        cache.insert(&stored[1], (), stored[1].clone(), 100);
        assert_eq!((cache.entries.len(), cache.size), (1, 100));
    }

    #[test]
    fn object_is_decoded_once_per_revision() {
        let cache = EncodeCache::default();
        let stored = StoredObject {
            namespace: String::new(),
            name: "a".into(),
            value: r#"{"metadata":{"name":"a"}}"#.into(),
            revision: 5,
            created: 1,
        };
        let first = cache.object(&stored).unwrap();
        assert!(Arc::ptr_eq(&first, &cache.object(&stored).unwrap()));
        let later = StoredObject { revision: 6, ..stored };
        assert_eq!(cache.object(&later).unwrap()["metadata"]["resourceVersion"], "6");
    }
}
