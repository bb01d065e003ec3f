//! TLS listener. Serves HTTP/1.1 (with upgrades) and HTTP/2 on one port, selected by ALPN, with limits and graceful
//! shutdown. Connections of the tunnel arrive on the same port, and are passed to the hub. Those for the host name
//! of a tenant cluster get a certificate for that name, and reach only its API server.

mod host_names;

use crate::client_address::proxy_protocol;
use crate::error::GatewayError;
use crate::host_connection::{HostConnection, refused};
use crate::limits::Connection;
use crate::middleware::ClientAddress;
use crate::proxy::unprefixed::add_prefix;
use crate::router::{host_name_router, router};
use crate::state::GatewayState;
use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt;
use hanse_base::clock::timeout;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::TaskKind;
use hanse_net::cork::Cork;
use hanse_shares::{Eviction, Holder, Share};
use hanse_telemetry::metrics::GaugeGuard;
use hanse_tunnel::{ClientHello, TCP_ALPN, TcpHandshake};
use host_names::HostNames;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ServerConfig;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::server::TlsStream;
use tower::ServiceExt as _;

/// Maximum number of headers in an HTTP/1.1 request. A user with many groups sends more than a hundred.
const MAX_HEADERS: usize = 1000;
/// Maximum size in bytes of a request head. HTTP/2 adds 32 for each header (RFC 9113, section 6.5.2), which also bounds
/// their number. A client can repeat a header there with one byte, on all of its streams at once.
const MAX_HEAD_BYTES: u32 = 64 * 1024;
/// Maximum concurrent streams per HTTP/2 connection. Controllers put all their watches on one connection; Go clients
/// open another when it is full.
const MAX_STREAMS: u32 = 250;
/// HTTP/2 flow control windows, small enough that many slow readers use little memory.
const STREAM_WINDOW: u32 = 256 * 1024;
const CONNECTION_WINDOW: u32 = 1024 * 1024;
/// Idle time before an HTTP/2 keep-alive ping, and the timeout for its acknowledgement.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay after a failed accept, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Number of consecutive failed accepts after which the listener counts as broken.
const MAX_ACCEPT_FAILURES: u32 = 100;

/// Builds the gateway's TLS configuration: a server certificate, no client authentication, and ALPN for HTTP/2 and
/// HTTP/1.1.
///
/// # Errors
///
/// Returns an error if the key is invalid or does not match the certificate.
pub fn tls_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<ServerConfig>, GatewayError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(GatewayError::Certificate)?
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .map_err(GatewayError::Certificate)?;
    offer_http(&mut config);
    Ok(Arc::new(config))
}

fn offer_http(config: &mut ServerConfig) {
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
}

/// What all connections of a listener share.
struct Endpoints {
    /// Configuration and router for the gateway's own names.
    tls: Arc<ServerConfig>,
    router: Router,
    host_names: HostNames,
    host_name_router: Router,
}

/// A connection whose TLS handshake is complete.
struct Established {
    stream: TlsStream<TcpStream>,
    /// The address that it counts as coming from.
    peer: IpAddr,
    /// `None` unless it is for the host name of a tenant cluster.
    host: Option<Arc<HostConnection>>,
}

