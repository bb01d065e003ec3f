//! Responses that a client has not read yet.
//!
//! They occupy memory, which counts against the identity's `response-bytes`. A proxied one also occupies a part of the
//! tunnel's receive window, which all tenant clusters of an agent share. An identity may therefore have only a few
//! responses that it does not read, and further ones are aborted.

use super::pool::Reservation;
use bytes::Bytes;
use hanse_apiserver::body::Body;
use hanse_runtime::BoxError;
use hanse_tunnel::TunnelIo;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf, ReadHalf};
use tokio::sync::Notify;

/// Maximum number of stalled responses of one account from one source. They fill a third of a tunnel's window.
const MAX_STALLED: usize = 4;
/// Interval between two calls of [`Responses::abort_stalled`].
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A response is stalled if data has waited for this many checks, and the client has read less than [`MIN_PROGRESS`].
const STALLED_CHECKS: u32 = 4;
/// Bytes that count as progress.
const MIN_PROGRESS: usize = 256 << 10;

/// The responses in progress of all callers other than administrators, oldest first.
#[derive(Default)]
pub(super) struct Responses(Mutex<Vec<Weak<Delivery>>>);

/// One response on its way to a client.
pub(crate) struct Delivery {
    account: String,
    /// Connected cluster that sends the response. It is empty for the management API.
    source: String,
    state: Mutex<DeliveryState>,
    aborted: Notify,
}

#[derive(Default)]
struct DeliveryState {
    /// The rest of the body, and the memory that it occupies. `None` after an abort, and for an upgraded connection.
    body: Option<(Body, Reservation)>,
    /// True if the client has everything that the source has sent.
    is_caught_up: bool,
    /// Checks and bytes since the last progress.
    checks: u32,
    bytes: usize,
}

impl DeliveryState {
    /// Records a read from the source, which returned `bytes` or had nothing.
    fn record_read(&mut self, bytes: Option<usize>) {
        self.is_caught_up = bytes.is_none();
        self.bytes += bytes.unwrap_or(0);
        if self.is_caught_up || self.bytes >= MIN_PROGRESS {
            (self.checks, self.bytes) = (0, 0);
        }
    }
}

impl Delivery {
    /// Completes when the response is aborted.
    pub(crate) async fn aborted(&self) {
        self.aborted.notified().await;
    }
}

impl Responses {
    fn add(&self, account: &str, source: &str, body: Option<(Body, Reservation)>) -> Arc<Delivery> {
        let delivery = Arc::new(Delivery {
            account: account.to_owned(),
            source: source.to_owned(),
            state: Mutex::new(DeliveryState {
                body,
                ..DeliveryState::default()
            }),
            aborted: Notify::new(),
        });
        self.0.lock().push(Arc::downgrade(&delivery));
        delivery
    }

    /// Tracks a response body. `memory` is what it occupies already.
    pub(super) fn track_body(&self, account: &str, source: &str, body: Body, memory: Reservation) -> Body {
        BodyExt::boxed_unsync(TrackedBody(self.add(account, source, Some((body, memory)))))
    }

    /// Tracks what a cluster sends on an upgraded connection. The caller must drop the stream if it is aborted.
    pub(super) fn track_upgrade(&self, account: &str, source: &str, io: TunnelIo) -> (TunnelIo, Arc<Delivery>) {
        let delivery = self.add(account, source, None);
        let (read, write) = tokio::io::split(io);
        let read = TrackedRead(read, Arc::clone(&delivery));
        (TunnelIo::new(tokio::io::join(read, write)), delivery)
    }

    /// Aborts the stalled responses beyond [`MAX_STALLED`], and returns their number.
    pub(super) fn abort_stalled(&self) -> usize {
        let deliveries: Vec<Arc<Delivery>> = {
            let mut all = self.0.lock();
            all.retain(|delivery| delivery.strong_count() > 0);
            all.iter().filter_map(Weak::upgrade).collect()
        };
        let mut stalled: HashMap<(&str, &str), usize> = HashMap::new();
        let mut aborted = Vec::new();
        for delivery in &deliveries {
            let mut state = delivery.state.lock();
            state.checks = state.checks.saturating_add(u32::from(!state.is_caught_up));
            if state.checks < STALLED_CHECKS {
                continue;
            }
            let key = (delivery.account.as_str(), delivery.source.as_str());
            let count = stalled.entry(key).or_default();
            *count += 1;
            if *count > MAX_STALLED {
                state.record_read(None);
                aborted.push(state.body.take());
                delivery.aborted.notify_one();
            }
        }
        aborted.len()
    }
}

