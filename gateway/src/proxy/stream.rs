//! Body wrappers for the proxy: a request body that can be retried while it is unread, and a response body that can be
//! ended early.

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
use std::task::{Context, Poll};

struct SharedBody {
    body: Body,
    consumed: bool,
    attempt: u32,
}

/// Request body that can be used for several attempts, as long as none has read from it.
#[derive(Clone)]
pub(super) struct RetryableBody(Arc<Mutex<SharedBody>>);

impl RetryableBody {
    pub(super) fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(SharedBody {
            body,
            consumed: false,
            attempt: 0,
        })))
    }

    /// Returns the body for the next attempt. The bodies of earlier attempts fail from now on.
    pub(super) fn attempt(&self) -> hanse_tunnel::Body {
        let mut slot = self.0.lock();
        slot.attempt += 1;
        let attempt = Attempt {
            slot: Arc::clone(&self.0),
            number: slot.attempt,
        };
        drop(slot);
        http_body_util::BodyExt::boxed_unsync(attempt)
    }

    /// Returns true if no attempt has read from the body.
    pub(super) fn intact(&self) -> bool {
        !self.0.lock().consumed
    }
}

struct Attempt {
    slot: Arc<Mutex<SharedBody>>,
    number: u32,
}

impl http_body::Body for Attempt {
    type Data = Bytes;
    type Error = TunnelError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, TunnelError>>> {
        let mut slot = self.slot.lock();
        if slot.attempt != self.number {
            return Poll::Ready(Some(Err(TunnelError::Body(
                "the request body was taken by a later attempt".into(),
            ))));
        }
        // Polling an empty body does not consume anything.
        if !slot.body.is_end_stream() {
            slot.consumed = true;
        }
        Pin::new(&mut slot.body).poll_frame(cx).map_err(TunnelError::Body)
    }

    fn is_end_stream(&self) -> bool {
        self.slot.lock().body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.slot.lock().body.size_hint()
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
    use http_body_util::BodyExt;

    #[tokio::test]
    async fn unread_body_can_be_retried_until_it_is_consumed() {
        let body = RetryableBody::new(body::full("hello"));
        let first = body.attempt();
        assert!(body.intact());
        let second = body.attempt();
        assert!(
            first.collect().await.is_err(),
            "the first attempt's body must fail after a retry"
        );
        assert!(body.intact());
        assert_eq!(second.collect().await.unwrap().to_bytes(), "hello");
        assert!(!body.intact());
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
