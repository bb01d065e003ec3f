//! The dialing side of QUIC. Each connection has its own endpoint, so that it can change its path on its own.

use super::socket::{PEER, Path};
use super::{
    Conn, INITIAL_STREAMS, close_endpoint, credentials_error, describe, liveness, peer_cert, server_tls, transport,
    udp_socket,
};
use crate::address::gateway_address;
use crate::error::TunnelError;
use crate::error_code::Code;
use crate::identity::{ChainVerifier, Credentials, Identity, Protocol, ServerTrust, ServerVerifier, provider};
use crate::interface::Transport;
use crate::packet_stream::TCP_ALPN;
use crate::settings::{Liveness, Settings};
use futures::FutureExt as _;
use hanse_base::clock::Clock;
use hanse_crypto::pki::cert_key_sha256;
use parking_lot::Mutex;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{Runtime as _, TokioRuntime, VarInt};
use rustls_pki_types::{CertificateDer, ServerName};
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

/// Number of streams that a node lets a server open initially.
const NODE_INITIAL_STREAMS: u32 = 32;
/// Server name in the QUIC handshake. It is not verified: identities are (see `identity`).
const SERVER_NAME: &str = "server.hanse.internal";
/// Maximum number of a name's addresses that are tried over UDP.
const ADDRESSES_MAX: u32 = 8;
/// Delay before the next address of a name is tried as well (RFC 8305, section 5).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// Time for which the last datagrams of an ended TCP connection can still be processed.
const LAST_DATAGRAMS: Duration = Duration::from_millis(200);
/// The operation that errors in the TLS configuration name.
const PREPARING: &str = "preparing the tunnel's client side";

/// A path on which a server has just completed a handshake.
#[derive(Debug)]
pub(crate) struct VerifiedPath {
    /// Name of the server.
    pub(crate) server: String,
    /// Hash of the server's public key.
    pub(crate) key: String,
    path: Path,
}

impl VerifiedPath {
    fn new(path: Path, cert: Option<&CertificateDer<'_>>) -> Result<Self, TunnelError> {
        let key = cert.and_then(|cert| cert_key_sha256(cert).ok());
        match (cert.map(Identity::from_cert).transpose()?, key) {
            (Some(Identity::Server(server)), Some(key)) => Ok(Self { server, key, path }),
            _ => Err(TunnelError::Identity {
                reason: "the peer is not a server".into(),
            }),
        }
    }
}

/// An endpoint for one connection, and its current path.
pub(super) struct Route {
    endpoint: quinn::Endpoint,
    path: Mutex<Arc<Path>>,
    pub(super) migrations: AtomicU64,
}

impl Route {
    fn new(path: Path, server: Option<quinn::ServerConfig>) -> Result<Self, TunnelError> {
        let path = Arc::new(path);
        let config = quinn::EndpointConfig::default();
        let endpoint = quinn::Endpoint::new_with_abstract_socket(config, server, path.clone(), Arc::new(TokioRuntime));
        Ok(Self {
            endpoint: endpoint.map_err(TunnelError::Io)?,
            path: Mutex::new(path),
            migrations: AtomicU64::new(0),
        })
    }

    pub(super) fn transport(&self) -> Transport {
        self.path.lock().transport()
    }

    /// Closes the connection when its path ends. It is for connections that never migrate.
    fn close_with_path(&self) {
        let endpoint = self.endpoint.clone();
        let ended = self.path.lock().ended();
        TokioRuntime.spawn(Box::pin(async move {
            if ended.run_until_cancelled(endpoint.wait_idle()).await.is_none() {
                sleep(LAST_DATAGRAMS).await;
                endpoint.close(VarInt::from_u32(Code::Unresponsive.number()), b"");
            }
        }));
    }

    fn into_conn(self, connection: quinn::Connection, peer: String, streams: u32) -> Conn {
        Conn {
            route: Some(Arc::new(self)),
            ..Conn::new(connection, peer, streams)
        }
    }
}

/// Operations of the dialing side. They have no effect on a connection that a listener has accepted.
impl Conn {
    /// Continues this connection and its streams on another path to the same server.
    pub(crate) fn migrate(&self, to: VerifiedPath) {
        if let Some(route) = &self.route {
            *route.path.lock() = Arc::new(to.path);
            route.migrations.fetch_add(1, Ordering::Relaxed);
            self.ping();
        }
    }

