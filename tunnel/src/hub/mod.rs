//! The server's end of the tunnel: accepts agents, forwards requests to them, and passes their calls and reports to the
//! server.
//!
//! There is one session per replica of an agent and protocol, and the newest wins. Sessions exist only in memory.
//!
//! - `session`: one connection of an agent. `agents`: its lifecycle. `replicas`: all sessions of one agent.
//! - `nodes`: the sessions of nodes. `peers`: the relay to agents and nodes that other servers hold.
//! - `tcp`: connections that arrive through the gateway. `losses`: agents that have stayed silent.
//! - `renewal`: the certificates of connected agents and nodes. `isolation`: agents that are blocked.

mod agents;
mod isolation;
mod losses;
mod nodes;
mod peers;
mod renewal;
mod replicas;
mod session;
mod tcp;

pub use isolation::BlockedAgents;
pub use nodes::{NODE_STREAMS_MAX, NodeEvents};
pub use peers::PeerRelay;
pub(crate) use replicas::REPLICAS_MAX;

use crate::error::TunnelError;
use crate::error_code::Code;
use crate::exchange::client;
use crate::identity::{Credentials, Identity, Protocol};
use crate::interface::{
    AgentAuthority, AgentHub, Body, NodeEnrolments, ServerEvents, SessionInfo, TcpHandshake, UpgradeOutcome,
};
use crate::quic::{BACKLOG_LIMITS, Conn, IncomingConn, Listener, QuicBacklogs, QuicRecv, QuicSend};
use crate::settings::Settings;
use crate::wire::RequestHead;
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use hanse_api::Timestamp;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::opaque::Opaque;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_shares::{Capacity, Eviction, Holder, Meter, Pool, Share};
use hanse_telemetry::metrics::Registry;
use parking_lot::RwLock;
use replicas::{AgentSessions, Recipient};
use session::Session;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Priority of upgraded streams, such as shells. It is above that of bulk traffic.
const PRIORITY_INTERACTIVE: i32 = 1;
/// Priority of the control stream, which is above all others.
pub(crate) const PRIORITY_CONTROL: i32 = 2;

/// Initial stream limit of a peer that opens relayed connections. A limit grows when three quarters of it are in use,
/// and the control stream would keep a lower one from getting there.
const RELAY_INITIAL_STREAMS: u32 = 32;

/// Time that a draining server or replica allows for messages that are already on their way.
pub(crate) const DRAIN_NOTICE: Duration = Duration::from_millis(250);

/// The accepted agent key of each cluster, keyed by the cluster's name.
///
/// The value is the key's hash ([`hanse_crypto::pki::cert_key_sha256`]), or empty if no key is accepted. A hub with an
/// [`AgentAuthority`] also rejects the clusters that are not in the map, because a removed server still has the CA key.
pub type AgentKeys = BTreeMap<String, String>;

/// Configuration of a [`Hub`].
#[derive(Debug)]
pub struct HubConfig {
    /// UDP address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The server's key and certificate, which must have a server identity.
    pub credentials: Credentials,
    /// Version of the binary, reported to agents.
    pub version: String,
    /// Transport settings.
    pub settings: Settings,
}

/// Dependencies of the hub and the dialer.
#[derive(Clone)]
pub struct TunnelDeps {
    /// Source of time.
    pub clock: SharedClock,
    /// Source of randomness.
    pub rng: SharedRng,
    /// Supervisor that runs the tunnel's tasks.
    pub supervisor: Supervisor,
}

impl fmt::Debug for TunnelDeps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TunnelDeps")
            .field("supervisor", &self.supervisor)
            .finish_non_exhaustive()
    }
}

/// State shared by the hub's tasks.
struct Inner {
    name: String,
    version: String,
    settings: Settings,
    deps: TunnelDeps,
    listener: Listener,
    events: Arc<dyn ServerEvents>,
    authority: Option<AgentAuthority>,
    sessions: RwLock<BTreeMap<String, AgentSessions>>,
    agent_keys: RwLock<AgentKeys>,
    blocked: RwLock<BlockedAgents>,
    losses: losses::Losses,
    nodes: nodes::Nodes,
    peers: peers::Peers,
    members: watch::Sender<Option<Bytes>>,
    changes: watch::Sender<u64>,
    next_session: AtomicU64,
    next_use: AtomicU64,
    handshakes: Pool,
    enrolments: Pool,
    backlogs: QuicBacklogs,
    draining: CancellationToken,
    exchanges: TaskTracker,
}

