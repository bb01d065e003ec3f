//! Storage quotas and write rate limits per key space, so that a full or noisy tenant does not affect others.
//!
//! Limits are replicated state, so they apply only to usage that all members agree on: live keys and their current
//! values. History does not count, because members prune it independently. The etcd API layer compacts it when it grows
//! too large (see [`MAX_HISTORY_FACTOR`]).
//!
//! A full key space must stay repairable, so three kinds of writes have space beyond the limits:
//!
//! - Kubernetes Events have limits of their own, and count against nothing else.
//! - Existing keys may grow into a reserve, because Kubernetes marks many objects before it deletes them. The less is
//!   left of the reserve, the less one write may take. Large updates are thus rejected long before these marks are.
//!   If the limit was lowered below the usage, the reserve begins at the lowest usage since then.
//! - The keys that the control plane needs always have a minimum share, whatever the other keys use.

use crate::error::StoreError;
use crate::key_space::Access;
use crate::mvcc::Machine;
use crate::mvcc::index::{Index, stored_bytes};
use crate::mvcc::shares::{LiveUsage, Shares};
use crate::mvcc::space::Space;
use crate::pb::command::SetLimits;
use crate::pb::request_op::Request;
use crate::pb::{PutRequest, RequestOp, TxnRequest};
use hanse_meta::StoreLimits;

/// Maximum size of a key space's history, as a multiple of its byte quota. It is compacted at half of that size.
pub const MAX_HISTORY_FACTOR: u64 = 3;

/// The limits of Events are those of the key space, divided by this.
const EVENTS_DIVISOR: u64 = 4;
/// The reserve is the byte limit, divided by this.
const RESERVE_DIVISOR: u64 = 8;
/// The minimum share of the system keys is the limits, divided by this.
const SYSTEM_DIVISOR: u64 = 16;
/// Number of system keys that fit under any limit. A new control plane has a few hundred.
const MIN_SYSTEM_KEYS: u64 = 1000;
/// Bytes that one write may take from an unused reserve.
const MAX_RESERVE_STEP: u64 = 4096;

/// Returns the limits of the Kubernetes Events in a key space with `limits`.
pub const fn event_limits(limits: StoreLimits) -> StoreLimits {
    StoreLimits {
        bytes: limits.bytes.div_ceil(EVENTS_DIVISOR),
        keys: limits.keys.div_ceil(EVENTS_DIVISOR),
        ..limits
    }
}

/// Returns how much the system keys may use even if the key space is full.
fn system_minimum(limits: StoreLimits) -> StoreLimits {
    let keys = match limits.keys {
        0 => 0,
        keys => keys.div_ceil(SYSTEM_DIVISOR).max(MIN_SYSTEM_KEYS),
    };
    StoreLimits {
        bytes: limits.bytes.div_ceil(SYSTEM_DIVISOR),
        keys,
        ..limits
    }
}

/// Returns the most that a key space can come to hold while it has `limits`, apart from Events. 0 means no limit.
pub fn capacity(limits: StoreLimits) -> StoreLimits {
    let system = system_minimum(limits);
    let reserve = limits.bytes / RESERVE_DIVISOR;
    StoreLimits {
        bytes: limits.bytes.saturating_add(reserve).saturating_add(system.bytes),
        keys: limits.keys.saturating_add(system.keys),
        ..limits
    }
}

/// Returns the usage in bytes at which the reserve of a byte `limit` is used up, if there is no excess.
const fn end_of_reserve(limit: u64) -> u64 {
    match limit {
        0 => u64::MAX,
        _ => limit.saturating_add(limit / RESERVE_DIVISOR),
    }
}

/// Returns the number of bytes that one write may take from the reserve. It falls to 0 as the reserve is used up.
fn reserve_step(used: u64, limit: u64) -> u64 {
    let reserve = limit / RESERVE_DIVISOR;
    let left = reserve.saturating_sub(used.saturating_sub(limit));
    let step = left.saturating_mul(MAX_RESERVE_STEP).checked_div(reserve);
    step.unwrap_or(0).min(left)
}

/// Converts limits to the command that sets them.
pub const fn limits_command(limits: StoreLimits) -> SetLimits {
    SetLimits {
        bytes: limits.bytes,
        keys: limits.keys,
        writes_per_second: limits.writes_per_second,
    }
}

impl LiveUsage {
    /// Returns true if `growth` can be added within `limits`.
    const fn has_space_for(self, growth: Self, limits: StoreLimits) -> bool {
        fits(self.bytes, growth.bytes, limits.bytes) && fits(self.keys, growth.keys, limits.keys)
    }
}

impl Shares<LiveUsage> {
    /// Returns the number of bytes above the byte limit.
    const fn bytes_above(self, limits: StoreLimits) -> u64 {
        match limits.bytes {
            0 => 0,
            limit => self.without_events().bytes.saturating_sub(limit),
        }
    }
}

/// Returns true if the growth stays within `limit`. Writes that do not grow always fit, so a full key space can still
/// be updated.
const fn fits(used: u64, growth: u64, limit: u64) -> bool {
    limit == 0 || growth == 0 || used.saturating_add(growth) <= limit
}

