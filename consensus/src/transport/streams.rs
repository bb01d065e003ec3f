//! Helpers for long-lived request/response streams between servers.
//!
//! With one RPC per heartbeat, most of the cost would be opening and closing HTTP/2 streams. [`ReusableStream`] sends
//! them one at a time over a single stream. [`InFlightRequests`] tracks timeouts on a pipelined stream.

use futures::{Stream, StreamExt};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

/// Both directions of an open stream.
struct OpenStream<Q, S> {
    requests: mpsc::Sender<Q>,
    responses: S,
}

impl<Q, A, S> OpenStream<Q, S>
where
    S: Stream<Item = Result<A, Status>> + Unpin,
{
    async fn send_request(&mut self, request: Q) -> Result<A, Status> {
        self.requests.try_send(request).map_err(|_| stream_ended())?;
        self.next_response().await
    }

    async fn next_response(&mut self) -> Result<A, Status> {
        self.responses.next().await.ok_or_else(stream_ended)?
    }
}

fn stream_ended() -> Status {
    Status::unavailable("the other server ended the stream")
}

/// Stream that is reused for consecutive requests, and reopened when it ends.
pub(crate) struct ReusableStream<Q, S> {
    current: Mutex<Option<OpenStream<Q, S>>>,
}

impl<Q, S> fmt::Debug for ReusableStream<Q, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReusableStream").finish_non_exhaustive()
    }
}

impl<Q, S> Default for ReusableStream<Q, S> {
    fn default() -> Self {
        Self {
            current: Mutex::new(None),
        }
    }
}

impl<Q, A, S> ReusableStream<Q, S>
where
    Q: Clone,
    S: Stream<Item = Result<A, Status>> + Unpin,
{
    /// Sends a request on the current stream, or on a new one created by `open`, and returns the response.
    ///
    /// The current stream may have ended unnoticed, so a failure on it is retried once on a new stream. Requests must
    /// therefore be idempotent. Dropping the future closes the stream, because its next response would be matched with
    /// the wrong request.
    pub(crate) async fn send_request<F>(
        &self,
        request: Q,
        open: impl FnOnce(ReceiverStream<Q>) -> F,
    ) -> Result<A, Status>
    where
        F: Future<Output = Result<Response<S>, Status>>,
    {
        let mut current = self.current.lock().await;
        if let Some(mut open_stream) = current.take()
            && let Ok(response) = open_stream.send_request(request.clone()).await
        {
            *current = Some(open_stream);
            return Ok(response);
        }

        let (requests, stream) = mpsc::channel(1);
        // Send the request together with the stream's headers. Waiting for the response headers would cost a second
        // round trip, and a heartbeat would time out whenever one round trip takes half of its interval.
        requests.try_send(request).map_err(|_| stream_ended())?;
        let responses = open(ReceiverStream::new(stream)).await?.into_inner();

        let mut open_stream = OpenStream { requests, responses };
        let response = open_stream.next_response().await?;
        *current = Some(open_stream);
        Ok(response)
    }
}

/// Send times of the requests that await a response, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightRequests(Arc<parking_lot::Mutex<VecDeque<Duration>>>);

impl InFlightRequests {
    pub(crate) fn record_sent(&self, at: Duration) {
        self.0.lock().push_back(at);
    }

    pub(crate) fn record_response(&self) {
        self.0.lock().pop_front();
    }

    pub(crate) fn oldest(&self) -> Option<Duration> {
        self.0.lock().front().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream::BoxStream;
    use std::sync::atomic::{AtomicUsize, Ordering};

    type Responses = BoxStream<'static, Result<(usize, u32), Status>>;

    /// Responds to each request with the stream's number and the request. A stream ends after `max_requests` requests.
    struct Echo {
        opened: AtomicUsize,
        max_requests: usize,
    }

    impl Echo {
        async fn open(&self, requests: ReceiverStream<u32>) -> Result<Response<Responses>, Status> {
            let number = self.opened.fetch_add(1, Ordering::Relaxed) + 1;
            let responses = requests
                .take(self.max_requests)
                .map(move |request| Ok((number, request)));
            Ok(Response::new(responses.boxed()))
        }
    }

    #[tokio::test]
    async fn stream_is_reused_until_it_ends_and_then_reopened() {
        let echo = Echo {
            opened: AtomicUsize::new(0),
            max_requests: 3,
        };
        let reusable: ReusableStream<u32, Responses> = ReusableStream::default();
        let mut responses = Vec::new();
        for request in 0..5 {
            responses.push(
                reusable
                    .send_request(request, |requests| echo.open(requests))
                    .await
                    .unwrap(),
            );
        }
        assert_eq!(responses, [(1, 0), (1, 1), (1, 2), (2, 3), (2, 4)]);
    }

    #[tokio::test]
    async fn response_to_a_cancelled_request_is_not_matched_with_the_next() {
        let reusable: ReusableStream<u32, Responses> = ReusableStream::default();
        let late = |requests: ReceiverStream<u32>| async {
            let responses: Responses = requests.then(|_| futures::future::pending()).boxed();
            Ok(Response::new(responses))
        };
        let cancelled = futures::FutureExt::now_or_never(reusable.send_request(1, late));
        assert!(cancelled.is_none(), "the first request has no response");
        let echo = Echo {
            opened: AtomicUsize::new(1),
            max_requests: 3,
        };
        let response = reusable.send_request(2, |requests| echo.open(requests)).await.unwrap();
        assert_eq!(response, (2, 2), "the second request uses a new stream");
    }

    /// The server sends its headers only after reading the request, so the client must not wait for them first.
    #[tokio::test]
    async fn first_request_is_sent_without_waiting_for_response_headers() {
        let reusable: ReusableStream<u32, Responses> = ReusableStream::default();
        let slow = |mut requests: ReceiverStream<u32>| async move {
            let first = requests.next().await.ok_or_else(stream_ended)?;
            let responses: Responses = futures::stream::iter([Ok((1, first))]).boxed();
            Ok(Response::new(responses))
        };
        let response = futures::FutureExt::now_or_never(reusable.send_request(7, slow));
        assert_eq!(
            response
                .expect("the request must complete without an extra round trip")
                .unwrap(),
            (1, 7)
        );
    }

    #[tokio::test]
    async fn error_on_a_new_stream_is_returned() {
        let reusable: ReusableStream<u32, Responses> = ReusableStream::default();
        let reject = |_: ReceiverStream<u32>| async { Err(Status::unimplemented("not here")) };
        let error = reusable.send_request(1, reject).await.unwrap_err();
        assert_eq!(error.code(), tonic::Code::Unimplemented);
    }
}
