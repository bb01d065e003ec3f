//! QUIC (RFC 9000) over UDP or TCP. This is the only module that uses the QUIC library.
//!
//! Streams are exposed as [`SendHalf`] and [`RecvHalf`]. The configuration has these reasons:
//! - Stream limits start low, because the library allocates state for every allowed stream up front.
//! - Windows are bounded per connection, so that slow readers cannot exhaust a server's memory.
//! - The stateless reset key is derived from the server's private key, so that a restarted server can reset its old
//!   connections at once.
//!
//! Known cost: if this end resets a stream while a task waits in `stopped`, quinn 0.11.12 retains about 100 bytes until
//! the connection ends.

mod client;
mod socket;

#[cfg(test)]
pub(crate) use client::connect_without_certificate;
pub(crate) use client::{Connector, Side, VerifiedPath, connect_to_enrol, over_stream};

use crate::backlog::{Backlog, BacklogLimits, Backlogs, Streams, TrackedRecv};
use crate::error::TunnelError;
use crate::error_code::Code;
use crate::identity::{
    AgentVerifier, ChainVerifier, Credentials, Identity, Protocol, ServerCertResolver, authorize_connection, provider,
};
use crate::interface::Transport;
use crate::packet_stream::TCP_ALPN;
use crate::settings::{Congestion, Liveness, Settings};
use crate::stream::{RecvHalf, SendHalf, StreamError};
use aws_lc_rs::hmac;
use futures::future::BoxFuture;
use hanse_base::clock::Clock;
use hanse_base::rng::SharedRng;
use hanse_crypto::pki::cert_key_sha256;
use hanse_shares::Capacity;
use quinn::crypto::rustls::{HandshakeData, QuicServerConfig};
use quinn::{ConnectionError, VarInt};
use rustls_pki_types::CertificateDer;
use socket::{ServerSocket, decode_remote};
use std::fmt;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Number of streams that a peer may open initially: the control stream and a few reports.
const INITIAL_STREAMS: u32 = 4;
/// Receive window per stream, in bytes. It sustains 100 Mbit/s at a round-trip time of 330 ms.
const STREAM_WINDOW: u32 = 4 << 20;
/// Receive window per connection, in bytes.
const CONNECTION_WINDOW: u32 = 48 << 20;
/// A server's receive window for the connection of a node, in bytes. Nodes are many, and hostile.
const NODE_WINDOW: u32 = 16 << 20;
/// Liveness of a node's connections. The node's watchdog gives up on a server after about three keep-alive intervals,
/// so that a controller in a pod can still renew its Lease within client-go's default deadline of 10 seconds.
const NODE_LIVENESS: Liveness = Liveness {
    keep_alive: Duration::from_secs(1),
    idle: Duration::from_secs(15),
};
/// Limits on the data of streams that are not being read. Twelve such streams would fill [`CONNECTION_WINDOW`].
pub(crate) const BACKLOG_LIMITS: BacklogLimits = BacklogLimits {
    slow_per_connection: 9,
    slow: Capacity {
        total: 64,
        per_customer: 9,
    },
    step_bytes: STREAM_WINDOW as usize,
    bytes: Capacity {
        total: 128 << 20,
        per_customer: CONNECTION_WINDOW as u64,
    },
};
/// Receive window of a connection whose peer is not authenticated, in bytes.
const UNAUTHENTICATED_WINDOW: u32 = 256 << 10;
/// Maximum unacknowledged bytes per connection.
const SEND_WINDOW: u64 = 16 << 20;
/// Requested size of the socket buffers. The kernel may grant less.
const SOCKET_BUFFER: usize = 7 << 20;
/// Length of connection IDs, in bytes. It is long enough to make them unguessable.
const CONNECTION_ID_LEN: usize = 8;
/// Time for which a closing endpoint waits for its peers to be notified.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

