//! Connection pool for the API server of a tenant or of the connected cluster.
//!
//! The pool uses HTTP/1.1 with keep-alive and one request per connection at a time. Each watch has its own connection,
//! so watches never block short requests. (An HTTP/2 connection would carry 100 streams, and request 101 would wait for
//! a watch to end.) On loopback, a new connection costs a TLS handshake of about a millisecond.

mod replicas;

pub use replicas::Replicas;

use super::headers::IdentityHeaders;
use super::token::Token;
use super::unavailable;
use crate::error::AgentError;
use hanse_api::ApiResult;
use hanse_api::fleet::intent::{KeyPair, TenantPki};
use hanse_base::clock::{Clock, SharedClock, timeout};
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_crypto::pki::{load_certs, load_key};
use hanse_net::proxy::Proxy;
use hanse_tunnel::Body;
use http::{HeaderValue, Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of connections to one API server, including watches.
const MAX_CONNECTIONS: usize = 2000;
/// Maximum number of idle connections. If it were below a controller's concurrency, every burst would pay for new
/// handshakes.
const MAX_IDLE_CONNECTIONS: usize = 64;
/// Interval between checks of a target for which a request waits.
const OPEN_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum number of headers in a response.
const MAX_HEADERS: usize = 1000;

/// Error of a request that got no response from the API server.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// Connecting failed.
    #[error("its API server at {address} does not accept connections")]
    Connect {
        /// Address of the API server.
        address: String,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// Too many connections.
    #[error("the limit of {MAX_CONNECTIONS} concurrent requests and watches was reached; close some")]
    Busy,
    /// The API server is being stopped.
    #[error("it is being stopped")]
    Closed,
    /// The agent's own token cannot be read.
    #[error("the agent cannot read its token for it")]
    Token(#[source] AgentError),
    /// The connection failed before anything was sent.
    #[error("the connection to its API server failed before the request was sent")]
    Unsent(#[source] hyper::Error),
    /// The connection failed while the request was in flight.
    #[error("the connection to its API server failed in the middle of the request")]
    Lost(#[source] hyper::Error),
}

impl TargetError {
    /// Returns true if the request may succeed on retry.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Busy | Self::Closed | Self::Token(_) | Self::Unsent(_) | Self::Lost(_) => true,
        }
    }

    /// Returns true if the request definitely did not reach the API server.
    pub const fn certainly_not_sent(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Busy | Self::Closed | Self::Token(_) | Self::Unsent(_) => true,
            Self::Lost(_) => false,
        }
    }
}

/// Address of an API server and the agent's credentials for it.
pub struct ApiEndpoint {
    /// Display name of the cluster, for messages.
    pub display_name: String,
    /// Host name or IP address, and port.
    pub address: (String, u16),
    /// HTTP proxy through which the server is reached, if any.
    pub proxy: Option<Proxy>,
    /// Name that the server certificate must have.
    pub server_name: ServerName<'static>,
    /// Trusted CAs and an optional client certificate.
    pub tls: rustls::ClientConfig,
    /// Bearer token, used if there is no client certificate.
    pub token: Option<Token>,
}

impl fmt::Debug for ApiEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiEndpoint")
            .field("display_name", &self.display_name)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// An upstream API server and its connection pool.
pub struct ApiTarget {
    /// Tenant ID. Empty for the connected cluster's API server.
    tenant: String,
    display_name: String,
    address: (String, u16),
    proxy: Option<Proxy>,
    host: HeaderValue,
    server_name: ServerName<'static>,
    tls: parking_lot::Mutex<TlsConnector>,
    /// The client certificate and key that replaced those in the endpoint.
    renewed: parking_lot::Mutex<Option<KeyPair>>,
    /// Number of renewals. It changes only while `pool` is locked.
    generation: AtomicUsize,
    token: Option<Token>,
    /// True if the client certificate is that of an authenticating proxy, and not the agent's own.
    is_front_proxy: bool,
    /// The same API server without the agent's credentials. It has its own connections and its own limit on them.
    anonymous: Option<Arc<Self>>,
    clock: SharedClock,
    supervisor: Supervisor,
    pool: Mutex<Vec<SendRequest<Body>>>,
    open: Arc<AtomicUsize>,
    admitting: AtomicBool,
    /// Shared with each [`InFlight`].
    in_flight: Arc<()>,
    closed: CancellationToken,
    /// All API servers of the tenant, if this is one of several.
    replicas: Option<Arc<Replicas>>,
    /// Shared with `anonymous`.
    faults: watch::Sender<replicas::Faults>,
    gate_closed: Notify,
}

/// An error, and the request if none of it was sent.
type SendError = (TargetError, Option<Box<Request<Body>>>);

impl fmt::Debug for ApiTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiTarget")
            .field("display_name", &self.display_name)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// Guard that counts a request as in flight, so that an upgrade or a move waits for it.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    _of_target: Option<Arc<()>>,
    _of_tenant: Option<Arc<()>>,
}

