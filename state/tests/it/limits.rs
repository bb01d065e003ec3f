//! Tests of what a full key space still accepts, and of how much it can come to hold.

use crate::support::commands::{single_op, sized_put, space};
use hanse_meta::StoreLimits;
use hanse_state::engine::MemoryEngine;
use hanse_state::mvcc::Machine;
use hanse_state::mvcc::limits::{capacity, event_limits, limits_command};
use hanse_state::pb::command::command::Op;
use hanse_state::pb::{self, CommandResult, request_op::Request};
use hanse_state::store::SpaceUsage;
use hanse_state::{Access, GroupId};
use proptest::prelude::*;
use std::sync::Arc;

const POD: &str = "/registry/pods/shop/web";
const NAMESPACE: &str = "/registry/namespaces/shop";
/// Size of [`POD`] and [`NAMESPACE`] at first.
const SIZE: usize = 500;
/// Bytes that a deletion timestamp and a finalizer add to an object.
const MARK: usize = 100;

/// A key space with limits.
struct Tenant {
    engine: Arc<MemoryEngine>,
    machine: Machine,
}

impl Tenant {
    fn new(bytes: u64, keys: u64) -> Self {
        let engine = Arc::new(MemoryEngine::new());
        let machine = Machine::open(GroupId::TENANTS, engine.clone()).unwrap();
        let tenant = Self { engine, machine };
        assert!(tenant.put(POD, SIZE) && tenant.put(NAMESPACE, SIZE));
        tenant.set_limits(bytes, keys);
        tenant
    }

    fn restart(&mut self) {
        self.machine = Machine::open(GroupId::TENANTS, self.engine.clone()).unwrap();
    }

    /// Applies `op`, and returns false if it was rejected.
    fn run(&self, op: Op) -> bool {
        let command = Machine::command(0, &space(0), None, op);
        let outcome = self.machine.apply(vec![command], None).unwrap().remove(0);
        !matches!(outcome.result, Some(CommandResult::Error(_)))
    }

    fn set_limits(&self, bytes: u64, keys: u64) {
        let limits = StoreLimits {
            bytes,
            keys,
            writes_per_second: 0,
        };
        assert!(self.run(Op::SetLimits(limits_command(limits))));
    }

    fn put(&self, key: &str, size: usize) -> bool {
        self.run(sized_put(key, size))
    }

    fn delete(&self, key: &str) {
        let delete = pb::DeleteRangeRequest {
            key: key.to_owned().into(),
            ..Default::default()
        };
        assert!(self.run(single_op(Request::RequestDeleteRange(delete))));
    }

    /// Creates keys with `prefix` until not even an empty one fits.
    fn fill(&self, prefix: &str) {
        let mut number = 0;
        for size in [50_000, 1000, 0] {
            while self.put(&format!("{prefix}{number}"), size) {
                number += 1;
            }
        }
    }

    /// Grows `key` from `size` in steps of `step` bytes until that is rejected, and returns its size.
    fn grow(&self, key: &str, mut size: usize, step: usize) -> usize {
        while self.put(key, size + step) {
            size += step;
        }
        size
    }

    fn usage(&self) -> SpaceUsage {
        let access = Access {
            space: space(0),
            epoch: None,
        };
        self.machine.usage(&access).unwrap()
    }
}

#[test]
fn full_key_space_accepts_the_marks_of_deletions_even_after_larger_updates() {
    let tenant = Tenant::new(1 << 20, 0);
    let busy = "/registry/pods/shop/busy";
    assert!(tenant.put(busy, 0));
    tenant.fill("/registry/configmaps/shop/");
    assert!(!tenant.put("/registry/pods/shop/new", 0));
    assert!(!tenant.put(POD, SIZE + 5000));

    assert!(tenant.grow(busy, 0, 1000) > 0);
    assert!(tenant.put(POD, SIZE + MARK));
    assert!(tenant.put(NAMESPACE, SIZE + MARK));
}

#[test]
fn deleting_any_object_frees_a_reserve_that_was_used_up() {
    let tenant = Tenant::new(1 << 18, 0);
    tenant.fill("/registry/configmaps/shop/");
    let size = [1000, 100, 10]
        .into_iter()
        .fold(SIZE, |size, step| tenant.grow(POD, size, step));
    assert!(!tenant.put(POD, size + MARK));

    assert!(tenant.put(NAMESPACE, SIZE + MARK));
    tenant.delete("/registry/configmaps/shop/0");
    assert!(tenant.put(POD, size + MARK));
}

