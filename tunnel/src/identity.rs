//! Peer identities and TLS certificate verification.
//!
//! An identity is the single `hanse://` URI in a certificate issued by the installation's CA. Web PKI, DNS names and IP
//! addresses are not used, so taking over a name or an address gains an attacker nothing.

use crate::ca_bundle::{self, CaBundle};
use crate::error::TunnelError;
use hanse_api::name::{check_label, check_subdomain};
use hanse_crypto::pki;
use hanse_crypto::renewal::RenewingCertificate;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, TrustAnchor, UnixTime};
use std::fmt;
use std::sync::Arc;
use webpki::{EndEntityCert, KeyUsage};

/// Scheme of identity URIs.
const SCHEME: &str = "hanse://";

/// The subject of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Identity {
    /// A server, by name.
    Server(String),
    /// The agent of a connected cluster, by the cluster's name.
    Agent(String),
    /// A machine of a tenant cluster, by the UID of its claim.
    Node(String),
    /// An administrator with access to the store of one tenant cluster.
    Operator {
        /// Project of the tenant cluster.
        project: String,
        /// Name of the tenant cluster.
        tenant: String,
    },
}

impl Identity {
    /// Returns the URI that represents this identity in a certificate.
    pub fn uri(&self) -> String {
        match self {
            Self::Server(name) => format!("{SCHEME}server/{name}"),
            Self::Agent(cluster) => format!("{SCHEME}agent/{cluster}"),
            Self::Node(claim) => format!("{SCHEME}node/{claim}"),
            Self::Operator { project, tenant } => format!("{SCHEME}operator/{project}/{tenant}"),
        }
    }

    /// Parses an identity URI.
    ///
    /// # Errors
    ///
    /// Returns an error if the scheme, role or name is invalid.
    pub fn parse(uri: &str) -> Result<Self, TunnelError> {
        let invalid = |reason: &str| TunnelError::Identity {
            reason: format!("{uri:?} {reason}"),
        };
        let rest = uri
            .strip_prefix(SCHEME)
            .ok_or_else(|| invalid("is not a hanse:// URI"))?;
        let (role, name) = rest.split_once('/').ok_or_else(|| invalid("has no name"))?;

        if role == "operator" {
            let (project, tenant) = name.split_once('/').ok_or_else(|| invalid("names no tenant cluster"))?;
            for part in [project, tenant] {
                check_label(part).map_err(|reason| invalid(&reason.to_string()))?;
            }
            return Ok(Self::Operator {
                project: project.to_owned(),
                tenant: tenant.to_owned(),
            });
        }

        check_subdomain(name).map_err(|reason| invalid(&reason.to_string()))?;
        match role {
            "server" => Ok(Self::Server(name.to_owned())),
            "agent" => Ok(Self::Agent(name.to_owned())),
            "node" => Ok(Self::Node(name.to_owned())),
            _ => Err(invalid("has an unknown role")),
        }
    }

    /// Extracts the identity from a certificate. The caller must have verified the chain.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate cannot be parsed, or does not contain exactly one valid `hanse://` URI.
    pub fn from_cert(cert: &CertificateDer<'_>) -> Result<Self, TunnelError> {
        let parsed = EndEntityCert::try_from(cert).map_err(|error| TunnelError::Identity {
            reason: format!("the certificate cannot be read: {error}"),
        })?;
        let mut uris = parsed.valid_uri_names().filter(|uri| uri.starts_with(SCHEME));
        match (uris.next(), uris.next()) {
            (Some(uri), None) => Self::parse(uri),
            (None, _) => Err(TunnelError::Identity {
                reason: "the certificate contains no hanse:// name".into(),
            }),
            (Some(_), Some(_)) => Err(TunnelError::Identity {
                reason: "the certificate contains more than one hanse:// name".into(),
            }),
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(name) => write!(f, "server {name}"),
            Self::Agent(cluster) => write!(f, "agent {cluster}"),
            Self::Node(claim) => write!(f, "node {claim}"),
            Self::Operator { project, tenant } => write!(f, "operator of {project}/{tenant}"),
        }
    }
}

/// Protocol of a connection, negotiated through ALPN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// Carries users' requests. The server opens the streams.
    Control,
    /// Carries tenants' store calls. The agent opens the streams.
    Store,
    /// Carries one enrolment, without a client certificate.
    Enrol,
    /// Carries the relayed connections of a node. Both ends open streams.
    Node,
}

