//! The budget of a transaction, which bounds the work and memory of executing it.
//!
//! A small request can refer to a lot of data, many times over, and every member executes it. The cost is therefore
//! computed from the index before any value is read or any key is changed. It is an upper bound in bytes, and depends
//! only on the request and on state that all members agree on: never on batching, caches or the progress of pruning.
//!
//! A change costs the size of the value that it replaces, because watchers may ask for that value. The budget thus also
//! bounds the events of one revision. A lease cannot refuse to expire, so its keys are charged when they are attached.

use crate::error::StoreError;
use crate::key_space::Access;
use crate::keys::KeySpace;
use crate::mvcc::cost::{change_cost, read_cost, step_cost};
use crate::mvcc::index::{Index, KeyRange, Version};
use crate::mvcc::view::{View, published_view, read_extent};
use crate::mvcc::{MAX_REQUEST_BYTES, Machine, RESTORE_COPY_BYTES};
use crate::pb::command::{RestoreSpace, command::Op, restore_space};
use crate::pb::{self, Command, compare::CompareTarget, request_op::Request};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Budget of a transaction in a tenant's key space. kube-apiserver's transactions refer to a single key.
pub const TENANT_BUDGET: u64 = 32 << 20;
/// Budget of a transaction in the registry. It fits the maximum number of operations on values of the maximum size.
pub const REGISTRY_BUDGET: u64 = 256 << 20;
/// Maximum number of key ranges in a transaction. A scan also steps over compacted keys that this member has not pruned
/// yet, which cannot be charged.
const MAX_SCANS: usize = 512;
/// Upper bound on the size of a key and its value.
const MAX_VALUE: u64 = MAX_REQUEST_BYTES as u64;
/// Number of bytes read that flow control treats like one byte written.
const READ_BYTES_PER_WRITTEN_BYTE: u64 = 16;

/// Returns the budget of one transaction, or of the keys of one lease.
pub(crate) const fn limit(space: &KeySpace) -> u64 {
    match space {
        KeySpace::Registry => REGISTRY_BUDGET,
        KeySpace::Tenant(_) => TENANT_BUDGET,
    }
}

/// Returns the cost of a transaction, whichever branches it takes, or `None` if that exceeds the budget.
pub(crate) fn cost(view: &View<'_>, req: &pb::TxnRequest) -> Option<u64> {
    let index = view.space.index.read();
    let mut estimator = Estimator {
        view,
        index: &index,
        limit: limit(&view.space.name),
        stepped: 0,
        scans: 0,
        puts: Vec::new(),
    };
    let cost = estimator.txn(req)?.saturating_add(estimator.stepped);
    (cost <= estimator.limit).then_some(cost)
}

/// Computes a cost. Its methods return the cost of the data, and `None` as soon as the scans alone exceed the budget.
struct Estimator<'a> {
    view: &'a View<'a>,
    index: &'a Index,
    limit: u64,
    /// Cost of the scans so far, in all branches. It bounds the work of the estimator itself.
    stepped: u64,
    scans: usize,
    /// Keys and value sizes of the puts so far, which later operations may read.
    puts: Vec<(Bytes, u64)>,
}

impl Estimator<'_> {
    fn txn(&mut self, req: &pb::TxnRequest) -> Option<u64> {
        let mut cost = 0;
        for compare in &req.compare {
            let reads_values = compare.target == i32::from(CompareTarget::Value);
            let range = KeyRange::new(&compare.key, &compare.range_end);
            self.scan(&range, self.view.at, |key, size| {
                cost += read_cost(key, if reads_values { size } else { 0 })
            })?;
        }
        Some(cost + self.branch(&req.success)?.max(self.branch(&req.failure)?))
    }

    fn branch(&mut self, ops: &[pb::RequestOp]) -> Option<u64> {
        let mut cost = 0;
        for op in ops {
            match &op.request {
                Some(Request::RequestRange(range)) => cost += self.range(range)?,
                Some(Request::RequestPut(put)) => cost += self.put(put),
                Some(Request::RequestDeleteRange(delete)) => {
                    let range = KeyRange::new(&delete.key, &delete.range_end);
                    self.scan(&range, self.view.at, |key, size| cost += change_cost(key, size))?;
                }
                Some(Request::RequestTxn(txn)) => cost += self.txn(txn)?,
                None => {}
            }
        }
        Some(cost)
    }

    fn put(&mut self, put: &pb::PutRequest) -> u64 {
        let replaced = self.index.latest(&put.key).map_or(0, |version| u64::from(version.size));
        let size = if put.ignore_value {
            replaced
        } else {
            put.value.len() as u64
        };
        self.puts.push((put.key.clone(), size));
        change_cost(&put.key, replaced) + size
    }

    fn range(&mut self, req: &pb::RangeRequest) -> Option<u64> {
        // Such a read is rejected if its branch is taken. What the index has for it depends on pruning.
        let Ok(at) = self.view.read_revision(req) else {
            return Some(0);
        };

        let mut keys = 0;
        let mut values = 0;
        let mut largest_key = 0;
        let mut largest_value = 0;
        self.scan(&KeyRange::new(&req.key, &req.range_end), at, |key, size| {
            keys += read_cost(key, 0);
            values += size;
            largest_key = read_cost(key, 0).max(largest_key);
            largest_value = size.max(largest_value);
        })?;
        if req.count_only {
            return Some(0);
        }

        // Earlier deletes and the sort order decide which keys a limit selects, so assume the largest.
        let limit = u64::try_from(req.limit).ok().filter(|limit| *limit > 0);
        let limited = |all: u64, largest: u64| limit.map_or(all, |limit| all.min(largest.saturating_mul(limit)));
        let extent = read_extent(req);
        if !extent.all_keys {
            keys = limited(keys, largest_key);
        }
        if !extent.all_values {
            values = if req.keys_only {
                0
            } else {
                limited(values, largest_value)
            };
        }
        Some(keys + values)
    }

    /// Calls `visit` with each key and value size that an operation on `range` may see.
    fn scan(&mut self, range: &KeyRange, at: i64, mut visit: impl FnMut(&[u8], u64)) -> Option<()> {
        if !matches!(range, KeyRange::One(_)) {
            self.scans += 1;
        }
        if self.scans > MAX_SCANS {
            return None;
        }

        for (key, version) in self.index.retained_range(range, at, self.view.compact_revision) {
            self.stepped += step_cost(key);
            if self.stepped > self.limit {
                return None;
            }
            if let Some(version) = version {
                visit(key, u64::from(version.size));
            }
        }

        for (key, size) in &self.puts {
            self.stepped += step_cost(key);
            if range.contains(key) {
                visit(key, *size);
            }
        }

        (self.stepped <= self.limit).then_some(())
    }
}

