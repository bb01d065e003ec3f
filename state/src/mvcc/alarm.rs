//! Alarms of a key space. They are replicated state, so all members start rejecting writes at the same log entry.
//!
//! As in etcd, NOSPACE rejects writes that add data, but allows reads, deletes and compactions so that space can be
//! freed. CORRUPT rejects all client writes.

use crate::error::StoreError;
use crate::key_space::{Access, SpaceUsage};
use crate::keys::KeySpace;
use crate::mvcc::record::Alarm;
use crate::mvcc::space::Space;
use crate::mvcc::{Machine, max_growth};
use crate::pb::command::{RestoreSpace, SetAlarm, change_space::Action, command::Op, restore_space};
use crate::pb::{self, AlarmType};

/// Maximum number of alarms per key space: two for each member of the largest practical group.
const MAX_ALARMS: usize = 64;

/// How alarms treat an operation.
struct OpClass {
    /// True if it is a client write, which CORRUPT rejects.
    is_write: bool,
    /// True if it may add data, which NOSPACE rejects.
    grows: bool,
}

fn classify(op: &Op) -> OpClass {
    let client_write = |grows| OpClass { is_write: true, grows };
    let internal = |grows| OpClass { is_write: false, grows };

    match op {
        Op::Txn(txn) => client_write(max_growth(txn) > 0),
        Op::AuditedTxn(_) | Op::LeaseGrant(_) => client_write(true),
        Op::Compact(_) | Op::LeaseRevoke(_) => client_write(false),
        Op::RestoreSpace(restore) => client_write(!is_last_step(restore)),
        // The last page is small and ends a pause, so nothing may delay it.
        Op::ChangeSpace(change) => {
            internal(matches!(&change.action, Some(Action::AddPage(page)) if page.sealed.is_none()))
        }
        Op::LeaseKeepAlive(_)
        | Op::ExpireLeases(_)
        | Op::ExtendLeases(_)
        | Op::SetFence(_)
        | Op::DropSpace(_)
        | Op::SetAlarm(_)
        | Op::SetLimits(_)
        | Op::SetLevel(_) => internal(false),
    }
}

/// Returns true if this is the last step of a restore.
fn is_last_step(restore: &RestoreSpace) -> bool {
    matches!(restore.action, Some(restore_space::Action::End(_)))
}

/// Returns true if a command may increase storage usage.
pub fn may_grow(op: &Op) -> bool {
    classify(op).grows
}

/// Rejects `op` if an active alarm forbids it.
pub(crate) fn check(space: &Space, op: &Op) -> Result<(), StoreError> {
    let alarms = space.alarms.lock();
    if alarms.is_empty() {
        return Ok(());
    }

    let raised = |kind: AlarmType| alarms.iter().any(|alarm| alarm.kind == i32::from(kind));
    let OpClass { is_write, grows } = classify(op);
    if is_write && raised(AlarmType::Corrupt) {
        return Err(StoreError::CorruptAlarm);
    }
    if grows && raised(AlarmType::Nospace) {
        return Err(StoreError::NoSpace);
    }
    Ok(())
}

/// Raises or disarms alarms. Returns false if nothing changed.
pub(crate) fn set(space: &Space, change: &SetAlarm) -> Result<bool, StoreError> {
    let mut alarms = space.alarms.lock();
    let SetAlarm { member, kind, raised } = *change;
    if !raised {
        let before = alarms.len();
        let all_kinds = kind == i32::from(AlarmType::None);
        alarms.retain(|alarm| alarm.member != member || !(all_kinds || alarm.kind == kind));
        return Ok(alarms.len() != before);
    }

    if alarms.len() >= MAX_ALARMS {
        return Err(StoreError::Overloaded);
    }
    Ok(alarms.insert(Alarm { member, kind }))
}

