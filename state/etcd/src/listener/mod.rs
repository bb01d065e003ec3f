//! The etcd listener. It serves gRPC and etcd's HTTP endpoints on one TCP port or Unix socket, with or without TLS.

mod connection_limit;
mod executor;
mod http_endpoints;
mod http_server;
mod metrics;
mod transport;

pub use transport::ListenSocket;

use self::connection_limit::limit_connections;
use self::http_server::serve;
use self::transport::{accept_connections, accept_tls};
use crate::admin::ClusterAdmin;
use crate::rpc::{ListenerSettings, Service};
use async_trait::async_trait;
use futures::StreamExt;
use hanse_base::BoxError;
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{PkiError, load_certs, load_key};
use hanse_crypto::renewal::RenewingCertificate;
use hanse_crypto::revocation::RevocationList;
use hanse_state::store::{Access, Store};
use rustls::pki_types::CertificateDer;
use rustls::server::{ServerConfig, WebPkiClientVerifier};
use rustls::{RootCertStore, crypto::aws_lc_rs};
use std::fmt;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tonic::Status;

/// Error from starting a listener.
#[derive(Debug, thiserror::Error)]
pub enum ListenerError {
    /// The certificate, key or CA is invalid.
    #[error("invalid TLS configuration for the etcd listener")]
    Tls(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl ListenerError {
    /// Returns true if retrying without a configuration change may succeed.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Tls(_) => false,
        }
    }
}

impl From<PkiError> for ListenerError {
    fn from(error: PkiError) -> Self {
        Self::Tls(Box::new(error))
    }
}

impl From<rustls::Error> for ListenerError {
    fn from(error: rustls::Error) -> Self {
        Self::Tls(Box::new(error))
    }
}

/// TLS configuration of a listener, in PEM format.
#[derive(Clone)]
pub struct ListenerTls {
    /// Certificate chain of this server.
    pub cert: String,
    /// Private key of this server.
    pub key: String,
    /// CA that issues client certificates. If `None`, clients do not need a certificate.
    pub ca: Option<String>,
    /// Revoked client certificates.
    pub revoked: Option<RevocationList>,
    /// If set, the successors of `cert` are served instead of it.
    pub renewing: Option<RenewingCertificate>,
}

impl fmt::Debug for ListenerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ListenerTls(..)")
    }
}

impl ListenerTls {
    fn acceptor(&self) -> Result<TlsAcceptor, ListenerError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let config =
            ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
        let config = match &self.ca {
            None => config.with_no_client_auth(),
            Some(ca) => {
                let mut roots = RootCertStore::empty();
                for authority in load_certs(ca)? {
                    roots.add(authority)?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
                config.with_client_cert_verifier(verifier.map_err(|error| ListenerError::Tls(Box::new(error)))?)
            }
        };

        let mut config = config.with_single_cert(load_certs(&self.cert)?, load_key(&self.key)?)?;
        if let Some(renewing) = &self.renewing {
            config.cert_resolver = Arc::new(renewing.clone());
        }
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

/// Maps a client certificate to the key space that the client may access.
#[async_trait]
pub trait ClientAuthorizer: fmt::Debug + Send + Sync {
    /// Returns the access that `certificate` grants. Its chain and validity period have already been verified.
    ///
    /// # Errors
    ///
    /// Returns a human-readable reason if the certificate grants no access.
    async fn authorize(&self, certificate: &CertificateDer<'_>) -> Result<Access, BoxError>;
    /// Returns the store that has the key space of an authorized client.
    ///
    /// # Errors
    ///
    /// Returns a human-readable reason if this server has none.
    fn store(&self, access: &Access) -> Result<Arc<dyn Store>, BoxError>;
}

/// Determines which key space a client may access.
#[derive(Clone, Debug)]
pub enum AccessPolicy {
    /// All clients access the same key space.
    Fixed(Access),
    /// The client certificate determines the key space. Requires TLS with client authentication.
    ByCertificate(Arc<dyn ClientAuthorizer>),
}

/// An endpoint that serves the etcd API.
#[derive(Debug)]
pub struct EtcdListener {
    /// The socket that accepts connections.
    pub socket: ListenSocket,
    /// TLS configuration, or `None` for plaintext.
    pub tls: Option<ListenerTls>,
    /// Determines which key space each client may access.
    pub access_policy: AccessPolicy,
    /// Enables listing and changing the members and transferring leadership.
    pub admin: Option<Arc<dyn ClusterAdmin>>,
    /// Optional features.
    pub settings: ListenerSettings,
}

impl EtcdListener {
    /// Serves until `shutdown` completes and all calls in flight, including watches, have ended.
    ///
    /// # Errors
    ///
    /// Returns an error if the TLS configuration is invalid, or if it is missing and the policy needs client
    /// certificates.
    pub async fn serve(self, store: Arc<dyn Store>, shutdown: impl Future<Output = ()>) -> Result<(), ListenerError> {
        let clock = SystemClock::shared();
        let tls = self.tls.as_ref().map(ListenerTls::acceptor).transpose()?;
        let service = Service::new(store, Arc::clone(&clock), self.admin, self.settings);

        let plain = limit_connections(accept_connections(self.socket, Arc::clone(&clock)));
        let clients = match (tls, self.access_policy.clone()) {
            (None, AccessPolicy::Fixed(access)) => plain.map(move |conn| (conn, Ok(access.clone()))).boxed(),
            (None, AccessPolicy::ByCertificate(_)) => {
                return Err(ListenerError::Tls(
                    "authorization by client certificate requires TLS".into(),
                ));
            }
            (Some(acceptor), access_policy) => accept_tls(
                plain,
                acceptor,
                self.tls.and_then(|tls| tls.revoked),
                access_policy,
                clock,
            ),
        };

        let service_for = move |access: &Access| {
            let mut service = service.clone();
            if let AccessPolicy::ByCertificate(authorizer) = &self.access_policy {
                let store = authorizer.store(access);
                service.store = store.map_err(|error| Status::failed_precondition(format!("hanse: {error}")))?;
            }
            Ok(service)
        };
        serve(clients, service_for, shutdown).await;
        Ok(())
    }
}

/// Serves one key space in plaintext and without authentication until `shutdown` completes. Intended for tests,
/// benchmarks, and setups in which every client that can connect is trusted.
///
/// # Errors
///
/// Forwards errors from [`EtcdListener::serve`].
pub async fn serve_plain(
    listener: TcpListener,
    store: Arc<dyn Store>,
    access: Access,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ListenerError> {
    let etcd_listener = EtcdListener {
        socket: listener.into(),
        tls: None,
        access_policy: AccessPolicy::Fixed(access),
        admin: None,
        settings: ListenerSettings::default(),
    };
    etcd_listener.serve(store, shutdown).await
}