/// Rejects puts that would make the deletion of a lease's keys exceed the budget.
pub(crate) fn check_leases(view: &View<'_>, puts: &[&pb::PutRequest]) -> Result<(), StoreError> {
    let mut growth: BTreeMap<i64, u64> = BTreeMap::new();
    for put in puts.iter().filter(|put| put.lease != 0 || put.ignore_lease) {
        let before = view.space.index.read().latest(&put.key).copied();
        let before = before.unwrap_or(Version::tombstone(0));
        let lease = if put.ignore_lease { before.lease } else { put.lease };
        let old = u64::from(before.size);
        let new = if put.ignore_value { old } else { put.value.len() as u64 };
        *growth.entry(lease).or_default() += if lease == before.lease {
            new.saturating_sub(old)
        } else {
            change_cost(&put.key, new)
        };
    }

    let leases = view.space.leases.lock();
    let limit = limit(&view.space.name);
    let exceeds = |(id, more): (&i64, &u64)| *more > 0 && leases.get(id).is_some_and(|lease| lease.cost + more > limit);
    if growth.iter().any(exceeds) {
        return Err(StoreError::OverBudget);
    }
    Ok(())
}

/// Returns an upper bound on the stored bytes that a transaction reads, without looking at the key space.
fn max_read(req: &pb::TxnRequest) -> u64 {
    let compare = |compare: &pb::Compare| {
        let reads_values = compare.target == i32::from(CompareTarget::Value);
        max_range_read(&compare.range_end, reads_values)
    };
    let branch = |ops: &[pb::RequestOp]| ops.iter().map(max_op_read).sum::<u64>();

    req.compare.iter().map(compare).sum::<u64>() + branch(&req.success).max(branch(&req.failure))
}

fn max_op_read(op: &pb::RequestOp) -> u64 {
    match &op.request {
        Some(Request::RequestRange(range)) => {
            let reads_values = !range.keys_only || read_extent(range).all_values;
            max_range_read(&range.range_end, reads_values)
        }
        Some(Request::RequestPut(put)) if put.prev_kv || put.ignore_value => MAX_VALUE,
        Some(Request::RequestDeleteRange(delete)) => max_range_read(&delete.range_end, delete.prev_kv),
        Some(Request::RequestTxn(txn)) => max_read(txn),
        Some(Request::RequestPut(_)) | None => 0,
    }
}

/// Returns an upper bound on the stored bytes that an operation reads. An empty `range_end` stands for a single key.
fn max_range_read(range_end: &Bytes, reads_values: bool) -> u64 {
    if !range_end.is_empty() {
        REGISTRY_BUDGET
    } else if reads_values {
        MAX_VALUE
    } else {
        0
    }
}

/// Returns an upper bound on the stored bytes that a step of a restore copies from another key space.
pub fn max_bytes_copied(step: &RestoreSpace) -> u64 {
    match step.action {
        Some(restore_space::Action::Copy(_)) => RESTORE_COPY_BYTES + MAX_VALUE,
        _ => 0,
    }
}

/// Returns an upper bound on the stored bytes that applying a command reads. They stay in memory until its batch has
/// been applied, so callers limit the sum over a batch.
pub fn max_bytes_read(command: &Command) -> u64 {
    let txn = match &command.op {
        Some(Op::Txn(txn)) => Some(txn),
        Some(Op::AuditedTxn(audited)) => audited.txn.as_ref(),
        Some(Op::RestoreSpace(step)) => return max_bytes_copied(step),
        _ => None,
    };
    let budget = if command.tenant.is_empty() {
        REGISTRY_BUDGET
    } else {
        TENANT_BUDGET
    };
    txn.map_or(0, max_read).min(budget)
}

impl Machine {
    /// Returns the size of a write that loads the members as much as the reads of a tenant's transaction do, for flow
    /// control. It is 0 for a transaction that reads at most two values.
    pub fn read_weight(&self, access: &Access, req: &pb::TxnRequest) -> usize {
        if access.space == KeySpace::Registry || max_read(req) <= 2 * MAX_VALUE {
            return 0;
        }
        // If the key space is inaccessible, the state machine rejects the transaction.
        let Ok(space) = self.resolve_space(access) else {
            return 0;
        };
        let cost = cost(&published_view(&self.shared, &space), req).unwrap_or(u64::MAX);
        usize::try_from(cost / READ_BYTES_PER_WRITTEN_BYTE).map_or(MAX_REQUEST_BYTES, |n| n.min(MAX_REQUEST_BYTES))
    }
}
