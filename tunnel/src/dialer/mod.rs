//! The agent's side: stays connected to all servers, serves what they ask, and reaches any of them.
//!
//! To each server there are two connections: one for users' requests, which lives through short faults, and one for store calls,
//! on which a dead server is noticed fast. Store calls use the preferred server, or else the nearest that shows signs of life.

mod link;
mod store;
mod watchdog;

pub use store::{CallClass, classify_call};
pub use watchdog::suspect_after;

use crate::api::{AgentEvents, Body, Uplink};
use crate::error::TunnelError;
use crate::hub::Parts;
use crate::identity::{Credentials, Identity, Protocol};
use crate::quic::Connector;
use crate::settings::Settings;
use crate::wire::StoreHead;
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::Timestamp;
use hanse_api::members::SERVERS_MAX;
use hanse_runtime::backoff::Backoff;
use hanse_runtime::shutdown::Phase;
use hanse_runtime::supervisor::TaskKind;
use link::{Link, LinkEnd};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// An agent that was pushed out by another with the same certificate does not come back sooner, so that the two do not take turns
/// many times a second.
const SUPERSEDED_WAIT: Duration = Duration::from_secs(5);

/// A server to connect to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerAddress {
    /// Its name, which its certificate must carry.
    pub name: String,
    /// Host and UDP port.
    pub address: String,
}

/// Whom to stay connected to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Servers {
    /// All servers.
    pub all: Vec<ServerAddress>,
    /// Names of those that get store calls and reports while they live.
    pub preferred: BTreeSet<String>,
    /// Keys of servers that were removed ([`hanse_runtime::pki::cert_key_sha256`]): whoever shows one is no server.
    pub refused_keys: BTreeSet<String>,
}

impl Servers {
    fn check(&self) -> Result<(), TunnelError> {
        let count = self.all.len();
        if (1..=SERVERS_MAX).contains(&count) {
            return Ok(());
        }
        Err(TunnelError::Credentials {
            what: "reading the list of servers",
            fault: format!("between 1 and {SERVERS_MAX} servers must be given, not {count}"),
        })
    }
}

/// What a dialer needs to start.
#[derive(Debug)]
pub struct DialerConfig {
    /// Whom to stay connected to at first; [`Dialer::follow`] changes it.
    pub servers: Servers,
    /// The agent's key and certificate, with an agent's identity.
    pub credentials: Credentials,
    /// Version of the program, told to servers.
    pub version: String,
    /// Whether to keep connections for store calls. Agents that host no control plane by `process` do without.
    pub store: bool,
    /// The address to dial from; any when not given.
    pub local: Option<IpAddr>,
    /// Numbers of the transport.
    pub settings: Settings,
}

/// A live connection, for status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// Name of the server.
    pub server: String,
    /// What it carries.
    pub protocol: Protocol,
    /// Since when.
    pub since: Timestamp,
    /// Smoothed round trip.
    pub rtt: Duration,
    /// Whether the server shuts down.
    pub draining: bool,
    /// Whether it has been silent for suspiciously long.
    pub suspect: bool,
    /// Version of the server's program.
    pub version: String,
}

/// State shared by the dialer's tasks.
struct Inner {
    cluster: String,
    boot_id: String,
    version: String,
    servers: RwLock<Servers>,
    // A connection's tasks end with its token.
    connected_to: Mutex<BTreeMap<ServerAddress, CancellationToken>>,
    store: bool,
    local: Option<IpAddr>,
    settings: Settings,
    parts: Parts,
    connector: RwLock<Arc<Connector>>,
    events: Arc<dyn AgentEvents>,
    links: RwLock<Vec<Arc<Link>>>,
    // Bumped when a link comes, goes, becomes suspect or drains.
    changed: watch::Sender<u64>,
    revoked: watch::Sender<bool>,
    reports: watch::Sender<Option<Bytes>>,
    next_link: AtomicU64,
    // When the servers were last asked who serves, on the clock's `mono`. Held while they are.
    asked_around: futures::lock::Mutex<Duration>,
}

/// The agent's end of all tunnels. Cheap to clone.
#[derive(Clone)]
pub struct Dialer {
    inner: Arc<Inner>,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer")
            .field("cluster", &self.inner.cluster)
            .finish_non_exhaustive()
    }
}

