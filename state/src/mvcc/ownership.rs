//! Which key spaces a group serves. The steps of a [migration](crate::migration) change this.

use crate::engine::{Cf, Reader};
use crate::error::StoreError;
use crate::keys::{self, GroupId, KeySpace};
use crate::mvcc::limits::limits_command;
use crate::mvcc::record::Alarm;
use crate::mvcc::space::{DROPPED_FENCE, Space};
use crate::mvcc::{Machine, Shared};
use crate::pb::command::command::Op;
use crate::pb::command::{ClosedCopy, Owner, Ownership, SetAlarm, SpaceState};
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

    /// Fails if the key space awaits a restore or is being restored, because a copy of it would serve without its data.
    pub(crate) fn check_movable(&self) -> Result<(), StoreError> {
        if self.restoring {
            let reason = "its data is missing; move it again after it has been restored";
            return Err(StoreError::MigrationRejected(reason.to_owned()));
        }
        Ok(())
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
            fence: record.fence.epoch,
            revoked_through: record.fence.revoked_through,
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
            let is_dropped = space.fence().epoch == DROPPED_FENCE;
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