/// An API server target that may not be resolved yet.
#[derive(Debug)]
pub struct DeferredTarget {
    display_name: String,
    /// The target, or a human-readable reason why it is unavailable.
    target: watch::Sender<Result<Arc<ApiTarget>, String>>,
}

impl DeferredTarget {
    /// Creates a target that is unavailable for the given reason.
    pub fn new(display_name: &str, reason: &str) -> Self {
        Self {
            display_name: display_name.to_owned(),
            target: watch::Sender::new(Err(reason.to_owned())),
        }
    }

    /// Sets the resolved target.
    pub fn set(&self, target: Arc<ApiTarget>) {
        self.target.send_modify(|current| *current = Ok(target));
    }

    /// Sets the reason why the target is unavailable.
    pub fn set_unavailable(&self, reason: String) {
        self.target.send_modify(|current| *current = Err(reason));
    }

    pub(super) fn get(&self) -> ApiResult<Arc<ApiTarget>> {
        let target = self.target.borrow().clone();
        target.map_err(|reason| unavailable(&self.display_name, &reason))
    }
}

/// A client's certificate chain and its key.
pub type ClientIdentity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Builds a TLS client configuration from the trusted CAs and an optional client certificate and key.
///
/// # Errors
///
/// Returns [`AgentError::Tls`] if a certificate or the key is invalid.
pub fn client_tls(
    display_name: &str,
    authorities: Vec<CertificateDer<'static>>,
    identity: Option<ClientIdentity>,
) -> Result<rustls::ClientConfig, AgentError> {
    let tls_error = |error: rustls::Error| AgentError::Tls {
        owner: display_name.to_owned(),
        reason: error.to_string(),
    };

    let mut roots = rustls::RootCertStore::empty();
    for cert in authorities {
        roots.add(cert).map_err(tls_error)?;
    }

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(tls_error)?
        .with_root_certificates(roots);
    let mut config = match identity {
        Some((chain, key)) => config.with_client_auth_cert(chain, key).map_err(tls_error)?,
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

impl ApiTarget {
    /// Creates the target for the API server of `tenant` at `address`, using the keys in `pki`. It receives requests
    /// only after [`Self::open`].
    ///
    /// # Errors
    ///
    /// Returns an error if a key or certificate in `pki` is invalid.
    pub fn new(
        tenant: &str,
        address: SocketAddr,
        pki: &TenantPki,
        clock: SharedClock,
        supervisor: Supervisor,
    ) -> Result<Self, AgentError> {
        Self::for_tenant(tenant, address, pki, &pki.admin, clock, supervisor, None)
    }

    /// Creates a target like [`Self::new`] that acts as an authenticating proxy with the certificate `identity`,
    /// instead of impersonating its callers.
    ///
    /// # Errors
    ///
    /// Returns an error if `identity` or the CA certificate in `pki` is invalid.
    pub fn front_proxy(
        tenant: &str,
        address: SocketAddr,
        pki: &TenantPki,
        identity: &KeyPair,
        clock: SharedClock,
        supervisor: Supervisor,
    ) -> Result<Self, AgentError> {
        Ok(Self {
            is_front_proxy: true,
            ..Self::for_tenant(tenant, address, pki, identity, clock, supervisor, None)?
        })
    }

    /// Creates a target like [`Self::new`], and adds it to `replicas`.
    ///
    /// # Errors
    ///
    /// Returns an error if a key or certificate in `pki` is invalid.
    pub fn replica(
        tenant: &str,
        address: SocketAddr,
        pki: &TenantPki,
        clock: SharedClock,
        supervisor: Supervisor,
        replicas: &Arc<Replicas>,
    ) -> Result<Arc<Self>, AgentError> {
        let target = Self::for_tenant(tenant, address, pki, &pki.admin, clock, supervisor, Some(replicas))?;
        let target = Arc::new(target);
        replicas.add(&target);
        Ok(target)
    }

    fn for_tenant(
        tenant: &str,
        address: SocketAddr,
        pki: &TenantPki,
        identity: &KeyPair,
        clock: SharedClock,
        supervisor: Supervisor,
        replicas: Option<&Arc<Replicas>>,
    ) -> Result<Self, AgentError> {
        let name = replicas.and_then(|_| ServerName::try_from(replicas::SERVER_NAME).ok());
        let faults = watch::Sender::<replicas::Faults>::default();

        let display_name = super::tenant_display_name(tenant);
        let keys = || AgentError::keys(&display_name);
        let identity = (
            load_certs(&identity.cert).map_err(keys())?,
            load_key(&identity.key).map_err(keys())?,
        );

        let target = |identity| {
            let endpoint = ApiEndpoint {
                address: (address.ip().to_string(), address.port()),
                proxy: None,
                server_name: name.clone().unwrap_or_else(|| address.ip().into()),
                tls: client_tls(&display_name, load_certs(&pki.ca_bundle()).map_err(keys())?, identity)?,
                token: None,
                display_name: display_name.clone(),
            };
            Self::from_endpoint(tenant, endpoint, clock.clone(), supervisor.clone()).map(|target| Self {
                replicas: replicas.cloned(),
                faults: faults.clone(),
                ..target
            })
        };

        Ok(Self {
            anonymous: Some(Arc::new(target(None)?)),
            ..target(Some(identity))?
        })
    }

    /// Creates the target for the API server at `endpoint`.
    ///
    /// # Errors
    ///
    /// Returns an error if the address is not a valid `Host` header.
    pub fn from_endpoint(
        tenant: &str,
        endpoint: ApiEndpoint,
        clock: SharedClock,
        supervisor: Supervisor,
    ) -> Result<Self, AgentError> {
        let ApiEndpoint {
            display_name,
            address,
            proxy,
            server_name,
            tls,
            token,
        } = endpoint;
        let host = HeaderValue::from_str(&format_address(&address)).map_err(|error| AgentError::Malformed {
            what: "address",
            reason: error.to_string(),
        })?;

        Ok(Self {
            tenant: tenant.to_owned(),
            display_name,
            address,
            proxy,
            host,
            server_name,
            tls: TlsConnector::from(Arc::new(tls)).into(),
            renewed: parking_lot::Mutex::default(),
            generation: AtomicUsize::new(0),
            token,
            is_front_proxy: false,
            anonymous: None,
            clock,
            supervisor,
            pool: Mutex::default(),
            open: Arc::default(),
            admitting: AtomicBool::new(false),
            in_flight: Arc::default(),
            closed: CancellationToken::new(),
            replicas: None,
            faults: watch::Sender::default(),
            gate_closed: Notify::new(),
        })
    }

    /// Uses the client certificate `identity` for all further requests. Requests in flight are unaffected. A front
    /// proxy keeps its own certificate, and only passes `identity` on to the agent's clients.
    ///
    /// # Errors
    ///
    /// Returns an error if `identity` or the CA certificate `ca_pem` is invalid.
    pub fn renew(&self, ca_pem: &str, identity: &KeyPair) -> Result<(), AgentError> {
        if self.renewed.lock().as_ref() == Some(identity) {
            return Ok(());
        }
        if self.is_front_proxy {
            *self.renewed.lock() = Some(identity.clone());
            return Ok(());
        }

        let keys = || AgentError::keys(&self.display_name);
        let parsed = (
            load_certs(&identity.cert).map_err(keys())?,
            load_key(&identity.key).map_err(keys())?,
        );
        let tls = client_tls(&self.display_name, load_certs(ca_pem).map_err(keys())?, Some(parsed))?;
        *self.tls.lock() = TlsConnector::from(Arc::new(tls));
        *self.renewed.lock() = Some(identity.clone());
        // The API server checks the expiry on every request, so connections with the old certificate are not reused.
        let mut pool = self.pool();
        self.generation.fetch_add(1, Ordering::AcqRel);
        pool.clear();
        Ok(())
    }

    /// Returns the latest client certificate that was passed to [`Self::renew`].
    pub fn renewed_identity(&self) -> Option<KeyPair> {
        self.renewed.lock().clone()
    }

    /// Returns a connection to the pool, unless the certificate has been renewed since `generation`.
    fn release(&self, connection: SendRequest<Body>, generation: usize) {
        let mut pool = self.pool();
        if self.generation.load(Ordering::Acquire) == generation {
            pool.push(connection);
        }
    }

    /// Returns the display name of the cluster.
    pub fn display_name(&self) -> &str {
        &self.display_name
    }

    /// Returns the tenant ID.
    pub fn tenant(&self) -> &str {
        &self.tenant
    }

    /// Returns the same API server without the agent's credentials. Only a tenant has such a target.
    pub(super) fn anonymous(&self) -> Option<Arc<Self>> {
        self.anonymous.clone()
    }

    /// Returns the headers in which a request must name its caller.
    pub(super) fn identity_headers(&self) -> &'static IdentityHeaders {
        if self.is_front_proxy {
            &IdentityHeaders::FRONT_PROXY
        } else {
            &IdentityHeaders::IMPERSONATION
        }
    }

    pub(super) fn host(&self) -> &HeaderValue {
        &self.host
    }

    /// Returns the `Authorization` header, if the agent authenticates with a token.
    pub(super) fn authorization(&self) -> Result<Option<HeaderValue>, TargetError> {
        let token = self.token.as_ref().map(|token| token.header(&*self.clock));
        token.transpose().map_err(TargetError::Token)
    }

    /// Starts admitting requests. Call it once the API server can authorize them.
    pub fn open(&self) {
        self.admitting.store(true, Ordering::Release);
    }

    /// Returns true if requests are admitted, by this API server or by another replica.
    pub fn is_open(&self) -> bool {
        self.has_passed_gate() || self.replicas.as_ref().is_some_and(|all| !all.open().is_empty())
    }

    /// Returns the name that the API server's certificate must have, if that is not its address.
    pub(crate) fn server_name(&self) -> Option<&'static str> {
        self.replicas.as_ref().map(|_| replicas::SERVER_NAME)
    }

    /// Returns true after [`Self::close`].
    pub fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    /// Returns true if this API server itself admits requests.
    pub fn has_passed_gate(&self) -> bool {
        self.admitting.load(Ordering::Acquire)
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.open.load(Ordering::Acquire)
    }

    /// Returns true if no request is in flight. Watches and other streams count only until their response starts.
    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.in_flight) == 1
    }

    /// Aborts all connections, so that the API server can shut down.
    pub fn close(&self) {
        self.closed.cancel();
        self.pool().clear();
        if let Some(anonymous) = &self.anonymous {
            anonymous.close();
        }
    }

    /// Opens a TCP connection to a tenant's API server. The token is cancelled when the target is closed.
    pub(crate) async fn connect_tcp(&self) -> Result<(TcpStream, CancellationToken), TargetError> {
        let connect = |target: Arc<Self>| async move { target.connect_tcp_here().await };
        match &self.replicas {
            Some(replicas) => replicas.connect(self, connect).await,
            None => self.connect_tcp_here().await,
        }
    }

    async fn connect_tcp_here(&self) -> Result<(TcpStream, CancellationToken), TargetError> {
        Ok((self.bounded(Box::pin(self.dial())).await?, self.closed.clone()))
    }

    fn pool(&self) -> MutexGuard<'_, Vec<SendRequest<Body>>> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes an idle connection from the pool. Busy connections stay in the pool, and surplus idle ones are closed.
    fn take_idle(&self) -> Option<SendRequest<Body>> {
        let mut pool = self.pool();
        let mut idle = 0;
        pool.retain(|connection| {
            idle += usize::from(connection.is_ready());
            !connection.is_closed() && (!connection.is_ready() || idle <= MAX_IDLE_CONNECTIONS)
        });
        // Prefer the most recently used connection, so that the API server closes the others once they time out.
        let index = pool.iter().rposition(SendRequest::is_ready)?;
        Some(pool.remove(index))
    }

    /// Sends a request over an idle or a new connection.
    pub(super) async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>, TargetError> {
        match &self.replicas {
            Some(replicas) => replicas.send(self, request).await,
            None => self.send_here(request).await.map_err(|(error, _)| error),
        }
    }

    async fn send_here(&self, mut request: Request<Body>) -> Result<Response<Incoming>, SendError> {
        let generation = self.generation.load(Ordering::Acquire);
        while let Some(mut connection) = self.take_idle() {
            match connection.try_send_request(request).await {
                Ok(response) => {
                    self.release(connection, generation);
                    return Ok(response);
                }
                // The API server closed the connection before anything was sent, so try the next one.
                Err(mut failed) => match failed.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err((TargetError::Lost(failed.into_error()), None)),
                },
            }
        }

        // Boxed because connecting is rare, and the handshake state would otherwise enlarge every request's future.
        let mut connection = match Box::pin(self.connect()).await {
            Ok(connection) => connection,
            Err(error) => return Err((error, Some(Box::new(request)))),
        };
        match connection.try_send_request(request).await {
            Ok(response) => {
                self.release(connection, generation);
                Ok(response)
            }
            Err(mut failed) => Err(match failed.take_message() {
                Some(unsent) => (TargetError::Unsent(failed.into_error()), Some(Box::new(unsent))),
                None => (TargetError::Lost(failed.into_error()), None),
            }),
        }
    }

    /// Sends a request over a dedicated connection that is never reused.
    pub(super) async fn send_dedicated(&self, request: Request<Body>) -> Result<Response<Incoming>, TargetError> {
        let connect = |target: Arc<Self>| async move { target.connect().await };
        let mut connection = match &self.replicas {
            Some(replicas) => replicas.connect(self, connect).await?,
            None => self.connect().await?,
        };
        connection.send_request(request).await.map_err(TargetError::Lost)
    }

    async fn connect(&self) -> Result<SendRequest<Body>, TargetError> {
        if self.closed.is_cancelled() {
            return Err(TargetError::Closed);
        }
        if self.connections() >= MAX_CONNECTIONS {
            return Err(TargetError::Busy);
        }

        let stream = self.bounded(Box::pin(self.dial_tls())).await?;
        let (sender, connection) = http1::Builder::new()
            .max_headers(MAX_HEADERS)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(TargetError::Unsent)?;

        let open = ConnectionGuard::new(self.open.clone());
        let closed = self.closed.clone();
        let shutdown = self.supervisor.shutdown_token().phase(TaskKind::Session.phase());
        let display_name = self.display_name.clone();
        self.supervisor.spawn(
            TaskKind::Session,
            format!("connection to the API server of {display_name}"),
            async move {
                let _open = open;
                tokio::select! {
                    () = closed.cancelled() => {}
                    () = shutdown.cancelled() => {}
                    ended = connection.with_upgrades() => if let Err(error) = ended {
                        tracing::debug!(api_server = display_name, %error, "a connection to an API server failed");
                    }
                }
                Ok(())
            },
        );
        Ok(sender)
    }

    /// Waits for `dial` until the timeout, or until this replica is ejected.
    async fn bounded<T>(&self, dial: impl Future<Output = io::Result<T>>) -> Result<T, TargetError> {
        let dialed = tokio::select! {
            dialed = timeout(&*self.clock, CONNECT_TIMEOUT, dial) => dialed.ok(),
            () = self.ejected() => None,
        };
        let dialed = dialed.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        dialed.map_err(|source| TargetError::Connect {
            address: format_address(&self.address),
            source,
        })
    }

    async fn dial(&self) -> io::Result<TcpStream> {
        let stream = match &self.proxy {
            Some(proxy) => {
                let server = http::Uri::builder().scheme("https").authority(self.host.as_bytes());
                let server = server.path_and_query("/").build().map_err(io::Error::other)?;
                proxy.connect(server, None).await?
            }
            None => {
                let (host, port) = &self.address;
                TcpStream::connect((host.as_str(), *port)).await?
            }
        };
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn dial_tls(&self) -> io::Result<TlsStream<TcpStream>> {
        let stream = self.dial().await?;
        let tls = self.tls.lock().clone();
        tls.connect(self.server_name.clone(), stream).await
    }
}

