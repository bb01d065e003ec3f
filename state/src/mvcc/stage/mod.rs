//! Executes commands sequentially and collects their changes into one write batch.
//!
//! - [`txn`]: transactions, and the audit events that are written with them.
//! - [`leases`]: leases and their deadlines.
//! - [`migration`]: the steps that create a key space or move it between groups.
//! - [`restore`]: the steps that restore one key space from a backup.
//! - [`after_restore`]: the first command after a restore of the whole group.

pub(crate) mod after_restore;
mod leases;
mod migration;
mod restore;
mod txn;

use crate::engine::{Cf, SharedEngine, WriteBatch};
use crate::error::StoreError;
use crate::keys::{self, KeySpace};
use crate::mvcc::feature_level::{self, FIRST_LEVEL, supported_level};
use crate::mvcc::record::{LevelRecord, StateRecord};
use crate::mvcc::space::{DROPPED_FENCE, Space};
use crate::mvcc::view::StagedValues;
use crate::mvcc::watch::event::Commit;
use crate::mvcc::{ApplyError, Shared, alarm, audit, ownership, validate};
use crate::pb::CommandResult;
use crate::pb::command::{self, command::Op};
use crate::pb::{self, Command};
use hanse_base::fault_injection::{Bug, journal, planted};
use hanse_base::simulation::is_planted;
use hanse_meta::HostFence;
use hanse_meta::audit::Head;
use leases::LeaseDeadline;
use std::collections::BTreeSet;
use std::sync::Arc;
use txn::WriteTxn;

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
    pub(crate) deadlines: BTreeSet<LeaseDeadline>,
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
            Op::LeaseGrant(grant) => self.grant_lease(&space, &grant),
            Op::LeaseRevoke(revoke) => {
                self.revoke_lease(&space, revoke.id)?;
                Ok(CommandResult::Revision(self.revision))
            }
            Op::LeaseKeepAlive(keep) => Ok(self.keep_alive(&space, keep.id)),
            Op::SetFence(fence) => self.set_fence(&space, fence.into()),
            Op::SetAlarm(change) => {
                if alarm::set(&space, &change).map_err(ApplyError::Rejected)? {
                    self.write_space_record(&space);
                }
                Ok(CommandResult::Revision(self.revision))
            }
            Op::RestoreSpace(command) => self.restore(shared, &space, command),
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
        if let Some(epoch) = epoch
            && self.revision > before
        {
            debug_assert!(
                fence.admits(epoch) || planted(Bug::NoFence),
                "a host has written with epoch {epoch}, behind {fence:?}"
            );
            let change = self.commits.last().and_then(|(_, commit)| commit.changes.first());
            let key = change.map(|change| &change.kv.key[..]).unwrap_or_default();
            journal(format_args!(
                "write {tenant} {} {epoch} {} {} {}",
                self.revision,
                fence.epoch,
                fence.revoked_through,
                key.escape_ascii()
            ));
        }
        Ok(CommandResult::Txn(response))
    }

    pub(crate) fn set_fence(&mut self, space: &Space, fence: HostFence) -> Result<CommandResult, ApplyError> {
        if fence.epoch == DROPPED_FENCE {
            let tenant = space.name.tenant().to_owned();
            return Err(ApplyError::Rejected(StoreError::Fenced {
                tenant,
                epoch: fence.epoch,
                fence: space.fence().epoch,
            }));
        }
        if is_planted(Bug::UnfencedStandby) {
            space.raise_fence(HostFence::at(fence.epoch));
        } else {
            space.raise_fence(fence);
        }
        self.write_space_record(space);
        Ok(CommandResult::Revision(self.revision))
    }

    fn drop_space(&mut self, space: &Arc<Space>) -> Result<CommandResult, ApplyError> {
        if space.name == KeySpace::Registry {
            return Err(ApplyError::Rejected(StoreError::InvalidTenant(String::new())));
        }

        space.raise_fence(HostFence::at(DROPPED_FENCE));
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

    /// Advances the group's revision without producing an event.
    pub(crate) fn advance_revision(&mut self, space: &Arc<Space>, revision: i64) {
        self.revision = revision;
        self.commits
            .push((Arc::clone(space), Arc::new(Commit::new(revision, Vec::new()))));
    }
}
