//! Renewal of a connected agent's certificate.
//!
//! The server signs the certificate that the agent presented in the handshake again, and sends it on the control
//! stream. The agent sends no request, so it cannot ask for another name or key, and a revoked agent has no session.

use crate::error::TunnelError;
use crate::interface::AgentAuthority;
use crate::quic::Conn;
use hanse_api::Timestamp;
use hanse_runtime::clock::Clock;
use hanse_runtime::pki::{PkiError, cert_expiry};
use hanse_runtime::renewal::{MAX_CHECK_INTERVAL, time_until_renewal};
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;

/// The certificate of a connected agent.
pub(super) struct AgentCertificate {
    presented: CertificateDer<'static>,
    /// Expiry of the presented certificate, or of the latest one that was sent to the agent.
    expires: Mutex<Timestamp>,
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
        })
    }

    pub(super) fn expires(&self) -> Timestamp {
        *self.expires.lock()
    }

    /// Waits until the certificate is due, and returns its successor in PEM. It is safe to cancel.
    pub(super) async fn next(&self, authority: &AgentAuthority, clock: &dyn Clock) -> Result<String, PkiError> {
        loop {
            let now = clock.wall();
            let wait = time_until_renewal(self.expires(), authority.lifetime, now);
            if wait.is_zero() {
                let renewed = authority.ca.renew(&self.presented, authority.lifetime, now)?;
                *self.expires.lock() = now.plus(authority.lifetime);
                return Ok(renewed);
            }
            clock.sleep(wait.min(MAX_CHECK_INTERVAL)).await;
        }
    }
}
