//! Keeps streams that are not being read from blocking their connection, and from filling the memory of the process.
//!
//! The QUIC library buffers up to a window of unread data for each stream, and does not tell how much. That data also
//! counts against the window of the whole connection, so a few slow clients could stop the requests of all others.
//!
//! A connection, a project and the process may therefore each have only a few slow streams, whose senders flow control
//! holds back as usual. The data of further ones is moved to memory, where it is counted, and the streams are aborted
//! if that takes too much. In both steps, the largest holder loses.

use crate::error_code::Code;
use crate::stream::{RecvHalf, StreamError};
use bytes::Bytes;
use hanse_base::clock::Clock;
use hanse_shares::{Capacity, EntryId, Holder, Holdings, Meter};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::Notify;

/// Size of one read into a backlog, in bytes.
const CHUNK_BYTES: usize = 16 << 10;
/// Interval at which the limits are applied.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes per interval from which a reader is not slow, even if it never catches up.
const MIN_PROGRESS: usize = 256 << 10;

/// Limits on the backlogs of one process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BacklogLimits {
    /// Number of slow streams of one connection that are left to flow control.
    pub(crate) slow_per_connection: u64,
    /// Number of slow streams of the process that are left to flow control.
    pub(crate) slow: Capacity,
    /// Bytes that are moved from one of the others at a time.
    pub(crate) step_bytes: usize,
    /// Bytes that the backlogs may hold in memory.
    pub(crate) bytes: Capacity,
}

/// Returns the holder of the streams of a tenant cluster. Either name is empty if it is unknown.
pub(crate) fn holder_of(project: &str, tenant: &str) -> Holder {
    Holder::project_or_unassigned(project).member(tenant)
}

struct State<R> {
    recv: R,
    /// `None` for the tunnel's own streams.
    holder: Option<Holder>,
    /// Data that was taken from `recv` ahead of the reader, and its size.
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// Bytes read since the last check. A reader that has caught up counts as having read [`MIN_PROGRESS`].
    progress: usize,
    /// True if nothing follows `chunks` other than `error`.
    ended: bool,
    error: Option<io::Error>,
    /// The reader's waker. `recv` remembers only one, so reading ahead must use the same.
    waker: Waker,
}

type SharedState<R> = Arc<Mutex<State<R>>>;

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

    /// Returns true if data is waiting, and the reader has made little progress since the last call.
    fn check_slow(&mut self, scratch: &mut [u8]) -> bool {
        if std::mem::take(&mut self.progress) >= MIN_PROGRESS {
            return false;
        }
        // Only a read shows whether data is waiting.
        self.read_ahead(1, scratch);
        self.bytes > 0 && !self.ended
    }

    fn holder(&self) -> Holder {
        self.holder.clone().unwrap_or_else(Holder::operator)
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(mut chunk) = self.chunks.pop_front() {
            let len = chunk.len().min(buf.remaining());
            buf.put_slice(&chunk.split_to(len));
            self.bytes -= len;
            if !chunk.is_empty() {
                self.chunks.push_front(chunk);
            }
            return Poll::Ready(Ok(()));
        }
        if self.ended {
            return Poll::Ready(self.error.take().map_or(Ok(()), Err));
        }
        Pin::new(&mut self.recv).poll_read(cx, buf)
    }

    fn stop(&mut self, code: Code) {
        self.recv.stop(code);
        self.chunks = VecDeque::new();
        self.bytes = 0;
        self.ended = true;
    }

    fn abort(&mut self) {
        self.stop(Code::Cancelled);
        self.error = Some(StreamError::Reset(Code::Cancelled).into());
        self.waker.wake_by_ref();
    }
}

/// The receive half of a stream whose backlog is tracked by [`Backlogs`].
pub(crate) struct TrackedRecv<R> {
    state: SharedState<R>,
    /// A backlog can outlive its connection, and must still be counted.
    streams: Arc<Streams<R>>,
}

impl<R> TrackedRecv<R> {
    /// Returns a handle for charging the backlog, after the stream has been passed on.
    pub(crate) fn backlog(&self) -> Backlog<R> {
        Backlog {
            state: Arc::downgrade(&self.state),
            streams: Arc::downgrade(&self.streams),
        }
    }
}

impl<R: RecvHalf> AsyncRead for TrackedRecv<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        let before = buf.filled().len();
        let outcome = state.poll_read(cx, buf);

        if outcome.is_pending() {
            state.waker.clone_from(cx.waker());
            state.progress = MIN_PROGRESS;
        } else {
            state.progress = state.progress.saturating_add(buf.filled().len() - before);
        }
        outcome
    }
}