/// Returns an upper bound on how much `puts` add to each share. A put that shrinks its key does not pay for another,
/// or a transaction could move space from one share to the next.
fn growth(index: &Index, puts: &[&PutRequest]) -> Shares<LiveUsage> {
    let mut growth = Shares::<LiveUsage>::default();
    for put in puts.iter().filter(|put| !put.ignore_value) {
        let size = stored_bytes(put.key.len(), put.value.len());
        let added = match index.latest(&put.key).filter(|version| !version.is_tombstone()) {
            Some(before) => LiveUsage {
                bytes: size.saturating_sub(before.stored_bytes(&put.key)),
                keys: 0,
            },
            None => LiveUsage { bytes: size, keys: 1 },
        };

        let share = growth.of_key(&put.key);
        *share = share.plus(added);
    }
    growth
}

/// Returns true if `put` may be a step of a deletion: it makes an existing key smaller, or a little larger. Heartbeats
/// and the renewals of leases keep their size.
fn may_lead_to_deletion(index: &Index, put: &PutRequest) -> bool {
    let Some(before) = index.latest(&put.key).filter(|version| !version.is_tombstone()) else {
        return false;
    };
    let before = before.stored_bytes(&put.key);
    let after = stored_bytes(put.key.len(), put.value.len());
    !put.ignore_value && after != before && after.saturating_sub(before) <= MAX_RESERVE_STEP
}

/// Returns true if a key space with `limits` accepts a write. Up to `excess_bytes` do not count against its reserve.
fn accepts(limits: StoreLimits, excess_bytes: u64, used: Shares<LiveUsage>, growth: Shares<LiveUsage>) -> bool {
    if !used.events.has_space_for(growth.events, event_limits(limits)) {
        return false;
    }

    let total = used.without_events();
    let added = growth.without_events();
    let step = reserve_step(total.bytes.saturating_sub(excess_bytes), limits.bytes);
    let fits_reserve = added.keys == 0 && added.bytes <= step;
    let is_system_write = growth.workloads == LiveUsage::default();

    total.has_space_for(added, limits)
        || fits_reserve
        || is_system_write && used.system.has_space_for(growth.system, system_minimum(limits))
}

impl Space {
    /// Rejects puts that would exceed the key space's quota.
    pub(crate) fn check_limits(&self, puts: &[&PutRequest]) -> Result<(), StoreError> {
        let limits = *self.limits.lock();
        if limits.bytes == 0 && limits.keys == 0 {
            return Ok(());
        }

        let excess_bytes = *self.excess_bytes.lock();
        let index = self.index.read();
        if accepts(limits, excess_bytes, index.live(), growth(&index, puts)) {
            Ok(())
        } else {
            Err(StoreError::NoSpace)
        }
    }

    /// Takes what was deleted off the excess, so that the key space cannot grow back. It must precede every write that
    /// may add data. Returns true if the excess has changed.
    pub(crate) fn reduce_excess(&self) -> bool {
        let before = *self.excess_bytes.lock();
        if before == 0 {
            return false;
        }

        let limits = *self.limits.lock();
        let after = before.min(self.index.read().live().bytes_above(limits));
        *self.excess_bytes.lock() = after;
        after != before
    }

    /// Rejects a new lease if the number of leases would exceed the key limit.
    pub(crate) fn check_lease_limit(&self) -> Result<(), StoreError> {
        let limits = *self.limits.lock();
        let leases = self.leases.lock().len() as u64;
        if fits(leases, 1, limits.keys) {
            Ok(())
        } else {
            Err(StoreError::NoSpace)
        }
    }

    /// Sets the limits. Returns false if they did not change.
    pub(crate) fn set_limits(&self, set: &SetLimits) -> bool {
        let SetLimits {
            bytes,
            keys,
            writes_per_second,
        } = *set;
        let limits = StoreLimits {
            bytes,
            keys,
            writes_per_second,
        };

        let before = std::mem::replace(&mut *self.limits.lock(), limits);
        if before.bytes != limits.bytes {
            let above = self.index.read().live().bytes_above(limits);
            let mut excess_bytes = self.excess_bytes.lock();

            // Users choose their own limit, so a change must not move the end of the reserve further out.
            let end = end_of_reserve(before.bytes).saturating_add(*excess_bytes);
            *excess_bytes = above.min(end.saturating_sub(end_of_reserve(limits.bytes)));
        }
        before != limits
    }
}

impl Machine {
    /// Returns true if every put of a transaction may be a step of a deletion, such as the mark that Kubernetes sets
    /// first. It judges by this member's state, which may lag.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible.
    pub fn is_cleanup(&self, access: &Access, txn: &TxnRequest) -> Result<bool, StoreError> {
        let space = self.resolve_space(access)?;
        let index = space.index.read();
        let is_step = |op: &RequestOp| match &op.request {
            Some(Request::RequestPut(put)) => may_lead_to_deletion(&index, put),
            Some(Request::RequestTxn(_)) => false,
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => true,
        };
        Ok(txn.success.iter().chain(&txn.failure).all(is_step))
    }

    /// Returns the limits of the key space.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible.
    pub fn limits(&self, access: &Access) -> Result<StoreLimits, StoreError> {
        Ok(*self.resolve_space(access)?.limits.lock())
    }
}
