use super::{client, server};
use crate::error::TunnelError;
use crate::error_code::Code;
use crate::frame::{self, Kind};
use crate::interface::{Body, UpgradeOutcome, empty_body, full_body, refuse};
use crate::memory_stream::{MemoryRecv, MemorySend, streams};
use crate::stream::SendHalf;
use crate::wire::{RequestHead, Target};
use bytes::{Bytes, BytesMut};
use hanse_base::clock::SystemClock;
use hanse_base::supervisor::Supervisor;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use proptest::prelude::*;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

fn head(upgrade: bool) -> BytesMut {
    let mut out = BytesMut::new();
    let head = RequestHead {
        request_id: "r".into(),
        project: String::new(),
        target: Target::Cluster,
        assertion: vec![],
        method: Method::POST,
        path_and_query: "/x".parse().unwrap(),
        headers: HeaderMap::new(),
        upgrade,
    };
    head.put(&mut out).unwrap();
    out
}

/// Returns a streaming body and the sender that feeds it.
fn channel_body() -> (mpsc::Sender<Result<Frame<Bytes>, TunnelError>>, Body) {
    let (feed, fed) = mpsc::channel(1);
    let stream = futures::stream::unfold(fed, |mut fed| async move { Some((fed.recv().await?, fed)) });
    (feed, StreamBody::new(stream).boxed_unsync())
}

fn data(text: &'static str) -> Result<Frame<Bytes>, TunnelError> {
    Ok(Frame::data(Bytes::from_static(text.as_bytes())))
}

async fn serve<F, A>(streams: (MemorySend, MemoryRecv), handler: F) -> Result<(), TunnelError>
where
    F: FnOnce(Body) -> A,
    A: Future<Output = Response<Body>>,
{
    let (_, exchange) = server::accept(streams, "client").await?;
    exchange.serve(handler).await
}

#[tokio::test]
async fn bodies_and_trailers_are_sent_in_both_directions() {
    let (ours, theirs) = streams();
    let supervisor = Supervisor::default();
    let serving = serve(theirs, |body| async {
        let got = body.collect().await.unwrap();
        assert_eq!(got.trailers().unwrap()["t"], "1");
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        let body = full_body(got.to_bytes())
            .with_trailers(async { Some(Ok(trailers)) })
            .boxed_unsync();
        Response::builder().status(201).header("a", "b").body(body).unwrap()
    });
    let calling = async {
        let mut trailers = HeaderMap::new();
        trailers.insert("t", HeaderValue::from_static("1"));
        let big = Bytes::from(vec![7; 300_000]);
        let body = full_body(big.clone())
            .with_trailers(async { Some(Ok(trailers)) })
            .boxed_unsync();
        let response = client::call(ours, "server", head(false), body, &supervisor)
            .await
            .unwrap();
        assert_eq!(
            (response.status(), &response.headers()["a"]),
            (StatusCode::CREATED, &HeaderValue::from_static("b"))
        );
        let got = response.into_body().collect().await.unwrap();
        assert_eq!(got.trailers().unwrap()["grpc-status"], "0");
        assert_eq!(got.to_bytes(), big);
    };
    let (served, ()) = tokio::join!(serving, calling);
    served.unwrap();
}

#[tokio::test]
async fn response_may_finish_before_the_request_body() {
    let (ours, theirs) = streams();
    let supervisor = Supervisor::default();
    let (feed, body) = channel_body();
    let serving = tokio::spawn(serve(theirs, |mut body| async move {
        let echo = first_chunk(&mut body).await;
        Response::new(full_body(echo))
    }));
    feed.send(data("first")).await.unwrap();
    let response = client::call(ours, "server", head(false), body, &supervisor)
        .await
        .unwrap();
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "first");
    serving.await.unwrap().unwrap();
    // The response has been dropped, so the upload stops.
    feed.closed().await;
}

async fn first_chunk(body: &mut Body) -> Bytes {
    body.frame().await.unwrap().unwrap().into_data().unwrap()
}

