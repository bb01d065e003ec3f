//! HTTP stub for simulated pods. `kubectl port-forward` to any simulated pod connects here.

use crate::error::AgentError;
use bytes::Bytes;
use hanse_runtime::supervisor::{Supervisor, TaskKind};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

/// Maximum number of concurrent connections.
const MAX_CONNECTIONS: usize = 256;
/// Body of every response.
const RESPONSE_BODY: &str = "This pod is simulated: no container runs.\n";

/// Listens on `address` until the agent shuts down.
pub(crate) async fn serve(address: SocketAddr, supervisor: &Supervisor) -> Result<(), AgentError> {
    let listener = TcpListener::bind(address)
        .await
        .map_err(|source| AgentError::Bind { address, source })?;
    let tasks = supervisor.clone();
    supervisor.spawn(TaskKind::BestEffort, "simulated pod listener", async move {
        let shutdown = tasks.shutdown_token();
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        loop {
            let accept = async {
                let permit = permits.clone().acquire_owned().await?;
                let (stream, _peer) = listener.accept().await?;
                Ok::<_, hanse_runtime::BoxError>((permit, stream))
            };
            let (permit, stream) = tokio::select! {
                () = shutdown.cancelled() => return Ok(()),
                accepted = accept => accepted?,
            };
            let stop = shutdown.clone();
            tasks.spawn(TaskKind::BestEffort, "simulated pod connection", async move {
                let _permit = permit;
                let connection = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service_fn(respond));
                tokio::select! {
                    () = stop.cancelled() => Ok(()),
                    // Connection errors concern only the client.
                    _ended = connection => Ok(()),
                }
            });
        }
    });
    Ok(())
}

async fn respond(_request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let mut response = Response::new(Full::new(Bytes::from_static(RESPONSE_BODY.as_bytes())));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    Ok(response)
}
