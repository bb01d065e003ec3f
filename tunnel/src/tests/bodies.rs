//! Tests of requests, bodies, upgrades and cancellation.

use super::*;
use hanse_telemetry::metrics::{Registry, encode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;

const MIB: usize = 1 << 20;

/// Returns a body of `count` MiB of zeros. `taken` counts the MiB that have been read from it.
fn megabytes(count: u64, taken: Arc<AtomicU64>) -> Body {
    let chunks = futures::stream::unfold(0, move |n| {
        let taken = Arc::clone(&taken);
        async move {
            taken.fetch_add(u64::from(n < count), Ordering::Relaxed);
            (n < count).then(|| (Ok(Frame::data(Bytes::from(vec![0; MIB]))), n + 1))
        }
    });
    StreamBody::new(chunks).boxed_unsync()
}

fn request_of(project: &str, path: &str) -> RequestHead {
    RequestHead {
        project: project.to_owned(),
        ..request(path)
    }
}

async fn requests_carry_bodies_and_trailers(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let handler: Handler = Box::new(|head, body| {
        Box::pin(async move {
            let got = body.collect().await.unwrap();
            let mut trailers = got.trailers().cloned().unwrap_or_default();
            trailers.insert("seen", head.request_id.parse().unwrap());
            let body = full_body(got.to_bytes()).with_trailers(async { Some(Ok(trailers)) });
            Response::builder()
                .status(202)
                .header("x", "y")
                .body(body.boxed_unsync())
                .unwrap()
        })
    });
    let agent = fixture.agent("eu", &[("s1", server.address)], handler);
    server.wait_for_agents(&["eu"]).await;
    let mut trailers = HeaderMap::new();
    trailers.insert("sent", "1".parse().unwrap());
    let body = full_body(vec![5; 3 * MIB])
        .with_trailers(async { Some(Ok(trailers)) })
        .boxed_unsync();
    let head = RequestHead {
        method: Method::POST,
        ..request("/api/v1/pods?dryRun=All")
    };
    let response = soon("answer", server.hub.request("eu", head, body)).await.unwrap();
    assert_eq!(response.status(), 202);
    assert_eq!(response.headers()["x"], "y");
    let got = soon("body", response.into_body().collect()).await.unwrap();
    let trailers = got.trailers().unwrap();
    assert_eq!(
        (&trailers["sent"], &trailers["seen"]),
        (&"1".parse().unwrap(), &"r-1".parse().unwrap())
    );
    assert_eq!(got.to_bytes().len(), 3 * MIB);
    let info = server.hub.sessions().remove(0);
    assert_eq!((info.version.as_str(), info.cluster.as_str()), ("v-agent", "eu"));
    assert!(agent.dialer.connections().iter().all(|c| c.version == "v-test"));
    let unknown = server.hub.request("us", request("/"), empty_body()).await.unwrap_err();
    assert!(matches!(unknown, TunnelError::NotConnected { .. }) && unknown.certainly_not_delivered());
}

async fn slow_reader_blocks_only_its_own_stream(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let taken = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&taken);
    let handler: Handler = Box::new(move |head, _| {
        let body = if head.path_and_query == "/big" {
            megabytes(64, Arc::clone(&counted))
        } else {
            full_body("small")
        };
        Box::pin(async move { Response::new(body) })
    });
    let _agent = fixture.agent("eu", &[("s1", server.address)], handler);
    server.wait_for_agents(&["eu"]).await;
    let mut big = soon("head", server.hub.request("eu", request("/big"), empty_body()))
        .await
        .unwrap()
        .into_body();
    let mut got = big.frame().await.unwrap().unwrap().into_data().unwrap().len();
    // Other streams make progress while the large one is not being read.
    for _ in 0..50 {
        let small = soon("small", server.hub.request("eu", request("/small"), empty_body()))
            .await
            .unwrap();
        assert_eq!(
            soon("small body", small.into_body().collect())
                .await
                .unwrap()
                .to_bytes(),
            "small"
        );
    }
    let ahead = taken.load(Ordering::Relaxed);
    assert!(ahead < 40, "{ahead} MiB were sent to a client that is not reading");
    while let Some(frame) = soon("rest", big.frame()).await {
        got += frame.unwrap().into_data().unwrap().len();
    }
    assert_eq!(got, 64 * MIB);
}

