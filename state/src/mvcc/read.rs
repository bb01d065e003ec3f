//! Reads at the published revision. They run concurrently with the application of commands.

use crate::error::StoreError;
use crate::key_space::Access;
use crate::mvcc::pending_responses::PendingResponses;
use crate::mvcc::space::{LARGE_READ_BYTES, Space};
use crate::mvcc::txn_path::TxnPath;
use crate::mvcc::view::{header, published_view};
use crate::mvcc::watch::subscription::Subscription;
use crate::mvcc::{Machine, Shared, budget, validate};
use crate::pb;
use crate::watch::{Watch, WatchRequest};
use bytes::Bytes;
use hanse_base::simulation::run_blocking;
use std::sync::Arc;

/// Maximum number of attempts when concurrent compactions invalidate a read.
const MAX_ATTEMPTS: usize = 8;
/// Maximum cost in bytes of a range that is read on an async worker thread. Larger reads use the blocking pool.
const MAX_INLINE_COST: u64 = 256 << 10;
/// Maximum cost in bytes of a range. gRPC cannot send a larger response.
const MAX_RANGE_COST: u64 = 2 << 30;
/// Minimum share of a large read, so that a key space runs at most 16 at a time.
const MIN_LARGE_READ_BYTES: u32 = LARGE_READ_BYTES / 16;

impl Machine {
    /// Checks that the key space is open.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is being restored or is otherwise inaccessible.
    pub fn check_open(&self, access: &Access) -> Result<(), StoreError> {
        self.resolve_space(access)?.begin_read().map(|_| ())
    }

    /// Returns the key space's buffer of pending responses, or `None` if it is inaccessible.
    pub fn pending_responses(&self, access: &Access) -> Option<Arc<PendingResponses>> {
        Some(Arc::clone(&self.resolve_space(access).ok()?.pending_responses))
    }

    /// Reads a range of keys from this member's applied state.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is invalid, the key space is inaccessible, the revision is compacted or in the
    /// future, or the response would be too large to send.
    pub async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        validate::check_range(&req)?;
        let space = self.resolve_space(access)?;
        let mut attempt = try_range(&self.shared, &space, &req, MAX_INLINE_COST)?;

        // The range may grow while the read waits, so reserve twice as much for each further attempt.
        let mut reserved = 0;
        for _ in 0..MAX_ATTEMPTS {
            reserved = match attempt {
                ReadAttempt::Done(response) => return Ok(response),
                ReadAttempt::TooLarge(cost) if cost > MAX_RANGE_COST => return Err(StoreError::OverBudget),
                ReadAttempt::TooLarge(cost) => cost.max(2 * reserved),
                ReadAttempt::Retry => reserved,
            };
            let share = large_read_share(reserved);
            reserved = if share == LARGE_READ_BYTES {
                MAX_RANGE_COST
            } else {
                share.into()
            };

            let shared = self.shared.clone();
            let read_space = space.clone();
            let req = req.clone();
            let read = move || try_range(&shared, &read_space, &req, reserved);
            attempt = run_large_read(&space, share, read).await?;
        }

