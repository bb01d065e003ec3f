//! The agent's end of the tunnel: stays connected to all servers, serves their requests, and sends store calls and
//! reports to any of them.
//!
//! There are two connections to each server. The control connection carries users' requests and survives short outages.
//! The store connection carries store calls and detects a dead server quickly. Store calls use a preferred server, or
//! else the nearest one that is responsive.
//!
//! A node uses the same dialer. It has one connection to each server, which carries only relayed connections.

mod balancer;
mod groups;
mod lifecycle;
mod link;
mod redial;
mod relayed;
mod replica;
mod store;
mod transport;
mod watchdog;

pub use store::{CallClass, classify_call};

use crate::address::gateway_address;
use crate::ca_bundle::CaBundle;
use crate::error::{DialError, TunnelError};
use crate::error_code::Code;
use crate::frame::Kind;
use crate::hub::TunnelDeps;
use crate::identity::{Credentials, Identity, Protocol};
use crate::interface::{AgentEvents, Body, Transport, TunnelIo, Uplink};
use crate::quic::{BACKLOG_LIMITS, Connector, QuicBacklogs, VerifiedPath};
use crate::settings::Settings;
use crate::wire::{self, DialHead, ReplicaState, StoreHead};
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::Timestamp;
use hanse_api::fleet::server_list::{MAX_SERVERS, ServerEndpoint};
use hanse_base::backoff::Backoff;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::TaskKind;
use lifecycle::LinkEnd;
use link::Link;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Minimum delay before reconnecting after another agent with the same certificate took over. It keeps the two from
/// displacing each other many times a second.
const SUPERSEDED_BACKOFF: Duration = Duration::from_secs(5);

/// A server to connect to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerAddress {
    /// Name of the server, which its certificate must contain.
    pub name: String,
    /// Host and UDP port, or empty if they are not known.
    pub address: String,
}

/// The servers to stay connected to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Servers {
    /// All servers.
    pub all: Vec<ServerAddress>,
    /// Names of the servers that get store calls and reports while they are healthy.
    pub preferred: BTreeSet<String>,
    /// Key hashes of removed servers ([`hanse_crypto::pki::cert_key_sha256`]). A peer that presents one of these keys
    /// is rejected.
    pub revoked_keys: BTreeSet<String>,
    /// Key hash of each server, by name. A server that is not listed here is trusted on its certificate alone.
    pub keys: BTreeMap<String, String>,
    /// TCP `host:port` of each server's gateway, by name. It is used when UDP does not reach the server.
    pub gateways: BTreeMap<String, String>,
    /// An `https://` URL that leads to any of the servers. With it, `all` may be empty.
    pub url: Option<String>,
}

impl Servers {
    /// Returns the first [`MAX_SERVERS`] of `endpoints` that have a tunnel, with their addresses.
    pub fn from_endpoints<'a>(endpoints: impl IntoIterator<Item = &'a ServerEndpoint>) -> Self {
        let mut servers = Self::default();
        for endpoint in endpoints
            .into_iter()
            .filter(|endpoint| !endpoint.tunnel.is_empty())
            .take(MAX_SERVERS)
        {
            let name = endpoint.name.clone();
            let address = endpoint.tunnel.clone();
            if !endpoint.gateway.is_empty() {
                servers.gateways.insert(name.clone(), endpoint.gateway.clone());
            }
            servers.all.push(ServerAddress { name, address });
        }
        servers
    }

    /// Returns every address that [`crate::enrol()`] can try, the URL first.
    pub fn enrolment_addresses(&self) -> Vec<String> {
        let gateways = self.all.iter().filter_map(|server| self.gateways.get(&server.name));
        let tcp = self
            .url
            .iter()
            .cloned()
            .chain(gateways.map(|gateway| format!("https://{gateway}")));
        tcp.chain(self.all.iter().map(|server| server.address.clone()))
            .collect()
    }

    /// Returns the UDP address and the gateway of the server `name`, as far as they are known.
    fn addresses_of(&self, name: &str) -> (Option<String>, Option<String>) {
        let server = self
            .all
            .iter()
            .find(|server| server.name == name && !server.address.is_empty());
        (
            server.map(|server| server.address.clone()),
            self.gateways.get(name).cloned(),
        )
    }

    /// Returns the `host:port` of the URL.
    fn balancer(&self) -> Option<String> {
        gateway_address(self.url.as_ref()?).ok()
    }

    /// Returns true if the server `name` is known to have another key than `key`.
    fn has_other_key(&self, name: &str, key: &str) -> bool {
        self.keys.get(name).is_some_and(|pinned| pinned != key)
    }

    /// Returns true if the server at the other end of `link` has not been removed.
    fn is_current(&self, link: &Link) -> bool {
        self.all.iter().any(|server| server.name == link.server)
            && !self.revoked_keys.contains(&link.key)
            && !self.has_other_key(&link.server, &link.key)
    }

    fn check(&self) -> Result<(), TunnelError> {
        let count = self.all.len();
        if let Some(Err(problem)) = self.url.as_deref().map(gateway_address) {
            return Err(TunnelError::credentials("reading the URL of the servers")(
                problem.to_owned(),
            ));
        }
        if count <= MAX_SERVERS && (count > 0 || self.url.is_some()) {
            return Ok(());
        }
        Err(TunnelError::Credentials {
            what: "reading the list of servers",
            reason: format!("between 1 and {MAX_SERVERS} servers must be given, not {count}"),
        })
    }
}