/// A chunk that the connection has taken. It counts until the connection has sent it.
struct Chunk {
    data: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

struct TrackedBody(Arc<Delivery>);

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut state = self.0.state.lock();
        let Some((body, memory)) = &mut state.body else {
            return Poll::Ready(Some(Err(
                "the client has too many responses that it does not read".into()
            )));
        };
        let mut bytes = 0;
        let polled = http_body::Body::poll_frame(Pin::new(body), cx).map_ok(|frame| {
            frame.map_data(|data| {
                bytes = data.len();
                let _memory = memory.split_off(bytes as u64);
                Bytes::from_owner(Chunk { data, _memory })
            })
        });
        state.record_read(polled.is_ready().then_some(bytes));
        polled
    }

    fn is_end_stream(&self) -> bool {
        let state = self.0.state.lock();
        let body = state.body.as_ref();
        body.is_some_and(|(body, _)| http_body::Body::is_end_stream(body))
    }

    fn size_hint(&self) -> SizeHint {
        let state = self.0.state.lock();
        let body = state.body.as_ref();
        body.map_or_else(SizeHint::new, |(body, _)| http_body::Body::size_hint(body))
    }
}

struct TrackedRead(ReadHalf<TunnelIo>, Arc<Delivery>);

impl AsyncRead for TrackedRead {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.0).poll_read(cx, buf);
        let bytes = Some(buf.filled().len() - before).filter(|bytes| *bytes > 0);
        self.1.state.lock().record_read(bytes);
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::super::pool::Pool;
    use super::*;
    use futures::FutureExt as _;
    use hanse_apiserver::body;
    use tokio::io::AsyncReadExt as _;

    fn check(responses: &Responses) -> usize {
        (0..STALLED_CHECKS).map(|_| responses.abort_stalled()).sum()
    }

    #[tokio::test]
    async fn only_stalled_responses_beyond_the_limit_are_aborted() {
        let (responses, pool) = (Responses::default(), Pool::default());
        let track = |account: &str| {
            let chunks = vec![Bytes::from(vec![0; MIN_PROGRESS]); 8];
            responses.track_body(account, "eu", body::chunks(chunks), pool.add(0))
        };
        let kept: Vec<Body> = (0..MAX_STALLED).map(|_| track("ann")).collect();
        let (mut reading, mut excess, other) = (track("ann"), track("ann"), track("bob"));
        for _ in 0..STALLED_CHECKS {
            reading.frame().await.unwrap().unwrap();
            responses.abort_stalled();
        }
        assert!(excess.frame().await.unwrap().is_err());
        for body in kept.into_iter().chain([reading, other]) {
            assert!(body.collect().await.is_ok());
        }
    }

    #[tokio::test]
    async fn chunk_counts_until_it_is_sent() {
        let (responses, pool) = (Responses::default(), Pool::default());
        let mut body = responses.track_body("ann", "", body::full("abc"), pool.add(3));
        let frame = body.frame().await;
        drop(body);
        assert_eq!(pool.used(), 3);
        drop(frame);
        assert_eq!(pool.used(), 0);
    }

    #[tokio::test]
    async fn upgraded_connection_is_aborted_only_if_it_is_not_read() {
        let responses = Responses::default();
        let track = || {
            let (near, far) = tokio::io::duplex(8);
            (responses.track_upgrade("ann", "eu", TunnelIo::new(near)), far)
        };
        let _kept: Vec<_> = (0..MAX_STALLED).map(|_| track()).collect();
        let (((mut idle, _), _idle_peer), ((_io, excess), _peer)) = (track(), track());
        assert!(idle.read_u8().now_or_never().is_none());
        assert_eq!(check(&responses), 1);
        assert!(excess.aborted().now_or_never().is_some());
    }
}
