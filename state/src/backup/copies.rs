//! Finds and repairs the copies of key spaces in groups that were not saved at the same point of a migration.
//!
//! The functions that write bypass the log, so no state machine of their group may be in use. They are deterministic,
//! because servers restore a backup independently.

use super::records::{group_head, list_spaces, space_record, visit_latest, write_group};
use super::{BackupError, version_of};
use crate::engine::{Cf, Reader, SharedEngine, WriteBatch};
use crate::keys::{self, GroupId, KeySpace};
use crate::mvcc::ownership;
use crate::mvcc::record::{self, AWAITING_RESTORE, RestoreState, SpaceRecord};
use crate::mvcc::space::DROPPED_FENCE;
use crate::mvcc::stage::after_restore;
use crate::pb::KeyValue;
use crate::pb::command::{Owner, Ownership};
use hanse_meta::{HostFence, StoreLimits, Timestamp};
use std::collections::BTreeMap;

/// A complete copy of a key space. A newer copy compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpaceCopy {
    is_live: bool,
    /// False if it only stands in for lost data, or has never had any.
    has_data: bool,
    /// Number of its latest migration.
    pub migration: u64,
    /// False at the source of a migration.
    pub is_settled: bool,
    /// True unless it is empty.
    pub has_rows: bool,
    /// The group that has it.
    pub group: GroupId,
}

/// What a group must be to a key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// It serves the key space. Without a complete copy, the key space stays closed until it is restored.
    Owner,
    /// It is the source of the migration with this number, whose target may be serving already. It is sealed until the
    /// target has been asked. Without a complete copy, it exports nothing, and also stays closed until it is restored.
    Source(u64),
    /// It has no data of the key space.
    None,
}

/// Returns true if `group` has all data of the key space with `record`, or knows that it was deleted.
pub(super) fn is_complete(view: &dyn Reader, group: GroupId, record: &SpaceRecord) -> Result<bool, BackupError> {
    Ok(match record.owner.ownership() {
        _ if record.fence.epoch == DROPPED_FENCE => true,
        Ownership::Active | Ownership::Sealed => true,
        Ownership::Absent => !ownership::is_required(group, view)?,
        Ownership::Importing | Ownership::Moved => false,
    })
}

/// Returns true if the key space with `record` is closed because it has no data, and no restore has begun.
fn is_lost(record: &SpaceRecord) -> bool {
    record.restore.is_some_and(|restore| restore.id == AWAITING_RESTORE)
}

/// Returns the newest complete copy in `groups` of each key space that one of them knows, by tenant ID.
///
/// # Errors
///
/// Returns an error if the engine cannot be read.
pub fn newest(view: &dyn Reader, groups: &[GroupId]) -> Result<BTreeMap<String, Option<SpaceCopy>>, BackupError> {
    let mut found = BTreeMap::<String, Option<SpaceCopy>>::new();
    for group in groups.iter().copied() {
        for (name, record) in list_spaces(view, group)? {
            let prefix = name.engine_prefix(group);
            let has_rows = view
                .cursor(Cf::Key, &prefix, &keys::prefix_end(&prefix))?
                .current()
                .is_some();
            let copy = SpaceCopy {
                is_live: record.fence.epoch != DROPPED_FENCE,
                has_data: !is_lost(&record) && (has_rows || record.owner.number > 0),
                migration: record.owner.number,
                is_settled: record.owner.floor.is_none(),
                has_rows,
                group,
            };

            let best = found.entry(name.tenant().to_owned()).or_default();
            if is_complete(view, group, &record)? {
                *best = Some(copy).max(*best);
            }
        }
    }
    Ok(found)
}

/// The tenants' key spaces in a backup, by tenant ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// Those that have data, and all of it.
    pub complete: Vec<String>,
    /// Those that are closed until a restore completes.
    pub closed: Vec<String>,
    /// The store revision, if the backup has only one group. Otherwise 0.
    pub revision: i64,
}

/// Returns what a backup of `groups` would contain.
///
/// # Errors
///
/// Returns an error if the engine cannot be read.
pub fn inventory(view: &dyn Reader, groups: &[GroupId]) -> Result<Inventory, BackupError> {
    let mut inventory = Inventory::default();
    if let [group] = groups {
        inventory.revision = group_head(view, *group)?.revision;
    }

    for (tenant, copy) in newest(view, groups)? {
        let Some(copy) = copy.filter(|copy| copy.is_live && !tenant.is_empty()) else {
            continue;
        };

        let record = space_record(view, copy.group, &KeySpace::from_tenant(&tenant)?)?;
        if record.restore.is_some_and(|restore| !restore.is_done()) {
            inventory.closed.push(tenant);
        } else if copy.has_rows {
            inventory.complete.push(tenant);
        }
    }
    Ok(inventory)
}