/// Formats `host:port`, with an IPv6 address in brackets.
fn format_address((host, port): &(String, u16)) -> String {
    if host.contains(':') {
        return format!("[{host}]:{port}");
    }
    format!("{host}:{port}")
}

struct ConnectionGuard(Arc<AtomicUsize>);

impl ConnectionGuard {
    fn new(count: Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::AcqRel);
        Self(count)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The API server that receives the requests of a tenant, and what stays when another one replaces it.
#[derive(Debug)]
struct Registration {
    target: Arc<ApiTarget>,
    /// Shared with each [`InFlight`] of the tenant.
    in_flight: Arc<()>,
    leaving: CancellationToken,
}

/// The right of one request or node connection to use an API server.
pub(crate) struct Admission {
    pub(crate) target: Arc<ApiTarget>,
    pub(super) in_flight: InFlight,
    /// Cancelled when the tenant begins to leave this host.
    pub(crate) leaving: CancellationToken,
}

/// The API servers on this host, by tenant.
#[derive(Debug, Default)]
pub struct Targets {
    by_tenant: Mutex<BTreeMap<String, Registration>>,
}

impl Targets {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Registration>> {
        self.by_tenant.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the API server of `tenant`.
    pub fn get(&self, tenant: &str) -> Option<Arc<ApiTarget>> {
        self.lock().get(tenant).map(|registered| registered.target.clone())
    }

