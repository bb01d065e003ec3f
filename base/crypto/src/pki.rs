//! X.509 (RFC 5280) certificate authorities, leaf certificates and signing requests. Keys are ECDSA P-256, except for
//! derived CAs, which use Ed25519.

use aws_lc_rs::signature::Ed25519KeyPair;
use aws_lc_rs::{digest, hmac};
use data_encoding::HEXLOWER;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertificateSigningRequestParams,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair as RcgenKey,
    KeyUsagePurpose, RevokedCertParams, SanType, SerialNumber, SubjectPublicKeyInfo,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer as _, GeneralName, X509Certificate};

use hanse_meta::KeyPair;
use hanse_meta::Timestamp;

/// Error from creating or parsing a certificate or key.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// The underlying library returned an error.
    #[error("{operation}: {message}")]
    Certificate {
        /// The operation that failed.
        operation: &'static str,
        /// The library's error message.
        message: String,
    },
}

impl PkiError {
    /// Returns true if a retry may succeed.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Certificate { .. } => false,
        }
    }
}

fn pki_error<E: fmt::Display>(operation: &'static str) -> impl Fn(E) -> PkiError {
    move |error| PkiError::Certificate {
        operation,
        message: error.to_string(),
    }
}

/// Subject, names and usage of a leaf certificate.
#[derive(Clone, Debug, Default)]
pub struct LeafSpec {
    /// Common name (CN), which Kubernetes uses as the user name.
    pub common_name: String,
    /// Organizations (O), which Kubernetes uses as the groups. At most two are supported.
    pub organizations: Vec<String>,
    /// DNS names.
    pub dns: Vec<String>,
    /// IP addresses.
    pub ips: Vec<IpAddr>,
    /// URI names, such as `hanse://server/eu-1`.
    pub uris: Vec<String>,
    /// Usable by TLS clients.
    pub client: bool,
    /// Usable by TLS servers.
    pub server: bool,
    /// Lifetime in days.
    pub days: u32,
}

/// Time by which new certificates are backdated, to tolerate clock skew.
pub(crate) const BACKDATE: Duration = Duration::from_secs(300);
/// OID of the organization attribute (RFC 5280, appendix A.1).
const ORGANIZATION_OID: [u64; 4] = [2, 5, 4, 10];
/// Length of a serial number in bytes. RFC 5280 allows up to 20.
const SERIAL_LEN: usize = 16;
const DAY: Duration = Duration::from_secs(86_400);

/// A certificate authority.
pub struct Ca {
    issuer: Issuer<'static, RcgenKey>,
    cert_pem: String,
    key_pem: String,
    max_leaf_lifetime: Duration,
}

impl fmt::Debug for Ca {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ca(..)")
    }
}

impl Ca {
    /// Generates a self-signed CA that is valid for `days` from `now`.
    ///
    /// # Errors
    ///
    /// Returns an error if key generation or signing fails.
    pub fn generate(common_name: &str, days: u32, now: Timestamp) -> Result<Self, PkiError> {
        let key = generate_p256().map_err(pki_error("generating a CA"))?;
        Self::self_signed(&key, common_name, days, now)
    }

