//! API client for benchmarking Hanse and kube-apiserver. Like client-go, it uses HTTP/2 over TLS with a bearer token.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Content type of a whole object.
pub(super) const JSON: &str = "application/json";
/// Content type of a JSON merge patch.
pub(super) const MERGE: &str = "application/merge-patch+json";
/// Content type of a server-side apply.
pub(super) const APPLY: &str = "application/apply-patch+yaml";

/// HTTP/2 receive windows. The stream window matches Go's client. Go's connection window is large enough never to fill,
/// and so is this one.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 256 << 20;
/// Response timeout. It is long so that a hung request shows in the results.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of bytes of an error response that are shown.
const MAX_ERROR_BYTES: usize = 300;

/// A server and the credentials for it.
#[derive(Clone, Debug)]
pub struct Target {
    /// Listen address.
    pub address: SocketAddr,
    /// CA certificate, in PEM format.
    pub ca_pem: String,
    /// Bearer token.
    pub token: String,
    /// Prefix of all API paths.
    pub prefix: &'static str,
}

/// An API request.
#[derive(Clone, Debug)]
pub struct ApiRequest {
    /// HTTP method.
    pub method: Method,
    /// Path after the prefix, including the query.
    pub path: String,
    /// Content type of the body.
    pub content_type: &'static str,
    /// Request body, or empty if there is none.
    pub body: String,
}

impl ApiRequest {
    /// Creates a GET request.
    pub fn get(path: String) -> Self {
        Self {
            method: Method::GET,
            path,
            content_type: "",
            body: String::new(),
        }
    }
}

/// An HTTP/2 connection. Clones share it.
#[derive(Clone, Debug)]
pub struct Connection {
    sender: http2::SendRequest<Full<Bytes>>,
    base: String,
    authorization: String,
}

impl Connection {
    /// Connects to `target`.
    ///
    /// # Errors
    ///
    /// Returns an error if the TCP, TLS or HTTP/2 handshake fails.
    pub async fn open(target: &Target) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        for cert in hanse_crypto::pki::load_certs(&target.ca_pem)? {
            roots.add(cert).context("add the server's CA")?;
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .context("configure TLS")?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];

        let stream = TcpStream::connect(target.address).await.context("connect")?;
        stream.set_nodelay(true).context("set TCP_NODELAY")?;
        let name = ServerName::from(target.address.ip());
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        let stream = stream.context("TLS handshake")?;
        let (_socket, session) = stream.get_ref();
        ensure!(
            session.alpn_protocol() == Some(b"h2"),
            "the server does not support HTTP/2"
        );

        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(TokioIo::new(stream))
            .await
            .context("HTTP/2 handshake")?;
        // If the connection ends, requests on it fail and report that.
        tokio::spawn(connection);

        Ok(Self {
            sender,
            base: format!("https://{}{}", target.address, target.prefix),
            authorization: format!("Bearer {}", target.token),
        })
    }

    /// Sends a request and returns the response once its headers arrive, regardless of the status.
    async fn start_request(&mut self, api_request: ApiRequest) -> Result<Response<Incoming>> {
        let mut request = Request::builder()
            .method(api_request.method)
            .uri(format!("{}{}", self.base, api_request.path))
            .header("authorization", &self.authorization)
            .header("accept", "application/json");
        if !api_request.content_type.is_empty() {
            request = request.header("content-type", api_request.content_type);
        }
        let request = request
            .body(Full::new(Bytes::from(api_request.body)))
            .context("build the request")?;
        let sent = tokio::time::timeout(RESPONSE_TIMEOUT, self.sender.send_request(request)).await;
        sent.context("response timed out")?.context("send the request")
    }

    /// Sends a request and returns the response body.
    ///
    /// # Errors
    ///
    /// Returns an error if the request fails or the status is not 2xx.
    pub async fn send(&mut self, api_request: ApiRequest) -> Result<Bytes> {
        let (code, body) = self.send_raw(api_request).await?;
        ensure!(code.is_success(), "{code}: {}", excerpt(&body));
        Ok(body)
    }

    /// Sends a request and returns the status and body, regardless of the status.
    ///
    /// # Errors
    ///
    /// Returns an error on a transport failure or timeout.
    pub async fn send_raw(&mut self, api_request: ApiRequest) -> Result<(StatusCode, Bytes)> {
        let (head, body) = self.start_request(api_request).await?.into_parts();
        let body = tokio::time::timeout(RESPONSE_TIMEOUT, body.collect()).await;
        Ok((
            head.status,
            body.context("response body timed out")?
                .context("read the response body")?
                .to_bytes(),
        ))
    }

    /// Starts a watch and returns its event stream.
    ///
    /// # Errors
    ///
    /// Returns an error if the request fails or the status is not 2xx.
    pub async fn watch(&mut self, path: String) -> Result<Incoming> {
        let (head, body) = self.start_request(ApiRequest::get(path)).await?.into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        let body = body.collect().await.context("read the response body")?.to_bytes();
        anyhow::bail!("{}: {}", head.status, excerpt(&body))
    }
}

fn excerpt(body: &[u8]) -> String {
    String::from_utf8_lossy(&body[..body.len().min(MAX_ERROR_BYTES)]).into_owned()
}
