//! Reads at the published revision. They run concurrently with the application of commands.

use crate::error::StoreError;
use crate::key_space::Access;
use crate::mvcc::pending_responses::PendingResponses;
use crate::mvcc::space::Space;
use crate::mvcc::txn::TxnPath;
use crate::mvcc::view::{View, header};
use crate::mvcc::watchable::Subscription;
use crate::mvcc::{Machine, Shared, validate};
use crate::pb;
use crate::watch::{Watch, WatchRequest};
use bytes::Bytes;
use std::sync::Arc;

/// Maximum number of attempts when concurrent compactions invalidate a read.
const MAX_ATTEMPTS: usize = 8;
/// Maximum number of values to read on an async worker thread. Larger reads use the blocking pool.
const MAX_INLINE_VALUES: usize = 64;

impl Machine {
    /// Returns the key space of `access`, after checking its group and the host epoch.
    pub(crate) fn resolve_space(&self, access: &Access) -> Result<Arc<Space>, StoreError> {
        access.space.check()?;
        let requested = access.space.group();
        if requested != self.shared.group {
            return Err(StoreError::WrongGroup {
                requested,
                actual: self.shared.group,
            });
        }
        let space = self.shared.space(&access.space);
        space.check_epoch(access.epoch)?;
        Ok(space)
    }

    /// Returns the key space's buffer of pending responses, or `None` if it is inaccessible.
    pub fn pending_responses(&self, access: &Access) -> Option<Arc<PendingResponses>> {
        Some(Arc::clone(&self.resolve_space(access).ok()?.pending_responses))
    }

    /// Reads a range of keys from this member's applied state.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is invalid, the key space is inaccessible, or the revision is compacted or in
    /// the future.
    pub async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        validate::check_range(&req)?;
        let space = self.resolve_space(access)?;
        match try_range(&self.shared, &space, &req, MAX_INLINE_VALUES)? {
            ReadAttempt::Done(response) => Ok(response),
            ReadAttempt::TooLarge | ReadAttempt::Retry => {
                // The semaphore is never closed.
                let permit = Arc::clone(&space.large_read_permits).acquire_owned().await;
                let shared = self.shared.clone();
                let work = move || {
                    // The task owns the permit, because the read continues even if the caller cancels.
                    let _permit = permit;
                    range_blocking(&shared, &space, &req)
                };
                tokio::task::spawn_blocking(work)
                    .await
                    .unwrap_or(Err(StoreError::Stopped))
            }
        }
    }

    /// Executes a read-only transaction (see [`validate::is_read_only`]).
    ///
    /// # Errors
    ///
    /// Returns an error if the request is invalid, the key space is inaccessible, or a revision is compacted or in the
    /// future.
    pub fn read_txn(&self, access: &Access, req: &pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        validate::check_txn(req)?;
        let space = self.resolve_space(access)?;
        let _guard = self.shared.install_lock.read();
        let generation = space.begin_read()?;
        for _ in 0..MAX_ATTEMPTS {
            let view = published_view(&self.shared, &space);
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
    /// Returns an error if the key is empty, or the key space is inaccessible or has too many watchers.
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
        let (created, subscription) = Subscription::new(self.shared.clone(), space, req)?;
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
    /// The range has more values than this attempt may read.
    TooLarge,
    /// A concurrent compaction invalidated the read.
    Retry,
}

/// Returns a view of the key space at the published revision.
pub(crate) fn published_view<'a>(shared: &'a Shared, space: &'a Space) -> View<'a> {
    // The order matters: a compact revision is published only after the revisions below it.
    let compact_revision = space.compact_revision();
    let revision = shared.revision();
    View {
        engine: shared.engine.as_ref(),
        space,
        pending: None,
        at: revision,
        revision,
        compact_revision,
    }
}

fn try_range(
    shared: &Shared,
    space: &Space,
    req: &pb::RangeRequest,
    max_values: usize,
) -> Result<ReadAttempt, StoreError> {
    shared.metrics.ranges.inc();
    let _guard = shared.install_lock.read();
    let generation = space.begin_read()?;
    let view = published_view(shared, space);
    let at = view.read_revision(req)?;
    let matches = view.find(req, at);
    if matches.value_count(req) > max_values {
        return Ok(ReadAttempt::TooLarge);
    }
    let response = view.build_response(req, matches)?;
    // Check this last: versions are removed only after the compact revision has advanced or the key space was closed.
    space.validate_read(generation)?;
    match response {
        Some(response) if space.compact_revision() <= at => Ok(ReadAttempt::Done(response)),
        Some(_) | None => Ok(ReadAttempt::Retry),
    }
}

fn range_blocking(shared: &Shared, space: &Space, req: &pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
    for _ in 0..MAX_ATTEMPTS {
        if let ReadAttempt::Done(response) = try_range(shared, space, req, usize::MAX)? {
            return Ok(response);
        }
    }
    Err(StoreError::Compacted {
        compact_revision: space.compact_revision(),
    })
}
