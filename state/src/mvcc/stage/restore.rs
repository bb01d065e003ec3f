//! Restores a tenant's key space from a backup, step by step through the Raft log, while the group keeps serving other
//! tenants.
//!
//! From the first step until the last, the key space is closed to reads, writes and watches, so clients never see
//! partial data. Its watches end, and all earlier revisions are compacted when it reopens, so clients must list again.
//! Keys keep their values and versions but get new revisions, so a revision is never reused.

use crate::engine::Cf;
use crate::error::StoreError;
use crate::keys::{self, KeySpace};
use crate::mvcc::ApplyError;
use crate::mvcc::index::{Index, Version};
use crate::mvcc::record::{self, RestoreState};
use crate::mvcc::space::{Lease, PruneProgress, Space};
use crate::mvcc::stage::Stage;
use crate::pb::CommandResult;
use crate::pb::command::restore_space::Action;
use crate::pb::command::{RestoreEnd, RestoreRows, RestoreSpace, command::Op};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Rejects client operations while the key space is being restored.
pub(crate) fn check(space: &Space, op: &Op) -> Result<(), StoreError> {
    let is_client_op = match op {
        Op::Txn(_)
        | Op::AuditedTxn(_)
        | Op::Compact(_)
        | Op::LeaseGrant(_)
        | Op::LeaseRevoke(_)
        | Op::LeaseKeepAlive(_) => true,
        Op::ExpireLeases(_)
        | Op::ExtendLeases(_)
        | Op::SetFence(_)
        | Op::DropSpace(_)
        | Op::SetAlarm(_)
        | Op::SetLimits(_)
        | Op::ChangeSpace(_)
        | Op::SetLevel(_)
        | Op::RestoreSpace(_) => false,
    };

    if is_client_op && space.is_restoring() {
        return Err(space.restoring_error());
    }
    Ok(())
}

fn reject(reason: &str) -> ApplyError {
    ApplyError::Rejected(StoreError::RestoreRejected(reason.to_owned()))
}

impl Stage {
    /// Applies one restore step. Returns the revision assigned to its keys.
    pub(crate) fn restore(&mut self, space: &Arc<Space>, command: RestoreSpace) -> Result<CommandResult, ApplyError> {
        if space.name == KeySpace::Registry {
            return Err(reject("the registry can only be restored with the whole installation"));
        }

        let RestoreSpace { id, step, action } = command;
        let before = *space.restore.lock();
        if let Some(state) = before.filter(|state| state.id == id && state.step == step) {
            // The step is a retry, because its response was lost.
            return Ok(CommandResult::Revision(state.revision));
        }

        let is_next_step =
            before.is_some_and(|state| state.id == id && !state.done && state.step.checked_add(1) == Some(step));
        let is_new_restore = before.is_none_or(|state| state.id != id);
        let (revision, done) = match action {
            Some(Action::Begin(_)) if step == 0 && is_new_restore => {
                *space.restore.lock() = Some(RestoreState::in_progress(id, step, self.revision));
                self.begin_restore(space);
                (self.revision, false)
            }
            Some(Action::Rows(rows)) if is_next_step => (self.restore_rows(space, rows)?, false),
            Some(Action::End(end)) if is_next_step => (self.finish_restore(space, &end)?, true),
            Some(_) | None => return Err(reject("another restore has started, or a step is missing")),
        };

        *space.restore.lock() = Some(RestoreState {
            id,
            step,
            revision,
            done,
        });
        self.write_space_record(space);
        Ok(CommandResult::Revision(revision))
    }

    /// Begins a restore: closes the key space to readers, then deletes its data.
    fn begin_restore(&mut self, space: &Arc<Space>) {
        space.restore_generation.fetch_or(1, Ordering::AcqRel);

        let compact_revision = self.revision.max(space.staged_compact_revision());
        space.stage_compact_revision(compact_revision);
        // Publish the compact revision immediately, so that no watcher silently misses the events about to be deleted.
        // This is safe because reads are already rejected.
        space.publish_compact_revision(compact_revision);
        // Publish it again, after the compactions of earlier commands in the same batch.
        self.compactions.push((Arc::clone(space), compact_revision));

        let end = keys::prefix_end(&space.prefix);
        for cf in [Cf::Key, Cf::Rev] {
            self.batch.delete_range(cf, space.prefix.clone(), end.clone());
        }
        space.update_index(|index| *index = Index::default());

        self.pause_leases(space);
        for lease in space.leases.lock().values_mut() {
            *lease = Lease::new(lease.record);
        }

        *space.pruning.lock() = PruneProgress {
            done: compact_revision,
            running: None,
        };
        self.closed.push(Arc::clone(space));
    }

    fn restore_rows(&mut self, space: &Arc<Space>, rows: RestoreRows) -> Result<i64, ApplyError> {
        let revision = self.revision + 1;
        check_rows(space, &rows, revision).map_err(reject)?;

        let mut versions = Vec::with_capacity(rows.keys.len());
        for kv in rows.keys {
            let version = Version {
                modified: revision,
                created: kv.create_revision,
                version: kv.version,
                lease: 0,
                size: u32::try_from(kv.value.len()).unwrap_or(u32::MAX),
            };
            let row = record::encode_version(&version, &kv.value);
            let key = Bytes::from(space.version_key(&kv.key, revision));
            self.batch.put(Cf::Key, key.clone(), row);
            self.pending.insert(key, kv.value);
            versions.push((kv.key, version));
        }

        space.update_index(|index| {
            for (key, version) in versions {
                index.push(&key, version);
            }
        });
        self.advance_revision(space, revision);
        Ok(revision)
    }

    fn finish_restore(&mut self, space: &Arc<Space>, end: &RestoreEnd) -> Result<i64, ApplyError> {
        if space.live().keys != end.keys {
            return Err(reject("the key space does not have the expected number of keys"));
        }
        // Advance by two. A client that saw the current revision watches from the next one, which must also be
        // compacted.
        let revision = self.revision + 2;
        space.stage_compact_revision(revision);
        self.compactions.push((Arc::clone(space), revision));
        self.resume_leases(space);
        self.closed.push(Arc::clone(space));
        self.advance_revision(space, revision);
        Ok(revision)
    }
}

/// Validates the rows of a restore step, returning the reason if they are invalid.
fn check_rows(space: &Space, rows: &RestoreRows, revision: i64) -> Result<(), &'static str> {
    let index = space.index.read();
    let mut last: &[u8] = &[];
    for kv in &rows.keys {
        if *kv.key <= *last || index.latest(&kv.key).is_some() {
            return Err("a key is empty, out of order or duplicated");
        }
        if kv.version <= 0 || !(1..=revision).contains(&kv.create_revision) || kv.lease != 0 {
            return Err("a key has invalid metadata or a lease");
        }
        last = &kv.key;
    }
    Ok(())
}
