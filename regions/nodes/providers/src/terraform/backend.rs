//! OpenTofu's `http` backend, served on the loopback interface for one run.
//!
//! Other users of the machine can connect to it, so every request needs the run's password. For a `kubernetes`
//! module, every path but that of the state leads to the tenant cluster, so that access ends with the run.

use super::lock::Lock;
use super::state::{self, MAX_STATE_BYTES};
use super::tenant_api::{TenantApi, respond};
use crate::deps::ProviderDeps;
use crate::provider::{ProviderError, Records};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use hanse_base::clock::{SharedClock, timeout};
use http::header::AUTHORIZATION;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

const USERNAME: &str = "hanse";
/// Maximum number of connections. Further ones wait in the kernel's queue.
const MAX_CONNECTIONS: usize = 32;
/// Maximum lifetime of a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Time to wait after a connection could not be accepted.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

/// The backend of one run.
pub(super) struct Backend {
    listener: TcpListener,
    address: SocketAddr,
    clock: SharedClock,
    handler: Arc<Handler>,
}

struct Handler {
    records: Arc<dyn Records>,
    uid: String,
    password: String,
    lock: Lock,
    tenant: Option<TenantApi>,
    /// The description that OpenTofu sent with `LOCK`. [`Lock`] excludes other runs, so this need not be durable.
    command_lock: Mutex<Option<Value>>,
    /// Why the latest request for the state failed. OpenTofu reports only the status code.
    failure: Mutex<Option<ProviderError>>,
}

impl Backend {
    /// Listens on a free port.
    pub(super) async fn bind(
        deps: &ProviderDeps,
        uid: &str,
        lock: Lock,
        tenant: Option<TenantApi>,
    ) -> Result<Self, ProviderError> {
        let failed = |error: io::Error| ProviderError::Failed(format!("cannot serve the OpenTofu state: {error}"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(failed)?;
        Ok(Self {
            address: listener.local_addr().map_err(failed)?,
            listener,
            clock: deps.clock.clone(),
            handler: Arc::new(Handler {
                records: deps.records.clone(),
                uid: uid.to_owned(),
                password: deps.rng.token(),
                lock,
                tenant,
                command_lock: Mutex::default(),
                failure: Mutex::default(),
            }),
        })
    }

    pub(super) fn port(&self) -> u16 {
        self.address.port()
    }

    pub(super) fn password(&self) -> &str {
        &self.handler.password
    }

    /// Returns the environment variables that configure OpenTofu for this backend.
    pub(super) fn variables(&self) -> [(&'static str, String); 6] {
        let url = format!("http://{}/state", self.address);
        [
            ("TF_HTTP_ADDRESS", url.clone()),
            ("TF_HTTP_LOCK_ADDRESS", url.clone()),
            ("TF_HTTP_UNLOCK_ADDRESS", url),
            ("TF_HTTP_USERNAME", USERNAME.to_owned()),
            ("TF_HTTP_PASSWORD", self.password().to_owned()),
            // Five retries take half a minute, which outlasts an election.
            ("TF_HTTP_RETRY_MAX", "5".to_owned()),
        ]
    }

    /// Returns the kubeconfig for the tenant cluster, if the run has one.
    pub(super) fn kubeconfig(&self) -> Option<Value> {
        self.handler.tenant.as_ref()?;
        // Without TLS, client-go ignores the credentials of a user. It sends these in the `Authorization` header.
        let server = format!("http://{USERNAME}:{}@{}", self.password(), self.address);
        Some(json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "tenant",
            "clusters": [{ "name": "tenant", "cluster": { "server": server } }],
            "contexts": [{ "name": "tenant", "context": { "cluster": "tenant" } }],
        }))
    }

    /// Serves requests until `work` completes.
    pub(super) async fn serve_during(
        &self,
        mut work: BoxFuture<'_, Result<(), ProviderError>>,
    ) -> Result<(), ProviderError> {
        let mut connections: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
        let result = loop {
            tokio::select! {
                result = &mut work => break result,
                Some(()) = connections.next() => {}
                stream = self.accept(), if connections.len() < MAX_CONNECTIONS => connections.push(self.serve(stream)),
            }
        };
        let failure = self.handler.failure.lock().take();
        match (result, failure) {
            (Err(ProviderError::Failed(_)), Some(cause)) => Err(cause),
            (result, _) => result,
        }
    }

    async fn accept(&self) -> TcpStream {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => return stream,
                Err(error) => tracing::warn!(%error, "cannot accept a connection from OpenTofu"),
            }
            self.clock.sleep(ACCEPT_DELAY).await;
        }
    }

    fn serve(&self, stream: TcpStream) -> BoxFuture<'static, ()> {
        let handler = self.handler.clone();
        let clock = self.clock.clone();
        let service = service_fn(move |request: Request<Incoming>| handler.clone().respond(request).boxed());

        let mut builder = http1::Builder::new();
        let connection = builder
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        let connection: BoxFuture<'static, hyper::Result<()>> = Box::pin(connection);

        Box::pin(async move {
            let result = timeout(&*clock, CONNECTION_TIMEOUT, connection).await;
            if !matches!(result, Ok(Ok(()))) {
                tracing::debug!(?result, "a connection to the OpenTofu backend failed");
            }
        })
    }
}