/// Accepts connections until shutdown begins. Connections close themselves in the drain phase.
pub(crate) async fn serve(
    state: Arc<GatewayState>,
    listener: TcpListener,
    tls: Arc<ServerConfig>,
) -> Result<(), GatewayError> {
    let endpoints = Arc::new(Endpoints {
        tls,
        router: router(&state),
        host_names: HostNames::new(),
        host_name_router: host_name_router(&state),
    });
    let mut failures = 0;
    loop {
        let accepted = tokio::select! {
            () = state.shutdown.cancelled() => return Ok(()),
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if failures >= MAX_ACCEPT_FAILURES => return Err(GatewayError::Listener(error)),
            Err(error) => {
                failures += 1;
                tracing::warn!(%error, "failed to accept a connection");
                state.deps.clock.sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        failures = 0;

        let eviction = Eviction::default();
        let connection = Arc::new(state.shares.admit_connection(peer.ip(), &eviction));
        let task_state = Arc::clone(&state);
        let endpoints = Arc::clone(&endpoints);
        state
            .deps
            .supervisor
            .spawn(TaskKind::Request, "gateway connection", async move {
                let _gauge_guard = GaugeGuard::new(&task_state.metrics.connections);
                let serving = serve_connection(Arc::clone(&task_state), &endpoints, stream, peer.ip(), connection);
                let result = eviction.run(Box::pin(serving)).await;
                let result = result.unwrap_or_else(|over_share| Err(over_share.to_string()));
                if let Err(error) = result {
                    // Peers may disconnect at any time, so this is not a server error.
                    tracing::debug!(%peer, error, "connection closed with an error");
                }
                Ok(())
            });
    }
}

async fn serve_connection(
    state: Arc<GatewayState>,
    endpoints: &Endpoints,
    stream: TcpStream,
    peer: IpAddr,
    connection: Arc<Connection>,
) -> Result<(), String> {
    let accepted = Box::pin(accept_tls(&state, endpoints, stream, peer, &connection)).await;
    let Some(established) = accepted.map_err(|e| e.to_string())? else {
        return Ok(());
    };

    let host = established.host.clone();
    let router = match host {
        Some(_) => &endpoints.host_name_router,
        None => &endpoints.router,
    };
    tokio::select! {
        result = serve_http(state, router.clone(), established, connection) => result,
        () = refused(host.as_deref()) => Ok(()),
    }
}

async fn serve_http(
    state: Arc<GatewayState>,
    router: Router,
    established: Established,
    connection: Arc<Connection>,
) -> Result<(), String> {
    let Established { stream, peer, host } = established;
    let request_state = Arc::clone(&state);
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        let state = Arc::clone(&request_state);
        let connection = Arc::clone(&connection);
        let router = router.clone();
        let host = host.clone();
        async move {
            let client = if let Some(host) = host {
                // No proxy can have terminated this connection, so only the client can have set `X-Forwarded-For`.
                request.extensions_mut().insert(host);
                peer.to_canonical()
            } else {
                let client = state.deps.trusted_proxies.request_client(peer, request.headers());
                add_prefix(&state, client, &mut request).await;
                client
            };
            request.extensions_mut().insert(Arc::clone(&connection));
            request.extensions_mut().insert(ClientAddress(client));

            let response = router.oneshot(request).await;
            let share = state.shares.admit_response(&connection);
            response.map(|response| response.map(|body| OpenResponse { body, _share: share }))
        }
    });

    let drain = state.shutdown.phase(Phase::Drain);
    // Draining has two steps: stop accepting requests, then close the connection after twice the grace period for
    // streams.
    let force_close = async {
        drain.cancelled().await;
        state.deps.clock.sleep(state.deps.limits.drain * 2).await;
    };
    let mut force_close = force_close.boxed();

    let shutdown = state.shutdown.clone();
    let (_, session) = stream.get_ref();
    let is_http2 = session.alpn_protocol() == Some(b"h2");
    if is_http2 {
        let (stream, cork) = Cork::pair(stream);
        let serving = http2().serve_connection(TokioIo::new(stream), service);
        tokio::pin!(serving);
        tokio::select! {
            result = cork.drive(serving.as_mut()) => return result.map_err(|e| e.to_string()),
            () = shutdown.cancelled() => serving.as_mut().graceful_shutdown(),
        }
        tokio::select! {
            result = cork.drive(serving.as_mut()) => result.map_err(|e| e.to_string()),
            () = &mut force_close => Ok(()),
        }
    } else {
        let serving = http1(&state)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        tokio::pin!(serving);
        tokio::select! {
            result = serving.as_mut() => return result.map_err(|e| e.to_string()),
            () = shutdown.cancelled() => serving.as_mut().graceful_shutdown(),
        }
        tokio::select! {
            result = serving => result.map_err(|e| e.to_string()),
            () = &mut force_close => Ok(()),
        }
    }
}