impl<R: RecvHalf> RecvHalf for TrackedRecv<R> {
    fn stop(&mut self, code: Code) {
        self.state.lock().stop(code);
    }
}

/// A handle to the backlog of one stream.
pub(crate) struct Backlog<R> {
    state: Weak<Mutex<State<R>>>,
    streams: Weak<Streams<R>>,
}

impl<R> Backlog<R> {
    /// Charges the stream's unread data to `holder`.
    pub(crate) fn charge_to(&self, holder: Holder) {
        if let Some(state) = self.state.upgrade() {
            state.lock().holder = Some(holder);
        }
        if let Some(streams) = self.streams.upgrade()
            && let Some(charged) = streams.charged.get()
        {
            charged.notify_one();
        }
    }
}

/// A list that does not keep its items alive.
struct WeakList<T>(Mutex<Vec<Weak<T>>>);

impl<T> WeakList<T> {
    const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    fn push(&self, item: &Arc<T>) {
        let mut items = self.0.lock();
        if items.len() == items.capacity() {
            items.retain(|item| item.strong_count() > 0);
            let alive = items.len();
            items.reserve(alive);
        }
        items.push(Arc::downgrade(item));
    }

    fn alive(&self) -> Vec<Arc<T>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

/// The receive halves of one connection.
pub(crate) struct Streams<R> {
    all: WeakList<Mutex<State<R>>>,
    /// Wakes the [`Backlogs`] that include this connection.
    charged: OnceLock<Arc<Notify>>,
}

impl<R: RecvHalf> Streams<R> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            all: WeakList::new(),
            charged: OnceLock::new(),
        })
    }

    /// Tracks `recv` until the result is dropped.
    pub(crate) fn track(self: &Arc<Self>, recv: R) -> TrackedRecv<R> {
        let state = Arc::new(Mutex::new(State {
            recv,
            holder: None,
            chunks: VecDeque::new(),
            bytes: 0,
            progress: MIN_PROGRESS,
            ended: false,
            error: None,
            waker: Waker::noop().clone(),
        }));
        self.all.push(&state);
        TrackedRecv {
            state,
            streams: Arc::clone(self),
        }
    }
}

/// A slow stream, and the entry for the data that it has in memory.
struct SlowStream<R> {
    state: SharedState<R>,
    holder: Holder,
    entry: EntryId,
}

/// The backlogs of all connections of a hub or a dialer.
pub(crate) struct Backlogs<R> {
    limits: BacklogLimits,
    connections: WeakList<Streams<R>>,
    /// Notified when a stream may have got a holder.
    charged: Arc<Notify>,
    pub(crate) meter: Meter,
}

impl<R: RecvHalf> Backlogs<R> {
    pub(crate) fn new(limits: BacklogLimits) -> Self {
        Self {
            limits,
            connections: WeakList::new(),
            charged: Arc::default(),
            meter: Meter::new("tunnel-bytes"),
        }
    }

    /// Applies the limits to a connection from now on.
    pub(crate) fn include(&self, streams: &Arc<Streams<R>>) {
        self.connections.push(streams);
        streams.charged.get_or_init(|| Arc::clone(&self.charged));
        self.charged.notify_one();
    }

    /// Applies the limits periodically while any stream has a holder. The tunnel reads its own streams promptly.
    pub(crate) async fn run(&self, clock: &dyn Clock) -> Infallible {
        loop {
            clock.sleep(CHECK_INTERVAL).await;
            // The check comes first, so that the last pass leaves the meter at zero.
            let is_needed = self.has_charged_streams();
            self.relieve();
            if !is_needed {
                self.charged.notified().await;
            }
        }
    }

    fn has_charged_streams(&self) -> bool {
        let connections = self.connections.alive();
        let mut streams = connections.iter().flat_map(|connection| connection.all.alive());
        streams.any(|stream| stream.lock().holder.is_some())
    }

    fn relieve(&self) {
        let mut scratch = vec![0; CHUNK_BYTES];
        let mut memory = Holdings::new(self.limits.bytes);
        let crowded = self.find_crowded(&mut memory, &mut scratch);
        self.abort_excess(&mut memory);

        for stream in crowded {
            let mut state = stream.state.lock();
            let target = state.bytes + self.limits.step_bytes;
            state.read_ahead(target, &mut scratch);
            let bytes = state.bytes as u64;
            drop(state);

            memory.release(stream.entry);
            memory.add(&stream.holder, bytes, stream.state);
            self.abort_excess(&mut memory);
        }
        self.meter.used.set(memory.used().cast_signed());
    }

