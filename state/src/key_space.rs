//! Access to a key space, and its hash and storage usage.

use crate::keys::KeySpace;
use hanse_meta::StoreLimits;

/// The key space that a request addresses, and the caller's host epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// Key space.
    pub space: KeySpace,
    /// Host epoch of a tenant's control plane. The store rejects requests that the tenant's fence does not admit.
    pub epoch: Option<u64>,
}

impl Access {
    /// Returns access to the registry.
    pub fn registry() -> Self {
        Self {
            space: KeySpace::Registry,
            epoch: None,
        }
    }

    /// Returns access to a tenant's key space without a host epoch, for Hanse itself or an administrator.
    pub fn tenant(id: impl Into<String>) -> Self {
        Self {
            space: KeySpace::Tenant(id.into()),
            epoch: None,
        }
    }

    /// Sets the host epoch.
    #[must_use]
    pub fn with_epoch(mut self, epoch: u64) -> Self {
        self.epoch = Some(epoch);
        self
    }
}

/// Hash of a key space at one revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceHash {
    /// Hash of all versions that can still be read or watched.
    pub hash: u64,
    /// Revision at which the hash was computed.
    pub revision: i64,
    /// Oldest readable revision, or -1 before the first compaction.
    pub compact_revision: i64,
}

/// Storage usage of a key space on one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceUsage {
    /// Size of live keys and their current values in bytes.
    pub live_bytes: u64,
    /// Number of live keys.
    pub live_keys: u64,
    /// The part of `live_bytes` that Kubernetes Events use.
    pub event_bytes: u64,
    /// The part of `live_keys` that are Kubernetes Events.
    pub event_keys: u64,
    /// Limits of the key space.
    pub limits: StoreLimits,
    /// Uncompressed size in bytes of all versions that have not been pruned.
    pub bytes: u64,
    /// Number of keys, including deleted keys that have not been pruned.
    pub keys: usize,
    /// Oldest readable revision, or -1 before the first compaction.
    pub compact_revision: i64,
}
