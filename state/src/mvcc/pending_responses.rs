//! Bounds the memory of large responses that clients have not finished reading. A range response can be hundreds of
//! megabytes, and a client may request many and read none. A stream's encoder keeps the buffer of its largest message,
//! so a stream stays registered until it ends. The current time is passed in as an argument.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Chunk size in bytes. Smaller responses are not tracked, because a request needs about as much memory.
pub const CHUNK_SIZE: usize = 64 * 1024;
/// Buffered bytes per key space above which responses that have been idle for [`IDLE_TIMEOUT`] are evicted.
const SOFT_LIMIT_BYTES: usize = 256 << 20;
/// Buffered bytes per key space above which the least recently read response is evicted.
const HARD_LIMIT_BYTES: usize = 1 << 30;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pending responses of one key space on this member.
#[derive(Debug, Default)]
pub struct PendingResponses(Mutex<PendingState>);

#[derive(Debug, Default)]
struct PendingState {
    responses: BTreeMap<u64, BufferedResponse>,
    next_id: u64,
    bytes: usize,
}

/// Frees the other memory that an evicted response uses.
pub type OnEvict = Box<dyn FnOnce() + Send>;

struct BufferedResponse {
    body: Bytes,
    /// Size of the largest message so far.
    size: usize,
    on_evict: OnEvict,
    /// Number of bytes already sent.
    offset: usize,
    /// Time of the last read.
    last_read: Duration,
}

impl std::fmt::Debug for BufferedResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BufferedResponse({} bytes)", self.size)
    }
}

/// Error returned when a response was evicted to make space for others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Evicted;

/// Handle to a pending response. Dropping it releases the response.
#[derive(Debug)]
pub struct ResponseHandle {
    pending: Arc<PendingResponses>,
    id: u64,
}

impl PendingState {
    fn remove(&mut self, id: u64) -> Option<BufferedResponse> {
        let response = self.responses.remove(&id)?;
        self.bytes -= response.size;
        Some(response)
    }

    /// Removes and returns a response that must make space for `bytes` more.
    fn evict_for(&mut self, bytes: usize, now: Duration) -> Option<BufferedResponse> {
        if self.bytes + bytes <= SOFT_LIMIT_BYTES {
            return None;
        }
        let (id, oldest) = self.responses.iter().min_by_key(|(_, response)| response.last_read)?;
        if self.bytes + bytes <= HARD_LIMIT_BYTES && now.saturating_sub(oldest.last_read) < IDLE_TIMEOUT {
            return None;
        }
        self.remove(*id)
    }
}

impl PendingResponses {
    /// Buffers a response until it has been read or is evicted.
    pub fn insert(self: &Arc<Self>, body: Bytes, now: Duration) -> ResponseHandle {
        self.insert_with(body, now, Box::new(|| ()))
    }

    /// Like [`Self::insert`], but calls `on_evict` if the response is evicted.
    pub fn insert_with(self: &Arc<Self>, body: Bytes, now: Duration, on_evict: OnEvict) -> ResponseHandle {
        let response = BufferedResponse {
            size: body.len(),
            body,
            offset: 0,
            last_read: now,
            on_evict,
        };
        ResponseHandle {
            pending: Arc::clone(self),
            id: self.add(None, response),
        }
    }

    /// Adds a response under `id` or a new ID, and returns the ID.
    fn add(&self, id: Option<u64>, response: BufferedResponse) -> u64 {
        let mut state = self.0.lock();

        let mut evicted = Vec::new();
        while let Some(oldest) = state.evict_for(response.size, response.last_read) {
            evicted.push(oldest);
        }

        let id = id.unwrap_or(state.next_id);
        state.next_id += 1;
        state.bytes += response.size;
        state.responses.insert(id, response);
        drop(state);

        for response in evicted {
            (response.on_evict)();
        }
        id
    }
}

