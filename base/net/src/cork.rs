//! Coalesces the writes of an HTTP/2 connection, like `TCP_CORK`.
//!
//! hyper flushes after every frame, so each watch event would cost a TLS record and a system call. This module buffers
//! frames until the connection has nothing more to write, and then sends them together. It also bounds the bytes that
//! a connection reads and writes before other tasks get their turn.

use futures::future::poll_fn;
use parking_lot::Mutex;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum number of buffered bytes.
const MAX_BUFFER_BYTES: usize = 64 * 1024;
/// Buffer size at which it is flushed without waiting for more frames.
const FLUSH_THRESHOLD_BYTES: usize = 16 * 1024;
/// Bytes written before yielding to other tasks, so that a large list cannot monopolize a worker thread.
const YIELD_AFTER_BYTES: usize = 256 * 1024;
/// Bytes read before yielding to other tasks. hyper handles frames such as PING for as long as they keep arriving.
const YIELD_AFTER_READ_BYTES: usize = 64 * 1024;
/// Number of writes after which a connection that did not benefit from delaying tries it again. It is rare enough not
/// to affect the 99th latency percentile.
const RETRY_DELAY_AFTER_WRITES: u32 = 256;

/// Adaptive decision whether to yield to other tasks before flushing.
///
/// Yielding helps when many watches share the connection and receive the same change, because each of them is a task
/// that was just woken.
#[derive(Debug, Default)]
struct FlushPolicy {
    /// True if the peer has sent data since the last write, and may be waiting for a response.
    peer_waiting: bool,
    /// True if the last delay gathered more data.
    delay_helped: bool,
    writes: u32,
    /// Number of buffered bytes when the current delay began.
    bytes_before_delay: Option<usize>,
}

impl FlushPolicy {
    /// Returns true if the flush of `bytes` should be delayed. If the peer may be waiting for a response, it is delayed
    /// at most once. Otherwise it is delayed as long as more data arrives.
    fn should_delay(&mut self, bytes: usize) -> bool {
        let delay = match self.bytes_before_delay.take() {
            Some(bytes_before_delay) => {
                self.delay_helped = bytes > bytes_before_delay;
                self.delay_helped && !self.peer_waiting
            }
            None => {
                self.writes += 1;
                self.delay_helped || !self.peer_waiting || self.writes >= RETRY_DELAY_AFTER_WRITES
            }
        };
        let delay = delay && bytes < FLUSH_THRESHOLD_BYTES;
        if delay {
            self.writes = 0;
            self.bytes_before_delay = Some(bytes);
        } else {
            self.peer_waiting = false;
        }
        delay
    }
}

#[derive(Debug)]
struct State<S> {
    io: S,
    buffer: Vec<u8>,
    /// Number of bytes of `buffer` that have been written.
    flushed: usize,
    /// Number of bytes written since the task last yielded.
    written_since_yield: usize,
    /// Number of bytes read since then.
    read_since_yield: usize,
    policy: FlushPolicy,
}

impl<S: AsyncWrite + Unpin> State<S> {
    fn begin_turn(&mut self) {
        self.written_since_yield = 0;
        self.read_since_yield = 0;
    }

    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.flushed < self.buffer.len() {
            let written = ready!(Pin::new(&mut self.io).poll_write(context, &self.buffer[self.flushed..]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.flushed += written;
            self.written_since_yield += written;
        }
        self.flushed = 0;
        if self.buffer.capacity() > FLUSH_THRESHOLD_BYTES {
            // Release the buffer, because most of many thousand connections are idle.
            self.buffer = Vec::new();
        }
        self.buffer.clear();
        Pin::new(&mut self.io).poll_flush(context)
    }
}

/// A stream that buffers its writes. Data is flushed only while [`Cork::drive`] runs the future that writes.
#[derive(Debug)]
pub struct Cork<S>(Arc<Mutex<State<S>>>);

impl<S: AsyncRead + AsyncWrite + Unpin> Cork<S> {
    /// Returns two handles to `io`: one for the connection, and one to call [`Cork::drive`] on.
    pub fn pair(io: S) -> (Self, Self) {
        let state = State {
            io,
            buffer: Vec::new(),
            flushed: 0,
            written_since_yield: 0,
            read_since_yield: 0,
            policy: FlushPolicy::default(),
        };
        let state = Arc::new(Mutex::new(state));
        (Self(Arc::clone(&state)), Self(state))
    }

