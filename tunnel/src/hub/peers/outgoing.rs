//! Chooses the server through which an agent or a node is reached, and sends requests to it.

use super::Route;
use super::directory::Presence;
use crate::error::{DialError, TunnelError};
use crate::exchange::client;
use crate::frame::Kind;
use crate::hub::replicas::{AgentSessions, Recipient};
use crate::hub::{Hub, PRIORITY_INTERACTIVE};
use crate::identity::Protocol;
use crate::interface::{Body, TunnelIo, UpgradeOutcome};
use crate::quic::Conn;
use crate::relay;
use crate::settings::suspect_after;
use crate::wire::{self, DialHead, RequestHead};
use bytes::BytesMut;
use std::collections::BTreeSet;
use std::time::Duration;

/// Interval at which a waiting request looks for an agent that is changing servers.
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The way to one agent through another server.
pub(in crate::hub) struct Relay<'a> {
    hub: &'a Hub,
    cluster: &'a str,
    conn: Conn,
    penalty: u32,
}

impl Hub {
    /// Returns true if this server would accept the agent itself. The other server may not have applied a revocation or
    /// a drill yet.
    fn accepts(&self, cluster: &str, agent: &Presence) -> bool {
        self.inner.accepts_key(cluster, &agent.key) && !self.inner.blocked.read().contains(cluster)
    }

    /// Returns the clusters whose agents have a session with another server.
    pub(in crate::hub) fn remote_agents(&self) -> BTreeSet<String> {
        let directory = self.inner.peers.directory.read();
        let accepted = directory
            .sessions()
            .filter(|(cluster, agent)| self.accepts(cluster, agent));
        accepted.map(|(cluster, _)| cluster.clone()).collect()
    }

    /// Returns false if neither this server nor a relay has a session for requests to the agent of `cluster`.
    pub(in crate::hub) fn has_way_to(&self, cluster: &str) -> bool {
        let own = self.best_session(cluster, Recipient::Any);
        !matches!(own, Err(TunnelError::NotConnected { .. })) || self.best_relay(cluster, Recipient::Any).is_some()
    }

    /// Returns true if any server has recently received a keep-alive from the agent of `cluster`.
    pub(in crate::hub) fn is_heard(&self, cluster: &str) -> bool {
        let inner = &self.inner;
        let (received, rtt, is_idle) = {
            let sessions = inner.sessions.read();
            let agent = sessions.get(cluster);
            let stores = agent.into_iter().flat_map(|agent| agent.of(Protocol::Store));
            let rtt = stores.map(|store| store.conn.rtt()).max();
            let is_idle = agent.and_then(AgentSessions::is_idle);
            (
                agent.and_then(AgentSessions::datagrams),
                rtt.unwrap_or_default(),
                is_idle,
            )
        };

        let settings = &inner.settings;
        let directory = inner.peers.directory.read();
        let allowance = settings.idle_allowance(is_idle.unwrap_or_else(|| directory.is_idle(cluster)));
        let limit = suspect_after(settings.suspect_after, settings.store.keep_alive, rtt) + allowance;

        let silence = directory.silence(cluster, received, inner.deps.clock.mono());
        silence.is_some_and(|silence| silence < limit)
    }

    /// Returns true if another server would relay a request to the agent of `cluster`.
    #[cfg(test)]
    pub(crate) fn has_relay(&self, cluster: &str) -> bool {
        self.best_relay(cluster, Recipient::Any).is_some()
    }

    /// Returns the way through the nearest of the other servers with the most suitable replica of an agent.
    pub(in crate::hub) fn best_relay<'a>(&'a self, cluster: &'a str, recipient: Recipient) -> Option<Relay<'a>> {
        let directory = self.inner.peers.directory.read();
        let links = self.inner.peers.links.read();
        let holders = directory.holders(cluster, self.inner.deps.clock.mono()).into_iter();
        let accepted = holders.filter(|(_, agent)| self.accepts(cluster, agent));

        let relays = accepted.filter_map(|(server, agent)| {
            Some(Relay {
                hub: self,
                cluster,
                conn: links.get(server)?.clone(),
                penalty: match recipient {
                    Recipient::Any => agent.penalty,
                    Recipient::Leader => agent.leader_penalty,
                },
            })
        });
        relays.min_by_key(|relay| (relay.penalty, relay.conn.rtt()))
    }

