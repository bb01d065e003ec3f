//! Health check of one gateway: polls `/readyz` four times per second over a persistent connection.
//!
//! A closed connection is the earliest sign that the process has died, so it triggers another check right away.

use super::backends::{Backend, Health};
use crate::client::http::{FailureStage, HttpClient, TransportError};
use crate::client::tls::Trust;
use crate::client::url::BaseUrl;
use crate::error::Result;
use bytes::Bytes;
use hanse_runtime::clock::{SharedClock, timeout};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use std::time::Duration;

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
    http: HttpClient,
    clock: SharedClock,
}

impl Probe {
    pub(super) fn new(backend: Backend, ca: &str, clock: &SharedClock) -> Result<Self> {
        let base = BaseUrl::parse(&format!("https://{}", backend.address))?;
        let http = HttpClient::new(base, &Trust::Pinned(ca.to_owned()), None, clock.clone())?;
        Ok(Self {
            backend,
            http,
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
        let stream = match timeout(&*self.clock, TIMEOUT, self.http.connect()).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(failure)) => return failure,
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
        tokio::select! {
            failure = checks => failure,
            ended = connection => {
                let reason = ended.err().map_or_else(|| "closed".to_owned(), |e| e.to_string());
                failure(FailureStage::Exchange, reason)
            }
        }
    }

    async fn check(&self, sender: &mut http1::SendRequest<Empty<Bytes>>) -> std::result::Result<Health, String> {
        let request = http::Request::get("/readyz")
            .header(http::header::HOST, self.http.base().authority())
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
