//! The certificate from a public CA that the gateway serves, and reloads when its files change.
//!
//! Clients get it if they ask for one of its DNS names (SNI, RFC 6066). All others get the server's internal
//! certificate, so those that trust the installation's CA keep working at IP addresses and internal names.

use crate::error::ServerError;
use crate::files;
use hanse_api::Timestamp;
use hanse_base::clock::SharedClock;
use hanse_crypto::pki::{cert_spec, load_certs, load_key};
use hanse_crypto::renewal::RenewingCertificate;
use hanse_telemetry::metrics::{self, Registry};
use parking_lot::RwLock;
use rustls::pki_types::{DnsName, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// Interval between reads of the files. Reading by path also follows the symbolic links of a mounted Secret.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const CERT: &str = "the public certificate (tls.public_cert)";
const KEY: &str = "the public certificate's key (tls.public_key)";

/// A certificate chain with its key.
#[derive(Clone, Debug)]
pub struct PublicPair {
    certified: Arc<CertifiedKey>,
    valid_from: Timestamp,
    /// Time at which the leaf expires.
    pub expires: Timestamp,
}

impl PublicPair {
    /// Returns true if `host` is a DNS name that the certificate is valid for.
    pub fn covers(&self, host: &str) -> bool {
        let leaf = self.certified.end_entity_cert().and_then(ParsedCertificate::try_from);
        match (leaf, DnsName::try_from(host)) {
            (Ok(leaf), Ok(name)) => rustls::client::verify_server_name(&leaf, &ServerName::DnsName(name)).is_ok(),
            _ => false,
        }
    }
}

/// Reads a certificate chain and its key, both in PEM. The certificate may have expired.
///
/// # Errors
///
/// Returns an error if a file is unreadable or invalid, others can read the key, the two do not match, or the
/// certificate has no DNS name.
pub fn inspect(cert: &Path, key: &Path) -> Result<PublicPair, ServerError> {
    let bad_cert = |reason: String| files::file_error(CERT, cert, reason);
    let bad_key = |reason: String| files::file_error(KEY, key, reason);

    let chain = load_certs(&files::read_public(CERT, cert)?).map_err(|error| bad_cert(error.to_string()))?;
    let spec = cert_spec(&chain[0]).map_err(|error| bad_cert(error.to_string()))?;
    if spec.dns.is_empty() {
        return Err(bad_cert("must begin with a certificate that has a DNS name".into()));
    }

    let (_, leaf) = x509_parser::parse_x509_certificate(&chain[0]).map_err(|error| bad_cert(error.to_string()))?;
    let [valid_from, expires] = [leaf.validity().not_before, leaf.validity().not_after]
        .map(|time| Timestamp::from_millis(time.timestamp().saturating_mul(1000)));

    let private = load_key(&Zeroizing::new(files::read_secret(KEY, key)?));
    let private = private.map_err(|_| bad_key("must be an unencrypted private key in PEM".into()))?;
    let certified = CertifiedKey::from_der(chain, private, &rustls::crypto::aws_lc_rs::default_provider());
    let certified = certified.map_err(|error| bad_key(format!("cannot be used with tls.public_cert: {error}")))?;

    Ok(PublicPair {
        certified: Arc::new(certified),
        valid_from,
        expires,
    })
}

/// The last good pair in two files.
#[derive(Debug)]
pub(crate) struct PublicCertificate {
    cert: PathBuf,
    key: PathBuf,
    current: RwLock<PublicPair>,
}

impl PublicCertificate {
    /// Loads the first pair. It may have expired, because that must not keep a Raft member from starting.
    pub(crate) fn open(cert: &Path, key: &Path) -> Result<Self, ServerError> {
        Ok(Self {
            current: RwLock::new(inspect(cert, key)?),
            cert: cert.to_owned(),
            key: key.to_owned(),
        })
    }

    pub(crate) fn current(&self) -> PublicPair {
        self.current.read().clone()
    }

    fn reload(&self, now: Timestamp) -> Result<(), ServerError> {
        let pair = inspect(&self.cert, &self.key)?;
        if !(pair.valid_from..=pair.expires).contains(&now) {
            let reason = format!("is valid only from {} to {}", pair.valid_from, pair.expires);
            return Err(files::file_error(CERT, &self.cert, reason));
        }
        if pair.certified.cert != self.current().certified.cert {
            tracing::info!(expires = %pair.expires, "reloaded the public certificate");
            *self.current.write() = pair;
        }
        Ok(())
    }

    /// Follows the files until the future is dropped. Each distinct problem is logged once.
    pub(crate) async fn watch(self: Arc<Self>, registry: Registry, clock: SharedClock) {
        let help = "1 if the files of the public certificate are unusable, so that the last loaded pair is served";
        let failed = metrics::register(
            &registry,
            metrics::gauge("hanse_public_certificate_reload_failed", help),
        );
        let mut previous = None;
        loop {
            let error = self.reload(clock.wall()).err().map(|error| error.to_string());
            failed.set(error.is_some().into());
            if error.is_some() && error != previous {
                tracing::error!(error, "cannot reload the public certificate; keeping the loaded one");
            }
            previous = error;
            clock.sleep(RELOAD_INTERVAL).await;
        }
    }
}

/// Chooses the gateway's certificate for each connection.
#[derive(Debug)]
pub(crate) struct GatewayCertificates {
    pub(crate) public: Option<Arc<PublicCertificate>>,
    pub(crate) internal: RenewingCertificate,
}

impl ResolvesServerCert for GatewayCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match self.public.as_ref().map(|public| public.current()) {
            Some(pair) if hello.server_name().is_some_and(|name| pair.covers(name)) => Some(pair.certified),
            _ => Some(self.internal.current().certified),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_crypto::pki::{Ca, LeafSpec};
    use hanse_os::fs::{FileMode, write_atomic};

    #[test]
    fn bad_pair_never_replaces_a_good_one() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::generate("public", 9, now).unwrap();
        let issue = |name: &str, at| {
            ca.issue(
                &LeafSpec {
                    dns: vec![name.into()],
                    days: 1,
                    ..LeafSpec::default()
                },
                at,
            )
            .unwrap()
        };
        let cert = dir.path().join("tls.crt");
        let key = dir.path().join("tls.key");
        let write = |cert_pem: &str, key_pem: &str, mode| {
            std::fs::write(&cert, cert_pem).unwrap();
            write_atomic(&key, key_pem.as_bytes(), FileMode::Exact(mode)).unwrap();
        };
        let old = issue("*.example.com", now);
        let new = issue("example.org", now);
        let expired = issue("example.org", Timestamp::from_millis(1_700_000_000_000));
        write(&old.cert, &old.key, 0o600);
        let public = PublicCertificate::open(&cert, &key).unwrap();
        for (cert, key, mode, message) in [
            (new.cert.as_str(), old.key.as_str(), 0o600, "cannot be used with"),
            ("", &new.key, 0o600, "no certificate"),
            (&new.cert, "", 0o600, "private key"),
            (&new.cert, &new.key, 0o644, "others can read"),
            (ca.cert_pem(), &new.key, 0o600, "DNS name"),
            (&expired.cert, &expired.key, 0o600, "valid only"),
        ] {
            write(cert, key, mode);
            let error = public.reload(now).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
            assert!(public.current().covers("hanse.example.com"));
        }
        write(&new.cert, &new.key, 0o600);
        public.reload(now).unwrap();
        assert!(public.current().covers("example.org") && !public.current().covers("hanse.example.com"));
    }
}
