//! A small etcd v3 client for the key space of a tenant whose API server is not running. The messages declare only the
//! fields of `etcdserverpb` that it uses.

use crate::error::AgentError;
use crate::store::service::StoreGrant;
use futures::{StreamExt as _, TryStreamExt as _};
use hanse_runtime::BoxError;
use hanse_runtime::clock::timeout;
use hanse_tunnel::{StoreHead, full_body, take_refusal};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use percent_encoding::percent_decode;
use prost::Message;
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
const FRAME_HEADER_BYTES: usize = 5;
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
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
    #[prost(bool, tag = "3")]
    more: bool,
}

#[derive(Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

/// A transaction with one comparison and one operation.
#[derive(Message)]
struct TxnRequest {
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
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// The key space of a grant.
pub(super) struct KeySpace<'a>(pub(super) &'a StoreGrant);

impl KeySpace<'_> {
    /// Returns true if `key` exists.
    pub(super) async fn contains(&self, key: &str) -> Result<bool, AgentError> {
        let range = KeyRange {
            key: key.into(),
            ..KeyRange::default()
        };
        let response: RangeResponse = self.call("Range", range).await?;
        Ok(!response.kvs.is_empty())
    }

    /// Deletes `key` if it exists.
    pub(super) async fn delete(&self, key: &str) -> Result<(), AgentError> {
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

    /// Replaces each value below `directory` for which `edit` returns another, unless it changes meanwhile.
    pub(super) async fn edit_all(&self, directory: &str, edit: fn(&[u8]) -> Option<Vec<u8>>) -> Result<(), AgentError> {
        let mut range = KeyRange::below(directory, PAGE_KEYS);
        loop {
            let page: RangeResponse = match self.call("Range", range.clone()).await {
                Err(AgentError::Store { source, .. }) if source.is::<LengthLimitError>() && range.limit > 1 => {
                    range.limit /= 2;
                    continue;
                }
                page => page?,
            };
            let Some(last) = page.kvs.last() else { return Ok(()) };
            range.key = [last.key.as_slice(), b"\0"].concat();
            let edited = |old: KeyValue| edit(&old.value).map(|value| replacement(old, value));
            let writes: Vec<_> = page.kvs.into_iter().filter_map(edited).collect();
            futures::stream::iter(writes)
                .map(|write| self.call::<()>("Txn", write))
                .buffer_unordered(CONCURRENT_WRITES)
                .try_collect::<()>()
                .await?;
            if !page.more {
                return Ok(());
            }
        }
    }

    async fn call<R: Message + Default>(&self, method: &str, request: impl Message) -> Result<R, AgentError> {
        let exchange = Box::pin(self.exchange(method, request.encode_to_vec()));
        let result = timeout(&**self.0.clock(), CALL_TIMEOUT, exchange).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        result.map_err(|source| AgentError::Store {
            tenant: self.0.tenant().to_owned(),
            source,
        })
    }

    async fn exchange<R: Message + Default>(&self, method: &str, request: Vec<u8>) -> Result<R, BoxError> {
        let head = StoreHead {
            tenant: self.0.tenant().to_owned(),
            epoch: self.0.epoch(),
            path: format!("/etcdserverpb.KV/{method}"),
            headers: HeaderMap::from_iter([
                (CONTENT_TYPE, HeaderValue::from_static("application/grpc")),
                (TE, HeaderValue::from_static("trailers")),
            ]),
            needs_leader: false,
        };
        let frame = [&[0][..], &u32::try_from(request.len())?.to_be_bytes(), &request].concat();
        let mut response = self.0.uplink().store_call(head, full_body(frame)).await?;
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
        let message = frame.get(FRAME_HEADER_BYTES..).ok_or("the response is empty")?;
        Ok(R::decode(message)?)
    }
}

fn replacement(old: KeyValue, value: Vec<u8>) -> TxnRequest {
    TxnRequest {
        compare: Compare {
            target: COMPARE_MOD_REVISION,
            key: old.key.clone(),
            mod_revision: old.mod_revision,
        },
        success: RequestOp {
            put: PutRequest { key: old.key, value },
        },
    }
}