/// Configuration of a [`Dialer`].
#[derive(Debug)]
pub struct DialerConfig {
    /// Initial set of servers. [`Dialer::set_servers`] changes it.
    pub servers: Servers,
    /// The key and certificate, which must have the identity of an agent or of a node.
    pub credentials: Credentials,
    /// Version of the binary, reported to servers.
    pub version: String,
    /// Enables connections for store calls. Agents that host no control plane with the `process` driver do not need
    /// them.
    pub store: bool,
    /// Source address for connections, or `None` for any.
    pub local: Option<IpAddr>,
    /// Transport settings.
    pub settings: Settings,
}

/// Status of a live connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// Name of the server.
    pub server: String,
    /// Protocol of the connection.
    pub protocol: Protocol,
    /// Transport that the connection uses now.
    pub transport: Transport,
    /// Time at which the connection was established.
    pub connected_at: Timestamp,
    /// Smoothed round-trip time.
    pub rtt: Duration,
    /// True if the server is shutting down.
    pub draining: bool,
    /// True if the connection has been silent for long enough to be suspect.
    pub suspect: bool,
    /// Version of the server's binary.
    pub version: String,
}

/// State shared by the dialer's tasks.
struct Inner {
    identity: Identity,
    boot_id: String,
    replica: String,
    state: watch::Sender<ReplicaState>,
    highest_term: AtomicU64,
    // The requests and relayed connections that servers have opened.
    exchanges: TaskTracker,
    backlogs: QuicBacklogs,
    version: String,
    servers: RwLock<Servers>,
    // Cancelling a server's token ends its connection tasks.
    connected_to: Mutex<BTreeMap<String, CancellationToken>>,
    waiters: balancer::Waiters,
    store: bool,
    settings: Settings,
    deps: TunnelDeps,
    connector: RwLock<Arc<Connector>>,
    events: Arc<dyn AgentEvents>,
    links: RwLock<Vec<Arc<Link>>>,
    // Incremented when a link is added or removed, changes its suspect state or starts draining, and when a
    // replica's term or acknowledgement arrives.
    changed: watch::Sender<u64>,
    revoked: watch::Sender<bool>,
    reports: watch::Sender<Option<Bytes>>,
    // Dropping a sender ends the task that delivers its reports.
    regional_reports: Mutex<BTreeMap<u32, watch::Sender<Option<Bytes>>>>,
    certificates: watch::Sender<Bytes>,
    trusted: watch::Sender<CaBundle>,
    next_link: AtomicU64,
    // Monotonic time at which the last round of leader probes ended. The lock is held during a round.
    last_probe_round: [futures::lock::Mutex<Duration>; groups::SLOTS],
    groups: groups::Groups,
}

/// The agent's end of all tunnels. Cheap to clone.
#[derive(Clone)]
pub struct Dialer {
    inner: Arc<Inner>,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer")
            .field("identity", &self.inner.identity)
            .finish_non_exhaustive()
    }
}

