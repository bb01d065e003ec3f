//! The wait queue behind locks and elections, compatible with etcd's `concurrency` package. Each waiter has a key under
//! a common prefix, attached to its lease, and the key with the lowest create revision is first. Clients of these
//! services can therefore share a queue with clients that implement the recipe themselves.

use super::{Service, to_status};
use bytes::Bytes;
use hanse_state::error::StoreError;
use hanse_state::pb::{self, compare, range_request, request_op::Request, response_op::Response};
use hanse_state::store::{Access, WatchItem, WatchRequest};
use tonic::Status;

/// TTL in seconds of the lease that is created for a client without one. Same as in etcd.
const SESSION_TTL: i64 = 60;

/// A client's entry in a wait queue.
#[derive(Clone, Debug)]
pub(super) struct Waiter {
    pub(super) prefix: Bytes,
    pub(super) key: Bytes,
    pub(super) lease: i64,
    /// Create revision of the key.
    pub(super) revision: i64,
    /// The existing value, if the client was already in the queue.
    pub(super) value: Option<Bytes>,
}

/// Returns the key prefix of the queue `name`.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Returns a compare that succeeds if the key was created at `revision`. Revision 0 means that it does not exist.
fn created_at(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(compare::TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

fn get(key: &Bytes) -> pb::RequestOp {
    op(Request::RequestRange(pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    }))
}

fn first_kv(response: &pb::TxnResponse) -> Option<&pb::KeyValue> {
    match response.responses.first()?.response.as_ref()? {
        Response::ResponseRange(range) => range.kvs.first(),
        Response::ResponsePut(_) | Response::ResponseDeleteRange(_) | Response::ResponseTxn(_) => None,
    }
}

fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

impl Service {
    /// Returns `lease`, or grants a new lease if it is 0.
    pub(super) async fn session_lease(&self, access: &Access, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let granted = self.store.lease_grant(access, 0, SESSION_TTL).await;
        Ok(granted.map_err(to_status)?.id)
    }

    /// Adds a waiter to the queue. If the lease already has an entry, it keeps its position.
    pub(super) async fn enqueue(
        &self,
        access: &Access,
        prefix: Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Waiter, Status> {
        let key: Bytes = [prefix.as_ref(), format!("{lease:x}").as_bytes()].concat().into();
        let put = pb::PutRequest {
            key: key.clone(),
            value,
            lease,
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![created_at(&key, 0)],
            success: vec![op(Request::RequestPut(put))],
            failure: vec![get(&key)],
        };

        self.check_quota(access, hanse_state::mvcc::max_growth(&txn)).await?;
        let response = self.store.txn(access, txn).await.map_err(to_status)?;

        let before = first_kv(&response);
        let revision = before.map_or(revision(response.header.as_ref()), |kv| kv.create_revision);
        let value = before.map(|kv| kv.value.clone());
        Ok(Waiter {
            prefix,
            key,
            lease,
            revision,
            value,
        })
    }

    /// Waits until `waiter` is first in the queue. Returns its current key, or `None` if its lease has expired.
    ///
    /// A client that disconnects keeps its position until the lease expires, and can resume with the same lease.
    pub(super) async fn wait_until_first(
        &self,
        access: &Access,
        waiter: &Waiter,
    ) -> Result<Option<pb::RangeResponse>, Status> {
        let before = pb::RangeRequest {
            key: waiter.prefix.clone(),
            range_end: hanse_state::keys::prefix_end(&waiter.prefix).into(),
            limit: 1,
            keys_only: true,
            max_create_revision: waiter.revision - 1,
            sort_order: range_request::SortOrder::Descend.into(),
            sort_target: range_request::SortTarget::Create.into(),
            ..Default::default()
        };
        loop {
            let response = self.store.range(access, before.clone()).await.map_err(to_status)?;
            let Some(predecessor) = response.kvs.into_iter().next() else {
                break;
            };
            let from = revision(response.header.as_ref()) + 1;
            self.wait_for_delete(access, predecessor.key, from).await?;
        }

        let own_key = pb::RangeRequest {
            key: waiter.key.clone(),
            ..Default::default()
        };
        let own_key = self.store.range(access, own_key).await.map_err(to_status)?;
        let is_queued = own_key
            .kvs
            .first()
            .is_some_and(|kv| kv.create_revision == waiter.revision);
        Ok(is_queued.then_some(own_key))
    }

    /// Waits until `key` is deleted at revision `from` or later.
    async fn wait_for_delete(&self, access: &Access, key: Bytes, from: i64) -> Result<(), Status> {
        let request = WatchRequest {
            key,
            start_revision: from,
            no_put: true,
            ..Default::default()
        };
        let mut watch = self.store.watch(access, request).await.map_err(to_status)?;
        loop {
            match watch.next().await {
                Some(WatchItem::Events { .. }) => return Ok(()),
                Some(WatchItem::Progress { .. }) => {}
                // The caller reads the queue again.
                Some(WatchItem::Compacted { .. }) => return Ok(()),
                Some(WatchItem::Lagged) | None => return Err(to_status(StoreError::Stopped)),
            }
        }
    }

    /// Returns the first key in the queue, with the revision of the read.
    pub(super) async fn first_waiter(&self, access: &Access, prefix: &Bytes) -> Result<pb::RangeResponse, Status> {
        let request = pb::RangeRequest {
            key: prefix.clone(),
            range_end: hanse_state::keys::prefix_end(prefix).into(),
            limit: 1,
            sort_order: range_request::SortOrder::Ascend.into(),
            sort_target: range_request::SortTarget::Create.into(),
            ..Default::default()
        };
        let mut response = self.store.range(access, request).await.map_err(to_status)?;
        self.fill_header(&mut response.header);
        Ok(response)
    }

    /// Executes `request` if `key` still has the create revision `revision`. Returns the response header, or `None` if
    /// the compare failed.
    pub(super) async fn execute_if_owner(
        &self,
        access: &Access,
        key: &Bytes,
        revision: i64,
        request: Request,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let txn = pb::TxnRequest {
            compare: vec![created_at(key, revision)],
            success: vec![op(request)],
            failure: Vec::new(),
        };
        self.check_quota(access, hanse_state::mvcc::max_growth(&txn)).await?;
        let mut response = self.store.txn(access, txn).await.map_err(to_status)?;
        self.fill_header(&mut response.header);
        Ok(response.header.filter(|_| response.succeeded))
    }

    /// Removes `key` from its queue. Returns the header of the delete response.
    pub(super) async fn dequeue(&self, access: &Access, key: Bytes) -> Result<Option<pb::ResponseHeader>, Status> {
        let delete = pb::DeleteRangeRequest {
            key,
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            success: vec![op(Request::RequestDeleteRange(delete))],
            ..Default::default()
        };
        let mut response = self.store.txn(access, txn).await.map_err(to_status)?;
        self.fill_header(&mut response.header);
        Ok(response.header)
    }
}
