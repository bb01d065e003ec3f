//! Executes commands sequentially and collects their changes into one write batch.

use crate::engine::{Cf, SharedEngine, WriteBatch};
use crate::error::StoreError;
use crate::keys::{self, KeySpace};
use crate::mvcc::budget;
use crate::mvcc::feature_level::{self, FIRST_LEVEL, supported_level};
use crate::mvcc::record::{LeaseRecord, LevelRecord, StateRecord};
use crate::mvcc::space::{DROPPED_FENCE, Lease, Space};
use crate::mvcc::txn::WriteTxn;
use crate::mvcc::view::{StagedValues, header};
use crate::mvcc::watchable::Commit;
use crate::mvcc::{ApplyError, MAX_LEASE_TTL, MIN_LEASE_TTL, Shared, alarm, audit, ownership, restore, validate};
use crate::pb::CommandResult;
use crate::pb::command::{self, command::Op};
use crate::pb::{self, Command};
use hanse_base::fault_injection::journal;
use hanse_meta::audit::Head;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of leases that one command expires, regardless of its own limit.
const MAX_EXPIRED_LEASES: u32 = 1000;
/// Time in seconds that clients get to renew a lease after the store was unavailable, unless its TTL is shorter.
const LEASE_GRACE_SECONDS: i64 = 15;

/// The state after all staged commands, and the changes that still have to be published.
pub(crate) struct Stage {
    pub(crate) engine: SharedEngine,
    pub(crate) revision: i64,
    pub(crate) clock_millis: i64,
    pub(crate) level: u32,
    /// True from a full restore until the next command.
    pub(crate) restored: bool,
    /// Head of the audit hash chain, or `None` until it is first read.
    pub(crate) chain_head: Option<Head>,
    pub(crate) pending: StagedValues,
    pub(crate) batch: WriteBatch,
    pub(crate) commits: Vec<(Arc<Space>, Arc<Commit>)>,
    /// New compact revisions to publish.
    pub(crate) compactions: Vec<(Arc<Space>, i64)>,
    pub(crate) dropped: Vec<Arc<Space>>,
    /// Key spaces whose watches must end because a restore began or finished.
    pub(crate) closed: Vec<Arc<Space>>,
    /// Changes of ownership to publish.
    pub(crate) owners: Vec<(Arc<Space>, command::Owner)>,
    /// All leases, ordered by deadline.
    pub(crate) deadlines: BTreeSet<(i64, KeySpace, i64)>,
    /// The fatal error that stopped the state machine, if any.
    pub(crate) failed: Option<StoreError>,
}

fn unknown_command() -> ApplyError {
    ApplyError::Fatal(StoreError::Corrupt(
        "command is not supported by this server".to_owned(),
    ))
}

/// Returns the key space of a command, if its state allows the command.
fn admit(shared: &Shared, tenant: &str, epoch: Option<u64>, op: &Op) -> Result<Arc<Space>, StoreError> {
    let name = KeySpace::from_tenant(tenant)?;
    name.check_group(shared.group)?;
    let space = shared.space(&name);
    if !matches!(op, Op::DropSpace(_)) {
        space.check_epoch(epoch)?;
    }
    ownership::check(shared, &space, op)?;
    restore::check(&space, op)?;
    alarm::check(&space, op)?;
    Ok(space)
}

impl Stage {
    pub(crate) fn new(engine: SharedEngine, state: StateRecord, level: u32) -> Self {
        let StateRecord { revision, clock_millis } = state;
        Self {
            engine,
            revision,
            clock_millis,
            level,
            restored: false,
            chain_head: None,
            pending: StagedValues::default(),
            batch: WriteBatch::new(),
            commits: Vec::new(),
            compactions: Vec::new(),
            dropped: Vec::new(),
            closed: Vec::new(),
            owners: Vec::new(),
            deadlines: BTreeSet::new(),
            failed: None,
        }
    }

