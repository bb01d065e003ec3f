//! The tenant store as a TLS Service, for control planes that run in pods
//! (docs/design/control-planes.md#the-store-service).
//!
//! A client certificate names one key space and one host epoch. It is accepted only while the runtime holds the
//! matching [`StoreGrant`], so certificates need no revocation. Calls are forwarded as by [`super::socket`].
//!
//! A certificate that also names an egress selector leads to the tenant's egress proxy, and not to its key space.

mod handshakes;
mod in_cluster;

use super::key_space::KeySpace;
use super::socket::{Forwarder, Leaders};
use crate::connected_cluster::host_secrets::{Files, add_pair};
use crate::error::AgentError;
use crate::metrics::StoreServiceMetrics;
use crate::proxy::api_proxy::Targets;
use crate::proxy::egress::{Egress, Policy, Selector};
use handshakes::{HandshakePermit, Handshakes};
use hanse_api::Timestamp;
use hanse_api::fleet::intent::KeyPair;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_crypto::pki::{Ca, LeafSpec, cert_spec, load_certs, load_key};
use hanse_telemetry::metrics::GaugeGuard;
use hanse_tunnel::{TunnelIo, Uplink};
use parking_lot::Mutex;
use rustix::net::sockopt;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Once, OnceLock, Weak};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Port of the agent's container and of its Service. The network policy of the vCluster chart lets control planes
/// connect to this port, and does not let workloads.
pub const PORT: u16 = 8443;
/// Lifetime of the CA and its certificates, in days. vCluster reads its certificate only at startup.
const CERTIFICATE_DAYS: u32 = 3650;
/// Time limit of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between pings on an idle connection. They free the connections of a pod whose node is lost.
const KEEP_ALIVE: Duration = Duration::from_secs(120);
/// Pause after a failure to accept a connection, such as a lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(250);
/// Time for which a connection waits for its grant, which another replica of the agent may have received first.
const GRANT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time over which a drain spreads its connections, so that the other replicas stay below their limit on handshakes.
const DRAIN_SPREAD: Duration = Duration::from_secs(2);
/// Time for which a connection can finish its calls after its GOAWAY.
const DRAIN_GRACE: Duration = Duration::from_secs(4);
/// Interval between checks for a grant, and for the end of a drain.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Owner of the keys, for errors.
const OWNER: &str = "the store Service";

/// A running store Service. It stops listening when its last clone is dropped.
#[derive(Clone, Debug)]
pub struct StoreService {
    shared: Arc<Shared>,
    _stop: Arc<DropGuard>,
}

