//! Certificate revocation list (CRL, RFC 5280) in a file that is reloaded when it changes.
//!
//! As in etcd, a new connection is checked against the current file. An open connection sees a change within
//! [`RELOAD_INTERVAL`]. If the file becomes unusable, the previous list stays in effect and an error is logged.

use crate::pki::{PkiError, load_certs};
use hanse_base::clock::SharedClock;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};
use std::collections::HashSet;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate, X509Extension};

/// Interval at which the file is checked for changes on behalf of open connections.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum file size, enough for more than a million entries.
const MAX_FILE_BYTES: u64 = 64 << 20;
/// OID of the Issuing Distribution Point extension (RFC 5280, section 5.2.5). It is safe to ignore, because the listed
/// certificates are revoked regardless of the list's scope.
const DISTRIBUTION_POINT_OID: &str = "2.5.29.28";

/// Error from loading a revocation list.
#[derive(Debug, thiserror::Error)]
pub enum RevocationError {
    /// The file cannot be read.
    #[error("the certificate revocation list {} cannot be read", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The file does not contain a usable list.
    #[error("{} is not a usable certificate revocation list: {reason}", path.display())]
    List {
        /// Path of the file.
        path: PathBuf,
        /// Description of the problem.
        reason: String,
    },
    /// The CA certificates that may sign the list cannot be parsed.
    #[error("the CA certificates for the revocation list cannot be read")]
    Authorities(#[from] PkiError),
}

impl RevocationError {
    /// Returns true if a retry may succeed without a change to the file.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::File { .. } | Self::List { .. } | Self::Authorities(_) => false,
        }
    }
}

/// Issuer and serial number of a certificate, in their DER encoding.
type CertificateId = (Vec<u8>, Vec<u8>);

/// A revocation list that is loaded from a file. Clones share the same state.
#[derive(Clone)]
pub struct RevocationList(Arc<Inner>);

struct Inner {
    path: PathBuf,
    authorities: Vec<CertificateDer<'static>>,
    clock: SharedClock,
    state: Mutex<State>,
    /// Incremented whenever a new list is loaded.
    generation: AtomicU64,
    /// Monotonic time in milliseconds of the next check on behalf of open connections.
    next_check: AtomicU64,
}

struct State {
    /// Metadata of the file at the last check, or `None` if it was missing.
    stamp: Option<FileStamp>,
    revoked: HashSet<CertificateId>,
}

/// File metadata that changes whenever the file is modified or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    length: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl FileStamp {
    fn read(path: &Path) -> Option<Self> {
        let meta = fs::metadata(path).ok()?;
        Some(Self {
            inode: meta.ino(),
            length: meta.len(),
            modified: (meta.mtime(), meta.mtime_nsec()),
            changed: (meta.ctime(), meta.ctime_nsec()),
        })
    }
}

impl fmt::Debug for RevocationList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RevocationList").field(&self.0.path).finish()
    }
}

/// Two lists are equal if they are clones of each other.
impl PartialEq for RevocationList {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for RevocationList {}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl RevocationList {
    /// Loads the list at `path`, in DER or PEM. It must be signed by one of the CAs in `ca_pem`.
    ///
    /// # Errors
    ///
    /// Returns an error if the CAs cannot be parsed, or if the file is unreadable, invalid or not signed by one of
    /// them.
    pub fn open(path: &Path, ca_pem: &str, clock: SharedClock) -> Result<Self, RevocationError> {
        let authorities = load_certs(ca_pem)?;
        let stamp = FileStamp::read(path);
        let revoked = load(path, &authorities)?;
        let next_check = millis(clock.mono() + RELOAD_INTERVAL);
        Ok(Self(Arc::new(Inner {
            path: path.to_owned(),
            authorities,
            clock,
            state: Mutex::new(State { stamp, revoked }),
            generation: AtomicU64::new(1),
            next_check: AtomicU64::new(next_check),
        })))
    }

