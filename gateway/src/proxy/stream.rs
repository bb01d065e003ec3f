//! Body wrappers for the proxy: a request body that can be sent again, and a response body that can be ended early.

use crate::state::StreamPermit;
use bytes::Bytes;
use futures::future::BoxFuture;
use hanse_apiserver::body::Body;
use hanse_base::BoxError;
use hanse_tunnel::TunnelError;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// Maximum number of bytes of a request body that are kept for another attempt. A host's rejection takes a round trip,
/// and the body is sent meanwhile.
const MAX_KEPT_BYTES: usize = 64 << 10;

struct SharedBody {
    body: Body,
    /// A copy of everything that was read from `body`, or `None` if that cannot be repeated.
    kept: Option<Vec<u8>>,
    has_ended: bool,
    attempt: u32,
}

impl SharedBody {
    /// Records what was read from `body`.
    fn record(&mut self, read: Option<&Result<Frame<Bytes>, BoxError>>) {
        let Some(read) = read else {
            self.has_ended = true;
            return;
        };
        let data = read.as_ref().ok().and_then(Frame::data_ref);
        match (&mut self.kept, data) {
            (Some(kept), Some(data)) if kept.len() + data.len() <= MAX_KEPT_BYTES => kept.extend_from_slice(data),
            (kept, _) => *kept = None,
        }
    }
}

/// Request body that can be used for several attempts, as long as at most [`MAX_KEPT_BYTES`] were read from it.
#[derive(Clone)]
pub(super) struct RetryableBody(Arc<Mutex<SharedBody>>);

impl RetryableBody {
    pub(super) fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(SharedBody {
            body,
            kept: Some(Vec::new()),
            has_ended: false,
            attempt: 0,
        })))
    }

    /// Returns the body for the next attempt. The bodies of earlier attempts fail from now on, and so does this one
    /// unless the body is [intact](Self::intact).
    pub(super) fn attempt(&self) -> hanse_tunnel::Body {
        let mut slot = self.0.lock();
        slot.attempt += 1;
        let attempt = Attempt {
            slot: Arc::clone(&self.0),
            number: slot.attempt,
            replay: slot.kept.clone().map(Bytes::from),
        };
        drop(slot);
        http_body_util::BodyExt::boxed_unsync(attempt)
    }

    /// Returns true if another attempt would get the whole body.
    pub(super) fn intact(&self) -> bool {
        self.0.lock().kept.is_some()
    }
}

struct Attempt {
    slot: Arc<Mutex<SharedBody>>,
    number: u32,
    /// What earlier attempts have read and this one has yet to send, or `None` if that was not kept.
    replay: Option<Bytes>,
}

impl http_body::Body for Attempt {
    type Data = Bytes;
    type Error = TunnelError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, TunnelError>>> {
        let this = self.get_mut();
        let mut slot = this.slot.lock();
        let is_latest = slot.attempt == this.number;
        let Some(replay) = this.replay.as_mut().filter(|_| is_latest) else {
            let error = TunnelError::Body("the request body was taken by another attempt".into());
            return Poll::Ready(Some(Err(error)));
        };

        if !replay.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(replay)))));
        }
        if slot.has_ended {
            return Poll::Ready(None);
        }

        let read = ready!(Pin::new(&mut slot.body).poll_frame(cx));
        slot.record(read.as_ref());
        Poll::Ready(read.map(|frame| frame.map_err(TunnelError::Body)))
    }

    fn is_end_stream(&self) -> bool {
        let slot = self.slot.lock();
        let has_replayed = slot.attempt == self.number && self.replay.as_ref().is_some_and(Bytes::is_empty);
        has_replayed && (slot.has_ended || slot.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let replayed = self.replay.as_ref().map_or(0, Bytes::len) as u64;
        let rest = self.slot.lock().body.size_hint().exact();
        rest.map_or_else(SizeHint::default, |rest| {
            SizeHint::with_exact(rest.saturating_add(replayed))
        })
    }
}

