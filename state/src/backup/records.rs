//! Reads and writes the records of a group directly in the engine, without a state machine.

use super::BackupError;
use crate::engine::{Cf, Reader, WriteBatch};
use crate::error::StoreError;
use crate::keys::{self, GroupId, KeySpace};
use crate::mvcc::record::{self, LevelRecord, SpaceRecord, StateRecord};
use crate::mvcc::space::Space;
use crate::mvcc::{feature_level, ownership};
use crate::pb::KeyValue;
use crate::pb::backup::Group;
use bytes::Bytes;
use std::collections::BTreeMap;

pub(super) fn space_record(view: &dyn Reader, group: GroupId, name: &KeySpace) -> Result<SpaceRecord, StoreError> {
    let raw = view.get(Cf::Meta, &keys::space_meta_key(group, name))?;
    raw.map_or_else(|| Ok(Space::default_record()), |raw| SpaceRecord::decode(&raw))
}

pub(super) fn group_head(view: &dyn Reader, group: GroupId) -> Result<Group, BackupError> {
    let state = match view.get(Cf::Meta, &keys::meta_key(group, keys::META_STATE))? {
        Some(raw) => StateRecord::decode(&raw)?,
        None => StateRecord {
            revision: crate::mvcc::load::FIRST_REVISION,
            clock_millis: 0,
        },
    };
    let marker = view.get(Cf::Meta, &keys::meta_key(group, keys::META_MARKER))?;
    Ok(Group {
        group: group.0,
        revision: state.revision,
        clock_millis: state.clock_millis,
        level: feature_level::load(group, view)?,
        requires_ownership: ownership::is_required(group, view)?,
        marker: marker.unwrap_or_default(),
    })
}

/// Returns all key spaces of a group, including those that have keys or leases but no record.
pub(super) fn list_spaces(view: &dyn Reader, group: GroupId) -> Result<BTreeMap<KeySpace, SpaceRecord>, BackupError> {
    let mut found = BTreeMap::new();
    let from = keys::meta_key(group, keys::META_SPACE);
    let mut cursor = view.cursor(Cf::Meta, &from, &keys::prefix_end(&from))?;
    while let Some((key, value)) = cursor.current() {
        let tenant = key.get(from.len()..).and_then(|raw| std::str::from_utf8(raw).ok());
        let tenant = tenant.ok_or_else(|| malformed("a key space record"))?;
        found.insert(KeySpace::from_tenant(tenant)?, SpaceRecord::decode(value)?);
        cursor.advance()?;
    }

    // Seek from one key space to the next, instead of reading all rows.
    for family in [Cf::Key, Cf::Lease] {
        let from = group.prefix();
        let mut cursor = view.bulk_cursor(family, &from, &keys::prefix_end(&from))?;
        while let Some((key, _)) = cursor.current() {
            let (name, _) = KeySpace::split(key).ok_or_else(|| malformed("a row"))?;
            let next = keys::prefix_end(&name.engine_prefix(group));
            found.entry(name).or_insert_with(Space::default_record);
            cursor.seek(&next)?;
        }
    }
    Ok(found)
}

pub(super) fn malformed(what: &str) -> StoreError {
    StoreError::Corrupt(format!("{what} has a malformed key"))
}

/// Visits the live keys that start with `key_prefix`, in the key space with the engine prefix `prefix`.
pub(super) fn visit_latest(
    view: &dyn Reader,
    prefix: &[u8],
    key_prefix: &[u8],
    visit: &mut dyn FnMut(KeyValue) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let from = [prefix, key_prefix].concat();
    let mut cursor = view.bulk_cursor(Cf::Key, &from, &keys::prefix_end(&from))?;
    let mut last_key: Option<Bytes> = None;
    while let Some((raw_key, raw)) = cursor.current() {
        let split = raw_key.get(prefix.len()..).and_then(keys::split_version_key);
        let (key, modified) = split.ok_or_else(|| malformed("a version"))?;
        // Versions sort newest first, so further versions of the same key are history.
        if last_key.as_ref() != Some(&key) {
            last_key = Some(key.clone());
            let version = record::decode_version(raw, modified)?;
            if !version.is_tombstone() {
                let value = record::version_value(&Bytes::copy_from_slice(raw))?;
                visit(record::key_value(key, &version, value))?;
            }
        }
        cursor.advance()?;
    }
    Ok(())
}

/// Adds the records that start `group` at `revision` as a restored group.
pub(super) fn write_group(group: &Group, revision: i64, batch: &mut WriteBatch) {
    let record = StateRecord {
        revision,
        clock_millis: group.clock_millis,
    };
    let id = GroupId(group.group);
    batch.put(Cf::Meta, keys::meta_key(id, keys::META_STATE), record.encode());
    batch.put(
        Cf::Meta,
        keys::meta_key(id, keys::META_LEVEL),
        LevelRecord { level: group.level }.encode(),
    );
    batch.put(Cf::Meta, keys::meta_key(id, keys::META_RESTORED), Bytes::new());
    if group.requires_ownership {
        batch.put(Cf::Meta, keys::meta_key(id, keys::META_OWNERSHIP), Bytes::new());
    }
}
