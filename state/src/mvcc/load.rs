//! Rebuilds the in-memory state from the engine, at startup and after a snapshot is installed.

use crate::engine::{Cf, Cursor, Reader};
use crate::error::StoreError;
use crate::keys::{self, GroupId, KeySpace};
use crate::mvcc::index::Version;
use crate::mvcc::record::{self, LeaseRecord, SpaceRecord, StateRecord};
use crate::mvcc::space::{Lease, Space};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

type Spaces = BTreeMap<KeySpace, Arc<Space>>;

/// Number of keys that are inserted into the index at a time.
const BATCH_SIZE: usize = 4096;
/// Maximum number of batches queued for insertion.
const MAX_QUEUED_BATCHES: usize = 4;

/// Revision of an empty store. Same as in etcd.
pub(crate) const FIRST_REVISION: i64 = 1;

/// Reads the state of a group.
pub(crate) fn load(group: GroupId, engine: &dyn Reader) -> Result<(StateRecord, Spaces), StoreError> {
    let state = match engine.get(Cf::Meta, &keys::meta_key(group, keys::META_STATE))? {
        Some(raw) => StateRecord::decode(&raw)?,
        None => StateRecord {
            revision: FIRST_REVISION,
            clock_millis: 0,
        },
    };
    let mut spaces = Spaces::new();
    load_records(group, engine, &mut spaces)?;
    load_leases(group, engine, &mut spaces)?;
    load_versions(group, engine, &mut spaces, state.revision)?;
    Ok((state, spaces))
}

fn space<'a>(group: GroupId, spaces: &'a mut Spaces, name: &KeySpace) -> &'a Arc<Space> {
    let fresh = || Arc::new(Space::new(group, name.clone(), Space::default_record()));
    spaces.entry(name.clone()).or_insert_with(fresh)
}

fn load_records(group: GroupId, engine: &dyn Reader, spaces: &mut Spaces) -> Result<(), StoreError> {
    let from = keys::meta_key(group, keys::META_SPACE);
    let mut cursor = engine.cursor(Cf::Meta, &from, &keys::prefix_end(&from))?;
    while let Some((key, value)) = cursor.current() {
        let tenant = key
            .get(from.len()..)
            .and_then(|tenant| std::str::from_utf8(tenant).ok());
        let tenant = tenant.ok_or_else(|| StoreError::Corrupt("a key space record has a malformed key".to_owned()))?;
        let name = KeySpace::from_tenant(tenant)?;
        spaces.insert(
            name.clone(),
            Arc::new(Space::new(group, name, SpaceRecord::decode(value)?)),
        );
        cursor.advance()?;
    }
    Ok(())
}

fn load_leases(group: GroupId, engine: &dyn Reader, spaces: &mut Spaces) -> Result<(), StoreError> {
    let from = group.prefix();
    let mut cursor = engine.cursor(Cf::Lease, &from, &keys::prefix_end(&from))?;
    while let Some((key, value)) = cursor.current() {
        let split = KeySpace::split(key).and_then(|(name, rest)| Some((name, keys::split_lease_key(rest)?)));
        let (name, id) = split.ok_or_else(|| StoreError::Corrupt("a lease has a malformed key".to_owned()))?;
        let lease = Lease::new(LeaseRecord::decode(value)?);
        space(group, spaces, &name).leases.lock().insert(id, lease);
        cursor.advance()?;
    }
    Ok(())
}

/// A key with its versions in engine order, newest first.
struct KeyVersions {
    key: Bytes,
    latest: Version,
    others: Vec<Version>,
}

/// Keys of one key space, in order.
struct Batch {
    space: Arc<Space>,
    keys: Vec<KeyVersions>,
}

impl Batch {
    /// Inserts the keys into the index and attaches them to their leases.
    fn insert(self) {
        let Self { space, keys } = self;
        for KeyVersions { key, latest, .. } in &keys {
            space.update_lease_attachment(key, None, latest);
        }
        space.update_index(|index| {
            for KeyVersions { key, latest, others } in keys {
                index.load(&key, latest, others);
            }
        });
    }
}

/// Reads the versions of a group in batches.
struct VersionReader<'a> {
    group: GroupId,
    cursor: Box<dyn Cursor + 'a>,
    spaces: &'a mut Spaces,
    /// Revision of the group. No version may be newer.
    revision: i64,
}

impl VersionReader<'_> {
    /// Returns the next batch of keys, all from one key space, or `None` at the end.
    fn next_batch(&mut self) -> Result<Option<Batch>, StoreError> {
        let mut batch: Option<Batch> = None;
        while let Some((raw_key, value)) = self.cursor.current() {
            let malformed = || StoreError::Corrupt("a version has a malformed key".to_owned());

            // Most versions belong to the same key space as the previous one, so compare the prefix instead of decoding
            // it.
            let same = batch
                .as_ref()
                .and_then(|batch| raw_key.strip_prefix(batch.space.prefix.as_slice()));
            let rest = match (&batch, same) {
                (Some(_), Some(rest)) => rest,
                (Some(_), None) => return Ok(batch),
                (None, _) => {
                    let (name, rest) = KeySpace::split(raw_key).ok_or_else(malformed)?;
                    let space = space(self.group, self.spaces, &name).clone();
                    let keys = Vec::with_capacity(BATCH_SIZE);
                    batch = Some(Batch { space, keys });
                    rest
                }
            };
            let keys = batch.as_mut().map(|batch| &mut batch.keys).ok_or_else(malformed)?;

            let (key, modified) = keys::split_version_key(rest).ok_or_else(malformed)?;
            let revision = self.revision;
            if modified > revision {
                let text =
                    format!("found a version at revision {modified}, but the group is only at revision {revision}");
                return Err(StoreError::Corrupt(text));
            }

            let version = record::decode_version(value, modified)?;
            let full = keys.len() >= BATCH_SIZE;
            match keys.last_mut() {
                Some(before) if before.key == key => before.others.push(version),
                Some(_) if full => return Ok(batch),
                _ => keys.push(KeyVersions {
                    key,
                    latest: version,
                    others: Vec::new(),
                }),
            }
            self.cursor.advance()?;
        }
        Ok(batch)
    }
}

/// Reads versions on this thread. If there is more than one batch, a second thread builds the index.
fn load_versions(group: GroupId, engine: &dyn Reader, spaces: &mut Spaces, revision: i64) -> Result<(), StoreError> {
    let from = group.prefix();
    let mut versions = VersionReader {
        group,
        cursor: engine.bulk_cursor(Cf::Key, &from, &keys::prefix_end(&from))?,
        spaces,
        revision,
    };

    let Some(first) = versions.next_batch()? else {
        return Ok(());
    };
    first.insert();

    let Some(mut next) = versions.next_batch()? else {
        return Ok(());
    };
    std::thread::scope(|scope| {
        let (batches, queue) = std::sync::mpsc::sync_channel::<Batch>(MAX_QUEUED_BATCHES);
        let loader = std::thread::Builder::new().name(format!("load-{}", group.0));
        let loader = loader.spawn_scoped(scope, move || queue.into_iter().for_each(Batch::insert));
        loader.map_err(|error| StoreError::Storage(format!("cannot start the index loader thread: {error}")))?;

        // The thread receives until the channel closes. If it panics, the scope panics too.
        while batches.send(next).is_ok() {
            match versions.next_batch()? {
                Some(batch) => next = batch,
                None => break,
            }
        }
        Ok(())
    })
}