    /// Derives a CA from a shared secret. The same secret always yields the same Ed25519 key, so the CA is only as
    /// strong as the secret.
    ///
    /// # Errors
    ///
    /// Returns an error if key derivation or signing fails.
    pub fn derive(common_name: &str, secret: &[u8], days: u32, now: Timestamp) -> Result<Self, PkiError> {
        let operation = "deriving a CA";
        let seed = digest::digest(&digest::SHA256, secret);
        let pair = Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).map_err(pki_error(operation))?;
        let encoded = pair.to_pkcs8().map_err(pki_error(operation))?;
        let key = RcgenKey::try_from(encoded.as_ref()).map_err(pki_error(operation))?;
        Self::self_signed(&key, common_name, days, now)
    }

    fn self_signed(key: &RcgenKey, common_name: &str, days: u32, now: Timestamp) -> Result<Self, PkiError> {
        let params = ca_params(common_name, DAY.saturating_mul(days), now)?;
        let cert = params.self_signed(key).map_err(pki_error("generating a CA"))?;
        Self::load(&cert.pem(), &key.serialize_pem())
    }

    /// Issues a certificate (PEM) for the name and key of the CA `other`, which must come from [`Self::generate`]. A
    /// peer that trusts only this CA accepts the certificates of `other` together with it (RFC 5280, section 3.2).
    ///
    /// # Errors
    ///
    /// Returns an error if `other` cannot be parsed, or if signing fails.
    pub fn cross_sign(&self, other: &CertificateDer<'_>, now: Timestamp) -> Result<String, PkiError> {
        let operation = "cross-signing a CA";
        let (_, parsed) = X509Certificate::from_der(other).map_err(pki_error(operation))?;
        let key = SubjectPublicKeyInfo::from_der(parsed.public_key().raw).map_err(pki_error(operation))?;

        let mut params = ca_params(&cert_spec(other)?.common_name, cert_expiry(other)?.since(now), now)?;
        params.use_authority_key_identifier_extension = true;
        let signed = params.signed_by(&key, &self.issuer).map_err(pki_error(operation))?;
        Ok(signed.pem())
    }

    /// Loads a CA from its PEM certificate and key.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate or key cannot be parsed.
    pub fn load(cert_pem: &str, key_pem: &str) -> Result<Self, PkiError> {
        let operation = "loading a CA";
        let key = RcgenKey::from_pem(key_pem).map_err(pki_error(operation))?;
        let issuer = Issuer::from_ca_cert_pem(cert_pem, key).map_err(pki_error(operation))?;
        Ok(Self {
            issuer,
            cert_pem: cert_pem.to_owned(),
            key_pem: key_pem.to_owned(),
            max_leaf_lifetime: Duration::MAX,
        })
    }

    /// Limits the lifetime of the certificates that this CA issues, whatever their [`LeafSpec`] asks for.
    #[must_use]
    pub const fn with_max_leaf_lifetime(mut self, lifetime: Duration) -> Self {
        self.max_leaf_lifetime = lifetime;
        self
    }

    fn leaf_lifetime(&self, spec: &LeafSpec) -> Duration {
        DAY.saturating_mul(spec.days).min(self.max_leaf_lifetime)
    }

    /// Issues a certificate (PEM) with the key, names and usage of `cert`, valid for `lifetime` from `now`. `cert` is
    /// not verified, so the caller must know that it is authentic.
    ///
    /// # Errors
    ///
    /// Returns an error if `cert` cannot be parsed, or if signing fails.
    pub fn renew(&self, cert: &CertificateDer<'_>, lifetime: Duration, now: Timestamp) -> Result<String, PkiError> {
        let operation = "renewing a certificate";
        let (_, parsed) = X509Certificate::from_der(cert).map_err(pki_error(operation))?;
        let key = SubjectPublicKeyInfo::from_der(parsed.public_key().raw).map_err(pki_error(operation))?;
        let mut params = leaf_params(&cert_spec(cert)?, lifetime.min(self.max_leaf_lifetime), now)?;

        // The default serial number depends only on the key, and browsers reject one that an issuer uses twice.
        let unique = digest::digest(
            &digest::SHA256,
            &[cert.as_ref(), &now.as_millis().to_be_bytes()].concat(),
        );
        let serial: Vec<u8> = unique.as_ref().iter().copied().take(SERIAL_LEN).collect();
        params.serial_number = Some(serial.into());

        let renewed = params.signed_by(&key, &self.issuer).map_err(pki_error(operation))?;
        Ok(renewed.pem())
    }

    /// Returns the CA certificate in PEM.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Returns the CA certificate and key.
    pub fn key_pair(&self) -> KeyPair {
        KeyPair {
            cert: self.cert_pem.clone(),
            key: self.key_pem.clone(),
        }
    }

    /// Generates a key and issues a certificate for it.
    ///
    /// # Errors
    ///
    /// Returns an error if `spec` contains an invalid name, or if signing fails.
    pub fn issue(&self, spec: &LeafSpec, now: Timestamp) -> Result<KeyPair, PkiError> {
        let operation = "issuing a certificate";
        let key = generate_p256().map_err(pki_error(operation))?;
        let cert = leaf_params(spec, self.leaf_lifetime(spec), now)?
            .signed_by(&key, &self.issuer)
            .map_err(pki_error(operation))?;
        Ok(KeyPair {
            cert: cert.pem(),
            key: key.serialize_pem(),
        })
    }

    /// Issues a certificate revocation list (CRL) in PEM. It is valid for one day and can be replaced at any time.
    ///
    /// # Errors
    ///
    /// Returns an error if a certificate cannot be parsed, or if signing fails.
    pub fn revoke(&self, certificates: &[CertificateDer<'_>], now: Timestamp) -> Result<String, PkiError> {
        let operation = "creating a certificate revocation list";
        let revoked = |certificate: &CertificateDer<'_>| {
            let (_, certificate) = X509Certificate::from_der(certificate).map_err(pki_error(operation))?;
            Ok(RevokedCertParams {
                serial_number: SerialNumber::from_slice(certificate.raw_serial()),
                revocation_time: to_datetime(now)?,
                reason_code: None,
                invalidity_date: None,
            })
        };
        let list = CertificateRevocationListParams {
            this_update: to_datetime(now)?,
            next_update: to_datetime(now.plus(DAY))?,
            crl_number: SerialNumber::from(now.as_millis().unsigned_abs()),
            issuing_distribution_point: None,
            revoked_certs: certificates.iter().map(revoked).collect::<Result<_, PkiError>>()?,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signed = list.signed_by(&self.issuer).map_err(pki_error(operation))?;
        signed.pem().map_err(pki_error(operation))
    }

    /// Issues a certificate for the key in `csr_pem`. The rest of the request is ignored: the names come from `spec`,
    /// so a requester cannot choose its identity.
    ///
    /// # Errors
    ///
    /// Returns an error if the request or `spec` is invalid, or if signing fails.
    pub fn sign_csr(&self, csr_pem: &str, spec: &LeafSpec, now: Timestamp) -> Result<String, PkiError> {
        let operation = "signing a certificate request";
        let csr = CertificateSigningRequestParams::from_pem(csr_pem).map_err(pki_error(operation))?;
        let cert = leaf_params(spec, self.leaf_lifetime(spec), now)?
            .signed_by(&csr.public_key, &self.issuer)
            .map_err(pki_error(operation))?;
        Ok(cert.pem())
    }
}

