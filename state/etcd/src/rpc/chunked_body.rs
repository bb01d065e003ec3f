//! A response body that sends large messages in chunks, so that the unsent remainder can be evicted (see
//! [`PendingResponses`]). tonic writes each message as one frame, which HTTP/2 would otherwise buffer until the client
//! reads it.

use bytes::Bytes;
use hanse_base::clock::SharedClock;
use hanse_state::error::StoreError;
use hanse_state::mvcc::pending_responses::{CHUNK_SIZE, Evicted, PendingResponses, ResponseHandle};
use http_body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use tonic::Status;
use tonic::body::Body;

type FrameResult = Result<Frame<Bytes>, Status>;

/// The buffer in which a call's large messages wait to be sent.
pub(super) struct ResponseBuffer {
    pub(super) pending: Arc<PendingResponses>,
    pub(super) is_unary: bool,
    pub(super) clock: SharedClock,
}

/// tonic's body. It keeps the allocation of its largest message alive, so an eviction must drop it.
struct Source {
    /// `None` after an eviction.
    body: Option<Body>,
    waker: Option<Waker>,
}

/// A response body that is sent in chunks. Without a buffer, frames pass through unchanged.
pub(super) struct ChunkedBody {
    source: Arc<Mutex<Source>>,
    buffer: Option<ResponseBuffer>,
    /// The latest large message.
    handle: Option<ResponseHandle>,
    /// True while that message is being sent.
    sending: bool,
    /// A frame to send before any other.
    next: Option<FrameResult>,
    ended: bool,
}

impl ChunkedBody {
    pub(super) fn new(body: Body, buffer: Option<ResponseBuffer>) -> Self {
        let is_unary = buffer.as_ref().is_some_and(|buffer| buffer.is_unary);
        let source = Source {
            body: Some(body),
            waker: None,
        };
        let mut this = Self {
            source: Arc::new(Mutex::new(source)),
            buffer,
            handle: None,
            sending: false,
            next: None,
            ended: false,
        };
        if is_unary {
            // The message already exists. Buffer it now, because the body is not polled while the client grants no
            // flow control window.
            let _ready = this.poll_source(&mut Context::from_waker(Waker::noop()));
        }
        this
    }

