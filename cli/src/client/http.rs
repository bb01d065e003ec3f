//! HTTP client for the gateways of one login. It adds the access key, timeouts and user-facing errors to
//! [`hanse_net::http_client`].

use super::failover::Gateways;
use crate::output::Output;
use ::http::{HeaderMap, Method, Request, Response, StatusCode, header};
use bytes::Bytes;
use hanse_api::fleet::server_list::GATEWAYS_HEADER;
use hanse_api::kinds::REVOCATION_WARNING_AGENT;
use hanse_base::clock::{self, SharedClock};
use hanse_base::rate_limiter::RateLimiter;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::url::BaseUrl;
use hanse_net::http_client::{Body, Client, Limits, StreamingResponse, Trust};
use parking_lot::Mutex;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

pub(crate) use hanse_net::http_client::{FailureStage, TransportError};

/// Beginning of the paths of the management API.
const MANAGEMENT_PREFIX: &str = "/kubernetes/management/";
/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits of a request whose response is buffered.
const BUFFERED_LIMITS: Limits = Limits {
    timeout: Duration::from_secs(30),
    max_body_bytes: 64 * 1024 * 1024,
};
/// Maximum time that a stream may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum size of an error response to a streaming request.
const MAX_ERROR_BODY_BYTES: usize = 1024 * 1024;

/// Callback that receives the chunks of a streamed response.
pub(crate) type ChunkSink<'a> = dyn FnMut(&[u8]) -> Result<()> + 'a;

/// A fully buffered response.
#[derive(Clone, Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
    /// Texts of the `Warning` headers, apart from those about a revocation, which the client has shown.
    pub(crate) warnings: Vec<String>,
}

/// Returns the text inside a quoted string (RFC 9110, section 5.6.4).
fn unescape(quoted: &str) -> String {
    let mut chars = quoted.chars();
    std::iter::from_fn(|| {
        chars
            .next()
            .and_then(|c| if c == '\\' { chars.next() } else { Some(c) })
    })
    .collect()
}

/// Returns the texts of the `Warning` headers whose `warn-agent` is `agent`.
fn warnings_from(headers: &HeaderMap, agent: &str) -> Vec<String> {
    let prefix = format!("299 {agent} \"");
    let values = headers.get_all(header::WARNING).iter();
    let texts = values.filter_map(|value| value.to_str().ok()?.strip_prefix(&prefix)?.strip_suffix('"'));
    texts.map(unescape).collect()
}

impl From<Response<Vec<u8>>> for HttpResponse {
    fn from(response: Response<Vec<u8>>) -> Self {
        Self {
            status: response.status(),
            warnings: warnings_from(response.headers(), "-"),
            body: response.into_body().into(),
        }
    }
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

    fn buffered_body(&self) -> Body {
        self.body.clone().unwrap_or_default().into()
    }
}

/// What responses have shown about the gateway's contact with a quorum.
#[derive(Default)]
pub(crate) struct Contact {
    /// True once a response was stale, or the management API was unavailable.
    pub(crate) is_in_doubt: AtomicBool,
    /// Notified when the management API responds with 503.
    pub(crate) unavailable: Notify,
}