/// Generates a key (PKCS#8 PEM) and a certificate signing request for it.
///
/// # Errors
///
/// Returns an error if key generation or signing fails.
pub fn generate_csr(common_name: &str) -> Result<(String, String), PkiError> {
    let operation = "creating a certificate request";
    let key = generate_p256().map_err(pki_error(operation))?;
    let csr = csr_for_key(common_name, &key.serialize_pem())?;
    Ok((key.serialize_pem(), csr))
}

/// Creates a certificate signing request for an existing key (PKCS#8 PEM), so that a request can be retried with the
/// same key after a lost response.
///
/// # Errors
///
/// Returns an error if the key cannot be parsed, or if signing fails.
pub fn csr_for_key(common_name: &str, key_pem: &str) -> Result<String, PkiError> {
    let operation = "creating a certificate request";
    let key = RcgenKey::from_pem(key_pem).map_err(pki_error(operation))?;
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
        .serialize_request(&key)
        .map_err(pki_error(operation))?
        .pem()
        .map_err(pki_error(operation))
}

/// Returns the SHA-256 (lower-case hex) of the public key in a certificate signing request.
///
/// # Errors
///
/// Returns an error if the request is invalid.
pub fn csr_key_sha256(csr_pem: &str) -> Result<String, PkiError> {
    let operation = "reading a certificate request";
    let csr = CertificateSigningRequestParams::from_pem(csr_pem).map_err(pki_error(operation))?;
    use rcgen::PublicKeyData as _;
    Ok(sha256_hex(csr.public_key.der_bytes()))
}

/// Returns the common name in a request from [`csr_for_key`], or an empty string if it has none.
///
/// # Errors
///
/// Returns an error if the request is invalid.
pub fn csr_common_name(csr_pem: &str) -> Result<String, PkiError> {
    let csr = CertificateSigningRequestParams::from_pem(csr_pem).map_err(pki_error("reading a certificate request"))?;
    Ok(match csr.params.distinguished_name.get(&DnType::CommonName) {
        Some(rcgen::DnValue::Utf8String(name)) => name.clone(),
        _ => String::new(),
    })
}