impl Dialer {
    /// Starts connecting, and keeps the connections up until [`Phase::Agents`] of the process's shutdown.
    ///
    /// # Errors
    ///
    /// Returns an error if the credentials are not a valid agent's, the number of servers is out of range, or the URL
    /// is invalid.
    pub fn start(config: DialerConfig, deps: TunnelDeps, events: Arc<dyn AgentEvents>) -> Result<Self, TunnelError> {
        Self::start_replica(config, "", deps, events)
    }

    /// Like [`Self::start`], for one of several processes that share the credentials. Each needs its own `name`.
    ///
    /// # Errors
    ///
    /// Also returns an error unless the name has at most 256 visible ASCII characters.
    pub fn start_replica(
        config: DialerConfig,
        name: &str,
        deps: TunnelDeps,
        events: Arc<dyn AgentEvents>,
    ) -> Result<Self, TunnelError> {
        wire::check_name(Kind::Hello, "the replica's name", name)?;
        let identity = own_identity(&config.credentials)?;
        config.servers.check()?;
        let connector = Connector::new(&config.credentials, &config.settings, config.local)?;

        let inner = Arc::new(Inner {
            identity,
            boot_id: deps.rng.uuid(),
            replica: name.to_owned(),
            state: watch::Sender::default(),
            highest_term: AtomicU64::new(0),
            exchanges: TaskTracker::new(),
            backlogs: QuicBacklogs::new(BACKLOG_LIMITS),
            version: config.version,
            servers: RwLock::default(),
            connected_to: Mutex::default(),
            waiters: balancer::Waiters::default(),
            store: config.store,
            settings: config.settings,
            deps,
            connector: RwLock::new(Arc::new(connector)),
            events,
            links: RwLock::default(),
            changed: watch::Sender::new(0),
            revoked: watch::Sender::new(false),
            reports: watch::Sender::new(None),
            regional_reports: Mutex::default(),
            certificates: watch::Sender::default(),
            trusted: watch::Sender::new(config.credentials.ca.clone()),
            next_link: AtomicU64::new(1),
            last_probe_round: Default::default(),
            groups: groups::Groups::default(),
        });

        inner.spawn_tasks();
        inner.set_servers(config.servers);
        Ok(Self { inner })
    }

    /// Replaces the set of servers. Calls in flight to removed servers may fail.
    ///
    /// # Errors
    ///
    /// Returns an error if the number of servers is out of range.
    pub fn set_servers(&self, servers: Servers) -> Result<(), TunnelError> {
        servers.check()?;
        self.inner.set_servers(servers);
        Ok(())
    }

    /// Checks that `credentials` can replace the current ones.
    ///
    /// # Errors
    ///
    /// Returns an error if the credentials are invalid or belong to another cluster.
    pub fn check_credentials(&self, credentials: &Credentials) -> Result<(), TunnelError> {
        let identity = own_identity(credentials)?;
        if identity != self.inner.identity {
            return Err(TunnelError::Identity {
                reason: format!("the new certificate is for {identity}, not {}", self.inner.identity),
            });
        }
        Ok(())
    }

    /// Uses new credentials for future connections. Existing connections are unaffected. The caller must have stored
    /// them, because this confirms their CA bundle to the servers.
    ///
    /// # Errors
    ///
    /// Returns an error if the credentials are invalid or belong to another cluster.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), TunnelError> {
        self.check_credentials(credentials)?;
        let connector = self
            .inner
            .connector()
            .with_credentials(credentials, &self.inner.settings)?;
        *self.inner.connector.write() = Arc::new(connector);
        self.inner.trusted.send_replace(credentials.ca.clone());
        Ok(())
    }

    /// Returns a receiver of the latest renewed certificate (PEM) that a server has sent. It is empty before the first
    /// one. The caller validates and stores it, and passes it to [`Self::renew`].
    pub fn certificates(&self) -> watch::Receiver<Bytes> {
        self.inner.certificates.subscribe()
    }

    /// Returns a receiver that is true if a server has rejected the agent as revoked since its last successful
    /// connection.
    pub fn revoked(&self) -> watch::Receiver<bool> {
        self.inner.revoked.subscribe()
    }

    /// Returns a receiver of the CAs in the current credentials.
    pub fn trusted_cas(&self) -> watch::Receiver<CaBundle> {
        self.inner.trusted.subscribe()
    }

    /// Declares whether the agent is idle, which means that it hosts no awake tenant cluster. An idle agent sends
    /// keep-alives at [`Settings::idle_keep_alive`], and both ends wait that much longer. Initially, it is not idle.
    pub fn set_idle(&self, is_idle: bool) {
        self.inner
            .state
            .send_if_modified(|state| std::mem::replace(&mut state.is_idle, is_idle) != is_idle);
    }

    /// Returns the live connections.
    pub fn connections(&self) -> Vec<ConnectionInfo> {
        self.inner.links.read().iter().map(|link| link.info()).collect()
    }

    /// Returns a receiver that is notified whenever a connection opens, closes, or changes its health.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }
}

