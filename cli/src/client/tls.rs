//! Client TLS configuration: trusts a pinned CA or the system trust store, or skips verification on request.

use crate::error::{Error, Result};
use hanse_runtime::pki;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::path::Path;
use std::sync::Arc;

/// Source of trusted CA certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Only the CA certificates in this PEM text.
    Pinned(String),
    /// The system trust store.
    System,
    /// No verification, as requested with `--insecure`.
    Insecure,
}

/// Paths of the CA bundle on common Linux distributions.
const CA_BUNDLE_PATHS: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Builds the TLS client configuration for `trust`.
pub(crate) fn client_config(trust: &Trust) -> Result<Arc<ClientConfig>> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|e| Error::failed(format!("cannot configure TLS: {e}")))?;
    let mut config = match trust {
        Trust::Insecure => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(NoVerifier { provider }))
            .with_no_client_auth(),
        Trust::Pinned(pem) => builder.with_root_certificates(roots(pem)?).with_no_client_auth(),
        Trust::System => builder
            .with_root_certificates(roots(&system_bundle()?)?)
            .with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Parses the CA certificates in `pem`. Certificates that rustls rejects are skipped, but at least one must be usable.
fn roots(pem: &str) -> Result<RootCertStore> {
    let certs = pki::load_certs(pem).map_err(|e| Error::usage(format!("CA certificates: {e}")))?;
    let mut store = RootCertStore::empty();
    let (added, _skipped) = store.add_parsable_certificates(certs);
    if added == 0 {
        return Err(Error::usage("CA certificates: no usable certificate found"));
    }
    Ok(store)
}

fn system_bundle() -> Result<String> {
    let from_env = std::env::var_os("SSL_CERT_FILE").map(std::path::PathBuf::from);
    let paths = from_env
        .iter()
        .map(std::path::PathBuf::as_path)
        .chain(CA_BUNDLE_PATHS.iter().map(Path::new));
    for path in paths {
        if let Some(text) = crate::files::read(path)? {
            return Ok(text);
        }
    }
    Err(Error::failed("no system CA bundle found")
        .hint("specify the installation's CA with --ca-file, or set SSL_CERT_FILE"))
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
    ) -> std::result::Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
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
            let error = client_config(&Trust::Pinned(text.into())).unwrap_err();
            assert!(error.to_string().starts_with("CA certificates"), "{error}");
        }
        assert!(client_config(&Trust::Insecure).is_ok());
    }
}
