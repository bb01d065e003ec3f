//! Serves HTTP on the connections of a door.
//!
//! Not by tonic's own server: that writes each frame of each answer by itself, and what costs most of a small call is the system
//! calls at both ends.

use super::executor::{Intake, Running};
use super::pages::{Pages, WithPages};
use super::wire::{AnyWire, Client};
use super::{Service, Services};
use futures::StreamExt;
use futures::stream::BoxStream;
use hanse_runtime::cork::Cork;
use hanse_runtime::supervisor::{Supervisor, TaskKind};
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

/// HTTP/2 streams that one connection may have open: each watch of a client may be one.
const MAX_STREAMS: u32 = 1 << 20;
/// Window of a connection and of a stream: a list answer must not wait for round trips.
const WINDOW: u32 = 4 << 20;
/// Silent clients are asked whether they are still there: one whose machine is gone would keep its watches for ever.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// For the answer.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

fn http(intake: Intake) -> auto::Builder<Intake> {
    let mut builder = auto::Builder::new(intake);
    builder.http1().timer(TokioTimer::new());
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    builder
}

/// Serves until `end` completes and the calls in flight, watches among them, have ended.
pub(super) async fn serve(mut clients: BoxStream<'static, Client>, service: Service, end: impl Future<Output = ()>) {
    let calls = Services::new(service.clone());
    let connections = Supervisor::default();
    let closing = CancellationToken::new();
    // Connections close too if this future is given up.
    let _close = closing.clone().drop_guard();
    // Nothing is ever sent: it is closed when the last connection has gone.
    let (open, mut all_gone) = mpsc::channel::<Infallible>(1);
    tokio::pin!(end);
    loop {
        let (wire, access) = tokio::select! {
            () = &mut end => break,
            client = clients.next() => match client {
                Some(client) => client,
                None => break,
            },
        };
        let service = service.clone();
        let calls = access.map(|access| WithPages::new(calls.clone(), Pages { service, access }));
        let (open, served) = (open.clone(), connection(wire, calls, closing.clone()));
        connections.spawn(TaskKind::Request, "a client's connection", async move {
            let _open = open;
            if let Err(error) = served.await {
                // Clients go away at any time; that is no fault of ours.
                tracing::debug!(error, "a client's connection ended");
            }
            Ok(())
        });
    }
    drop((clients, open));
    closing.cancel();
    all_gone.recv().await;
}

/// Serves one client; one to whom nothing is open hears why in answer to whatever he asks.
async fn connection(wire: AnyWire, calls: Result<WithPages, String>, closing: CancellationToken) -> Result<(), String> {
    let (stream, cork) = Cork::pair(wire);
    let service = service_fn(move |request: http::Request<Incoming>| {
        let calls = calls.clone();
        async move {
            match calls {
                Ok(mut calls) => calls.call(request.map(Body::new)).await,
                Err(fault) => Ok(Status::permission_denied(format!("hanse: {fault}")).into_http()),
            }
        }
    });
    let mut running = Running::default();
    let http = http(running.intake());
    let served = http.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(served);
    let mut both = poll_fn(|context| running.poll(served.as_mut(), context));
    if let Some(done) = closing.run_until_cancelled(cork.drive(Pin::new(&mut both))).await {
        return done;
    }
    served.as_mut().graceful_shutdown();
    let mut both = poll_fn(|context| running.poll(served.as_mut(), context));
    cork.drive(Pin::new(&mut both)).await
}
