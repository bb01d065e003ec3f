//! Stateless request validation. The checks and their order match etcd's.

use super::{MAX_REQUEST_BYTES, MAX_TXN_DEPTH, MAX_TXN_OPS};
use crate::error::StoreError;
use crate::mvcc::index::{KeyRange, stored_bytes};
use crate::pb::{self, range_request, request_op::Request};
use crate::request_limits::MAX_TXN_TOTAL_OPS;
use bytes::Bytes;
use prost::Message;
use std::collections::HashSet;

/// Validates a range request.
///
/// # Errors
///
/// Returns an error if the key is empty or a sort option is unknown.
pub fn check_range(req: &pb::RangeRequest) -> Result<(), StoreError> {
    if req.key.is_empty() {
        return Err(StoreError::EmptyKey);
    }
    let order = range_request::SortOrder::try_from(req.sort_order);
    let target = range_request::SortTarget::try_from(req.sort_target);
    if order.is_err() || target.is_err() {
        return Err(StoreError::InvalidSort);
    }
    Ok(())
}

/// Validates a put request.
///
/// # Errors
///
/// Returns an error if the key is empty, or a value or lease is given together with its `ignore_*` flag.
pub fn check_put(req: &pb::PutRequest) -> Result<(), StoreError> {
    if req.key.is_empty() {
        return Err(StoreError::EmptyKey);
    }
    if req.ignore_value && !req.value.is_empty() {
        return Err(StoreError::ValueProvided);
    }
    if req.ignore_lease && req.lease != 0 {
        return Err(StoreError::LeaseProvided);
    }
    Ok(())
}

/// Validates a delete request.
///
/// # Errors
///
/// Returns an error if the key is empty.
pub fn check_delete(req: &pb::DeleteRangeRequest) -> Result<(), StoreError> {
    if req.key.is_empty() {
        Err(StoreError::EmptyKey)
    } else {
        Ok(())
    }
}

/// Validates a transaction.
///
/// # Errors
///
/// Returns an error if it is too large, has too many operations or an invalid one, or modifies a key twice.
pub fn check_txn(req: &pb::TxnRequest) -> Result<(), StoreError> {
    if total_ops(req) > MAX_TXN_TOTAL_OPS {
        return Err(StoreError::TooManyOps);
    }
    if req.encoded_len() > MAX_REQUEST_BYTES {
        return Err(StoreError::TooLarge);
    }
    check_ops(req, MAX_TXN_OPS, MAX_TXN_DEPTH)?;
    write_set(&req.success)?;
    write_set(&req.failure)?;
    Ok(())
}

fn total_ops(req: &pb::TxnRequest) -> usize {
    let count = |op: &pb::RequestOp| match &op.request {
        Some(Request::RequestTxn(txn)) => 1 + total_ops(txn),
        _ => 1,
    };
    req.compare.len() + req.success.iter().chain(&req.failure).map(count).sum::<usize>()
}

/// Returns true if neither branch of the transaction writes.
pub fn is_read_only(req: &pb::TxnRequest) -> bool {
    let reads = |op: &pb::RequestOp| match &op.request {
        Some(Request::RequestRange(_)) | None => true,
        Some(Request::RequestTxn(txn)) => is_read_only(txn),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => false,
    };
    req.success.iter().chain(&req.failure).all(reads)
}

/// Returns true if all operations of the transaction are serializable range requests. As in etcd, a nested transaction
/// is never serializable.
pub fn is_serializable(req: &pb::TxnRequest) -> bool {
    let local = |op: &pb::RequestOp| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable);
    req.success.iter().chain(&req.failure).all(local)
}

/// Returns the maximum number of bytes that either branch of the transaction adds. It is 0 only if there is no put.
pub fn max_growth(req: &pb::TxnRequest) -> u64 {
    let op_growth = |op: &pb::RequestOp| match &op.request {
        Some(Request::RequestPut(put)) => stored_bytes(put.key.len(), put.value.len()),
        Some(Request::RequestTxn(txn)) => max_growth(txn),
        Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
    };
    let branch = |ops: &[pb::RequestOp]| ops.iter().map(op_growth).sum::<u64>();
    branch(&req.success).max(branch(&req.failure))
}

fn check_ops(req: &pb::TxnRequest, remaining_ops: usize, remaining_depth: usize) -> Result<(), StoreError> {
    let op_count = req.compare.len().max(req.success.len()).max(req.failure.len());
    let remaining_ops = remaining_ops.checked_sub(op_count).ok_or(StoreError::TooManyOps)?;
    if req.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(StoreError::EmptyKey);
    }

    for op in req.success.iter().chain(&req.failure) {
        match &op.request {
            Some(Request::RequestRange(range)) => check_range(range)?,
            Some(Request::RequestPut(put)) => check_put(put)?,
            Some(Request::RequestDeleteRange(delete)) => check_delete(delete)?,
            Some(Request::RequestTxn(_)) if remaining_depth == 0 => return Err(StoreError::TooManyOps),
            Some(Request::RequestTxn(txn)) => check_ops(txn, remaining_ops, remaining_depth - 1)?,
            // etcd returns this error for an empty operation.
            None => return Err(StoreError::KeyNotFound),
        }
    }
    Ok(())
}