    /// Sends a packet on the current path, which the server must acknowledge.
    pub(crate) fn ping(&self) {
        // Binding the endpoint is the library's way to announce a path, and also its only way to send a PING.
        if let Some(route) = &self.route
            && let Err(error) = route.endpoint.rebind_abstract(route.path.lock().clone())
        {
            self.close(Code::Unresponsive, &error.to_string());
        }
    }

    /// Returns true if the current path is a TCP connection that has ended.
    pub(crate) fn path_has_ended(&self) -> bool {
        self.route
            .as_ref()
            .is_some_and(|route| route.path.lock().ended().is_cancelled())
    }

    /// Closes the connection, and waits briefly for the server to be notified.
    pub(crate) async fn shut_down(&self, clock: &dyn Clock) {
        if let Some(route) = &self.route {
            close_endpoint(&route.endpoint, Code::None, "the agent is shutting down", clock).await;
        }
    }
}

/// Dials servers over either transport.
pub(crate) struct Connector {
    /// TLS for QUIC, with the client's certificate if it has one.
    tls: rustls::ClientConfig,
    /// TLS without a client certificate, for TCP connections and for probes of UDP.
    anonymous: rustls::ClientConfig,
    settings: Settings,
    local: Option<IpAddr>,
}

impl Connector {
    /// Creates a connector with an agent's or a node's credentials. `local` is the source address, or `None` for any.
    pub(crate) fn new(
        credentials: &Credentials,
        settings: &Settings,
        local: Option<IpAddr>,
    ) -> Result<Self, TunnelError> {
        let builder = client_tls(ServerTrust::Authority(ChainVerifier::new(&credentials.ca)?))?;
        Ok(Self {
            anonymous: builder.clone().with_no_client_auth(),
            tls: builder
                .with_client_auth_cert(credentials.chain.clone(), credentials.key.clone_key())
                .map_err(credentials_error(PREPARING))?,
            settings: settings.clone(),
            local,
        })
    }

    /// Returns a connector with other credentials and the same source address.
    pub(crate) fn with_credentials(&self, credentials: &Credentials, settings: &Settings) -> Result<Self, TunnelError> {
        Self::new(credentials, settings, self.local)
    }

    /// Connects to a UDP `host:port` or to a gateway's URL, and verifies that the server's name is `name`.
    pub(crate) async fn connect(&self, name: &str, address: &str, protocol: Protocol) -> Result<Conn, TunnelError> {
        let dialed = self.dial(address, protocol).boxed().await?;
        self.expect_server(dialed, name, protocol)
    }

    /// Connects to the server at the end of `path`.
    pub(crate) async fn connect_over(&self, path: VerifiedPath, protocol: Protocol) -> Result<Conn, TunnelError> {
        let dialed = handshake(path.path, self.config(&self.tls, protocol)?, &path.server).await?;
        self.expect_server(dialed, &path.server, protocol)
    }

    /// Opens a TLS connection to the gateway at `address` (`host:port`), through the proxy if one applies.
    pub(crate) async fn tcp_path(&self, address: &str) -> Result<VerifiedPath, TunnelError> {
        let failed = |reason: String| TunnelError::connect(address, reason);
        let uri = http::Uri::try_from(format!("https://{address}")).map_err(|error| failed(error.to_string()))?;
        // The name lets a load balancer route by SNI.
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(|error| failed(error.to_string()))?;

        let tcp = self
            .settings
            .proxy
            .connect(uri, self.local)
            .boxed()
            .await
            .map_err(|error| failed(error.to_string()))?;

        // The second protocol is never selected. It makes the server send its CA, which an enrolling client needs.
        let tls = with_protocols(&self.anonymous, &[TCP_ALPN, Protocol::Enrol.alpn()]);
        let stream = TlsConnector::from(Arc::new(tls)).connect(name, tcp).boxed().await;
        let stream = stream.map_err(|error| failed(explain_tls_error(&error)))?;

        let (_, session) = stream.get_ref();
        let cert = session.peer_certificates().and_then(|chain| chain.first().cloned());
        VerifiedPath::new(Path::over_stream(stream), cert.as_ref())
    }

    /// Returns a UDP path to `address` (`host:port`), after a handshake has shown that it works in both directions.
    pub(crate) async fn udp_path(&self, address: &str) -> Result<VerifiedPath, TunnelError> {
        let config = self.config(&self.anonymous, Protocol::Enrol)?;
        let ((_route, probe), target) = self.dial_udp(address, &config).await?;
        probe.close(VarInt::from_u32(Code::None.number()), b"it was a probe of UDP");
        VerifiedPath::new(self.bind(target)?, peer_cert(&probe).as_ref())
    }