    /// Waits until `tenant` admits requests, at most for `limit`, which may change meanwhile.
    pub async fn wait_open(&self, tenant: &str, clock: &dyn Clock, limit: impl Fn() -> Duration) {
        let started = clock.mono();
        while self.get(tenant).is_none_or(|target| !target.is_open()) && clock.mono() < started + limit() {
            clock.sleep(OPEN_CHECK_INTERVAL).await;
        }
    }

    /// Returns the API server of `tenant` for a request, or the reason why there is none. The request is counted before
    /// the target can be replaced, and before the tenant can begin to leave.
    pub(crate) fn admit(&self, tenant: &str) -> Result<Admission, &'static str> {
        let targets = self.lock();
        let registered = targets.get(tenant).ok_or("its API server is not running")?;
        if registered.leaving.is_cancelled() {
            return Err("it is leaving this host");
        }
        if !registered.target.is_open() {
            return Err("its API server is being started");
        }

        Ok(Admission {
            target: registered.target.clone(),
            in_flight: InFlight {
                _of_target: Some(registered.target.in_flight.clone()),
                _of_tenant: Some(registered.in_flight.clone()),
            },
            leaving: registered.leaving.clone(),
        })
    }

    /// Refuses new requests and node connections for `tenant` until it is removed, and ends its watches and node
    /// connections. Returns true if no request is in flight. Other streams continue, and do not count.
    pub fn drain(&self, tenant: &str) -> bool {
        let targets = self.lock();
        let Some(registered) = targets.get(tenant) else {
            return true;
        };
        registered.leaving.cancel();
        Arc::strong_count(&registered.in_flight) == 1
    }

    /// Registers `target`, and returns the target that it replaces. That one keeps its connections until it is closed.
    pub fn switch(&self, target: Arc<ApiTarget>) -> Option<Arc<ApiTarget>> {
        let mut targets = self.lock();
        if let Some(registered) = targets.get_mut(&target.tenant) {
            return Some(std::mem::replace(&mut registered.target, target));
        }

        let tenant = target.tenant.clone();
        let registered = Registration {
            target,
            in_flight: Arc::default(),
            leaving: CancellationToken::new(),
        };
        targets.insert(tenant, registered);
        None
    }

    /// Registers `target` and aborts the connections of the target that it replaces.
    pub fn set(&self, target: ApiTarget) -> Arc<ApiTarget> {
        let target = Arc::new(target);
        if let Some(replaced) = self.switch(target.clone()) {
            replaced.close();
        }
        target
    }

    /// Removes the API server of `tenant` and aborts its connections.
    pub fn remove(&self, tenant: &str) {
        let removed = self.lock().remove(tenant);
        if let Some(removed) = removed {
            removed.target.close();
        }
    }
}
