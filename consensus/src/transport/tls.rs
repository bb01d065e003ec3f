//! Mutual TLS between servers. A certificate is accepted only if the installation's CA signed it and it names
//! `hanse://server/<name>`. Names are used because addresses change, and because an agent's certificate from the same
//! CA must not be accepted. With [`Settings::peer_keys`], its key must also be that of the member with this name.
//!
//! When the store replaces etcd ([`Trust::Hosts`], [`Trust::Open`]), it follows etcd's rules instead.

use crate::config::{Settings, TlsPem, Trust};
use crate::error::ConsensusError;
use crate::transport::revocation::Revocations;
use hanse_crypto::pki::cert_key_sha256;
use hanse_crypto::renewal::RenewingCertificate;
use hanse_crypto::revocation::RevocationList;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};
use std::fmt;
use std::sync::Arc;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// Prefix of the URI that names a server in its certificate.
const SERVER_URI_PREFIX: &str = "hanse://server/";
/// ALPN protocol of the connections that carry relayed tunnel traffic.
pub(crate) const RELAY_ALPN: &[u8] = b"hanse-relay/1";

/// Parsed TLS configuration for incoming and outgoing connections.
#[derive(Clone)]
pub struct Tls {
    trust: Trust,
    material: Option<TlsMaterial>,
    revoked: Revocations,
}

#[derive(Clone)]
struct TlsMaterial {
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    ca: Certificate,
    identity: Identity,
    client_certificate: Arc<dyn ResolvesClientCert>,
    server: Arc<ServerConfig>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls(..)")
    }
}

fn tls_error<E>(operation: &str) -> impl FnOnce(E) -> ConsensusError
where
    E: std::error::Error + Send + Sync + 'static,
{
    let operation = operation.to_owned();
    move |source| ConsensusError::Tls {
        operation,
        source: Box::new(source),
    }
}

impl Tls {
    /// Parses `pem` for the default mode, [`Trust::Names`].
    ///
    /// # Errors
    ///
    /// Returns an error if `pem` is invalid or the certificate does not name the server `name`.
    pub fn new(pem: &TlsPem, name: &str) -> Result<Self, ConsensusError> {
        Self::from_settings(&Settings::default(), pem, name)
    }

    /// Parses `pem` for the mode in `settings`. [`Trust::Open`] ignores it.
    ///
    /// # Errors
    ///
    /// Returns an error if `pem` is invalid, or if the mode requires the certificate to name this server and it does
    /// not.
    pub fn from_settings(settings: &Settings, pem: &TlsPem, name: &str) -> Result<Self, ConsensusError> {
        let trust = settings.trust;
        let material = match trust {
            Trust::Names => {
                check_name(pem, name)?;
                Some(TlsMaterial::read(pem, settings.renewing.as_ref())?)
            }
            Trust::Hosts => Some(TlsMaterial::read(pem, None)?),
            Trust::Open => None,
        };
        Ok(Self {
            trust,
            material,
            revoked: Revocations::new(settings.revoked.clone(), settings.peer_keys.clone()),
        })
    }

    /// Returns the keys and certificates that are rejected in both directions.
    pub fn revoked(&self) -> &Revocations {
        &self.revoked
    }

    /// Returns the peer authentication mode.
    pub fn trust(&self) -> Trust {
        self.trust
    }

    /// Returns the listener's configuration, or `None` for plaintext.
    pub fn server(&self) -> Option<Arc<ServerConfig>> {
        self.material.as_ref().map(|material| Arc::clone(&material.server))
    }