    /// Reloads the list if needed, and returns a revocation check for the certificates of a new connection.
    pub fn check_for(&self, certificates: &[CertificateDer<'_>]) -> RevocationCheck {
        self.reload_if_changed();
        let ids: Option<Vec<CertificateId>> = certificates.iter().map(certificate_id).collect();
        RevocationCheck {
            list: self.clone(),
            ids: ids.map(Into::into),
            cached: Arc::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reloads the file if it has changed since the last check.
    fn reload_if_changed(&self) {
        let Inner { path, authorities, .. } = self.0.as_ref();
        let mut state = self.state();
        let stamp = FileStamp::read(path);
        if state.stamp == stamp {
            return;
        }
        state.stamp = stamp;

        let display_path = path.display();
        match load(path, authorities) {
            Ok(revoked) => {
                tracing::info!(path = %display_path, revoked = revoked.len(), "reloaded the certificate revocation list");
                state.revoked = revoked;
                self.0.generation.fetch_add(1, Ordering::Release);
            }
            Err(error) => tracing::error!(
                path = %display_path,
                error = hanse_base::supervisor::error_chain(&error),
                "the new certificate revocation list is unusable, so the previous one stays in effect; fix the file"
            ),
        }
    }

    /// Returns the generation of the current list. Checks the file for changes at most once per [`RELOAD_INTERVAL`].
    fn generation(&self) -> u64 {
        let now = self.0.clock.mono();
        let due = self.0.next_check.load(Ordering::Relaxed);
        if millis(now) >= due {
            // Of several concurrent callers, only the one that advances the time reads the file.
            let next = millis(now + RELOAD_INTERVAL);
            let claimed = self
                .0
                .next_check
                .compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed);
            if claimed.is_ok() {
                self.reload_if_changed();
            }
        }
        self.0.generation.load(Ordering::Acquire)
    }
}

/// Revocation check for the certificates of one connection.
#[derive(Clone)]
pub struct RevocationCheck {
    list: RevocationList,
    /// `None` if one of the certificates cannot be parsed, which counts as revoked.
    ids: Option<Arc<[CertificateId]>>,
    /// Cached result: the list generation shifted left by one, with the low bit set if revoked.
    cached: Arc<AtomicU64>,
}

impl fmt::Debug for RevocationCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RevocationCheck({self})")
    }
}

/// Shows the serial numbers in hex.
impl fmt::Display for RevocationCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(ids) = &self.ids else {
            return f.write_str("a certificate that cannot be read");
        };
        f.write_str("serial")?;
        for (_, serial) in ids.iter() {
            f.write_str(" ")?;
            serial.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        }
        Ok(())
    }
}

impl RevocationCheck {
    /// Returns true if any of the certificates is revoked. The result is cached until the list changes.
    pub fn is_revoked(&self) -> bool {
        let generation = self.list.generation();
        // The lowest bit is the cached result, and the others are the generation that it is for.
        let cached = self.cached.load(Ordering::Relaxed);
        if cached >> 1 == generation {
            return cached & 1 == 1;
        }

        let revoked = match &self.ids {
            None => true,
            Some(ids) => {
                let state = self.list.state();
                ids.iter().any(|id| state.revoked.contains(id))
            }
        };
        self.cached
            .store((generation << 1) | u64::from(revoked), Ordering::Relaxed);
        revoked
    }
}

fn certificate_id(certificate: &CertificateDer<'_>) -> Option<CertificateId> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some((
        certificate.issuer().as_raw().to_vec(),
        certificate.raw_serial().to_vec(),
    ))
}

fn load(path: &Path, authorities: &[CertificateDer<'_>]) -> Result<HashSet<CertificateId>, RevocationError> {
    let file = |source| RevocationError::File {
        path: path.to_owned(),
        source,
    };
    let mut bytes = Vec::new();
    let opened = File::open(path).map_err(file)?;
    opened.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(file)?;
    parse(&bytes, authorities).map_err(|reason| RevocationError::List {
        path: path.to_owned(),
        reason,
    })
}

/// Parses the DER or PEM lists in `bytes` and returns the revoked certificates.
fn parse(bytes: &[u8], authorities: &[CertificateDer<'_>]) -> Result<HashSet<CertificateId>, String> {
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20));
    }
    if !bytes.trim_ascii_start().starts_with(b"-----BEGIN") {
        return parse_der(bytes, authorities);
    }

    let mut revoked = HashSet::new();
    let mut lists = 0;
    for list in CertificateRevocationListDer::pem_slice_iter(bytes) {
        let list = list.map_err(|error| error.to_string())?;
        revoked.extend(parse_der(&list, authorities)?);
        lists += 1;
    }
    if lists == 0 {
        return Err("it contains no X509 CRL block".to_owned());
    }
    Ok(revoked)
}

