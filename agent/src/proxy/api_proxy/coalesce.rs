//! Coalesces the small chunks of a response body into fewer, larger ones.
//!
//! kube-apiserver writes a list in 4 KiB chunks as it encodes it. Forwarding each chunk separately would wake the
//! agent, the server and the client, and take CPU time from the API server while it encodes the next one. See
//! `docs/bench/gateway.md` for measurements.

use bytes::{Bytes, BytesMut};
use hanse_base::clock::{SharedClock, timeout};
use hanse_tunnel::{Body, TunnelError, ready_frame};
use http::uri::PathAndQuery;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::time::Duration;

/// Buffer size at which the coalescer stops waiting for more data.
const MIN_CHUNK_BYTES: usize = 16 << 10;
/// Buffer size at which the coalescer flushes even if more data is ready.
const MAX_CHUNK_BYTES: usize = 48 << 10;
/// Maximum time that a chunk waits for more data. This is the timer resolution.
const MAX_DELAY: Duration = Duration::from_millis(1);

/// Result of polling a body. `None` marks its end.
type Item = Option<Result<Frame<Bytes>, TunnelError>>;

/// Returns true if the response is probably a stream whose chunks should not be delayed. A wrong guess costs at most
/// [`MAX_DELAY`].
pub(super) fn is_streaming(path: &PathAndQuery) -> bool {
    let mut options = path.query().unwrap_or_default().split('&');
    options.any(|option| matches!(option.split('=').next(), Some("watch" | "follow")))
        || path.path().split('/').any(|part| matches!(part, "watch" | "proxy"))
}

/// Returns a body with the same bytes in larger chunks. Waits up to [`MAX_DELAY`] for the first chunk, so that it is
/// sent together with the response headers.
pub(super) async fn coalesce(body: Body, clock: SharedClock) -> Body {
    let mut coalescer = Coalescer {
        body,
        clock,
        buffer: BytesMut::new(),
        last: None,
    };
    coalescer.fill().await;
    let frames = futures::stream::unfold(coalescer, |mut coalescer| async {
        Some((coalescer.next().await?, coalescer))
    });
    StreamBody::new(futures::StreamExt::fuse(frames)).boxed_unsync()
}

struct Coalescer {
    body: Body,
    clock: SharedClock,
    buffer: BytesMut,
    /// The item that followed the buffered data: trailers, an error or the end of the body.
    last: Option<Item>,
}

impl Coalescer {
    async fn next(&mut self) -> Item {
        if self.buffer.is_empty() && self.last.is_none() {
            let item = self.body.frame().await;
            self.push(item);
            self.fill().await;
        }
        match &mut self.last {
            Some(last) if self.buffer.is_empty() => last.take(),
            _ => Some(Ok(Frame::data(self.buffer.split().freeze()))),
        }
    }

    fn push(&mut self, item: Item) {
        match item.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            Some(data) => self.buffer.extend_from_slice(data),
            None => self.last = Some(item),
        }
    }

    async fn fill(&mut self) {
        let clock = self.clock.clone();
        let more = async {
            while self.last.is_none() && self.buffer.len() < MAX_CHUNK_BYTES {
                let item = match ready_frame(&mut self.body).await {
                    Some(item) => item,
                    None if self.buffer.len() >= MIN_CHUNK_BYTES => break,
                    None => {
                        // Linux tends to wake a socket's reader on the writer's CPU and preempt the writer. Yielding
                        // lets the writer continue, and returns immediately if no other thread is runnable.
                        std::thread::yield_now();
                        self.body.frame().await
                    }
                };
                self.push(item);
            }
        };
        // On timeout, flush what has been buffered.
        timeout(&*clock, MAX_DELAY, more).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream;
    use hanse_base::clock::testing::ManualClock;
    use hanse_base::clock::{Clock as _, SystemClock};
    use std::sync::Arc;

    /// Coalesces `frames` with a stopped clock.
    async fn coalesced(frames: Vec<Result<Frame<Bytes>, TunnelError>>) -> Vec<Result<Frame<Bytes>, TunnelError>> {
        let clock = Arc::new(ManualClock::new(SystemClock::new().wall()));
        let body = coalesce(StreamBody::new(stream::iter(frames)).boxed_unsync(), clock).await;
        futures::StreamExt::collect(http_body_util::BodyStream::new(body)).await
    }

    #[tokio::test]
    async fn bytes_are_preserved_in_few_bounded_chunks() {
        let chunks = Vec::from_iter((0..25).map(|n| Bytes::from(vec![n; 4096])));
        let frames = coalesced(chunks.iter().cloned().map(Frame::data).map(Ok).collect()).await;
        let large = Vec::from_iter(frames.into_iter().map(|frame| frame.unwrap().into_data().unwrap()));
        assert_eq!(
            Vec::from_iter(large.iter().map(Bytes::len)),
            [MAX_CHUNK_BYTES, MAX_CHUNK_BYTES, 4096]
        );
        assert_eq!(large.concat(), chunks.concat());
        assert!(coalesced(Vec::new()).await.is_empty());
    }

    #[tokio::test]
    async fn trailers_and_errors_follow_the_data() {
        let data = || Ok(Frame::data(Bytes::from("a")));
        let broken = coalesced(vec![data(), data(), Err(TunnelError::Truncated)]).await;
        assert!(
            matches!(&broken[..], [Ok(_), Err(TunnelError::Truncated)]),
            "{broken:?}"
        );
        let complete = coalesced(vec![data(), Ok(Frame::trailers(http::HeaderMap::new()))]).await;
        assert!(
            matches!(&complete[..], [Ok(_), Ok(last)] if last.is_trailers()),
            "{complete:?}"
        );
    }

    #[tokio::test]
    async fn headers_and_chunks_do_not_wait_indefinitely_for_more_data() {
        let (mut sender, body) = futures::channel::mpsc::channel(1);
        let both = async {
            let mut body = coalesce(StreamBody::new(body).boxed_unsync(), SystemClock::shared()).await;
            sender.try_send(Ok(Frame::data(Bytes::from("a")))).unwrap();
            body.frame().await.unwrap().unwrap().into_data().unwrap()
        };
        assert_eq!(tokio::time::timeout(Duration::from_secs(60), both).await.unwrap(), "a");
    }

    #[test]
    fn watches_followed_logs_and_proxy_requests_are_streaming() {
        for (path, streaming) in [
            ("/api/v1/pods?limit=500", false),
            ("/api/v1/pods?labelSelector=watch", false),
            ("/api/v1/pods?resourceVersion=7&watch=true", true),
            ("/api/v1/watch/pods", true),
            ("/api/v1/namespaces/a/pods/b/log?follow=true", true),
            ("/api/v1/namespaces/a/services/b/proxy/events", true),
        ] {
            assert_eq!(is_streaming(&PathAndQuery::from_static(path)), streaming, "{path}");
        }
    }
}
