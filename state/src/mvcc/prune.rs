//! Removes compacted versions incrementally in the background.
//!
//! Pruning is not replicated state. Members may be at different stages of it and still agree on everything that can be
//! read.

use crate::engine::{Cf, WriteBatch};
use crate::error::StoreError;
use crate::key_space::Access;
use crate::keys;
use crate::mvcc::Machine;
use crate::mvcc::space::Space;
use bytes::Bytes;
use std::sync::atomic::Ordering;

impl Machine {
    /// Examines up to `budget` keys and removes versions that can no longer be read or watched. Returns true if it
    /// should be called again. Call it after compactions and once after startup.
    ///
    /// # Errors
    ///
    /// Returns an error if the engine write fails.
    pub fn prune(&self, budget: usize) -> Result<bool, StoreError> {
        let _guard = self.shared.install_lock.read();

        // Key spaces take turns, so that one that is compacted constantly does not starve the others.
        let spaces = self.shared.all_spaces();
        let first = self.shared.prune_cursor.load(Ordering::Relaxed);
        let positions = spaces.iter().enumerate();
        for (position, space) in positions.clone().skip(first).chain(positions.take(first)) {
            if let Some(batch) = prune_step(space, budget) {
                self.shared.prune_cursor.store(position + 1, Ordering::Relaxed);
                if !batch.is_empty() {
                    self.shared.engine.write(batch, false)?;
                }
                let done = space.pruning.lock().done;
                space
                    .pruned
                    .send_if_modified(|published| std::mem::replace(published, done) != done);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits until this member has pruned the key space up to `compact_revision`.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible or the store has stopped.
    pub async fn wait_until_pruned(&self, access: &Access, compact_revision: i64) -> Result<(), StoreError> {
        let mut pruned = self.resolve_space(access)?.pruned.subscribe();
        let waited = pruned.wait_for(|done| *done >= compact_revision).await;
        waited.map(|_| ()).map_err(|_| StoreError::Stopped)
    }

    /// Returns true if this member has pruned the key space up to its compact revision.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible.
    pub fn is_pruned(&self, access: &Access) -> Result<bool, StoreError> {
        let space = self.resolve_space(access)?;
        let done = space.pruning.lock().done;
        Ok(done >= space.compact_revision())
    }
}

/// Performs one pruning step in a key space. Returns `None` if there is nothing to prune.
fn prune_step(space: &Space, budget: usize) -> Option<WriteBatch> {
    let mut pruning = space.pruning.lock();
    // A migration still needs the history above its floor. Read the floor last, because it is set before a compaction.
    let compacted = space.compact_revision();
    let target = compacted.min(space.owner.lock().floor.unwrap_or(i64::MAX));
    let (compact_revision, from) = match pruning.running.take() {
        Some(running) => running,
        None if target > pruning.done => (target, Bytes::new()),
        None => return None,
    };

    let (removed, next) = space.update_index(|index| index.prune(&from, compact_revision, budget));
    let mut batch = WriteBatch::new();
    for (key, version) in removed {
        batch.delete(Cf::Key, space.version_key(&key, version.modified));
    }
    match next {
        Some(next) => pruning.running = Some((compact_revision, next)),
        None => {
            let end = keys::event_key(&space.prefix, compact_revision, 0);
            batch.delete_range(Cf::Rev, keys::event_key(&space.prefix, 0, 0), end);
            pruning.done = compact_revision;
        }
    }
    Some(batch)
}
