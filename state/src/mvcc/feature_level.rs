//! The feature level of a group, which determines the formats that its members may use. It is replicated state and
//! never decreases.
//!
//! A binary supports all levels up to its own. Commands and records of a level are not produced until the group has
//! reached it, and the leader raises the level only when every member supports it. Adjacent versions can therefore run
//! together during a rolling upgrade, and a downgrade is possible until the level is raised.
//!
//! There is only one level so far. Data from before it has another [format version](hanse_base::format).

use crate::engine::Cf;
use crate::engine::Reader;
use crate::error::StoreError;
use crate::keys::{self, GroupId};
use crate::mvcc::Machine;
use crate::mvcc::record::LevelRecord;
use crate::pb::command::{self, command::Op};
use hanse_base::fault_injection::simulated_feature_level;

/// Level of a group that has never raised it.
pub const FIRST_LEVEL: u32 = 1;
/// Highest level that this binary supports.
pub const MAX_LEVEL: u32 = 1;

/// Returns the highest level that this process supports. It is [`MAX_LEVEL`] unless a test simulates another release.
pub fn supported_level() -> u32 {
    simulated_feature_level().map_or(MAX_LEVEL, |level| level.max(FIRST_LEVEL))
}

/// Returns the level that introduced `op`, which is the `version` of its command.
pub(crate) fn required_level(op: &Op) -> u32 {
    match op {
        // A member that does not support the new level must stop.
        Op::SetLevel(set) => set.level,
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
        | Op::SetLimits(_)
        | Op::RestoreSpace(_)
        | Op::ChangeSpace(_)
        | Op::SetAlarm(_) => FIRST_LEVEL,
    }
}

/// Reads the level of a group. Fails if this binary does not support it.
pub(crate) fn load(group: GroupId, engine: &dyn Reader) -> Result<u32, StoreError> {
    let record = engine.get(Cf::Meta, &keys::meta_key(group, keys::META_LEVEL))?;
    let level = match record {
        Some(raw) => LevelRecord::decode(&raw)?.level,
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
        match required_level(op) {
            // Reading the level would wait for the batch that is being applied.
            FIRST_LEVEL => Ok(()),
            required => check(self.level(), required),
        }
    }
}

/// Rejects a command of the level `required` in a group at the level `current`.
pub(crate) const fn check(current: u32, required: u32) -> Result<(), StoreError> {
    if required > current {
        return Err(StoreError::LevelTooLow { required, current });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{MemoryEngine, SharedEngine, WriteBatch};
    use std::sync::Arc;

    #[test]
    fn command_is_rejected_until_the_group_has_its_level() {
        let error = check(FIRST_LEVEL, FIRST_LEVEL + 1).unwrap_err();
        assert!(error.to_string().contains("upgrade all servers"), "{error}");
        assert_eq!(check(FIRST_LEVEL + 1, FIRST_LEVEL + 1), Ok(()));
    }

    #[test]
    fn data_of_a_higher_level_is_refused() {
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        let key = keys::meta_key(GroupId::TENANTS, keys::META_LEVEL);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Meta, key, LevelRecord { level: MAX_LEVEL + 1 }.encode());
        engine.write(batch, false).unwrap();

        let opened = Machine::open(GroupId::TENANTS, engine);
        assert!(matches!(opened, Err(StoreError::UnsupportedLevel { .. })));
    }
}