/// Returns the SHA-256 of the public key in a certificate. It equals [`csr_key_sha256`] of the matching request.
///
/// # Errors
///
/// Returns an error if the certificate cannot be parsed.
pub fn cert_key_sha256(cert: &CertificateDer<'_>) -> Result<String, PkiError> {
    let (_, cert) = X509Certificate::from_der(cert).map_err(pki_error("reading a certificate"))?;
    Ok(sha256_hex(&cert.public_key().subject_public_key.data))
}

/// Returns the time at which a certificate expires.
///
/// # Errors
///
/// Returns an error if the certificate cannot be parsed.
pub fn cert_expiry(cert: &CertificateDer<'_>) -> Result<Timestamp, PkiError> {
    let (_, cert) = X509Certificate::from_der(cert).map_err(pki_error("reading a certificate"))?;
    let seconds = cert.validity().not_after.timestamp();
    Ok(Timestamp::from_millis(seconds.saturating_mul(1000)))
}

/// Returns true if `cert` names `ca` as its issuer. The signature is not verified.
///
/// # Errors
///
/// Returns an error if a certificate cannot be parsed.
pub fn names_issuer(cert: &CertificateDer<'_>, ca: &CertificateDer<'_>) -> Result<bool, PkiError> {
    let operation = "reading a certificate";
    let (_, cert) = X509Certificate::from_der(cert).map_err(pki_error(operation))?;
    let (_, ca) = X509Certificate::from_der(ca).map_err(pki_error(operation))?;
    Ok(cert.issuer().as_raw() == ca.subject().as_raw())
}

/// Returns the subject, names and usage of a certificate. `days` is 0.
///
/// # Errors
///
/// Returns an error if the certificate cannot be parsed.
pub fn cert_spec(cert: &CertificateDer<'_>) -> Result<LeafSpec, PkiError> {
    let operation = "reading a certificate";
    let (_, cert) = X509Certificate::from_der(cert).map_err(pki_error(operation))?;
    let text = |attribute: &AttributeTypeAndValue<'_>| attribute.as_str().ok().map(str::to_owned);
    let usage = cert.extended_key_usage().map_err(pki_error(operation))?;
    let mut spec = LeafSpec {
        common_name: cert.subject().iter_common_name().find_map(text).unwrap_or_default(),
        organizations: cert.subject().iter_organization().filter_map(text).collect(),
        client: usage.as_ref().is_some_and(|usage| usage.value.client_auth),
        server: usage.as_ref().is_some_and(|usage| usage.value.server_auth),
        ..LeafSpec::default()
    };

    let names = cert.subject_alternative_name().map_err(pki_error(operation))?;
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        match name {
            GeneralName::DNSName(dns) => spec.dns.push((*dns).to_owned()),
            GeneralName::URI(uri) => spec.uris.push((*uri).to_owned()),
            GeneralName::IPAddress(bytes) => {
                if let Ok(v4) = <[u8; 4]>::try_from(*bytes) {
                    spec.ips.push(IpAddr::from(v4));
                } else if let Ok(v6) = <[u8; 16]>::try_from(*bytes) {
                    spec.ips.push(IpAddr::from(v6));
                }
            }
            _ => {}
        }
    }
    Ok(spec)
}

/// Returns the HMAC-SHA-256 (RFC 2104) of `message` in lower-case hex.
pub fn hmac_hex(secret: &[u8], message: &[u8]) -> String {
    HEXLOWER.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), message).as_ref())
}

/// Generates a key pair without a certificate: the private key as PKCS#8 PEM in `key`, and the public key as SPKI PEM
/// in `cert`.
///
/// # Errors
///
/// Returns an error if key generation fails.
pub fn generate_key_pair() -> Result<KeyPair, PkiError> {
    let key = generate_p256().map_err(pki_error("generating a key"))?;
    Ok(KeyPair {
        cert: key.public_key_pem(),
        key: key.serialize_pem(),
    })
}

fn ca_params(common_name: &str, lifetime: Duration, now: Timestamp) -> Result<CertificateParams, PkiError> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    params.distinguished_name.push(DnType::CommonName, common_name);
    set_validity(&mut params, lifetime, now)?;
    Ok(params)
}