impl Dialer {
    /// Starts to connect, and goes on until [`Phase::Agents`] of the process's shutdown.
    pub fn start(config: DialerConfig, parts: Parts, events: Arc<dyn AgentEvents>) -> Result<Self, TunnelError> {
        let cluster = own_cluster(&config.credentials)?;
        config.servers.check()?;
        let connector = Connector::new(&config.credentials, &config.settings, config.local)?;
        let inner = Arc::new(Inner {
            cluster,
            boot_id: parts.rng.uuid(),
            version: config.version,
            servers: RwLock::default(),
            connected_to: Mutex::default(),
            store: config.store,
            local: config.local,
            settings: config.settings,
            parts,
            connector: RwLock::new(Arc::new(connector)),
            events,
            links: RwLock::default(),
            changed: watch::Sender::new(0),
            revoked: watch::Sender::new(false),
            reports: watch::Sender::new(None),
            next_link: AtomicU64::new(1),
            asked_around: futures::lock::Mutex::default(),
        });
        inner.spawn_tasks();
        inner.follow(config.servers);
        Ok(Self { inner })
    }

    /// Stays connected to these servers from now on. Calls that are under way at others may end.
    pub fn follow(&self, servers: Servers) -> Result<(), TunnelError> {
        servers.check()?;
        self.inner.follow(servers);
        Ok(())
    }

    /// Shows another certificate from now on; connections that are there stay. It must be of the same cluster.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), TunnelError> {
        let cluster = own_cluster(credentials)?;
        if cluster != self.inner.cluster {
            return Err(TunnelError::Identity {
                fault: format!(
                    "the new certificate is of cluster {cluster}, not {}",
                    self.inner.cluster
                ),
            });
        }
        let connector = Connector::new(credentials, &self.inner.settings, self.inner.local)?;
        *self.inner.connector.write() = Arc::new(connector);
        Ok(())
    }

    /// Whether a server refused the agent as revoked since one last took it.
    pub fn revoked(&self) -> watch::Receiver<bool> {
        self.inner.revoked.subscribe()
    }

    /// The live connections.
    pub fn connections(&self) -> Vec<ConnectionInfo> {
        self.inner.links.read().iter().map(|link| link.info()).collect()
    }

    /// Changes whenever a connection comes, goes, or changes its health.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }
}

/// The cluster that the credentials speak for, if they are an agent's and whole.
fn own_cluster(credentials: &Credentials) -> Result<String, TunnelError> {
    let Identity::Agent(cluster) = credentials.identity()? else {
        return Err(TunnelError::Identity {
            fault: "the tunnel's own certificate is not an agent's".into(),
        });
    };
    if !credentials.key_fits() {
        return Err(TunnelError::Identity {
            fault: "the tunnel's own certificate is for another key".into(),
        });
    }
    Ok(cluster)
}

#[async_trait]
impl Uplink for Dialer {
    async fn store_call(&self, head: StoreHead, body: Body) -> Result<http::Response<Body>, TunnelError> {
        self.inner.store_call(head, body).await
    }

    fn report(&self, report: Bytes) {
        self.inner.reports.send_replace(Some(report));
    }
}

/// Takes the link out of the list when its connection is over, however that came.
struct Listed<'a> {
    inner: &'a Inner,
    id: u64,
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.inner.links.write().retain(|link| link.id != self.id);
        self.inner.bump();
    }
}

impl Inner {
    fn bump(&self) {
        self.changed.send_modify(|n| *n += 1);
    }

