//! Public interface of the tunnel: the traits that its users call and implement.

use crate::error::{DialError, TunnelError};
use crate::wire::{DialHead, RequestHead, StoreHead};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use hanse_api::Timestamp;
use hanse_base::BoxError;
use hanse_crypto::pki::Ca;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Body of a request or response: data frames, optionally followed by trailers.
pub type Body = UnsyncBoxBody<Bytes, TunnelError>;

/// Returns `headers` with only the names for which `keep` returns true.
pub fn retain_headers(mut headers: http::HeaderMap, keep: impl Fn(&http::HeaderName) -> bool) -> http::HeaderMap {
    let dropped = Vec::from_iter(headers.keys().filter(|name| !keep(name)).cloned());
    for name in dropped {
        headers.remove(name);
    }
    headers
}

/// Returns an empty body.
pub fn empty_body() -> Body {
    http_body_util::Empty::new()
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// Returns a body that consists of `bytes`.
pub fn full_body(bytes: impl Into<Bytes>) -> Body {
    http_body_util::Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Raw byte stream of an upgraded connection.
///
/// `shutdown` closes the write half and leaves the read half open. Dropping the stream aborts both halves.
pub struct TunnelIo(Box<dyn Duplex>);

impl TunnelIo {
    /// Wraps a stream, such as an upgraded connection to an API server.
    pub fn new(io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        Self(Box::new(io))
    }
}

impl fmt::Debug for TunnelIo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TunnelIo(..)")
    }
}

impl AsyncRead for TunnelIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for TunnelIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_shutdown(cx)
    }
}

/// Outcome of a protocol upgrade request.
#[derive(Debug)]
pub enum UpgradeOutcome {
    /// A `101` response. Both directions carry raw bytes from now on.
    Switched {
        /// The response head.
        response: http::Response<()>,
        /// The raw stream.
        io: TunnelIo,
    },
    /// Any other response. The protocol was not switched.
    NotSwitched(http::Response<Body>),
}

// Response extensions must be `Clone`, but the error is only ever moved out.
#[derive(Clone)]
struct Refusal(Arc<Mutex<Option<TunnelError>>>);

/// Wraps a tunnel error in a placeholder response.
///
/// The tunnel does not send this response. It resets the stream with the error's code, so that the peer gets a
/// [`TunnelError`] of the same class, such as `NotDialed`, which is safe to retry.
pub fn refuse(error: TunnelError) -> http::Response<Body> {
    let mut response = http::Response::new(empty_body());
    *response.status_mut() = http::StatusCode::BAD_GATEWAY;
    response
        .extensions_mut()
        .insert(Refusal(Arc::new(Mutex::new(Some(error)))));
    response
}

/// Takes the error out of a response that was created by [`refuse`].
pub fn take_refusal<B>(response: &mut http::Response<B>) -> Option<TunnelError> {
    response.extensions_mut().remove::<Refusal>()?.0.lock().take()
}

/// The next hop of a relayed connection.
pub struct Upstream {
    /// The byte stream.
    pub io: TunnelIo,
    /// Aborts the connection when it resolves. It is dropped when the connection ends, so it can own permits.
    pub until: BoxFuture<'static, ()>,
}

impl fmt::Debug for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Upstream(..)")
    }
}

/// The way in which a connection reaches its peer. It can change while the connection is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// QUIC over UDP, on the tunnel's port.
    Quic,
    /// The same packets in TLS over TCP, on the gateway's port.
    Tcp,
}

impl Transport {
    /// Returns the name used in logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Quic => "quic",
            Self::Tcp => "tcp",
        }
    }
}

/// A TCP connection whose TLS ClientHello has been read.
pub type TcpHandshake = tokio_rustls::StartHandshake<tokio::net::TcpStream>;

/// Description of a connected agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    /// Name of the agent's connected cluster, from its certificate.
    pub cluster: String,
    /// Time at which the agent connected.
    pub connected_at: Timestamp,
    /// Remote address of the agent.
    pub remote: SocketAddr,
    /// Version of the agent's binary.
    pub version: String,
    /// Random ID that is generated each time the agent's process starts.
    pub boot_id: String,
}

impl SessionInfo {
    /// Returns the agent's address as audit events show it.
    pub fn source_ip(&self) -> String {
        self.remote.ip().to_canonical().to_string()
    }
}