/// Returns the identity in an agent's or a node's credentials, after checking that the key matches the certificate.
fn own_identity(credentials: &Credentials) -> Result<Identity, TunnelError> {
    let identity @ (Identity::Agent(_) | Identity::Node(_)) = credentials.identity()? else {
        return Err(TunnelError::Identity {
            reason: "the tunnel's own certificate is not an agent's or a node's".into(),
        });
    };
    if !credentials.key_matches() {
        return Err(TunnelError::Identity {
            reason: "the tunnel's own certificate is for another key".into(),
        });
    }
    Ok(identity)
}

#[async_trait]
impl Uplink for Dialer {
    async fn store_call(&self, head: StoreHead, body: Body) -> Result<http::Response<Body>, TunnelError> {
        self.inner.store_call(head, body).await
    }

    fn report(&self, report: Bytes) {
        self.inner.reports.send_replace(Some(report));
    }

    fn report_to_registries(&self, by_group: BTreeMap<u32, Bytes>) {
        let mut senders = self.inner.regional_reports.lock();
        senders.retain(|group, _| by_group.contains_key(group));
        for (group, report) in by_group {
            let sender = senders.entry(group).or_insert_with(|| {
                let (sender, reports) = watch::channel(None);
                self.inner.spawn_reports(Some(group), reports);
                sender
            });
            sender.send_replace(Some(report));
        }
    }

    async fn dial(&self, head: DialHead) -> Result<TunnelIo, DialError> {
        self.inner.dial(&head).await
    }
}

/// Removes a link from the list when dropped, however its connection ended.
struct LinkGuard<'a> {
    inner: &'a Inner,
    id: u64,
}

impl Drop for LinkGuard<'_> {
    fn drop(&mut self) {
        self.inner.links.write().retain(|link| link.id != self.id);
        self.inner.notify_changed();
    }
}

impl Inner {
    fn notify_changed(&self) {
        self.changed.send_modify(|n| *n += 1);
    }

    /// Returns the protocol of the connection that every server gets.
    fn main_protocol(&self) -> Protocol {
        if matches!(self.identity, Identity::Node(_)) {
            Protocol::Node
        } else {
            Protocol::Control
        }
    }

    /// Returns true if `error` suggests that this agent has missed a rotation of the CA. Anyone on the network path can
    /// cause such an error, so a node, which would exit, only logs the remedy.
    fn must_enrol_again(&self, error: &TunnelError) -> bool {
        if !error.is_unknown_ca() || !self.links.read().is_empty() {
            return false;
        }
        let is_agent = matches!(self.identity, Identity::Agent(_));
        if !is_agent {
            tracing::error!(
                "the server has another CA than this node; if the CA was rotated while the node was offline, delete \
                 its node claim and join again"
            );
        }
        is_agent
    }

    fn protocols(&self) -> impl Iterator<Item = Protocol> {
        std::iter::once(self.main_protocol()).chain(self.store.then_some(Protocol::Store))
    }

    fn stopping(&self) -> CancellationToken {
        self.deps.supervisor.shutdown_token().phase(Phase::Agents)
    }

    fn links_of(&self, protocol: Protocol) -> Vec<Arc<Link>> {
        self.links
            .read()
            .iter()
            .filter(|link| link.protocol == protocol)
            .map(Arc::clone)
            .collect()
    }

    fn connector(&self) -> Arc<Connector> {
        Arc::clone(&self.connector.read())
    }

