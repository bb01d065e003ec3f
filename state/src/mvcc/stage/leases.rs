//! Grants, renews, revokes and expires leases. Their time is the group's clock, which the commands advance.

use crate::engine::Cf;
use crate::error::StoreError;
use crate::keys::{self, KeySpace};
use crate::mvcc::record::LeaseRecord;
use crate::mvcc::space::{Lease, Space};
use crate::mvcc::stage::Stage;
use crate::mvcc::stage::txn::WriteTxn;
use crate::mvcc::view::header;
use crate::mvcc::{ApplyError, MAX_LEASE_TTL, MIN_LEASE_TTL, Shared, budget};
use crate::pb::command::{self, CopiedLease};
use crate::pb::{self, CommandResult};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of leases that one command expires, regardless of its own limit.
const MAX_EXPIRED_LEASES: u32 = 1000;
/// Time in seconds that clients get to renew a lease after the store was unavailable, unless its TTL is shorter.
const LEASE_GRACE_SECONDS: i64 = 15;

/// The time at which a lease expires. The earliest deadline sorts first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaseDeadline {
    pub(crate) at_millis: i64,
    space: KeySpace,
    id: i64,
}

impl LeaseDeadline {
    fn new(at_millis: i64, space: &Space, id: i64) -> Self {
        Self {
            at_millis,
            space: space.name.clone(),
            id,
        }
    }
}

impl Stage {
    fn deadline(&self, ttl: i64) -> i64 {
        self.clock_millis.saturating_add(ttl.saturating_mul(1000))
    }

    fn write_lease(&mut self, space: &Space, id: i64, record: LeaseRecord) {
        self.deadlines.insert(LeaseDeadline::new(record.deadline, space, id));
        self.batch
            .put(Cf::Lease, keys::lease_key(&space.prefix, id), record.encode());
    }

    pub(super) fn grant_lease(
        &mut self,
        space: &Space,
        grant: &command::LeaseGrant,
    ) -> Result<CommandResult, ApplyError> {
        if grant.ttl_seconds > MAX_LEASE_TTL {
            return Err(ApplyError::Rejected(StoreError::LeaseTtlTooLarge));
        }
        space.check_lease_limit().map_err(ApplyError::Rejected)?;
        if grant.id == 0 {
            return Err(ApplyError::Rejected(StoreError::LeaseNotFound));
        }

        let ttl = grant.ttl_seconds.max(MIN_LEASE_TTL);
        let record = LeaseRecord {
            ttl,
            deadline: self.deadline(ttl),
        };

        {
            let mut leases = space.leases.lock();
            if leases.contains_key(&grant.id) {
                return Err(ApplyError::Rejected(StoreError::LeaseExists));
            }
            leases.insert(grant.id, Lease::new(record));
        }

        self.write_lease(space, grant.id, record);
        let header = header(self.revision);
        Ok(CommandResult::LeaseGrant(pb::LeaseGrantResponse {
            header,
            id: grant.id,
            ttl,
            error: String::new(),
        }))
    }

    pub(super) fn revoke_lease(&mut self, space: &Arc<Space>, id: i64) -> Result<(), ApplyError> {
        let lease = space.leases.lock().remove(&id);
        let lease = lease.ok_or(ApplyError::Rejected(StoreError::LeaseNotFound))?;
        self.deadlines
            .remove(&LeaseDeadline::new(lease.record.deadline, space, id));
        self.batch.delete(Cf::Lease, keys::lease_key(&space.prefix, id));
        WriteTxn::new(self, space.clone()).delete_keys(lease.keys)
    }

    pub(super) fn keep_alive(&mut self, space: &Space, id: i64) -> CommandResult {
        let ttl = self.renew(space, id, MAX_LEASE_TTL).unwrap_or(0);
        CommandResult::LeaseKeepAlive(pb::LeaseKeepAliveResponse {
            header: header(self.revision),
            id,
            ttl,
        })
    }

