//! HTTP client. Each request has its own connection, which is driven by the caller's task.

use super::tls::{self, Trust};
use super::url::BaseUrl;
use crate::error::{Error, ErrorClass, Result};
use ::http::{Method, Request, StatusCode, header};
use bytes::Bytes;
use hanse_runtime::clock::{self, SharedClock};
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::{Body, Frame};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Maximum size of a buffered response body.
const MAX_BODY_BYTES: usize = 64 * 1024 * 1024;
/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a complete request and response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum time that a stream may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum size of an error response to a streaming request.
const MAX_ERROR_BODY_BYTES: usize = 1024 * 1024;

/// Callback that receives the chunks of a streamed response.
pub(crate) type ChunkSink<'a> = dyn FnMut(&[u8]) -> Result<()> + 'a;

/// Maximum delay that a stream may catch up on. Timers fire late and chunks are small, so some slack is needed to reach
/// the rate.
const MAX_CATCH_UP: Duration = Duration::from_millis(100);
/// Minimum pause. Shorter pauses would cost more than they are worth.
const MIN_PAUSE: Duration = Duration::from_millis(10);

/// Limits a download to a number of bytes per second. Unused budget accumulates for at most [`MAX_CATCH_UP`].
///
/// Unread data stays in the connection, which applies backpressure to the server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RateLimiter {
    bytes_per_second: u64,
    /// Time at which the bytes received so far are within the rate.
    next_allowed: Duration,
}

impl RateLimiter {
    /// Creates a limiter that starts at `now`.
    pub(crate) const fn new(bytes_per_second: u64, now: Duration) -> Self {
        Self {
            bytes_per_second,
            next_allowed: now,
        }
    }

    /// Returns the time to wait after receiving `bytes` at `now`.
    fn pause(&mut self, now: Duration, bytes: usize) -> Duration {
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(self.bytes_per_second.max(1));
        let start = self.next_allowed.max(now.saturating_sub(MAX_CATCH_UP));
        self.next_allowed = start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        let ahead = self.next_allowed.saturating_sub(now);
        if ahead < MIN_PAUSE { Duration::ZERO } else { ahead }
    }
}

/// Stage at which a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureStage {
    /// The host name could not be resolved.
    Resolve,
    /// The connection was refused.
    Refused,
    /// Connecting failed for another reason.
    Connect,
    /// The server's certificate is untrusted or does not match the host name.
    Untrusted,
    /// The TLS handshake failed for another reason.
    Handshake,
    /// The request may have reached the server.
    Exchange,
}

impl FailureStage {
    /// Returns true if the request certainly did not reach the server.
    pub(crate) const fn is_before_request(self) -> bool {
        match self {
            Self::Resolve | Self::Refused | Self::Connect | Self::Untrusted | Self::Handshake => true,
            Self::Exchange => false,
        }
    }

    /// Returns true if a retry within seconds may succeed.
    pub(crate) const fn is_transient(self) -> bool {
        match self {
            Self::Connect | Self::Handshake | Self::Exchange => true,
            Self::Resolve | Self::Refused | Self::Untrusted => false,
        }
    }
}

/// Error of a request that got no complete response.
#[derive(Clone, Debug)]
pub(crate) struct TransportError {
    pub(crate) stage: FailureStage,
    pub(crate) reason: String,
}

/// A fully buffered response.
#[derive(Clone, Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
}

/// Method, path and body of a request.
#[derive(Clone, Debug)]
pub(crate) struct HttpRequest {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) body: Option<Bytes>,
}

impl HttpRequest {
    /// Creates a GET request for `path`.
    pub(crate) fn get(path: impl Into<String>) -> Self {
        Self {
            method: Method::GET,
            path: path.into(),
            body: None,
        }
    }

    fn buffered_body(&self) -> Full<Bytes> {
        Full::new(self.body.clone().unwrap_or_default())
    }
}

/// A streamed request body.
pub(crate) struct Upload {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    /// Number of chunks that the connection has consumed.
    consumed: Arc<AtomicU64>,
}

impl Upload {
    /// Creates a body that sends the chunks received from the channel.
    pub(crate) fn new(chunks: mpsc::Receiver<io::Result<Bytes>>) -> Self {
        let consumed = Arc::default();
        Self { chunks, consumed }
    }
}

/// HTTP client for one gateway.
#[derive(Clone)]
pub(crate) struct HttpClient {
    base: BaseUrl,
    address: Option<std::net::SocketAddr>,
    tls: Arc<rustls::ClientConfig>,
    bearer: Option<header::HeaderValue>,
    clock: SharedClock,
}