impl Handler {
    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let (parts, body) = request.into_parts();
        let (status, body) = if !self.is_authorized(&parts.headers) {
            (StatusCode::UNAUTHORIZED, Vec::new())
        } else if let Ok(body) = Limited::new(body, MAX_STATE_BYTES).collect().await {
            let body = body.to_bytes();
            if let Some(tenant) = self.tenant.as_ref().filter(|_| parts.uri.path() != "/state") {
                return Ok(tenant.relay(parts, body).await);
            }
            self.handle(parts.method.as_str(), parts.uri.query(), &body).await
        } else {
            (StatusCode::PAYLOAD_TOO_LARGE, Vec::new())
        };
        Ok(respond(status, body))
    }

    fn is_authorized(&self, headers: &http::HeaderMap) -> bool {
        let expected = format!("Basic {}", STANDARD.encode(format!("{USERNAME}:{}", self.password)));
        // The time to compare two digests reveals nothing about the password.
        let header = headers.get(AUTHORIZATION);
        header.is_some_and(|header| Sha256::digest(header.as_bytes()) == Sha256::digest(expected.as_bytes()))
    }

    async fn handle(&self, method: &str, query: Option<&str>, body: &[u8]) -> (StatusCode, Vec<u8>) {
        let result = match method {
            "LOCK" | "UNLOCK" => return change_lock(&mut self.command_lock.lock(), method == "LOCK", body),
            "GET" => state::load(&*self.records, &self.uid).await,
            "POST" if self.holds_command_lock(query) => self.save(body).await.map(|()| None),
            "POST" => return (StatusCode::CONFLICT, Vec::new()),
            _ => return (StatusCode::METHOD_NOT_ALLOWED, Vec::new()),
        };
        *self.failure.lock() = result.as_ref().err().cloned();
        match result {
            Ok(Some(state)) => (StatusCode::OK, state),
            Ok(None) => (StatusCode::NO_CONTENT, Vec::new()),
            // OpenTofu retries only after a server error.
            Err(ProviderError::Failed(_)) => (StatusCode::SERVICE_UNAVAILABLE, Vec::new()),
            Err(_) => (StatusCode::CONFLICT, Vec::new()),
        }
    }

    fn holds_command_lock(&self, query: Option<&str>) -> bool {
        let id = query.and_then(|query| query.strip_prefix("ID="));
        let held = self.command_lock.lock();
        id.is_some() && held.as_ref().and_then(|held| held["ID"].as_str()) == id
    }

    async fn save(&self, body: &[u8]) -> Result<(), ProviderError> {
        self.lock.verify().await?;
        state::save(&*self.records, &self.uid, body).await
    }
}

/// Handles `LOCK` or `UNLOCK`, whose body describes the caller.
fn change_lock(held: &mut Option<Value>, is_locking: bool, body: &[u8]) -> (StatusCode, Vec<u8>) {
    let Ok(caller) = serde_json::from_slice::<Value>(body) else {
        return (StatusCode::BAD_REQUEST, Vec::new());
    };
    if let Some(holder) = held.as_ref().filter(|holder| holder["ID"] != caller["ID"]) {
        return (StatusCode::LOCKED, holder.to_string().into_bytes());
    }
    *held = is_locking.then_some(caller);
    (StatusCode::OK, Vec::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_holder_changes_the_lock() {
        let mut held = None;
        for (is_locking, id, expected) in [
            (true, "a", StatusCode::OK),
            (true, "a", StatusCode::OK),
            (true, "b", StatusCode::LOCKED),
            (false, "b", StatusCode::LOCKED),
            (false, "a", StatusCode::OK),
            (true, "b", StatusCode::OK),
        ] {
            let body = format!(r#"{{"ID":"{id}"}}"#);
            assert_eq!(change_lock(&mut held, is_locking, body.as_bytes()).0, expected, "{id}");
        }
    }
}
