//! `KV.RangeStream` (etcd 3.7): streams a large range in chunks at a single revision, so that neither side has to
//! buffer all of it.

use super::{Service, to_status};
use bytes::{BufMut, Bytes, BytesMut};
use futures::stream::{BoxStream, StreamExt};
use hanse_state::pb::{self, range_request::SortOrder, range_request::SortTarget};
use hanse_state::store::Access;
use prost::Message;
use tonic::Status;

/// The response stream of one call.
pub(super) type RangeChunks = BoxStream<'static, Result<pb::RangeStreamResponse, Status>>;

/// Number of keys in the first chunk. Same as in etcd.
const FIRST_CHUNK_KEYS: i64 = 10;
/// Target chunk size in bytes, within a factor of two. Same as in etcd.
const TARGET_CHUNK_BYTES: usize = hanse_state::mvcc::MAX_REQUEST_BYTES;

struct RangeStreamState {
    service: Service,
    access: Access,
    /// The remaining range. Its limit is the size of the next chunk.
    request: pb::RangeRequest,
    /// Number of keys that the client's limit still allows.
    remaining: i64,
    /// Total number of keys in the range and the store's revision, as of the first chunk.
    totals: Option<(i64, i64)>,
    ended: bool,
}

/// Starts streaming a range. As in etcd, custom sort orders and revision filters are rejected because they need the
/// whole range.
pub(super) fn stream_range(
    service: Service,
    access: Access,
    mut request: pb::RangeRequest,
) -> Result<RangeChunks, Status> {
    let ascending =
        request.sort_target == i32::from(SortTarget::Key) && request.sort_order == i32::from(SortOrder::Ascend);
    if request.sort_order != i32::from(SortOrder::None) && !ascending {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }

    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if bounds.iter().any(|bound| *bound != 0) {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }

    let remaining = if request.limit > 0 { request.limit } else { i64::MAX };
    request.limit = FIRST_CHUNK_KEYS.min(remaining);
    let state = RangeStreamState {
        service,
        access,
        request,
        remaining,
        totals: None,
        ended: false,
    };

    let chunks = futures::stream::unfold(state, |mut state| async move {
        if state.ended {
            return None;
        }
        let chunk = state.next().await;
        state.ended |= chunk.is_err();
        Some((chunk, state))
    });
    Ok(chunks.boxed())
}

impl RangeStreamState {
    async fn read(&self) -> Result<pb::RangeResponse, Status> {
        let read = self.service.store.range(&self.access, self.request.clone());
        read.await.map_err(to_status)
    }

    async fn next(&mut self) -> Result<pb::RangeStreamResponse, Status> {
        let mut response = self.read().await?;
        if response.more
            && self.remaining > self.request.limit
            && self.request.sort_target != i32::from(SortTarget::Key)
        {
            // As in etcd, a result that fits in one chunk is sorted by its sort target. Larger results are ordered by
            // key here. etcd sorts each chunk and continues after its last key, which skips keys.
            self.request.sort_target = SortTarget::Key.into();
            response = self.read().await?;
        }

        let now = response.header.as_ref().map_or(0, |header| header.revision);
        let (count, revision) = *self.totals.get_or_insert((response.count, now));
        if self.request.revision == 0 {
            self.request.revision = revision;
        }
        // This member has applied the revision, so later chunks do not need a linearizable read.
        self.request.serializable = true;

        self.remaining -= i64::try_from(response.kvs.len()).unwrap_or(i64::MAX);
        let continues = response.more && self.remaining > 0;
        match response.kvs.last().map(|kv| kv.key.clone()) {
            Some(last) if continues => {
                self.request.key = key_after(&last);
                self.request.limit = next_limit(self.request.limit, response.encoded_len()).min(self.remaining);
                response = pb::RangeResponse {
                    kvs: response.kvs,
                    ..Default::default()
                };
            }
            Some(_) | None => {
                self.ended = true;
                response.header = self.service.header_at(revision);
                response.count = count;
            }
        }

        Ok(pb::RangeStreamResponse {
            range_response: Some(response),
        })
    }
}

/// Returns the smallest key that is greater than `key`.
fn key_after(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.put_slice(key);
    next.put_u8(0);
    next.freeze()
}

fn next_limit(limit: i64, bytes: usize) -> i64 {
    let next = match bytes {
        _ if bytes < TARGET_CHUNK_BYTES / 2 => limit.saturating_mul(2),
        _ if bytes > TARGET_CHUNK_BYTES * 2 => limit / 2,
        _ => limit,
    };
    next.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_limit_adapts_towards_target_size() {
        assert_eq!(next_limit(10, 100), 20);
        assert_eq!(next_limit(10, TARGET_CHUNK_BYTES), 10);
        assert_eq!(next_limit(10, 3 * TARGET_CHUNK_BYTES), 5);
        assert_eq!(next_limit(1, 3 * TARGET_CHUNK_BYTES), 1);
        assert_eq!(next_limit(i64::MAX, 0), i64::MAX);
        assert_eq!(key_after(b"a"), Bytes::from_static(b"a\0"));
    }
}