    /// Connects to new servers, and disconnects from those that are no longer in `servers`.
    fn set_servers(self: &Arc<Self>, servers: Servers) {
        self.update_servers(|current| {
            *current = servers;
            true
        });
    }

    /// Modifies the servers, and applies the result if `modify` returns true. New addresses apply to the next attempt.
    fn update_servers(self: &Arc<Self>, modify: impl FnOnce(&mut Servers) -> bool) {
        let mut connected_to = self.connected_to.lock();
        if !modify(&mut self.servers.write()) {
            return;
        }

        let servers = self.servers.read().clone();
        for link in self.links.read().iter() {
            if servers.has_other_key(&link.server, &link.key) {
                link.conn.close(Code::PolicyDenied, "not the key of this server");
            }
        }

        let all: BTreeSet<String> = servers.all.iter().map(|server| server.name.clone()).collect();
        connected_to.retain(|server, removed| {
            let stays = all.contains(server);
            if !stays {
                tracing::info!(server, "disconnecting from a removed server");
                removed.cancel();
            }
            stays
        });
        for server in all {
            connected_to.entry(server).or_insert_with_key(|server| {
                let removed = CancellationToken::new();
                self.connect_to(server, &removed);
                removed
            });
        }

        drop(connected_to);
        self.notify_changed();
    }

    fn connect_to(self: &Arc<Self>, server: &str, removed: &CancellationToken) {
        for protocol in self.protocols() {
            let dialer = Arc::clone(self);
            let server = server.to_owned();
            let removed = removed.clone();
            let name = format!("tunnel {} {server}", protocol.name());
            self.deps.supervisor.spawn(TaskKind::Session, name, async move {
                dialer.maintain_connection(&server, protocol, &removed).await;
                Ok(())
            });
        }
    }

    fn spawn_reports(self: &Arc<Self>, group: Option<u32>, reports: watch::Receiver<Option<Bytes>>) {
        let dialer = Arc::clone(self);
        self.deps
            .supervisor
            .spawn(TaskKind::Session, "tunnel reports", async move {
                dialer.deliver_reports(group, reports).await;
                Ok(())
            });
    }

    fn spawn_tasks(self: &Arc<Self>) {
        let supervisor = &self.deps.supervisor;
        self.spawn_reports(None, self.reports.subscribe());

        let dialer = Arc::clone(self);
        supervisor.spawn(TaskKind::Session, "tunnel backlogs", async move {
            let relieving = dialer.backlogs.run(&*dialer.deps.clock);
            dialer.stopping().run_until_cancelled(relieving).await;
            Ok(())
        });

        for protocol in self.protocols() {
            let dialer = Arc::clone(self);
            supervisor.spawn(TaskKind::Session, "tunnel load balancer", async move {
                dialer
                    .stopping()
                    .run_until_cancelled(balancer::run(&dialer, protocol))
                    .await;
                Ok(())
            });
        }
    }

    /// Maintains one connection, reconnecting with backoff, until `removed` is cancelled.
    async fn maintain_connection(self: Arc<Self>, server: &str, protocol: Protocol, removed: &CancellationToken) {
        let mut backoff = redial::Redial::new(self.settings.backoff);
        let stopping = self.stopping();
        let mut offered = None;
        loop {
            let began = self.deps.clock.mono();
            let end = self.connect_and_serve(server, protocol, offered.take(), removed).await;
            if removed.is_cancelled() || stopping.is_cancelled() {
                return;
            }

            let is_revoked = match &end {
                Ok(end) => end.revoked,
                Err(error) => matches!(error, TunnelError::Revoked { .. }) || self.must_enrol_again(error),
            };
            if is_revoked {
                self.set_revoked(true);
            }

            if self.deps.clock.mono().saturating_sub(began) >= self.settings.stable_after {
                backoff.reset();
            }
            let is_first_attempt = backoff.is_first();
            let mut wait = backoff.next(end.as_ref().err(), &*self.deps.rng);
            match &end {
                Ok(end) => {
                    tracing::info!(server, protocol = protocol.name(), reason = end.message, "disconnected");
                    // Add jitter, so that the agents of a restarting server do not all reconnect at once.
                    wait += end.reconnect_delay.mul_f64(0.5 + self.deps.rng.unit());
                    if end.superseded {
                        wait = wait.max(SUPERSEDED_BACKOFF);
                    }
                }
                Err(error) if is_first_attempt => {
                    tracing::warn!(server, protocol = protocol.name(), %error, "cannot connect; retrying");
                }
                Err(error) => {
                    tracing::debug!(server, protocol = protocol.name(), %error, "cannot connect");
                }
            }

            let is_superseded = end.is_ok_and(|end| end.superseded);
            tokio::select! {
                () = stopping.cancelled() => return,
                () = removed.cancelled() => return,
                path = self.waiters.wait(server, protocol), if !is_superseded => offered = Some(path),
                () = self.deps.clock.sleep(wait) => {}
            }
        }
    }

