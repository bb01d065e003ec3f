//! The repair of a regional store group that has lost its quorum (docs/design/servers.md#repairing-a-regional-group).

use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Returns the command that repairs the store group `name`.
pub fn repair_command(name: &str) -> String {
    format!("hanse store-group repair {name}")
}

/// The `spec` of a request to the subresource `repair`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RepairRequest {
    /// Server that is to be the only voter. By default, the plan chooses the voters.
    pub on: String,
    /// The `code` of the plan that the caller has confirmed.
    pub code: String,
    /// Set it to withdraw a repair that has not begun, or to stop the restores of one that has.
    pub abort: bool,
}

/// What a repair does, and what it loses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RepairPlan {
    /// The generation that it begins.
    pub generation: u32,
    /// Server that begins it.
    pub server: String,
    /// Raft node ID of that server.
    pub server_id: u64,
    /// True if the group continues from the replica of that server. Otherwise it starts without data.
    pub from_replica: bool,
    /// Name of the scheduled backup from which the tenant clusters without data are restored, if there is one.
    #[serde(skip_serializing_if = "is_default")]
    pub backup: String,
    /// Region of the group afterwards.
    pub region: String,
    /// Its region before, if it leaves that.
    #[serde(skip_serializing_if = "is_default")]
    pub former_region: String,
    /// Its voters afterwards.
    pub voters: Vec<String>,
    /// Its learner afterwards, if it keeps it.
    #[serde(skip_serializing_if = "is_default")]
    pub learner: String,
    /// Description of the data from which the group continues.
    pub source: String,
    /// Descriptions of what is lost.
    pub losses: Vec<String>,
    /// Identifies the source and the servers. A request must repeat it.
    pub code: String,
}

/// Phase of a repair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RepairPhase {
    /// The chosen server checks the plan and reads the backup. Nothing has changed yet.
    #[default]
    Requested,
    /// The former replicas are given up, and the new generation is starting.
    Starting,
    /// The group serves, and its leader restores the tenant clusters that have no data.
    Restoring,
    /// It has ended, and the group serves.
    Completed,
    /// It has ended without changing anything.
    Failed,
}

/// The latest repair of a store group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreRepair {
    /// Current phase.
    pub phase: RepairPhase,
    /// What it waits for, why it has failed, or what it has left undone.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// Time of the request.
    pub requested_at: Timestamp,
    /// Server that the request has named, if any.
    #[serde(skip_serializing_if = "is_default")]
    pub on: String,
    /// The plan that was confirmed.
    pub plan: RepairPlan,
    /// Names of the backups that this repair and earlier ones have found damaged. Plans skip them.
    #[serde(skip_serializing_if = "is_default")]
    pub damaged_backups: Vec<String>,
}

impl StoreRepair {
    /// Returns true if it has not ended.
    pub const fn is_active(&self) -> bool {
        !matches!(self.phase, RepairPhase::Completed | RepairPhase::Failed)
    }

    /// Returns true if `other` is the same request, in the same phase.
    pub fn is_same_step(&self, other: &Self) -> bool {
        self.requested_at == other.requested_at && self.plan == other.plan && self.phase == other.phase
    }

    /// Moves on to `phase`.
    pub fn enter(&mut self, phase: RepairPhase, message: &str) {
        self.phase = phase;
        message.clone_into(&mut self.message);
    }

    /// Ends it on request.
    ///
    /// # Errors
    ///
    /// Returns the reason if it cannot be ended in this phase.
    pub fn abort(&mut self) -> Result<(), &'static str> {
        match self.phase {
            RepairPhase::Requested => self.enter(RepairPhase::Failed, "it was aborted on request"),
            RepairPhase::Restoring => self.enter(RepairPhase::Completed, "its restores were aborted on request"),
            RepairPhase::Starting => {
                return Err("it has given up the former replicas; wait, or repeat it if one of its servers is lost");
            }
            RepairPhase::Completed | RepairPhase::Failed => return Err("it has ended"),
        }
        Ok(())
    }
}
