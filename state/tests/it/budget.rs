//! Tests of the budget that bounds the work and memory of a transaction.

use hanse_state::engine::{MemoryEngine, SharedEngine};
use hanse_state::mvcc::budget::{self, TENANT_BUDGET};
use hanse_state::mvcc::{MAX_REQUEST_BYTES, MAX_TXN_OPS, Machine};
use hanse_state::pb::command::{self, command::Op};
use hanse_state::pb::range_request::{SortOrder, SortTarget};
use hanse_state::pb::{self, CommandResult, compare::CompareTarget, request_op::Request};
use hanse_state::{Access, StoreError};
use std::sync::Arc;

const MIB: usize = 1 << 20;

struct Member {
    machine: Machine,
    engine: SharedEngine,
    access: Access,
}

impl Member {
    fn new(access: Access) -> Self {
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        let machine = Machine::open(access.space.default_group(), Arc::clone(&engine)).unwrap();
        Self {
            machine,
            engine,
            access,
        }
    }

    fn tenant() -> Self {
        Self::new(Access::tenant("t"))
    }

    fn restart(&mut self) {
        self.machine = Machine::open(self.access.space.default_group(), Arc::clone(&self.engine)).unwrap();
    }

    fn apply_at(&self, at: i64, op: Op) -> Result<CommandResult, StoreError> {
        let command = Machine::command(at, &self.access.space, None, op);
        match self.machine.apply(vec![command], None).unwrap().remove(0).result {
            Some(CommandResult::Error(error)) => Err(StoreError::from_command_error(error)),
            other => Ok(other.unwrap()),
        }
    }

    fn apply(&self, op: Op) -> Result<(), StoreError> {
        self.apply_at(0, op).map(|_| ())
    }

    fn write(&self, ops: Vec<pb::RequestOp>) -> Result<(), StoreError> {
        self.apply(Op::Txn(txn(ops)))
    }

    /// Stores `count` values of `size` bytes under the prefix `k`.
    fn fill(self, count: usize, size: usize) -> Self {
        let puts: Vec<_> = (0..count).map(|n| put(&format!("k{n}"), size, 0)).collect();
        for batch in puts.chunks((MIB / size).clamp(1, MAX_TXN_OPS)) {
            self.write(batch.to_vec()).unwrap();
        }
        self
    }
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn txn(success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest {
        success,
        ..Default::default()
    }
}

fn put_request(key: &str, size: usize, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: vec![1; size].into(),
        lease,
        ..Default::default()
    }
}

fn put(key: &str, size: usize, lease: i64) -> pb::RequestOp {
    op(Request::RequestPut(put_request(key, size, lease)))
}

fn delete(key: &str, end: &str) -> pb::RequestOp {
    op(Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        prev_kv: true,
    }))
}

fn range(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..Default::default()
    }
}

/// Returns `count` reads of the prefix `k`, as modified by `change`.
fn reads(count: usize, change: impl FnOnce(&mut pb::RangeRequest)) -> Vec<pb::RequestOp> {
    let mut request = range("k", "l");
    change(&mut request);
    vec![op(Request::RequestRange(request)); count]
}

fn nested(count: usize, ops: Vec<pb::RequestOp>) -> Vec<pb::RequestOp> {
    vec![op(Request::RequestTxn(txn(ops))); count]
}

fn compares(count: usize, target: CompareTarget) -> Vec<pb::RequestOp> {
    let compare = pb::Compare {
        key: "k".into(),
        range_end: "l".into(),
        target: target.into(),
        ..Default::default()
    };
    vec![op(Request::RequestTxn(pb::TxnRequest {
        compare: vec![compare; count],
        ..Default::default()
    }))]
}

/// Checks that `ops` are rejected without any change, both next to a write and, if they only read, on their own.
fn assert_rejected(member: &Member, case: &str, ops: Vec<pb::RequestOp>) {
    let before = member.machine.revision();
    let alone = txn(ops.clone());
    if hanse_state::mvcc::is_read_only(&alone) {
        let read = member.machine.read_txn(&member.access, &alone);
        assert_eq!(read.err(), Some(StoreError::OverBudget), "{case}");
    }
    let ops = [vec![put("a", 1, 0)], ops].concat();
    assert_eq!(member.write(ops), Err(StoreError::OverBudget), "{case}");
    assert_eq!(member.machine.revision(), before, "{case}");
}

#[test]
fn transaction_that_reads_too_many_bytes_is_rejected_before_any_change() {
    let member = Member::tenant().fill(40, MIB);
    let puts = |change: fn(&mut pb::PutRequest)| {
        let one = |n| {
            let mut put = put_request(&format!("k{n}"), 0, 0);
            change(&mut put);
            op(Request::RequestPut(put))
        };
        (0..40).map(one).collect::<Vec<_>>()
    };
    let by_value = |request: &mut pb::RangeRequest| {
        (request.sort_target, request.sort_order) = (SortTarget::Value.into(), SortOrder::Ascend.into());
        (request.keys_only, request.limit) = (true, 1);
    };
    let own_write = [vec![put("z", MIB, 0)], reads(40, |r| *r = range("z", ""))].concat();
    let behind_deleted = [vec![put("j", 1, 0)], reads(40, |r| (r.key, r.limit) = ("j".into(), 1))].concat();
    for (case, ops) in [
        ("one range", reads(1, |_| ())),
        ("single keys", reads(40, |r| *r = range("k0", ""))),
        ("nested", nested(8, reads(8, |r| r.limit = 1))),
        ("sort by value", reads(1, by_value)),
        ("value compare", compares(1, CompareTarget::Value)),
        ("previous values of puts", puts(|put| put.prev_kv = true)),
        ("copied values", puts(|put| put.ignore_value = true)),
        ("range delete", vec![delete("k", "l")]),
        ("own write", own_write),
        ("limit after a small key", behind_deleted),
    ] {
        assert_rejected(&member, case, ops);
    }
    member
        .write([vec![put("a", 1, 0)], reads(8, |r| r.limit = 2)].concat())
        .unwrap();
    member
        .write([vec![put("a", 1, 0)], reads(8, |r| r.keys_only = true)].concat())
        .unwrap();
}