fn leaf_params(spec: &LeafSpec, lifetime: Duration, now: Timestamp) -> Result<CertificateParams, PkiError> {
    let operation = "setting the names of a certificate";
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, spec.common_name.as_str());
    // rcgen keeps one value per attribute type, and has two ways to spell this type.
    let types = [
        DnType::OrganizationName,
        DnType::CustomDnType(ORGANIZATION_OID.to_vec()),
    ];
    if spec.organizations.len() > types.len() {
        return Err(pki_error(operation)("at most two organizations are supported"));
    }
    for (attribute, organization) in types.into_iter().zip(&spec.organizations) {
        name.push(attribute, organization.as_str());
    }

    let mut params = CertificateParams::default();
    params.distinguished_name = name;
    let alt_names = &mut params.subject_alt_names;
    for dns in &spec.dns {
        alt_names.push(SanType::DnsName(dns.as_str().try_into().map_err(pki_error(operation))?));
    }
    alt_names.extend(spec.ips.iter().copied().map(SanType::IpAddress));
    for uri in &spec.uris {
        alt_names.push(SanType::URI(uri.as_str().try_into().map_err(pki_error(operation))?));
    }

    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    if spec.client {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    }
    if spec.server {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, lifetime, now)?;
    Ok(params)
}

fn set_validity(params: &mut CertificateParams, lifetime: Duration, now: Timestamp) -> Result<(), PkiError> {
    let backdate = i64::try_from(BACKDATE.as_millis()).unwrap_or(0);
    params.not_before = to_datetime(Timestamp::from_millis(now.as_millis().saturating_sub(backdate)))?;
    params.not_after = to_datetime(now.plus(lifetime))?;
    Ok(())
}

fn to_datetime(at: Timestamp) -> Result<time::OffsetDateTime, PkiError> {
    time::OffsetDateTime::from_unix_timestamp(at.as_millis().div_euclid(1000))
        .map_err(pki_error("setting the validity of a certificate"))
}

/// Parses the certificates in a PEM text, in order.
///
/// # Errors
///
/// Returns an error if the text is malformed or contains no certificate.
pub fn load_certs(pem: &str) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let operation = "reading certificates";
    let certs: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(pki_error(operation))?;
    if certs.is_empty() {
        return Err(PkiError::Certificate {
            operation,
            message: "no certificate found".to_owned(),
        });
    }
    Ok(certs)
}

/// Parses the first private key in a PEM text.
///
/// # Errors
///
/// Returns an error if the text is malformed or contains no private key.
pub fn load_key(pem: &str) -> Result<PrivateKeyDer<'static>, PkiError> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(pki_error("reading a private key"))
}

/// Returns the SHA-256 (FIPS 180-4) of `bytes` in lower-case hex.
pub fn sha256_hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, bytes).as_ref())
}

