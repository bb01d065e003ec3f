//! A response body that sends large messages in chunks, so that the unsent remainder can be evicted (see
//! [`PendingResponses`]). tonic writes each message as one frame, which HTTP/2 would otherwise buffer until the client
//! reads it.

use bytes::Bytes;
use hanse_runtime::clock::SharedClock;
use hanse_state::error::StoreError;
use hanse_state::mvcc::pending_responses::{CHUNK_SIZE, Evicted, PendingResponses, ResponseHandle};
use http_body::{Body as HttpBody, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::body::Body;

/// The buffer in which a call's large response waits to be sent.
pub(super) struct ResponseBuffer {
    pub(super) pending: Arc<PendingResponses>,
    pub(super) clock: SharedClock,
}

/// A response body that is sent in chunks. Without a buffer, frames pass through unchanged.
pub(super) struct ChunkedBody {
    body: Body,
    buffer: Option<ResponseBuffer>,
    current: Option<ResponseHandle>,
    /// The frame that follows the message being sent.
    next: Option<Result<Frame<Bytes>, Status>>,
}

impl ChunkedBody {
    pub(super) fn new(body: Body, buffer: Option<ResponseBuffer>) -> Self {
        Self {
            body,
            buffer,
            current: None,
            next: None,
        }
    }

    /// Takes the frame after the message and drops the inner body, which would otherwise keep the message's allocation
    /// alive.
    fn release_body(&mut self, context: &mut Context<'_>) {
        if let Poll::Ready(next) = Pin::new(&mut self.body).poll_frame(context) {
            if !matches!(&next, Some(Ok(frame)) if frame.is_data()) {
                self.body = Body::empty();
            }
            self.next = next;
        }
    }

    /// Returns the next chunk of the message being sent.
    fn next_chunk(&mut self) -> Option<Result<Frame<Bytes>, Status>> {
        let (current, buffer) = (self.current.as_ref()?, self.buffer.as_ref()?);
        let chunk = current.next_chunk(buffer.clock.mono());
        if let Ok(Some(chunk)) = chunk {
            return Some(Ok(Frame::data(chunk)));
        }
        self.current = None;
        chunk.err().map(|Evicted| Err(evicted_status()))
    }
}

/// Returns the error for an evicted response. A status cannot be sent in the middle of a message, so the stream is
/// reset with a code that clients map to `RESOURCE_EXHAUSTED`.
fn evicted_status() -> Status {
    let mut status = StoreError::Overloaded.status();
    status.set_source(Arc::new(h2::Error::from(h2::Reason::ENHANCE_YOUR_CALM)));
    status
}

impl HttpBody for ChunkedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if let Some(chunk) = this.next_chunk() {
            return Poll::Ready(Some(chunk));
        }
        if let Some(next) = this.next.take() {
            return Poll::Ready(Some(next));
        }
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        let (Some(Ok(data)), Some(buffer)) = (&frame, &this.buffer) else {
            return Poll::Ready(frame);
        };
        let Some(large) = data.data_ref().filter(|data| data.len() > CHUNK_SIZE) else {
            return Poll::Ready(frame);
        };
        this.current = Some(buffer.pending.insert(large.clone(), buffer.clock.mono()));
        drop(frame);
        this.release_body(context);
        Poll::Ready(this.next_chunk())
    }

    fn is_end_stream(&self) -> bool {
        self.current.is_none() && self.next.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.current {
            Some(_) => SizeHint::default(),
            None => self.body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_runtime::clock::testing::ManualClock;
    use http_body_util::{BodyExt, Full};

    fn chunked_body(bytes: usize) -> (ChunkedBody, Arc<PendingResponses>) {
        let pending = Arc::<PendingResponses>::default();
        let buffer = ResponseBuffer {
            pending: Arc::clone(&pending),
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
        assert!(body.frame().await.unwrap().is_ok());
        let _huge = pending.insert(vec![0; (1 << 30) + 1].into(), std::time::Duration::ZERO);
        let status = body.frame().await.unwrap().unwrap_err();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert!(body.frame().await.is_none());
    }
}