fn credentials_error<E: fmt::Display>(what: &'static str) -> impl Fn(E) -> TunnelError {
    move |error| TunnelError::Credentials {
        what,
        reason: error.to_string(),
    }
}

/// Returns the liveness of a connection of `protocol`, unless its agent is idle.
pub(crate) fn liveness(settings: &Settings, protocol: Protocol) -> Liveness {
    match protocol {
        Protocol::Control => settings.control,
        Protocol::Store => settings.store,
        Protocol::Node => NODE_LIVENESS,
        Protocol::Enrol => Liveness {
            keep_alive: settings.handshake_timeout,
            idle: settings.handshake_timeout,
        },
    }
}

fn transport(settings: &Settings, liveness: Liveness, streams: u32, keep_alive: bool) -> quinn::TransportConfig {
    let mut transport = quinn::TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(streams))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(SEND_WINDOW)
        .datagram_receive_buffer_size(None)
        .keep_alive_interval(keep_alive.then_some(liveness.keep_alive))
        .max_idle_timeout(quinn::IdleTimeout::try_from(liveness.idle).ok());
    match settings.congestion {
        Congestion::Bbr => transport.congestion_controller_factory(Arc::new(quinn::congestion::BbrConfig::default())),
        Congestion::Cubic => {
            transport.congestion_controller_factory(Arc::new(quinn::congestion::CubicConfig::default()))
        }
    };
    transport
}

/// Binds a UDP socket with large buffers.
fn udp_socket(address: SocketAddr) -> io::Result<UdpSocket> {
    let bound = UdpSocket::bind(address)?;
    let sized = rustix::net::sockopt::set_socket_recv_buffer_size(&bound, SOCKET_BUFFER)
        .and_then(|()| rustix::net::sockopt::set_socket_send_buffer_size(&bound, SOCKET_BUFFER));
    let actual = rustix::net::sockopt::socket_recv_buffer_size(&bound).unwrap_or(0);
    if sized.is_err() || actual < SOCKET_BUFFER {
        tracing::debug!(
            actual,
            requested = SOCKET_BUFFER,
            "the kernel limits UDP buffers; raise net.core.rmem_max for high-latency links"
        );
    }
    Ok(bound)
}

/// Generates connection IDs from the process's random number generator.
struct ConnectionIds(SharedRng);

impl quinn::ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> quinn::ConnectionId {
        let mut bytes = [0; CONNECTION_ID_LEN];
        self.0.fill(&mut bytes);
        quinn::ConnectionId::new(&bytes)
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

fn server_tls(credentials: &Credentials, accepts_expired: bool) -> Result<rustls::ServerConfig, TunnelError> {
    let what = "preparing the tunnel's server side";
    let verifier = AgentVerifier {
        chains: ChainVerifier::new(&credentials.ca)?,
        accepts_expired,
    };
    let mut tls = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(credentials_error(what))?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(ServerCertResolver::new(credentials)?));
    tls.alpn_protocols = Protocol::ALL.iter().map(|protocol| protocol.alpn().to_vec()).collect();
    // No session resumption: a full handshake is cheaper than making sure that no ticket outlives its certificate.
    tls.send_tls13_tickets = 0;
    tls.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    Ok(tls)
}

/// A server's QUIC endpoint.
pub(crate) struct Listener {
    endpoint: quinn::Endpoint,
    pub(crate) socket: Arc<ServerSocket>,
    /// TLS configuration of the TCP connections that carry QUIC.
    pub(crate) tcp_tls: Arc<rustls::ServerConfig>,
}