#[test]
fn transaction_that_scans_too_many_keys_is_rejected_before_any_change() {
    let member = Member::tenant().fill(4000, 1);
    let sorted = |r: &mut pb::RangeRequest| (r.sort_order, r.limit) = (SortOrder::Descend.into(), 1);
    for (case, ops) in [
        ("count only", nested(20, reads(20, |r| r.count_only = true))),
        ("limited", nested(20, reads(20, |r| r.limit = 1))),
        ("keys only", reads(50, |r| r.keys_only = true)),
        ("sorted", reads(50, sorted)),
        ("range compares", compares(50, CompareTarget::Mod)),
        ("empty ranges", nested(30, reads(30, |r| *r = range("x", "y")))),
    ] {
        assert_rejected(&member, case, ops);
    }
}

#[test]
fn budget_does_not_depend_on_pruning_or_restarts() {
    let mut members = [(); 3].map(|()| Member::tenant().fill(4000, 1));
    let scans = || [vec![put("a", 1, 0)], nested(20, reads(20, |r| r.count_only = true))].concat();
    for member in &members {
        member.write(vec![delete("k", "l")]).unwrap();
        assert_eq!(member.write(scans()), Err(StoreError::OverBudget), "deleted keys count");
        member.write(vec![put("a", 1, 0)]).unwrap();
        let revision = member.machine.revision();
        member.apply(Op::Compact(command::Compact { revision })).unwrap();
    }
    while members[1].machine.prune(1000).unwrap() {}
    members[2].machine.prune(1000).unwrap();
    members[2].restart();
    for member in &members {
        let mut request = txn(scans());
        request.failure = reads(50, |r| r.revision = 30);
        assert_eq!(member.apply(Op::Txn(request)), Ok(()));
    }
}

#[test]
fn lease_holds_no_more_than_one_entry_may_delete() {
    let mut member = Member::tenant();
    for id in 1..=3 {
        let grant = command::LeaseGrant { id, ttl_seconds: 10 };
        member.apply(Op::LeaseGrant(grant)).unwrap();
        for n in 0..31 {
            member.write(vec![put(&format!("k{id}-{n}"), MIB, id)]).unwrap();
        }
    }
    for _ in 0..2 {
        assert_eq!(member.write(vec![put("more", MIB, 1)]), Err(StoreError::OverBudget));
        member.write(vec![put("k1-0", MIB, 1)]).unwrap();
        member.restart();
    }
    member.write(vec![put("small", 1, 1)]).unwrap();
    assert_eq!(member.write(vec![put("small", MIB, 1)]), Err(StoreError::OverBudget));
    member.write(vec![delete("k1-0", "")]).unwrap();
    member.write(vec![put("more", MIB, 1)]).unwrap();
    for expected in [2, 1] {
        let expired = member.apply_at(60_000, Op::ExpireLeases(command::ExpireLeases { limit: 256 }));
        assert!(
            matches!(expired, Ok(CommandResult::Expired(e)) if e.leases == expected),
            "{expired:?}"
        );
    }
}

#[tokio::test]
async fn unpaginated_lists_may_exceed_the_budget_of_a_transaction() {
    let member = Member::tenant().fill(40, MIB);
    let list = |_| async {
        member
            .machine
            .range(&member.access, range("k", "l"))
            .await
            .unwrap()
            .kvs
            .len()
    };
    assert_eq!(futures::future::join_all((0..20).map(list)).await, [40; 20]);
}

#[test]
fn largest_commit_of_management_objects_fits_the_budget() {
    let member = Member::new(Access::registry());
    let keys = || (0..MAX_TXN_OPS).map(|n| format!("k{n}"));
    for key in keys() {
        member.write(vec![put(&key, MAX_REQUEST_BYTES - 100, 0)]).unwrap();
    }
    let commit = pb::TxnRequest {
        compare: Vec::new(),
        success: keys().map(|key| delete(&key, "")).collect(),
        failure: keys().map(|key| op(Request::RequestRange(range(&key, "")))).collect(),
    };
    assert_eq!(member.apply(Op::Txn(commit)), Ok(()));
}

#[test]
fn reads_count_for_batching_and_flow_control() {
    let member = Member::tenant().fill(16, MIB);
    let light = txn(vec![put("a", 1, 0)]);
    let heavy = txn(reads(1, |_| ()));
    assert_eq!(member.machine.read_weight(&member.access, &light), 0);
    assert!(member.machine.read_weight(&member.access, &heavy) >= MIB);
    let bound = |txn| budget::max_bytes_read(&Machine::command(0, &member.access.space, None, Op::Txn(txn)));
    assert_eq!((bound(light), bound(heavy)), (0, TENANT_BUDGET));
}