/// The way in which a stream is ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamEnd {
    /// Ends the stream normally. Clients continue with a new request.
    Clean,
    /// Aborts the stream, so that the client does not mistake it for a complete response.
    Abort,
}

/// Response body that ends when the `end` future resolves, and holds a permit for a long-running request until then.
pub(super) struct GuardedBody {
    pub(super) body: hanse_tunnel::Body,
    pub(super) end: Option<BoxFuture<'static, StreamEnd>>,
    /// The way in which the response ends if `body` fails.
    pub(super) on_failure: StreamEnd,
    pub(super) stream_permit: Option<StreamPermit>,
    pub(super) ended: bool,
}

impl http_body::Body for GuardedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        if let Some(end) = &mut self.end
            && let Poll::Ready(end) = end.as_mut().poll(cx)
        {
            self.ended = true;
            self.end = None;
            self.stream_permit = None;
            return Poll::Ready(match end {
                StreamEnd::Clean => None,
                StreamEnd::Abort => Some(Err("the gateway ended the stream".into())),
            });
        }

        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Ready(Some(Err(error))) if self.on_failure == StreamEnd::Clean => {
                tracing::debug!(%error, "ending a response whose upstream has failed");
                self.ended = true;
                Poll::Ready(None)
            }
            polled => polled.map_err(|e| -> BoxError { e.into() }),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ended || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use hanse_apiserver::body;
    use http_body_util::{BodyExt, StreamBody};

    #[tokio::test]
    async fn next_attempt_gets_the_whole_body_and_fails_the_previous_one() {
        let chunks = ["one", "two"].map(|text| Ok::<_, BoxError>(Frame::data(Bytes::from(text))));
        let body = RetryableBody::new(StreamBody::new(futures::stream::iter(chunks)).boxed_unsync());
        let mut first = body.attempt();
        assert_eq!(first.frame().await.unwrap().unwrap().into_data().unwrap(), "one");

        for _ in 0..2 {
            assert!(body.intact());
            assert_eq!(body.attempt().collect().await.unwrap().to_bytes(), "onetwo");
        }
        assert!(first.collect().await.is_err());
    }

    #[tokio::test]
    async fn body_that_was_not_kept_is_never_sent_in_part() {
        for (size, is_kept) in [(MAX_KEPT_BYTES, true), (MAX_KEPT_BYTES + 1, false)] {
            let body = RetryableBody::new(body::full(Bytes::from(vec![7; size])));
            assert_eq!(body.attempt().collect().await.unwrap().to_bytes().len(), size);
            assert_eq!(body.intact(), is_kept);

            let second = body.attempt();
            assert!(!http_body::Body::is_end_stream(&second));
            let repeated = second.collect().await.ok().map(|collected| collected.to_bytes().len());
            assert_eq!(repeated, is_kept.then_some(size));
        }
    }

    #[tokio::test]
    async fn empty_body_stays_intact() {
        let body = RetryableBody::new(body::empty());
        assert_eq!(body.attempt().collect().await.unwrap().to_bytes(), "");
        assert!(body.intact());
    }

    fn guarded(end: StreamEnd) -> GuardedBody {
        let body = hanse_tunnel::full_body("x");
        GuardedBody {
            body,
            end: Some(futures::future::ready(end).boxed()),
            on_failure: StreamEnd::Abort,
            stream_permit: None,
            ended: false,
        }
    }

    #[tokio::test]
    async fn guard_ends_or_aborts_the_stream() {
        assert_eq!(guarded(StreamEnd::Clean).collect().await.unwrap().to_bytes(), "");
        assert!(guarded(StreamEnd::Abort).collect().await.is_err());
        let unguarded = GuardedBody {
            end: None,
            ..guarded(StreamEnd::Clean)
        };
        assert_eq!(unguarded.collect().await.unwrap().to_bytes(), "x");
    }
}