    /// Takes the next frame from tonic. A large message is buffered, and any other frame is stored in `next`.
    fn poll_source(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut source = self.source.lock();
        let Some(body) = &mut source.body else {
            drop(source);
            self.fail_evicted();
            return Poll::Ready(());
        };
        let Poll::Ready(frame) = Pin::new(body).poll_frame(context) else {
            source.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        drop(source);

        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        let (Some(large), Some(buffer)) = (data.filter(|data| data.len() > CHUNK_SIZE), &self.buffer) else {
            self.ended = frame.is_none();
            self.next = frame;
            return Poll::Ready(());
        };

        let large = large.clone();
        let now = buffer.clock.mono();
        self.sending = true;
        match &self.handle {
            Some(handle) if handle.replace(large.clone(), now).is_ok() => {}
            Some(_) => self.fail_evicted(),
            None => {
                let source = Arc::clone(&self.source);
                let on_evict = Box::new(move || release(&source));
                self.handle = Some(buffer.pending.insert_with(large, now, on_evict));
            }
        }
        Poll::Ready(())
    }

    /// Stores the next chunk of the message being sent in `next`.
    fn take_chunk(&mut self) {
        let current = self.handle.as_ref().zip(self.buffer.as_ref());
        match current.map_or(Ok(None), |(handle, buffer)| handle.next_chunk(buffer.clock.mono())) {
            Ok(Some(chunk)) => self.next = Some(Ok(Frame::data(chunk))),
            Ok(None) => self.sending = false,
            Err(Evicted) => self.fail_evicted(),
        }
    }

    /// Ends the body with an error. A status cannot be sent in the middle of a message, so the stream is reset. For a
    /// unary call, clients map the code to `RESOURCE_EXHAUSTED`. A watch gets a code after which clients resume it.
    fn fail_evicted(&mut self) {
        let mut status = StoreError::Stopped.status();
        if self.buffer.as_ref().is_some_and(|buffer| buffer.is_unary) {
            status = StoreError::Overloaded.status();
            status.set_source(Arc::new(h2::Error::from(h2::Reason::ENHANCE_YOUR_CALM)));
        }
        self.next = Some(Err(status));
        self.ended = true;
    }
}

/// Drops the body of an evicted response, and wakes the task that sends it.
fn release(source: &Mutex<Source>) {
    let mut source = source.lock();
    source.body = None;
    if let Some(waker) = source.waker.take() {
        waker.wake();
    }
}

impl HttpBody for ChunkedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        let this = self.get_mut();
        while this.next.is_none() && !this.ended {
            if this.sending {
                this.take_chunk();
            } else {
                ready!(this.poll_source(context));
            }
        }
        Poll::Ready(this.next.take())
    }

    fn is_end_stream(&self) -> bool {
        let source_ended = || self.source.lock().body.as_ref().is_some_and(HttpBody::is_end_stream);
        self.next.is_none() && (self.ended || !self.sending && source_ended())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::testing::ManualClock;
    use http_body_util::{BodyExt, Full};

    fn chunked_body(bytes: usize) -> (ChunkedBody, Arc<PendingResponses>) {
        let pending = Arc::<PendingResponses>::default();
        let buffer = ResponseBuffer {
            pending: Arc::clone(&pending),
            is_unary: true,
            clock: Arc::new(ManualClock::default()),
        };
        let message = Bytes::from_iter((0..bytes).map(|at| at as u8));
        (ChunkedBody::new(Body::new(Full::new(message)), Some(buffer)), pending)
    }

    #[tokio::test]
    async fn large_response_arrives_completely_in_chunks() {
        for bytes in [0, 1, CHUNK_SIZE, CHUNK_SIZE + 1, 5 * CHUNK_SIZE] {
            let (mut body, _pending) = chunked_body(bytes);
            let mut received = Vec::new();
            while let Some(frame) = body.frame().await {
                let data = frame.unwrap().into_data().unwrap();
                assert!(data.len() <= CHUNK_SIZE);
                received.extend_from_slice(&data);
            }
            assert_eq!(received.len(), bytes);
            assert!(received.iter().enumerate().all(|(at, byte)| at as u8 == *byte));
            assert!(body.is_end_stream());
        }
    }

    #[tokio::test]
    async fn evicted_response_fails_with_resource_exhausted() {
        let (mut body, pending) = chunked_body(3 * CHUNK_SIZE);
        // The client has not read anything.
        let _huge = pending.insert(vec![0; (1 << 30) + 1].into(), std::time::Duration::ZERO);
        let status = body.frame().await.unwrap().unwrap_err();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert!(body.frame().await.is_none());
    }

    #[tokio::test]
    async fn idle_stream_that_sent_a_large_message_is_released_by_an_eviction() {
        use futures::StreamExt;
        let pending = Arc::<PendingResponses>::default();
        let watches = Arc::new(());
        let held = Arc::clone(&watches);
        let messages = futures::stream::iter([2, 3]).chain(futures::stream::pending());
        let frames = messages.map(move |chunks| {
            let _held = &held;
            Ok::<_, Status>(Frame::data(Bytes::from(vec![1; chunks * CHUNK_SIZE])))
        });
        let buffer = ResponseBuffer {
            pending: Arc::clone(&pending),
            is_unary: false,
            clock: Arc::new(ManualClock::default()),
        };
        let mut body = ChunkedBody::new(Body::new(http_body_util::StreamBody::new(frames)), Some(buffer));
        for _ in 0..5 {
            let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
            assert_eq!(data.len(), CHUNK_SIZE);
        }
        assert!(futures::FutureExt::now_or_never(body.frame()).is_none());
        let _huge = pending.insert(vec![0; (1 << 30) + 1].into(), std::time::Duration::ZERO);
        assert_eq!(Arc::strong_count(&watches), 1, "the stream's memory was not freed");
        let status = body.frame().await.unwrap().unwrap_err();
        assert_eq!(status.code(), tonic::Code::Unavailable);
    }
}