    /// Runs the connection to completion, and flushes its writes whenever it is pending. The future can be dropped and
    /// recreated.
    ///
    /// # Errors
    ///
    /// Returns the error message of the connection or of the underlying stream.
    pub async fn drive<C, E>(&self, mut connection: Pin<&mut C>) -> io::Result<()>
    where
        C: Future<Output = Result<(), E>>,
        E: std::fmt::Display,
    {
        poll_fn(|context| {
            self.0.lock().begin_turn();
            if let Poll::Ready(result) = connection.as_mut().poll(context) {
                return Poll::Ready(result.map_err(|error| io::Error::other(error.to_string())));
            }

            let mut state = self.0.lock();
            let buffered = state.buffer.len() - state.flushed;
            if buffered > 0 && state.policy.should_delay(buffered) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }

            // Even if this buffer is empty, TLS may still have bytes that did not fit into the socket.
            match state.poll_drain(context) {
                Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
            }
        })
        .await
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Cork<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if state.read_since_yield >= YIELD_AFTER_READ_BYTES {
            // Unlike a task that wakes itself, one that yields lets tokio look at the other sockets first.
            return pin!(tokio::task::yield_now()).poll(context).map(Ok);
        }

        let before = buffer.filled().len();
        let outcome = Pin::new(&mut state.io).poll_read(context, buffer);
        let read = buffer.filled().len() - before;
        state.read_since_yield += read;
        state.policy.peer_waiting |= read > 0;
        outcome
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Cork<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        if state.buffer.len() >= MAX_BUFFER_BYTES {
            if state.written_since_yield >= YIELD_AFTER_BYTES {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            ready!(state.poll_drain(context))?;
        }
        let before = state.buffer.len();
        for slice in slices {
            let capacity = MAX_BUFFER_BYTES - state.buffer.len();
            state.buffer.extend_from_slice(&slice[..slice.len().min(capacity)]);
        }
        Poll::Ready(Ok(state.buffer.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Succeeds without flushing. [`Cork::drive`] flushes when the connection is pending.
    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.poll_drain(context))?;
        Pin::new(&mut state.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn useless_delays_stop_and_are_retried_later() {
        let mut policy = FlushPolicy::default();
        let mut respond = |bytes| {
            policy.peer_waiting = true;
            policy.should_delay(bytes)
        };
        // No more data arrived during the delay.
        let delays = (0..RETRY_DELAY_AFTER_WRITES * 4).filter(|_| respond(100)).count();
        assert!((2..=4).contains(&delays));
        while !respond(100) {}
        // More data arrived, so the next write is also delayed, but only once.
        assert!(!respond(900));
        assert!(respond(100) && !respond(900));
        assert!(!respond(FLUSH_THRESHOLD_BYTES), "the flush threshold is reached");
        assert!(respond(100) && !respond(100));
        assert!(!respond(100), "the delay gathered no data");
    }

    #[test]
    fn unsolicited_writes_are_delayed_while_data_arrives() {
        let mut policy = FlushPolicy::default();
        let delay = [100, 200, 900, 900, 100, 100].map(|bytes| policy.should_delay(bytes));
        assert_eq!(delay, [true, true, true, false, true, false]);
        assert!(
            policy.should_delay(100) && !policy.should_delay(FLUSH_THRESHOLD_BYTES),
            "the flush threshold is reached"
        );
    }

    /// Mock stream that records each write.
    #[derive(Debug, Default)]
    struct RecordingStream {
        writes: Vec<Vec<u8>>,
        blocked: bool,
    }

    impl AsyncRead for RecordingStream {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncWrite for RecordingStream {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            if self.blocked {
                return Poll::Pending;
            }
            self.writes.push(bytes.to_vec());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn frames_are_flushed_together_when_the_connection_is_pending() {
        let (mut stream, cork) = Cork::pair(RecordingStream::default());
        // The peer is waiting for a response.
        cork.0.lock().policy.peer_waiting = true;
        let connection = async {
            for part in ["a", "b", "c"] {
                stream.write_all(part.as_bytes()).await?;
                stream.flush().await?;
            }
            tokio::task::yield_now().await;
            stream.write_all(b"end").await?;
            stream.shutdown().await
        };
        cork.drive(pin!(connection)).await.unwrap();
        assert_eq!(cork.0.lock().io.writes, [b"abc".to_vec(), b"end".to_vec()]);
    }

    #[tokio::test]
    async fn buffer_is_bounded_when_the_peer_does_not_read() {
        let (mut stream, cork) = Cork::pair(RecordingStream {
            blocked: true,
            ..RecordingStream::default()
        });
        let mut sent = 0;
        {
            let connection = async {
                while sent <= MAX_BUFFER_BYTES {
                    sent += stream.write(&[0; 1000]).await?;
                }
                Ok::<(), io::Error>(())
            };
            let mut connection = pin!(connection);
            let drive = cork.drive(connection.as_mut());
            assert!(futures::FutureExt::now_or_never(drive).is_none());
        }
        assert_eq!(sent, MAX_BUFFER_BYTES);
    }

    /// Regression test. A few connections that sent only PINGs delayed all other requests by seconds.
    #[tokio::test]
    async fn peer_that_never_stops_sending_gets_a_bounded_turn() {
        let sent = vec![0; 16 * YIELD_AFTER_READ_BYTES];
        let (mut stream, cork) = Cork::pair(tokio::io::join(sent.as_slice(), tokio::io::sink()));
        let received = std::cell::Cell::new(0);
        let mut connection = pin!(async {
            while let read @ 1.. = stream.read(&mut [0; 1024]).await? {
                received.set(received.get() + read);
            }
            Ok::<(), io::Error>(())
        });

        let mut drive = pin!(cork.drive(connection.as_mut()));
        assert!(futures::poll!(drive.as_mut()).is_pending());
        assert_eq!(received.get(), YIELD_AFTER_READ_BYTES);

        drive.await.unwrap();
        assert_eq!(received.get(), sent.len());
    }

    /// Like TLS, a `BufWriter` accepts bytes while the socket is full, and sends them only when it is flushed.
    #[tokio::test(start_paused = true)]
    async fn end_of_a_response_reaches_a_slow_peer_while_the_connection_is_idle() {
        let (near, mut far) = tokio::io::duplex(700);
        let (mut stream, cork) = Cork::pair(tokio::io::BufWriter::new(near));
        let connection = async {
            stream.write_all(&[0; 4000]).await?;
            std::future::pending::<io::Result<()>>().await
        };

        let mut received = [0; 4000];
        let read = tokio::time::timeout(std::time::Duration::from_secs(1), far.read_exact(&mut received));
        let mut connection = pin!(connection);
        tokio::select! {
            driven = cork.drive(connection.as_mut()) => panic!("the connection has ended: {driven:?}"),
            read = read => read.expect("the response has stalled").unwrap(),
        };
    }

    #[tokio::test]
    async fn data_arrives_in_order_through_a_small_buffer() {
        let (near, mut far) = tokio::io::duplex(700);
        let (mut stream, cork) = Cork::pair(near);
        let sent: Vec<u8> = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
        let connection = async {
            for (n, part) in sent.chunks(977).enumerate() {
                stream.write_all(part).await?;
                if n % 7 == 0 {
                    tokio::task::yield_now().await;
                }
            }
            stream.shutdown().await
        };
        let mut received = Vec::new();
        let mut connection = pin!(connection);
        let (driven, read) = tokio::join!(cork.drive(connection.as_mut()), far.read_to_end(&mut received));
        driven.unwrap();
        read.unwrap();
        assert!(received == sent, "received {} bytes of {}", received.len(), sent.len());
    }
}