/// Gives `group` its `part` in a tenant's key space, with `limits` and at least `fence`. Returns true if the key space
/// has to be restored.
///
/// # Errors
///
/// Returns an error if the engine cannot be read or written.
pub fn assign(
    engine: &SharedEngine,
    group: GroupId,
    tenant: &str,
    part: Part,
    fence: HostFence,
    limits: StoreLimits,
) -> Result<bool, BackupError> {
    let name = KeySpace::from_tenant(tenant)?;
    let view = engine.as_ref();
    let mut record = space_record(view, group, &name)?;

    let before = record.owner.ownership();
    let number = record.owner.number;
    let keeps_data = part != Part::None && is_complete(view, group, &record)?;
    let revision = group_head(view, group)?.revision;
    record.owner = match (part, before) {
        _ if record.fence.epoch == DROPPED_FENCE => return Ok(false),
        (Part::None, Ownership::Absent | Ownership::Moved) => return Ok(false),
        // With a lower number, the replica has missed the return of the key space, and has not released it since.
        (Part::Source(migration), Ownership::Moved) if number >= migration => return Ok(false),
        (Part::None, _) => Owner::settled(Ownership::Moved, number),
        (Part::Owner, _) => Owner::settled(Ownership::Active, number),
        (Part::Source(number), _) => Owner {
            floor: Some(revision),
            sealed_at: revision,
            ..Owner::settled(Ownership::Sealed, number)
        },
    };

    let mut batch = WriteBatch::new();
    if !keeps_data {
        let prefix = name.engine_prefix(group);
        for family in [Cf::Key, Cf::Rev, Cf::Lease] {
            batch.delete_range(family, prefix.clone(), keys::prefix_end(&prefix));
        }
        record.compact_revision = revision;
        record.restore = (part != Part::None).then(|| RestoreState::in_progress(AWAITING_RESTORE));
    }

    record.fence = record.fence.raised_to(fence);
    record.limits = limits;
    batch.put(Cf::Meta, keys::space_meta_key(group, &name), record.encode());
    engine.write(batch, false)?;

    Ok(is_lost(&record))
}

/// The last command that a replica has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastWrite {
    /// The revision of the group after it.
    pub revision: i64,
    /// Time at which it was proposed, or `None` if there has been no command.
    pub time: Option<Timestamp>,
}

/// Returns the last command that the replica of `group` has applied, whether or not it runs.
///
/// # Errors
///
/// Returns an error if the engine cannot be read.
pub fn last_write(view: &dyn Reader, group: GroupId) -> Result<LastWrite, BackupError> {
    let head = group_head(view, group)?;
    Ok(LastWrite {
        revision: head.revision,
        time: (head.clock_millis > 0).then(|| Timestamp::from_millis(head.clock_millis)),
    })
}

/// Starts a lost group again without key spaces, at a revision that is higher than those in its backups.
///
/// # Errors
///
/// Returns an error if the engine cannot be read or written.
pub fn recreate_group(engine: &SharedEngine, group: GroupId) -> Result<(), BackupError> {
    let clock_millis = group_head(engine.as_ref(), GroupId::MANAGEMENT)?.clock_millis;
    let revision = clock_millis.saturating_mul(after_restore::REVISIONS_PER_MILLISECOND);
    let head = group_head(engine.as_ref(), group)?;
    let mut batch = WriteBatch::new();
    write_group(&head, revision.max(head.revision), &mut batch);
    Ok(engine.write(batch, false)?)
}

/// Returns the rows of the registry whose keys start with `prefix`, which must have no zero byte.
///
/// # Errors
///
/// Returns an error if the engine cannot be read.
pub fn registry_rows(view: &dyn Reader, prefix: &str) -> Result<Vec<KeyValue>, BackupError> {
    let registry = KeySpace::Registry.engine_prefix(GroupId::MANAGEMENT);
    let mut rows = Vec::new();
    visit_latest(view, &registry, prefix.as_bytes(), &mut |row| {
        rows.push(row);
        Ok(())
    })?;
    Ok(rows)
}

/// Replaces the value of a row of [`registry_rows`], at the same revision. Clients must list again afterwards.
///
/// # Errors
///
/// Returns an error if the engine cannot be written.
pub fn replace_registry_row(engine: &SharedEngine, row: &KeyValue) -> Result<(), BackupError> {
    let registry = KeySpace::Registry.engine_prefix(GroupId::MANAGEMENT);
    let mut batch = WriteBatch::new();
    let key = keys::version_key(&registry, &row.key, row.mod_revision);
    batch.put(Cf::Key, key, record::encode_version(&version_of(row), &row.value));
    Ok(engine.write(batch, false)?)
}