/// Generates an ECDSA P-256 key, which identity assertions require. The default of rcgen depends on its version.
fn generate_p256() -> Result<RcgenKey, rcgen::Error> {
    RcgenKey::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    #[test]
    fn csr_cannot_choose_its_own_name() {
        let ca = Ca::generate("test", 10, NOW).unwrap();
        let (key, csr) = generate_csr("system:masters").unwrap();
        let spec = LeafSpec {
            common_name: "eu".into(),
            uris: vec!["hanse://agent/eu".into()],
            client: true,
            days: 1,
            ..Default::default()
        };
        let pem = ca.sign_csr(&csr, &spec, NOW).unwrap();
        let der = load_certs(&pem).unwrap();
        let (_, cert) = X509Certificate::from_der(&der[0]).unwrap();
        assert_eq!(cert.subject().to_string(), "CN=eu");
        assert_eq!(
            csr_key_sha256(&csr).unwrap(),
            csr_key_sha256(&csr_for_key("x", &key).unwrap()).unwrap()
        );
        assert!(csr_key_sha256("nonsense").is_err());
        let ca = Ca::generate("test", 10, NOW).unwrap();
        let cert = ca.sign_csr(&csr, &LeafSpec::default(), NOW).unwrap();
        let cert = &load_certs(&cert).unwrap()[0];
        assert_eq!(cert_key_sha256(cert).unwrap(), csr_key_sha256(&csr).unwrap());
    }

    #[test]
    fn organizations_are_never_dropped() {
        let ca = Ca::generate("test", 10, NOW).unwrap();
        let issue = |organizations: &[&str]| {
            let spec = LeafSpec {
                organizations: organizations.iter().map(|name| (*name).to_owned()).collect(),
                ..LeafSpec::default()
            };
            ca.issue(&spec, NOW)
                .map(|pair| load_certs(&pair.cert).unwrap().remove(0))
        };
        assert_eq!(
            cert_spec(&issue(&["a", "b"]).unwrap()).unwrap().organizations,
            ["a", "b"]
        );
        assert!(issue(&["a", "b", "c"]).is_err());
    }

    #[test]
    fn renewal_changes_only_the_validity_and_the_serial_number() {
        let minute = Duration::from_secs(60);
        let ca = Ca::generate("test", 10, NOW).unwrap().with_max_leaf_lifetime(minute);
        let spec = LeafSpec {
            common_name: "a".into(),
            organizations: vec!["o".into()],
            dns: vec!["a.example".into()],
            ips: vec!["127.0.0.1".parse().unwrap(), "::1".parse().unwrap()],
            uris: vec!["hanse://server/a".into()],
            client: true,
            server: false,
            days: 1,
        };
        let old = load_certs(&ca.issue(&spec, NOW).unwrap().cert).unwrap().remove(0);
        assert_eq!(cert_expiry(&old).unwrap(), NOW.plus(minute));
        let new = load_certs(&ca.renew(&old, minute, NOW.plus(DAY)).unwrap())
            .unwrap()
            .remove(0);
        assert_eq!(cert_expiry(&new).unwrap(), NOW.plus(DAY + minute));
        assert_eq!(cert_key_sha256(&new).unwrap(), cert_key_sha256(&old).unwrap());
        assert_eq!(
            format!("{:?}", cert_spec(&new).unwrap()),
            format!("{:?}", LeafSpec { days: 0, ..spec })
        );
        let serial = |cert: &CertificateDer<'_>| X509Certificate::from_der(cert).unwrap().1.raw_serial().to_vec();
        assert_ne!(serial(&new), serial(&old));
    }

    #[test]
    fn same_secret_derives_the_same_ca() {
        let later = Timestamp::from_millis(NOW.as_millis() + 86_400_000);
        let ca = Ca::derive("peers", b"secret", 10, NOW).unwrap();
        let again = Ca::derive("peers", b"secret", 10, later).unwrap();
        let other = Ca::derive("peers", b"another", 10, NOW).unwrap();
        let spec = LeafSpec {
            common_name: "a".into(),
            dns: vec!["localhost".into()],
            server: true,
            days: 1,
            ..Default::default()
        };
        let leaf = load_certs(&ca.issue(&spec, NOW).unwrap().cert).unwrap();
        let (_, leaf) = X509Certificate::from_der(&leaf[0]).unwrap();
        let signed_by = |ca: &Ca| {
            let der = load_certs(ca.cert_pem()).unwrap();
            let (_, root) = X509Certificate::from_der(&der[0]).unwrap();
            leaf.verify_signature(Some(root.public_key())).is_ok()
        };
        assert!(signed_by(&ca) && signed_by(&again) && !signed_by(&other));
    }

    #[test]
    fn leaves_carry_users_and_groups_for_kubernetes() {
        let ca = Ca::generate("test", 10, NOW).unwrap();
        let again = Ca::load(ca.cert_pem(), &ca.key_pair().key).unwrap();
        let spec = LeafSpec {
            common_name: "admin".into(),
            organizations: vec!["system:masters".into()],
            ips: vec!["127.0.0.1".parse().unwrap()],
            client: true,
            days: 1,
            ..Default::default()
        };
        let leaf = again.issue(&spec, NOW).unwrap();
        let der = load_certs(&leaf.cert).unwrap();
        let (_, cert) = X509Certificate::from_der(&der[0]).unwrap();
        let root_der = load_certs(ca.cert_pem()).unwrap();
        let (_, root) = X509Certificate::from_der(&root_der[0]).unwrap();
        assert!(cert.verify_signature(Some(root.public_key())).is_ok());
        assert!(cert.subject().to_string().contains("O=system:masters"));
        assert!(load_key(&leaf.key).is_ok());
        assert!(!format!("{leaf:?}").contains("PRIVATE"));
    }
}