struct Shared {
    address: SocketAddr,
    ca: Ca,
    tls: TlsAcceptor,
    /// The current grants, by the URI in their certificates.
    grants: Mutex<BTreeMap<String, Weak<Grant>>>,
    uplink: Arc<dyn Uplink>,
    clock: SharedClock,
    supervisor: Supervisor,
    metrics: StoreServiceMetrics,
    draining: CancellationToken,
    stop: CancellationToken,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl StoreService {
    /// Serves `listener`, which clients reach at `advertised`. `ca` must issue no other certificates.
    ///
    /// # Errors
    ///
    /// Returns an error if `ca` cannot issue the server certificate.
    pub fn start(
        listener: TcpListener,
        advertised: SocketAddr,
        ca: Ca,
        uplink: Arc<dyn Uplink>,
        clock: SharedClock,
        supervisor: &Supervisor,
        metrics: StoreServiceMetrics,
    ) -> Result<Self, AgentError> {
        let tls = acceptor(&ca, advertised, clock.wall()).map_err(|error| AgentError::Tls {
            owner: OWNER.to_owned(),
            reason: error.to_string(),
        })?;

        let shutdown = supervisor.shutdown_token().phase(TaskKind::Session.phase());
        let stop = shutdown.child_token();
        let shared = Arc::new(Shared {
            address: advertised,
            ca,
            tls,
            grants: Mutex::default(),
            uplink,
            clock,
            supervisor: supervisor.clone(),
            metrics,
            draining: CancellationToken::new(),
            stop: stop.clone(),
        });

        shared.spawn("store Service", accept(listener, shared.clone()));
        Ok(Self {
            shared,
            _stop: Arc::new(stop.drop_guard()),
        })
    }

    /// Moves the store's clients to the other replicas, and returns when their connections are closed. The pod should
    /// have left the endpoints of the Service.
    ///
    /// An etcd client does not repeat a write that a closed connection has interrupted. After a GOAWAY, it finishes its
    /// calls and sends new ones over a new connection. Its watches resume there once the old one is closed.
    pub async fn drain(&self) {
        let shared = &self.shared;
        shared.draining.cancel();
        while shared.metrics.connections.get() > 0 {
            shared.clock.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Accepts the certificates of `tenant` at the host epoch `epoch`, until all such grants are dropped.
    pub fn grant(&self, tenant: &str, epoch: u64) -> StoreGrant {
        let service = &self.shared;
        let uri = client_uri(tenant, epoch);
        let mut grants = service.grants.lock();
        grants.retain(|_, grant| grant.strong_count() > 0);
        if let Some(grant) = grants.get(&uri).and_then(Weak::upgrade) {
            return StoreGrant(grant);
        }

        let grant = Arc::new(Grant {
            tenant: tenant.to_owned(),
            epoch,
            forwarder: Forwarder::new(tenant, epoch, service.uplink.clone(), &service.supervisor),
            started: Once::new(),
            egress: OnceLock::new(),
            service: service.clone(),
            revoked: CancellationToken::new(),
        });
        grants.insert(uri, Arc::downgrade(&grant));
        StoreGrant(grant)
    }
}

/// A control plane's access to its key space. Dropping the last clone closes its connections and rejects new ones.
#[derive(Clone, Debug)]
pub struct StoreGrant(Arc<Grant>);

#[derive(Debug)]
struct Grant {
    tenant: String,
    epoch: u64,
    forwarder: Arc<Forwarder>,
    started: Once,
    egress: OnceLock<Arc<Egress>>,
    service: Arc<Shared>,
    revoked: CancellationToken,
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.revoked.cancel();
    }
}

impl StoreGrant {
    /// Returns the ID of the key space.
    pub fn tenant(&self) -> &str {
        &self.0.tenant
    }

    /// Returns the host epoch that is sent with each call.
    pub fn epoch(&self) -> u64 {
        self.0.epoch
    }

    /// Returns true if the store has rejected the epoch, because another host has taken over the tenant.
    pub fn fenced(&self) -> bool {
        self.0.forwarder.fenced()
    }

    /// Returns the address at which control planes reach the Service.
    pub fn address(&self) -> SocketAddr {
        self.0.service.address
    }

    /// Returns the CA certificate of the Service, in PEM.
    pub fn ca_certificate(&self) -> &str {
        self.0.service.ca.cert_pem()
    }

    /// Issues a client certificate for the key space and the epoch of this grant.
    ///
    /// # Errors
    ///
    /// Returns an error if signing fails.
    pub fn issue(&self, now: Timestamp) -> Result<KeyPair, AgentError> {
        self.issue_for(client_uri(self.tenant(), self.epoch()), now)
    }

    /// Issues a client certificate for the connections of `selector` to the egress proxy.
    ///
    /// # Errors
    ///
    /// Returns an error if signing fails.
    pub fn issue_egress(&self, selector: Selector, now: Timestamp) -> Result<KeyPair, AgentError> {
        let uri = client_uri(self.tenant(), self.epoch());
        self.issue_for(format!("{uri}#{}", selector.name()), now)
    }

    /// Returns the tenant's egress proxy. The first call starts it, with `policy`.
    pub fn egress(&self, policy: &Arc<Policy>) -> &Egress {
        let start = || Egress::new(self.tenant(), policy.clone(), self.clock().clone()).in_cluster();
        self.0.egress.get_or_init(|| Arc::new(start()))
    }

    fn issue_for(&self, uri: String, now: Timestamp) -> Result<KeyPair, AgentError> {
        let spec = LeafSpec {
            common_name: "hanse store client".into(),
            uris: vec![uri],
            client: true,
            days: CERTIFICATE_DAYS,
            ..LeafSpec::default()
        };
        self.0.service.ca.issue(&spec, now).map_err(AgentError::keys(OWNER))
    }

    /// Returns the credentials for the Service: `current` if they are those of this grant, or else new ones.
    pub(crate) fn files(&self, current: Files, now: Timestamp) -> Result<Files, AgentError> {
        if current.get("ca.crt").is_some_and(|ca| ca == self.ca_certificate())
            && current.get("tls.crt").is_some_and(|cert| self.is_named_by(cert))
        {
            return Ok(current);
        }
        let mut files = Files::from([("ca.crt".into(), self.ca_certificate().to_owned())]);
        add_pair(&mut files, "tls", self.issue(now)?);
        Ok(files)
    }

    /// Returns true if `cert` (PEM) names the key space and the epoch of this grant. It does not check the signature.
    fn is_named_by(&self, cert: &str) -> bool {
        let certs = load_certs(cert).unwrap_or_default();
        let spec = certs.first().and_then(|cert| cert_spec(cert).ok());
        spec.is_some_and(|spec| spec.uris == [client_uri(self.tenant(), self.epoch())])
    }

    /// Declares whether the tenant's only writer is an API server that has not served yet. False is final.
    pub(crate) fn set_starting(&self, is_starting: bool, targets: &Arc<Targets>) {
        let forwarder = &self.0.forwarder;
        self.0.started.call_once(|| {
            if is_starting {
                forwarder.begin_startup(targets, self.clock(), true);
            }
        });
        if !is_starting {
            forwarder.end_startup();
        }
    }

    /// Rejects the writes of the two leader Leases, except those of `leaders`.
    pub(crate) fn set_leaders(&self, leaders: Leaders) {
        self.0.forwarder.set_leaders(leaders);
    }

    pub(crate) fn key_space(&self) -> KeySpace {
        self.0.forwarder.key_space(self.clock())
    }

    pub(crate) fn clock(&self) -> &SharedClock {
        &self.0.service.clock
    }
}

fn client_uri(tenant: &str, epoch: u64) -> String {
    format!("hanse://store/{tenant}/{epoch}")
}

fn acceptor(ca: &Ca, address: SocketAddr, now: Timestamp) -> Result<TlsAcceptor, BoxError> {
    let spec = LeafSpec {
        common_name: "hanse store".into(),
        ips: vec![address.ip()],
        server: true,
        days: CERTIFICATE_DAYS,
        ..LeafSpec::default()
    };
    let pair = ca.issue(&spec, now)?;

    let provider = Arc::new(default_provider());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(load_certs(ca.cert_pem())?);
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build()?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(load_certs(&pair.cert)?, load_key(&pair.key)?)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    // etcd clients do not resume sessions.
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config).into())
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let handshakes = Handshakes::default();
    while let Some(accepted) = shared.draining.run_until_cancelled(listener.accept()).await {
        match accepted {
            Ok((stream, peer)) => match handshakes.try_start(peer.ip()) {
                Some(permit) => shared.spawn("store connection", serve(shared.clone(), stream, peer, permit)),
                None => {
                    shared.metrics.over_limit.inc();
                    tracing::debug!(%peer, "rejected a store connection: too many handshakes are in progress");
                }
            },
            Err(error) => {
                tracing::warn!(%error, "failed to accept a store connection");
                shared.clock.sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// What a client certificate gives access to.
enum Access {
    Store(Arc<Forwarder>),
    Egress(Arc<Egress>, Selector),
}

async fn serve(shared: Arc<Shared>, stream: TcpStream, peer: SocketAddr, permit: HandshakePermit) {
    // The connection must not keep the grant alive.
    let (stream, access, revoked) = match Box::pin(shared.authenticate(stream)).await {
        Ok((stream, grant, access)) => (stream, access, grant.revoked.clone()),
        Err(error) => {
            shared.metrics.unauthenticated.inc();
            // Any pod can cause this, so a higher level would let it flood the log.
            tracing::debug!(%peer, %error, "rejected a store connection");
            return;
        }
    };
    drop(permit);

    let forwarder = match access {
        Access::Store(forwarder) => forwarder,
        Access::Egress(egress, selector) => {
            let serve = egress.serve_connection(TunnelIo::new(stream), selector);
            return revoked.run_until_cancelled(serve).await.unwrap_or_default();
        }
    };

    let Some(connection) = forwarder.admit() else {
        shared.metrics.over_limit.inc();
        return;
    };
    // The client may have written through another replica of the agent.
    forwarder.require_barrier();
    let _open = GaugeGuard::new(&shared.metrics.connections);

    // The client's port decides its turn in a drain, so that the connections do not all move at once.
    let turn = DRAIN_SPREAD * u32::from(peer.port() % 256) / 256;
    tokio::select! {
        biased;
        () = revoked.cancelled() => {}
        () = shared.draining_for(turn + DRAIN_GRACE) => {}
        () = connection.serve(stream, Some(KEEP_ALIVE), shared.draining_for(turn)) => {}
    }
}

impl Shared {
    /// Spawns `work`, which is dropped when the Service stops.
    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        let work = Box::pin(work);
        self.supervisor.spawn(TaskKind::Session, name, async move {
            stop.run_until_cancelled(work).await;
            Ok(())
        });
    }

    async fn draining_for(&self, duration: Duration) {
        self.draining.cancelled().await;
        self.clock.sleep(duration).await;
    }

    async fn authenticate(
        &self,
        stream: TcpStream,
    ) -> Result<(Box<TlsStream<TcpStream>>, Arc<Grant>, Access), BoxError> {
        stream.set_nodelay(true)?;
        // Egress connections have no pings.
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, KEEP_ALIVE)?;
        sockopt::set_tcp_keepintvl(&stream, HANDSHAKE_TIMEOUT)?;

        let stream = timeout(&*self.clock, HANDSHAKE_TIMEOUT, Box::pin(self.tls.accept(stream))).await??;
        let (_tcp, session) = stream.get_ref();
        let cert = session.peer_certificates().and_then(<[_]>::first);
        let spec = cert_spec(cert.ok_or("the client has no certificate")?)?;
        let uri = spec.uris.first().ok_or("the certificate names no key space")?;

        let deadline = self.clock.mono() + GRANT_TIMEOUT;
        while self.access(uri).is_err() && self.clock.mono() < deadline {
            self.clock.sleep(CHECK_INTERVAL).await;
        }
        let (grant, access) = self.access(uri)?;
        Ok((Box::new(stream), grant, access))
    }

    fn access(&self, uri: &str) -> Result<(Arc<Grant>, Access), BoxError> {
        let (uri, name) = uri.split_once('#').unwrap_or((uri, ""));
        let grant = self.grants.lock().get(uri).and_then(Weak::upgrade);
        let grant = grant.ok_or_else(|| format!("this cluster does not host {uri}"))?;

        let selector = Selector::ALL.into_iter().find(|selector| selector.name() == name);
        let access = match grant.egress.get().zip(selector) {
            Some((egress, selector)) => Access::Egress(egress.clone(), selector),
            None if name.is_empty() => Access::Store(grant.forwarder.clone()),
            None => return Err(format!("{uri} has no egress proxy for {name}").into()),
        };
        Ok((grant, access))
    }
}
