//! HTTPS client for everything that Hanse requests from outside the tunnel: the CLI's API calls, identity providers and
//! audit webhooks. It is a thin layer over `reqwest`.
//!
//! The client speaks HTTP/1.1 over TLS, and pools its connections. It never follows a redirect, and never repeats
//! a request that may have been sent: [`FailureStage`] tells the caller whether a retry is safe. Errors contain neither
//! the URL nor the body, which may hold secrets.
//!
//! `HTTPS_PROXY` and `NO_PROXY` are honoured, but loopback addresses are always reached directly.
//!
//! Use [`Client::guarded`] for every URL that a project member supplies.

mod error;
mod guard;
#[cfg(test)]
mod tests;
mod tls;

pub use error::{ConfigError, FailureStage, TransportError};
pub use guard::{Blocked, Guard, OutboundConfig};
pub use reqwest::{Body, Url};
pub use tls::{Trust, tls_config};

use crate::proxy::Proxy;
use bytes::Bytes;
use guard::{GuardedResolver, Route};
use hanse_base::clock::{SharedClock, timeout};
use http::{Request, Response, StatusCode};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Time after which an idle connection is no longer reused. It is below the 5 s after which some common servers close
/// theirs, because a request that crosses the server's close fails without telling whether it was applied.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Limits of a request whose response is buffered.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Timeout for the whole exchange, including the time to connect.
    pub timeout: Duration,
    /// Maximum size of the response body.
    pub max_body_bytes: usize,
}

/// HTTPS client with a fixed set of trusted CAs and its own connection pool.
pub struct Client {
    settings: Settings,
    pool: Mutex<Pool>,
    clock: SharedClock,
}

impl Client {
    /// Creates a client with the proxy settings of the environment. `connect_timeout` includes the TLS handshake.
    ///
    /// # Errors
    ///
    /// Fails if `trust` has no usable CA certificate, or if `HTTPS_PROXY` is not a URL.
    pub fn new(trust: &Trust, connect_timeout: Duration, clock: SharedClock) -> Result<Self, ConfigError> {
        Self::with_proxy(trust, connect_timeout, &Proxy::from_env(), clock)
    }

    /// Creates a client for downloads from `host`, which also accepts `http` URLs. Unless `addresses` is empty, it
    /// connects to them and does not look `host` up. A proxy still does its own lookup.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Client::new`].
    pub fn for_download(
        trust: &Trust,
        connect_timeout: Duration,
        host: &str,
        addresses: &[SocketAddr],
        clock: SharedClock,
    ) -> Result<Self, ConfigError> {
        let mut client = Self::new(trust, connect_timeout, clock)?;
        client.settings.allows_http = true;
        client.settings.pinned = (!addresses.is_empty()).then(|| (host.to_owned(), addresses.to_vec()));
        client.pool = Mutex::new(client.settings.new_pool(Route::HTTPS)?);
        Ok(client)
    }

    /// Creates a client that connects only to the destinations that `guard` allows, and never uses a proxy. Other
    /// requests fail at [`FailureStage::Resolve`].
    ///
    /// # Errors
    ///
    /// Fails if `trust` has no usable CA certificate.
    pub fn guarded(
        guard: &Guard,
        trust: &Trust,
        connect_timeout: Duration,
        clock: SharedClock,
    ) -> Result<Self, ConfigError> {
        let settings = Settings {
            tls: tls_config(trust)?,
            proxy: None,
            connect_timeout,
            allows_http: true,
            pinned: None,
            guard: Some(guard.clone()),
        };
        let pool = Mutex::new(settings.new_pool(Route::HTTPS)?);
        Ok(Self { settings, pool, clock })
    }

    fn with_proxy(
        trust: &Trust,
        connect_timeout: Duration,
        proxy: &Proxy,
        clock: SharedClock,
    ) -> Result<Self, ConfigError> {
        let settings = Settings {
            tls: tls_config(trust)?,
            proxy: reqwest_proxy(proxy)?,
            connect_timeout,
            allows_http: false,
            pinned: None,
            guard: None,
        };
        let pool = Mutex::new(settings.new_pool(Route::HTTPS)?);
        Ok(Self { settings, pool, clock })
    }

