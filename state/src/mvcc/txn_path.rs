//! Chooses the branches that a transaction takes, and validates them. Reads and writes both begin with this.

use crate::error::StoreError;
use crate::mvcc::index::Version;
use crate::mvcc::space::Space;
use crate::mvcc::view::{View, header};
use crate::pb::{self, request_op::Request, response_op::Response};

/// The branch that a transaction and each of its nested transactions take.
pub(crate) struct TxnPath {
    pub(crate) succeeded: bool,
    /// Paths of the nested transactions on the chosen branch, in order.
    pub(crate) nested: Vec<TxnPath>,
}

impl TxnPath {
    pub(crate) fn choose(view: &View<'_>, req: &pb::TxnRequest) -> Result<Self, StoreError> {
        let mut succeeded = true;
        for compare in &req.compare {
            if !view.evaluate_compare(compare)? {
                succeeded = false;
                break;
            }
        }

        let mut nested = Vec::new();
        for op in branch_ops(req, succeeded) {
            if let Some(Request::RequestTxn(txn)) = &op.request {
                nested.push(Self::choose(view, txn)?);
            }
        }
        Ok(Self { succeeded, nested })
    }

    /// Validates the operations on this path against the current state.
    pub(crate) fn check(&self, view: &View<'_>, req: &pb::TxnRequest) -> Result<(), StoreError> {
        let mut nested = self.nested.iter();
        for op in branch_ops(req, self.succeeded) {
            match &op.request {
                Some(Request::RequestRange(range)) => {
                    // A standalone range treats a negative revision as the current one. In a transaction, etcd compares
                    // it literally.
                    if range.revision < 0 && range.revision < view.compact_revision {
                        return Err(StoreError::Compacted {
                            compact_revision: view.compact_revision,
                        });
                    }
                    view.read_revision(range)?;
                }
                Some(Request::RequestPut(put)) => check_put(view.space, put)?,
                Some(Request::RequestTxn(txn)) => {
                    if let Some(path) = nested.next() {
                        path.check(view, txn)?;
                    }
                }
                Some(Request::RequestDeleteRange(_)) | None => {}
            }
        }
        Ok(())
    }

    /// Returns the puts on this path.
    pub(crate) fn puts<'a>(&self, req: &'a pb::TxnRequest) -> Vec<&'a pb::PutRequest> {
        let mut nested = self.nested.iter();
        let mut puts = Vec::new();
        for op in branch_ops(req, self.succeeded) {
            match &op.request {
                Some(Request::RequestPut(put)) => puts.push(put),
                Some(Request::RequestTxn(txn)) => {
                    if let Some(path) = nested.next() {
                        puts.extend(path.puts(txn));
                    }
                }
                Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => {}
            }
        }
        puts
    }

    /// Executes a read-only transaction. Returns `None` if a value was pruned concurrently.
    pub(crate) fn read(&self, view: &View<'_>, req: &pb::TxnRequest) -> Result<Option<pb::TxnResponse>, StoreError> {
        let mut nested = self.nested.iter();
        let mut responses = Vec::new();
        for op in branch_ops(req, self.succeeded) {
            let response = match &op.request {
                Some(Request::RequestRange(range)) => {
                    let matches = view.find(range, view.read_revision(range)?);
                    view.build_response(range, matches)?.map(Response::ResponseRange)
                }
                Some(Request::RequestTxn(txn)) => match nested.next() {
                    Some(path) => path.read(view, txn)?.map(Response::ResponseTxn),
                    None => None,
                },
                Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => None,
            };
            if response.is_none() {
                return Ok(None);
            }
            responses.push(pb::ResponseOp { response });
        }

        // Only the outermost header has a revision, as in etcd.
        Ok(Some(pb::TxnResponse {
            header: header(0),
            succeeded: self.succeeded,
            responses,
        }))
    }
}

fn branch_ops(req: &pb::TxnRequest, succeeded: bool) -> &[pb::RequestOp] {
    if succeeded { &req.success } else { &req.failure }
}

fn check_put(space: &Space, put: &pb::PutRequest) -> Result<(), StoreError> {
    if put.lease != 0 && !space.leases.lock().contains_key(&put.lease) {
        return Err(StoreError::LeaseNotFound);
    }
    if put.ignore_value || put.ignore_lease {
        let index = space.index.read();
        if index.latest(&put.key).is_none_or(Version::is_tombstone) {
            return Err(StoreError::KeyNotFound);
        }
    }
    Ok(())
}