impl Protocol {
    /// All protocols.
    pub const ALL: [Self; 4] = [Self::Control, Self::Store, Self::Enrol, Self::Node];

    /// Returns the ALPN identifier.
    pub const fn alpn(self) -> &'static [u8] {
        match self {
            Self::Control => b"hanse-control/1",
            Self::Store => b"hanse-store/1",
            Self::Enrol => b"hanse-enrol/1",
            Self::Node => b"hanse-node/1",
        }
    }

    /// Returns the name used in logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Store => "store",
            Self::Enrol => "enrolment",
            Self::Node => "node",
        }
    }

    fn from_alpn(alpn: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.alpn() == alpn)
    }
}

/// Authorizes an incoming connection, and returns its protocol and the agent's cluster or the node's claim.
///
/// Agents may use the control and store protocols, and nodes only their own. Clients without a certificate may only
/// enrol. The chain of `cert` must have been verified in the handshake.
///
/// # Errors
///
/// Returns an error if the protocol is unknown or not allowed for this client.
pub fn authorize_connection(
    alpn: Option<&[u8]>,
    cert: Option<&CertificateDer<'_>>,
) -> Result<(Protocol, Option<String>), TunnelError> {
    let rejected = |reason: &str| TunnelError::Identity { reason: reason.into() };
    let protocol = alpn
        .and_then(Protocol::from_alpn)
        .ok_or_else(|| rejected("no supported protocol was negotiated"))?;

    match (protocol, cert) {
        (Protocol::Enrol, None) => Ok((protocol, None)),
        (Protocol::Enrol, Some(_)) => Err(rejected(
            "a client that has a certificate must not present it for enrolment",
        )),
        (Protocol::Control | Protocol::Store | Protocol::Node, None) => {
            Err(rejected("no client certificate was shown"))
        }
        (Protocol::Node, Some(cert)) => match Identity::from_cert(cert)? {
            Identity::Node(claim) => Ok((protocol, Some(claim))),
            other => Err(rejected(&format!("{other} must not connect as a node"))),
        },
        (Protocol::Control | Protocol::Store, Some(cert)) => match Identity::from_cert(cert)? {
            Identity::Agent(cluster) => Ok((protocol, Some(cluster))),
            other => Err(rejected(&format!("{other} must not connect as an agent"))),
        },
    }
}

/// A certificate chain, its private key, and the CA that peers are verified against.
pub struct Credentials {
    /// This process's certificate chain, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// This process's private key.
    pub key: PrivateKeyDer<'static>,
    /// The installation's CA certificates.
    pub ca: CaBundle,
    /// If set, a server presents the successors of `chain` instead of it.
    pub renewing: Option<RenewingCertificate>,
}

impl Credentials {
    /// Loads credentials from PEM. A [bundle](ca_bundle) in `cert_pem` takes precedence over `ca_pem`.
    ///
    /// # Errors
    ///
    /// Returns an error if a certificate or the key cannot be parsed.
    pub fn from_pem(cert_pem: &str, key_pem: &str, ca_pem: &str) -> Result<Self, TunnelError> {
        let credentials_error = TunnelError::credentials("reading the tunnel's key and certificates");
        let (chain, ca) = ca_bundle::parse(cert_pem, ca_pem).map_err(|error| credentials_error(error.to_string()))?;
        let key = pki::load_key(key_pem).map_err(|error| credentials_error(error.to_string()))?;
        Ok(Self {
            chain,
            key,
            ca,
            renewing: None,
        })
    }

    /// Returns the identity in the leaf certificate.
    ///
    /// # Errors
    ///
    /// Returns an error if the chain is empty or the leaf has no valid identity.
    pub fn identity(&self) -> Result<Identity, TunnelError> {
        let leaf = self.chain.first().ok_or_else(|| TunnelError::Identity {
            reason: "there is no certificate".into(),
        })?;
        Identity::from_cert(leaf)
    }

    /// Returns true if the certificate matches the private key.
    pub fn key_matches(&self) -> bool {
        let key = provider().key_provider.load_private_key(self.key.clone_key());
        key.is_ok_and(|key| CertifiedKey::new(self.chain.clone(), key).keys_match().is_ok())
    }
}