/// The server's end of the tunnel, as used by the gateway and the coordinators.
#[async_trait]
pub trait AgentHub: Send + Sync {
    /// Forwards a request to the agent of `cluster`, through another server if it is not connected to this one.
    ///
    /// There is no built-in timeout. Drop the future or the response body to cancel the request.
    ///
    /// # Errors
    ///
    /// Returns an error if the agent is not connected, rejects the request, or the stream fails.
    async fn request(&self, cluster: &str, head: RequestHead, body: Body) -> Result<http::Response<Body>, TunnelError>;
    /// Sends a protocol upgrade request to the agent of `cluster`. No payload is sent before a `101`.
    ///
    /// # Errors
    ///
    /// Returns an error if the agent is not connected, rejects the request, or the stream fails.
    async fn upgrade(&self, cluster: &str, head: RequestHead) -> Result<UpgradeOutcome, TunnelError>;
    /// Takes over a connection from `client` that offers [`crate::TCP_ALPN`].
    ///
    /// The future completes once the hub has accepted the client, or the connection has ended. Until then, the caller
    /// must count the connection against its own limit, and can close it by dropping the future.
    ///
    /// # Errors
    ///
    /// Returns an error if the TLS handshake fails, or if the hub has no network.
    async fn accept_tcp(&self, _handshake: TcpHandshake, _client: IpAddr) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Pushes an intent to the replicas that are connected now, replacing any that has not been sent yet. Returns false
    /// if the agent has no session with this server.
    fn send_intent(&self, cluster: &str, intent: Bytes) -> bool;
    /// Is like [`Self::send_intent`], for the registry of a store group.
    fn send_regional_intent(&self, cluster: &str, group: u32, intent: Bytes) -> bool;
    /// Returns the agents that are connected to this server, with one entry for each replica.
    fn sessions(&self) -> Vec<SessionInfo>;
    /// Returns the clusters whose agents are connected to this server, or to one through which it can relay.
    fn reachable(&self) -> BTreeSet<String> {
        self.sessions().into_iter().map(|session| session.cluster).collect()
    }
    /// Returns a number for each cluster whose agent has a store connection with any of those servers. The number
    /// changes when datagrams have arrived, which a live agent causes at least once per keep-alive interval.
    fn activity(&self) -> BTreeMap<String, u64>;
    /// Returns true if this server has no way to the agent of `cluster`, or if no server has heard it for about a
    /// second, plus the [allowance](crate::Settings::idle_allowance) of an idle agent. Its sessions may still be open,
    /// but a request would probably be lost in them.
    fn is_silent(&self, cluster: &str) -> bool;
    /// Completes once [`Self::is_silent`] has been true for about a second, which is two to three seconds after the
    /// last datagram of an agent that is not idle. Waiting costs nothing per caller.
    async fn wait_until_lost(&self, cluster: &str);
    /// Returns true while a drill makes this server block every agent.
    fn is_isolated(&self) -> bool {
        false
    }
    /// Returns a receiver that is notified whenever an agent connects to this server or disconnects from it.
    fn changes(&self) -> tokio::sync::watch::Receiver<u64>;
}

/// Result of enrolling an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnrolledAgent {
    /// The agent's certificate, in PEM.
    pub cert_pem: String,
    /// The installation's CA certificate, in PEM.
    pub ca_pem: String,
    /// Name of the agent's connected cluster.
    pub cluster: String,
}

/// Result of enrolling a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnrolledServer {
    /// The server's certificate, in PEM.
    pub cert_pem: String,
    /// The installation's CA certificate, in PEM.
    pub ca_pem: String,
    /// Name of the server.
    pub name: String,
    /// Information that the server needs to join the installation. It is opaque to the tunnel.
    pub join_info: Bytes,
}

/// Result of enrolling a node. It has no `Debug`, because `join_info` contains a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct EnrolledNode {
    /// The node's certificate, in PEM.
    pub cert_pem: String,
    /// The installation's CA certificate, in PEM.
    pub ca_pem: String,
    /// Information that the node needs to join its tenant cluster. It is opaque to the tunnel.
    pub join_info: Bytes,
}

/// Reason why a node was not enrolled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRejection {
    /// Message for the operator of the machine.
    pub message: String,
    /// True if the same request may succeed later.
    pub retryable: bool,
}

/// What the credential of a node is valid for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeGrant {
    /// ID of the key space of its tenant cluster.
    pub tenant: String,
    /// Its name in that cluster.
    pub name: String,
}

/// The callback that enrols nodes.
#[async_trait]
pub trait NodeEnrolments: Send + Sync {
    /// Exchanges a node's token and certificate signing request for a certificate.
    ///
    /// # Errors
    ///
    /// Returns the reason if the enrolment is rejected.
    async fn enrol(&self, token: &str, csr_pem: &str) -> Result<EnrolledNode, NodeRejection>;
}

/// The CA and the rules with which a hub renews the certificates of its agents.
#[derive(Clone, Debug)]
pub struct AgentAuthority {
    /// The installation's CA.
    pub ca: Arc<Ca>,
    /// Lifetime of a renewed certificate.
    pub lifetime: Duration,
    /// Time after its expiry for which a certificate with the registered key is still accepted, and renewed.
    pub grace: Duration,
}