#[test]
fn lowered_limit_leaves_one_reserve_above_the_lowest_usage() {
    const LIMIT: u64 = 1 << 16;
    let mut tenant = Tenant::new(1 << 20, 0);
    tenant.fill("/registry/configmaps/shop/");
    tenant.set_limits(LIMIT, 0);
    tenant.restart();
    assert!(tenant.put(POD, SIZE + MARK));
    assert!(!tenant.put("/registry/pods/shop/new", 0));

    // Neither the deleted bytes, nor a restart, nor a change of another limit add to the reserve.
    tenant.delete("/registry/configmaps/shop/0");
    let lowest = tenant.usage().live_bytes;
    let mut size = SIZE + MARK;
    for keys in [1000, 2000, 3000] {
        size = tenant.grow(POD, size, MARK);
        tenant.set_limits(LIMIT, keys);
        tenant.restart();
        size = tenant.grow(POD, size, MARK);
    }
    let grown = tenant.usage().live_bytes - lowest;
    assert!((LIMIT / 16..=LIMIT / 8).contains(&grown), "{grown}");
}

#[test]
fn changing_the_limit_back_and_forth_gains_no_space() {
    const LIMIT: u64 = 1 << 16;
    let tenant = Tenant::new(LIMIT, 0);
    tenant.fill("/registry/configmaps/shop/");

    let mut size = SIZE;
    for bytes in [LIMIT - 1, LIMIT, LIMIT / 2, LIMIT, LIMIT / 4].repeat(4) {
        tenant.set_limits(bytes, 0);
        size = tenant.grow(POD, size, MARK);
        assert!(tenant.usage().live_bytes <= LIMIT + LIMIT / 8);
    }
}

#[test]
fn control_plane_can_write_however_far_the_limits_are_exceeded() {
    let tenant = Tenant::new(4 << 20, 0);
    tenant.fill("/registry/configmaps/shop/");
    tenant.set_limits(1 << 20, 10);

    assert!(!tenant.put("/registry/leases/shop/operator", 0));
    for key in [
        NAMESPACE,
        "/registry/leases/kube-system/kube-scheduler",
        "/registry/clusterrolebindings/hanse:tenant-admins",
        "/registry/minions/gpu-1",
        "compact_rev_key",
        "hanse/quota",
        "!hanse/encryption-keys/hanse-a",
    ] {
        assert!(tenant.put(key, 5000), "{key}");
    }
}

#[test]
fn events_and_other_objects_never_take_the_space_of_each_other() {
    for (bytes, keys) in [(1 << 20, 0), (0, 40)] {
        let tenant = Tenant::new(bytes, keys);
        tenant.fill("/registry/events/shop/");
        tenant.fill("/registry/configmaps/shop/");

        let without_events = Tenant::new(bytes, keys);
        without_events.fill("/registry/configmaps/shop/");
        let usage = tenant.usage();
        assert!(usage.event_keys > 0);
        assert_eq!(usage.live_bytes - usage.event_bytes, without_events.usage().live_bytes);

        assert!(without_events.put("/registry/events/shop/0", 1000));
    }
}

/// Generates a transaction that puts or deletes keys of any share.
fn any_txn() -> impl Strategy<Value = Op> {
    let prefix = proptest::sample::select(vec!["events", "namespaces", "pods"]);
    let key = (prefix, 0..8).prop_map(|(prefix, number)| format!("/registry/{prefix}/{number}"));
    let size = proptest::option::weighted(0.9, prop_oneof![0usize..100, 0usize..1500]);

    proptest::collection::btree_map(key, size, 1..3).prop_map(|changes| {
        let requests = changes.into_iter().map(|(key, size)| match size {
            Some(size) => Request::RequestPut(pb::PutRequest {
                key: key.into(),
                value: vec![0; size].into(),
                ..Default::default()
            }),
            None => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: key.into(),
                ..Default::default()
            }),
        });
        Op::Txn(pb::TxnRequest {
            success: requests
                .map(|request| pb::RequestOp { request: Some(request) })
                .collect(),
            ..Default::default()
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    #[test]
    fn no_writes_exceed_the_capacity(bytes in 2000u64..8000, txns in proptest::collection::vec(any_txn(), 1..150)) {
        let tenant = Tenant::new(bytes, 0);
        for txn in txns {
            tenant.run(txn);

            let usage = tenant.usage();
            prop_assert!(usage.event_bytes <= event_limits(usage.limits).bytes);
            prop_assert!(usage.live_bytes - usage.event_bytes <= capacity(usage.limits).bytes);
        }
    }
}