impl Machine {
    /// Returns the active alarms of the key space, ordered by member.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible.
    pub fn alarms(&self, access: &Access) -> Result<Vec<pb::AlarmMember>, StoreError> {
        let space = self.resolve_space(access)?;
        let alarms = space.alarms.lock();
        let to_proto = |alarm: &Alarm| pb::AlarmMember {
            member_id: alarm.member,
            alarm: alarm.kind,
        };
        Ok(alarms.iter().map(to_proto).collect())
    }

    /// Returns the key spaces that have old versions of keys and are not yet compacted to `revision`.
    pub fn spaces_with_history(&self, revision: i64) -> Vec<KeySpace> {
        let has_history = |space: &Space| {
            let usage = space.usage();
            usage.bytes > usage.live_bytes && usage.compact_revision < revision && !space.is_restoring()
        };
        let spaces = self.shared.all_spaces().into_iter();
        spaces
            .filter(|space| has_history(space) && space.check_serving().is_ok())
            .map(|space| space.name.clone())
            .collect()
    }

    /// Returns the storage usage of the key space on this member. This is cheap.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible.
    pub fn usage(&self, access: &Access) -> Result<SpaceUsage, StoreError> {
        Ok(self.resolve_space(access)?.usage())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys;

    fn raise(space: &Space, member: u64, kind: AlarmType) -> Result<bool, StoreError> {
        let kind = kind.into();
        set(
            space,
            &SetAlarm {
                member,
                kind,
                raised: true,
            },
        )
    }

    fn disarm(space: &Space, member: u64, kind: AlarmType) -> bool {
        let kind = kind.into();
        set(
            space,
            &SetAlarm {
                member,
                kind,
                raised: false,
            },
        )
        .unwrap()
    }

    fn txn(op: pb::request_op::Request) -> Op {
        let op = pb::RequestOp { request: Some(op) };
        Op::Txn(pb::TxnRequest {
            success: vec![op],
            ..Default::default()
        })
    }

    #[test]
    fn nospace_alarm_rejects_only_growth() {
        use crate::pb::request_op::Request;
        let space = Space::new(keys::GroupId::MANAGEMENT, KeySpace::Registry, Space::default_record());
        let put = txn(Request::RequestPut(pb::PutRequest::default()));
        let nested = txn(Request::RequestTxn(pb::TxnRequest {
            failure: vec![pb::RequestOp {
                request: Some(Request::RequestPut(pb::PutRequest::default())),
            }],
            ..Default::default()
        }));
        let delete = txn(Request::RequestDeleteRange(pb::DeleteRangeRequest::default()));
        let grant = Op::LeaseGrant(pb::command::LeaseGrant::default());
        let compact = Op::Compact(pb::command::Compact::default());
        let all = [&put, &nested, &grant, &delete, &compact];
        assert!(all.iter().all(|op| check(&space, op).is_ok()));
        assert_eq!(raise(&space, 1, AlarmType::Nospace), Ok(true));
        assert_eq!(raise(&space, 1, AlarmType::Nospace), Ok(false));
        for op in &all[..3] {
            assert_eq!(check(&space, op), Err(StoreError::NoSpace));
        }
        assert!(all[3..].iter().all(|op| check(&space, op).is_ok()));
        assert_eq!(raise(&space, 2, AlarmType::Corrupt), Ok(true));
        assert!(all.iter().all(|op| check(&space, op) == Err(StoreError::CorruptAlarm)));
        assert!(
            !disarm(&space, 1, AlarmType::Corrupt),
            "must not disarm another member's alarm"
        );
        assert!(disarm(&space, 2, AlarmType::None) && disarm(&space, 1, AlarmType::Nospace));
        assert!(all.iter().all(|op| check(&space, op).is_ok()));
    }

    #[test]
    fn alarms_are_bounded() {
        let space = Space::new(keys::GroupId::MANAGEMENT, KeySpace::Registry, Space::default_record());
        for member in 0..MAX_ALARMS as u64 {
            assert_eq!(raise(&space, member, AlarmType::Nospace), Ok(true));
        }
        assert_eq!(raise(&space, 1000, AlarmType::Nospace), Err(StoreError::Overloaded));
    }
}