    /// Returns the URL scheme that tells tonic whether to add TLS. With [`Trust::Names`], the connector does that.
    pub(super) fn scheme(&self) -> &'static str {
        match self.trust {
            Trust::Hosts => "https",
            Trust::Names | Trust::Open => "http",
        }
    }

    /// Returns a client configuration that accepts only the server `name`, or `None` unless the mode is
    /// [`Trust::Names`].
    pub(super) fn client_for_name(&self, name: &str) -> Result<Option<ClientConfig>, ConsensusError> {
        let Some(material) = self.material.as_ref().filter(|_| self.trust == Trust::Names) else {
            return Ok(None);
        };

        let verifier = NameVerifier {
            provider: Arc::clone(&material.provider),
            roots: Arc::clone(&material.roots),
            name: name.to_owned(),
            revoked: self.revoked.clone(),
        };
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&material.provider))
            .with_safe_default_protocol_versions()
            .map_err(tls_error("the protocol versions"))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::clone(&material.client_certificate));

        config.alpn_protocols = vec![b"h2".to_vec()];
        // A resumed session would skip the verifier.
        config.resumption = Resumption::disabled();
        Ok(Some(config))
    }

    /// Configures TLS on `endpoint` for [`Trust::Hosts`]. It has no effect for [`Trust::Open`].
    pub(super) fn configure_host_trust(&self, endpoint: Endpoint) -> Result<Endpoint, ConsensusError> {
        let Some(material) = &self.material else {
            return Ok(endpoint);
        };
        let config = ClientTlsConfig::new()
            .identity(material.identity.clone())
            .assume_http2(true);
        match self.revoked.revocation_list() {
            None => endpoint.tls_config(config.ca_certificate(material.ca.clone())),
            Some(list) => {
                let verifier = HostVerifier {
                    inner: material.host_verifier()?,
                    list: list.clone(),
                };
                endpoint.tls_config_with_verifier(config, Arc::new(verifier))
            }
        }
        .map_err(tls_error("the client configuration"))
    }
}

fn check_name(pem: &TlsPem, name: &str) -> Result<(), ConsensusError> {
    let chain = hanse_crypto::pki::load_certs(&pem.cert).map_err(tls_error("the server's certificate"))?;
    match chain.first().and_then(server_name) {
        Some(found) if found == name => Ok(()),
        found => {
            let found = found.unwrap_or_else(|| "no server".to_owned());
            let reason = format!(
                "the certificate names {found}, but this server is {name}: issue one for {SERVER_URI_PREFIX}{name}"
            );
            Err(ConsensusError::Config {
                field: "tls.cert",
                reason,
            })
        }
    }
}

impl TlsMaterial {
    fn read(pem: &TlsPem, renewing: Option<&RenewingCertificate>) -> Result<Self, ConsensusError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = RootCertStore::empty();
        for root in hanse_crypto::pki::load_certs(&pem.ca).map_err(tls_error("the CA certificate"))? {
            roots.add(root).map_err(tls_error("the CA certificate"))?;
        }
        let roots = Arc::new(roots);

        let chain = hanse_crypto::pki::load_certs(&pem.cert).map_err(tls_error("the server's certificate"))?;
        let key = hanse_crypto::pki::load_key(&pem.key).map_err(tls_error("the server's key"))?;
        let certified = CertifiedKey::from_der(chain, key, &provider);
        let fixed = Arc::new(SingleCertAndKey::from(
            certified.map_err(tls_error("the server's certificate and key"))?,
        ));

        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .map_err(tls_error("the verifier of client certificates"))?;
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(tls_error("the protocol versions"))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::clone(&fixed) as _);

        let mut client_certificate: Arc<dyn ResolvesClientCert> = fixed;
        if let Some(renewing) = renewing {
            server.cert_resolver = Arc::new(renewing.clone());
            client_certificate = Arc::new(renewing.clone());
        }
        server.alpn_protocols = vec![b"h2".to_vec(), RELAY_ALPN.to_vec()];

        Ok(Self {
            provider,
            roots,
            ca: Certificate::from_pem(&pem.ca),
            identity: Identity::from_pem(&pem.cert, &pem.key),
            client_certificate,
            server: Arc::new(server),
        })
    }
}

impl TlsMaterial {
    fn host_verifier(&self) -> Result<Arc<WebPkiServerVerifier>, ConsensusError> {
        WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.roots), Arc::clone(&self.provider))
            .build()
            .map_err(tls_error("the verifier of servers' certificates"))
    }
}