    /// Executes one command.
    pub(crate) fn run(&mut self, shared: &Shared, command: Command) -> Result<CommandResult, ApplyError> {
        let supported = supported_level();
        if !(FIRST_LEVEL..=supported).contains(&command.version) {
            return Err(ApplyError::Fatal(StoreError::Corrupt(format!(
                "command has format {}, but this server supports only up to {supported}: it is older than its peers",
                command.version
            ))));
        }
        self.clock_millis = self.clock_millis.max(command.at_millis);
        if self.restored {
            self.skip_used_revisions(shared);
        }
        let op = command.op.ok_or_else(unknown_command)?;
        match op {
            Op::ExpireLeases(expire) => return self.expire_leases(shared, expire.limit),
            Op::ExtendLeases(_) => return Ok(self.extend_leases(shared)),
            Op::SetLevel(set) => return self.raise_level(shared, set.level),
            _ => {}
        }
        feature_level::check(self.level, command.version).map_err(ApplyError::Rejected)?;
        if let Op::ChangeSpace(change) = op {
            let state = self.change_space(shared, &command.tenant, *change)?;
            return Ok(CommandResult::Space(Box::new(state)));
        }
        let space = admit(shared, &command.tenant, command.epoch, &op).map_err(ApplyError::Rejected)?;
        match op {
            Op::Txn(txn) => self.txn(space, txn, &command.tenant, command.epoch),
            Op::AuditedTxn(audited) => {
                audit::check(&space.name, &audited).map_err(ApplyError::Rejected)?;
                let txn = audited.txn.unwrap_or_default();
                let response = WriteTxn::new(self, space).run(txn, &audited.events)?;
                Ok(CommandResult::Txn(response))
            }
            Op::Compact(compact) => self.compact(&space, compact.revision),
            Op::LeaseGrant(grant) => self.grant(&space, &grant),
            Op::LeaseRevoke(revoke) => {
                self.revoke(&space, revoke.id)?;
                Ok(CommandResult::Revision(self.revision))
            }
            Op::LeaseKeepAlive(keep) => Ok(self.keep_alive(&space, keep.id)),
            Op::SetFence(fence) => self.set_fence(&space, fence.epoch),
            Op::SetAlarm(change) => {
                if alarm::set(&space, &change).map_err(ApplyError::Rejected)? {
                    self.write_space_record(&space);
                }
                Ok(CommandResult::Revision(self.revision))
            }
            Op::RestoreSpace(command) => self.restore(&space, command),
            Op::SetLimits(set) => {
                if space.set_limits(&set) {
                    self.write_space_record(&space);
                }
                Ok(CommandResult::Revision(self.revision))
            }
            Op::DropSpace(_) => self.drop_space(&space),
            Op::ChangeSpace(_) | Op::ExpireLeases(_) | Op::ExtendLeases(_) | Op::SetLevel(_) => Err(unknown_command()),
        }
    }

    fn raise_level(&mut self, shared: &Shared, level: u32) -> Result<CommandResult, ApplyError> {
        if level > supported_level() {
            let found = level;
            let supported = supported_level();
            return Err(ApplyError::Fatal(StoreError::UnsupportedLevel { found, supported }));
        }
        if level > self.level {
            self.level = level;
            let key = keys::meta_key(shared.group, keys::META_LEVEL);
            self.batch.put(Cf::Meta, key, LevelRecord { level }.encode());
        }
        Ok(CommandResult::Revision(self.revision))
    }

    pub(crate) fn write_space_record(&mut self, space: &Space) {
        self.batch.put(
            Cf::Meta,
            keys::space_meta_key(space.group, &space.name),
            space.record().encode(),
        );
    }

    fn compact(&mut self, space: &Arc<Space>, revision: i64) -> Result<CommandResult, ApplyError> {
        let compact_revision = space.staged_compact_revision();
        if revision <= compact_revision {
            return Err(ApplyError::Rejected(StoreError::Compacted { compact_revision }));
        }
        if revision > self.revision {
            return Err(ApplyError::Rejected(StoreError::FutureRevision {
                current: self.revision,
            }));
        }
        space.stage_compact_revision(revision);
        self.write_space_record(space);
        self.compactions.push((space.clone(), revision));
        Ok(CommandResult::Revision(self.revision))
    }

    fn txn(
        &mut self,
        space: Arc<Space>,
        txn: pb::TxnRequest,
        tenant: &str,
        epoch: Option<u64>,
    ) -> Result<CommandResult, ApplyError> {
        validate::check_txn(&txn).map_err(ApplyError::Rejected)?;
        let before = self.revision;
        let fence = space.fence();
        let response = WriteTxn::new(self, space).run(txn, &[])?;
        debug_assert!(
            (before..=before + 1).contains(&self.revision),
            "a transaction takes at most one revision"
        );
        if let Some(epoch) = epoch.filter(|_| self.revision > before) {
            debug_assert!(
                epoch >= fence,
                "a host has written with epoch {epoch}, below the fence {fence}"
            );
            journal(format_args!("write {tenant} {} {epoch}", self.revision));
        }
        Ok(CommandResult::Txn(response))
    }

