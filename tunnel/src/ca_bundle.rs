//! The CAs that a process trusts. There are two while the installation's CA is rotated.
//!
//! After the first rotation, a bundle in PEM begins with a comment that states its generation. Servers append the
//! bundle to each certificate that they issue, so an agent or node stores both with one atomic write.

use hanse_crypto::pki::{PkiError, load_certs};
use rustls_pki_types::CertificateDer;

/// Start of the comment. PEM parsers ignore text between blocks (RFC 7468, section 2).
const GENERATION_PREFIX: &str = "# Hanse CA generation ";

/// Trusted CA certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaBundle {
    /// The CA that signs.
    pub signer: CertificateDer<'static>,
    /// The CAs that are only trusted.
    pub others: Vec<CertificateDer<'static>>,
    /// Generation of the bundle that came with this process's certificate, or 0 if none did.
    pub generation: u64,
}

impl From<&CertificateDer<'_>> for CaBundle {
    fn from(ca: &CertificateDer<'_>) -> Self {
        Self {
            signer: ca.clone().into_owned(),
            others: Vec::new(),
            generation: 0,
        }
    }
}

/// Returns the bundle of this generation that consists of the certificates in `pem`.
pub fn with_generation(generation: u64, pem: &str) -> String {
    match generation {
        0 => pem.to_owned(),
        _ => format!("{GENERATION_PREFIX}{generation}\n{pem}"),
    }
}

/// Returns the generation of a bundle, which is 0 until the first rotation.
pub(crate) fn generation(bundle: &str) -> u64 {
    let number = bundle
        .strip_prefix(GENERATION_PREFIX)
        .and_then(|rest| rest.lines().next());
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Returns the content of the certificate file of an agent or node: `cert`, and `bundle` if the CA was ever rotated.
pub fn attach(cert: &str, bundle: &str) -> String {
    match generation(bundle) {
        0 => cert.to_owned(),
        _ => format!("{cert}{bundle}"),
    }
}

/// Parses a certificate file into its chain and its bundle. The CAs in `configured` apply if it has no bundle.
pub(crate) fn parse(file: &str, configured: &str) -> Result<(Vec<CertificateDer<'static>>, CaBundle), PkiError> {
    let (chain, attached) = file.split_at(file.find(GENERATION_PREFIX).unwrap_or(file.len()));
    let mut others = load_certs(if attached.is_empty() { configured } else { attached })?;
    let bundle = CaBundle {
        signer: others.remove(0),
        others,
        generation: generation(attached),
    };
    Ok((load_certs(chain)?, bundle))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_crypto::pki::Ca;

    #[test]
    fn attached_bundle_replaces_the_configured_one_and_alone_sets_the_generation() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let [leaf, old, new] = ["leaf", "old", "new"].map(|name| Ca::generate(name, 1, now).unwrap().key_pair().cert);
        let bundle = with_generation(3, &new);
        let (chain, trusted) = parse(&attach(&leaf, &bundle), &old).unwrap();
        assert_eq!(chain, load_certs(&leaf).unwrap());
        assert_eq!(trusted.signer, load_certs(&new).unwrap()[0]);
        assert_eq!((trusted.others.len(), trusted.generation), (0, 3));
        assert_eq!(parse(&leaf, &bundle).unwrap().1.generation, 0);
        assert_eq!(attach(&leaf, &old), leaf);
    }
}
