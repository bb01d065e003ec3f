//! The changes of one revision, and the etcd events that watchers build from them.

use crate::mvcc::cost::read_cost;
use crate::mvcc::index::{KeyRange, Version};
use crate::pb;
use crate::watch::WatchRequest;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// A change to one key.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) kv: pb::KeyValue,
    pub(crate) deleted: bool,
    /// The previous version of the key.
    pub(crate) previous: Option<Version>,
    /// The previous version with its value, loaded when the first watcher needs it.
    pub(super) previous_kv: OnceLock<pb::KeyValue>,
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
    pub(super) bytes: usize,
    /// Accounts for the memory that this commit uses in watcher queues.
    pub(super) queued: OnceLock<QueuedBytesGuard>,
}

/// Counts a commit's bytes against the key space's total until the last reference to the commit is dropped.
#[derive(Debug)]
pub(super) struct QueuedBytesGuard {
    pub(super) total: Arc<AtomicUsize>,
    pub(super) size: usize,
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

        Self {
            revision,
            changes,
            bytes,
            queued: OnceLock::new(),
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