    pub(crate) fn set_fence(&mut self, space: &Space, epoch: u64) -> Result<CommandResult, ApplyError> {
        if epoch == DROPPED_FENCE {
            let tenant = space.name.tenant().to_owned();
            return Err(ApplyError::Rejected(StoreError::Fenced {
                tenant,
                epoch,
                fence: space.fence(),
            }));
        }
        space.raise_fence(epoch);
        self.write_space_record(space);
        Ok(CommandResult::Revision(self.revision))
    }

    fn drop_space(&mut self, space: &Arc<Space>) -> Result<CommandResult, ApplyError> {
        if space.name == KeySpace::Registry {
            return Err(ApplyError::Rejected(StoreError::InvalidTenant(String::new())));
        }
        space.raise_fence(DROPPED_FENCE);
        *space.restore.lock() = None;
        space.stage_compact_revision(self.revision);
        self.write_space_record(space);
        self.delete_data(space);
        self.compactions.push((space.clone(), self.revision));
        self.dropped.push(space.clone());
        Ok(CommandResult::Revision(self.revision))
    }

    /// Deletes a key space's leases, and its versions and events in the engine.
    pub(crate) fn delete_data(&mut self, space: &Space) {
        let end = keys::prefix_end(&space.prefix);
        for cf in [Cf::Key, Cf::Rev, Cf::Lease] {
            self.batch.delete_range(cf, space.prefix.clone(), end.clone());
        }
        self.pause_leases(space);
        space.leases.lock().clear();
    }

    pub(crate) fn deadline(&self, ttl: i64) -> i64 {
        self.clock_millis.saturating_add(ttl.saturating_mul(1000))
    }

    fn write_lease(&mut self, space: &Space, id: i64, record: LeaseRecord) {
        self.deadlines.insert((record.deadline, space.name.clone(), id));
        self.batch
            .put(Cf::Lease, keys::lease_key(&space.prefix, id), record.encode());
    }

    fn grant(&mut self, space: &Space, grant: &command::LeaseGrant) -> Result<CommandResult, ApplyError> {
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

    fn revoke(&mut self, space: &Arc<Space>, id: i64) -> Result<(), ApplyError> {
        let lease = space.leases.lock().remove(&id);
        let lease = lease.ok_or(ApplyError::Rejected(StoreError::LeaseNotFound))?;
        self.deadlines.remove(&(lease.record.deadline, space.name.clone(), id));
        self.batch.delete(Cf::Lease, keys::lease_key(&space.prefix, id));
        WriteTxn::new(self, space.clone()).delete_keys(lease.keys)
    }

    fn keep_alive(&mut self, space: &Space, id: i64) -> CommandResult {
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

        self.deadlines.remove(&(record.deadline, space.name.clone(), id));
        record.deadline = record.deadline.max(self.deadline(record.ttl.min(seconds)));
        self.write_lease(space, id, *record);
        Some(record.ttl)
    }

    /// Gives the grace period to the leases that would expire within it. The others keep their deadlines.
    fn extend_leases(&mut self, shared: &Shared) -> CommandResult {
        let end = self.deadline(LEASE_GRACE_SECONDS);
        let expiring = self.deadlines.iter().take_while(|(deadline, ..)| *deadline < end);
        for (_, name, id) in Vec::from_iter(expiring.cloned()) {
            self.renew(&shared.space(&name), id, LEASE_GRACE_SECONDS);
        }
        CommandResult::Revision(self.revision)
    }

    /// Lets paused leases expire again, after the grace period at the earliest.
    pub(crate) fn resume_leases(&mut self, space: &Space) {
        let ids = Vec::from_iter(space.leases.lock().keys().copied());
        for id in ids {
            self.renew(space, id, LEASE_GRACE_SECONDS);
        }
    }

    fn expire_leases(&mut self, shared: &Shared, limit: u32) -> Result<CommandResult, ApplyError> {
        let mut leases = 0;
        let mut cost = 0;
        while leases < limit.min(MAX_EXPIRED_LEASES) && cost < budget::TENANT_BUDGET {
            let due = self
                .deadlines
                .first()
                .filter(|(deadline, ..)| *deadline <= self.clock_millis);
            let Some((_, name, id)) = due.cloned() else {
                break;
            };
            let space = shared.space(&name);
            cost += space.leases.lock().get(&id).map_or(0, |lease| lease.cost);
            self.revoke(&space, id)?;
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
        for (name, space) in spaces.iter().filter(|(_, space)| is_open(space)) {
            for (id, lease) in &*space.leases.lock() {
                self.deadlines.insert((lease.record.deadline, name.clone(), *id));
            }
        }
    }
}
