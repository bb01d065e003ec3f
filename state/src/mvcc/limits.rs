//! Storage quotas and write rate limits per key space, so that a full or noisy tenant does not affect others.
//!
//! Limits are replicated state, so they apply only to usage that all members agree on: live keys and their current
//! values. History does not count, because members prune it independently. The etcd API layer compacts it when it grows
//! too large (see [`MAX_HISTORY_FACTOR`]).

use crate::error::StoreError;
use crate::key_space::Access;
use crate::mvcc::Machine;
use crate::mvcc::index::{Index, stored_bytes};
use crate::mvcc::space::Space;
use crate::pb::command::SetLimits;
use hanse_meta::StoreLimits;

/// Maximum size of a key space's history, as a multiple of its byte quota. It is compacted at half of that size.
pub const MAX_HISTORY_FACTOR: u64 = 3;

/// Converts limits to the command that sets them.
pub const fn limits_command(limits: StoreLimits) -> SetLimits {
    SetLimits {
        bytes: limits.bytes,
        keys: limits.keys,
        writes_per_second: limits.writes_per_second,
    }
}

/// Size and number of live keys with their current values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveUsage {
    pub(crate) bytes: u64,
    pub(crate) keys: u64,
}

/// Upper bound on how much a transaction grows a key space. Deletes are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Growth {
    pub(crate) bytes: i64,
    pub(crate) keys: i64,
}

impl Growth {
    /// Returns the growth that one put causes.
    pub(crate) fn from_put(index: &Index, key: &[u8], value: usize, keeps_value: bool) -> Self {
        let now = signed(stored_bytes(key.len(), value));
        match index.latest(key).filter(|version| !version.is_tombstone()) {
            Some(_) if keeps_value => Self::default(),
            Some(before) => Self {
                bytes: now - signed(before.stored_bytes(key)),
                keys: 0,
            },
            None => Self { bytes: now, keys: 1 },
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            keys: self.keys.saturating_add(other.keys),
        }
    }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns true if the growth stays within `limit`. Writes that do not grow always fit, so a full key space can still
/// be updated.
fn fits(used: u64, delta: i64, limit: u64) -> bool {
    limit == 0 || delta <= 0 || used.saturating_add(delta.unsigned_abs()) <= limit
}

impl Space {
    /// Rejects growth that would exceed the key space's quota.
    pub(crate) fn check_limits(&self, growth: impl FnOnce() -> Growth) -> Result<(), StoreError> {
        let limits = *self.limits.lock();
        if limits.bytes == 0 && limits.keys == 0 {
            return Ok(());
        }
        let (live, growth) = (self.live(), growth());
        if fits(live.bytes, growth.bytes, limits.bytes) && fits(live.keys, growth.keys, limits.keys) {
            Ok(())
        } else {
            Err(StoreError::NoSpace)
        }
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
        std::mem::replace(&mut *self.limits.lock(), limits) != limits
    }
}

impl Machine {
    /// Returns the limits of the key space.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible.
    pub fn limits(&self, access: &Access) -> Result<StoreLimits, StoreError> {
        Ok(*self.resolve_space(access)?.limits.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::KeySpace;

    fn limited(bytes: u64, keys: u64) -> Space {
        let space = Space::new(
            crate::keys::GroupId::TENANTS,
            KeySpace::Tenant("t".into()),
            Space::default_record(),
        );
        let set = SetLimits {
            bytes,
            keys,
            writes_per_second: 0,
        };
        assert!(space.set_limits(&set));
        assert!(!space.set_limits(&set));
        space
    }

    #[test]
    fn limits_apply_independently_and_only_to_growth() {
        let grow = |bytes, keys| move || Growth { bytes, keys };
        let space = limited(100, 0);
        assert_eq!(space.check_limits(grow(100, 1_000_000)), Ok(()));
        assert_eq!(space.check_limits(grow(101, 0)), Err(StoreError::NoSpace));
        let space = limited(0, 2);
        assert_eq!(space.check_limits(grow(1 << 40, 2)), Ok(()));
        assert_eq!(space.check_limits(grow(1, 3)), Err(StoreError::NoSpace));
        assert_eq!(space.check_limits(grow(-5, 0)), Ok(()));
        assert_eq!(space.check_lease_limit(), Ok(()));
    }

    #[test]
    fn put_growth_is_relative_to_the_replaced_value() {
        let mut index = Index::default();
        let version = crate::mvcc::index::Version {
            modified: 2,
            created: 2,
            version: 1,
            lease: 0,
            size: 10,
        };
        assert_eq!(
            Growth::from_put(&index, b"key", 10, false),
            Growth { bytes: 112, keys: 1 }
        );
        index.push(b"key", version);
        assert_eq!(
            Growth::from_put(&index, b"key", 4, false),
            Growth { bytes: -6, keys: 0 }
        );
        assert_eq!(Growth::from_put(&index, b"key", 0, true), Growth::default());
        assert_eq!(index.live(), LiveUsage { bytes: 112, keys: 1 });
        index.push(b"key", crate::mvcc::index::Version::tombstone(3));
        assert_eq!(index.live(), LiveUsage::default());
        assert_eq!(
            Growth::from_put(&index, b"key", 4, false),
            Growth { bytes: 106, keys: 1 }
        );
    }
}
