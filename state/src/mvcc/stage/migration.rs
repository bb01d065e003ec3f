//! Applies the commands that create a key space, and the steps of a [migration](crate::migration).
//!
//! A key space closes as soon as the step is staged, so that no reader or watcher sees a later revision of the group.
//! It opens only after the step is published.
//!
//! An import publishes no events and only ever raises the group's revision, so other key spaces do not notice it.

use crate::engine::Cf;
use crate::error::StoreError;
use crate::keys::{self, GroupId};
use crate::mvcc::index::{Index, KeyRange};
use crate::mvcc::record::{self, Alarm};
use crate::mvcc::space::{DROPPED_FENCE, Lease, NOT_COMPACTED, PruneProgress, Space};
use crate::mvcc::stage::Stage;
use crate::mvcc::{ApplyError, Shared};
use crate::pb::command::change_space::Action;
use crate::pb::command::{ChangeSpace, CreateSpace, Cursor, ExportPage, Owner, Ownership, SetAlarm, SpaceState};
use bytes::Bytes;
use hanse_meta::HostFence;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Stage {
    /// Applies a change of ownership, and returns the state of the key space afterwards.
    pub(crate) fn change_space(
        &mut self,
        shared: &Shared,
        tenant: &str,
        change: ChangeSpace,
    ) -> Result<SpaceState, ApplyError> {
        if matches!(change.action, Some(Action::RequireOwnership(_))) && shared.group != GroupId::MANAGEMENT {
            self.require_ownership(shared);
            return Ok(SpaceState::default());
        }

        let space = shared.tenant_space(tenant).map_err(ApplyError::Rejected)?;
        match change.action {
            Some(Action::Create(create)) => self.create(shared, &space, create)?,
            Some(action) if space.fence().epoch != DROPPED_FENCE => {
                self.migrate(shared, &space, change.number, action)
                    .map_err(ApplyError::Rejected)?;
            }
            Some(_) | None => {}
        }

        Ok(SpaceState {
            revision: self.revision,
            ..shared.describe(&space)
        })
    }

    fn set_owner(&mut self, shared: &Shared, space: &Arc<Space>, owner: Owner) {
        space.stage_owner(shared, &owner);
        self.write_space_record(space);
        self.owners.push((Arc::clone(space), owner));
    }

    fn require_ownership(&mut self, shared: &Shared) {
        for space in shared.all_spaces() {
            let record = space.record();
            // Members agree on this: an index is pruned only after a compaction, which changes the record.
            let unused = record == Space::default_record() && space.usage().keys == 0 && space.leases.lock().is_empty();
            if unused {
                space.dispatcher.hand_over(shared, false);
            } else if record.owner.ownership() == Ownership::Absent && record.fence.epoch != DROPPED_FENCE {
                self.set_owner(shared, &space, Owner::settled(Ownership::Active, 0));
            }
        }

        self.batch.put(
            Cf::Meta,
            keys::meta_key(shared.group, keys::META_OWNERSHIP),
            Bytes::new(),
        );
        shared.requires_ownership.store(true, Ordering::Release);
    }

    fn create(&mut self, shared: &Shared, space: &Arc<Space>, create: CreateSpace) -> Result<(), ApplyError> {
        space.check_epoch(None).map_err(ApplyError::Rejected)?;
        let mut owner = space.owner.lock().clone();
        if owner.is_closed() {
            return Err(ApplyError::Rejected(space.not_owner()));
        }

        self.set_fence(space, HostFence::at(create.fence))?;
        space.set_limits(&create.limits.unwrap_or_default());
        owner.set_ownership(Ownership::Active);
        self.set_owner(shared, space, owner);
        Ok(())
    }

    fn migrate(&mut self, shared: &Shared, space: &Arc<Space>, number: u64, action: Action) -> Result<(), StoreError> {
        use Ownership::{Active, Importing, Moved, Sealed};
        let ownership = shared.ownership(space);
        let owner = space.record().owner;
        let is_new = number > owner.number;
        let in_progress = number == owner.number && owner.floor.is_some();
        // The source of a new migration has the real data. An empty key space here was created by a deposed leader.
        let replaceable = is_new && (ownership != Active || (owner.number == 0 && space.live().keys == 0));

        let settled = |ownership| Owner::settled(ownership, number);
        match (action, ownership) {
            (Action::Pin(_), Active) if is_new => {
                shared.describe(space).check_movable()?;
                let mut pinned = settled(Active);
                pinned.floor = Some(space.staged_compact_revision());
                self.set_owner(shared, space, pinned);
            }
            (Action::Unpin(_), Active) if is_new || in_progress => self.set_owner(shared, space, settled(Active)),
            (Action::Seal(_), Active) if in_progress => {
                self.pause_leases(space);
                let mut sealed = settled(Sealed);
                sealed.floor = owner.floor;
                sealed.sealed_at = self.revision;
                self.set_owner(shared, space, sealed);
            }
            (Action::Unseal(_), Sealed) if in_progress => {
                self.resume_leases(space);
                self.set_owner(shared, space, settled(Active));
            }
            (Action::Release(_), Sealed) | (Action::Abort(_), Importing) if in_progress => {
                self.erase(shared, space, settled(Moved));
            }
            (Action::Abort(_), _) if replaceable => self.erase(shared, space, settled(Moved)),
            (Action::Discard(_), _) if number >= owner.number => self.erase(shared, space, settled(Moved)),
            (Action::Prepare(source), _) if replaceable => {
                source.check_movable()?;
                let floor = source.floor(number).ok_or_else(|| space.not_owner())?;
                let cursor = Cursor {
                    revision: floor.max(0),
                    initial_bytes: source.bytes,
                    ..Cursor::default()
                };
                let mut importing = settled(Importing);
                importing.floor = Some(floor);
                importing.cursor = Some(cursor);

                self.advance_revision(space, self.revision.max(floor));
                self.erase(shared, space, importing);
            }
            (Action::AddPage(page), Importing) if in_progress => self.import(shared, space, owner, page)?,
            _ => {}
        }
        Ok(())
    }

    /// Closes the key space and deletes its data.
    fn erase(&mut self, shared: &Shared, space: &Arc<Space>, owner: Owner) {
        space.stage_owner(shared, &owner);
        self.delete_data(space);

        // No pruning for an earlier compaction may run on what is imported next.
        let done = owner.floor.unwrap_or(NOT_COMPACTED);
        self.compactions.retain(|(other, _)| !Arc::ptr_eq(other, space));
        let mut pruning = space.pruning.lock();
        *pruning = PruneProgress { done, running: None };
        space.stage_compact_revision(done);
        space.publish_compact_revision(done);
        space.update_index(|index| *index = Index::default());
        drop(pruning);

        // This also ends the wait of a physical compaction.
        space.pruned.send_replace(owner.floor.unwrap_or(i64::MAX));

        space.alarms.lock().clear();
        *space.restore.lock() = None;
        space.open_if_restored();
        self.set_owner(shared, space, owner);
    }

    /// Adds a page, if it is the next one.
    fn import(
        &mut self,
        shared: &Shared,
        space: &Arc<Space>,
        mut owner: Owner,
        page: ExportPage,
    ) -> Result<(), StoreError> {
        let page_number = page.next.as_ref().map(|next| next.page);
        let expected_number = owner.cursor.as_ref().map(|cursor| cursor.page + 1);
        if page_number != expected_number {
            return Ok(());
        }

        // Decode all rows first, so that a malformed page changes nothing.
        let mut decoded = Vec::with_capacity(page.rows.len());
        for row in page.rows {
            let version = record::decode_version(&row.version, row.revision)?;
            decoded.push((version, record::version_value(&row.version)?, row));
        }

        for (version, value, row) in decoded {
            self.revision = self.revision.max(row.revision);
            let key = Bytes::from(space.version_key(&row.key, row.revision));
            self.pending.insert(key.clone(), value);
            self.batch.put(Cf::Key, key, row.version);
            if !row.event.is_empty() {
                self.batch.put(
                    Cf::Rev,
                    keys::event_key(&space.prefix, row.revision, row.sub),
                    row.event,
                );
            }
            space.update_index(|index| {
                // A transaction that changes a key twice has two events, but one version.
                if index.latest(&row.key).is_none_or(|last| last.modified < row.revision) {
                    index.push(&row.key, version);
                }
            });
        }

        self.advance_revision(space, self.revision);
        self.add_paused_leases(space, page.leases);

        // Copy the key, so that it does not keep the whole page alive.
        owner.cursor = page.next.map(|next| Cursor {
            key: Bytes::copy_from_slice(&next.key),
            ..next
        });
        let number = owner.number;
        self.set_owner(shared, space, owner);
        if let Some(source) = page.sealed {
            self.activate(space, source)?;
            self.set_owner(shared, space, Owner::settled(Ownership::Active, number));
        }
        Ok(())
    }

    fn activate(&mut self, space: &Arc<Space>, source: SpaceState) -> Result<(), StoreError> {
        source.check_movable()?;

        let live = space.live();
        if (live.keys, live.bytes) != (source.live_keys, source.live_bytes) {
            let reason = "the copy has a different size than the original; try again";
            return Err(StoreError::MigrationRejected(reason.to_owned()));
        }

        space.raise_fence(HostFence {
            epoch: source.fence,
            revoked_through: source.revoked_through,
        });
        space.set_limits(&source.limits.unwrap_or_default());
        // Otherwise each move would refill the reserve.
        *space.excess_bytes.lock() = source.excess_bytes;
        let alarm = |SetAlarm { member, kind, .. }| Alarm { member, kind };
        *space.alarms.lock() = source.alarms.into_iter().map(alarm).collect();

        // A member that restarted during the import has attached some keys already.
        for lease in space.leases.lock().values_mut() {
            *lease = Lease::new(lease.record);
        }
        for (key, version) in space.index.read().range(&KeyRange::From(Bytes::new()), i64::MAX) {
            space.update_lease_attachment(key, None, version);
        }
        self.resume_leases(space);

        self.advance_revision(space, self.revision.max(source.revision) + 1);
        space.stage_compact_revision(source.compact_revision);
        self.compactions.push((Arc::clone(space), source.compact_revision));
        Ok(())
    }
}
