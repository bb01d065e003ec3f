//! Connections to the API server of one tenant, or of the connected cluster itself.
//!
//! HTTP/1.1, one request at a time per connection, idle ones kept: a watch occupies a connection of its own, so that
//! any number of watches leaves short calls alone. (One HTTP/2 connection would carry 100 streams, and request 101 would
//! wait for a watch to end.) On loopback a further connection costs a TLS handshake of about a millisecond.

use super::token::Token;
use super::unavailable;
use crate::error::AgentError;
use hanse_api::Status;
use hanse_api::intent::TenantPki;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::pki::{load_certs, load_key};
use hanse_runtime::supervisor::{Supervisor, TaskKind};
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
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

/// How long connecting may take, TLS included.
const CONNECT: Duration = Duration::from_secs(5);
/// Most connections to one API server: watches and calls together.
const CONNECTIONS_MAX: usize = 2000;
/// Idle connections that are kept. With fewer than a controller has requests at once, each of its bursts pays for handshakes.
const IDLE_MAX: usize = 64;
/// Most headers in an answer.
const HEADERS_MAX: usize = 1000;

/// Why a request to an API server got no answer.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// It cannot be connected to.
    #[error("its API server at {address} does not accept connections")]
    Connect {
        /// Its address.
        address: String,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
    /// Too many connections.
    #[error("more than {CONNECTIONS_MAX} requests and watches at once; end some")]
    Busy,
    /// It is being stopped.
    #[error("it is being stopped")]
    Closed,
    /// The agent's own token cannot be read.
    #[error("the agent cannot read its token for it")]
    Token(#[source] AgentError),
    /// The connection failed before anything was sent.
    #[error("the connection to its API server failed before the request was sent")]
    Unsent(#[source] hyper::Error),
    /// The connection failed in the middle.
    #[error("the connection to its API server failed in the middle of the request")]
    Lost(#[source] hyper::Error),
}

impl TargetError {
    /// Whether the same request may succeed later.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Busy | Self::Closed | Self::Token(_) | Self::Unsent(_) | Self::Lost(_) => true,
        }
    }

    /// Whether the API server has certainly not seen the request.
    pub const fn certainly_not_sent(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Busy | Self::Closed | Self::Token(_) | Self::Unsent(_) => true,
            Self::Lost(_) => false,
        }
    }
}

/// Where an API server is, and how the agent comes in.
pub struct Door {
    /// Whose it is, for people.
    pub whose: String,
    /// Name or address, and port.
    pub address: (String, u16),
    /// The name that its certificate must have.
    pub server_name: ServerName<'static>,
    /// Whom to trust, and perhaps a certificate of the agent's own.
    pub tls: rustls::ClientConfig,
    /// A token, where there is no certificate.
    pub token: Option<Token>,
}

impl fmt::Debug for Door {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Door")
            .field("whose", &self.whose)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// An API server that requests may go to.
pub struct ApiTarget {
    /// Id of the tenant; empty for that of the connected cluster.
    tenant: String,
    whose: String,
    address: (String, u16),
    host: HeaderValue,
    server_name: ServerName<'static>,
    tls: TlsConnector,
    token: Option<Token>,
    clock: SharedClock,
    supervisor: Supervisor,
    kept: Mutex<Vec<SendRequest<Body>>>,
    open: Arc<AtomicUsize>,
    lets_in: AtomicBool,
    closed: CancellationToken,
}

impl fmt::Debug for ApiTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiTarget")
            .field("whose", &self.whose)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// An API server that may not be found yet.
#[derive(Debug)]
pub struct LateTarget {
    whose: String,
    /// The fault is for people.
    way: watch::Sender<Result<Arc<ApiTarget>, String>>,
}

impl LateTarget {
    /// One that cannot be reached, and why.
    pub fn new(whose: &str, fault: &str) -> Self {
        Self {
            whose: whose.to_owned(),
            way: watch::Sender::new(Err(fault.to_owned())),
        }
    }

    /// It was found, or cannot be for this reason.
    pub fn set(&self, way: Result<Arc<ApiTarget>, String>) {
        self.way.send_modify(|now| *now = way);
    }

