//! The part of a tenant cluster's status that says where its objects are stored.

use super::store_group::StoreGroup;
use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The error of a move that a user has aborted.
pub const ABORTED: &str = "the move was aborted on request";

/// Store group of a tenant cluster, and its move to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreStatus {
    /// Name of the store group. Empty until it has a host, and until a new installation has its groups.
    #[serde(skip_serializing_if = "is_default")]
    pub group: String,
    /// Region of that group, if it is regional. The control plane then runs only there.
    #[serde(skip_serializing_if = "is_default")]
    pub region: String,
    /// True if a user has moved it to that group, so that it does not leave for the default one.
    #[serde(skip_serializing_if = "is_default")]
    pub pinned: bool,
    /// The move that is waiting or running.
    #[serde(skip_serializing_if = "is_default")]
    pub migration: Option<MigrationStatus>,
    /// Reason why the last move was not made, or why the running one is delayed.
    #[serde(skip_serializing_if = "is_default")]
    pub error: String,
    /// Time at which the last move failed or was aborted.
    #[serde(skip_serializing_if = "is_default")]
    pub failed_at: Option<Timestamp>,
    /// Times of the latest requests for a move, oldest first.
    #[serde(skip_serializing_if = "is_default")]
    pub requests: Vec<Timestamp>,
    /// Set from the start of the handover to the region of the group, until the tenant cluster has been taken back.
    #[serde(skip_serializing_if = "is_default")]
    pub delegation: Option<super::delegation::Delegation>,
    /// True if that region has confirmed the handover, so that the tenant cluster keeps working when it is cut off.
    #[serde(skip_serializing_if = "is_default")]
    pub autonomous: bool,
    /// Time of the last contact with that region, if it is cut off. The status is as old as this.
    #[serde(skip_serializing_if = "is_default")]
    pub cut_off_since: Option<Timestamp>,
    /// Set while its data is missing and it waits for a restore: the command with which an administrator restores it.
    #[serde(skip_serializing_if = "is_default")]
    pub restore_command: String,
}

impl StoreStatus {
    /// Returns true if the controllers of `registry` act on the tenant cluster. `None` is the management group's.
    pub fn is_reconciled_by(&self, registry: Option<u32>) -> bool {
        super::delegation::is_reconciled_by(self.delegation, registry)
    }

    /// Records that `group` has the data.
    pub fn set_group(&mut self, group: &StoreGroup) {
        if self.group != group.metadata.name {
            // Only the group that lacked the data would withdraw this notice.
            self.restore_command.clear();
        }
        self.group.clone_from(&group.metadata.name);
        self.region = if group.spec.is_regional() {
            group.spec.region.clone()
        } else {
            String::new()
        };
    }

    /// Ends the move without a change of group.
    pub fn fail(&mut self, reason: &str, now: Timestamp) {
        self.migration = None;
        self.error = reason.to_owned();
        self.failed_at = Some(now);
    }
}

/// Progress of a move to another store group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MigrationStatus {
    /// Name of the new group.
    pub target: String,
    /// Current phase.
    pub phase: MigrationPhase,
    /// True if no user asked for it.
    #[serde(skip_serializing_if = "is_default")]
    pub automatic: bool,
    /// Size of what is copied so far.
    pub copied_bytes: u64,
    /// Estimated size of all that is to be copied.
    pub total_bytes: u64,
    /// Time of the last progress. The move is aborted after five minutes without any.
    #[serde(skip_serializing_if = "is_default")]
    pub progressed_at: Option<Timestamp>,
}

/// Phase of a move to another store group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MigrationPhase {
    /// It waits for other moves, or for a restore.
    #[default]
    Pending,
    /// The data is being copied. Writes pause briefly at the end.
    Copying,
    /// The copy is being discarded, unless the new group has taken over already.
    Aborting,
}