    /// Returns the number of streams that a server may open initially.
    fn streams(&self, protocol: Protocol) -> u32 {
        match protocol {
            Protocol::Control => self.settings.request_streams,
            Protocol::Store => INITIAL_STREAMS,
            Protocol::Node => NODE_INITIAL_STREAMS,
            Protocol::Enrol => 0,
        }
    }

    fn config(&self, tls: &rustls::ClientConfig, protocol: Protocol) -> Result<quinn::ClientConfig, TunnelError> {
        let mut liveness = liveness(&self.settings, protocol);
        if protocol == Protocol::Store {
            // The library cannot change the interval later, so the watchdog of a busy agent sends the others.
            liveness.keep_alive = self.settings.idle_keep_alive;
        }

        let keep_alive = protocol != Protocol::Enrol;
        client_config(
            tls,
            protocol,
            transport(&self.settings, liveness, self.streams(protocol), keep_alive),
        )
    }

    fn expect_server(&self, (route, connection): Dialed, name: &str, protocol: Protocol) -> Result<Conn, TunnelError> {
        let expected = Identity::Server(name.to_owned());
        let found = peer_cert(&connection).as_ref().map(Identity::from_cert).transpose()?;
        let conn = route.into_conn(connection, expected.to_string(), self.streams(protocol));
        if found.as_ref() == Some(&expected) {
            return Ok(conn);
        }

        conn.close(Code::PolicyDenied, "not the server that was dialed");
        let found = found.map_or("an unidentified peer".to_owned(), |identity| identity.to_string());
        Err(TunnelError::Identity {
            reason: format!("the peer at the address of {expected} is {found}"),
        })
    }

    async fn dial(&self, address: &str, protocol: Protocol) -> Result<Dialed, TunnelError> {
        let config = self.config(&self.tls, protocol)?;
        if !address.contains("://") {
            return Ok(self.dial_udp(address, &config).await?.0);
        }
        let gateway =
            gateway_address(address).map_err(|problem| TunnelError::connect("the URL", format!("it {problem}")))?;
        handshake(self.tcp_path(&gateway).await?.path, config, address).await
    }

    /// Resolves `address`, and returns the first connection that succeeds and its destination.
    async fn dial_udp(&self, address: &str, config: &quinn::ClientConfig) -> Result<(Dialed, SocketAddr), TunnelError> {
        let found = tokio::net::lookup_host(address).await;
        let found = found.map_err(|error| TunnelError::connect(address, error))?;

        let attempt = |(position, target): (u32, SocketAddr)| {
            Box::pin(async move {
                sleep(NEXT_ADDRESS_DELAY * position).await;
                Ok::<_, TunnelError>((handshake(self.bind(target)?, config.clone(), address).await?, target))
            })
        };
        let attempts: Vec<_> = (0..ADDRESSES_MAX).zip(found).map(attempt).collect();
        if attempts.is_empty() {
            return Err(TunnelError::connect(address, "the name has no address"));
        }
        let (first, _slower) = futures::future::select_ok(attempts).await?;
        Ok(first)
    }

    fn bind(&self, target: SocketAddr) -> Result<Path, TunnelError> {
        let any = match target {
            SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        };
        let bound = udp_socket(SocketAddr::new(self.local.unwrap_or(any), 0));
        let socket = bound.and_then(|socket| {
            // A missing route or a local firewall fails here. The library would log that, and wait for a timeout.
            socket.send_to(&[], target)?;
            TokioRuntime.wrap_udp_socket(socket)
        });
        Ok(Path::Udp(
            socket.map_err(|error| TunnelError::connect(&target.to_string(), error))?,
            target,
        ))
    }
}

type Dialed = (Route, quinn::Connection);

async fn handshake(path: Path, config: quinn::ClientConfig, server: &str) -> Result<Dialed, TunnelError> {
    let route = Route::new(path, None)?;
    let dialing = route.endpoint.connect_with(config, PEER, SERVER_NAME);
    let dialed = dialing.map_err(|error| TunnelError::connect(server, error))?.await;
    Ok((
        route,
        dialed.map_err(|error| TunnelError::connect(server, describe(&error)))?,
    ))
}