/// Returns the server name in a certificate's URI SAN.
pub fn server_name(cert: &CertificateDer<'_>) -> Option<String> {
    let (_, cert) = X509Certificate::from_der(cert).ok()?;
    let names = cert.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => uri.strip_prefix(SERVER_URI_PREFIX).map(str::to_owned),
        _ => None,
    })
}

/// Verifies that a certificate names a given server, whatever its address.
#[derive(Debug)]
struct NameVerifier {
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    name: String,
    revoked: Revocations,
}

impl ServerCertVerifier for NameVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _sni: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        rustls::client::verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;

        if !cert_key_sha256(end_entity).is_ok_and(|key| self.revoked.accepts(&self.name, &key)) {
            return Err(CertificateError::Revoked.into());
        }
        if server_name(end_entity).as_deref() == Some(self.name.as_str()) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::NotValidForName.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            cert,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            cert,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Verifies that a certificate matches the host of the address and is not revoked.
#[derive(Debug)]
struct HostVerifier {
    inner: Arc<WebPkiServerVerifier>,
    list: RevocationList,
}

impl ServerCertVerifier for HostVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self
            .inner
            .verify_server_cert(end_entity, intermediates, name, ocsp, now)?;
        let presented: Vec<CertificateDer<'_>> = [end_entity].into_iter().chain(intermediates).cloned().collect();
        if self.list.check_for(&presented).is_revoked() {
            return Err(CertificateError::Revoked.into());
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_crypto::pki::{Ca, LeafSpec};
    use hanse_meta::Timestamp;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn pem(uri: &str) -> TlsPem {
        let ca = Ca::generate("test", 10, NOW).unwrap();
        let spec = LeafSpec {
            common_name: "x".into(),
            uris: vec![uri.into()],
            client: true,
            server: true,
            days: 1,
            ..Default::default()
        };
        let leaf = ca.issue(&spec, NOW).unwrap();
        TlsPem {
            ca: ca.cert_pem().to_owned(),
            cert: leaf.cert,
            key: leaf.key,
        }
    }

    #[test]
    fn certificate_for_another_name_is_rejected_at_startup() {
        assert!(Tls::new(&pem("hanse://server/eu"), "eu").is_ok());
        for uri in ["hanse://server/us", "hanse://agent/eu", "https://eu"] {
            let error = Tls::new(&pem(uri), "eu").unwrap_err().to_string();
            assert!(error.contains("issue one for hanse://server/eu"), "{error}");
        }
        let broken = TlsPem {
            key: "nonsense".into(),
            ..pem("hanse://server/eu")
        };
        assert!(Tls::new(&broken, "eu").unwrap_err().to_string().contains("key"));
        assert!(!format!("{:?}", pem("hanse://server/eu")).contains("PRIVATE"));
    }

    #[test]
    fn verifier_requires_the_ca_the_name_and_an_unrevoked_key() {
        let ours = pem("hanse://server/eu");
        let tls = Tls::new(&ours, "eu").unwrap();
        let at = UnixTime::since_unix_epoch(std::time::Duration::from_millis(1_790_000_000_000));
        let verify = |name: &str, cert: &str| {
            let verifier = NameVerifier {
                provider: Arc::clone(&tls.material.as_ref().unwrap().provider),
                roots: Arc::clone(&tls.material.as_ref().unwrap().roots),
                name: name.into(),
                revoked: tls.revoked().clone(),
            };
            let cert = hanse_crypto::pki::load_certs(cert).unwrap();
            verifier
                .verify_server_cert(&cert[0], &[], &"any".try_into().unwrap(), &[], at)
                .is_ok()
        };
        assert!(verify("eu", &ours.cert));
        assert!(!verify("us", &ours.cert));
        assert!(
            !verify("eu", &pem("hanse://server/eu").cert),
            "a certificate of another CA must be rejected"
        );
        let own = &hanse_crypto::pki::load_certs(&ours.cert).unwrap()[0];
        let own = hanse_crypto::pki::cert_key_sha256(own).unwrap();
        tls.revoked().set([own].into());
        assert!(
            !verify("eu", &ours.cert),
            "the key of a removed server must be rejected"
        );
    }
}
