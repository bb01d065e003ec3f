//! Serves HTTP on a listener's connections.
//!
//! tonic's server is not used because it writes each response frame separately, and system calls dominate the cost of
//! small requests.

use super::executor::{InlineCalls, InlineExecutor};
use super::http_endpoints::{EtcdRouter, HttpEndpoints};
use super::transport::{AcceptedClient, BoxedConnection};
use crate::rpc::{Service, Services};
use futures::StreamExt;
use futures::stream::BoxStream;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_net::cork::Cork;
use hanse_state::Access;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tower::Service as _;

/// Maximum number of concurrent HTTP/2 streams per connection. A client may use one stream per watch.
const MAX_STREAMS: u32 = 1 << 20;
/// HTTP/2 flow-control window of connections and streams. It is large so that range responses do not wait for round
/// trips.
const WINDOW_SIZE: u32 = 4 << 20;
/// Interval of keep-alive pings to idle clients. Without them, the watches of a crashed host would stay open forever.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout for the response to a keep-alive ping.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

fn http_builder(executor: InlineExecutor) -> auto::Builder<InlineExecutor> {
    let mut builder = auto::Builder::new(executor);
    builder.http1().timer(TokioTimer::new());
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(WINDOW_SIZE)
        .initial_connection_window_size(WINDOW_SIZE)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    builder
}

/// Serves until `shutdown` completes and all calls in flight, including watches, have ended.
pub(super) async fn serve(
    mut clients: BoxStream<'static, AcceptedClient>,
    service_for: impl Fn(&Access) -> Result<Service, Status>,
    shutdown: impl Future<Output = ()>,
) {
    let connections = Supervisor::default();
    let closing = CancellationToken::new();
    // Also close the connections if this future is dropped.
    let _close = closing.clone().drop_guard();

    // Nothing is sent on this channel. It closes when the last connection ends.
    let (open, mut all_closed) = mpsc::channel::<Infallible>(1);

    tokio::pin!(shutdown);
    loop {
        let (conn, access) = tokio::select! {
            () = &mut shutdown => break,
            client = clients.next() => match client {
                Some(client) => client,
                None => break,
            },
        };

        let calls = access.and_then(|access| {
            let service = service_for(&access)?;
            let grpc = Services::new(service.clone());
            Ok(EtcdRouter::new(grpc, HttpEndpoints { service, access }))
        });

        let open = open.clone();
        let served = serve_client(conn, calls, closing.clone());
        connections.spawn(TaskKind::Request, "etcd client connection", async move {
            let _open = open;
            if let Err(error) = served.await {
                // Clients may disconnect at any time, so this is not a server error.
                tracing::debug!(%error, "client connection ended");
            }
            Ok(())
        });
    }

    drop((clients, open));
    closing.cancel();
    all_closed.recv().await;
}

/// Serves one connection. If the client is not authorized, every request fails with the reason.
async fn serve_client(
    conn: BoxedConnection,
    router: Result<EtcdRouter, Status>,
    closing: CancellationToken,
) -> std::io::Result<()> {
    let (stream, cork) = Cork::pair(conn);
    let service = service_fn(move |request: http::Request<Incoming>| {
        let router = router.clone();
        async move {
            match router {
                Ok(mut router) => router.call(request.map(Body::new)).await,
                Err(denied) => Ok(denied.into_http()),
            }
        }
    });

    let mut inline_calls = InlineCalls::default();
    let http = http_builder(inline_calls.executor());
    let served = http.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(served);
    let mut both = poll_fn(|context| inline_calls.poll(served.as_mut(), context));
    if let Some(done) = closing.run_until_cancelled(cork.drive(Pin::new(&mut both))).await {
        return done;
    }

    served.as_mut().graceful_shutdown();
    let mut both = poll_fn(|context| inline_calls.poll(served.as_mut(), context));
    cork.drive(Pin::new(&mut both)).await
}
