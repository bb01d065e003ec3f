//! Renewal of a connected agent's certificate.
//!
//! The server signs the certificate that the agent presented in the handshake again, and sends it on the control
//! stream. The agent sends no request, so it cannot ask for another name or key, and a revoked agent has no session.
//!
//! A certificate is also due while the agent reports an older [CA bundle](ca_bundle) than the server has.

use crate::ca_bundle;
use crate::error::TunnelError;
use crate::frame::Kind;
use crate::interface::AgentAuthority;
use crate::quic::Conn;
use crate::wire::{self, CaGeneration};
use bytes::Bytes;
use hanse_api::Timestamp;
use hanse_base::clock::Clock;
use hanse_crypto::pki::{PkiError, cert_expiry};
use hanse_crypto::renewal::{MAX_CHECK_INTERVAL, time_until_renewal};
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use std::time::Duration;
use tokio::sync::Notify;

/// Time after which an unconfirmed bundle is sent again. It limits the signatures that a peer causes.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);

/// The certificate of a connected agent.
pub(super) struct AgentCertificate {
    presented: CertificateDer<'static>,
    /// Expiry of the presented certificate, or of the latest one that was sent to the agent.
    expires: Mutex<Timestamp>,
    /// Generation of the peer's CA bundle, once it has reported one.
    ca_generation: Mutex<Option<u64>>,
    reported: Notify,
    /// Monotonic time before which the bundle is not sent again.
    resend_at: Mutex<Duration>,
}

impl AgentCertificate {
    /// Reads the certificate that the peer of `conn` presented.
    pub(super) fn of(conn: &Conn) -> Result<Self, TunnelError> {
        let identity_error = |reason: String| TunnelError::Identity { reason };
        let presented = conn
            .peer_cert()
            .ok_or_else(|| identity_error("no certificate was shown".into()))?;
        let expires = cert_expiry(&presented).map_err(|error| identity_error(error.to_string()))?;
        Ok(Self {
            presented,
            expires: Mutex::new(expires),
            ca_generation: Mutex::default(),
            reported: Notify::new(),
            resend_at: Mutex::default(),
        })
    }

    pub(super) fn expires(&self) -> Timestamp {
        *self.expires.lock()
    }

    /// Records the peer's [`CaGeneration`] message.
    pub(super) fn record_ca_generation(&self, message: Bytes) -> Result<(), TunnelError> {
        let report: CaGeneration = wire::read(Kind::CaGeneration, message)?;
        *self.ca_generation.lock() = Some(report.generation);
        self.reported.notify_one();
        Ok(())
    }

    /// Returns true if the peer has stored a certificate together with the CA bundle of this generation.
    pub(super) fn has_ca_generation(&self, generation: u64) -> bool {
        *self.ca_generation.lock() == Some(generation)
    }

    /// Waits until the certificate is due, and returns its successor in PEM. It is safe to cancel.
    pub(super) async fn next(&self, authority: &AgentAuthority, clock: &dyn Clock) -> Result<String, PkiError> {
        loop {
            let now = clock.wall();
            let mut wait = time_until_renewal(self.expires(), authority.lifetime, now);
            let bundle = authority.ca.cert_pem();
            let reported = *self.ca_generation.lock();
            if reported.is_some_and(|reported| reported < ca_bundle::generation(bundle)) {
                wait = wait.min(self.resend_at.lock().saturating_sub(clock.mono()));
            }
            if wait.is_zero() {
                let renewed = authority.ca.renew(&self.presented, authority.lifetime, now)?;
                *self.expires.lock() = now.plus(authority.lifetime);
                *self.resend_at.lock() = clock.mono() + RESEND_INTERVAL;
                return Ok(ca_bundle::attach(&renewed, bundle));
            }
            tokio::select! {
                () = clock.sleep(wait.min(MAX_CHECK_INTERVAL)) => {}
                () = self.reported.notified() => {}
            }
        }
    }
}
