//! A tenant's store socket: the Unix socket that its kube-apiserver uses as the etcd endpoint.
//!
//! kube-apiserver opens about 130 HTTP/2 connections to it (cleartext, with prior knowledge). The agent terminates
//! HTTP/2 and forwards each gRPC call separately through the uplink, so calls fail over to another server when one
//! dies. Transport errors are mapped to the gRPC statuses that etcd clients use to decide whether a retry is safe.

mod leases;
mod startup;

pub(crate) use leases::Leaders;

use super::key_space::KeySpace;
use crate::error::AgentError;
use crate::files;
use crate::paths::SOCKET_PATH_MAX;
use crate::proxy::api_proxy::Targets;
use bytes::Bytes;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_tunnel::{Body, StoreHead, TunnelError, Uplink, full_body, take_refusal};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use startup::Startup;
use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;

/// Maximum number of connections per tenant. kube-apiserver opens about 130, and more if there are many custom resource
/// types.
const MAX_CONNECTIONS: usize = 4096;
/// Maximum number of concurrent calls per connection. A shared connection may carry one watch per resource type.
const MAX_STREAMS: u32 = 4096;
/// Flow control window per call, sized for one page of a large list.
const STREAM_WINDOW: u32 = 1 << 20;
/// Flow control window of one connection.
const CONNECTION_WINDOW: u32 = 4 << 20;
/// Maximum size of a call's header list, in bytes.
const MAX_HEADER_BYTES: u32 = 64 << 10;
/// Bytes buffered per call before backpressure is applied to the store.
const SEND_BUFFER: usize = 256 << 10;
/// Maximum size of a request that the agent reads before it forwards it. It is above the store's limit.
const MAX_REQUEST_BYTES: usize = 8 << 20;
/// The method of all writes of kube-apiserver.
const TXN: &str = "/etcdserverpb.KV/Txn";
/// Appears in the logs of a controller manager and a scheduler that must not lead.
const LEASE_WITHHELD: &str =
    "hanse: the controllers of this tenant cluster run elsewhere, which is normal in a standby";

/// Metadata keys that are forwarded. The store has no use for any others.
const FORWARDED_METADATA: [&str; 8] = [
    "content-type",
    "grpc-timeout",
    "grpc-encoding",
    "grpc-accept-encoding",
    "user-agent",
    "hasleader",
    "source",
    "te",
];

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// gRPC codes (grpc/statuscodes.md).
const OK: &[u8] = b"0";
const PERMISSION_DENIED: &[u8] = b"7";
const FAILED_PRECONDITION: u32 = 9;
const UNIMPLEMENTED: u32 = 12;
const UNAVAILABLE: u32 = 14;
/// Substring of the store's error message when it rejects a stale host epoch.
const FENCED_MARKER: &str = "fenced";

/// An open store socket. Dropping it closes it.
#[derive(Debug)]
pub struct StoreSocket {
    path: PathBuf,
    forwarder: Arc<Forwarder>,
    stop: CancellationToken,
}

/// Forwards the store calls of one tenant, from its socket or from the store Service.
pub(crate) struct Forwarder {
    tenant: String,
    epoch: AtomicU64,
    fenced: AtomicBool,
    connections: AtomicUsize,
    startup: Mutex<Option<Arc<Startup>>>,
    leaders: Mutex<Leaders>,
    uplink: Arc<dyn Uplink>,
    supervisor: Supervisor,
}

impl std::fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Forwarder")
            .field("tenant", &self.tenant)
            .field("epoch", &self.epoch)
            .finish_non_exhaustive()
    }
}

impl StoreSocket {
    /// Binds the socket of `tenant` at `path` and starts serving it. No other tenant can connect to it.
    ///
    /// # Errors
    ///
    /// Returns an error if the path is too long or the socket cannot be created.
    pub fn open(
        path: PathBuf,
        tenant: &str,
        epoch: u64,
        uplink: Arc<dyn Uplink>,
        supervisor: &Supervisor,
    ) -> Result<Self, AgentError> {
        let listener = listen(&path)?;
        let forwarder = Forwarder::new(tenant, epoch, uplink, supervisor);
        let stop = CancellationToken::new();
        // Not a critical task: if it fails, only this tenant loses its store.
        supervisor.spawn(
            TaskKind::Session,
            format!("store socket of {tenant}"),
            accept(
                listener,
                forwarder.clone(),
                stop.clone(),
                supervisor.shutdown_token().phase(TaskKind::Session.phase()),
            ),
        );
        Ok(Self { path, forwarder, stop })
    }