#[derive(Default)]
struct WriteSet {
    puts: HashSet<Bytes>,
    deletes: Vec<KeyRange>,
}

impl WriteSet {
    fn put(&mut self, key: &Bytes) -> Result<(), StoreError> {
        if self.deleted(key) || !self.puts.insert(key.clone()) {
            return Err(StoreError::DuplicateKey);
        }
        Ok(())
    }

    fn deleted(&self, key: &[u8]) -> bool {
        self.deletes.iter().any(|range| range.contains(key))
    }
}

/// Rejects operations that put a key twice, or both put and delete it. The two branches of a nested transaction may
/// conflict with each other, because only one of them runs.
fn write_set(ops: &[pb::RequestOp]) -> Result<WriteSet, StoreError> {
    let mut all = WriteSet::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            all.deletes.push(KeyRange::new(&delete.key, &delete.range_end));
        }
    }

    for op in ops {
        let Some(Request::RequestTxn(txn)) = &op.request else {
            continue;
        };
        let then = write_set(&txn.success)?;
        let otherwise = write_set(&txn.failure)?;

        for key in &then.puts {
            all.put(key)?;
        }
        for key in &otherwise.puts {
            if all.deleted(key) || (!all.puts.insert(key.clone()) && !then.puts.contains(key)) {
                return Err(StoreError::DuplicateKey);
            }
        }

        all.deletes.extend(then.deletes);
        all.deletes.extend(otherwise.deletes);
    }

    for op in ops {
        if let Some(Request::RequestPut(put)) = &op.request {
            all.put(&put.key)?;
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::KeySpace;
    use crate::mvcc::Machine;
    use crate::pb::command::{self, command::Op};

    fn op(request: Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    fn put(key: &'static str) -> pb::RequestOp {
        op(Request::RequestPut(pb::PutRequest {
            key: key.into(),
            ..Default::default()
        }))
    }

    fn delete(key: &'static str, end: &'static str) -> pb::RequestOp {
        op(Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            ..Default::default()
        }))
    }

    fn nested(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
        op(Request::RequestTxn(pb::TxnRequest {
            compare: vec![],
            success,
            failure,
        }))
    }

    fn check(success: Vec<pb::RequestOp>) -> Result<(), StoreError> {
        check_txn(&pb::TxnRequest {
            compare: vec![],
            success,
            failure: vec![],
        })
    }

    #[test]
    fn duplicate_keys_are_rejected() {
        assert_eq!(check(vec![put("a"), put("b")]), Ok(()));
        assert_eq!(check(vec![put("a"), put("a")]), Err(StoreError::DuplicateKey));
        assert_eq!(check(vec![put("b"), delete("a", "c")]), Err(StoreError::DuplicateKey));
        assert_eq!(check(vec![delete("a", "c"), delete("b", "d")]), Ok(()));
        assert_eq!(check(vec![nested(vec![put("a")], vec![put("a")])]), Ok(()));
        assert_eq!(
            check(vec![put("a"), nested(vec![], vec![put("a")])]),
            Err(StoreError::DuplicateKey)
        );
        assert_eq!(
            check(vec![delete("a", ""), nested(vec![put("a")], vec![])]),
            Err(StoreError::DuplicateKey)
        );
    }

    /// A logged command that cannot be decoded would stop every member, again at every restart.
    #[test]
    fn deepest_valid_txn_can_be_decoded_from_the_log() {
        let nested_txn = |depth: usize| {
            let innermost = vec![put("a"), delete("b", "c")];
            let success = (0..depth).fold(innermost, |inner, _| vec![nested(inner, vec![])]);
            pb::TxnRequest {
                success,
                ..Default::default()
            }
        };
        let txn = nested_txn(MAX_TXN_DEPTH);
        assert_eq!(check_txn(&txn), Ok(()));
        assert_eq!(check_txn(&nested_txn(MAX_TXN_DEPTH + 1)), Err(StoreError::TooManyOps));
        let audited = command::AuditedTxn {
            txn: Some(txn.clone()),
            events: vec!["{}".to_owned()],
        };
        for op in [Op::Txn(txn), Op::AuditedTxn(audited)] {
            let command = Machine::command(1, &KeySpace::Registry, None, op);
            assert_eq!(pb::Command::decode(command.encode_to_vec().as_slice()), Ok(command));
        }
    }

    #[test]
    fn operations_are_bounded() {
        let puts = |n: usize| (0..n).map(|_| delete("a", "")).collect::<Vec<_>>();
        assert_eq!(check(puts(MAX_TXN_OPS)), Ok(()));
        assert_eq!(check(puts(MAX_TXN_OPS + 1)), Err(StoreError::TooManyOps));
        assert_eq!(
            check(vec![nested(puts(MAX_TXN_OPS), vec![])]),
            Err(StoreError::TooManyOps)
        );
        let wide = vec![nested(puts(64), puts(64)); 64];
        assert_eq!(check(wide), Err(StoreError::TooManyOps));
        assert_eq!(check(vec![put("")]), Err(StoreError::EmptyKey));
    }
}
