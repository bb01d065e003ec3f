//! The feature level of a group, which determines the formats that its members may use. It is replicated state and
//! never decreases.
//!
//! A binary supports all levels up to its own. Commands and records of a level are not produced until the group has
//! reached it, and the leader raises the level only when every member supports it. Adjacent versions can therefore run
//! together during a rolling upgrade, and a downgrade is possible until the level is raised.
//!
//! - Level 1: the initial formats.
//! - Level 2: key space limits (the `SetLimits` command and key space records of format 2).
//! - Level 3: restore of a single key space (the `RestoreSpace` command and key space records of format 3).
//! - Level 4: transactions and leases that exceed their [budget](super::budget) are rejected, and the first command
//!   after a full restore raises the revision.
//! - Level 5: tenants have keys for their Secrets.
//! - Level 6: further groups, ownership and migration (the `ChangeSpace` command and key space records of format 4).
//! - Level 7: regional groups have a registry.

use crate::engine::Cf;
use crate::engine::Reader;
use crate::error::StoreError;
use crate::keys::{self, GroupId};
use crate::mvcc::Machine;
use crate::mvcc::record::LevelRecord;
use crate::pb::command::{self, command::Op};
use hanse_runtime::fault_injection::simulated_feature_level;

/// Level of a group that has never raised it.
pub const FIRST_LEVEL: u32 = 1;
/// Highest level that this binary supports.
pub const MAX_LEVEL: u32 = 7;
/// Level from which tenants get encryption keys.
pub const ENCRYPTION_LEVEL: u32 = 5;
/// Level from which there can be further groups. They start at this level.
pub const GROUPS_LEVEL: u32 = 6;
/// Level from which servers use the registry of a regional group.
pub const REGIONAL_REGISTRIES: u32 = 7;

/// Returns the highest level that this process supports. It is [`MAX_LEVEL`] unless a test simulates an older release.
pub fn supported_level() -> u32 {
    simulated_feature_level().map_or(MAX_LEVEL, |level| level.clamp(FIRST_LEVEL, MAX_LEVEL))
}

/// Returns the level that introduced `op`, which is the `version` of its command.
pub(crate) fn required_level(op: &Op) -> u32 {
    match op {
        Op::SetLimits(_) => 2,
        Op::RestoreSpace(_) => 3,
        Op::ChangeSpace(_) => GROUPS_LEVEL,
        // A member that does not support the new level must stop.
        Op::SetLevel(set) => set.level.max(2),
        Op::Txn(_)
        | Op::AuditedTxn(_)
        | Op::Compact(_)
        | Op::LeaseGrant(_)
        | Op::LeaseRevoke(_)
        | Op::LeaseKeepAlive(_)
        | Op::ExpireLeases(_)
        | Op::ExtendLeases(_)
        | Op::SetFence(_)
        | Op::DropSpace(_)
        | Op::SetAlarm(_) => FIRST_LEVEL,
    }
}

/// Reads the level of a group. Fails if this binary does not support it.
pub(crate) fn load(group: GroupId, engine: &dyn Reader) -> Result<u32, StoreError> {
    let record = engine.get(Cf::Meta, &keys::meta_key(group, keys::META_LEVEL))?;
    let level = match record {
        Some(raw) => LevelRecord::decode(&raw)?.level,
        None if group > GroupId::TENANTS => GROUPS_LEVEL,
        None => FIRST_LEVEL,
    };
    if level > supported_level() {
        return Err(StoreError::UnsupportedLevel {
            found: level,
            supported: supported_level(),
        });
    }
    Ok(level)
}

/// Returns the command that raises the level to the highest one that this binary supports.
pub fn raise() -> Op {
    Op::SetLevel(command::SetLevel {
        level: supported_level(),
    })
}

impl Machine {
    /// Returns the group's level, including staged commands.
    pub fn level(&self) -> u32 {
        self.stage.lock().level
    }

    /// Checks, before `op` is proposed, that the group has reached the level that it requires.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::LevelTooLow`] if it has not.
    pub fn check_level(&self, op: &Op) -> Result<(), StoreError> {
        check(self.level(), op)
    }
}

pub(crate) fn check(current: u32, op: &Op) -> Result<(), StoreError> {
    let required = required_level(op);
    if required > current && !matches!(op, Op::SetLevel(_)) {
        return Err(StoreError::LevelTooLow { required, current });
    }
    Ok(())
}
