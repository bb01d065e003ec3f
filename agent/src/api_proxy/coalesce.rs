//! The small pieces of an answer go on as few large ones.
//!
//! kube-apiserver writes a list 4 KiB at a time while it encodes it. Each piece that went on alone would wake agent, server and
//! caller, and take the processor from the API server that makes the next. Figures: `docs/bench/gateway.md`.

use bytes::{Bytes, BytesMut};
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_tunnel::{Body, TunnelError, frame_at_hand};
use http::uri::PathAndQuery;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::time::Duration;

/// With so many bytes nothing more is waited for.
const ENOUGH: usize = 16 << 10;
/// With so many nothing more is taken.
const FULL: usize = 48 << 10;
/// How long a piece waits for others: the least that timers tell.
const HOLD: Duration = Duration::from_millis(1);

/// What a body gives; nothing at its end.
type Item = Option<Result<Frame<Bytes>, TunnelError>>;

/// Whether each piece of the answer may be news of its own, which should not wait. A wrong guess costs [`HOLD`] at most.
pub(super) fn is_live(asked: &PathAndQuery) -> bool {
    let mut options = asked.query().unwrap_or_default().split('&');
    options.any(|option| matches!(option.split('=').next(), Some("watch" | "follow")))
        || asked.path().split('/').any(|part| matches!(part, "watch" | "proxy"))
}

/// The same bytes in larger pieces. Returns with the first at hand, so that the answer's head travels with it, or after [`HOLD`].
pub(super) async fn coalesce(body: Body, clock: SharedClock) -> Body {
    let mut pieces = Pieces {
        body,
        clock,
        held: BytesMut::new(),
        last: None,
    };
    pieces.gather().await;
    let frames = futures::stream::unfold(pieces, |mut pieces| async { Some((pieces.next().await?, pieces)) });
    StreamBody::new(futures::StreamExt::fuse(frames)).boxed_unsync()
}

struct Pieces {
    body: Body,
    clock: SharedClock,
    held: BytesMut,
    /// What came after the data: trailers, an error or the end.
    last: Option<Item>,
}

impl Pieces {
    async fn next(&mut self) -> Item {
        if self.held.is_empty() && self.last.is_none() {
            let item = self.body.frame().await;
            self.take(item);
            self.gather().await;
        }
        match &mut self.last {
            Some(last) if self.held.is_empty() => last.take(),
            _ => Some(Ok(Frame::data(self.held.split().freeze()))),
        }
    }

    fn take(&mut self, item: Item) {
        match item.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            Some(data) => self.held.extend_from_slice(data),
            None => self.last = Some(item),
        }
    }

    async fn gather(&mut self) {
        let clock = self.clock.clone();
        let more = async {
            while self.last.is_none() && self.held.len() < FULL {
                let item = match frame_at_hand(&mut self.body).await {
                    Some(item) => item,
                    None if self.held.len() >= ENOUGH => break,
                    None => {
                        // Linux tends to wake a socket's reader on the writer's processor, in the writer's place. This hands it back,
                        // and returns at once where nobody waits for it.
                        std::thread::yield_now();
                        self.body.frame().await
                    }
                };
                self.take(item);
            }
        };
        // When the time is over, what there is goes on.
        timeout(&*clock, HOLD, more).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream;
    use hanse_runtime::clock::testing::ManualClock;
    use hanse_runtime::clock::{Clock as _, SystemClock};
    use std::sync::Arc;

    /// The frames that come of `frames` while time stands still.
    async fn coalesced(frames: Vec<Result<Frame<Bytes>, TunnelError>>) -> Vec<Result<Frame<Bytes>, TunnelError>> {
        let clock = Arc::new(ManualClock::new(SystemClock::new().wall()));
        let body = coalesce(StreamBody::new(stream::iter(frames)).boxed_unsync(), clock).await;
        futures::StreamExt::collect(http_body_util::BodyStream::new(body)).await
    }

    #[tokio::test]
    async fn the_same_bytes_come_in_few_pieces_of_bounded_size() {
        let pieces = Vec::from_iter((0..25).map(|n| Bytes::from(vec![n; 4096])));
        let frames = coalesced(pieces.iter().cloned().map(Frame::data).map(Ok).collect()).await;
        let large = Vec::from_iter(frames.into_iter().map(|frame| frame.unwrap().into_data().unwrap()));
        assert_eq!(Vec::from_iter(large.iter().map(Bytes::len)), [FULL, FULL, 4096]);
        assert_eq!(large.concat(), pieces.concat());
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
        let whole = coalesced(vec![data(), Ok(Frame::trailers(http::HeaderMap::new()))]).await;
        assert!(
            matches!(&whole[..], [Ok(_), Ok(last)] if last.is_trailers()),
            "{whole:?}"
        );
    }

    #[tokio::test]
    async fn neither_the_head_nor_a_piece_waits_for_what_does_not_come() {
        let (mut pieces, body) = futures::channel::mpsc::channel(1);
        let both = async {
            let mut body = coalesce(StreamBody::new(body).boxed_unsync(), SystemClock::shared()).await;
            pieces.try_send(Ok(Frame::data(Bytes::from("a")))).unwrap();
            body.frame().await.unwrap().unwrap().into_data().unwrap()
        };
        assert_eq!(tokio::time::timeout(Duration::from_secs(60), both).await.unwrap(), "a");
    }

    #[test]
    fn watches_logs_and_programs_behind_the_api_server_are_live() {
        for (asked, live) in [
            ("/api/v1/pods?limit=500", false),
            ("/api/v1/pods?labelSelector=watch", false),
            ("/api/v1/pods?resourceVersion=7&watch=true", true),
            ("/api/v1/watch/pods", true),
            ("/api/v1/namespaces/a/pods/b/log?follow=true", true),
            ("/api/v1/namespaces/a/services/b/proxy/events", true),
        ] {
            assert_eq!(is_live(&PathAndQuery::from_static(asked)), live, "{asked}");
        }
    }
}
