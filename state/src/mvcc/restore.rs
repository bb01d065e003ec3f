//! Restores a tenant's key space from a backup, step by step through the Raft log, while the group keeps serving other
//! tenants.
//!
//! From the first step until the last, the key space is closed to reads, writes and watches, so clients never see
//! partial data. Its watches end, and all earlier revisions are compacted when it reopens, so clients must list again.
//! Keys keep their values and versions but get new revisions, so a revision is never reused.

use crate::engine::Cf;
use crate::error::StoreError;
use crate::key_space::Access;
use crate::keys::{self, KeySpace};
use crate::mvcc::index::{Index, Version};
use crate::mvcc::record::{self, LeaseRecord};
use crate::mvcc::space::{Lease, PruneProgress, Space};
use crate::mvcc::stage::Stage;
use crate::mvcc::watchable::Commit;
use crate::mvcc::{ApplyError, Machine};
use crate::pb::CommandResult;
use crate::pb::command::restore_space::Action;
use crate::pb::command::{CopiedLease, RestoreEnd, RestoreRows, RestoreSpace, command::Op};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// ID of the unfinished restore that keeps a key space without data closed.
pub(crate) const AWAITING_RESTORE: u64 = u64::MAX;

/// State of the latest restore of a key space, as stored in its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RestoreState {
    pub(crate) id: u64,
    /// The last completed step.
    pub(crate) step: u64,
    /// The revision that the last step returned.
    pub(crate) revision: i64,
    done: bool,
}

impl RestoreState {
    /// Returns the state of an unfinished restore whose last completed step is `step`.
    pub(crate) const fn in_progress(id: u64, step: u64, revision: i64) -> Self {
        let done = false;
        Self {
            id,
            step,
            revision,
            done,
        }
    }

    pub(crate) const fn is_done(&self) -> bool {
        self.done
    }

    pub(crate) fn to_fields(self) -> [i64; 4] {
        let Self {
            id,
            step,
            revision,
            done,
        } = self;
        [id.cast_signed(), step.cast_signed(), revision, i64::from(done)]
    }

    pub(crate) const fn from_fields([id, step, revision, done]: [i64; 4]) -> Self {
        Self {
            id: id.cast_unsigned(),
            step: step.cast_unsigned(),
            revision,
            done: done != 0,
        }
    }
}

/// Returns true if this is the last step of a restore.
pub(crate) fn is_last_step(restore: &RestoreSpace) -> bool {
    matches!(restore.action, Some(Action::End(_)))
}

/// Rejects client operations while the key space is being restored.
pub(crate) fn check(space: &Space, op: &Op) -> Result<(), StoreError> {
    match op {
        Op::Txn(_)
        | Op::AuditedTxn(_)
        | Op::Compact(_)
        | Op::LeaseGrant(_)
        | Op::LeaseRevoke(_)
        | Op::LeaseKeepAlive(_) => match space.is_restoring() {
            true => Err(space.restoring_error()),
            false => Ok(()),
        },
        Op::ExpireLeases(_)
        | Op::ExtendLeases(_)
        | Op::SetFence(_)
        | Op::DropSpace(_)
        | Op::SetAlarm(_)
        | Op::SetLimits(_)
        | Op::ChangeSpace(_)
        | Op::SetLevel(_)
        | Op::RestoreSpace(_) => Ok(()),
    }
}

impl Space {
    /// Returns true if a restore is in progress, including staged commands.
    pub(crate) fn is_restoring(&self) -> bool {
        self.restore.lock().is_some_and(|restore| !restore.done)
    }

    /// Returns true if the key space is closed because it has no data, and no restore has begun.
    pub(crate) fn is_lost(&self) -> bool {
        let restore = *self.restore.lock();
        restore.is_some_and(|restore| restore.id == AWAITING_RESTORE && !restore.done)
    }

    pub(crate) fn restoring_error(&self) -> StoreError {
        StoreError::Restoring(self.name.tenant().to_owned())
    }

    /// Fails if the key space is closed. Otherwise returns the generation to pass to [`Space::validate_read`].
    pub(crate) fn begin_read(&self) -> Result<u64, StoreError> {
        let generation = self.restore_generation.load(Ordering::Acquire);
        self.check_serving()?;
        if generation % 2 == 1 {
            Err(self.restoring_error())
        } else {
            Ok(generation)
        }
    }

    /// Fails if the key space was closed at any time since [`Space::begin_read`] returned `generation`.
    pub(crate) fn validate_read(&self, generation: u64) -> Result<(), StoreError> {
        match self.restore_generation.load(Ordering::Acquire) == generation {
            true => Ok(()),
            false => self.check_serving().and(Err(self.restoring_error())),
        }
    }

    /// Reopens the key space to readers, unless another restore has already begun.
    pub(crate) fn open_if_restored(&self) {
        let restore = self.restore.lock();
        if restore.is_none_or(|restore| restore.done) && self.restore_generation.load(Ordering::Acquire) % 2 == 1 {
            self.restore_generation.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Copies the restore state from a reloaded key space, and invalidates reads in progress.
    pub(crate) fn copy_restore_state(&self, loaded: &Self) {
        let mut restore = self.restore.lock();
        *restore = *loaded.restore.lock();
        let closed = self.restore_generation.fetch_or(1, Ordering::AcqRel) | 1;
        if restore.is_none_or(|restore| restore.done) {
            self.restore_generation.store(closed + 1, Ordering::Release);
        }
    }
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

    /// Keeps the leases of a key space from expiring.
    pub(crate) fn pause_leases(&mut self, space: &Space) {
        for (id, lease) in &*space.leases.lock() {
            self.deadlines.remove(&(lease.record.deadline, space.name.clone(), *id));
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

    /// Advances the group's revision without producing an event.
    pub(crate) fn advance_revision(&mut self, space: &Arc<Space>, revision: i64) {
        self.revision = revision;
        self.commits
            .push((Arc::clone(space), Arc::new(Commit::new(revision, Vec::new()))));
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

impl Machine {
    /// Checks that the key space is open.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is being restored or is otherwise inaccessible.
    pub fn check_open(&self, access: &Access) -> Result<(), StoreError> {
        self.resolve_space(access)?.begin_read().map(|_| ())
    }
}