    pub(super) fn get(&self) -> Result<Arc<ApiTarget>, Box<Status>> {
        let way = self.way.borrow().clone();
        way.map_err(|fault| unavailable(&self.whose, &fault))
    }
}

/// TLS towards an API server: whom to trust, and the agent's own certificate with its key, if it comes in by one.
pub fn client_tls(
    whose: &str,
    authorities: Vec<CertificateDer<'static>>,
    own: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> Result<rustls::ClientConfig, AgentError> {
    let fault = |error: rustls::Error| AgentError::Tls {
        whose: whose.to_owned(),
        fault: error.to_string(),
    };
    let mut roots = rustls::RootCertStore::empty();
    for cert in authorities {
        roots.add(cert).map_err(fault)?;
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(fault)?
        .with_root_certificates(roots);
    let mut config = match own {
        Some((chain, key)) => config.with_client_auth_cert(chain, key).map_err(fault)?,
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

impl ApiTarget {
    /// The API server of `tenant` at `address`, with the keys of `pki`. Requests get there once it is [opened](Self::open).
    pub fn new(
        tenant: &str,
        address: SocketAddr,
        pki: &TenantPki,
        clock: SharedClock,
        supervisor: Supervisor,
    ) -> Result<Self, AgentError> {
        let whose = super::tenant(tenant);
        let keys = || AgentError::keys(&whose);
        let own = (
            load_certs(&pki.admin.cert).map_err(keys())?,
            load_key(&pki.admin.key).map_err(keys())?,
        );
        let door = Door {
            address: (address.ip().to_string(), address.port()),
            server_name: ServerName::from(address.ip()),
            tls: client_tls(&whose, load_certs(&pki.ca.cert).map_err(keys())?, Some(own))?,
            token: None,
            whose,
        };
        Self::behind(tenant, door, clock, supervisor)
    }

    /// The API server behind `door`.
    pub fn behind(tenant: &str, door: Door, clock: SharedClock, supervisor: Supervisor) -> Result<Self, AgentError> {
        let Door {
            whose,
            address,
            server_name,
            tls,
            token,
        } = door;
        let host = HeaderValue::from_str(&written(&address)).map_err(|error| AgentError::Malformed {
            what: "address",
            fault: error.to_string(),
        })?;
        Ok(Self {
            tenant: tenant.to_owned(),
            whose,
            address,
            host,
            server_name,
            tls: TlsConnector::from(Arc::new(tls)),
            token,
            clock,
            supervisor,
            kept: Mutex::default(),
            open: Arc::default(),
            lets_in: AtomicBool::new(false),
            closed: CancellationToken::new(),
        })
    }

    /// Whose it is, for people.
    pub fn whose(&self) -> &str {
        &self.whose
    }

    /// Id of the tenant.
    pub fn tenant(&self) -> &str {
        &self.tenant
    }

    pub(super) fn host(&self) -> &HeaderValue {
        &self.host
    }

    /// What a request needs to be let in, where the agent has no certificate.
    pub(super) fn authorization(&self) -> Result<Option<HeaderValue>, TargetError> {
        let token = self.token.as_ref().map(|token| token.header(&*self.clock));
        token.transpose().map_err(TargetError::Token)
    }

    /// From now on requests get to it: it can judge them.
    pub fn open(&self) {
        self.lets_in.store(true, Ordering::Release);
    }

    /// Whether requests get to it.
    pub fn is_open(&self) -> bool {
        self.lets_in.load(Ordering::Acquire)
    }

    /// Open connections.
    pub fn connections(&self) -> usize {
        self.open.load(Ordering::Acquire)
    }

    /// Breaks off all connections, so that the API server can end.
    pub fn close(&self) {
        self.closed.cancel();
        self.kept().clear();
    }

    fn kept(&self) -> MutexGuard<'_, Vec<SendRequest<Body>>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An idle connection. Connections that wait for the end of an answer stay; surplus idle ones are closed.
    fn take_idle(&self) -> Option<SendRequest<Body>> {
        let mut kept = self.kept();
        let mut idle = 0;
        kept.retain(|connection| {
            idle += usize::from(connection.is_ready());
            !connection.is_closed() && (!connection.is_ready() || idle <= IDLE_MAX)
        });
        // The one used last: the others get old and are closed by the API server.
        let at = kept.iter().rposition(SendRequest::is_ready)?;
        Some(kept.remove(at))
    }

    /// Sends a request over an idle or a new connection.
    pub(super) async fn send(&self, mut request: Request<Body>) -> Result<Response<Incoming>, TargetError> {
        while let Some(mut connection) = self.take_idle() {
            match connection.try_send_request(request).await {
                Ok(response) => {
                    self.kept().push(connection);
                    return Ok(response);
                }
                // The API server closed it meanwhile, and nothing was sent: the next.
                Err(mut failed) => match failed.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(TargetError::Lost(failed.into_error())),
                },
            }
        }
        // Boxed: it is rare, and the state of a handshake would be part of that of every request.
        let mut connection = Box::pin(self.connect()).await?;
        match connection.try_send_request(request).await {
            Ok(response) => {
                self.kept().push(connection);
                Ok(response)
            }
            Err(mut failed) => Err(match failed.take_message() {
                Some(_unsent) => TargetError::Unsent(failed.into_error()),
                None => TargetError::Lost(failed.into_error()),
            }),
        }
    }

    /// Sends a request over a connection of its own, which is never used again.
    pub(super) async fn send_alone(&self, request: Request<Body>) -> Result<Response<Incoming>, TargetError> {
        let mut connection = self.connect().await?;
        connection.send_request(request).await.map_err(TargetError::Lost)
    }

    async fn connect(&self) -> Result<SendRequest<Body>, TargetError> {
        if self.closed.is_cancelled() {
            return Err(TargetError::Closed);
        }
        if self.connections() >= CONNECTIONS_MAX {
            return Err(TargetError::Busy);
        }
        let fault = |source| TargetError::Connect {
            address: written(&self.address),
            source,
        };
        let stream = match timeout(&*self.clock, CONNECT, self.dial()).await {
            Ok(dialed) => dialed.map_err(fault)?,
            Err(elapsed) => return Err(fault(io::Error::new(io::ErrorKind::TimedOut, elapsed))),
        };
        let (sender, connection) = http1::Builder::new()
            .max_headers(HEADERS_MAX)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(TargetError::Unsent)?;
        let open = Open::new(self.open.clone());
        let closed = self.closed.clone();
        let shutdown = self.supervisor.shutdown_token().phase(TaskKind::Session.phase());
        let whose = self.whose.clone();
        self.supervisor.spawn(
            TaskKind::Session,
            format!("connection to the API server of {whose}"),
            async move {
                let _open = open;
                tokio::select! {
                    () = closed.cancelled() => {}
                    () = shutdown.cancelled() => {}
                    ended = connection.with_upgrades() => if let Err(error) = ended {
                        tracing::debug!(whose, error = %error, "a connection to an API server failed");
                    }
                }
                Ok(())
            },
        );
        Ok(sender)
    }

    async fn dial(&self) -> io::Result<TlsStream<TcpStream>> {
        let stream = TcpStream::connect((self.address.0.as_str(), self.address.1)).await?;
        stream.set_nodelay(true)?;
        self.tls.connect(self.server_name.clone(), stream).await
    }
}

/// `host:port`, an IPv6 address in brackets.
fn written((host, port): &(String, u16)) -> String {
    if host.contains(':') {
        return format!("[{host}]:{port}");
    }
    format!("{host}:{port}")
}

struct Open(Arc<AtomicUsize>);

impl Open {
    fn new(count: Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::AcqRel);
        Self(count)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The API servers on this host, by tenant.
#[derive(Debug, Default)]
pub struct Targets {
    by_tenant: Mutex<BTreeMap<String, Arc<ApiTarget>>>,
}

impl Targets {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<ApiTarget>>> {
        self.by_tenant.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The API server of `tenant`.
    pub fn get(&self, tenant: &str) -> Option<Arc<ApiTarget>> {
        self.lock().get(tenant).cloned()
    }

    /// Puts `target` in; connections of the one it replaces are broken off.
    pub fn set(&self, target: ApiTarget) -> Arc<ApiTarget> {
        let target = Arc::new(target);
        let replaced = self.lock().insert(target.tenant.clone(), target.clone());
        if let Some(replaced) = replaced {
            replaced.close();
        }
        target
    }

    /// Takes the API server of `tenant` out and breaks its connections off.
    pub fn remove(&self, tenant: &str) {
        let removed = self.lock().remove(tenant);
        if let Some(removed) = removed {
            removed.close();
        }
    }
}
