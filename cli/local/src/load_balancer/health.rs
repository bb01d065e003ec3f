//! Health check of one gateway: polls `/readyz` four times per second over a persistent connection.
//!
//! A closed connection is the earliest sign that the process has died, so it triggers another check right away.
//! The shared HTTP client does not report closed connections, so the probe manages its own.

use super::backends::{Backend, Health};
use crate::error::Result;
use crate::url::BaseUrl;
use bytes::Bytes;
use futures::FutureExt as _;
use hanse_base::clock::{SharedClock, timeout};
use hanse_net::http_client::{FailureStage, TransportError, Trust, tls_config};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Interval between checks.
const INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of one check. A hung process is detected after two timeouts.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before reconnecting after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Consecutive failures after which a gateway is marked dead. A refused connection marks it dead immediately.
const FAILURE_THRESHOLD: u32 = 2;
/// Maximum size of the response body, which is discarded.
const MAX_BODY_BYTES: usize = 64 * 1024;

/// Health probe for one gateway.
pub(super) struct Probe {
    backend: Backend,
    base: BaseUrl,
    tls: TlsConnector,
    clock: SharedClock,
}

impl Probe {
    pub(super) fn new(backend: Backend, ca: &str, clock: &SharedClock) -> Result<Self> {
        let base = BaseUrl::parse(&format!("https://{}", backend.address))?;
        let tls = Arc::new(tls_config(&Trust::Pinned(ca.to_owned()))?).into();
        Ok(Self {
            backend,
            base,
            tls,
            clock: clock.clone(),
        })
    }

    /// Probes the gateway until it has been removed from the pool and is dead. Marking it dead closes its connections.
    pub(super) async fn run(self) {
        let mut failures = 0;
        loop {
            let failure = self.check_until_failure(&mut failures).await;
            failures += 1;
            if failure.stage == FailureStage::Refused || failures >= FAILURE_THRESHOLD {
                self.backend.set_health(Health::Dead);
                if self.backend.removed.is_cancelled() {
                    return;
                }
            }
            tracing::debug!(backend = %self.backend.name, reason = %failure.reason, "health check failed");
            self.clock.sleep(RETRY_DELAY).await;
        }
    }

    /// Runs checks over one connection until it fails, and returns the error.
    async fn check_until_failure(&self, failures: &mut u32) -> TransportError {
        let failure = |stage, reason: String| TransportError { stage, reason };

        let stream = match timeout(&*self.clock, TIMEOUT, self.connect()).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return failure(FailureStage::Refused, error.to_string());
            }
            Ok(Err(error)) => return failure(FailureStage::Connect, error.to_string()),
            Err(elapsed) => return failure(FailureStage::Connect, elapsed.to_string()),
        };

        let (mut sender, connection) = match http1::handshake::<_, Empty<Bytes>>(TokioIo::new(stream)).await {
            Ok(parts) => parts,
            Err(error) => return failure(FailureStage::Exchange, error.to_string()),
        };

        let checks = async {
            loop {
                match timeout(&*self.clock, TIMEOUT, self.check(&mut sender)).await {
                    Ok(Ok(health)) => {
                        *failures = 0;
                        self.backend.set_health(health);
                    }
                    Ok(Err(reason)) => return failure(FailureStage::Exchange, reason),
                    Err(elapsed) => return failure(FailureStage::Exchange, elapsed.to_string()),
                }
                self.clock.sleep(INTERVAL).await;
            }
        };
        tokio::pin!(checks);

        tokio::select! {
            failure = &mut checks => failure,
            ended = connection => {
                // A gateway that is about to stop closes the connection with each response, which still counts.
                if let Some(failure) = checks.now_or_never() {
                    return failure;
                }
                let reason = ended.err().map_or_else(|| "closed".to_owned(), |e| e.to_string());
                failure(FailureStage::Exchange, reason)
            }
        }
    }

    async fn connect(&self) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(self.base.host().to_owned()).map_err(io::Error::other)?;
        let tcp = TcpStream::connect((self.base.host(), self.base.port())).await?;
        // Disable Nagle's algorithm for small requests. The socket still works if this fails.
        let _nodelay = tcp.set_nodelay(true).is_ok();
        self.tls.connect(name, tcp).await
    }

    async fn check(&self, sender: &mut http1::SendRequest<Empty<Bytes>>) -> std::result::Result<Health, String> {
        let request = http::Request::get("/readyz")
            .header(http::header::HOST, self.base.authority())
            .body(Empty::new())
            .map_err(|e| e.to_string())?;
        let response = sender.send_request(request).await.map_err(|e| e.to_string())?;
        let ready = response.status().is_success();
        // Drain the body so that the connection can be reused.
        Limited::new(response.into_body(), MAX_BODY_BYTES)
            .collect()
            .await
            .map_err(|e| e.to_string())?;
        Ok(if ready { Health::Ready } else { Health::NotReady })
    }
}