    /// Returns the host epoch that is sent with each call.
    pub fn epoch(&self) -> u64 {
        self.forwarder.epoch.load(Ordering::Acquire)
    }

    /// Declares that the tenant's only API server is about to start.
    pub(crate) fn begin_startup(&self, targets: &Arc<Targets>, clock: &SharedClock) {
        self.forwarder.begin_startup(targets, clock, false);
    }

    /// Makes all further reads linearizable, because another host may write.
    pub(crate) fn end_startup(&self) {
        self.forwarder.end_startup();
    }

    /// Sets the host epoch for subsequent calls.
    pub fn set_epoch(&self, epoch: u64) {
        // Another host may have written meanwhile.
        self.forwarder.end_startup();
        self.forwarder.epoch.store(epoch, Ordering::Release);
        self.forwarder.fenced.store(false, Ordering::Release);
    }

    /// Returns true if the store has rejected this host's epoch, because another host has taken over the tenant.
    pub fn fenced(&self) -> bool {
        self.forwarder.fenced()
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.forwarder.connections.load(Ordering::Acquire)
    }
}

impl Drop for StoreSocket {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Err(error) = files::remove_file(&self.path) {
            tracing::warn!(error = %error, "failed to remove a store socket");
        }
    }
}

/// Binds a Unix socket that only the tenant's processes can connect to.
pub(crate) fn listen(path: &Path) -> Result<UnixListener, AgentError> {
    let listen_error = |source| AgentError::File {
        what: "listen on",
        path: path.to_owned(),
        source,
    };
    if path.as_os_str().len() > SOCKET_PATH_MAX {
        return Err(listen_error(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("the path is longer than {SOCKET_PATH_MAX} bytes; choose a shorter data_dir"),
        )));
    }

    if let Some(dir) = path.parent() {
        // The directory's mode protects the socket between bind and chmod.
        files::private_dir(dir)?;
    }
    files::remove_file(path)?;
    let listener = UnixListener::bind(path).map_err(listen_error)?;
    files::restrict_socket(path)?;
    Ok(listener)
}

async fn accept(
    listener: UnixListener,
    forwarder: Arc<Forwarder>,
    stop: CancellationToken,
    shutdown: CancellationToken,
) -> Result<(), hanse_base::BoxError> {
    loop {
        let (stream, _address) = tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = shutdown.cancelled() => return Ok(()),
            accepted = listener.accept() => accepted?,
        };
        let Some(connection) = forwarder.admit() else { continue };

        let name = format!("store connection of {}", forwarder.tenant);
        let stop = stop.clone();
        let shutdown = shutdown.clone();
        forwarder.supervisor.spawn(TaskKind::Session, name, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = shutdown.cancelled() => {}
                () = connection.serve(stream, None, std::future::pending()) => {}
            }
            Ok(())
        });
    }
}

/// A connection that counts against the limit of its tenant.
pub(crate) struct Connection(Arc<Forwarder>);

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::AcqRel);
    }
}

/// hyper executor that runs streams as supervised tasks.
#[derive(Clone)]
struct SupervisedExecutor(Supervisor);

impl<F> Executor<F> for SupervisedExecutor
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, task: F) {
        self.0.spawn(TaskKind::Request, "store call", async move {
            task.await;
            Ok(())
        });
    }
}