        match attempt {
            ReadAttempt::Done(response) => Ok(response),
            ReadAttempt::TooLarge(_) => Err(StoreError::Overloaded),
            ReadAttempt::Retry => Err(StoreError::Compacted {
                compact_revision: space.compact_revision(),
            }),
        }
    }

    /// Runs `read`, which reads a whole key space, on the blocking pool. It waits until the key space has no other
    /// large read.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible or `read` fails.
    pub async fn read_whole_space<T: Send + 'static>(
        self: &Arc<Self>,
        access: &Access,
        read: impl FnOnce(&Self, &Access) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let space = self.resolve_space(access)?;
        let machine = Arc::clone(self);
        let access = access.clone();
        run_large_read(&space, LARGE_READ_BYTES, move || read(&machine, &access)).await
    }

    /// Executes a read-only transaction (see [`validate::is_read_only`]).
    ///
    /// # Errors
    ///
    /// Returns an error if the request is invalid, the key space is inaccessible, a revision is compacted or in the
    /// future, or the transaction exceeds its [`budget`].
    pub fn read_txn(&self, access: &Access, req: &pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        validate::check_txn(req)?;
        let space = self.resolve_space(access)?;

        let _guard = self.shared.install_lock.read();
        let generation = space.begin_read()?;
        for _ in 0..MAX_ATTEMPTS {
            let view = published_view(&self.shared, &space);
            budget::cost(&view, req).ok_or(StoreError::OverBudget)?;
            let path = TxnPath::choose(&view, req)?;
            path.check(&view, req)?;
            if let Some(response) = path.read(&view, req)?
                && space.compact_revision() <= view.at
            {
                space.validate_read(generation)?;
                return Ok(pb::TxnResponse {
                    header: header(view.revision),
                    ..response
                });
            }
        }

        space.validate_read(generation)?;
        Err(StoreError::Compacted {
            compact_revision: space.compact_revision(),
        })
    }

    /// Starts a watch.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is empty, or the key space is inaccessible or has too many or too large watches.
    pub fn watch(&self, access: &Access, req: WatchRequest) -> Result<Watch, StoreError> {
        if req.key.is_empty() {
            return Err(StoreError::EmptyKey);
        }

        let space = self.resolve_space(access)?;
        space.begin_read()?;

        // Copy the keys, so that the watch does not keep the request's buffer alive.
        let key = Bytes::copy_from_slice(&req.key);
        let range_end = Bytes::copy_from_slice(&req.range_end);
        let req = WatchRequest { key, range_end, ..req };

        let (created, subscription) = Subscription::new(self.shared.clone(), space.clone(), req)?;
        // A seal ends only the watches that are already registered.
        space.check_serving()?;
        Ok(Watch::new(created, Box::new(subscription)))
    }

    /// Returns the number of watchers of the key space.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible.
    pub fn watchers(&self, access: &Access) -> Result<usize, StoreError> {
        Ok(self.resolve_space(access)?.dispatcher.len())
    }

    /// Returns the IDs of the key space's leases.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible.
    pub fn leases(&self, access: &Access) -> Result<Vec<i64>, StoreError> {
        let space = self.resolve_space(access)?;
        space.begin_read()?;
        Ok(space.leases.lock().keys().copied().collect())
    }

    /// Returns the remaining TTL of a lease at `now_millis`. It is -1 if the lease does not exist.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible.
    pub fn lease_time_to_live(
        &self,
        access: &Access,
        id: i64,
        keys: bool,
        now_millis: i64,
    ) -> Result<pb::LeaseTimeToLiveResponse, StoreError> {
        let space = self.resolve_space(access)?;
        space.begin_read()?;

        let leases = space.leases.lock();
        let header = header(self.revision());
        let Some(lease) = leases.get(&id) else {
            return Ok(pb::LeaseTimeToLiveResponse {
                header,
                id,
                ttl: -1,
                ..Default::default()
            });
        };

        let remaining = lease.record.deadline.saturating_sub(now_millis).max(0) / 1000;
        let attached = if keys {
            lease.keys.iter().cloned().collect()
        } else {
            Vec::new()
        };
        let ttl = remaining.min(lease.record.ttl);
        Ok(pb::LeaseTimeToLiveResponse {
            header,
            id,
            ttl,
            granted_ttl: lease.record.ttl,
            keys: attached,
        })
    }
}

enum ReadAttempt {
    Done(pb::RangeResponse),
    /// The range has this cost, which is more than this attempt may use.
    TooLarge(u64),
    /// A concurrent compaction invalidated the read.
    Retry,
}

fn try_range(shared: &Shared, space: &Space, req: &pb::RangeRequest, max_cost: u64) -> Result<ReadAttempt, StoreError> {
    shared.metrics.ranges.inc();
    let _guard = shared.install_lock.read();
    let generation = space.begin_read()?;

    let view = published_view(shared, space);
    let at = view.read_revision(req)?;
    let matches = view.find(req, at);
    let cost = matches.cost(req);
    if cost > max_cost {
        return Ok(ReadAttempt::TooLarge(cost));
    }

    let response = view.build_response(req, matches)?;
    // Check this last: versions are removed only after the compact revision has advanced or the key space was closed.
    space.validate_read(generation)?;
    match response {
        Some(response) if space.compact_revision() <= at => Ok(ReadAttempt::Done(response)),
        Some(_) | None => Ok(ReadAttempt::Retry),
    }
}

/// Returns the part of a key space's memory for large reads that a read of `cost` bytes reserves.
fn large_read_share(cost: u64) -> u32 {
    u32::try_from(cost)
        .unwrap_or(u32::MAX)
        .clamp(MIN_LARGE_READ_BYTES, LARGE_READ_BYTES)
}

async fn run_large_read<T: Send + 'static>(
    space: &Space,
    share: u32,
    read: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    // The semaphore is never closed.
    let permit = Arc::clone(&space.large_read_permits).acquire_many_owned(share).await;
    // The permit is released only after the read, which continues even if the caller cancels, and only once the caller
    // has taken the result.
    let work = run_blocking(move || (read(), permit));
    work.await.map_or(Err(StoreError::Stopped), |(result, _permit)| result)
}