impl Clone for Credentials {
    fn clone(&self) -> Self {
        Self {
            chain: self.chain.clone(),
            key: self.key.clone_key(),
            ca: self.ca.clone(),
            renewing: self.renewing.clone(),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("identity", &self.identity().map_or("?".into(), |i| i.to_string()))
            .finish()
    }
}

/// Verifies certificate chains against the trusted CAs.
#[derive(Clone)]
pub(crate) struct ChainVerifier {
    anchors: Vec<TrustAnchor<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl fmt::Debug for ChainVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChainVerifier(..)")
    }
}

impl ChainVerifier {
    pub(crate) fn new(cas: &CaBundle) -> Result<Self, TunnelError> {
        let anchors = std::iter::once(&cas.signer)
            .chain(&cas.others)
            .map(|ca| webpki::anchor_from_trusted_cert(ca).map(|anchor| anchor.to_owned()))
            .collect::<Result<_, _>>()
            .map_err(|error| {
                TunnelError::credentials("reading the installation's CA certificate")(error.to_string())
            })?;
        Ok(Self {
            anchors,
            algorithms: provider().signature_verification_algorithms,
        })
    }

    /// Checks that `cert` was issued by the CA, is valid at `now`, and allows `usage`.
    pub(crate) fn check(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), webpki::Error> {
        let parsed = EndEntityCert::try_from(cert)?;
        let anchors = &self.anchors;
        parsed
            .verify_for_usage(self.algorithms.all, anchors, intermediates, now, usage, None, None)
            .map(|_path| ())
    }

    fn verify_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, cert, dss, &self.algorithms)
    }
}

fn tls_error(error: webpki::Error) -> rustls::Error {
    let certificate = match error {
        webpki::Error::CertExpired { .. } => CertificateError::Expired,
        webpki::Error::CertNotValidYet { .. } => CertificateError::NotValidYet,
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        // A different CA with the same name. This is how two Hanse installations appear to each other.
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        webpki::Error::BadDer => CertificateError::BadEncoding,
        _ => CertificateError::ApplicationVerificationFailure,
    };
    rustls::Error::InvalidCertificate(certificate)
}

const NO_TLS12: rustls::Error = rustls::Error::PeerIncompatible(rustls::PeerIncompatible::Tls12NotOffered);

/// Client certificate verifier. It accepts certificates of the installation's CA, and clients without a certificate,
/// which [`authorize_connection`] restricts to enrolment.
#[derive(Debug)]
pub(crate) struct AgentVerifier {
    pub(crate) chains: ChainVerifier,
    /// If true, an expired certificate passes, and the hub decides whether it may still be renewed.
    pub(crate) accepts_expired: bool,
}

impl ClientCertVerifier for AgentVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let check = |at| {
            self.chains
                .check(end_entity, intermediates, at, KeyUsage::client_auth())
        };
        match check(now) {
            Err(webpki::Error::CertExpired { not_after, .. }) if self.accepts_expired => check(not_after),
            checked => checked,
        }
        .map_err(tls_error)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(NO_TLS12)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.algorithms.supported_schemes()
    }
}

/// Trust anchor against which a client verifies servers.
#[derive(Debug)]
pub(crate) enum ServerTrust {
    /// The installation's CA.
    Authority(ChainVerifier),
    /// SHA-256 of the CA certificate, which the server must include in its chain. Used only for enrolment.
    Pin(String),
}

impl ServerTrust {
    fn check(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let unknown = || tls_error(webpki::Error::UnknownIssuer);
        match self {
            Self::Authority(chains) => chains
                .check(cert, intermediates, now, KeyUsage::server_auth())
                .map_err(tls_error),
            Self::Pin(pin) => {
                let ca = intermediates
                    .iter()
                    .find(|ca| pki::sha256_hex(ca) == *pin)
                    .ok_or_else(unknown)?;
                let chains = ChainVerifier::new(&ca.into()).map_err(|_bad| unknown())?;
                chains
                    .check(cert, intermediates, now, KeyUsage::server_auth())
                    .map_err(tls_error)
            }
        }
    }
}

/// Server certificate verifier. It requires the installation's CA and a server identity.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trust: ServerTrust,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    pub(crate) fn new(trust: ServerTrust) -> Self {
        Self {
            trust,
            algorithms: provider().signature_verification_algorithms,
        }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.trust.check(end_entity, intermediates, now)?;
        match Identity::from_cert(end_entity) {
            Ok(Identity::Server(_)) => Ok(ServerCertVerified::assertion()),
            Ok(Identity::Agent(_) | Identity::Node(_) | Identity::Operator { .. }) | Err(_) => Err(
                rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure),
            ),
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(NO_TLS12)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the crypto provider that the whole tunnel uses.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Selects the server's certificate chain. Enrolling clients also get the CA certificate, because they know only its
/// hash.
#[derive(Debug)]
pub(crate) struct ServerCertResolver {
    fixed: Arc<CertifiedKey>,
    renewing: Option<RenewingCertificate>,
    ca: CertificateDer<'static>,
}