/// The server's end of all tunnels. Cheap to clone.
#[derive(Clone)]
pub struct Hub {
    inner: Opaque<Arc<Inner>>,
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hub")
            .field("name", &self.inner.name)
            .finish_non_exhaustive()
    }
}

impl Hub {
    /// Starts listening, and serves until the process shuts down. New agents are refused from [`Phase::Refuse`] on, and
    /// connected agents are drained in [`Phase::Agents`].
    ///
    /// # Errors
    ///
    /// Returns an error if the credentials are not a valid server's, or if the address cannot be bound.
    pub fn start(config: HubConfig, deps: TunnelDeps, events: Arc<dyn ServerEvents>) -> Result<Self, TunnelError> {
        let Identity::Server(name) = config.credentials.identity()? else {
            return Err(TunnelError::Identity {
                reason: "the tunnel's own certificate is not a server's".into(),
            });
        };
        if !config.credentials.key_matches() {
            return Err(TunnelError::Identity {
                reason: "the tunnel's own certificate is for another key".into(),
            });
        }

        let rng = Arc::clone(&deps.rng);
        let authority = events.agent_authority();
        let listener = Listener::bind(
            config.listen,
            &config.credentials,
            &config.settings,
            authority.is_some(),
            rng,
        )?;

        let pool = |limit, capacity: usize| Pool::new(Capacity::of(capacity as u64), Meter::new(limit));
        let inner = Arc::new(Inner {
            name,
            version: config.version,
            deps,
            listener,
            events,
            authority,
            sessions: RwLock::default(),
            agent_keys: RwLock::default(),
            blocked: RwLock::default(),
            losses: losses::Losses::default(),
            nodes: nodes::Nodes::default(),
            peers: peers::Peers::new(),
            members: watch::Sender::new(None),
            changes: watch::Sender::new(0),
            next_session: AtomicU64::new(1),
            next_use: AtomicU64::new(1),
            handshakes: pool("tunnel-handshakes", config.settings.handshakes_max),
            enrolments: pool("enrolments", config.settings.enrolments_max),
            backlogs: QuicBacklogs::new(BACKLOG_LIMITS),
            settings: config.settings,
            draining: CancellationToken::new(),
            exchanges: TaskTracker::new(),
        });

        let supervisor = inner.deps.supervisor.clone();
        let accepting = Arc::clone(&inner);
        supervisor.spawn(TaskKind::Listener, "tunnel listener", async move {
            accepting.accept().await
        });

        let draining = Arc::clone(&inner);
        supervisor.spawn(TaskKind::Session, "tunnel backlogs and drain", async move {
            let stopping = draining.deps.supervisor.shutdown_token().phase(Phase::Agents);
            stopping
                .run_until_cancelled(draining.backlogs.run(&*draining.deps.clock))
                .await;
            draining.drain().await;
            Ok(())
        });

        let hub = Self {
            inner: Opaque::new(inner),
        };
        hub.spawn_loss_detection();
        Ok(hub)
    }

    fn spawn_loss_detection(&self) {
        let hub = self.clone();
        let supervisor = &self.inner.deps.supervisor;
        let stopping = supervisor.shutdown_token().phase(Phase::Agents);
        supervisor.spawn(TaskKind::Session, "tunnel losses", async move {
            let inner = &hub.inner;
            let sampling = inner.losses.run(&*inner.deps.clock, |cluster| hub.is_silent(cluster));
            stopping.run_until_cancelled(sampling).await;
            Ok(())
        });
    }

    /// Returns the UDP address that the hub listens on.
    ///
    /// # Errors
    ///
    /// Returns an error if the socket's address cannot be read.
    pub fn local_addr(&self) -> Result<SocketAddr, TunnelError> {
        self.inner.listener.local_addr()
    }

    /// Exports the metrics of the resources that clients and projects share.
    pub fn register_shares(&self, registry: &Registry) {
        self.inner.handshakes.meter().register(registry);
        self.inner.enrolments.meter().register(registry);
        self.inner.backlogs.meter.register(registry);
    }

