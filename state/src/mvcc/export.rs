//! Exports the contents of a key space in revision order, for snapshots in etcd's format.

use crate::engine::{Cf, Reader};
use crate::error::StoreError;
use crate::key_space::Access;
use crate::keys;
use crate::mvcc::Machine;
use crate::mvcc::record::{self, EventRecord, LeaseRecord};
use crate::mvcc::space::Space;
use crate::pb;
use bytes::Bytes;

/// An item of an export.
#[derive(Debug)]
pub enum ExportItem {
    /// The revisions that the export covers. Always the first item.
    Head {
        /// Revision of the export.
        revision: i64,
        /// Oldest readable revision, or -1 before the first compaction.
        compact_revision: i64,
    },
    /// A change that has not been compacted. Changes are ordered by revision and sub-revision.
    Change {
        /// Sub-revision: the position among the changes of its revision.
        sub: u32,
        /// The key after the change. For a deletion, only `key` and `mod_revision` are set.
        kv: pb::KeyValue,
        /// True if the key was deleted.
        deleted: bool,
    },
    /// A lease. Leases follow the changes.
    Lease {
        /// Lease ID.
        id: i64,
        /// Granted TTL in seconds.
        ttl: i64,
    },
}

/// Callback that receives the items of an export.
pub type Emit<'a> = dyn FnMut(ExportItem) -> Result<(), StoreError> + 'a;

impl Machine {
    /// Passes the current contents of the key space to `emit`, unaffected by concurrent writes and compactions. Values
    /// are read one at a time. Only the keys last modified before the compact revision are buffered.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible, the engine cannot be read, or `emit` fails.
    pub fn export(&self, access: &Access, emit: &mut Emit<'_>) -> Result<(), StoreError> {
        let space = self.resolve_space(access)?;
        let (revision, compact_revision, view) = loop {
            let _guard = self.shared.install_lock.read();
            let generation = space.begin_read()?;
            // The order matters: the snapshot contains every published revision, and anything pruned from it is below
            // the compact revision.
            let revision = self.shared.revision();
            let view = self.shared.engine.snapshot();
            let compact_revision = space.compact_revision();
            space.validate_read(generation)?;
            if compact_revision <= revision {
                break (revision, compact_revision, view);
            }
        };

        let view = view.as_ref();
        emit(ExportItem::Head {
            revision,
            compact_revision,
        })?;
        export_base_versions(view, &space, compact_revision, emit)?;
        export_changes(view, &space, compact_revision.max(0), revision, emit)?;
        export_leases(view, &space, emit)
    }
}

/// Reads a version record that must exist.
pub(super) fn load_record(view: &dyn Reader, space: &Space, key: &[u8], revision: i64) -> Result<Bytes, StoreError> {
    let raw = view.get(Cf::Key, &space.version_key(key, revision))?;
    raw.ok_or_else(|| StoreError::Corrupt(format!("the value of a change at revision {revision} is missing")))
}

fn load(view: &dyn Reader, space: &Space, key: Bytes, revision: i64) -> Result<pb::KeyValue, StoreError> {
    let raw = load_record(view, space, &key, revision)?;
    let version = record::decode_version(&raw, revision)?;
    Ok(record::key_value(key, &version, record::version_value(&raw)?))
}

/// Emits the versions that were live just before the compact revision. Their events have been pruned, so they are
/// collected by key and then sorted.
fn export_base_versions(
    view: &dyn Reader,
    space: &Space,
    compact_revision: i64,
    emit: &mut Emit<'_>,
) -> Result<(), StoreError> {
    let mut live: Vec<(i64, Bytes)> = Vec::new();
    let mut cursor = view.bulk_cursor(Cf::Key, &space.prefix, &keys::prefix_end(&space.prefix))?;
    let mut last_key: Option<Bytes> = None;
    while let Some((raw_key, value)) = cursor.current() {
        let split = raw_key.get(space.prefix.len()..).and_then(keys::split_version_key);
        let (key, modified) = split.ok_or_else(|| StoreError::Corrupt("a version has a malformed key".to_owned()))?;
        // Versions sort newest first, so the first one below the compact revision is the live one.
        if modified < compact_revision && last_key.as_ref() != Some(&key) {
            if !record::decode_version(value, modified)?.is_tombstone() {
                live.push((modified, key.clone()));
            }
            last_key = Some(key);
        }
        cursor.advance()?;
    }

    live.sort();
    let mut last = 0;
    let mut sub = 0;
    for (revision, key) in live {
        sub = if revision == last { sub + 1 } else { 0 };
        last = revision;
        let kv = load(view, space, key, revision)?;
        emit(ExportItem::Change {
            sub,
            kv,
            deleted: false,
        })?;
    }
    Ok(())
}

fn export_changes(
    view: &dyn Reader,
    space: &Space,
    from: i64,
    up_to: i64,
    emit: &mut Emit<'_>,
) -> Result<(), StoreError> {
    let start = keys::event_key(&space.prefix, from, 0);
    let end = keys::event_key(&space.prefix, up_to + 1, 0);
    let mut cursor = view.cursor(Cf::Rev, &start, &end)?;
    while let Some((key, value)) = cursor.current() {
        let split = key.get(space.prefix.len()..).and_then(keys::split_event_key);
        let (revision, sub) = split.ok_or_else(|| StoreError::Corrupt("an event has a malformed key".to_owned()))?;

        let EventRecord { version, key, .. } = EventRecord::decode(value, revision)?;
        let deleted = version.is_tombstone();
        let kv = if deleted {
            pb::KeyValue {
                key,
                mod_revision: revision,
                ..Default::default()
            }
        } else {
            load(view, space, key, revision)?
        };
        emit(ExportItem::Change { sub, kv, deleted })?;
        cursor.advance()?;
    }
    Ok(())
}

fn export_leases(view: &dyn Reader, space: &Space, emit: &mut Emit<'_>) -> Result<(), StoreError> {
    let mut cursor = view.cursor(Cf::Lease, &space.prefix, &keys::prefix_end(&space.prefix))?;
    while let Some((key, value)) = cursor.current() {
        let id = key.get(space.prefix.len()..).and_then(keys::split_lease_key);
        let id = id.ok_or_else(|| StoreError::Corrupt("a lease has a malformed key".to_owned()))?;
        let LeaseRecord { ttl, .. } = LeaseRecord::decode(value)?;
        emit(ExportItem::Lease { id, ttl })?;
        cursor.advance()?;
    }
    Ok(())
}