impl Listener {
    /// Binds `address`. With `accepts_expired`, the caller must check the expiry of each client's certificate.
    pub(crate) fn bind(
        address: SocketAddr,
        credentials: &Credentials,
        settings: &Settings,
        accepts_expired: bool,
        rng: SharedRng,
    ) -> Result<Self, TunnelError> {
        let tls = server_tls(credentials, accepts_expired)?;
        let mut tcp_tls = tls.clone();
        tcp_tls.alpn_protocols = vec![TCP_ALPN.to_vec()];
        let tls = QuicServerConfig::try_from(tls).map_err(credentials_error("preparing the QUIC listener"))?;

        let mut config = quinn::ServerConfig::with_crypto(Arc::new(tls));
        let mut transport = transport(settings, settings.control, INITIAL_STREAMS, false);
        transport.receive_window(VarInt::from_u32(UNAUTHENTICATED_WINDOW));
        config.transport_config(Arc::new(transport));
        config.max_incoming(settings.handshakes_max.saturating_mul(2));

        // The key is derived from the server's own, so that a restarted server can reset its earlier connections.
        let master = hmac::Key::new(hmac::HMAC_SHA256, credentials.key.secret_der());
        let reset_key = hmac::sign(&master, b"hanse tunnel, stateless resets, version 1");
        let reset_key = hmac::Key::new(hmac::HMAC_SHA256, reset_key.as_ref());
        let mut endpoint = quinn::EndpointConfig::new(Arc::new(reset_key));
        endpoint.cid_generator(move || Box::new(ConnectionIds(Arc::clone(&rng))));

        let bind_error = |source| TunnelError::Bind {
            address: address.to_string(),
            source,
        };
        let socket = Arc::new(udp_socket(address).and_then(ServerSocket::new).map_err(bind_error)?);
        let async_runtime = Arc::new(quinn::TokioRuntime);
        let endpoint = quinn::Endpoint::new_with_abstract_socket(endpoint, Some(config), socket.clone(), async_runtime);
        Ok(Self {
            endpoint: endpoint.map_err(bind_error)?,
            socket,
            tcp_tls: Arc::new(tcp_tls),
        })
    }

    /// Marks the TCP connection below `conn` as used, if there is one.
    pub(crate) fn mark_used(&self, conn: &Conn) {
        if let Some(peer) = self.socket.peer(conn.inner.remote_address()) {
            peer.used.notify_one();
        }
    }

    pub(crate) fn local_addr(&self) -> Result<SocketAddr, TunnelError> {
        self.endpoint.local_addr().map_err(TunnelError::Io)
    }

    /// Returns the next incoming connection, or `None` after [`Listener::close`].
    pub(crate) async fn next(&self) -> Option<IncomingConn> {
        self.endpoint.accept().await.map(IncomingConn)
    }

    /// Stops accepting connections. Existing ones are unaffected.
    pub(crate) fn refuse_new(&self) {
        self.endpoint.set_server_config(None);
    }

    /// Closes all connections, and waits briefly for the peers to be notified.
    pub(crate) async fn close(&self, code: Code, reason: &str, clock: &dyn Clock) {
        close_endpoint(&self.endpoint, code, reason, clock).await;
        self.socket.closed.cancel();
    }
}

async fn close_endpoint(endpoint: &quinn::Endpoint, code: Code, reason: &str, clock: &dyn Clock) {
    endpoint.close(VarInt::from_u32(code.number()), reason.as_bytes());
    if hanse_base::clock::timeout(clock, CLOSE_TIMEOUT, endpoint.wait_idle())
        .await
        .is_err()
    {
        tracing::debug!("some peers did not acknowledge the close");
    }
}

/// An incoming connection before its handshake.
pub(crate) struct IncomingConn(quinn::Incoming);

impl IncomingConn {
    pub(crate) fn remote(&self) -> SocketAddr {
        decode_remote(self.0.remote_address()).1
    }

    pub(crate) fn refuse(self) {
        self.0.refuse();
    }

    /// Sends a Retry and returns `None` if validation is `required` and the client has not proved its address yet.
    pub(crate) fn validate_address_if(self, required: bool) -> Option<Self> {
        let is_validated =
            self.0.remote_address_validated() || decode_remote(self.0.remote_address()).0 == Transport::Tcp;
        if required && !is_validated && self.0.may_retry() {
            if let Err(error) = self.0.retry() {
                error.into_incoming().refuse();
            }
            return None;
        }
        Some(self)
    }

