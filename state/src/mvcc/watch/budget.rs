//! The memory that the watches of one key space may use for their keys and bookkeeping.

use crate::error::StoreError;
use crate::keys::KeySpace;
use crate::watch::WatchRequest;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Budget of a tenant in bytes. It fits the maximum number of watchers with keys of 500 bytes.
const TENANT_BYTES: usize = 32 << 20;
/// Budget of the registry in bytes, which may have five times as many watchers.
const REGISTRY_BYTES: usize = 160 << 20;
/// Estimated size of a watch in bytes, without its keys.
const WATCH_OVERHEAD: usize = 512;

/// The budget of one key space on this member.
#[derive(Debug)]
pub(crate) struct WatchBudget(Arc<Semaphore>);

/// A watch's share of the budget. Queued reads for the watch keep its keys alive, so they hold the share too.
pub(crate) type WatchShare = Arc<OwnedSemaphorePermit>;

impl WatchBudget {
    pub(crate) fn new(space: &KeySpace) -> Self {
        Self(Arc::new(Semaphore::new(match space {
            KeySpace::Registry => REGISTRY_BYTES,
            KeySpace::Tenant(_) => TENANT_BYTES,
        })))
    }

    /// Reserves the memory of a watch, or fails if the budget is used up.
    pub(crate) fn reserve(&self, request: &WatchRequest) -> Result<WatchShare, StoreError> {
        let bytes = WATCH_OVERHEAD + request.key.len() + request.range_end.len();
        let share = Arc::clone(&self.0).try_acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
        share.map(Arc::new).map_err(|_| StoreError::Overloaded)
    }
}