    /// Sends a request once and buffers the response.
    ///
    /// # Errors
    ///
    /// Fails if no complete response arrives within `limits`. An error status is not an error.
    pub async fn fetch(
        &self,
        request: Request<impl Into<Body>>,
        limits: Limits,
    ) -> Result<Response<Vec<u8>>, TransportError> {
        let exchange = async { self.send(request).await?.collect(limits.max_body_bytes).await };
        timeout(&*self.clock, limits.timeout, exchange).await?
    }

    /// Sends a request once and returns when the response headers arrive. Only the time to connect is limited.
    ///
    /// # Errors
    ///
    /// Fails if the request is invalid or gets no response. An error status is not an error.
    pub async fn send(&self, request: Request<impl Into<Body>>) -> Result<StreamingResponse, TransportError> {
        let request = convert_request(request, self.settings.allows_http)?;
        let pool = self.pool_for(request.url()).await?;
        let response = pool.execute(request).await.map_err(TransportError::from_reqwest)?;
        if response.status().is_server_error() || response.status() == StatusCode::TOO_MANY_REQUESTS {
            self.discard_connections();
        }
        Ok(StreamingResponse(response))
    }

    /// Returns the pool for a request to `url`. A guarded client replaces its pool when the port or scheme changes.
    async fn pool_for(&self, url: &Url) -> Result<reqwest::Client, TransportError> {
        let Some(guard) = &self.settings.guard else {
            return Ok(self.pool.lock().client.clone());
        };

        let rejected = |reason: String| TransportError::new(FailureStage::Resolve, reason);
        let route = guard
            .check_request(url)
            .await
            .map_err(|error| rejected(error.to_string()))?;

        let mut pool = self.pool.lock();
        if pool.route != route {
            *pool = self
                .settings
                .new_pool(route)
                .map_err(|error| rejected(error.to_string()))?;
        }
        Ok(pool.client.clone())
    }

    /// Makes later requests use new connections, which a TCP load balancer can send to a healthier server.
    fn discard_connections(&self) {
        // The same settings have built a pool before, so this does not fail.
        if let Ok(pool) = self.settings.new_pool(Route::HTTPS) {
            *self.pool.lock() = pool;
        }
    }
}

/// Source of [guarded](Client::guarded) clients for destinations that may each have their own CA.
pub struct GuardedClients {
    guard: Guard,
    connect_timeout: Duration,
    clock: SharedClock,
    /// The client with the system trust store, which is expensive to load.
    system: OnceLock<Arc<Client>>,
}

impl GuardedClients {
    /// Creates the source. `connect_timeout` includes the lookup and the TLS handshake.
    pub fn new(guard: Guard, connect_timeout: Duration, clock: SharedClock) -> Self {
        Self {
            guard,
            connect_timeout,
            clock,
            system: OnceLock::new(),
        }
    }

    /// Returns a client that trusts the PEM certificates in `ca`, or the system trust store if that is empty.
    ///
    /// # Errors
    ///
    /// Fails if there is no usable CA certificate.
    pub fn trusting(&self, ca: &str) -> Result<Arc<Client>, ConfigError> {
        if !ca.is_empty() {
            return self.create(&Trust::Pinned(ca.to_owned()));
        }
        if let Some(client) = self.system.get() {
            return Ok(Arc::clone(client));
        }

        let client = self.create(&Trust::System)?;
        Ok(Arc::clone(self.system.get_or_init(|| client)))
    }

    fn create(&self, trust: &Trust) -> Result<Arc<Client>, ConfigError> {
        Client::guarded(&self.guard, trust, self.connect_timeout, Arc::clone(&self.clock)).map(Arc::new)
    }
}

/// A response whose body has not been read yet.
#[derive(Debug)]
pub struct StreamingResponse(reqwest::Response);

