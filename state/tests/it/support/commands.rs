//! Proptest strategies for commands of several tenants, and hashes for comparing state machines.

use hanse_state::mvcc::Machine;
use hanse_state::mvcc::feature_level;
use hanse_state::pb::command::{self, command::Op, restore_space::Action};
use hanse_state::pb::{self, Command, request_op::Request};
use hanse_state::{Access, KeySpace, StoreError};
use proptest::prelude::*;

pub(crate) fn space(tenant: u8) -> KeySpace {
    KeySpace::Tenant(format!("t{tenant}"))
}

pub(crate) fn key_name(key: u8) -> bytes::Bytes {
    vec![b'k', key].into()
}

pub(crate) fn put_op(key: u8, value: u8, lease: i64) -> pb::RequestOp {
    let put = pb::PutRequest {
        key: key_name(key),
        value: vec![value].into(),
        lease,
        prev_kv: true,
        ..Default::default()
    };
    pb::RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

pub(crate) fn delete_op(from: u8, to: u8) -> pb::RequestOp {
    let delete = pb::DeleteRangeRequest {
        key: key_name(from),
        range_end: key_name(to),
        prev_kv: true,
    };
    pb::RequestOp {
        request: Some(Request::RequestDeleteRange(delete)),
    }
}

/// Keys that the limits of a key space treat differently.
const KEYS_OF_EACH_SHARE: [&str; 3] = ["/registry/events/a", "/registry/namespaces/a", "/registry/pods/a"];

/// Returns a transaction that puts a value of `size` bytes.
pub(crate) fn sized_put(key: &str, size: usize) -> Op {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        value: vec![0; size].into(),
        ..Default::default()
    };
    single_op(Request::RequestPut(put))
}

/// Returns a transaction with one operation.
pub(crate) fn single_op(request: Request) -> Op {
    Op::Txn(pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    })
}

/// Generates an arbitrary command for one of several tenants.
pub(crate) fn any_command() -> impl Strategy<Value = Command> {
    let op = prop_oneof![
        8 => (0u8..6, any::<u8>(), 0i64..4).prop_map(|(key, value, lease)| {
            Op::Txn(pb::TxnRequest { success: vec![put_op(key, value, lease)], ..Default::default() })
        }),
        3 => (0u8..6, 0u8..6, any::<u8>(), 6u8..9).prop_map(|(from, to, value, key)| {
            Op::Txn(pb::TxnRequest { success: vec![delete_op(from, to), put_op(key, value, 0)], ..Default::default() })
        }),
        3 => (proptest::sample::select(&KEYS_OF_EACH_SHARE), 0usize..60).prop_map(|(key, size)| sized_put(key, size)),
        2 => (1i64..4, 1i64..40).prop_map(|(id, ttl_seconds)| Op::LeaseGrant(command::LeaseGrant { id, ttl_seconds })),
        1 => (1i64..4).prop_map(|id| Op::LeaseRevoke(command::LeaseRevoke { id })),
        1 => (1i64..4).prop_map(|id| Op::LeaseKeepAlive(command::LeaseKeepAlive { id })),
        1 => (0u32..4).prop_map(|limit| Op::ExpireLeases(command::ExpireLeases { limit })),
        1 => Just(Op::ExtendLeases(command::ExtendLeases {})),
        1 => (1i64..40).prop_map(|revision| Op::Compact(command::Compact { revision })),
        1 => (0u64..4, 0u64..4)
            .prop_map(|(epoch, revoked_through)| Op::SetFence(command::SetFence { epoch, revoked_through })),
        1 => (0u64..3, 0i32..3, any::<bool>())
            .prop_map(|(member, kind, raised)| Op::SetAlarm(command::SetAlarm { member, kind, raised })),
        3 => (0u64..500, 0u64..4).prop_map(|(bytes, keys)| {
            Op::SetLimits(command::SetLimits { bytes, keys, writes_per_second: 7 })
        }),
        3 => Just(feature_level::raise()),
    ];
    let op = prop_oneof![60 => op, 1 => Just(Op::DropSpace(command::DropSpace {}))];
    (0u8..3, 0i64..60_000, proptest::option::of(0u64..5), op)
        .prop_map(|(tenant, at, epoch, op)| Machine::command(at, &space(tenant), epoch, op))
}

/// Generates the steps of a restore from rows or from a key space. They may be repeated, incomplete or rejected.
pub(crate) fn any_restore() -> impl Strategy<Value = Vec<Command>> {
    let keys = proptest::collection::btree_map(0u8..6, any::<u8>(), 0..4);
    let source = proptest::option::of(0u8..3);
    let inputs = (0u8..3, 1u64..4, 0i64..60_000, keys, source, 1usize..=4);
    inputs.prop_map(|(tenant, id, at, keys, source, steps)| {
        let row = |(key, value): (&u8, &u8)| pb::KeyValue {
            key: key_name(*key),
            create_revision: 1,
            mod_revision: 1,
            version: 2,
            value: vec![*value].into(),
            lease: 0,
        };
        let fill = match source {
            Some(source) => Action::Copy(command::RestoreCopy {
                source: space(source).tenant().to_owned(),
            }),
            None => Action::Rows(command::RestoreRows {
                keys: keys.iter().map(row).collect(),
            }),
        };
        let actions = [
            Action::Begin(command::RestoreBegin {}),
            fill.clone(),
            fill,
            Action::End(command::RestoreEnd {
                keys: keys.len() as u64,
            }),
        ];
        let step = |action| {
            Op::RestoreSpace(command::RestoreSpace {
                id,
                action: Some(action),
            })
        };
        let ops = actions.into_iter().map(step);
        ops.take(steps)
            .map(|op| Machine::command(at, &space(tenant), None, op))
            .collect()
    })
}

/// Generates a command sequence in which restores are interleaved with other commands.
pub(crate) fn any_commands() -> impl Strategy<Value = Vec<Command>> {
    let group = prop_oneof![12 => any_command().prop_map(|command| vec![command]), 1 => any_restore()];
    let placement = (group, 0usize..4);
    proptest::collection::vec(placement, 1..70).prop_map(|all| {
        let mut out: Vec<Command> = Vec::new();
        for (group, before) in all {
            // Insert the first command before the most recent ones, and append the rest.
            let at = if group.len() > 1 {
                out.len().saturating_sub(before)
            } else {
                out.len()
            };
            let mut group = group.into_iter();
            out.splice(at..at, group.next());
            out.extend(group);
        }
        out
    })
}

pub(crate) fn hashes(machine: &Machine) -> Vec<Result<(u64, i64), StoreError>> {
    let hash = |tenant| {
        machine
            .hash(&Access {
                space: space(tenant),
                epoch: None,
            })
            .map(|h| (h.hash, h.compact_revision))
    };
    (0..3).map(hash).collect()
}