impl HttpClient {
    /// Creates a client for the gateway at `base`, with `token` as the bearer token.
    pub(crate) fn new(base: BaseUrl, trust: &Trust, token: Option<&str>, clock: SharedClock) -> Result<Self> {
        let bearer = match token {
            None => None,
            Some(token) => {
                let mut value = header::HeaderValue::from_str(&format!("Bearer {token}")).map_err(|_| {
                    Error::usage("the access key contains invalid characters")
                        .hint("copy it again, without line breaks or spaces")
                })?;
                value.set_sensitive(true);
                Some(value)
            }
        };
        Ok(Self {
            base,
            address: None,
            tls: tls::client_config(trust)?,
            bearer,
            clock,
        })
    }

    /// Returns the URL of the gateway.
    pub(crate) const fn base(&self) -> &BaseUrl {
        &self.base
    }

    /// Returns the client's clock.
    pub(crate) const fn clock(&self) -> &SharedClock {
        &self.clock
    }

    /// Sends a request once, without retries.
    pub(crate) async fn send_once(&self, req: &HttpRequest) -> std::result::Result<HttpResponse, TransportError> {
        let connection = match clock::timeout(&*self.clock, CONNECT_TIMEOUT, self.connect()).await {
            Ok(connection) => connection?,
            Err(elapsed) => {
                return Err(TransportError {
                    stage: FailureStage::Connect,
                    reason: elapsed.to_string(),
                });
            }
        };
        match clock::timeout(&*self.clock, REQUEST_TIMEOUT, self.exchange(connection, req)).await {
            Ok(reply) => reply,
            Err(elapsed) => Err(TransportError {
                stage: FailureStage::Exchange,
                reason: elapsed.to_string(),
            }),
        }
    }

    /// Opens a TLS connection to the gateway.
    pub(crate) async fn connect(&self) -> std::result::Result<TlsStream<TcpStream>, TransportError> {
        let tcp = match self.address {
            Some(address) => TcpStream::connect(address).await,
            None => {
                let resolved = tokio::net::lookup_host((self.base.host(), self.base.port())).await;
                let addresses: Vec<_> = resolved
                    .map_err(|e| TransportError {
                        stage: FailureStage::Resolve,
                        reason: e.to_string(),
                    })?
                    .collect();
                TcpStream::connect(&addresses[..]).await
            }
        };
        let tcp = tcp.map_err(|error| {
            let refused = error.kind() == io::ErrorKind::ConnectionRefused;
            let reason = if refused {
                "connection refused".to_owned()
            } else {
                error.to_string()
            };
            TransportError {
                stage: if refused {
                    FailureStage::Refused
                } else {
                    FailureStage::Connect
                },
                reason,
            }
        })?;
        // Disable Nagle's algorithm for small requests. The socket still works if this fails.
        let _nodelay = tcp.set_nodelay(true).is_ok();
        let name = ServerName::try_from(self.base.host().to_owned()).map_err(|e| TransportError {
            stage: FailureStage::Resolve,
            reason: e.to_string(),
        })?;
        TlsConnector::from(self.tls.clone())
            .connect(name, tcp)
            .await
            .map_err(|error| handshake_error(&error))
    }