    /// Adds all backlogs to `memory`, and returns the slow streams that cannot be left to flow control.
    fn find_crowded(&self, memory: &mut Holdings<SharedState<R>>, scratch: &mut [u8]) -> Vec<SlowStream<R>> {
        let mut crowded = Vec::new();
        let mut of_process = Holdings::new(self.limits.slow);

        for connection in self.connections.alive() {
            let mut slow = Vec::new();
            for stream in connection.all.alive() {
                let mut state = stream.lock();
                let is_slow = state.check_slow(scratch);
                if state.bytes == 0 {
                    continue;
                }
                let holder = state.holder();
                let entry = memory.add(&holder, state.bytes as u64, Arc::clone(&stream));
                drop(state);
                if is_slow {
                    slow.push(SlowStream {
                        state: stream,
                        holder,
                        entry,
                    });
                }
            }

            let mut of_connection = Holdings::new(Capacity::of(self.limits.slow_per_connection));
            for stream in slow {
                of_connection.add(&stream.holder.clone(), 1, stream);
            }
            crowded.extend(of_connection.shed());
            for (holder, stream) in of_connection.into_entries() {
                of_process.add(&holder, 1, stream);
            }
        }

        crowded.extend(of_process.shed());
        crowded.into_iter().map(|(_, stream)| stream).collect()
    }

    fn abort_excess(&self, memory: &mut Holdings<SharedState<R>>) {
        for (holder, stream) in memory.shed() {
            stream.lock().abort();
            self.meter.evictions.inc();
            // A customer decides how often this happens.
            tracing::debug!(%holder, "aborted a stream that was read too slowly");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use tokio::io::AsyncReadExt;

    const LIMITS: BacklogLimits = BacklogLimits {
        slow_per_connection: 2,
        slow: Capacity::of(4),
        step_bytes: 4 * CHUNK_BYTES,
        bytes: Capacity::of(32 * CHUNK_BYTES as u64),
    };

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

    /// Returns a stream of `project` on a connection of its own.
    fn stream(backlogs: &Backlogs<Arrived>, project: &str, tenant: usize, chunks: usize) -> TrackedRecv<Arrived> {
        let connection = Streams::new();
        backlogs.include(&connection);
        let recv = connection.track(Arrived(io::Cursor::new(data(chunks))));
        recv.backlog().charge_to(holder_of(project, &tenant.to_string()));
        recv
    }

    #[tokio::test]
    async fn more_connections_and_tenants_get_a_project_no_more_memory() {
        let backlogs = Backlogs::new(LIMITS);
        let mut large = stream(&backlogs, "shop", 0, 100);
        let small = Vec::from_iter((0..20).map(|tenant| stream(&backlogs, "hostile", tenant, 6)));

        for _ in 0..20 {
            backlogs.relieve();
            assert!(backlogs.meter.used.get() <= LIMITS.bytes.total.cast_signed());
        }

        let mut received = Vec::new();
        large.read_to_end(&mut received).await.unwrap();
        assert!(received == data(100));

        let mut aborted = 0;
        for mut stream in small {
            let mut received = Vec::new();
            match stream.read_to_end(&mut received).await {
                Ok(_) => assert!(received == data(6), "the data of a backlog has changed"),
                Err(_) => aborted += 1,
            }
        }
        assert!((10..20).contains(&aborted), "{aborted}");
    }

    #[test]
    fn only_streams_with_a_holder_need_the_timer() {
        let backlogs = Backlogs::new(LIMITS);
        let is_woken = || backlogs.charged.notified().now_or_never().is_some();
        let connection = Streams::new();
        backlogs.include(&connection);
        assert!(is_woken());

        let recv = connection.track(Arrived(io::Cursor::new(data(1))));
        assert!(!is_woken() && !backlogs.has_charged_streams());

        recv.backlog().charge_to(holder_of("shop", "t1"));
        assert!(is_woken() && backlogs.has_charged_streams());

        drop(recv);
        assert!(!backlogs.has_charged_streams());
    }

    #[tokio::test]
    async fn readers_that_make_progress_are_left_to_flow_control() {
        let backlogs = Backlogs::new(LIMITS);
        let mut streams = Vec::from_iter((0..20).map(|tenant| stream(&backlogs, "shop", tenant, 50)));

        let mut buffer = vec![0; MIN_PROGRESS];
        for _ in 0..3 {
            backlogs.relieve();
            assert_eq!(backlogs.meter.used.get(), 0);
            for stream in &mut streams {
                stream.read_exact(&mut buffer).await.unwrap();
            }
        }
    }
}
