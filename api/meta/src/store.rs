//! Limits, fences and status of the store, which appear both in API objects and in the storage crates.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Quota and write rate limit of one key space. 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreLimits {
    /// Maximum total size of the live keys and their latest values, in bytes. Kubernetes Events do not count.
    pub bytes: u64,
    /// Maximum number of live keys, without Kubernetes Events. The same limit applies to leases.
    pub keys: u64,
    /// Maximum number of write commands per second that each server accepts.
    pub writes_per_second: u32,
}

impl StoreLimits {
    /// Returns true if no limit is set.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// The host epochs that a key space accepts (docs/design/failover.md#the-fence). Both numbers only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostFence {
    /// Lowest accepted epoch.
    pub epoch: u64,
    /// The epochs above `epoch` are rejected up to and including this one. They belonged to former standbys.
    pub revoked_through: u64,
}

impl HostFence {
    /// Returns the fence that rejects exactly the epochs below `epoch`.
    pub const fn at(epoch: u64) -> Self {
        Self {
            epoch,
            revoked_through: 0,
        }
    }

    /// Returns true if a host with `epoch` may use the key space.
    pub const fn admits(self, epoch: u64) -> bool {
        epoch == self.epoch || (epoch > self.epoch && epoch > self.revoked_through)
    }

    /// Returns this fence after it was raised to `other`. The order of several calls does not matter.
    #[must_use]
    pub fn raised_to(self, other: Self) -> Self {
        Self {
            epoch: self.epoch.max(other.epoch),
            revoked_through: self.revoked_through.max(other.revoked_through),
        }
    }
}

/// State of one Raft group on one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupProgress {
    /// Group ID: 0 for the management group, 1 for the tenant group.
    pub group: u32,
    /// Raft state: `Leader`, `Follower`, `Learner` or `Candidate`.
    pub role: String,
    /// Current Raft term.
    pub term: u64,
    /// Name of the leader as known to this server, or empty if it knows of none.
    pub leader: String,
    /// Last applied log index.
    pub applied_index: u64,
    /// Store revision.
    pub revision: i64,
    /// Number of entries by which the server lags behind the leader's applied index, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
}