    /// Replaces the accepted agent keys, and disconnects agents whose key is no longer accepted.
    pub fn set_agent_keys(&self, agent_keys: AgentKeys) {
        *self.inner.agent_keys.write() = agent_keys;
        let revoked: Vec<String> = {
            let sessions = self.inner.sessions.read();
            let is_revoked = |slots: &AgentSessions| {
                let mut all = slots.all.iter();
                all.any(|session| !self.inner.accepts_key(&session.info.cluster, &session.key))
            };
            let revoked = sessions.iter().filter(|(_, slots)| is_revoked(slots));
            revoked.map(|(cluster, _)| cluster.clone()).collect()
        };
        for cluster in revoked {
            tracing::warn!(
                cluster,
                "disconnecting the agent of this cluster: it was revoked, or another agent has enrolled"
            );
            self.disconnect(&cluster);
        }
    }

    /// Returns the clusters whose connected replicas have all stored the CA bundle of this generation.
    pub fn agents_with_ca_generation(&self, generation: u64) -> Vec<String> {
        let confirmed = self.inner.by_cluster(|agent| {
            let mut controls = agent.of(Protocol::Control).peekable();
            controls.peek()?;
            controls
                .all(|session| session.certificate.has_ca_generation(generation))
                .then_some(())
        });
        confirmed.into_keys().collect()
    }

    /// Returns the expiry of the latest certificate of each connected agent, by cluster. The earliest replica counts.
    pub fn certificate_expiries(&self) -> Vec<(String, Timestamp)> {
        Vec::from_iter(self.inner.by_cluster(|agent| {
            let controls = agent.of(Protocol::Control);
            controls.map(|session| session.certificate.expires()).min()
        }))
    }

    /// Sends the list of servers to all agents, including those that connect later. The list is opaque to the tunnel,
    /// and replaces any earlier one.
    pub fn set_members(&self, members: Bytes) {
        self.inner.members.send_replace(Some(members));
    }

    /// Closes all sessions of an agent, for example after its revocation. The agent may reconnect.
    pub fn disconnect(&self, cluster: &str) {
        let slots = self.inner.sessions.write().remove(cluster);
        let Some(slots) = slots else { return };
        for session in slots.all {
            session.conn.close(Code::Revoked, "disconnected by the server");
        }
        self.inner.changes.send_modify(|n| *n += 1);
    }

    /// Notifies all agents of the shutdown, waits for the grace period for exchanges to finish, and closes the
    /// connections. This happens automatically in [`Phase::Agents`].
    pub async fn drain(&self) {
        self.inner.drain().await;
    }

    /// Returns the session for a request. Equally suitable replicas take turns.
    fn session(&self, cluster: &str, recipient: Recipient) -> Result<Arc<Session>, TunnelError> {
        let (session, _) = self.best_session(cluster, recipient)?;
        let turn = self.inner.next_use.fetch_add(1, Ordering::Relaxed);
        session.last_use.store(turn, Ordering::Relaxed);
        Ok(session)
    }

    /// See [`AgentSessions::best`].
    fn best_session(&self, cluster: &str, recipient: Recipient) -> Result<(Arc<Session>, u32), TunnelError> {
        if self.inner.draining.is_cancelled() {
            return Err(TunnelError::Draining {
                peer: format!("server {}", self.inner.name),
            });
        }
        let sessions = self.inner.sessions.read();
        let best = sessions.get(cluster).and_then(|agent| agent.best(recipient));
        best.map(|(session, penalty)| (Arc::clone(session), penalty))
            .ok_or_else(|| TunnelError::NotConnected {
                peer: Identity::Agent(cluster.to_owned()).to_string(),
            })
    }

    /// Opens a stream whose unread data is charged to `holder`.
    async fn open(&self, conn: &Conn, priority: i32, holder: Holder) -> Result<(QuicSend, QuicRecv), TunnelError> {
        let wait = self.inner.settings.connect_timeout;
        let (send, recv) = timeout(&*self.inner.deps.clock, wait, conn.open(priority))
            .await
            .map_err(|_elapsed| TunnelError::Busy {
                peer: conn.peer().to_owned(),
            })??;
        recv.backlog().charge_to(holder);
        Ok((send, recv))
    }

    /// Runs an exchange, and periodically probes the agent while waiting for the response. If the agent is dead, its
    /// connection is closed and the exchange fails.
    async fn with_liveness_probes<T>(
        &self,
        session: &Session,
        exchange: impl Future<Output = Result<T, TunnelError>>,
    ) -> Result<T, TunnelError> {
        let checks = async {
            loop {
                self.inner.deps.clock.sleep(self.inner.settings.probe_after).await;
                session.probe.notify_one();
            }
        };
        tokio::select! {
            biased;
            outcome = exchange => outcome,
            () = checks => Err(TunnelError::lost(session.conn.peer(), "the peer stopped responding")),
        }
    }

