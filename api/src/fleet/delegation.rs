//! The delegation of tenant clusters to the registry of their regional store group.

use crate::meta::{Object, is_default};
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Interval between the heartbeats of a regional registry.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// Age of its last heartbeat at which a regional registry counts as cut off.
pub const CUT_OFF_AFTER: Duration = Duration::from_secs(15);
/// Number of heartbeats of a region of which the last is sure to cover the changes before the first was read.
pub const HEARTBEATS_TO_CATCH_UP: usize = 3;

/// Records that a region reconciles a tenant cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Delegation {
    /// ID of the store group.
    pub group: u32,
    /// Generation of the group's registry.
    pub generation: u64,
    /// Time of the handover.
    pub since: Timestamp,
    /// Time at which the management group asked for it back.
    #[serde(skip_serializing_if = "is_default")]
    pub recalled_at: Option<Timestamp>,
}

/// Returns true if the controllers of `registry` act on a tenant cluster that has `delegation` in that registry. `None`
/// is the registry of the management group. While a tenant cluster is being taken back, neither acts on it.
pub fn is_reconciled_by(delegation: Option<Delegation>, registry: Option<u32>) -> bool {
    delegation.map(|d| d.group) == registry && delegation.is_none_or(|d| d.recalled_at.is_none())
}

/// The registry of the store group whose ID is the object's name. The registry has a copy once it is filled.
pub type RegionalRegistry = Object<RegionalRegistrySpec, ()>;

/// The identity of a regional registry. Every copy to the management group requires the revision of this object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RegionalRegistrySpec {
    /// ID of the store group.
    pub group: u32,
    /// Region of its voters.
    pub region: String,
    /// Raising it voids all delegations and allowances, and the contents of the registry. It is never reused.
    pub generation: u64,
    /// Fencing token of the lease under which the sync runs, or 0 if it has not yet run in this generation.
    pub holder: i64,
}

impl RegionalRegistrySpec {
    /// Starts a new generation. It is derived from the time, so that it is also new after a restore from a backup.
    pub fn raise(&mut self, now: Timestamp) {
        self.generation = now.as_millis().unsigned_abs().max(self.generation + 1);
        self.holder = 0;
    }

    /// Returns true if the group has had no contact in this generation, as after a write-off.
    pub const fn is_void(&self) -> bool {
        self.holder == 0
    }
}

/// The heartbeat of the [`RegionalRegistry`] with the same name. Only the management group has it.
pub type RegistryHeartbeat = Object<RegistryHeartbeatSpec, ()>;

/// The last contact with a regional registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RegistryHeartbeatSpec {
    /// Region of the registry.
    pub region: String,
    /// Time up to which the registry's changes have been copied.
    pub synced_at: Timestamp,
    /// True if the region could not copy all of those changes.
    #[serde(skip_serializing_if = "is_default")]
    pub incomplete: bool,
}

impl RegistryHeartbeatSpec {
    /// Returns the time of the last contact, if the registry counts as cut off.
    pub fn cut_off_since(&self, now: Timestamp) -> Option<Timestamp> {
        (self.synced_at.plus(CUT_OFF_AFTER) <= now).then_some(self.synced_at)
    }

    /// Returns true if the management group has all but the last [`CUT_OFF_AFTER`] of the registry's changes.
    pub fn is_caught_up(&self, now: Timestamp) -> bool {
        !self.incomplete && self.cut_off_since(now).is_none()
    }
}
