//! Restores a full backup into an empty engine.
//!
//! A restored store has no history, and its revision is advanced by [`revision_gap`], as etcd recommends for
//! Kubernetes. Clients may have seen revisions later than the backup. They now get a compaction error and list again,
//! instead of seeing the same revisions with different contents. The first command raises the revision further (see
//! `mvcc::stage::after_restore`), in case the same backup was restored before.

use super::format::{BackupEntry, BackupReader};
use super::records::{group_head, list_spaces, write_group};
use super::{BackupError, SpaceSummary, Summary};
use crate::engine::{Cf, SharedEngine, WriteBatch};
use crate::keys::{self, GroupId, KeySpace};
use crate::mvcc::Machine;
use crate::mvcc::record::{self, LeaseRecord, RestoreState, SpaceRecord};
use crate::pb::backup::{Group, Rows, Space};
use crate::pb::command::{Owner, Ownership};
use crate::store::Access;
use bytes::Bytes;
use hanse_meta::{HostFence, StoreLimits};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

/// Returns the amount that is added to the revision of a restored `group`.
///
/// The first command then raises the revision to the time in microseconds, so a million revisions are one second. A
/// group with tenants must not get ahead of the clock: if it is lost, it starts again at the time, and then has to
/// exceed the revisions in its backups. The management group's gap is larger, because agents detect a restore by it.
pub(super) fn revision_gap(group: GroupId) -> i64 {
    if group == GroupId::MANAGEMENT {
        1_000_000_000
    } else {
        1_000_000
    }
}

/// Result of [`restore_engine`].
#[derive(Clone, Debug)]
pub struct RestoredEngine {
    /// Summary of the backup, which the engine now matches.
    pub summary: Summary,
    /// The opaque marker of each group at the time of the backup.
    pub markers: BTreeMap<GroupId, Bytes>,
}

/// Writes a full backup into an empty engine, then verifies the hash of every key space.
///
/// # Errors
///
/// Returns an error if the backup is damaged or is not a full backup, a write fails, or a hash does not match. The
/// engine must then be discarded.
pub fn restore_engine(engine: &SharedEngine, input: impl Read) -> Result<RestoredEngine, BackupError> {
    let mut reader = BackupReader::new(input)?;
    let header = reader.header().clone();
    if !header.tenant.is_empty() {
        return Err(BackupError::NotFullBackup(format!("tenant {}", header.tenant)));
    }
    if !header.store_group.is_empty() {
        return Err(BackupError::NotFullBackup(format!(
            "store group {}",
            header.store_group
        )));
    }

    let mut restored = RestoredEngine {
        summary: Summary {
            header,
            ..Summary::default()
        },
        markers: BTreeMap::new(),
    };
    let mut compact_revision = 0;
    let mut current = Group::default();
    let mut prefix = Vec::new();
    while let Some(entry) = reader.next_entry()? {
        let mut batch = WriteBatch::new();
        match entry {
            BackupEntry::Group(group) => {
                let id = GroupId(group.group);
                compact_revision = group.revision.saturating_add(revision_gap(id));
                restored.summary.groups.push((id, group.revision));
                write_group(&group, compact_revision, &mut batch);
                restored.markers.insert(id, group.marker.clone());
                current = group;
            }
            BackupEntry::Space(name, header) => {
                prefix = name.engine_prefix(GroupId(current.group));
                write_space(&current, &name, &header, compact_revision, &mut batch);
            }
            BackupEntry::Rows(rows) => write_rows(&prefix, rows, &mut batch),
            BackupEntry::SpaceEnd(space) => restored.summary.spaces.push(space),
        }
        engine.write(batch, false)?;
    }

    engine.sync()?;
    verify_hashes(engine, &restored.summary)?;
    Ok(restored)
}

/// Changes the data of `group` in place, as if it had been backed up and restored: its revision jumps, and all earlier
/// ones count as compacted. No state machine of the group may be in use.
///
/// # Errors
///
/// Returns an error if the engine cannot be read or written.
pub fn mark_restored(engine: &SharedEngine, group: GroupId) -> Result<(), BackupError> {
    let head = group_head(engine.as_ref(), group)?;
    let revision = head.revision.saturating_add(revision_gap(group));

    let mut batch = WriteBatch::new();
    write_group(&head, revision, &mut batch);
    for (name, mut record) in list_spaces(engine.as_ref(), group)? {
        record.compact_revision = revision;
        record.alarms.clear();
        batch.put(Cf::Meta, keys::space_meta_key(group, &name), record.encode());
    }
    Ok(engine.write(batch, true)?)
}

fn write_space(group: &Group, name: &KeySpace, header: &Space, compact_revision: i64, batch: &mut WriteBatch) {
    let owner = if group.requires_ownership {
        Owner::settled(Ownership::Active, 0)
    } else {
        Owner::default()
    };

    let record = SpaceRecord {
        compact_revision,
        fence: HostFence {
            epoch: header.fence,
            revoked_through: header.revoked_through,
        },
        owner,
        // Alarms refer to members that no longer exist.
        alarms: BTreeSet::new(),
        limits: StoreLimits {
            bytes: header.limit_bytes,
            keys: header.limit_keys,
            writes_per_second: header.limit_writes_per_second,
        },
        excess_bytes: header.excess_bytes,
        // A partially restored key space stays closed until it is restored again.
        restore: (header.restore_id != 0).then(|| RestoreState::in_progress(header.restore_id)),
    };

    batch.put(
        Cf::Meta,
        keys::space_meta_key(GroupId(group.group), name),
        record.encode(),
    );
}

fn write_rows(prefix: &[u8], rows: Rows, batch: &mut WriteBatch) {
    for kv in rows.keys {
        let key = keys::version_key(prefix, &kv.key, kv.mod_revision);
        batch.put(Cf::Key, key, record::encode_version(&super::version_of(&kv), &kv.value));
    }
    for lease in rows.leases {
        let record = LeaseRecord {
            ttl: lease.ttl_seconds,
            deadline: lease.deadline_millis,
        };
        batch.put(Cf::Lease, keys::lease_key(prefix, lease.id), record.encode());
    }
}

/// Verifies that the key spaces in the engine have the hashes in `summary`.
fn verify_hashes(engine: &SharedEngine, summary: &Summary) -> Result<(), BackupError> {
    for (group, _) in &summary.groups {
        let machine = Machine::open(*group, Arc::clone(engine))?;
        let in_group = |space: &&SpaceSummary| space.group == *group && !space.dropped;
        for space in summary.spaces.iter().filter(in_group) {
            let access = Access {
                space: space.space.clone(),
                epoch: None,
            };
            let found = machine.hash_while_closed(&access)?.hash;
            if found != space.hash {
                return Err(BackupError::HashMismatch {
                    space: match &space.space {
                        KeySpace::Registry => "the registry".to_owned(),
                        KeySpace::Tenant(id) => format!("the key space of tenant {id}"),
                    },
                    found,
                    expected: space.hash,
                });
            }
        }
    }
    Ok(())
}
