//! A small etcd v3 client for the key space of a tenant. The messages declare only the fields of `etcdserverpb` that
//! the agent uses.

use crate::error::AgentError;
use bytes::Bytes;
use futures::StreamExt as _;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_tunnel::{StoreHead, Uplink, full_body, take_refusal};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use percent_encoding::percent_decode;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

/// Number of keys in a page. It is reduced if a page exceeds [`MAX_RESPONSE_BYTES`].
const PAGE_KEYS: i64 = 256;
/// Maximum size of a response. It is above the store's limit on one value.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// Maximum number of concurrent writes.
const CONCURRENT_WRITES: usize = 16;
/// Time limit of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Length of the compression flag and the size that precede a gRPC message.
pub(super) const FRAME_HEADER_BYTES: usize = 5;
/// `Compare.CompareTarget.MOD`.
const COMPARE_MOD_REVISION: i32 = 2;

/// A `RangeRequest`, or without a limit, a `DeleteRangeRequest`.
#[derive(Clone, Message)]
struct KeyRange {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    limit: i64,
}

impl KeyRange {
    /// Returns the range of the keys that start with `directory` and a slash.
    fn below(directory: &str, limit: i64) -> Self {
        Self {
            key: format!("{directory}/").into(),
            range_end: format!("{directory}0").into(),
            limit,
        }
    }
}

#[derive(Message)]
pub(super) struct ResponseHeader {
    #[prost(int64, tag = "3")]
    pub(super) revision: i64,
}

#[derive(Message)]
struct RangeResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
    #[prost(bool, tag = "3")]
    more: bool,
}

#[derive(Message)]
pub(super) struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub(super) value: Vec<u8>,
}

/// A transaction with one comparison and one operation.
#[derive(Message)]
pub(super) struct TxnRequest {
    #[prost(message, required, tag = "1")]
    compare: Compare,
    #[prost(message, required, tag = "2")]
    success: RequestOp,
}

#[derive(Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(int64, tag = "6")]
    mod_revision: i64,
}

#[derive(Message)]
struct RequestOp {
    #[prost(message, required, tag = "2")]
    put: PutRequest,
}

#[derive(Message)]
pub(super) struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
}

/// The position in a listing of the keys below a directory.
pub(super) struct Pages {
    range: KeyRange,
    is_finished: bool,
}

impl Pages {
    pub(super) fn below(directory: &str) -> Self {
        Self {
            range: KeyRange::below(directory, PAGE_KEYS),
            is_finished: false,
        }
    }
}

/// The key space of a tenant, at one host epoch.
#[derive(Clone)]
pub(crate) struct KeySpace {
    pub(crate) tenant: String,
    pub(crate) epoch: u64,
    pub(crate) uplink: Arc<dyn Uplink>,
    pub(crate) clock: SharedClock,
}

impl KeySpace {
    /// Returns true if `key` exists.
    pub(super) async fn contains(&self, key: &str) -> Result<bool, AgentError> {
        Ok(self.look_up(key).await?.0)
    }

    /// Returns whether `key` exists, and the store's current revision.
    pub(super) async fn look_up(&self, key: &str) -> Result<(bool, i64), AgentError> {
        let range = KeyRange {
            key: key.into(),
            ..KeyRange::default()
        };
        let response: RangeResponse = self.call("Range", range).await?;
        Ok((!response.kvs.is_empty(), response.header.revision))
    }

    /// Returns the value of `key`, if it exists.
    pub(crate) async fn get(&self, key: Vec<u8>) -> Result<Option<Vec<u8>>, AgentError> {
        let range = KeyRange {
            key,
            ..KeyRange::default()
        };
        let response: RangeResponse = self.call("Range", range).await?;
        Ok(response.kvs.into_iter().next().map(|found| found.value))
    }

    /// Writes `key`.
    pub(crate) async fn put(&self, key: Vec<u8>, value: Vec<u8>) -> Result<(), AgentError> {
        self.call("Put", PutRequest { key, value }).await
    }

    /// Writes `key` unless it exists.
    pub(super) async fn create(&self, key: Vec<u8>, value: Vec<u8>) -> Result<(), AgentError> {
        self.call("Txn", replacement(key, 0, value)).await
    }

    /// Returns the next keys of a listing with their values, or `None` at its end.
    pub(super) async fn next_page(&self, pages: &mut Pages) -> Result<Option<Vec<KeyValue>>, AgentError> {
        while !pages.is_finished {
            let range = &mut pages.range;
            let page: RangeResponse = match self.call("Range", range.clone()).await {
                Err(AgentError::Store { source, .. }) if source.is::<LengthLimitError>() && range.limit > 1 => {
                    range.limit /= 2;
                    continue;
                }
                page => page?,
            };
            let Some(last) = page.kvs.last() else { break };

            range.key = [last.key.as_slice(), b"\0"].concat();
            pages.is_finished = !page.more;
            return Ok(Some(page.kvs));
        }
        Ok(None)
    }