    /// Completes the handshake. Closes the connection if the peer may not use the protocol that it requested.
    pub(crate) async fn handshake(self) -> Result<(Conn, Protocol, Option<String>), TunnelError> {
        let remote = self.remote();
        let connection = self
            .0
            .await
            .map_err(|error| TunnelError::lost(&remote.to_string(), describe(&error)))?;

        let alpn = alpn(&connection);
        let cert = peer_cert(&connection);
        let (protocol, name) = match authorize_connection(alpn.as_deref(), cert.as_ref()) {
            Ok(authorized) => authorized,
            Err(error) => {
                let code = VarInt::from_u32(Code::PolicyDenied.number());
                connection.close(code, error.to_string().as_bytes());
                return Err(error);
            }
        };

        // Only an authenticated peer gets a larger receive window.
        let peer = match &name {
            Some(claim) if protocol == Protocol::Node => {
                connection.set_receive_window(VarInt::from_u32(NODE_WINDOW));
                Identity::Node(claim.clone()).to_string()
            }
            Some(cluster) => {
                connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW));
                Identity::Agent(cluster.clone()).to_string()
            }
            None => remote.to_string(),
        };
        Ok((Conn::new(connection, peer, INITIAL_STREAMS), protocol, name))
    }
}

fn alpn(connection: &quinn::Connection) -> Option<Vec<u8>> {
    connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol
}

fn peer_cert(connection: &quinn::Connection) -> Option<CertificateDer<'static>> {
    let certs = connection
        .peer_identity()?
        .downcast::<Vec<CertificateDer<'static>>>()
        .ok()?;
    certs.into_iter().next()
}

/// Returns a human-readable reason for the end of a connection.
fn describe(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            let code = Code::from_number(close.error_code.into_inner());
            let reason = String::from_utf8_lossy(&close.reason);
            if reason.is_empty() {
                code.to_string()
            } else {
                format!("{code}: {reason}")
            }
        }
        ConnectionError::ConnectionClosed(close)
            if close.error_code == quinn::TransportErrorCode::CONNECTION_REFUSED =>
        {
            TunnelError::OVERLOADED.to_owned()
        }
        ConnectionError::TimedOut => "the peer stopped responding".to_owned(),
        ConnectionError::Reset => "the other end has restarted".to_owned(),
        ConnectionError::LocallyClosed => "closed by this end".to_owned(),
        other => other.to_string(),
    }
}

/// Reason for the end of a connection.
#[derive(Clone, Debug)]
pub(crate) struct CloseReason {
    /// The peer's code, if it closed the connection.
    pub(crate) code: Option<Code>,
    /// True if the connection timed out or was reset, rather than closed.
    pub(crate) unresponsive: bool,
    /// Human-readable description.
    pub(crate) message: String,
}

impl From<ConnectionError> for CloseReason {
    fn from(error: ConnectionError) -> Self {
        let code = match &error {
            ConnectionError::ApplicationClosed(close) => Some(Code::from_number(close.error_code.into_inner())),
            _ => None,
        };
        let unresponsive = matches!(error, ConnectionError::TimedOut | ConnectionError::Reset);
        Self {
            code,
            unresponsive,
            message: describe(&error),
        }
    }
}

/// An established connection. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Conn {
    inner: quinn::Connection,
    /// The endpoint of this connection, unless a [`Listener`] has accepted it.
    route: Option<Arc<client::Route>>,
    peer: Arc<str>,
    allowed: Arc<AtomicU32>,
    in_use: Arc<AtomicU32>,
    streams: Arc<Streams<RawRecv>>,
}