fn parse_der(der: &[u8], authorities: &[CertificateDer<'_>]) -> Result<HashSet<CertificateId>, String> {
    let (rest, list) = CertificateRevocationList::from_der(der).map_err(|error| error.to_string())?;
    if !rest.is_empty() {
        return Err("it has trailing data".to_owned());
    }

    let issuer = list.issuer().as_raw();
    let signed = authorities.iter().any(|authority| {
        X509Certificate::from_der(authority).is_ok_and(|(_, authority)| {
            authority.subject().as_raw() == issuer && list.verify_signature(authority.public_key()).is_ok()
        })
    });
    if !signed {
        return Err(format!("it is signed by {}, which is not a trusted CA", list.issuer()));
    }

    let unsupported = unsupported_extension(list.extensions());
    let unsupported_in_entry = || {
        list.iter_revoked_certificates()
            .flat_map(|item| item.extensions())
            .find(|item| item.critical)
    };
    if let Some(extension) = unsupported.or_else(unsupported_in_entry) {
        return Err(format!(
            "it has an unsupported critical extension ({}): use a complete list",
            extension.oid
        ));
    }

    let ids = list
        .iter_revoked_certificates()
        .map(|item| (issuer.to_vec(), item.raw_serial().to_vec()));
    Ok(ids.collect())
}

/// Returns a critical extension of a CRL that is not understood. A delta CRL would be mistaken for a complete list.
fn unsupported_extension<'a, 'der>(extensions: &'a [X509Extension<'der>]) -> Option<&'a X509Extension<'der>> {
    let mut critical = extensions.iter().filter(|item| item.critical);
    critical.find(|item| item.oid.to_id_string() != DISTRIBUTION_POINT_OID)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{Ca, LeafSpec};
    use hanse_base::clock::testing::ManualClock;
    use hanse_meta::Timestamp;
    use x509_parser::extensions::ParsedExtension;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn leaf(ca: &Ca) -> CertificateDer<'static> {
        let spec = LeafSpec {
            client: true,
            days: 1,
            ..LeafSpec::default()
        };
        load_certs(&ca.issue(&spec, NOW).unwrap().cert).unwrap().remove(0)
    }

    #[test]
    fn change_applies_immediately_to_new_connections_and_soon_to_open_ones() {
        let ca = Ca::generate("ca", 10, NOW).unwrap();
        let good = leaf(&ca);
        let bad = leaf(&ca);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("list");
        fs::write(&path, ca.revoke(&[], NOW).unwrap()).unwrap();
        let clock = Arc::new(ManualClock::default());
        let list = RevocationList::open(&path, ca.cert_pem(), Arc::clone(&clock) as _).unwrap();
        let open = [&good, &bad].map(|cert| list.check_for(std::slice::from_ref(cert)));
        assert!(open.iter().all(|check| !check.is_revoked()));
        fs::write(&path, ca.revoke(std::slice::from_ref(&bad), NOW).unwrap()).unwrap();
        assert!(!open[1].is_revoked(), "the file has not been checked yet");
        clock.advance(RELOAD_INTERVAL);
        assert_eq!([open[0].is_revoked(), open[1].is_revoked()], [false, true]);
        fs::write(&path, ca.revoke(&[good.clone(), bad.clone()], NOW).unwrap()).unwrap();
        assert!(
            list.check_for(std::slice::from_ref(&good)).is_revoked(),
            "a new connection checks the file"
        );
        assert!(open[0].is_revoked(), "open connections see the reloaded list");
        // An unusable file leaves the previous list in effect.
        for text in ["", "-----BEGIN NONSENSE-----\n"] {
            fs::write(&path, text).unwrap();
            assert!(list.check_for(std::slice::from_ref(&bad)).is_revoked(), "{text:?}");
        }
        fs::remove_file(&path).unwrap();
        assert!(list.check_for(std::slice::from_ref(&bad)).is_revoked());
        fs::write(&path, ca.revoke(&[], NOW).unwrap()).unwrap();
        assert!(
            !list.check_for(&[bad]).is_revoked(),
            "an empty list lifts the revocation"
        );
    }

    #[test]
    fn delta_list_is_recognized_behind_a_distribution_point() {
        let critical = |oid: &str| X509Extension::new(oid.parse().unwrap(), true, &[], ParsedExtension::Unparsed);
        let delta_indicator = "2.5.29.27";

        assert!(unsupported_extension(&[critical(DISTRIBUTION_POINT_OID)]).is_none());
        assert!(unsupported_extension(&[critical(DISTRIBUTION_POINT_OID), critical(delta_indicator)]).is_some());
    }

    #[test]
    fn invalid_list_is_rejected_at_startup() {
        let ca = Ca::generate("ca", 10, NOW).unwrap();
        let other = Ca::generate("ca", 10, NOW).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("list");
        let open = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            let list = RevocationList::open(&path, ca.cert_pem(), Arc::new(ManualClock::default()));
            list.map(drop).map_err(|error| error.to_string())
        };
        let good = ca.revoke(&[leaf(&ca)], NOW).unwrap();
        open(good.as_bytes()).unwrap();
        let der = CertificateRevocationListDer::from_pem_slice(good.as_bytes()).unwrap();
        open(&der).unwrap();
        let foreign = other.revoke(&[], NOW).unwrap();
        let assert_rejected = |bytes: &[u8], expected: &str| {
            let error = open(bytes).unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        assert_rejected(foreign.as_bytes(), "not a trusted CA");
        assert_rejected(ca.cert_pem().as_bytes(), "no X509 CRL block");
        assert_rejected(&der[..der.len() - 1], "not a usable certificate revocation list");
        assert_rejected(&[&der[..], b"x"].concat(), "trailing data");
        let mut corrupt = der.to_vec();
        *corrupt.last_mut().unwrap() ^= 1;
        assert_rejected(&corrupt, "not a trusted CA");
        fs::remove_file(&path).unwrap();
        let missing = RevocationList::open(&path, ca.cert_pem(), Arc::new(ManualClock::default())).unwrap_err();
        assert!(missing.to_string().contains("cannot be read"), "{missing}");
    }
}