/// HTTP client for one gateway, and for those that can replace it. Clones share their connections.
#[derive(Clone)]
pub(crate) struct HttpClient {
    pub(crate) gateways: Arc<Gateways>,
    client: Arc<Client>,
    trust: Arc<Trust>,
    bearer: Option<header::HeaderValue>,
    pub(crate) contact: Arc<Contact>,
    /// Timeout of a request whose response is buffered.
    timeout: Duration,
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
                        .with_hint("copy it again, without line breaks or spaces")
                })?;
                value.set_sensitive(true);
                Some(value)
            }
        };
        let client = Client::new(trust, CONNECT_TIMEOUT, clock.clone())?;
        Ok(Self {
            gateways: Arc::new(Gateways::new(base, &[])),
            client: Arc::new(client),
            trust: Arc::new(trust.clone()),
            bearer,
            contact: Arc::default(),
            timeout: BUFFERED_LIMITS.timeout,
            clock,
        })
    }

    /// Returns a client for `base` with the same credentials, and with connections of its own.
    pub(crate) fn reconnect(&self, base: BaseUrl) -> Result<Self> {
        let client = Arc::new(Client::new(&self.trust, CONNECT_TIMEOUT, self.clock.clone())?);
        let gateways = if base == *self.base() {
            Arc::clone(&self.gateways)
        } else {
            Arc::new(Gateways::new(base, &[]))
        };
        Ok(Self {
            gateways,
            client,
            ..self.clone()
        })
    }

    /// Returns a client with the same connections, whose buffered requests may take up to `timeout`.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Returns the URL that the client was created for.
    pub(crate) fn base(&self) -> &BaseUrl {
        self.gateways.base()
    }

    /// Returns the client's clock.
    pub(crate) const fn clock(&self) -> &SharedClock {
        &self.clock
    }

    /// Sends a request once, without retries.
    pub(crate) async fn send_once(&self, req: &HttpRequest) -> std::result::Result<HttpResponse, TransportError> {
        let fetch = |gateway: BaseUrl| async move {
            let request = self.request(&gateway, req, req.buffered_body())?;
            let limits = Limits {
                timeout: self.timeout,
                ..BUFFERED_LIMITS
            };
            self.client.fetch(request, limits).await
        };
        let response = Box::pin(self.gateways.send(fetch)).await?;

        let is_management = req.path.starts_with(MANAGEMENT_PREFIX) || req.path == "/diagnostics";
        let is_unavailable = is_management && response.status() == StatusCode::SERVICE_UNAVAILABLE;
        if is_unavailable || response.headers().contains_key("hanse-stale-seconds") {
            self.contact.is_in_doubt.store(true, Ordering::Relaxed);
        }
        if is_unavailable {
            self.contact.unavailable.notify_one();
        }

        // A tenant cluster chooses the headers of its responses, and must not name the receivers of the access key.
        let listed = response.headers().get(GATEWAYS_HEADER);
        if is_management && let Some(Ok(urls)) = listed.map(header::HeaderValue::to_str) {
            self.gateways.learn(urls);
        }

        // These are shown here and at once, so that no command can omit them, and no interrupted wait can lose them.
        if is_management {
            for warning in warnings_from(response.headers(), REVOCATION_WARNING_AGENT) {
                Output::detect().warn(&warning);
            }
        }

        Ok(response.into())
    }

    /// Checks that the gateway is reachable and that its certificate is trusted.
    pub(crate) async fn check_connection(&self) -> Result<()> {
        match self.send_once(&HttpRequest::get("/readyz")).await {
            Err(failure) if failure.stage.is_before_request() => Err(self.to_user_error(&failure)),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn request(
        &self,
        gateway: &BaseUrl,
        req: &HttpRequest,
        body: Body,
    ) -> std::result::Result<Request<Body>, TransportError> {
        let mut builder = Request::builder()
            .method(req.method.clone())
            .uri(format!("{gateway}{}", req.path))
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, concat!("hanse/", env!("CARGO_PKG_VERSION")));
        if let Some(bearer) = &self.bearer {
            builder = builder.header(header::AUTHORIZATION, bearer);
        }
        if req.path.starts_with(MANAGEMENT_PREFIX) && self.gateways.listed().is_none() {
            builder = builder.header(GATEWAYS_HEADER, "1");
        }
        if req.body.is_some() {
            builder = builder.header(header::CONTENT_TYPE, "application/json");
        }
        builder
            .body(body)
            .map_err(|e| TransportError::new(FailureStage::Resolve, e.to_string()))
    }

    /// Sends a request once, and returns the response as soon as its headers have arrived.
    pub(crate) async fn open(&self, req: &HttpRequest) -> Result<StreamingResponse> {
        let start = |gateway| self.start_stream(gateway, req, req.buffered_body(), || false);
        let response = Box::pin(self.gateways.send(start)).await;
        response.map_err(|failure| self.stream_error(&failure))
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
        self.read_stream(self.open(req).await?, limiter, sink).await
    }

    /// Sends a request with a streamed body once, and returns its short response.
    #[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only restores upload"))]
    pub(crate) async fn upload(
        &self,
        req: &HttpRequest,
        body: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<HttpResponse> {
        // The connection's task may outlive this call. It gets only a weak reference, so that the channel closes and
        // its sender stops when this call returns.
        let chunks = Arc::new(Mutex::new(body));
        let weak_chunks = Arc::downgrade(&chunks);

        let progress = Arc::new(AtomicBool::new(false));
        let sent_chunk = Arc::clone(&progress);
        let stream = futures::stream::poll_fn(move |cx| {
            let Some(chunks) = weak_chunks.upgrade() else {
                return Poll::Ready(Some(Err(io::Error::other("the upload was cancelled"))));
            };
            let chunk = std::task::ready!(chunks.lock().poll_recv(cx));
            sent_chunk.store(true, Ordering::Relaxed);
            Poll::Ready(chunk)
        });

        let made_progress = || progress.swap(false, Ordering::Relaxed);
        // The body can be read only once, so there is no failover.
        let sending = self.start_stream(self.gateways.current(), req, Body::wrap_stream(stream), made_progress);
        let response = sending.await.map_err(|failure| self.stream_error(&failure))?;
        let response = self.with_stall_timeout(response.collect(MAX_ERROR_BODY_BYTES)).await?;
        Ok(response.into())
    }

    /// Sends a request and waits for the response headers, for as long as the request makes progress. `made_progress`
    /// returns true if more of the body was sent since its last call.
    async fn start_stream(
        &self,
        gateway: BaseUrl,
        req: &HttpRequest,
        body: Body,
        made_progress: impl Fn() -> bool,
    ) -> std::result::Result<StreamingResponse, TransportError> {
        let request = self.request(&gateway, req, body)?;
        let mut sending = std::pin::pin!(self.client.send(request));
        loop {
            match clock::timeout(&*self.clock, STALL_TIMEOUT, &mut sending).await {
                Ok(response) => return response,
                Err(_) if made_progress() => {}
                Err(elapsed) => return Err(elapsed.into()),
            }
        }
    }

    /// Passes the body of a successful response to `sink`, or returns an error response.
    async fn read_stream(
        &self,
        mut response: StreamingResponse,
        mut limiter: Option<RateLimiter>,
        sink: &mut ChunkSink<'_>,
    ) -> Result<Option<HttpResponse>> {
        if !response.status().is_success() {
            let response = self.with_stall_timeout(response.collect(MAX_ERROR_BODY_BYTES)).await?;
            return Ok(Some(response.into()));
        }
        while let Some(chunk) = self.with_stall_timeout(response.chunk()).await? {
            sink(&chunk)?;
            if let Some(limiter) = &mut limiter {
                // Unread data stays in the connection meanwhile, which applies backpressure to the server.
                let pause = limiter.pause(self.clock.mono(), chunk.len());
                if !pause.is_zero() {
                    self.clock.sleep(pause).await;
                }
            }
        }
        Ok(None)
    }

    /// Waits for `read` for at most [`STALL_TIMEOUT`].
    async fn with_stall_timeout<T>(
        &self,
        read: impl Future<Output = std::result::Result<T, TransportError>>,
    ) -> Result<T> {
        let outcome = clock::timeout(&*self.clock, STALL_TIMEOUT, read).await;
        outcome
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|failure| self.stream_error(&failure))
    }

    /// Converts the transport error of a download or upload into a user-facing error.
    fn stream_error(&self, failure: &TransportError) -> Error {
        if failure.stage.is_before_request() {
            return self.to_user_error(failure);
        }
        let message = format!(
            "the response from {} was interrupted: {failure}",
            self.gateways.current()
        );
        Error::new(ErrorClass::Unreachable, message)
            .with_hint("try again, or ask an administrator to check `hanse status`")
    }

    /// Converts a transport error into a user-facing error with a hint.
    pub(crate) fn to_user_error(&self, failure: &TransportError) -> Error {
        let url = match failure.stage {
            FailureStage::Exchange => self.gateways.current(),
            _ => self.base().clone(),
        };
        let reason = &failure.reason;
        let is_local = url.host() == "localhost" || url.host().parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let start_or = |remote: &'static str| {
            if cfg!(feature = "server") && is_local {
                "start that server or log in to another; `hanse up` starts a local installation"
            } else {
                remote
            }
        };

        match failure.stage {
            FailureStage::Resolve => Error::new(ErrorClass::Unreachable, format!("cannot resolve {url}: {reason}"))
                .with_hint("check the address, or log in to another server with `hanse login URL`"),
            FailureStage::Refused => Error::new(ErrorClass::Unreachable, format!("cannot reach {url}: {reason}"))
                .with_hint(start_or(
                    "check the address and the port; servers use port 8443 by default",
                )),
            FailureStage::Untrusted => Error::failed(format!("the certificate of {url} is not trusted: {reason}"))
                .with_hint(
                    "specify the CA with `hanse login URL --ca-file FILE` (omit it for a public certificate), or skip \
                     verification with --insecure",
                ),
            FailureStage::Connect => Error::new(ErrorClass::Unreachable, format!("cannot reach {url}: {reason}"))
                .with_hint("check the address and your network, or ask an administrator to check `hanse status`"),
            // Typically, a load balancer accepted the connection but has no backend for it.
            FailureStage::Handshake => Error::new(
                ErrorClass::Unreachable,
                format!("no gateway is available behind {url}: {reason}"),
            )
            .with_hint(start_or(
                "the servers may be down; try again, or contact an administrator",
            )),
            FailureStage::Exchange => Error::new(
                ErrorClass::Unreachable,
                format!("incomplete response from {url}: {reason}"),
            )
            .with_hint("try again, or ask an administrator to check `hanse status`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;

    fn client(port: u16) -> HttpClient {
        let base = BaseUrl::parse(&format!("https://127.0.0.1:{port}")).unwrap();
        HttpClient::new(base, &Trust::Insecure, Some("id.secret"), SystemClock::shared()).unwrap()
    }

    #[tokio::test]
    async fn refused_connection_suggests_hanse_up_only_for_a_local_address() {
        let port = hanse_testkit::lease_port();
        let http = client(port);
        let failure = http.send_once(&HttpRequest::get("/readyz")).await.unwrap_err();
        assert_eq!(failure.stage, FailureStage::Refused);
        let error = http.to_user_error(&failure);
        assert_eq!(error.hint().unwrap().contains("hanse up"), cfg!(feature = "server"));
        let remote = http.reconnect(BaseUrl::parse("hanse.example.com").unwrap()).unwrap();
        assert!(remote.to_user_error(&failure).hint().unwrap().contains("8443"));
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
    fn warning_is_unescaped() {
        let response = Response::builder().header("warning", r#"299 - "a \"b\" \\""#);
        let response = HttpResponse::from(response.body(Vec::<u8>::new()).unwrap());
        assert_eq!(response.warnings, [r#"a "b" \"#]);
    }

    #[test]
    fn key_with_line_break_is_rejected_without_leaking_it() {
        let base = BaseUrl::parse("https://a").unwrap();
        let error = HttpClient::new(base, &Trust::Insecure, Some("se\ncret"), SystemClock::shared())
            .err()
            .unwrap();
        assert!(!error.to_string().contains("cret\"") && error.hint().is_some());
    }
}