impl Connection {
    /// Forwards the calls on `stream` until it closes, or ignores the ping that follows `keep_alive` of silence.
    /// Sends a GOAWAY when `go_away` completes.
    pub(crate) async fn serve(
        self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        keep_alive: Option<Duration>,
        go_away: impl Future<Output = ()>,
    ) {
        let forwarder = self.0.clone();
        let tasks = SupervisedExecutor(forwarder.supervisor.clone());
        let mut http = hyper::server::conn::http2::Builder::new(tasks);
        http.max_concurrent_streams(MAX_STREAMS)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(MAX_HEADER_BYTES)
            .max_send_buf_size(SEND_BUFFER)
            // An API server resets many streams at once when it or its clients exit. That is not an attack.
            .max_pending_accept_reset_streams(MAX_STREAMS as usize)
            .timer(TokioTimer::new())
            .keep_alive_interval(keep_alive)
            .auto_date_header(false);

        let service = service_fn(move |request| {
            let forwarder = forwarder.clone();
            async move { Ok::<_, Infallible>(forward_call(&forwarder, request).await) }
        });

        let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
        let result = tokio::select! {
            result = connection.as_mut() => result,
            () = go_away => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = result {
            // Disconnects are routine, and clients log the ones that matter.
            tracing::debug!(tenant = self.0.tenant, error = %error, "a store connection ended");
        }
    }
}

async fn forward_call(forwarder: &Arc<Forwarder>, request: Request<Incoming>) -> Response<GrpcBody> {
    if request.method() != Method::POST {
        return status_only(UNIMPLEMENTED, "only gRPC calls are served here");
    }

    let (parts, body) = request.into_parts();
    let head = StoreHead {
        tenant: forwarder.tenant.clone(),
        epoch: forwarder.epoch.load(Ordering::Acquire),
        path: parts.uri.path().to_owned(),
        headers: forwarded_metadata(&parts.headers),
        needs_leader: false,
    };
    let mut body: Body = body.map_err(|error| TunnelError::Body(error.into())).boxed_unsync();

    let leaders = forwarder.leaders.lock().clone();
    if leaders != Leaders::Any && head.path == TXN {
        match read_request(body).await {
            Ok(frame) if leaders.admit(&frame) => body = full_body(frame),
            Ok(_) => return status_only(FAILED_PRECONDITION, LEASE_WITHHELD),
            Err(error) => return error_response(&error),
        }
    }

    let call = match forwarder.current_startup() {
        Some(startup) => futures::FutureExt::boxed(startup.call(head, body)),
        None => forwarder.uplink.store_call(head, body),
    };
    match call.await {
        Ok(mut response) => match take_refusal(&mut response) {
            None => forward_response(forwarder, response),
            Some(error) => error_response(&error),
        },
        Err(error) => error_response(&error),
    }
}

/// Returns the gRPC frame of a call that has one request.
async fn read_request(body: Body) -> Result<Bytes, TunnelError> {
    let frame = Limited::new(body, MAX_REQUEST_BYTES).collect().await;
    Ok(frame.map_err(TunnelError::Body)?.to_bytes())
}

fn error_response(error: &TunnelError) -> Response<GrpcBody> {
    tracing::debug!(error = %error, "a store call failed");
    let (code, message) = error.grpc_status();
    status_only(code, message)
}

fn forward_response(forwarder: &Arc<Forwarder>, response: Response<Body>) -> Response<GrpcBody> {
    let (mut parts, body) = response.into_parts();
    if parts.status != StatusCode::OK && !parts.headers.contains_key(GRPC_STATUS) {
        return status_only(UNAVAILABLE, "the store responded without a gRPC status");
    }

    parts.version = http::Version::HTTP_2;
    forwarder.update_fenced(&parts.headers);
    // A status in the headers is valid only if they end the stream (gRPC "Trailers-Only"). The tunnel signals the end
    // later, so end the body here.
    let ended = parts.headers.contains_key(GRPC_STATUS);
    Response::from_parts(
        parts,
        GrpcBody {
            inner: (!ended).then_some(body),
            forwarder: Some(forwarder.clone()),
        },
    )
}

impl Forwarder {
    pub(crate) fn new(tenant: &str, epoch: u64, uplink: Arc<dyn Uplink>, supervisor: &Supervisor) -> Arc<Self> {
        Arc::new(Self {
            tenant: tenant.to_owned(),
            epoch: AtomicU64::new(epoch),
            fenced: AtomicBool::new(false),
            connections: AtomicUsize::new(0),
            startup: Mutex::default(),
            leaders: Mutex::default(),
            uplink,
            supervisor: supervisor.clone(),
        })
    }

    pub(super) fn key_space(&self, clock: &SharedClock) -> KeySpace {
        KeySpace {
            tenant: self.tenant.clone(),
            epoch: self.epoch.load(Ordering::Acquire),
            uplink: self.uplink.clone(),
            clock: clock.clone(),
        }
    }