    async fn connect_and_serve(
        self: &Arc<Self>,
        server: &str,
        protocol: Protocol,
        offered: Option<VerifiedPath>,
        removed: &CancellationToken,
    ) -> Result<LinkEnd, TunnelError> {
        let stopping = self.stopping();
        let cancelled = || TunnelError::NotConnected {
            peer: server.to_owned(),
        };
        let (link, control) = tokio::select! {
            linked = Box::pin(lifecycle::connect(self, server, protocol, offered)) => linked?,
            () = removed.cancelled() => return Err(cancelled()),
            () = stopping.cancelled() => return Err(cancelled()),
        };

        self.set_revoked(false);
        self.links.write().push(Arc::clone(&link));
        let _guard = LinkGuard {
            inner: self,
            id: link.id,
        };
        self.notify_changed();

        tracing::info!(
            server,
            protocol = protocol.name(),
            transport = link.conn.transport().name(),
            "connected"
        );

        let mut serving = std::pin::pin!(lifecycle::serve(self, &link, control, removed));
        if let Some(end) = stopping.run_until_cancelled(&mut serving).await {
            return Ok(end);
        }
        link.conn.shut_down(&*self.deps.clock).await;
        Err(cancelled())
    }

    /// Records whether a server has rejected the agent as revoked. Receivers are notified only of a change.
    fn set_revoked(&self, is_revoked: bool) {
        self.revoked
            .send_if_modified(|flag| std::mem::replace(flag, is_revoked) != is_revoked);
    }

    /// Delivers the latest report, to a preferred server if possible, and retries until a server has acknowledged it.
    async fn deliver_reports(&self, group: Option<u32>, mut reports: watch::Receiver<Option<Bytes>>) {
        let mut voter = None;
        let mut changed = self.changed.subscribe();
        let stopping = self.stopping();
        let (min, max) = self.settings.backoff;
        let mut backoff = Backoff::new(min, max);

        loop {
            let report = reports.borrow_and_update().clone();
            let delivered = match report {
                Some(report) => self.deliver(group, &report, &mut voter).await,
                None => true,
            };

            let retry = async {
                if delivered {
                    std::future::pending::<()>().await;
                }
                let wait = backoff.next(&*self.deps.rng);
                tokio::select! {
                    () = self.deps.clock.sleep(wait) => {}
                    // This fails only if the dialer has been dropped, which cannot happen while this loop runs.
                    _changed = changed.changed() => {}
                }
            };
            tokio::select! {
                () = stopping.cancelled() => return,
                new = reports.changed() => if new.is_err() { return },
                () = retry => {}
            }
            if delivered {
                backoff.reset();
            }
        }
    }

    /// Tries one server after another. `voter` is the link that last accepted a report for the regional `group`.
    async fn deliver(&self, group: Option<u32>, report: &Bytes, voter: &mut Option<u64>) -> bool {
        let mut links = self.links_of(Protocol::Control);
        links.sort_by_key(|link| {
            (
                link.is_draining(),
                *voter != Some(link.id),
                !self.prefers(link),
                link.conn.rtt(),
            )
        });
        for link in links {
            match lifecycle::send_report(self, &link, group, report.clone()).await {
                Ok(()) => {
                    *voter = group.map(|_| link.id);
                    return true;
                }
                Err(error) => {
                    tracing::debug!(server = link.server, %error, "failed to deliver a report; trying the next server")
                }
            }
        }
        false
    }

    fn prefers(&self, link: &Link) -> bool {
        self.servers.read().preferred.contains(&link.server)
    }
}