    async fn request_locally(
        &self,
        cluster: &str,
        head: RequestHead,
        body: Body,
    ) -> Result<http::Response<Body>, TunnelError> {
        let session = self.session(cluster, Recipient::of(&head.target))?;
        let mut frame = BytesMut::new();
        head.put(&mut frame)?;
        let streams = self.open(&session.conn, 0, head.holder()).await?;
        let call = client::call(streams, session.conn.peer(), frame, body, &self.inner.deps.supervisor);
        self.with_liveness_probes(&session, std::pin::pin!(call)).await
    }

    async fn upgrade_locally(&self, cluster: &str, head: RequestHead) -> Result<UpgradeOutcome, TunnelError> {
        let session = self.session(cluster, Recipient::of(&head.target))?;
        let mut frame = BytesMut::new();
        let holder = head.holder();
        RequestHead { upgrade: true, ..head }.put(&mut frame)?;
        let streams = self.open(&session.conn, PRIORITY_INTERACTIVE, holder).await?;
        self.with_liveness_probes(&session, client::upgrade(streams, session.conn.peer(), frame))
            .await
    }
}

#[async_trait]
impl AgentHub for Hub {
    fn is_isolated(&self) -> bool {
        Self::is_isolated(self)
    }

    async fn request(&self, cluster: &str, head: RequestHead, body: Body) -> Result<http::Response<Body>, TunnelError> {
        match self.relay_for(cluster, Recipient::of(&head.target)).await {
            Some(relay) => relay.request(head, body).await,
            None => self.request_locally(cluster, head, body).await,
        }
    }

    async fn upgrade(&self, cluster: &str, head: RequestHead) -> Result<UpgradeOutcome, TunnelError> {
        match self.relay_for(cluster, Recipient::of(&head.target)).await {
            Some(relay) => relay.upgrade(head).await,
            None => self.upgrade_locally(cluster, head).await,
        }
    }

    async fn accept_tcp(&self, handshake: TcpHandshake, client: IpAddr) -> std::io::Result<()> {
        self.inner.accept_tcp(handshake, client).await
    }

    fn send_intent(&self, cluster: &str, intent: Bytes) -> bool {
        self.inner.queue_intent(cluster, None, &intent)
    }

    fn send_regional_intent(&self, cluster: &str, group: u32, intent: Bytes) -> bool {
        self.inner.queue_intent(cluster, Some(group), &intent)
    }

    fn sessions(&self) -> Vec<SessionInfo> {
        let sessions = self.inner.sessions.read();
        sessions
            .values()
            .flat_map(|agent| agent.of(Protocol::Control))
            .map(|session| session.info.clone())
            .collect()
    }

    fn reachable(&self) -> BTreeSet<String> {
        let mut clusters = self.remote_agents();
        clusters.extend(self.sessions().into_iter().map(|session| session.cluster));
        clusters
    }

    fn activity(&self) -> BTreeMap<String, u64> {
        let inner = &self.inner;
        inner
            .peers
            .activity(inner.datagrams_received(), inner.deps.clock.mono())
    }

    fn is_silent(&self, cluster: &str) -> bool {
        !self.has_way_to(cluster) || !self.is_heard(cluster)
    }

    async fn wait_until_lost(&self, cluster: &str) {
        let mut is_lost = self.inner.losses.subscribe(cluster);
        // The sender is kept for as long as it has a receiver.
        let _is_closed = is_lost.wait_for(|is_lost| *is_lost).await.is_err();
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.inner.changes.subscribe()
    }
}

impl Inner {
    /// Returns the value of each agent that has one.
    fn by_cluster<T>(&self, value: impl Fn(&AgentSessions) -> Option<T>) -> BTreeMap<String, T> {
        let sessions = self.sessions.read();
        sessions
            .iter()
            .filter_map(|(cluster, agent)| Some((cluster.clone(), value(agent)?)))
            .collect()
    }

    /// Returns the number of datagrams that store connections have received, by cluster.
    fn datagrams_received(&self) -> BTreeMap<String, u64> {
        self.by_cluster(AgentSessions::datagrams)
    }

    /// Returns the project of a tenant cluster, or an empty name if it is unknown.
    fn project_of(&self, tenant: &str) -> String {
        self.events.project_of(tenant).unwrap_or_default()
    }