impl StreamingResponse {
    /// Returns the status code.
    pub fn status(&self) -> StatusCode {
        self.0.status()
    }

    /// Returns the location that the response redirects to, if it is a redirect.
    #[cfg(feature = "server")]
    pub(crate) fn redirect(&self) -> Option<&str> {
        let location = self.0.headers().get(http::header::LOCATION)?;
        location.to_str().ok().filter(|_| self.status().is_redirection())
    }

    /// Returns the next chunk of the body, or `None` at its end.
    ///
    /// # Errors
    ///
    /// Fails if the body is truncated.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, TransportError> {
        self.0.chunk().await.map_err(TransportError::from_reqwest)
    }

    /// Reads the rest of the body into memory.
    ///
    /// # Errors
    ///
    /// Fails if the body is truncated or larger than `max_bytes`.
    pub async fn collect(mut self, max_bytes: usize) -> Result<Response<Vec<u8>>, TransportError> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            if body.len() + chunk.len() > max_bytes {
                let reason = format!("the response is larger than {max_bytes} bytes");
                return Err(TransportError::new(FailureStage::Exchange, reason));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(Response::from(self.0).map(|_| body))
    }
}

/// A connection pool, and the route that its resolver checks if the client is guarded.
struct Pool {
    client: reqwest::Client,
    route: Route,
}

/// Everything that is needed to create a connection pool.
struct Settings {
    tls: rustls::ClientConfig,
    proxy: Option<reqwest::Proxy>,
    connect_timeout: Duration,
    allows_http: bool,
    /// A host name, and the addresses that replace its lookup.
    pinned: Option<(String, Vec<SocketAddr>)>,
    guard: Option<Guard>,
}

impl Settings {
    fn new_pool(&self, route: Route) -> Result<Pool, ConfigError> {
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls.clone())
            .http1_only()
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .connect_timeout(self.connect_timeout)
            .pool_idle_timeout(IDLE_TIMEOUT);
        // The default would end an upload when the server stops reading for 30 s. Callers set their own timeouts.
        #[cfg(target_os = "linux")]
        let builder = builder.tcp_user_timeout(None);

        let builder = match &self.proxy {
            Some(proxy) => builder.proxy(proxy.clone()),
            None => builder.no_proxy(),
        };
        let builder = match &self.pinned {
            Some((host, addresses)) => builder.resolve_to_addrs(host, addresses),
            None => builder,
        };
        let builder = match &self.guard {
            Some(guard) => builder.dns_resolver(std::sync::Arc::new(GuardedResolver(guard.clone(), route))),
            None => builder,
        };

        let client = builder.build().map_err(|error| ConfigError::Tls(error.to_string()))?;
        Ok(Pool { client, route })
    }
}

fn convert_request(request: Request<impl Into<Body>>, allows_http: bool) -> Result<reqwest::Request, TransportError> {
    let invalid = |reason: &str| TransportError::new(FailureStage::Resolve, reason);
    let uri = request.uri().clone();
    let is_allowed = uri.scheme_str() == Some("https") || (allows_http && uri.scheme_str() == Some("http"));
    if !is_allowed {
        return Err(invalid("the URL scheme is not https"));
    }

    let request = reqwest::Request::try_from(request).map_err(|_| invalid("the URL is invalid"))?;
    // URL parsing resolves `..`, which would send a request for an object of that name to the object's parent.
    if !percent_decode_str(request.url().path()).eq(percent_decode_str(uri.path())) {
        return Err(invalid("the URL path contains a relative segment or a backslash"));
    }
    Ok(request)
}

fn reqwest_proxy(settings: &Proxy) -> Result<Option<reqwest::Proxy>, ConfigError> {
    if settings.is_disabled() {
        return Ok(None);
    }
    let proxy = reqwest::Proxy::https(&settings.url).map_err(|_| ConfigError::InvalidProxy)?;
    Ok(Some(proxy.no_proxy(reqwest::NoProxy::from_string(&settings.no_proxy))))
}