/// A response body that holds a share until the connection has taken all of it.
struct OpenResponse {
    body: Body,
    _share: Share,
}

impl http_body::Body for OpenResponse {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Performs the TLS handshake.
///
/// Returns `None` for a connection of the tunnel, but only once the hub has accepted or closed it. Until then it counts
/// against the gateway's limit, like any other anonymous connection.
async fn accept_tls(
    state: &GatewayState,
    endpoints: &Endpoints,
    mut stream: TcpStream,
    peer: IpAddr,
    connection: &Connection,
) -> std::io::Result<Option<Established>> {
    stream.set_nodelay(true)?;
    let clock = state.deps.clock.as_ref();
    let limit = state.deps.limits.handshake;
    let deadline = clock.mono() + limit;

    let hello = timeout(clock, limit, async {
        let peer = read_proxy_header(state, &mut stream, peer).await?;
        connection.charge_to(&Holder::source(peer));
        ClientHello::read(&mut stream).await.map(|hello| (hello, peer))
    });
    let (hello, peer) = hello.await.map_err(std::io::Error::other)??;
    let remaining = deadline.saturating_sub(clock.mono());

    let server_name = hello.server_name();
    let Some(accepted) = hello.accepted else {
        stream.write_all(&hello.alert).await?;
        return Err(std::io::Error::other("the client sent no valid TLS ClientHello"));
    };

    if let Some(domain) = &state.deps.tenant_domain
        && let Some(uid) = server_name.as_deref().and_then(|name| domain.tenant(name))
    {
        let host_name = domain.host_name(uid);
        let accepting = endpoints
            .host_names
            .accept(state, &host_name, uid, peer, accepted, stream);
        let result = timeout(clock, remaining, Box::pin(accepting)).await;
        let (stream, host) = result.map_err(std::io::Error::other)??;
        let host = Some(Arc::new(host));
        return Ok(Some(Established { stream, peer, host }));
    }

    let handshake = TcpHandshake::from_parts(accepted, stream);
    let is_tunnel = handshake
        .client_hello()
        .alpn()
        .is_some_and(|mut offered| offered.any(|name| name == TCP_ALPN));
    if is_tunnel {
        return state.deps.hub.accept_tcp(handshake, peer).await.map(|()| None);
    }

    let stream = timeout(clock, remaining, handshake.into_stream(Arc::clone(&endpoints.tls))).await;
    Ok(Some(Established {
        stream: stream.map_err(std::io::Error::other)??,
        peer,
        host: None,
    }))
}

/// Reads the PROXY protocol header, if there is one, and returns the address that the connection counts as coming from.
///
/// The header of an untrusted peer is ignored, not rejected. A server that is not configured for its load balancer yet
/// therefore still serves requests.
async fn read_proxy_header(state: &GatewayState, stream: &mut TcpStream, peer: IpAddr) -> std::io::Result<IpAddr> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 || !proxy_protocol::begins_header(first[0]) {
        return Ok(peer);
    }

    let source = proxy_protocol::read_header(stream).await?;
    if state.deps.trusted_proxies.trusts_header_of(peer) {
        return Ok(source.unwrap_or(peer));
    }
    state.metrics.untrusted_proxy_headers.inc();
    Ok(peer)
}

fn http1(state: &GatewayState) -> hyper::server::conn::http1::Builder {
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(state.deps.limits.head)
        .max_headers(MAX_HEADERS)
        .max_buf_size(MAX_HEAD_BYTES as usize)
        .keep_alive(true);
    builder
}

fn http2() -> hyper::server::conn::http2::Builder<TokioExecutor> {
    let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .max_header_list_size(MAX_HEAD_BYTES)
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    builder
}