/// Counts a stream that the peer has opened as in use, until this guard is dropped.
pub(crate) struct StreamGuard(Arc<AtomicU32>);

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Conn {
    fn new(inner: quinn::Connection, peer: String, allowed: u32) -> Self {
        Self {
            inner,
            route: None,
            peer: peer.into(),
            allowed: Arc::new(AtomicU32::new(allowed)),
            in_use: Arc::default(),
            streams: Streams::new(),
        }
    }

    /// Returns the peer's name, for messages.
    pub(crate) fn peer(&self) -> &str {
        &self.peer
    }

    /// Returns the lower-case hex SHA-256 of the peer's public key, if it presented a certificate.
    pub(crate) fn peer_key(&self) -> Option<String> {
        peer_cert(&self.inner).and_then(|cert| cert_key_sha256(&cert).ok())
    }

    /// Returns the peer's certificate, if it presented one.
    pub(crate) fn peer_cert(&self) -> Option<CertificateDer<'static>> {
        peer_cert(&self.inner)
    }

    pub(crate) fn remote(&self) -> SocketAddr {
        decode_remote(self.inner.remote_address()).1
    }

    /// Returns the transport that the connection uses now.
    pub(crate) fn transport(&self) -> Transport {
        match &self.route {
            Some(route) => route.transport(),
            None => decode_remote(self.inner.remote_address()).0,
        }
    }

    pub(crate) fn rtt(&self) -> Duration {
        self.inner.rtt()
    }

    /// Returns the number of datagrams received and of new paths verified. An increase proves that the peer is alive.
    pub(crate) fn received(&self) -> u64 {
        let migrations = self
            .route
            .as_ref()
            .map(|route| route.migrations.load(Ordering::Relaxed));
        self.inner.stats().udp_rx.datagrams + migrations.unwrap_or(0)
    }

    /// Opens a stream. Waits while the stream limit is reached.
    pub(crate) async fn open(&self, priority: i32) -> Result<(QuicSend, QuicRecv), TunnelError> {
        let (send, recv) = self.inner.open_bi().await.map_err(|error| TunnelError::NotDialed {
            peer: self.peer.to_string(),
            reason: describe(&error),
        })?;
        let send = QuicSend {
            inner: send,
            closed: false,
        };
        send.set_stream_priority(priority);
        Ok((send, self.streams.track(RawRecv { inner: recv })))
    }

    /// Accepts the next stream that the peer opens. Doubles the stream limit, up to `streams_max`, when more than three
    /// quarters of it are in use.
    pub(crate) async fn accept(&self, streams_max: u32) -> Result<((QuicSend, QuicRecv), StreamGuard), TunnelError> {
        let (send, recv) = self
            .inner
            .accept_bi()
            .await
            .map_err(|error| TunnelError::lost(&self.peer, describe(&error)))?;

        let in_use = self.in_use.fetch_add(1, Ordering::Relaxed) + 1;
        let allowed = self.allowed.load(Ordering::Relaxed);
        if in_use.saturating_mul(4) > allowed.saturating_mul(3) && allowed < streams_max {
            self.set_stream_limit(allowed.saturating_mul(2).min(streams_max));
        }

        let guard = StreamGuard(Arc::clone(&self.in_use));
        let send = QuicSend {
            inner: send,
            closed: false,
        };
        let recv = self.streams.track(RawRecv { inner: recv });
        Ok(((send, recv), guard))
    }

    /// Lets `backlogs` keep the streams that are not being read from blocking the others.
    pub(crate) fn limit_backlogs(&self, backlogs: &QuicBacklogs) {
        backlogs.include(&self.streams);
    }

    /// Returns the number of streams that the peer has open.
    pub(crate) fn streams_in_use(&self) -> u32 {
        self.in_use.load(Ordering::Relaxed)
    }

    /// Sets the number of streams that the peer may have open at once.
    pub(crate) fn set_stream_limit(&self, streams: u32) {
        self.allowed.store(streams, Ordering::Relaxed);
        self.inner.set_max_concurrent_bi_streams(VarInt::from_u32(streams));
    }

    pub(crate) fn close(&self, code: Code, reason: &str) {
        self.inner.close(VarInt::from_u32(code.number()), reason.as_bytes());
    }

    /// Waits until the connection has ended.
    pub(crate) async fn closed(&self) -> CloseReason {
        self.inner.closed().await.into()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.inner.close_reason().is_some()
    }

    /// Returns the reason for the end of the connection, or `None` if it is still open.
    pub(crate) fn close_reason(&self) -> Option<CloseReason> {
        self.inner.close_reason().map(Into::into)
    }
}