    fn stopping(&self) -> CancellationToken {
        self.parts.supervisor.shutdown_token().phase(Phase::Agents)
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

    /// Connects to those that are new, and leaves those that are not among `servers` any more.
    fn follow(self: &Arc<Self>, servers: Servers) {
        let mut connected_to = self.connected_to.lock();
        let all: BTreeSet<ServerAddress> = servers.all.iter().cloned().collect();
        *self.servers.write() = servers;
        connected_to.retain(|server, gone| {
            let stays = all.contains(server);
            if !stays {
                tracing::info!(server = server.name, address = server.address, "no server any more");
                gone.cancel();
            }
            stays
        });
        for server in all {
            connected_to.entry(server).or_insert_with_key(|server| {
                let gone = CancellationToken::new();
                self.connect_to(server, &gone);
                gone
            });
        }
        drop(connected_to);
        self.bump();
    }

    fn connect_to(self: &Arc<Self>, server: &ServerAddress, gone: &CancellationToken) {
        let protocols = [Some(Protocol::Control), self.store.then_some(Protocol::Store)];
        for protocol in protocols.into_iter().flatten() {
            let (dialer, server, gone) = (Arc::clone(self), server.clone(), gone.clone());
            let name = format!("tunnel {} {}", protocol.name(), server.name);
            self.parts.supervisor.spawn(TaskKind::Session, name, async move {
                dialer.keep(&server, protocol, &gone).await;
                Ok(())
            });
        }
    }

    fn spawn_tasks(self: &Arc<Self>) {
        let supervisor = &self.parts.supervisor;
        let reporting = Arc::clone(self);
        supervisor.spawn(TaskKind::Session, "tunnel reports", async move {
            reporting.deliver_reports().await;
            Ok(())
        });
        let leaving = Arc::clone(self);
        supervisor.spawn(TaskKind::Session, "tunnel farewell", async move {
            leaving.stopping().cancelled().await;
            leaving.connector().close(&*leaving.parts.clock).await;
            Ok(())
        });
    }

    /// Keeps one connection, dialing again with growing waits, until the server is `gone`.
    async fn keep(self: Arc<Self>, server: &ServerAddress, protocol: Protocol, gone: &CancellationToken) {
        let (min, max) = self.settings.backoff;
        let mut backoff = Backoff::new(min, max);
        let stopping = self.stopping();
        loop {
            let began = self.parts.clock.mono();
            let end = tokio::select! {
                () = stopping.cancelled() => return,
                end = self.connect_and_serve(server, protocol, gone) => end,
            };
            if gone.is_cancelled() {
                return;
            }
            let refused = match &end {
                Ok(end) => end.revoked,
                Err(error) => matches!(error, TunnelError::Revoked { .. }),
            };
            if refused {
                self.revoked.send_if_modified(|known| !std::mem::replace(known, true));
            }
            if self.parts.clock.mono().saturating_sub(began) >= self.settings.stable_after {
                backoff.reset();
            }
            let first = backoff.tries() == 0;
            let mut wait = backoff.next(&*self.parts.rng);
            match &end {
                Ok(end) => {
                    tracing::info!(
                        server = server.name,
                        protocol = protocol.name(),
                        why = end.text,
                        "disconnected"
                    );
                    // Not all agents of a server that restarts come back at the same moment.
                    wait += end.stay_away.mul_f64(0.5 + self.parts.rng.unit());
                    if end.superseded {
                        wait = wait.max(SUPERSEDED_WAIT);
                    }
                }
                Err(error) if first => {
                    tracing::warn!(server = server.name, protocol = protocol.name(), %error, "cannot connect; trying on");
                }
                Err(error) => {
                    tracing::debug!(server = server.name, protocol = protocol.name(), %error, "cannot connect");
                }
            }
            tokio::select! {
                () = stopping.cancelled() => return,
                () = gone.cancelled() => return,
                () = self.parts.clock.sleep(wait) => {}
            }
        }
    }

    async fn connect_and_serve(
        self: &Arc<Self>,
        server: &ServerAddress,
        protocol: Protocol,
        gone: &CancellationToken,
    ) -> Result<LinkEnd, TunnelError> {
        let (link, control) = tokio::select! {
            linked = link::connect(self, server, protocol) => linked?,
            () = gone.cancelled() => return Err(TunnelError::NotConnected { peer: server.name.clone() }),
        };
        self.revoked.send_if_modified(|known| std::mem::replace(known, false));
        self.links.write().push(Arc::clone(&link));
        let _listed = Listed {
            inner: self,
            id: link.id,
        };
        self.bump();
        tracing::info!(server = server.name, protocol = protocol.name(), "connected");
        Ok(link::serve(self, &link, control, gone).await)
    }

    /// Hands the latest report to a server, the preferred one if it takes it, and tries on until one has it.
    async fn deliver_reports(&self) {
        let mut reports = self.reports.subscribe();
        let mut changed = self.changed.subscribe();
        let stopping = self.stopping();
        let (min, max) = self.settings.backoff;
        let mut backoff = Backoff::new(min, max);
        loop {
            let report = reports.borrow_and_update().clone();
            let delivered = match report {
                Some(report) => self.deliver(&report).await,
                None => true,
            };
            let again = async {
                if delivered {
                    std::future::pending::<()>().await;
                }
                let wait = backoff.next(&*self.parts.rng);
                tokio::select! {
                    () = self.parts.clock.sleep(wait) => {}
                    // Fails only when the dialer is gone, and then this loop is too.
                    _changed = changed.changed() => {}
                }
            };
            tokio::select! {
                () = stopping.cancelled() => return,
                new = reports.changed() => if new.is_err() { return },
                () = again => {}
            }
            if delivered {
                backoff.reset();
            }
        }
    }

    async fn deliver(&self, report: &Bytes) -> bool {
        let mut links = self.links_of(Protocol::Control);
        links.sort_by_key(|link| (link.is_draining(), !self.prefers(link), link.conn.rtt()));
        for link in links {
            match link::report(self, &link, report).await {
                Ok(()) => return true,
                Err(error) => {
                    tracing::debug!(server = link.server, %error, "a report was not taken; trying the next server")
                }
            }
        }
        false
    }

    fn prefers(&self, link: &Link) -> bool {
        self.servers.read().preferred.contains(&link.server)
    }
}