/// Callbacks that the server's end of the tunnel invokes.
#[async_trait]
pub trait ServerEvents: Send + Sync + 'static {
    /// Returns the authority for agents. With one, the hub accepts only registered keys
    /// ([`crate::Hub::set_agent_keys`]) and renews their certificates. It is called once, when the hub starts.
    fn agent_authority(&self) -> Option<AgentAuthority> {
        None
    }
    /// Returns true if it is certain that no agent of `cluster` has enrolled. The hub asks before it tells an agent
    /// that it must enrol again, because its own keys may be out of date.
    async fn has_no_agent(&self, _cluster: &str) -> bool {
        true
    }
    /// Returns the project of the tenant cluster with this ID, which is charged for its relayed connections.
    fn project_of(&self, _tenant: &str) -> Option<String> {
        None
    }
    /// Handles an agent's observation report.
    async fn report(&self, cluster: &str, report: Bytes);
    /// Handles a report for the registry of a store group. Returns false if the agent should try another server.
    async fn regional_report(&self, _cluster: &str, _group: u32, _report: Bytes) -> bool {
        false
    }
    /// Handles an agent's call to a tenant's store. The future is dropped if the caller cancels.
    async fn store_call(&self, cluster: &str, head: StoreHead, body: Body) -> http::Response<Body>;
    /// Exchanges a new agent's token and certificate signing request for a certificate.
    ///
    /// # Errors
    ///
    /// Returns a message for the agent's operator if the enrolment is rejected.
    async fn enrol(&self, token: &str, csr_pem: &str) -> Result<EnrolledAgent, BoxError>;
    /// Exchanges a new server's token and certificate signing request for a certificate. `newcomer` is the server's
    /// description of itself, which is opaque to the tunnel.
    ///
    /// # Errors
    ///
    /// Returns a message for the new server's operator if the enrolment is rejected.
    async fn admit(&self, _token: &str, _csr_pem: &str, _newcomer: Bytes) -> Result<EnrolledServer, BoxError> {
        Err("this server does not accept joining servers".into())
    }
    /// Checks a request as [`Self::admit`] does, but changes nothing. The result is opaque to the tunnel.
    ///
    /// # Errors
    ///
    /// Returns a message for the new server's operator if the enrolment would be rejected.
    async fn preview_join(&self, _token: &str, _csr_pem: &str, _newcomer: Bytes) -> Result<Bytes, BoxError> {
        Err("this server does not accept joining servers".into())
    }
}

/// Callbacks that an agent's or a node's end of the tunnel invokes.
#[async_trait]
pub trait AgentEvents: Send + Sync + 'static {
    /// Handles a request that a server forwards. The future is dropped if the caller cancels.
    async fn request(&self, server: &str, head: RequestHead, body: Body) -> http::Response<Body>;
    /// Handles a protocol upgrade request. The tunnel splices the returned stream to its own.
    async fn upgrade(&self, server: &str, head: RequestHead) -> UpgradeOutcome;
    /// Handles an intent that a server pushes. For a regional intent, `server` ends with `/` and the ID of the group.
    fn intent(&self, server: &str, intent: Bytes);
    /// Handles a server's list of the installation's servers, which is opaque to the tunnel.
    fn members(&self, _server: &str, _members: Bytes) {}
    /// Handles a request for a relayed connection: to a tenant's API server on an agent, and to an address on a node.
    ///
    /// # Errors
    ///
    /// Returns the reason that the caller receives.
    async fn dial(&self, _head: DialHead) -> Result<Upstream, DialError> {
        Err(DialError::Failed("the peer does not relay connections".to_owned()))
    }
}

/// The agent's end of the tunnel, as used by the rest of the agent.
#[async_trait]
pub trait Uplink: Send + Sync {
    /// Calls a tenant's store through any connected server.
    ///
    /// # Errors
    ///
    /// Returns an error if no server is connected, the server rejects the call, or the stream fails.
    async fn store_call(&self, head: StoreHead, body: Body) -> Result<http::Response<Body>, TunnelError>;
    /// Queues a report, replacing any earlier one. It is retained until a server has received it.
    fn report(&self, report: Bytes);
    /// Replaces the queued reports for the registries of store groups. None of them waits for another report.
    fn report_to_registries(&self, _by_group: BTreeMap<u32, Bytes>) {}
    /// Opens a relayed connection through the first server that can provide it.
    ///
    /// # Errors
    ///
    /// Returns an error if no server has a path, the request is denied, or the destination does not accept it.
    async fn dial(&self, _head: DialHead) -> Result<TunnelIo, DialError> {
        Err(DialError::Failed("this uplink does not relay connections".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_can_be_taken_only_once() {
        let mut response = refuse(TunnelError::Draining { peer: "eu".into() });
        assert!(matches!(
            take_refusal(&mut response),
            Some(TunnelError::Draining { .. })
        ));
        assert!(take_refusal(&mut response).is_none());
    }
}
