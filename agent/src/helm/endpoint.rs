//! The API endpoint of one helm run. helm never gets the agent's credentials, because code that takes it over could
//! use them without impersonation. It gets a token for this endpoint, which acts as one identity and ends with the run.

use super::data_guard::DataGuard;
use crate::proxy::api_proxy::{ApiTarget, forward_as, incoming_body, status_response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt as _;
use hanse_api::access::Principal;
use hanse_api::tenants::helm_status::LABEL_SYNCED;
use hanse_api::{ApiResult, Reason, Status};
use hanse_base::BoxError;
use hanse_base::clock::{Clock, timeout};
use hanse_base::rng::Rng;
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key, sha256_hex};
use hanse_tunnel::Body;
use http::header::{AUTHORIZATION, CONNECTION};
use http::{HeaderValue, Request, Response, Uri};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// Maximum number of connections of one run. Each watch needs one. Further connections wait.
const MAX_CONNECTIONS: usize = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Lifetime of the certificate, which exceeds that of any run.
const CERTIFICATE_DAYS: u32 = 7;

/// An API server, and the identity as which helm acts there.
#[derive(Clone, Debug)]
pub struct Destination {
    target: Arc<ApiTarget>,
    identity: Principal,
    /// Set if helm must not delete objects that hold data.
    pub(crate) guard: Option<Arc<DataGuard>>,
}

impl Destination {
    /// Returns the destination at which every request impersonates `user` with exactly these groups.
    pub fn new(target: Arc<ApiTarget>, user: &str, groups: &[String]) -> Self {
        let identity = Principal {
            user: user.to_owned(),
            groups: groups.to_vec(),
            ..Principal::default()
        };
        Self {
            target,
            identity,
            guard: None,
        }
    }

    /// Sends a request with the identity of this destination.
    pub(crate) async fn send(&self, request: Request<Body>) -> ApiResult<Response<Body>> {
        forward_as(&self.target, &self.identity, request).await
    }

    async fn forward(&self, mut request: Request<Incoming>) -> ApiResult<Response<Body>> {
        if let Some(target) = without_synced_revisions(request.uri()) {
            let invalid = |_| Box::new(Status::new(Reason::BadRequest, "the query is not valid"));
            *request.uri_mut() = target.parse::<Uri>().map_err(invalid)?;
        }
        if let Some(guard) = &self.guard {
            match *request.method() {
                http::Method::DELETE => guard.admit_delete(&self.target, &self.identity, request.uri()).await?,
                http::Method::PATCH => guard.record_apply(request.uri()),
                _ => {}
            }
        }
        self.send(request.map(incoming_body)).await
    }
}

/// Returns the path and query to send if `uri` lists the revisions of a release.
///
/// A vCluster copies its tenant's Secrets to the host with their labels. helm would take those for revisions of the
/// releases there, and run their hooks.
fn without_synced_revisions(uri: &Uri) -> Option<String> {
    let path = uri.path();
    let query = uri
        .query()
        .filter(|query| path.ends_with("/secrets") && query.contains("owner%3Dhelm"))?;
    let exclusion = format!("labelSelector=%21{}%2C", LABEL_SYNCED.replace('/', "%2F"));
    Some(format!("{path}?{}", query.replacen("labelSelector=", &exclusion, 1)))
}

/// A listener on the loopback interface. It uses TLS, because helm sends a token in no other way.
pub(super) struct Endpoint {
    pub(super) listener: TcpListener,
    pub(super) tls: TlsAcceptor,
    pub(super) ca_pem: String,
    pub(super) port: u16,
    token: String,
}

impl Endpoint {
    pub(super) async fn bind(clock: &dyn Clock, rng: &dyn Rng) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (tls, ca_pem) = new_identity(clock).map_err(io::Error::other)?;
        Ok(Self {
            port: listener.local_addr()?.port(),
            listener,
            tls,
            ca_pem,
            token: rng.token(),
        })
    }

    pub(super) fn kubeconfig(&self) -> String {
        let cluster = json!({
            "server": format!("https://{}:{}", Ipv4Addr::LOCALHOST, self.port),
            "certificate-authority-data": STANDARD.encode(&self.ca_pem),
        });
        let document = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "target", "cluster": cluster}],
            "users": [{"name": "target", "user": {"token": self.token}}],
            "contexts": [{"name": "target", "context": {"cluster": "target", "user": "target"}}],
            "current-context": "target",
        });
        document.to_string()
    }

    /// Forwards requests until the future is dropped, or the listener fails.
    pub(super) async fn serve(&self, destination: &Destination, clock: &dyn Clock) -> io::Error {
        let mut connections = futures::stream::FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((stream, _)) => connections.push(self.connection(stream, destination, clock)),
                    Err(error) => return error,
                },
                Some(ended) = connections.next() => {
                    if let Err(error) = ended {
                        tracing::debug!(%error, "a connection of helm failed");
                    }
                }
            }
        }
    }

    async fn connection(&self, stream: TcpStream, destination: &Destination, clock: &dyn Clock) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let stream = timeout(clock, HANDSHAKE_TIMEOUT, Box::pin(self.tls.accept(stream))).await;
        let stream = TokioIo::new(stream.map_err(io::Error::other)??);
        // Comparing digests reveals nothing about the token through its duration.
        let expected = sha256_hex(format!("Bearer {}", self.token).as_bytes());
        let destination = destination.clone();
        let service = service_fn(move |request| respond(request, expected.clone(), destination.clone()));
        let served = Box::pin(http1::Builder::new().serve_connection(stream, service));
        served.await.map_err(io::Error::other)
    }
}

async fn respond(request: Request<Incoming>, expected: String, to: Destination) -> Result<Response<Body>, Infallible> {
    let presented = request.headers().get(AUTHORIZATION);
    if presented.is_some_and(|value| sha256_hex(value.as_bytes()) == expected) {
        let response = to.forward(request).await;
        return Ok(response.unwrap_or_else(|status| status_response(&status)));
    }
    let mut response = status_response(&Status::new(Reason::Unauthorized, "the token is not that of this run"));
    (response.headers_mut()).insert(CONNECTION, HeaderValue::from_static("close"));
    Ok(response)
}

/// Returns an acceptor with a new certificate, and the certificate of its CA.
fn new_identity(clock: &dyn Clock) -> Result<(TlsAcceptor, String), BoxError> {
    let ca = Ca::generate("helm run", CERTIFICATE_DAYS, clock.wall())?;
    let spec = LeafSpec {
        common_name: "agent".to_owned(),
        ips: vec![Ipv4Addr::LOCALHOST.into()],
        server: true,
        days: CERTIFICATE_DAYS,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, clock.wall())?;

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(load_certs(&leaf.cert)?, load_key(&leaf.key)?)?;
    Ok((TlsAcceptor::from(Arc::new(config)), ca.cert_pem().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_of_a_tenant_are_not_listed_as_revisions() {
        let secrets = "/api/v1/namespaces/a/secrets";
        let rewrite = |query: &str| without_synced_revisions(&format!("{secrets}?{query}").parse().unwrap());

        let expected = format!("{secrets}?labelSelector=%21vcluster.loft.sh%2Fmanaged-by%2Cname%3Da%2Cowner%3Dhelm");
        assert_eq!(rewrite("labelSelector=name%3Da%2Cowner%3Dhelm"), Some(expected));
        assert_eq!(rewrite("labelSelector=app%3Dweb"), None);
    }
}