/// Waits on the clock of QUIC's own timers.
async fn sleep(duration: Duration) {
    let mut timer = TokioRuntime.new_timer(TokioRuntime.now() + duration);
    poll_fn(|cx| timer.as_mut().poll(cx)).await;
}

/// Adds the likely cause to the error of a TLS handshake with a gateway.
fn explain_tls_error(error: &std::io::Error) -> String {
    use rustls::CertificateError::{BadSignature, UnknownIssuer};
    let cause = match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(BadSignature | UnknownIssuer)) => {
            "the server's CA does not match: check that the token or CA file is from this installation"
        }
        Some(rustls::Error::InvalidCertificate(_)) | None => return error.to_string(),
        Some(_) => "check that this is the gateway of a current Hanse server",
    };
    format!("{error}; {cause}, and that no load balancer or proxy terminates TLS")
}

/// Connects for enrolment: without a client certificate, and trusting the CA whose hash is `ca_pin`.
pub(crate) async fn connect_to_enrol(address: &str, ca_pin: &str, settings: &Settings) -> Result<Conn, TunnelError> {
    connect_without_certificate(address, ServerTrust::Pin(ca_pin.to_owned()), Protocol::Enrol, settings).await
}

/// Connects with any protocol but without a client certificate. Servers accept only enrolment this way.
pub(crate) async fn connect_without_certificate(
    address: &str,
    trust: ServerTrust,
    protocol: Protocol,
    settings: &Settings,
) -> Result<Conn, TunnelError> {
    let tls = client_tls(trust)?.with_no_client_auth();
    let connector = Connector {
        anonymous: tls.clone(),
        tls,
        settings: settings.clone(),
        local: None,
    };
    let (route, connection) = connector.dial(address, protocol).boxed().await?;
    route.close_with_path();
    Ok(route.into_conn(connection, format!("server at {address}"), 0))
}

/// The role of a server in [`over_stream`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Client,
    Server,
}

/// Runs a connection between two servers over `io`, on which the caller has authenticated the peer. The peer may open
/// `streams` streams initially. The caller must apply a timeout.
pub(crate) async fn over_stream(
    io: impl AsyncRead + AsyncWrite + Send + 'static,
    side: Side,
    credentials: &Credentials,
    peer: String,
    settings: &Settings,
    liveness: Liveness,
    streams: u32,
) -> Result<Conn, TunnelError> {
    let path = Path::over_stream(io);
    let transport = transport(settings, liveness, streams, side == Side::Client);

    let (route, connection) = if side == Side::Client {
        let tls = client_tls(ServerTrust::Authority(ChainVerifier::new(&credentials.ca)?))?.with_no_client_auth();
        handshake(path, client_config(&tls, Protocol::Control, transport)?, &peer).await?
    } else {
        let tls = QuicServerConfig::try_from(server_tls(credentials, false)?).map_err(credentials_error(PREPARING))?;
        let mut config = quinn::ServerConfig::with_crypto(Arc::new(tls));
        config.transport_config(Arc::new(transport)).max_incoming(1);

        let route = Route::new(path, Some(config))?;
        let incoming = route.endpoint.accept().await;
        let incoming = incoming.ok_or_else(|| TunnelError::lost(&peer, "the endpoint has stopped"))?;
        let connection = incoming
            .await
            .map_err(|error| TunnelError::lost(&peer, describe(&error)))?;
        (route, connection)
    };

    route.close_with_path();
    Ok(route.into_conn(connection, peer, streams))
}

fn client_tls(
    trust: ServerTrust,
) -> Result<rustls::ConfigBuilder<rustls::ClientConfig, rustls::client::WantsClientCert>, TunnelError> {
    let builder = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(credentials_error(PREPARING))?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier::new(trust))))
}

fn with_protocols(tls: &rustls::ClientConfig, protocols: &[&[u8]]) -> rustls::ClientConfig {
    let mut tls = tls.clone();
    tls.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    tls.resumption = rustls::client::Resumption::disabled();
    tls
}

fn client_config(
    tls: &rustls::ClientConfig,
    protocol: Protocol,
    transport: quinn::TransportConfig,
) -> Result<quinn::ClientConfig, TunnelError> {
    let tls = QuicClientConfig::try_from(with_protocols(tls, &[protocol.alpn()]));
    let mut config = quinn::ClientConfig::new(Arc::new(tls.map_err(credentials_error(PREPARING))?));
    config.transport_config(Arc::new(transport));
    Ok(config)
}
