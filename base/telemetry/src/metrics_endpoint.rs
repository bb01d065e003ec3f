//! The HTTP endpoint from which Prometheus scrapes a server or an agent.
//!
//! It does not depend on the store, so it keeps responding while a server has no quorum and cannot verify access keys.

use crate::metrics::{self, Registry};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use futures::FutureExt as _;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::config::ConfigErrors;
use hanse_base::supervisor::{Supervisor, TaskKind};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Maximum number of connections. Another one replaces the oldest, so idle connections cannot block a scrape.
const MAX_CONNECTIONS: usize = 128;
/// Maximum number of requests that are handled at once. The others wait.
const MAX_SCRAPES: usize = 2;
/// Time limit of a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a request's headers, in bytes.
const MAX_HEADER_BYTES: usize = 16 << 10;
/// Minimum length of the token, because guesses are not throttled.
const MIN_TOKEN_LEN: usize = 16;
/// Pause after a failure to accept a connection, such as a lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(250);

/// The section `[metrics]` of `server.toml` and `agent.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricsConfig {
    /// TCP address on which `/metrics` is served over plain HTTP.
    pub listen: SocketAddr,
    /// File with the bearer token that clients must send. It is read for each request, so it can be replaced. It is
    /// required unless `listen` is a loopback address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
}

impl MetricsConfig {
    /// Adds the mistakes in this section to `errors`.
    pub fn validate(&self, errors: &mut ConfigErrors) {
        errors.require(
            self.token_file.is_some() || self.listen.ip().is_loopback(),
            "metrics.token_file",
            "is required unless metrics.listen is a loopback address",
        );
    }
}

/// Reason why the endpoint cannot serve.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The address cannot be bound.
    #[error("cannot serve metrics on {0}; free the port or change metrics.listen")]
    Listen(SocketAddr, #[source] io::Error),
    /// The token file cannot be read.
    #[error("cannot read metrics.token_file {}", .0.display())]
    TokenFile(PathBuf, #[source] io::Error),
    /// The token could be guessed.
    #[error("the token in metrics.token_file must have at least {MIN_TOKEN_LEN} characters")]
    ShortToken,
}

/// Serves `registry` until shutdown.
///
/// # Errors
///
/// Returns an error if the address cannot be bound, or the token is unusable.
pub async fn start(
    config: &MetricsConfig,
    registry: &Registry,
    clock: &SharedClock,
    supervisor: &Supervisor,
) -> Result<(), EndpointError> {
    // An unusable token fails the start, and not only the first scrape.
    if let Some(path) = config.token_file.as_deref() {
        read_token(path)?;
    }
    let listener = TcpListener::bind(config.listen).await;
    let listener = listener.map_err(|source| EndpointError::Listen(config.listen, source))?;

    let endpoint = Arc::new(Endpoint {
        registry: registry.clone(),
        token_file: config.token_file.clone(),
        scrapes: Arc::new(Semaphore::new(MAX_SCRAPES)),
        clock: Arc::clone(clock),
    });
    let stop = supervisor.shutdown_token().phase(TaskKind::BestEffort.phase());
    let accept = stop.run_until_cancelled_owned(endpoint.accept(listener, supervisor.clone()));
    supervisor.spawn(TaskKind::BestEffort, "metrics endpoint", accept.map(|_| Ok(())));
    tracing::info!(address = %config.listen, "serving metrics");
    Ok(())
}

fn read_token(path: &Path) -> Result<String, EndpointError> {
    let text = std::fs::read_to_string(path).map_err(|source| EndpointError::TokenFile(path.to_owned(), source))?;
    if text.trim().len() < MIN_TOKEN_LEN {
        return Err(EndpointError::ShortToken);
    }
    Ok(text.trim().to_owned())
}

struct Endpoint {
    registry: Registry,
    token_file: Option<PathBuf>,
    scrapes: Arc<Semaphore>,
    clock: SharedClock,
}

impl Endpoint {
    /// Accepts connections. Dropping the future closes all of them.
    async fn accept(self: Arc<Self>, listener: TcpListener, supervisor: Supervisor) {
        let mut recent = VecDeque::new();
        loop {
            match listener.accept().await {
                Ok((stream, _peer)) => {
                    let close = CancellationToken::new();
                    recent.push_front(close.clone().drop_guard());
                    recent.truncate(MAX_CONNECTIONS);
                    let serve = close.run_until_cancelled_owned(Arc::clone(&self).serve(stream));
                    supervisor.spawn(TaskKind::Request, "scrape", serve.map(|_| Ok(())));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection for metrics");
                    self.clock.sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let clock = Arc::clone(&self.clock);
        let service = service_fn(move |request| Arc::clone(&self).handle(request));
        let connection = http1::Builder::new()
            .keep_alive(false)
            .max_buf_size(MAX_HEADER_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        if let Ok(Err(error)) = timeout(&*clock, CONNECTION_TIMEOUT, connection).await {
            tracing::debug!(%error, "a scrape failed");
        }
    }

    /// Responds on a thread that may block, because collectors read files and walk caches.
    async fn handle(self: Arc<Self>, request: Request<Incoming>) -> io::Result<Response<String>> {
        let permit = Arc::clone(&self.scrapes).acquire_owned().await;
        let permit = permit.map_err(io::Error::other)?;
        let (head, _body) = request.into_parts();
        let respond = move || {
            let _permit = permit;
            self.respond(&head)
        };
        Ok(tokio::task::spawn_blocking(respond).await?)
    }

    fn respond(&self, request: &Parts) -> Response<String> {
        let sent = request.headers.get(AUTHORIZATION);
        let sent = sent.and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        let (status, text) = match self.token_file.as_deref().map(read_token) {
            Some(Err(_)) => (
                StatusCode::SERVICE_UNAVAILABLE,
                "metrics.token_file is unreadable or too short\n".into(),
            ),
            Some(Ok(token)) if verify_slices_are_equal(token.as_bytes(), sent.unwrap_or_default()).is_err() => (
                StatusCode::UNAUTHORIZED,
                "send the token in metrics.token_file as a bearer token\n".into(),
            ),
            _ if request.method == Method::GET && request.uri.path() == "/metrics" => {
                (StatusCode::OK, metrics::encode(&self.registry.gather()))
            }
            _ => (StatusCode::NOT_FOUND, "only GET /metrics is served here\n".into()),
        };

        let mut response = Response::new(text);
        *response.status_mut() = status;
        let content_type = HeaderValue::from_static(metrics::CONTENT_TYPE);
        response.headers_mut().insert(CONTENT_TYPE, content_type);
        response
    }
}