impl ServerCertResolver {
    pub(crate) fn new(credentials: &Credentials) -> Result<Self, TunnelError> {
        let key = provider()
            .key_provider
            .load_private_key(credentials.key.clone_key())
            .map_err(|error| TunnelError::credentials("reading the server's key")(error.to_string()))?;
        Ok(Self {
            fixed: Arc::new(CertifiedKey::new(credentials.chain.clone(), key)),
            renewing: credentials.renewing.clone(),
            ca: credentials.ca.signer.clone(),
        })
    }
}

impl rustls::server::ResolvesServerCert for ServerCertResolver {
    fn resolve(&self, hello: rustls::server::ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_enrolling = hello
            .alpn()
            .is_some_and(|mut offered| offered.any(|name| name == Protocol::Enrol.alpn()));
        let renewed = self.renewing.as_ref().map(|renewing| renewing.current().certified);
        let mut certified = renewed.unwrap_or_else(|| Arc::clone(&self.fixed));
        if is_enrolling {
            Arc::make_mut(&mut certified).cert.push(self.ca.clone());
        }
        Some(certified)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_crypto::pki::{Ca, LeafSpec};

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn cert(uris: &[&str]) -> CertificateDer<'static> {
        let ca = Ca::generate("test", 10, NOW).unwrap();
        let uris = uris.iter().map(|uri| (*uri).to_owned()).collect();
        let leaf = ca
            .issue(
                &LeafSpec {
                    common_name: "x".into(),
                    uris,
                    days: 1,
                    ..Default::default()
                },
                NOW,
            )
            .unwrap();
        pki::load_certs(&leaf.cert).unwrap().swap_remove(0)
    }

    #[test]
    fn identity_uris_round_trip_and_invalid_ones_are_rejected() {
        let operator = Identity::Operator {
            project: "p".into(),
            tenant: "t".into(),
        };
        for identity in [Identity::Server("eu-1".into()), Identity::Agent("c".into()), operator] {
            assert_eq!(Identity::parse(&identity.uri()).unwrap(), identity);
        }
        for bad in [
            "hanse://server/",
            "hanse://server/A",
            "hanse://owner/x",
            "hanse://server",
            "https://server/x",
            "hanse://agent/a/b",
            "hanse://operator/p",
            "hanse://operator/p/t/x",
        ] {
            assert!(Identity::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn certificate_needs_exactly_one_identity() {
        assert_eq!(
            Identity::from_cert(&cert(&["https://x.dev", "hanse://agent/eu"])).unwrap(),
            Identity::Agent("eu".into())
        );
        assert!(Identity::from_cert(&cert(&["https://x.dev"])).is_err());
        assert!(Identity::from_cert(&cert(&["hanse://agent/eu", "hanse://agent/us"])).is_err());
    }

    #[test]
    fn protocols_are_authorized_by_client_identity() {
        let agent = cert(&["hanse://agent/eu"]);
        let server = cert(&["hanse://server/eu"]);
        type Case<'a> = (
            Option<&'a [u8]>,
            Option<&'a CertificateDer<'a>>,
            Option<(Protocol, Option<&'a str>)>,
        );
        let cases: [Case<'_>; 9] = [
            (
                Some(b"hanse-control/1"),
                Some(&agent),
                Some((Protocol::Control, Some("eu"))),
            ),
            (
                Some(b"hanse-store/1"),
                Some(&agent),
                Some((Protocol::Store, Some("eu"))),
            ),
            (Some(b"hanse-enrol/1"), None, Some((Protocol::Enrol, None))),
            (Some(b"hanse-enrol/1"), Some(&agent), None),
            (Some(b"hanse-control/1"), None, None),
            (Some(b"hanse-store/1"), None, None),
            (Some(b"hanse-control/1"), Some(&server), None),
            (Some(b"h3"), Some(&agent), None),
            (None, Some(&agent), None),
        ];
        for (alpn, cert, want) in cases {
            let got = authorize_connection(alpn, cert).ok();
            let want = want.map(|(protocol, name)| (protocol, name.map(str::to_owned)));
            assert_eq!(got, want, "{alpn:?}");
        }
    }
}
