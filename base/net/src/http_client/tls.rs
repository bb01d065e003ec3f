//! Client TLS configuration: trusts a pinned CA or the system trust store, or skips verification on request.

use super::error::ConfigError;
use hanse_crypto::pki;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::Arc;

/// Source of trusted CA certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Only the CA certificates in this PEM text.
    Pinned(String),
    /// The system trust store, which `SSL_CERT_FILE` and `SSL_CERT_DIR` override.
    System,
    /// No verification, as requested with `--insecure`.
    Insecure,
}

impl Trust {
    /// Trusts the CA certificates in `pem` if it is given, and the system trust store otherwise.
    pub fn pinned_or_system(pem: Option<&str>) -> Self {
        pem.map_or(Self::System, |pem| Self::Pinned(pem.to_owned()))
    }
}

/// Builds the TLS configuration of an HTTP/1.1 client.
///
/// # Errors
///
/// Fails if `trust` has no usable CA certificate.
pub fn tls_config(trust: &Trust) -> Result<ClientConfig, ConfigError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|e| ConfigError::Tls(e.to_string()))?;

    let builder = match trust {
        Trust::Insecure => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(NoVerifier { provider })),
        Trust::Pinned(pem) => {
            let certs = pki::load_certs(pem).map_err(|e| ConfigError::InvalidCa(e.to_string()))?;
            let roots =
                root_store(certs).ok_or_else(|| ConfigError::InvalidCa("no usable certificate found".into()))?;
            builder.with_root_certificates(roots)
        }
        Trust::System => {
            // Unreadable system certificates are skipped.
            let roots = root_store(rustls_native_certs::load_native_certs().certs);
            builder.with_root_certificates(roots.ok_or(ConfigError::NoSystemCa)?)
        }
    };

    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Returns a store of the certificates that rustls accepts, or `None` if it accepts none.
fn root_store(certs: Vec<CertificateDer<'static>>) -> Option<RootCertStore> {
    let mut store = RootCertStore::empty();
    let (added, _skipped) = store.add_parsable_certificates(certs);
    (added > 0).then_some(store)
}

/// Verifier that accepts any certificate. Handshake signatures are still checked, so the peer must have the
/// certificate's key.
#[derive(Debug)]
struct NoVerifier {
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for NoVerifier {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_file_without_certificates_is_reported() {
        for text in [
            "",
            "nonsense",
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        ] {
            let error = tls_config(&Trust::Pinned(text.into())).unwrap_err();
            assert!(error.to_string().starts_with("CA certificates"), "{error}");
        }
        assert!(tls_config(&Trust::Insecure).is_ok());
    }
}