fn write_error(error: quinn::WriteError) -> io::Error {
    match error {
        quinn::WriteError::Stopped(code) => StreamError::Stopped(Code::from_number(code.into_inner())).into(),
        quinn::WriteError::ConnectionLost(error) => StreamError::Lost(describe(&error)).into(),
        other => io::Error::new(io::ErrorKind::NotConnected, other),
    }
}

fn read_error(error: quinn::ReadError) -> io::Error {
    match error {
        quinn::ReadError::Reset(code) => StreamError::Reset(Code::from_number(code.into_inner())).into(),
        quinn::ReadError::ConnectionLost(error) => StreamError::Lost(describe(&error)).into(),
        other => io::Error::new(io::ErrorKind::NotConnected, other),
    }
}

/// Send half of a QUIC stream.
pub(crate) struct QuicSend {
    inner: quinn::SendStream,
    closed: bool,
}

impl QuicSend {
    /// Sets the stream's priority within its connection. The default is 0.
    pub(crate) fn set_stream_priority(&self, priority: i32) {
        if priority != 0 && self.inner.set_priority(priority).is_err() {
            tracing::trace!("a stream was closed before its priority could be set");
        }
    }
}

impl AsyncWrite for QuicSend {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf).map_err(write_error)
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.closed = true;
        Poll::Ready(
            self.inner
                .finish()
                .map_err(|closed| io::Error::new(io::ErrorKind::NotConnected, closed)),
        )
    }
}

impl SendHalf for QuicSend {
    fn reset(&mut self, code: Code) {
        self.closed = true;
        if self.inner.reset(VarInt::from_u32(code.number())).is_err() {
            tracing::trace!("a stream was closed before it could be reset");
        }
    }

    fn stopped(&self) -> BoxFuture<'static, StreamError> {
        let stopped = self.inner.stopped();
        Box::pin(async move {
            match stopped.await {
                Ok(code) => StreamError::Stopped(code.map_or(Code::None, |code| Code::from_number(code.into_inner()))),
                Err(quinn::StoppedError::ConnectionLost(error)) => StreamError::Lost(describe(&error)),
                Err(other) => StreamError::Lost(other.to_string()),
            }
        })
    }
}

impl Drop for QuicSend {
    fn drop(&mut self) {
        // The library would finish the stream cleanly, which would make a truncated body look complete.
        if !self.closed {
            self.reset(Code::Cancelled);
        }
    }
}

/// Receive half of a QUIC stream.
pub(crate) type QuicRecv = TrackedRecv<RawRecv>;

/// Handle to the backlog of a QUIC stream.
pub(crate) type QuicBacklog = Backlog<RawRecv>;

/// The backlogs of the QUIC connections of a hub or a dialer.
pub(crate) type QuicBacklogs = Backlogs<RawRecv>;

/// Receive half of a QUIC stream, without its backlog.
pub(crate) struct RawRecv {
    inner: quinn::RecvStream,
}

impl AsyncRead for RawRecv {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.inner.poll_read_buf(cx, buf)).map_err(read_error)?;
        Poll::Ready(Ok(()))
    }
}

impl RecvHalf for RawRecv {
    fn stop(&mut self, code: Code) {
        if self.inner.stop(VarInt::from_u32(code.number())).is_err() {
            tracing::trace!("a stream was closed before it could be stopped");
        }
    }
}
