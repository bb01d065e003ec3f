//! Counters of what is in use, with reservations that end on drop.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// An amount that is in use.
#[derive(Default)]
pub(super) struct Pool(Arc<AtomicU64>);

/// A part of a [`Pool`]. It is returned on drop.
pub(crate) struct Reservation {
    used: Arc<AtomicU64>,
    amount: u64,
}

impl Pool {
    /// Reserves `amount`, or returns the current usage if the total would exceed `max`.
    pub(super) fn reserve(&self, amount: u64, max: u64) -> Result<Reservation, u64> {
        let add = |used: u64| used.checked_add(amount).filter(|total| *total <= max);
        self.0.fetch_update(Ordering::SeqCst, Ordering::SeqCst, add)?;
        Ok(Reservation {
            used: Arc::clone(&self.0),
            amount,
        })
    }

    /// Reserves an amount that is already in use, whatever the total.
    pub(super) fn add(&self, amount: u64) -> Reservation {
        self.0.fetch_add(amount, Ordering::SeqCst);
        Reservation {
            used: Arc::clone(&self.0),
            amount,
        }
    }

    pub(super) fn used(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.used() == 0
    }
}

impl Reservation {
    /// Moves `amount` to a new reservation. Whatever this one lacks is added to the pool.
    pub(super) fn split_off(&mut self, amount: u64) -> Self {
        let moved = amount.min(self.amount);
        self.amount -= moved;
        self.used.fetch_add(amount - moved, Ordering::SeqCst);
        Self {
            used: Arc::clone(&self.used),
            amount,
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.used.fetch_sub(self.amount, Ordering::SeqCst);
    }
}
