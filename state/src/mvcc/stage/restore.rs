//! Restores a tenant's key space from a backup, step by step through the Raft log, while the group keeps serving other
//! tenants.
//!
//! From the first step until the last, the key space is closed to reads, writes and watches, so clients never see
//! partial data. Its watches end, and all earlier revisions are compacted when it reopens, so clients must list again.
//! Keys keep their values and versions but get new revisions, so a revision is never reused.
//!
//! The steps that add keys have the same result in any order, and a repetition adds no key twice. Many can therefore be
//! in flight. The last step compares the number of keys, which reveals a missing one.

use crate::engine::Cf;
use crate::error::StoreError;
use crate::keys::{self, KeySpace};
use crate::mvcc::index::{Index, KeyRange, Version};
use crate::mvcc::record::{self, RestoreState};
use crate::mvcc::space::{Lease, PruneProgress, Space};
use crate::mvcc::stage::Stage;
use crate::mvcc::view::View;
use crate::mvcc::{ApplyError, RESTORE_COPY_BYTES, Shared};
use crate::pb::command::restore_space::Action;
use crate::pb::command::{Ownership, RestoreEnd, RestoreSpace, command::Op};
use crate::pb::{CommandResult, KeyValue};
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
    /// Applies one restore step. Returns the group's revision after it.
    pub(crate) fn restore(
        &mut self,
        shared: &Shared,
        space: &Arc<Space>,
        command: RestoreSpace,
    ) -> Result<CommandResult, ApplyError> {
        if space.name == KeySpace::Registry {
            return Err(reject("the registry can only be restored with the whole installation"));
        }

        let RestoreSpace { id, action } = command;
        let latest = *space.restore.lock();
        let own = latest.filter(|state| state.id == id);
        let is_in_progress = own.is_some_and(|state| !state.done);
        match action {
            Some(Action::Begin(_)) if own.is_none() => {
                *space.restore.lock() = Some(RestoreState::in_progress(id));
                self.begin_restore(space);
                self.write_space_record(space);
            }
            Some(Action::Rows(rows)) if is_in_progress => self.restore_rows(space, rows.keys)?,
            Some(Action::Copy(copy)) if is_in_progress => {
                let source = open_source(shared, &copy.source)?;
                let rows = self.next_rows(&source, space).map_err(ApplyError::Fatal)?;
                self.restore_rows(space, rows)?;
            }
            Some(Action::End(end)) if is_in_progress => {
                self.finish_restore(space, &end)?;
                *space.restore.lock() = Some(RestoreState { id, done: true });
                self.write_space_record(space);
            }
            // The step is a retry, because its response was lost.
            Some(Action::Begin(_) | Action::End(_)) if own.is_some() => {}
            Some(_) | None => return Err(reject("the restore is not in progress, or another one has started")),
        }
        Ok(CommandResult::Revision(self.revision))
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

    /// Reads the keys of `source` that one step copies to `target`.
    fn next_rows(&self, source: &Space, target: &Space) -> Result<Vec<KeyValue>, StoreError> {
        let last_copied = target.index.read().last_key().unwrap_or_default().to_vec();
        let remaining = KeyRange::From([last_copied.as_slice(), &[0]].concat().into());
        let view = View {
            engine: self.engine.as_ref(),
            space: source,
            pending: Some(&self.pending),
            at: i64::MAX,
            revision: self.revision,
            compact_revision: source.staged_compact_revision(),
        };

        let versions = next_versions(&source.index.read(), &remaining);
        let mut rows = Vec::with_capacity(versions.len());
        for (key, version) in versions {
            let value = view.value(&key, &version)?;
            let value = value.ok_or_else(|| StoreError::Corrupt("the value of a live key is missing".to_owned()))?;
            rows.push(record::key_value(key, &version, value));
        }
        Ok(rows)
    }

    /// Adds those of `rows` that the key space does not have yet.
    fn restore_rows(&mut self, space: &Arc<Space>, mut rows: Vec<KeyValue>) -> Result<(), ApplyError> {
        let revision = self.revision + 1;
        check_rows(&rows).map_err(reject)?;

        rows.retain(|kv| space.index.read().latest(&kv.key).is_none());
        if rows.is_empty() {
            return Ok(());
        }

        let mut versions = Vec::with_capacity(rows.len());
        for kv in rows {
            let version = Version {
                modified: revision,
                // The key may come from another group, whose revisions are ahead of this one's.
                created: kv.create_revision.min(revision),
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
        Ok(())
    }

    fn finish_restore(&mut self, space: &Arc<Space>, end: &RestoreEnd) -> Result<(), ApplyError> {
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
        Ok(())
    }
}

/// Returns the key space from which a step copies, if it is open in this group.
fn open_source(shared: &Shared, tenant: &str) -> Result<Arc<Space>, ApplyError> {
    let name = KeySpace::from_tenant(tenant).map_err(ApplyError::Rejected)?;
    if name == KeySpace::Registry {
        return Err(reject("the registry cannot be copied"));
    }

    let source = shared.space(&name);
    let is_dropped = source.check_epoch(None).is_err();
    if is_dropped || source.is_restoring() || shared.ownership(&source) != Ownership::Active {
        return Err(reject("the key space to copy is closed, dropped or in another group"));
    }
    Ok(source)
}

/// Returns the first live keys in `range`, up to the one with which they reach [`RESTORE_COPY_BYTES`].
fn next_versions(index: &Index, range: &KeyRange) -> Vec<(Bytes, Version)> {
    let mut versions = Vec::new();
    let mut bytes = 0;
    for (key, version) in index.range(range, i64::MAX) {
        versions.push((Bytes::copy_from_slice(key), *version));
        bytes += version.stored_bytes(key);
        if bytes >= RESTORE_COPY_BYTES {
            break;
        }
    }
    versions
}

/// Validates the rows of a restore step, returning the reason if they are invalid.
fn check_rows(rows: &[KeyValue]) -> Result<(), &'static str> {
    let mut last: &[u8] = &[];
    for kv in rows {
        if *kv.key <= *last {
            return Err("a key is empty, out of order or duplicated");
        }
        if kv.version <= 0 || kv.create_revision <= 0 || kv.lease != 0 {
            return Err("a key has invalid metadata or a lease");
        }
        last = &kv.key;
    }
    Ok(())
}
