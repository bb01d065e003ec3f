//! Responses that a client has not read yet.
//!
//! They occupy memory, which counts against the identity's `response-bytes`. A response of the management API is in
//! memory as a whole, so only a few may be stalled, and beyond those the largest holder's are aborted.

use super::pool::Reservation;
use bytes::Bytes;
use hanse_apiserver::body::Body;
use hanse_base::BoxError;
use hanse_shares::{Capacity, Holder, Holdings, Meter};
use hanse_telemetry::metrics::Registry;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

/// Maximum number of stalled responses.
const MAX_STALLED: Capacity = Capacity {
    total: 64,
    per_customer: 8,
};
/// Interval between two calls of [`Responses::abort_stalled`].
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A response is stalled if data has waited for this many checks, and the client has read less than [`MIN_PROGRESS`].
const STALLED_CHECKS: u32 = 4;
/// Bytes that count as progress.
const MIN_PROGRESS: usize = 256 << 10;

/// The responses in progress of all callers other than administrators, oldest first.
pub(super) struct Responses {
    deliveries: Mutex<Vec<Weak<Delivery>>>,
    meter: Meter,
}

/// One response on its way to a client.
struct Delivery {
    holder: Holder,
    state: Mutex<DeliveryState>,
}

#[derive(Default)]
struct DeliveryState {
    /// The rest of the body, and the memory that it occupies. `None` after an abort.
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
            self.checks = 0;
            self.bytes = 0;
        }
    }
}

impl Delivery {
    fn new(holder: &Holder, body: Body, memory: Reservation) -> Arc<Self> {
        Arc::new(Self {
            holder: holder.clone(),
            state: Mutex::new(DeliveryState {
                body: Some((body, memory)),
                ..DeliveryState::default()
            }),
        })
    }

    /// Counts a check, and returns true if the response is stalled.
    fn check_stalled(&self) -> bool {
        let mut state = self.state.lock();
        if state.is_caught_up || state.body.is_none() {
            return false;
        }
        state.checks = state.checks.saturating_add(1);
        state.checks >= STALLED_CHECKS
    }
}

/// Adds each chunk of `body` to the pool of `memory` until it is sent.
pub(super) fn count_body(holder: &Holder, body: Body, memory: Reservation) -> Body {
    BodyExt::boxed_unsync(TrackedBody(Delivery::new(holder, body, memory)))
}

impl Responses {
    pub(super) fn new(registry: &Registry) -> Self {
        Self {
            deliveries: Mutex::default(),
            meter: Meter::registered("stalled-responses", registry),
        }
    }

    /// Like [`count_body`], for a body that may be aborted. `memory` is what it occupies already.
    pub(super) fn track_body(&self, holder: &Holder, body: Body, memory: Reservation) -> Body {
        let delivery = Delivery::new(holder, body, memory);
        self.deliveries.lock().push(Arc::downgrade(&delivery));
        BodyExt::boxed_unsync(TrackedBody(delivery))
    }

    /// Aborts the stalled responses beyond [`MAX_STALLED`].
    pub(super) fn abort_stalled(&self) {
        let deliveries: Vec<Arc<Delivery>> = {
            let mut all = self.deliveries.lock();
            all.retain(|delivery| delivery.strong_count() > 0);
            all.iter().filter_map(Weak::upgrade).collect()
        };

        let mut stalled = Holdings::new(MAX_STALLED);
        for delivery in deliveries.iter().filter(|delivery| delivery.check_stalled()) {
            stalled.add(&delivery.holder, 1, delivery);
        }

        for (_, delivery) in stalled.shed() {
            let body = delivery.state.lock().body.take();
            drop(body);
            self.meter.evictions.inc();
        }
        self.meter.used.set(stalled.used().cast_signed());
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

#[cfg(test)]
mod tests {
    use super::super::pool::Pool;
    use super::*;
    use hanse_apiserver::body;

    #[tokio::test]
    async fn only_stalled_responses_beyond_the_share_of_their_project_are_aborted() {
        let responses = Responses::new(&Registry::new());
        let pool = Pool::default();
        let track = |project: &str, user: u64| {
            let holder = Holder::project(project).member(&user.to_string());
            let chunks = vec![Bytes::from(vec![0; MIN_PROGRESS]); 8];
            responses.track_body(&holder, body::chunks(chunks), pool.add(0))
        };
        let other = track("shop", 0);
        let mut reading = track("hostile", 0);
        let mut oldest = track("hostile", 0);
        let kept = Vec::from_iter((1..=MAX_STALLED.per_customer).map(|user| track("hostile", user)));

        for _ in 0..STALLED_CHECKS {
            reading.frame().await.unwrap().unwrap();
            responses.abort_stalled();
        }

        assert!(oldest.frame().await.unwrap().is_err());
        for body in kept.into_iter().chain([reading, other]) {
            assert!(body.collect().await.is_ok());
        }
    }

    #[tokio::test]
    async fn chunk_counts_until_it_is_sent() {
        let pool = Pool::default();
        let mut body = count_body(&Holder::operator(), body::full("abc"), pool.add(3));
        let frame = body.frame().await;
        drop(body);
        assert_eq!(pool.used(), 3);
        drop(frame);
        assert_eq!(pool.used(), 0);
    }
}