    fn request<B>(&self, req: &HttpRequest, body: B) -> std::result::Result<Request<B>, TransportError> {
        let mut builder = Request::builder()
            .method(req.method.clone())
            .uri(&req.path)
            .header(header::HOST, self.base.authority())
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, concat!("hanse/", env!("CARGO_PKG_VERSION")));
        if let Some(bearer) = &self.bearer {
            builder = builder.header(header::AUTHORIZATION, bearer);
        }
        if req.body.is_some() {
            builder = builder.header(header::CONTENT_TYPE, "application/json");
        }
        builder.body(body).map_err(|e| TransportError {
            stage: FailureStage::Resolve,
            reason: e.to_string(),
        })
    }

    async fn exchange(
        &self,
        stream: TlsStream<TcpStream>,
        req: &HttpRequest,
    ) -> std::result::Result<HttpResponse, TransportError> {
        let interrupted = |e: hyper::Error| TransportError {
            stage: FailureStage::Exchange,
            reason: chain(&e),
        };
        let request = self.request(req, req.buffered_body())?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(interrupted)?;
        let response_future = async move {
            let response = sender.send_request(request).await.map_err(interrupted)?;
            let status = response.status();
            let body = Limited::new(response.into_body(), MAX_BODY_BYTES).collect().await;
            let body = body.map_err(|e| TransportError {
                stage: FailureStage::Exchange,
                reason: chain(e.as_ref()),
            })?;
            Ok(HttpResponse {
                status,
                body: body.to_bytes(),
            })
        };
        let mut response_future = std::pin::pin!(response_future);
        let connection = std::pin::pin!(connection);
        tokio::select! {
            biased;
            reply = &mut response_future => reply,
            // The connection has closed, but the response may already be buffered.
            _ended = connection => response_future.await,
        }
    }

    /// Sends a request once and streams the response body to `sink`, no faster than `limiter` allows.
    ///
    /// Returns `None` on success, and the response if its status is not a success. A truncated response is an error.
    pub(crate) async fn download(
        &self,
        req: &HttpRequest,
        limiter: Option<RateLimiter>,
        sink: &mut ChunkSink<'_>,
    ) -> Result<Option<HttpResponse>> {
        self.stream(req, req.buffered_body(), &mut || false, limiter, sink)
            .await
    }

    /// Same as [`Self::download`], with a streamed request body and no rate limit.
    pub(crate) async fn upload(
        &self,
        req: &HttpRequest,
        body: Upload,
        sink: &mut ChunkSink<'_>,
    ) -> Result<Option<HttpResponse>> {
        let Upload { mut chunks, consumed } = body;
        let (counter, mut last_seen) = (Arc::clone(&consumed), 0);
        let chunks = futures::stream::poll_fn(move |cx| {
            chunks.poll_recv(cx).map(|chunk| {
                counter.fetch_add(1, Ordering::Relaxed);
                chunk.map(|chunk| chunk.map(Frame::data))
            })
        });
        let mut made_progress = || {
            let now = consumed.load(Ordering::Relaxed);
            std::mem::replace(&mut last_seen, now) != now
        };
        self.stream(req, StreamBody::new(chunks), &mut made_progress, None, sink)
            .await
    }

    /// Implements downloads and uploads. `made_progress` returns true if more of the request was sent since its last
    /// call.
    async fn stream<B>(
        &self,
        req: &HttpRequest,
        body: B,
        made_progress: &mut (dyn FnMut() -> bool + Send),
        mut limiter: Option<RateLimiter>,
        sink: &mut ChunkSink<'_>,
    ) -> Result<Option<HttpResponse>>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let connection = clock::timeout(&*self.clock, CONNECT_TIMEOUT, self.connect()).await;
        let connection = connection.unwrap_or_else(|elapsed| {
            Err(TransportError {
                stage: FailureStage::Connect,
                reason: elapsed.to_string(),
            })
        });
        let connection = connection.map_err(|failure| self.to_user_error(&failure))?;
        let interrupted = |reason: String| {
            let message = format!("the response from {} was interrupted: {reason}", self.base);
            Error::new(ErrorClass::Unreachable, message)
                .hint("try again, or run `hanse status` to see which regions are available")
        };
        let request = self
            .request(req, body)
            .map_err(|failure| self.to_user_error(&failure))?;
        let handshake = http1::handshake(TokioIo::new(connection)).await;
        let (mut sender, connection) = handshake.map_err(|e| interrupted(chain(&e)))?;
        let response_future = async move {
            let mut sent = std::pin::pin!(sender.send_request(request));
            let response = loop {
                match clock::timeout(&*self.clock, STALL_TIMEOUT, &mut sent).await {
                    Ok(response) => break response,
                    Err(_) if made_progress() => {}
                    Err(elapsed) => return Err(interrupted(elapsed.to_string())),
                }
            };
            let mut response = response.map_err(|e| interrupted(chain(&e)))?;
            if !response.status().is_success() {
                let status = response.status();
                let body = Limited::new(response.into_body(), MAX_ERROR_BODY_BYTES).collect().await;
                let body = body.map_err(|e| interrupted(chain(e.as_ref())))?.to_bytes();
                return Ok(Some(HttpResponse { status, body }));
            }
            loop {
                let frame = clock::timeout(&*self.clock, STALL_TIMEOUT, response.frame()).await;
                match frame.map_err(|elapsed| interrupted(elapsed.to_string()))? {
                    None => return Ok(None),
                    Some(frame) => {
                        let frame = frame.map_err(|e| interrupted(chain(&e)))?;
                        if let Ok(chunk) = frame.into_data() {
                            sink(&chunk)?;
                            if let Some(limiter) = &mut limiter {
                                let pause = limiter.pause(self.clock.mono(), chunk.len());
                                if !pause.is_zero() {
                                    self.clock.sleep(pause).await;
                                }
                            }
                        }
                    }
                }
            }
        };
        let mut response_future = std::pin::pin!(response_future);
        let connection = std::pin::pin!(connection);
        tokio::select! {
            biased;
            done = &mut response_future => done,
            _ended = connection => response_future.await,
        }
    }

    /// Converts a transport error into a user-facing error with a hint.
    pub(crate) fn to_user_error(&self, failure: &TransportError) -> Error {
        let url = &self.base;
        let reason = &failure.reason;
        match failure.stage {
            FailureStage::Resolve => Error::new(ErrorClass::Unreachable, format!("cannot resolve {url}: {reason}"))
                .hint("check the address, or log in to another server with `hanse login URL`"),
            FailureStage::Refused => Error::new(ErrorClass::Unreachable, format!("cannot reach {url}: {reason}"))
                .hint("check that the server is running; `hanse up` starts the local installation"),
            FailureStage::Untrusted => Error::failed(format!("the certificate of {url} is not trusted: {reason}"))
                .hint("specify the CA with `hanse login URL --ca-file FILE`, or skip verification with --insecure"),
            FailureStage::Connect => Error::new(ErrorClass::Unreachable, format!("cannot reach {url}: {reason}"))
                .hint("check the address and your network, or run `hanse status` to see which regions are available"),
            // Typically, a load balancer accepted the connection but has no backend for it.
            FailureStage::Handshake => Error::new(
                ErrorClass::Unreachable,
                format!("no gateway is available behind {url}: {reason}"),
            )
            .hint("for a local installation, run `hanse up` to start the gateways"),
            FailureStage::Exchange => Error::new(
                ErrorClass::Unreachable,
                format!("incomplete response from {url}: {reason}"),
            )
            .hint("try again, or run `hanse status` to see which regions are available"),
        }
    }
}