    pub(super) fn begin_startup(&self, targets: &Arc<Targets>, clock: &SharedClock, is_shared: bool) {
        let startup = Startup::new(
            self.key_space(clock),
            targets.clone(),
            self.supervisor.clone(),
            is_shared,
        );
        *self.startup.lock() = Some(startup);
    }

    pub(super) fn end_startup(&self) {
        *self.startup.lock() = None;
    }

    pub(super) fn set_leaders(&self, leaders: Leaders) {
        *self.leaders.lock() = leaders;
    }

    fn current_startup(&self) -> Option<Arc<Startup>> {
        let mut startup = self.startup.lock();
        startup.take_if(|startup| startup.is_over());
        startup.clone()
    }

    /// Makes the next read see all writes that have been committed so far.
    pub(super) fn require_barrier(&self) {
        if let Some(startup) = self.current_startup() {
            startup.require_barrier();
        }
    }

    /// Counts a new connection, or returns `None` if the tenant has too many.
    pub(crate) fn admit(self: &Arc<Self>) -> Option<Connection> {
        let open = self.connections.fetch_add(1, Ordering::AcqRel);
        let connection = Connection(self.clone());
        if open >= MAX_CONNECTIONS {
            tracing::warn!(
                tenant = self.tenant,
                "rejected a store connection: the limit of {MAX_CONNECTIONS} was reached"
            );
            return None;
        }
        Some(connection)
    }

    pub(crate) fn fenced(&self) -> bool {
        self.fenced.load(Ordering::Acquire)
    }

    fn update_fenced(&self, headers: &HeaderMap) {
        let Some(code) = headers.get(GRPC_STATUS) else { return };
        if code.as_bytes() == OK {
            // A server that had not yet seen this host's epoch may have rejected it briefly.
            self.fenced.store(false, Ordering::Release);
            return;
        }
        let mentions_fence = |message: &HeaderValue| message.to_str().is_ok_and(|text| text.contains(FENCED_MARKER));
        let stale = code.as_bytes() == PERMISSION_DENIED && headers.get(GRPC_MESSAGE).is_some_and(mentions_fence);
        if stale && !self.fenced.swap(true, Ordering::AcqRel) {
            tracing::warn!(
                tenant = self.tenant,
                "the store rejected this host's epoch: the tenant has moved to another host"
            );
        }
    }
}

fn forwarded_metadata(headers: &HeaderMap) -> HeaderMap {
    let mut forwarded = HeaderMap::new();
    for name in FORWARDED_METADATA {
        for value in headers.get_all(name) {
            forwarded.append(HeaderName::from_static(name), value.clone());
        }
    }
    forwarded.entry(TE).or_insert(HeaderValue::from_static("trailers"));
    forwarded
}

fn status_headers(code: u32, message: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(GRPC_STATUS, HeaderValue::from(code));
    headers.insert(GRPC_MESSAGE, HeaderValue::from_static(message));
    headers
}

/// Builds a Trailers-Only response.
fn status_only(code: u32, message: &'static str) -> Response<GrpcBody> {
    let mut response = Response::new(GrpcBody {
        inner: None,
        forwarder: None,
    });
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response.headers_mut().extend(status_headers(code, message));
    response
}

/// Body that always ends with a gRPC status, even if the uplink fails.
struct GrpcBody {
    /// `None` once the status has been sent.
    inner: Option<Body>,
    forwarder: Option<Arc<Forwarder>>,
}

impl http_body::Body for GrpcBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(inner) = self.inner.as_mut() else {
            return Poll::Ready(None);
        };
        let frame = std::task::ready!(Pin::new(inner).poll_frame(cx));
        let (code, message) = match frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    if let Some(forwarder) = &self.forwarder {
                        forwarder.update_fenced(trailers);
                    }
                    self.inner = None;
                }
                return Poll::Ready(Some(Ok(frame)));
            }
            Some(Err(error)) => error.grpc_status(),
            None => (
                UNAVAILABLE,
                "etcdserver: request timed out, possibly due to connection lost",
            ),
        };
        self.inner = None;
        Poll::Ready(Some(Ok(Frame::trailers(status_headers(code, message)))))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}