    /// Makes a lease last for at least `seconds` from now, or for its TTL if that is shorter. Returns its TTL, or
    /// `None` if it does not exist.
    fn renew(&mut self, space: &Space, id: i64, seconds: i64) -> Option<i64> {
        let mut leases = space.leases.lock();
        let record = &mut leases.get_mut(&id)?.record;

        self.deadlines.remove(&LeaseDeadline::new(record.deadline, space, id));
        record.deadline = record.deadline.max(self.deadline(record.ttl.min(seconds)));
        self.write_lease(space, id, *record);
        Some(record.ttl)
    }

    /// Gives the grace period to the leases that would expire within it. The others keep their deadlines.
    pub(super) fn extend_leases(&mut self, shared: &Shared) -> CommandResult {
        let end = self.deadline(LEASE_GRACE_SECONDS);
        let expiring = self.deadlines.iter().take_while(|deadline| deadline.at_millis < end);
        for LeaseDeadline { space, id, .. } in Vec::from_iter(expiring.cloned()) {
            self.renew(&shared.space(&space), id, LEASE_GRACE_SECONDS);
        }
        CommandResult::Revision(self.revision)
    }

    /// Keeps the leases of a key space from expiring.
    pub(crate) fn pause_leases(&mut self, space: &Space) {
        for (id, lease) in &*space.leases.lock() {
            self.deadlines
                .remove(&LeaseDeadline::new(lease.record.deadline, space, *id));
        }
    }

    /// Adds leases with their deadlines. A lease that already exists never loses time.
    pub(crate) fn add_paused_leases(&mut self, space: &Space, copied: Vec<CopiedLease>) {
        let mut leases = space.leases.lock();
        for copy in copied {
            let existing = leases.get(&copy.id).map_or(0, |lease| lease.record.deadline);
            let record = LeaseRecord {
                ttl: copy.ttl_seconds,
                deadline: copy.deadline_millis.max(existing),
            };

            leases.entry(copy.id).or_insert(Lease::new(record)).record = record;
            self.batch
                .put(Cf::Lease, keys::lease_key(&space.prefix, copy.id), record.encode());
        }
    }

    /// Lets paused leases expire again, after the grace period at the earliest.
    pub(crate) fn resume_leases(&mut self, space: &Space) {
        let ids = Vec::from_iter(space.leases.lock().keys().copied());
        for id in ids {
            self.renew(space, id, LEASE_GRACE_SECONDS);
        }
    }

    pub(super) fn expire_leases(&mut self, shared: &Shared, limit: u32) -> Result<CommandResult, ApplyError> {
        let mut leases = 0;
        let mut cost = 0;
        while leases < limit.min(MAX_EXPIRED_LEASES) && cost < budget::TENANT_BUDGET {
            let due = self
                .deadlines
                .first()
                .filter(|deadline| deadline.at_millis <= self.clock_millis);
            let Some(LeaseDeadline { space, id, .. }) = due.cloned() else {
                break;
            };

            let space = shared.space(&space);
            cost += space.leases.lock().get(&id).map_or(0, |lease| lease.cost);
            self.revoke_lease(&space, id)?;
            leases += 1;
        }

        Ok(CommandResult::Expired(command::Expired {
            revision: self.revision,
            leases,
        }))
    }

    /// Rebuilds the index of lease deadlines.
    pub(crate) fn load_deadlines(&mut self, spaces: &BTreeMap<KeySpace, Arc<Space>>) {
        // Leases of a key space that is being restored or migrated start when it opens.
        let is_open = |space: &Space| !space.is_restoring() && space.check_serving().is_ok();
        for space in spaces.values().filter(|space| is_open(space)) {
            for (id, lease) in &*space.leases.lock() {
                self.deadlines
                    .insert(LeaseDeadline::new(lease.record.deadline, space, *id));
            }
        }
    }
}
