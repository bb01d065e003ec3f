//! HTTPS client for external services such as identity providers. It follows no redirects, and limits time and response
//! size.

use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::pki::load_certs;
use hanse_runtime::supervisor::error_chain;
use http::header::HOST;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::ServerName;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Maximum response size in bytes. Key sets and user info responses are a few kilobytes.
const MAX_RESPONSE_BYTES: usize = 1024 * 1024;

/// HTTPS client with a fixed set of trusted CAs. Opens one connection per request.
pub(crate) struct HttpsClient {
    tls: TlsConnector,
    clock: SharedClock,
}

impl HttpsClient {
    /// Creates a client that trusts the CAs in `ca` (PEM), or the system's CAs. The error message is meant for the
    /// author of the configuration.
    pub(crate) fn new(ca: Option<&str>, clock: SharedClock) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        let certs = match ca {
            Some(pem) => load_certs(pem).map_err(|e| format!("ca_file: {e}"))?,
            // Unreadable system certificates are skipped. An empty store is reported below.
            None => rustls_native_certs::load_native_certs().certs,
        };
        let (added, _ignored) = roots.add_parsable_certificates(certs);
        if added == 0 {
            return Err("no trusted CA certificates: set ca_file, or install the system CA bundle".into());
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|e| e.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self {
            tls: TlsConnector::from(Arc::new(config)),
            clock,
        })
    }

    /// Sends one request within `limit`, including the time to connect. Errors contain neither the URL nor the body,
    /// which may hold secrets.
    pub(crate) async fn exchange(
        &self,
        request: Request<Vec<u8>>,
        limit: Duration,
    ) -> Result<Response<Vec<u8>>, String> {
        match timeout(self.clock.as_ref(), limit, self.send(request)).await {
            Ok(response) => response,
            Err(_) => Err(format!("no response within {} s", limit.as_secs())),
        }
    }

    async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, String> {
        let uri = request.uri().clone();
        if uri.scheme_str() != Some("https") {
            return Err("the URL scheme is not https".into());
        }
        let authority = uri.authority().ok_or("the URL has no host")?.clone();
        // IPv6 hosts are written as `[::1]`, but certificate names and socket addresses have no brackets.
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let stream = TcpStream::connect((host.as_str(), authority.port_u16().unwrap_or(443))).await;
        let stream = stream.map_err(|e| e.to_string())?;
        let name = ServerName::try_from(host).map_err(|e| e.to_string())?;
        let stream = self.tls.connect(name, stream).await.map_err(|e| e.to_string())?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|e| error_chain(&e))?;
        let (mut head, body) = request.into_parts();
        head.uri = uri
            .path_and_query()
            .map_or("/", |p| p.as_str())
            .parse()
            .map_err(|e| format!("{e}"))?;
        let value = authority
            .as_str()
            .parse()
            .map_err(|_| "the host is not a valid header value")?;
        head.headers.insert(HOST, value);
        let request = Request::from_parts(head, Full::new(bytes::Bytes::from(body)));
        let response = async move {
            let response = sender.send_request(request).await.map_err(|e| error_chain(&e))?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES)
                .collect()
                .await
                .map_err(|e| error_chain(e.as_ref()))?;
            Ok(Response::from_parts(head, body.to_bytes().to_vec()))
        };
        let (mut response, connection) = (std::pin::pin!(response), std::pin::pin!(connection));
        tokio::select! {
            biased;
            response = &mut response => response,
            // The connection has closed, but the data that it received can still be read.
            _ended = connection => response.await,
        }
    }
}