    /// Returns true if the agent of `cluster` may connect with this key.
    fn accepts_key(&self, cluster: &str, key: &str) -> bool {
        let keys = self.agent_keys.read();
        keys.get(cluster)
            .map_or(self.authority.is_none(), |accepted| accepted == key && !key.is_empty())
    }

    async fn accept(self: Arc<Self>) -> Result<(), hanse_base::BoxError> {
        let refuse = self.deps.supervisor.shutdown_token().phase(Phase::Refuse);
        loop {
            let incoming = tokio::select! {
                () = refuse.cancelled() => {
                    self.listener.refuse_new();
                    return Ok(());
                }
                incoming = self.listener.next() => incoming,
            };
            let Some(incoming) = incoming else {
                // The listener was closed by an explicit drain.
                return Ok(());
            };
            // Validation comes first, so that a forged address cannot evict the handshakes of others.
            let is_busy = self.handshakes.used() >= self.settings.retry_above as u64;
            let Some(incoming) = incoming.validate_address_if(is_busy) else {
                continue;
            };

            let eviction = Eviction::default();
            let holder = Holder::source(incoming.remote().ip());
            let Ok(share) = self.handshakes.acquire(&holder, 1, &eviction) else {
                incoming.refuse();
                continue;
            };

            let hub = Arc::clone(&self);
            self.deps
                .supervisor
                .spawn(TaskKind::Session, "tunnel session", async move {
                    hub.serve_connection(incoming, share, eviction).await;
                    Ok(())
                });
        }
    }

    async fn serve_connection(self: Arc<Self>, incoming: IncomingConn, share: Share, eviction: Eviction) {
        let clock = Arc::clone(&self.deps.clock);
        let handshake = timeout(&*clock, self.settings.handshake_timeout, incoming.handshake());
        let Ok(handshake) = eviction.run(handshake).await else {
            return;
        };
        drop(share);

        let outcome = match handshake {
            Ok(Ok((conn, protocol, name))) => tokio::select! {
                outcome = self.serve_protocol(conn.clone(), protocol, name) => outcome,
                never = self.keep_tcp_open(&conn) => match never {},
            },
            Ok(Err(error)) => Err(error),
            Err(_elapsed) => Err(TunnelError::Deadline {
                what: "a handshake".into(),
            }),
        };
        if let Err(error) = outcome {
            tracing::info!(server = self.name, %error, "a connection to the tunnel ended");
        }
    }

    async fn serve_protocol(
        self: &Arc<Self>,
        conn: Conn,
        protocol: Protocol,
        name: Option<String>,
    ) -> Result<(), TunnelError> {
        match (protocol, name) {
            (Protocol::Enrol, _) => self.enrol(conn).await,
            (Protocol::Node, Some(claim)) => nodes::run(self, conn, claim).await,
            (_, Some(cluster)) => agents::run(self, conn, protocol, cluster).await,
            (_, None) => Err(TunnelError::Identity {
                reason: "no certificate was shown".into(),
            }),
        }
    }

    async fn enrol(&self, conn: Conn) -> Result<(), TunnelError> {
        let eviction = Eviction::default();
        let holder = Holder::source(conn.remote().ip());
        let share = self.enrolments.acquire(&holder, 1, &eviction);
        let _share = share.map_err(|over_share| crate::enrol::reject(&conn, &over_share))?;

        let nodes = self.nodes.events.get().map(|events| &**events as &dyn NodeEnrolments);
        let limit = self.settings.handshake_timeout;
        let outcome = crate::enrol::serve(&conn, &*self.events, nodes, limit, &eviction, &self.deps.clock).await;
        conn.close(Code::None, "enrolment finished");
        outcome
    }

    async fn drain(&self) {
        if self.draining.is_cancelled() {
            return;
        }
        self.draining.cancel();
        self.listener.refuse_new();
        self.exchanges.close();

        if !self.sessions.read().is_empty() {
            // Calls that were sent before the agent received the drain notice are rejected without being read.
            self.deps.clock.sleep(DRAIN_NOTICE.min(self.settings.drain_grace)).await;
        }
        let waited = timeout(&*self.deps.clock, self.settings.drain_grace, self.exchanges.wait()).await;
        if waited.is_err() {
            tracing::debug!(
                remaining = self.exchanges.len(),
                "aborting exchanges that did not finish within the grace period"
            );
        }

        self.listener
            .close(Code::Draining, "the server is shutting down", &*self.deps.clock)
            .await;
    }
}
