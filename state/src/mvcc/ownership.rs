//! Which key spaces a group serves, and the steps of a [migration](crate::migration) that change it.
//!
//! A key space closes as soon as the step is staged, so that no reader or watcher sees a later revision of the group.
//! It opens only after the step is published.

use crate::engine::{Cf, Reader};
use crate::error::StoreError;
use crate::keys::{self, GroupId, KeySpace};
use crate::mvcc::index::Index;
use crate::mvcc::limits::limits_command;
use crate::mvcc::record::Alarm;
use crate::mvcc::space::{DROPPED_FENCE, NOT_COMPACTED, PruneProgress, Space};
use crate::mvcc::stage::Stage;
use crate::mvcc::{ApplyError, Machine, Shared};
use crate::pb::command::change_space::Action;
use crate::pb::command::command::Op;
use crate::pb::command::{ChangeSpace, ClosedCopy, CreateSpace, Cursor, Owner, Ownership, SetAlarm, SpaceState};
use bytes::Bytes;
use hanse_base::fault_injection::{Bug, planted};
use hanse_base::simulation::is_planted;
use hanse_meta::StoreLimits;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Owner {
    /// Returns the ownership of a key space whose latest migration, if any, has ended.
    pub fn settled(ownership: Ownership, number: u64) -> Self {
        Self {
            ownership: ownership.into(),
            number,
            ..Self::default()
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        !matches!(self.ownership(), Ownership::Absent | Ownership::Active)
    }
}

impl SpaceState {
    /// Returns whether the group serves the key space. No key space is absent if the group does not require ownership.
    pub fn ownership(&self) -> Ownership {
        self.owner.as_ref().map_or(Ownership::Absent, Owner::ownership)
    }

    /// Returns the number of the latest migration that involved the group, or 0.
    pub fn migration(&self) -> u64 {
        self.owner.as_ref().map_or(0, |owner| owner.number)
    }

    /// Returns true if the key space was permanently deleted.
    pub fn is_dropped(&self) -> bool {
        self.fence == DROPPED_FENCE
    }

    /// Returns the limits of the key space.
    pub fn store_limits(&self) -> StoreLimits {
        let limits = self.limits.unwrap_or_default();
        StoreLimits {
            bytes: limits.bytes,
            keys: limits.keys,
            writes_per_second: limits.writes_per_second,
        }
    }

    /// Returns the revision from which migration `number` copies history, or `None` unless it is in progress.
    pub(crate) fn floor(&self, number: u64) -> Option<i64> {
        self.owner
            .as_ref()?
            .floor
            .filter(|_| self.migration() == number && !self.is_dropped())
    }
}

/// Returns true if the group serves only key spaces that it owns.
pub(crate) fn is_required(group: GroupId, engine: &dyn Reader) -> Result<bool, StoreError> {
    let key = keys::meta_key(group, keys::META_OWNERSHIP);
    Ok(group > GroupId::TENANTS || engine.get(Cf::Meta, &key)?.is_some())
}

/// Rejects a command unless the group serves its key space.
pub(crate) fn check(shared: &Shared, space: &Space, op: &Op) -> Result<(), StoreError> {
    let no_seal = || planted(Bug::NoSeal) || is_planted(Bug::NoSeal);
    match (shared.ownership(space), op) {
        (Ownership::Active, Op::RestoreSpace(_)) if space.owner.lock().floor.is_some() => Err(
            StoreError::RestoreRejected("it is moving to another store group".to_owned()),
        ),
        (Ownership::Active, _) | (Ownership::Absent | Ownership::Importing, Op::DropSpace(_)) => Ok(()),
        (Ownership::Sealed, Op::Txn(_)) if no_seal() => Ok(()),
        _ => Err(space.not_owner()),
    }
}

impl Shared {
    /// Returns the ownership of a key space, including staged commands.
    pub(crate) fn ownership(&self, space: &Space) -> Ownership {
        // Read the flag first, because key spaces are adopted before it is set.
        let required = self.requires_ownership.load(Ordering::Acquire);
        match space.owner.lock().ownership() {
            Ownership::Absent if !required || space.name == KeySpace::Registry => Ownership::Active,
            ownership => ownership,
        }
    }

    pub(crate) fn describe(&self, space: &Space) -> SpaceState {
        // Read the owner first: if it is sealed, the rest is final.
        let mut owner = space.owner.lock().clone();
        if owner.ownership() == Ownership::Absent {
            owner.set_ownership(self.ownership(space));
        }
        let record = space.record();
        let usage = space.usage();
        let raise = |Alarm { member, kind }| SetAlarm {
            member,
            kind,
            raised: true,
        };
        SpaceState {
            owner: Some(owner),
            revision: self.revision(),
            compact_revision: record.compact_revision,
            fence: record.fence,
            limits: Some(limits_command(record.limits)),
            alarms: record.alarms.into_iter().map(raise).collect(),
            bytes: usage.bytes,
            live_bytes: usage.live_bytes,
            live_keys: usage.live_keys,
            event_bytes: usage.event_bytes,
            event_keys: usage.event_keys,
            excess_bytes: record.excess_bytes,
            restoring: space.is_restoring(),
            lost: space.is_lost(),
        }
    }

    pub(crate) fn tenant_space(&self, tenant: &str) -> Result<Arc<Space>, StoreError> {
        let name = KeySpace::Tenant(tenant.to_owned());
        name.check_group(self.group)?;
        Ok(self.space(&name))
    }
}

impl Space {
    pub(crate) fn not_owner(&self) -> StoreError {
        StoreError::NotOwner(self.name.tenant().to_owned())
    }

    /// Fails if a migration has closed the key space to readers.
    pub(crate) fn check_serving(&self) -> Result<(), StoreError> {
        match self.closed.load(Ordering::Acquire) {
            true => Err(self.not_owner()),
            false => Ok(()),
        }
    }

    /// Sets the ownership. If that closes the key space, reads in progress fail and watches end.
    pub(crate) fn stage_owner(&self, shared: &Shared, owner: &Owner) {
        self.owner.lock().clone_from(owner);
        if owner.is_closed() {
            self.closed.store(true, Ordering::Release);
            self.restore_generation.fetch_add(2, Ordering::AcqRel);
            // The watchers of an orphaned key space have seen none of the real events.
            self.dispatcher
                .hand_over(shared, owner.ownership() != Ownership::Importing);
        }
    }

    /// Opens the key space if `owner` allows it and no later step is staged.
    pub(crate) fn publish_owner(&self, owner: &Owner) {
        let staged = self.owner.lock();
        if *staged == *owner && !owner.is_closed() {
            self.closed.store(false, Ordering::Release);
        }
    }
}

impl Machine {
    /// Returns true if the group serves only key spaces that were created in it or migrated to it.
    pub fn requires_ownership(&self) -> bool {
        self.shared.requires_ownership.load(Ordering::Acquire)
    }

    /// Returns the state of a tenant's key space on this member. This is cheap.
    ///
    /// # Errors
    ///
    /// Returns an error if the tenant ID is invalid or this is the management group.
    pub fn describe(&self, tenant: &str) -> Result<SpaceState, StoreError> {
        let space = self.shared.tenant_space(tenant)?;
        Ok(self.shared.describe(&space))
    }

    /// Returns the key spaces that the group serves, imports or has sealed, with their tenant IDs.
    pub fn tenants(&self) -> Vec<(String, SpaceState)> {
        let describe = |space: &Arc<Space>| (space.name.tenant().to_owned(), self.shared.describe(space));
        let mut tenants: Vec<_> = self.shared.all_spaces().iter().map(describe).collect();
        tenants.retain(|(id, state)| {
            !(id.is_empty() || state.is_dropped() || matches!(state.ownership(), Ownership::Absent | Ownership::Moved))
        });
        tenants
    }

    /// Returns the key spaces that the group imports or has sealed.
    pub(crate) fn closed_copies(&self) -> Vec<ClosedCopy> {
        let mut copies = Vec::new();
        for space in self.shared.all_spaces() {
            let is_dropped = space.fence() == DROPPED_FENCE;
            let owner = space.owner.lock();
            if !is_dropped && matches!(owner.ownership(), Ownership::Importing | Ownership::Sealed) {
                copies.push(ClosedCopy {
                    tenant: space.name.tenant().to_owned(),
                    ownership: owner.ownership,
                    number: owner.number,
                });
            }
        }
        copies
    }

    pub(crate) fn owns(&self, tenant: &str) -> bool {
        let space = self.shared.tenant_space(tenant);
        space.is_ok_and(|space| space.owner.lock().ownership() == Ownership::Active)
    }
}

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
            Some(action) if space.fence() != DROPPED_FENCE => {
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

    pub(crate) fn set_owner(&mut self, shared: &Shared, space: &Arc<Space>, owner: Owner) {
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
            } else if record.owner.ownership() == Ownership::Absent && record.fence != DROPPED_FENCE {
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
        self.set_fence(space, create.fence)?;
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
                if space.is_restoring() {
                    return Err(space.restoring_error());
                }
                let floor = Some(space.staged_compact_revision());
                self.set_owner(
                    shared,
                    space,
                    Owner {
                        floor,
                        ..settled(Active)
                    },
                );
            }
            (Action::Unpin(_), Active) if is_new || in_progress => self.set_owner(shared, space, settled(Active)),
            (Action::Seal(_), Active) if in_progress => {
                self.pause_leases(space);
                let mut sealed = settled(Sealed);
                (sealed.floor, sealed.sealed_at) = (owner.floor, self.revision);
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
                let floor = source.floor(number).ok_or_else(|| space.not_owner())?;
                let cursor = Cursor {
                    revision: floor.max(0),
                    initial_bytes: source.bytes,
                    ..Cursor::default()
                };
                let mut importing = settled(Importing);
                (importing.floor, importing.cursor) = (Some(floor), Some(cursor));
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
}