impl ResponseHandle {
    /// Replaces the message with the next one of the same stream.
    ///
    /// # Errors
    ///
    /// Returns [`Evicted`] if the response was evicted.
    pub fn replace(&self, body: Bytes, now: Duration) -> Result<(), Evicted> {
        let previous = self.pending.0.lock().remove(self.id).ok_or(Evicted)?;
        let response = BufferedResponse {
            size: previous.size.max(body.len()),
            body,
            offset: 0,
            last_read: now,
            on_evict: previous.on_evict,
        };
        self.pending.add(Some(self.id), response);
        Ok(())
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Returns [`Evicted`] if the response was evicted.
    pub fn next_chunk(&self, now: Duration) -> Result<Option<Bytes>, Evicted> {
        let mut state = self.pending.0.lock();
        let response = state.responses.get_mut(&self.id).ok_or(Evicted)?;

        let rest = response.body.get(response.offset..).unwrap_or_default();
        // Copy the chunk. A slice would keep the whole response in memory until the connection has sent it.
        let chunk = Bytes::copy_from_slice(&rest[..rest.len().min(CHUNK_SIZE)]);
        response.offset += chunk.len();
        response.last_read = now;

        if chunk.is_empty() {
            response.body = Bytes::new();
            return Ok(None);
        }
        Ok(Some(chunk))
    }
}

impl Drop for ResponseHandle {
    fn drop(&mut self) {
        let removed = self.pending.0.lock().remove(self.id);
        drop(removed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn response_of_size(bytes: usize) -> Bytes {
        vec![1; bytes].into()
    }

    #[test]
    fn response_is_read_completely_in_chunks() {
        let pending = Arc::<PendingResponses>::default();
        let handle = pending.insert(response_of_size(2 * CHUNK_SIZE + 1), seconds(0));
        let mut chunks = Vec::new();
        while let Ok(Some(chunk)) = handle.next_chunk(seconds(1)) {
            chunks.push(chunk.len());
        }
        assert_eq!(chunks, [CHUNK_SIZE, CHUNK_SIZE, 1]);
        assert_eq!(handle.next_chunk(seconds(1)), Ok(None));
        drop(handle);
        let state = pending.0.lock();
        assert_eq!((state.bytes, state.responses.len()), (0, 0));
    }

    #[test]
    fn idle_response_is_evicted_above_soft_limit() {
        let pending = Arc::<PendingResponses>::default();
        let idle = pending.insert(response_of_size(200 * MIB), seconds(0));
        let reader = pending.insert(response_of_size(50 * MIB), seconds(0));
        reader.next_chunk(seconds(9)).unwrap();
        let third = pending.insert(response_of_size(50 * MIB), seconds(9));
        assert!(idle.next_chunk(seconds(9)).is_ok(), "the idle timeout has not elapsed");
        let fourth = pending.insert(response_of_size(50 * MIB), seconds(20));
        assert_eq!(idle.next_chunk(seconds(20)), Err(Evicted));
        for handle in [&reader, &third, &fourth] {
            assert!(handle.next_chunk(seconds(20)).is_ok(), "the remaining responses fit");
        }
    }

    #[test]
    fn active_response_is_evicted_above_hard_limit() {
        let pending = Arc::<PendingResponses>::default();
        let handles: Vec<_> = (0..5)
            .map(|_| pending.insert(response_of_size(250 * MIB), seconds(0)))
            .collect();
        let retained: Vec<bool> = handles
            .iter()
            .map(|handles| handles.next_chunk(seconds(0)).is_ok())
            .collect();
        assert_eq!(retained, [false, true, true, true, true]);
        assert!(pending.0.lock().bytes <= HARD_LIMIT_BYTES);
        // A response larger than the hard limit evicts all others and is kept.
        let huge = pending.insert(response_of_size(HARD_LIMIT_BYTES + 1), seconds(0));
        assert!(huge.next_chunk(seconds(0)).is_ok());
        assert!(handles.iter().all(|handles| handles.next_chunk(seconds(0)).is_err()));
    }
}