#[tokio::test]
async fn error_class_is_preserved_across_the_tunnel() {
    let supervisor = Supervisor::default();
    let refusals: [(fn() -> TunnelError, bool); 4] = [
        (
            || TunnelError::NotDialed {
                peer: "x".into(),
                reason: "refused".into(),
            },
            true,
        ),
        (
            || TunnelError::PolicyDenied {
                peer: "x".into(),
                reason: "no".into(),
            },
            true,
        ),
        (|| TunnelError::Deadline { what: "x".into() }, false),
        (|| TunnelError::UpstreamReset { peer: "x".into() }, false),
    ];
    for (error, undelivered) in refusals {
        let (ours, theirs) = streams();
        let serving = serve(theirs, |_body| async { refuse(error()) });
        let calling = client::call(ours, "server", head(false), empty_body(), &supervisor);
        let (served, called) = tokio::join!(serving, calling);
        assert!(served.is_err());
        let got = called.unwrap_err();
        assert_eq!(std::mem::discriminant(&got), std::mem::discriminant(&error()), "{got}");
        assert_eq!(got.certainly_not_delivered(), undelivered);
    }
}

#[tokio::test]
async fn aborted_body_is_an_error() {
    let supervisor = Supervisor::default();
    let (ours, theirs) = streams();
    let (feed, body) = channel_body();
    let serving = tokio::spawn(serve(theirs, |_body| async { Response::new(body) }));
    let response = client::call(ours, "server", head(false), empty_body(), &supervisor)
        .await
        .unwrap();
    let mut body = response.into_body();
    feed.send(data("some")).await.unwrap();
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "some");
    feed.send(Err(TunnelError::Body("pipe broke".into()))).await.unwrap();
    let error = body.frame().await.unwrap().unwrap_err();
    assert!(matches!(error, TunnelError::UpstreamReset { .. }), "{error}");
    assert!(body.frame().await.is_none());
    assert!(serving.await.unwrap().is_err());
}

#[tokio::test]
async fn cancellation_reaches_the_handler_at_every_stage() {
    let supervisor = Supervisor::default();
    let dropped = || {
        let (alive, gone) = mpsc::channel::<()>(1);
        (alive, gone)
    };
    // Before the response head.
    let (ours, theirs) = streams();
    let (alive, mut gone) = dropped();
    let serving = tokio::spawn(serve(theirs, |_body| async move {
        let _alive = alive;
        std::future::pending().await
    }));
    {
        let calling = client::call(ours, "server", head(false), empty_body(), &supervisor);
        tokio::pin!(calling);
        tokio::select! {
            _never = &mut calling => panic!("expected a response"),
            () = tokio::task::yield_now() => {}
        }
    }
    assert!(gone.recv().await.is_none());
    assert!(matches!(
        serving.await.unwrap().unwrap_err(),
        TunnelError::Cancelled { .. }
    ));
    // In the middle of the response body.
    let (ours, theirs) = streams();
    let (feed, body) = channel_body();
    let serving = tokio::spawn(serve(theirs, |_body| async { Response::new(body) }));
    let response = client::call(ours, "server", head(false), empty_body(), &supervisor)
        .await
        .unwrap();
    feed.send(data("x")).await.unwrap();
    drop(response);
    feed.closed().await;
    assert!(matches!(
        serving.await.unwrap().unwrap_err(),
        TunnelError::Cancelled { .. }
    ));
}

#[tokio::test]
async fn oversized_heads_are_rejected_at_both_ends() {
    let supervisor = Supervisor::default();
    // A server that exceeds the limit.
    let (ours, mut theirs) = streams();
    let mut wire = vec![Kind::ResponseHead as u8, 0, 0x20, 0, 0];
    wire.extend_from_slice(&[0; 100]);
    theirs.0.write_all(&wire).await.unwrap();
    let error = client::call(ours, "server", head(false), empty_body(), &supervisor)
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            TunnelError::TooLarge {
                limit: frame::HEAD_MAX,
                ..
            }
        ),
        "{error}"
    );
    // A client that exceeds the limit.
    let (mut ours, theirs) = streams();
    ours.0
        .write_all(&[Kind::RequestHead as u8, 0, 0x20, 0, 0])
        .await
        .unwrap();
    assert!(matches!(
        server::accept(theirs, "client").await,
        Err(TunnelError::TooLarge { .. })
    ));
    let stop_reason = ours.0.stopped().await;
    assert_eq!(stop_reason, crate::stream::StreamError::Stopped(Code::TooLarge));
    // A handler whose response headers exceed the limit.
    let (ours, theirs) = streams();
    let serving = serve(theirs, |_body| async {
        Response::builder()
            .header("x", "y".repeat(frame::HEAD_MAX))
            .body(empty_body())
            .unwrap()
    });
    let (served, called) = tokio::join!(
        serving,
        client::call(ours, "server", head(false), empty_body(), &supervisor)
    );
    assert!(matches!(served, Err(TunnelError::TooLarge { .. })));
    assert!(matches!(called, Err(TunnelError::TooLarge { .. })));
}

