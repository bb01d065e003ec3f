//! Renewal of leaf certificates: when one is due, and a certificate that renews itself.
//!
//! A renewal keeps the key, so that peers who pin the key still accept the certificate.

use crate::pki::{BACKDATE, Ca, PkiError, cert_expiry, load_certs, load_key};
use hanse_base::clock::SharedClock;
use hanse_meta::{KeyPair, Timestamp};
use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// Default lifetime of a leaf certificate in seconds: 90 days.
pub const DEFAULT_LIFETIME_SECONDS: u64 = 90 * 86_400;
/// Lifetimes in seconds that a configuration may ask for.
pub const LIFETIME_SECONDS: RangeInclusive<u64> = 10..=365 * 86_400;
/// Configuration error for a value outside [`LIFETIME_SECONDS`].
pub const LIFETIME_ERROR: &str = "must be from 10 to 31536000 (a year)";
/// Maximum time between two checks of a certificate. Timers do not follow the wall clock when it is set, or while the
/// machine is suspended.
pub const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Returns the time from `now` until a certificate that `expires` is due for renewal, or zero if it is due.
///
/// It is due when half of `lifetime` is left. It is also due if it would last longer than `lifetime`, which means that
/// the setting was lowered or the clock was set back.
pub fn time_until_renewal(expires: Timestamp, lifetime: Duration, now: Timestamp) -> Duration {
    let remaining = expires.since(now);
    if remaining > lifetime.saturating_add(BACKDATE) {
        return Duration::ZERO;
    }
    remaining.saturating_sub(lifetime / 2)
}

/// A certificate chain with its key, and the expiry of the leaf.
#[derive(Clone, Debug)]
pub struct CurrentCertificate {
    /// The chain and the key.
    pub certified: Arc<CertifiedKey>,
    /// Time at which the leaf expires.
    pub expires: Timestamp,
}

/// The certificate of a process that holds the CA key. It is renewed in memory when it is used, so it is valid even
/// after a long downtime. Clones share the same state, and are equal to each other.
#[derive(Clone)]
pub struct RenewingCertificate(Arc<Inner>);

struct Inner {
    ca: Arc<Ca>,
    lifetime: Duration,
    clock: SharedClock,
    current: Mutex<CurrentCertificate>,
}

impl fmt::Debug for RenewingCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RenewingCertificate(..)")
    }
}

impl PartialEq for RenewingCertificate {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for RenewingCertificate {}

fn key_error(error: rustls::Error) -> PkiError {
    PkiError::Certificate {
        operation: "loading a certificate and its key",
        message: error.to_string(),
    }
}

impl RenewingCertificate {
    /// Starts with `pair`, which may have expired. `ca` issues its successors, each valid for `lifetime`.
    ///
    /// # Errors
    ///
    /// Returns an error if `pair` is invalid, its key does not match its certificate, or it cannot be renewed.
    pub fn new(pair: &KeyPair, ca: Arc<Ca>, lifetime: Duration, clock: SharedClock) -> Result<Self, PkiError> {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let certified = CertifiedKey::from_der(load_certs(&pair.cert)?, load_key(&pair.key)?, &provider);
        let first = with_expiry(certified.map_err(key_error)?)?;

        let inner = Inner {
            ca,
            lifetime,
            clock,
            current: Mutex::new(first.clone()),
        };
        // A certificate that cannot be renewed should fail now, and not months later.
        inner.successor(&first)?;
        Ok(Self(Arc::new(inner)))
    }

    /// Returns the certificate, after renewing it if it is due.
    pub fn current(&self) -> CurrentCertificate {
        let mut current = self.0.current.lock();
        if time_until_renewal(current.expires, self.0.lifetime, self.0.clock.wall()).is_zero() {
            match self.0.successor(&current) {
                Ok(renewed) => {
                    tracing::info!(expires = %renewed.expires, "renewed this server's certificate");
                    *current = renewed;
                }
                Err(error) => tracing::error!(%error, "cannot renew this server's certificate"),
            }
        }
        current.clone()
    }
}

impl Inner {
    fn successor(&self, old: &CurrentCertificate) -> Result<CurrentCertificate, PkiError> {
        let leaf = old.certified.end_entity_cert().map_err(key_error)?;
        let chain = load_certs(&self.ca.renew(leaf, self.lifetime, self.clock.wall())?)?;
        with_expiry(CertifiedKey::new(chain, Arc::clone(&old.certified.key)))
    }
}

fn with_expiry(certified: CertifiedKey) -> Result<CurrentCertificate, PkiError> {
    Ok(CurrentCertificate {
        expires: cert_expiry(certified.end_entity_cert().map_err(key_error)?)?,
        certified: Arc::new(certified),
    })
}

impl ResolvesServerCert for RenewingCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current().certified)
    }
}

impl ResolvesClientCert for RenewingCertificate {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current().certified)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::LeafSpec;
    use hanse_base::clock::testing::ManualClock;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn certificate_is_renewed_when_too_long_half_used_or_expired() {
        let ca = Arc::new(Ca::generate("test", 10, NOW).unwrap());
        let spec = LeafSpec {
            days: 1,
            ..LeafSpec::default()
        };
        let clock = Arc::new(ManualClock::new(NOW));
        let pair = ca.issue(&spec, NOW).unwrap();
        let certificate = RenewingCertificate::new(&pair, ca, HOUR * 4, Arc::clone(&clock) as _).unwrap();
        for (step, expires) in [(0, 4), (1, 4), (1, 6), (100, 106)] {
            clock.advance(HOUR * step);
            let current = certificate.current();
            assert_eq!(current.expires, NOW.plus(HOUR * expires));
            current.certified.keys_match().unwrap();
        }
    }
}
