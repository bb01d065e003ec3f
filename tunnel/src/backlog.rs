//! Keeps streams that are not being read from blocking their connection.
//!
//! Unread data counts against the receive window of the whole connection, so a few slow clients could stop the requests
//! of all others. While few streams have a backlog, flow control slows their senders as usual. When there are enough of
//! them to fill the window, their data is moved to memory. If that takes too much, the largest backlogs are aborted.

use crate::error_code::Code;
use crate::stream::{RecvHalf, StreamError};
use bytes::Bytes;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, ReadBuf};

/// Size of one read into a backlog, in bytes.
const CHUNK_BYTES: usize = 16 << 10;

/// Limits on the backlogs of one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BacklogLimits {
    /// Number of streams with a backlog from which their data is moved to memory.
    pub(crate) streams: usize,
    /// Bytes that are moved from one stream at a time.
    pub(crate) step_bytes: usize,
    /// Bytes that all backlogs may hold in memory.
    pub(crate) total_bytes: usize,
}

struct State<R> {
    recv: R,
    /// Data that was taken from `recv` ahead of the reader, and its size.
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// True if nothing follows `chunks` other than `error`.
    ended: bool,
    error: Option<io::Error>,
    /// The reader's waker. `recv` remembers only one, so reading ahead must use the same.
    waker: Waker,
}

impl<R: RecvHalf> State<R> {
    /// Moves data that has arrived to memory, until the backlog has at least `target` bytes.
    fn read_ahead(&mut self, target: usize, scratch: &mut [u8]) {
        while !self.ended && self.bytes < target {
            let mut buf = ReadBuf::new(&mut *scratch);
            match Pin::new(&mut self.recv).poll_read(&mut Context::from_waker(&self.waker), &mut buf) {
                Poll::Pending => return,
                Poll::Ready(Ok(())) if !buf.filled().is_empty() => {
                    self.bytes += buf.filled().len();
                    self.chunks.push_back(Bytes::copy_from_slice(buf.filled()));
                }
                Poll::Ready(outcome) => {
                    self.ended = true;
                    self.error = outcome.err();
                }
            }
            self.waker.wake_by_ref();
        }
    }

    fn stop(&mut self, code: Code) {
        self.recv.stop(code);
        self.chunks = VecDeque::new();
        self.bytes = 0;
        self.ended = true;
    }
}

/// The receive half of a stream whose backlog is tracked by [`Backlogs`].
pub(crate) struct TrackedRecv<R>(Arc<Mutex<State<R>>>);

impl<R: RecvHalf> AsyncRead for TrackedRecv<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if let Some(mut chunk) = state.chunks.pop_front() {
            let len = chunk.len().min(buf.remaining());
            buf.put_slice(&chunk.split_to(len));
            state.bytes -= len;
            if !chunk.is_empty() {
                state.chunks.push_front(chunk);
            }
            return Poll::Ready(Ok(()));
        }
        if state.ended {
            return Poll::Ready(state.error.take().map_or(Ok(()), Err));
        }
        let outcome = Pin::new(&mut state.recv).poll_read(cx, buf);
        if outcome.is_pending() {
            state.waker.clone_from(cx.waker());
        }
        outcome
    }
}

impl<R: RecvHalf> RecvHalf for TrackedRecv<R> {
    fn stop(&mut self, code: Code) {
        self.0.lock().stop(code);
    }
}

/// The receive halves of one connection.
pub(crate) struct Backlogs<R>(Mutex<Vec<Weak<Mutex<State<R>>>>>);

impl<R: RecvHalf> Backlogs<R> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Tracks `recv` until the result is dropped.
    pub(crate) fn track(&self, recv: R) -> TrackedRecv<R> {
        let state = Arc::new(Mutex::new(State {
            recv,
            chunks: VecDeque::new(),
            bytes: 0,
            ended: false,
            error: None,
            waker: Waker::noop().clone(),
        }));
        let mut streams = self.0.lock();
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.strong_count() > 0);
            let open = streams.len();
            streams.reserve(open);
        }
        streams.push(Arc::downgrade(&state));
        TrackedRecv(state)
    }

    /// Frees the connection's window if it may be full. Returns the number of streams that were aborted.
    pub(crate) fn relieve(&self, limits: BacklogLimits) -> usize {
        let streams: Vec<Arc<Mutex<State<R>>>> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let mut scratch = vec![0; CHUNK_BYTES];
        let mut behind = 0;
        for stream in &streams {
            let mut state = stream.lock();
            // Only a read shows whether data is waiting.
            state.read_ahead(1, &mut scratch);
            behind += usize::from(state.bytes > 0 && !state.ended);
        }
        let mut sizes = Vec::with_capacity(streams.len());
        for stream in &streams {
            let mut state = stream.lock();
            if behind >= limits.streams {
                let target = state.bytes + limits.step_bytes;
                state.read_ahead(target, &mut scratch);
            }
            sizes.push((state.bytes, stream));
        }
        sizes.sort_unstable_by_key(|(bytes, _)| Reverse(*bytes));
        let mut total: usize = sizes.iter().map(|(bytes, _)| *bytes).sum();
        let mut aborted = 0;
        for (bytes, stream) in sizes {
            if total <= limits.total_bytes {
                break;
            }
            let mut state = stream.lock();
            state.stop(Code::Cancelled);
            state.error = Some(StreamError::Reset(Code::Cancelled).into());
            state.waker.wake_by_ref();
            total -= bytes;
            aborted += 1;
        }
        aborted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    /// A stream whose data has all arrived.
    struct Arrived(io::Cursor<Vec<u8>>);

    impl AsyncRead for Arrived {
        fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(cx, buf)
        }
    }

    impl RecvHalf for Arrived {
        fn stop(&mut self, _code: Code) {}
    }

    fn data(chunks: usize) -> Vec<u8> {
        (0..=250_u8).cycle().take(chunks * CHUNK_BYTES).collect()
    }

    #[tokio::test]
    async fn only_the_largest_of_many_backlogs_is_aborted() {
        let limits = BacklogLimits {
            streams: 2,
            step_bytes: 100 * CHUNK_BYTES,
            total_bytes: 10 * CHUNK_BYTES,
        };
        let backlogs: Backlogs<Arrived> = Backlogs::new();
        let mut large = backlogs.track(Arrived(io::Cursor::new(data(20))));
        // A single slow reader is left to flow control.
        for _ in 0..20 {
            assert_eq!(backlogs.relieve(limits), 0);
        }
        let mut small = backlogs.track(Arrived(io::Cursor::new(data(3))));
        assert_eq!(backlogs.relieve(limits), 1);
        let mut received = Vec::new();
        assert!(large.read_to_end(&mut received).await.is_err());
        small.read_to_end(&mut received).await.unwrap();
        assert!(received == data(3), "the data of a backlog has changed");
    }
}
