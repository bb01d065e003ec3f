//! Closes a key space to readers during a migration or a restore, and opens it again.
//!
//! A key space can close while it is being read. A reader therefore calls [`Space::begin_read`] before it reads and
//! [`Space::validate_read`] afterwards, as with a seqlock.

use crate::error::StoreError;
use crate::mvcc::Shared;
use crate::mvcc::record::AWAITING_RESTORE;
use crate::mvcc::space::Space;
use crate::pb::command::{Owner, Ownership};
use std::sync::atomic::Ordering;

impl Owner {
    pub(crate) fn is_closed(&self) -> bool {
        !matches!(self.ownership(), Ownership::Absent | Ownership::Active)
    }
}

impl Space {
    pub(crate) fn not_owner(&self) -> StoreError {
        StoreError::NotOwner(self.name.tenant().to_owned())
    }

    /// Fails if a migration has closed the key space to readers.
    pub(crate) fn check_serving(&self) -> Result<(), StoreError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(self.not_owner());
        }
        Ok(())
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
        if self.restore_generation.load(Ordering::Acquire) == generation {
            return Ok(());
        }

        self.check_serving()?;
        Err(self.restoring_error())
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