    /// Returns the relay for a request, or `None` if no other server has a more suitable replica than this one. If the
    /// agent's server is shutting down, this waits for the agent to connect to another.
    pub(in crate::hub) async fn relay_for<'a>(&'a self, cluster: &'a str, recipient: Recipient) -> Option<Relay<'a>> {
        let clock = &self.inner.deps.clock;
        loop {
            let relay = match self.best_session(cluster, recipient) {
                Err(TunnelError::NotConnected { .. }) => self.best_relay(cluster, recipient),
                Ok((_, 0)) | Err(_) => return None,
                Ok((_, own)) => return self.best_relay(cluster, recipient).filter(|relay| relay.penalty < own),
            };
            if relay.is_some() || !self.inner.peers.directory.read().is_in_handover(cluster, clock.mono()) {
                return relay;
            }
            clock.sleep(HANDOVER_POLL_INTERVAL).await;
        }
    }

    /// Asks the other servers, nearest first, for a connection from the node in `head`. Returns `None` if none of them
    /// holds that node. Nodes are not announced, because they are many and are rarely dialled.
    pub(in crate::hub) async fn dial_from_remote_node(&self, head: &DialHead) -> Option<Result<TunnelIo, DialError>> {
        let peers = &self.inner.peers;
        let clock = &*self.inner.deps.clock;
        let mut links: Vec<(String, Conn)> = {
            let directory = peers.directory.read();
            let links = peers.links.read();
            directory
                .servers(clock.mono())
                .filter_map(|server| Some((server.clone(), links.get(server)?.clone())))
                .collect()
        };
        links.sort_by_cached_key(|(_, conn)| conn.rtt());

        let deadline = clock.mono() + relay::SERVER_TIMEOUT;
        for (server, conn) in links {
            let limit = deadline.checked_sub(clock.mono())?;
            let dialing = async {
                let frames = route("", false)?;
                relay::dial_after(frames, &conn, head, head.holder(), limit, clock).await
            };
            let outcome: Result<TunnelIo, DialError> = tokio::select! {
                outcome = dialing => outcome,
                // A dead server would use up the time of the others.
                () = self.wait_until_not_serving(&server) => continue,
            };
            if !outcome.as_ref().is_err_and(DialError::retryable) {
                return Some(peers.count("to_node", outcome));
            }
        }
        None
    }

    /// Completes once `server` has stopped announcing its agents, or has begun to drain.
    async fn wait_until_not_serving(&self, server: &str) {
        let clock = &self.inner.deps.clock;
        let is_serving = || {
            let directory = self.inner.peers.directory.read();
            directory.servers(clock.mono()).any(|serving| serving == server)
        };
        while is_serving() {
            clock.sleep(self.inner.settings.watchdog_step).await;
        }
    }
}

/// Returns the first frame of a relayed stream.
fn route(cluster: &str, is_interactive: bool) -> Result<BytesMut, TunnelError> {
    let mut frame = BytesMut::new();
    let cluster = cluster.to_owned();
    wire::put(
        Kind::Route,
        &Route {
            cluster,
            is_interactive,
        },
        &mut frame,
    )?;
    Ok(frame)
}

impl Relay<'_> {
    /// Relays a request. The other server probes the agent while it waits.
    pub(in crate::hub) async fn request(
        self,
        head: RequestHead,
        body: Body,
    ) -> Result<http::Response<Body>, TunnelError> {
        let exchange = async {
            let mut frames = route(self.cluster, false)?;
            head.put(&mut frames)?;
            let streams = self.hub.open(&self.conn, 0, head.holder()).await?;
            client::call(streams, self.conn.peer(), frames, body, &self.hub.inner.deps.supervisor).await
        };
        self.hub.inner.peers.count("request", exchange.await)
    }

    /// Relays a protocol upgrade.
    pub(in crate::hub) async fn upgrade(self, head: RequestHead) -> Result<UpgradeOutcome, TunnelError> {
        let exchange = async {
            let mut frames = route(self.cluster, true)?;
            let holder = head.holder();
            RequestHead { upgrade: true, ..head }.put(&mut frames)?;
            let streams = self.hub.open(&self.conn, PRIORITY_INTERACTIVE, holder).await?;
            client::upgrade(streams, self.conn.peer(), frames).await
        };
        self.hub.inner.peers.count("upgrade", exchange.await)
    }

    /// Relays a node's connection to its API server.
    pub(in crate::hub) async fn dial(self, head: &DialHead) -> Result<TunnelIo, DialError> {
        let limit = relay::SERVER_TIMEOUT;
        let clock = &*self.hub.inner.deps.clock;
        let outcome = relay::dial_after(
            route(self.cluster, false)?,
            &self.conn,
            head,
            head.holder(),
            limit,
            clock,
        )
        .await;
        self.hub.inner.peers.count("from_node", outcome)
    }
}