fn handshake_error(error: &io::Error) -> TransportError {
    let inner = error.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>());
    let stage = match inner {
        Some(rustls::Error::InvalidCertificate(_)) => FailureStage::Untrusted,
        _ => FailureStage::Handshake,
    };
    TransportError {
        stage,
        reason: error.to_string(),
    }
}

fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    hanse_runtime::supervisor::error_chain(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_runtime::clock::SystemClock;

    fn client(port: u16) -> HttpClient {
        let base = BaseUrl::parse(&format!("https://127.0.0.1:{port}")).unwrap();
        HttpClient::new(base, &Trust::Insecure, Some("id.secret"), SystemClock::shared()).unwrap()
    }

    #[test]
    fn rate_limiter_tolerates_small_chunks_and_late_timers() {
        let second = Duration::from_secs(1);
        // 40 MiB in chunks of one TLS record, with a timer that fires two milliseconds late.
        let (mut limiter, mut now) = (RateLimiter::new(20 << 20, second), second);
        for _ in 0..2560 {
            let pause = limiter.pause(now, 16 << 10);
            if pause > Duration::ZERO {
                now += pause + Duration::from_millis(2);
            }
        }
        let took = now - second;
        assert!(
            took > 2 * second - MAX_CATCH_UP && took < 2 * second + MAX_CATCH_UP,
            "{took:?}"
        );
        // After a slow period, almost no burst is allowed.
        now += 10 * second;
        let pause = limiter.pause(now, 20 << 20);
        assert_eq!(pause, second - MAX_CATCH_UP);
    }

    #[tokio::test]
    async fn refused_connection_suggests_hanse_up() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        drop(listener);
        let http = client(port);
        let failure = http.send_once(&HttpRequest::get("/readyz")).await.unwrap_err();
        assert_eq!(failure.stage, FailureStage::Refused);
        let error = http.to_user_error(&failure);
        assert!(error.remedy().unwrap().contains("hanse up"));
        assert!(error.to_string().contains(&port.to_string()));
    }

    #[tokio::test]
    async fn non_tls_peer_fails_before_request_is_sent() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = tokio::spawn(async move {
            let (mut peer, _) = listener.accept().await.unwrap();
            tokio::io::AsyncWriteExt::write_all(&mut peer, b"SSH-2.0-x\r\n")
                .await
                .unwrap();
        });
        let failure = client(port).send_once(&HttpRequest::get("/")).await.unwrap_err();
        assert!(failure.stage.is_before_request(), "{failure:?}");
        server.await.unwrap();
    }

    #[test]
    fn key_with_line_break_is_rejected_without_leaking_it() {
        let base = BaseUrl::parse("https://a").unwrap();
        let error = HttpClient::new(base, &Trust::Insecure, Some("se\ncret"), SystemClock::shared())
            .err()
            .unwrap();
        assert!(!error.to_string().contains("cret\"") && error.remedy().is_some());
    }
}