#[tokio::test]
async fn upgraded_stream_is_raw_and_supports_half_close() {
    let (ours, theirs) = streams();
    let (upstream, mut far) = tokio::io::duplex(64);
    let clock = Arc::new(SystemClock::new());
    let serving = tokio::spawn(async move {
        let (_, exchange) = server::accept(theirs, "client").await?;
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let io = crate::interface::TunnelIo::new(upstream);
        exchange
            .serve_upgrade(&*clock, async { UpgradeOutcome::Switched { response, io } })
            .await
    });
    let UpgradeOutcome::Switched { response, mut io } = client::upgrade(ours, "server", head(true)).await.unwrap()
    else {
        panic!("the connection was not upgraded")
    };
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    far.write_all(b"banner").await.unwrap();
    let mut six = [0; 6];
    io.read_exact(&mut six).await.unwrap();
    assert_eq!(&six, b"banner");
    io.write_all(b"last words").await.unwrap();
    io.shutdown().await.unwrap();
    let mut received = Vec::new();
    far.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"last words");
    far.write_all(b"answer after the half-close").await.unwrap();
    far.shutdown().await.unwrap();
    let mut received = Vec::new();
    io.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"answer after the half-close");
    serving.await.unwrap().unwrap();
}

#[tokio::test]
async fn rejected_upgrade_is_an_ordinary_response() {
    let (ours, theirs) = streams();
    let serving = tokio::spawn(async move {
        let (_, exchange) = server::accept(theirs, "client").await?;
        let response = Response::builder().status(403).body(full_body("no")).unwrap();
        exchange
            .serve_upgrade(&SystemClock::new(), async { UpgradeOutcome::NotSwitched(response) })
            .await
    });
    let UpgradeOutcome::NotSwitched(response) = client::upgrade(ours, "server", head(true)).await.unwrap() else {
        panic!("unexpected protocol switch")
    };
    assert_eq!(response.status(), 403);
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "no");
    serving.await.unwrap().unwrap();
    // A 101 response to a request that is not an upgrade is not forwarded.
    let (ours, theirs) = streams();
    let supervisor = Supervisor::default();
    let serving = serve(theirs, |_body| async {
        Response::builder().status(101).body(empty_body()).unwrap()
    });
    let (served, called) = tokio::join!(
        serving,
        client::call(ours, "server", head(false), empty_body(), &supervisor)
    );
    assert!(served.is_err() && called.is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn arbitrary_peer_bytes_do_not_panic_either_end(bytes in proptest::collection::vec(any::<u8>(), 0..400), kind in 0u8..16) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut framed = BytesMut::new();
            framed.extend_from_slice(&[kind, 0, 0, 0, u8::try_from(bytes.len().min(255)).unwrap()]);
            framed.extend_from_slice(&bytes);
            for wire in [bytes.clone(), framed.to_vec()] {
                let supervisor = Supervisor::default();
                let (ours, mut theirs) = streams();
                theirs.0.write_all(&wire).await.unwrap();
                theirs.0.shutdown().await.unwrap();
                if let Ok(response) = client::call(ours, "p", head(false), empty_body(), &supervisor).await {
                    let _outcome = response.into_body().collect().await.is_ok();
                }
                let (mut ours, theirs) = streams();
                ours.0.write_all(&wire).await.unwrap();
                ours.0.shutdown().await.unwrap();
                let _outcome = serve(theirs, |body| async {
                    let whole = body.collect().await.map(|all| all.to_bytes()).unwrap_or_default();
                    Response::new(full_body(whole))
                }).await.is_ok();
            }
        });
    }
}