async fn unread_responses_do_not_block_the_connection(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let handler: Handler = Box::new(|_, _| Box::pin(async { Response::new(megabytes(8, Arc::default())) }));
    let _agent = fixture.agent("eu", &[("s1", server.address)], handler);
    server.wait_for_agents(&["eu"]).await;
    // Together, their stream windows exceed the connection's window.
    let mut unread = Vec::new();
    for project in 0..16 {
        let head = request_of(&project.to_string(), "/");
        let response = soon("head", server.hub.request("eu", head, empty_body())).await;
        unread.push(response.unwrap());
    }
    for _ in 0..3 {
        let response = soon("head", server.hub.request("eu", request("/"), empty_body())).await;
        let body = soon("body", response.unwrap().into_body().collect()).await;
        assert_eq!(body.unwrap().to_bytes().len(), 8 * MIB);
    }
    let late = soon("late body", unread.remove(0).into_body().collect()).await;
    assert_eq!(late.unwrap().to_bytes().len(), 8 * MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_responses_of_one_project_do_not_abort_the_slow_response_of_another() {
    let fixture = Fixture::new();
    let server = fixture.server("s1");
    let handler: Handler = Box::new(|head, _| {
        let count = if head.path_and_query == "/list" { 20 } else { 7 };
        Box::pin(async move { Response::new(megabytes(count, Arc::default())) })
    });
    let _agent = fixture.agent("eu", &[("s1", server.address)], handler);
    server.wait_for_agents(&["eu"]).await;
    let get = async |project: &str, path: &str| {
        let response = server.hub.request("eu", request_of(project, path), empty_body());
        soon("head", response).await.unwrap().into_body()
    };

    // This is the largest response, but not that of the largest holder.
    let list = get("shop", "/list").await;
    let unread = futures::future::join_all((0..50).map(|_| get("hostile", "/watch"))).await;

    let metrics = Registry::new();
    server.hub.register_shares(&metrics);
    let value = |name: &str| {
        let text = encode(&metrics.gather());
        let prefix = format!("hanse_share_{name}{{limit=\"tunnel-bytes\"}} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
        value.unwrap().parse::<usize>().unwrap()
    };
    let mostly_aborted = async || value("evictions_total") >= 25;
    eventually("the unread responses to be aborted", mostly_aborted)
        .await
        .unwrap();

    assert!(value("used") <= 49 * MIB);
    assert_eq!(soon("list", list.collect()).await.unwrap().to_bytes().len(), 20 * MIB);
    drop(unread);
}

async fn request_bodies_are_streamed(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let _agent = fixture.agent("eu", &[("s1", server.address)], echo());
    server.wait_for_agents(&["eu"]).await;
    let body = megabytes(10, Arc::default());
    let response = soon("answer", server.hub.request("eu", request("/up"), body))
        .await
        .unwrap();
    assert_eq!(response.headers()["what"], format!("GET /up {}", 10 * MIB).as_str());
    assert_eq!(
        soon("body", response.into_body().collect())
            .await
            .unwrap()
            .to_bytes()
            .len(),
        10 * MIB
    );
}

async fn upgraded_connections_are_bidirectional_and_half_close(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let _agent = fixture.agent("eu", &[("s1", server.address)], echo());
    server.wait_for_agents(&["eu"]).await;
    let rejected = soon("refusal", server.hub.upgrade("eu", request("/other")))
        .await
        .unwrap();
    let UpgradeOutcome::NotSwitched(rejected) = rejected else {
        panic!("unexpected protocol switch")
    };
    assert_eq!(rejected.status(), 403);
    assert_eq!(
        soon("text", rejected.into_body().collect()).await.unwrap().to_bytes(),
        "no"
    );
    let switched = soon("switch", server.hub.upgrade("eu", request("/switch")))
        .await
        .unwrap();
    let UpgradeOutcome::Switched { response, io } = switched else {
        panic!("the connection was not upgraded")
    };
    assert_eq!(response.headers()["upgrade"], "echo");
    let (mut read, mut write) = tokio::io::split(io);
    let sent = vec![9; MIB];
    let expected = sent.clone();
    let writing = tokio::spawn(async move {
        write.write_all(&sent).await.unwrap();
        write.shutdown().await.unwrap();
        write
    });
    let mut received = Vec::new();
    soon("echo", read.read_to_end(&mut received)).await.unwrap();
    assert!(received == expected);
    writing.await.unwrap();
}

/// Sends an event when it is dropped.
struct DropNotifier(String, mpsc::Sender<String>);

impl Drop for DropNotifier {
    fn drop(&mut self) {
        self.1.try_send(format!("ended {}", self.0)).unwrap();
    }
}

/// Returns a handler that never responds to `/never`, streams forever for `/hang`, and fails the body of `/break` when
/// notified.
fn breaking(events_in: mpsc::Sender<String>, when: Arc<Notify>) -> Handler {
    Box::new(move |head, _| {
        let when = Arc::clone(&when);
        let path = head.path_and_query.to_string();
        events_in.try_send(format!("began {path}")).unwrap();
        let notifier = DropNotifier(path.clone(), events_in.clone());
        Box::pin(async move {
            if path == "/never" {
                let _notifier = notifier;
                return std::future::pending().await;
            }
            let breaks = path == "/break";
            let frames = futures::stream::unfold((notifier, 0), move |(notifier, n)| {
                let when = Arc::clone(&when);
                async move {
                    match n {
                        0 => Some((Ok(Frame::data(Bytes::from_static(b"some"))), (notifier, 1))),
                        1 if breaks => {
                            when.notified().await;
                            Some((Err(TunnelError::Body("broke".into())), (notifier, 2)))
                        }
                        _ => std::future::pending().await,
                    }
                }
            });
            Response::new(StreamBody::new(frames).boxed_unsync())
        })
    })
}

async fn aborts_and_cancellations_reach_the_peer(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let (events_in, mut events) = mpsc::channel(4096);
    // A reset may overtake earlier data, so fail the body only after that data has been read.
    let now = Arc::new(Notify::new());
    let when = Arc::clone(&now);
    let handler = breaking(events_in, when);
    let _agent = fixture.agent("eu", &[("s1", server.address)], handler);
    server.wait_for_agents(&["eu"]).await;
    let mut expect = async |want: &str| assert_eq!(soon(want, events.recv()).await.unwrap(), want);
    // The upstream fails midway, so the stream must not end cleanly.
    let mut body = soon("head", server.hub.request("eu", request("/break"), empty_body()))
        .await
        .unwrap()
        .into_body();
    body.frame().await.unwrap().unwrap();
    now.notify_one();
    let whole = async {
        while body.frame().await.transpose()?.is_some() {}
        Ok::<_, TunnelError>(())
    };
    let outcome = soon("end", whole).await;
    assert!(matches!(outcome, Err(TunnelError::UpstreamReset { .. })), "{outcome:?}");
    expect("began /break").await;
    expect("ended /break").await;
    // The reader drops the body midway.
    let mut body = soon("head", server.hub.request("eu", request("/hang"), empty_body()))
        .await
        .unwrap()
        .into_body();
    body.frame().await.unwrap().unwrap();
    expect("began /hang").await;
    drop(body);
    expect("ended /hang").await;
    // The caller cancels before the response arrives.
    let hub = server.hub.clone();
    let calling = tokio::spawn(async move { hub.request("eu", request("/never"), empty_body()).await.is_ok() });
    expect("began /never").await;
    calling.abort();
    expect("ended /never").await;
}

async fn oversized_head_is_rejected_before_it_is_sent(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server("s1");
    let _agent = fixture.agent("eu", &[("s1", server.address)], echo());
    server.wait_for_agents(&["eu"]).await;
    let big = RequestHead {
        assertion: vec![0; 2 * MIB],
        ..request("/")
    };
    let error = server.hub.request("eu", big, empty_body()).await.unwrap_err();
    assert!(matches!(error, TunnelError::TooLarge { .. }), "{error}");
}

over_both_transports! {
    requests_carry_bodies_and_trailers,
    slow_reader_blocks_only_its_own_stream,
    unread_responses_do_not_block_the_connection,
    request_bodies_are_streamed,
    upgraded_connections_are_bidirectional_and_half_close,
    aborts_and_cancellations_reach_the_peer,
    oversized_head_is_rejected_before_it_is_sent,
}
