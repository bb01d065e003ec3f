//! Relaying to agents and nodes that are connected only to another server
//! (docs/design/agents.md#relaying-between-servers).
//!
//! A server opens two connections to each other server, whose first byte gives their purpose. On one it receives that
//! server's `announcements`, which it keeps in a `directory`. On the other it sends requests (`outgoing`), which that
//! server passes to its own agents (`incoming`). They are separate so that bulk traffic cannot make an agent look dead.

mod announcements;
mod directory;
mod incoming;
mod outgoing;

use super::Hub;
use super::replicas::Recipient;
use crate::error::TunnelError;
use crate::error_code::Code;
use crate::identity::{Credentials, Identity};
use crate::interface::TunnelIo;
use crate::quic::{self, Conn, Side};
use directory::Directory;
use hanse_base::clock::timeout;
use hanse_telemetry::metrics::{self, IntCounterVec, IntGauge, MetricFamily};
use parking_lot::RwLock;
use prost::Message;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// First byte of a connection for announcements.
const ANNOUNCEMENTS: u8 = 1;
/// First byte of a connection for requests.
const REQUESTS: u8 = 2;
/// Maximum number of streams that one server relays through another. It is twice the limit of one agent, so
/// that one agent cannot use them all.
const STREAMS_MAX: u32 = 65_536;

/// The destination of a relayed stream. An ordinary exchange follows it.
#[derive(Clone, PartialEq, Message)]
struct Route {
    /// The agent's cluster, or empty if the dial request that follows names a node.
    #[prost(string, tag = "1")]
    cluster: String,
    /// True if the stream takes priority over bulk traffic.
    #[prost(bool, tag = "2")]
    is_interactive: bool,
}

/// The hub's state for other servers. `directory` is locked before `links`.
pub(super) struct Peers {
    directory: RwLock<Directory>,
    /// The connection for requests to each server.
    links: RwLock<BTreeMap<String, Conn>>,
    sent: IntCounterVec,
    served: IntGauge,
}

impl Peers {
    pub(super) fn new() -> Self {
        Self {
            directory: RwLock::default(),
            links: RwLock::default(),
            sent: metrics::counter_vec(
                "hanse_relay_requests_total",
                "Requests and connections that this server sent through another server.",
                &["kind", "result"],
            ),
            served: metrics::gauge(
                "hanse_relay_served_streams",
                "Open streams that this server relays for others.",
            ),
        }
    }

    /// See [`Directory::activity`].
    pub(super) fn activity(&self, received: BTreeMap<String, u64>, now: Duration) -> BTreeMap<String, u64> {
        self.directory.write().activity(received, now)
    }

    fn count<T, E>(&self, kind: &str, outcome: Result<T, E>) -> Result<T, E> {
        let result = if outcome.is_ok() { "relayed" } else { "failed" };
        self.sent.with_label_values(&[kind, result]).inc();
        outcome
    }
}

/// Closes a connection when it is dropped, although its streams are still in use.
struct CloseGuard(Conn);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        self.0.close(Code::None, "the relay has ended");
    }
}

/// Forgets a server and its agents when it is dropped.
struct Registration<'a> {
    peers: &'a Peers,
    server: &'a str,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.peers.directory.write().remove(self.server);
        self.peers.links.write().remove(self.server);
    }
}

/// Connects a hub to the hubs of other servers.
///
/// The caller provides the connections. It must have authenticated the other end as a current member, and must make a
/// connection fail once that is no longer true.
#[derive(Debug)]
pub struct PeerRelay {
    /// This server's hub.
    pub hub: Hub,
    /// This server's credentials.
    pub credentials: Credentials,
}

impl PeerRelay {
    /// Lets the hub reach the agents and nodes of `server`, over two new connections that end in its
    /// [`PeerRelay::serve`]. Only one call per server may run at a time.
    ///
    /// # Errors
    ///
    /// Returns the reason when either connection ends.
    pub async fn follow(&self, server: &str, connections: [TunnelIo; 2]) -> Result<Infallible, TunnelError> {
        let inner = &self.hub.inner;
        let [mut announced, mut requests] = connections;
        for (io, purpose) in [(&mut announced, ANNOUNCEMENTS), (&mut requests, REQUESTS)] {
            io.write_u8(purpose).await.map_err(TunnelError::Io)?;
            io.flush().await.map_err(TunnelError::Io)?;
        }

        let link = self.multiplex(server, requests, Side::Client, 0).await?;
        let CloseGuard(conn) = &link;
        let peers = &inner.peers;
        peers.links.write().insert(server.to_owned(), conn.clone());
        let _registration = Registration { peers, server };

        tokio::select! {
            outcome = announcements::receive(inner, server, announced) => outcome,
            error = self.until_closed(conn) => Err(error),
        }
    }

    /// Serves one connection that `server` has opened for [`PeerRelay::follow`].
    ///
    /// # Errors
    ///
    /// Returns the reason when the connection ends.
    pub async fn serve(&self, server: &str, mut io: TunnelIo) -> Result<Infallible, TunnelError> {
        let inner = &self.hub.inner;
        let purpose = timeout(&*inner.deps.clock, inner.settings.handshake_timeout, io.read_u8()).await;
        match purpose
            .map_err(TunnelError::deadline("the start of a relay"))?
            .map_err(TunnelError::Io)?
        {
            ANNOUNCEMENTS => announcements::send(inner, io).await,
            REQUESTS => {
                let link = self
                    .multiplex(server, io, Side::Server, inner.settings.request_streams)
                    .await?;
                tokio::select! {
                    outcome = incoming::accept(&self.hub, &link.0) => outcome,
                    error = self.until_closed(&link.0) => Err(error),
                }
            }
            other => Err(TunnelError::malformed(
                "relay connection",
                format!("unknown purpose {other}"),
            )),
        }
    }

    /// Returns the current metrics of the relay.
    pub fn metric_families(&self) -> Vec<MetricFamily> {
        let hub = &self.hub;
        let peers = &self.hub.inner.peers;
        let links = peers.links.read().len();
        let agents = hub
            .remote_agents()
            .iter()
            .filter(|cluster| hub.best_session(cluster, Recipient::Any).is_err())
            .count();

        let mut families = metrics::collect(&[&peers.sent, &peers.served]);
        families.extend([
            metrics::gauge_value(
                "hanse_relay_peers",
                "Servers through which this server can relay.",
                links as u64,
            ),
            metrics::gauge_value(
                "hanse_relay_agents",
                "Agents that only other servers hold.",
                agents as u64,
            ),
        ]);
        families
    }

    /// Starts a connection with streams on `io`. The other end may open `streams` of them at first.
    async fn multiplex(&self, server: &str, io: TunnelIo, side: Side, streams: u32) -> Result<CloseGuard, TunnelError> {
        let settings = &self.hub.inner.settings;
        let clock = &*self.hub.inner.deps.clock;
        let peer = Identity::Server(server.to_owned()).to_string();
        let handshake = quic::over_stream(io, side, &self.credentials, peer, settings, settings.control, streams);
        let conn = timeout(clock, settings.handshake_timeout, handshake).await;
        conn.map_err(TunnelError::deadline("the handshake of a relay"))?
            .map(CloseGuard)
    }

    /// Keeps slow readers from blocking `conn`, and returns the reason for its end.
    async fn until_closed(&self, conn: &Conn) -> TunnelError {
        conn.limit_backlogs(&self.hub.inner.backlogs);
        TunnelError::lost(conn.peer(), conn.closed().await.message)
    }
}