    /// Deletes `key` if it exists.
    pub(super) async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<(), AgentError> {
        let range = KeyRange {
            key: key.into(),
            ..KeyRange::default()
        };
        self.call("DeleteRange", range).await
    }

    /// Deletes the keys below `directory`.
    pub(super) async fn delete_all(&self, directory: &str) -> Result<(), AgentError> {
        self.call("DeleteRange", KeyRange::below(directory, 0)).await
    }

    /// Replaces each value below `directory` for which `edit` returns another, unless it changes meanwhile. A
    /// write that fails does not hold up the others.
    pub(super) async fn edit_all(
        &self,
        directory: &str,
        mut edit: impl FnMut(&[u8]) -> Option<Vec<u8>>,
    ) -> Result<(), AgentError> {
        let mut pages = Pages::below(directory);
        let mut outcome = Ok(());
        while let Some(page) = self.next_page(&mut pages).await? {
            let edited = |old: KeyValue| edit(&old.value).map(|value| replacement(old.key, old.mod_revision, value));
            let writes: Vec<_> = page.into_iter().filter_map(edited).collect();
            let mut results = futures::stream::iter(writes)
                .map(|write| self.call::<()>("Txn", write))
                .buffer_unordered(CONCURRENT_WRITES);
            while let Some(result) = results.next().await {
                outcome = outcome.and(result);
            }
        }
        outcome
    }

    async fn call<R: Message + Default>(&self, method: &str, request: impl Message) -> Result<R, AgentError> {
        self.send(method, frame(&request.encode_to_vec())).await
    }

    /// Calls `method` of the KV service with the gRPC frame `request`.
    pub(super) async fn send<R: Message + Default>(&self, method: &str, request: Bytes) -> Result<R, AgentError> {
        let exchange = Box::pin(self.exchange(method, request));
        let result = timeout(&*self.clock, CALL_TIMEOUT, exchange).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        result.map_err(|source| AgentError::Store {
            tenant: self.tenant.clone(),
            source,
        })
    }

    pub(super) fn head(&self, method: &str) -> StoreHead {
        StoreHead {
            tenant: self.tenant.clone(),
            epoch: self.epoch,
            path: format!("/etcdserverpb.KV/{method}"),
            headers: HeaderMap::from_iter([
                (CONTENT_TYPE, HeaderValue::from_static("application/grpc")),
                (TE, HeaderValue::from_static("trailers")),
            ]),
            needs_leader: false,
        }
    }

    async fn exchange<R: Message + Default>(&self, method: &str, request: Bytes) -> Result<R, BoxError> {
        let mut response = self.uplink.store_call(self.head(method), full_body(request)).await?;
        if let Some(refusal) = take_refusal(&mut response) {
            return Err(refusal.into());
        }

        let (parts, body) = response.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?;
        let status = body.trailers().unwrap_or(&parts.headers);
        if status.get("grpc-status").is_none_or(|code| code != "0") {
            let message = status.get("grpc-message").map(HeaderValue::as_bytes);
            let message = percent_decode(message.unwrap_or(b"the call failed")).decode_utf8_lossy();
            return Err(message.into());
        }

        let frame = body.to_bytes();
        Ok(R::decode(message(&frame).ok_or("the response is empty")?)?)
    }
}

/// Returns `message` as an uncompressed gRPC frame.
pub(super) fn frame(message: &[u8]) -> Bytes {
    let size = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &size.to_be_bytes(), message].concat().into()
}

/// Returns the message in a gRPC frame, unless it is compressed.
pub(super) fn message(frame: &[u8]) -> Option<&[u8]> {
    frame.get(FRAME_HEADER_BYTES..).filter(|_| frame.starts_with(&[0]))
}

/// Returns a transaction that writes `key` if it was last modified at `mod_revision`.
pub(super) fn replacement(key: Vec<u8>, mod_revision: i64, value: Vec<u8>) -> TxnRequest {
    TxnRequest {
        compare: Compare {
            target: COMPARE_MOD_REVISION,
            key: key.clone(),
            mod_revision,
        },
        success: RequestOp {
            put: PutRequest { key, value },
        },
    }
}

/// Returns what the transaction in `frame` writes. The key is empty if it writes nothing.
pub(super) fn written(frame: &[u8]) -> Option<PutRequest> {
    Some(TxnRequest::decode(message(frame)?).ok()?.success.put)
}

/// Returns what the transaction in `frame` writes, if it requires that the key does not exist.
pub(super) fn creation(frame: &[u8]) -> Option<PutRequest> {
    let TxnRequest { compare, success } = TxnRequest::decode(message(frame)?).ok()?;
    let is_absent = compare.target == COMPARE_MOD_REVISION && compare.mod_revision == 0;
    (is_absent && compare.key == success.put.key).then_some(success.put)
}
