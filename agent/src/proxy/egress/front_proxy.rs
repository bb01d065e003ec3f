//! The front-proxy identity, with which a tenant's API server calls aggregated APIs, and the agent a vCluster.

use super::SETUP_TIMEOUT;
use super::stream::relay;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{KeyPair, TenantPki};
use hanse_base::BoxError;
use hanse_base::clock::{Clock, timeout};
use hanse_crypto::pki::{Ca, LeafSpec, PkiError, load_certs, load_key};
use hanse_net::address::{Host, Target};
use hanse_net::http_client::{Trust, tls_config};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::ServerName;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// Common name of the certificate that the API server presents to aggregated APIs.
pub(crate) const CLIENT_NAME: &str = "front-proxy-client";
/// Start and length, in days, of the CA's validity. They are fixed, so that every host derives the same certificate.
/// The CA is replaced together with the tenant's CA.
const CA_VALID_FROM: Timestamp = Timestamp::from_millis(1_600_000_000_000);
const CA_DAYS: u32 = 36_500;

/// Derives the CA that aggregated APIs trust to name the user. It must differ from `tenant_ca`, which signs any
/// approved certificate request. Deriving it gives every tenant one, on every host, without storing anything.
pub(crate) fn derive_ca(tenant_ca: &KeyPair) -> Result<Ca, PkiError> {
    let secret = format!("hanse front-proxy CA\0{}", tenant_ca.key);
    Ca::derive("front-proxy-ca", secret.as_bytes(), CA_DAYS, CA_VALID_FROM)
}

/// Returns the certificates of the CAs that are derived from those that `pki` trusts, in PEM.
pub(crate) fn ca_bundle(pki: &TenantPki) -> Result<String, PkiError> {
    let derived = pki.authorities().map(|it| Ok(derive_ca(&it.ca)?.cert_pem().to_owned()));
    derived.collect()
}

/// Returns the spec of a client certificate of such a CA, which is valid for `days`.
pub(crate) fn client(days: u32) -> LeafSpec {
    LeafSpec {
        common_name: CLIENT_NAME.into(),
        client: true,
        days,
        ..LeafSpec::default()
    }
}

/// Relays `client` to `server` only if the client has the front-proxy certificate.
///
/// The availability check of an APIService sends no Service name in Kubernetes 1.34, so only its certificate tells it
/// from a proxy request. It does not verify the server, which lets the agent terminate TLS and call the server in its
/// place.
pub(super) async fn relay_availability_check(
    client: impl AsyncRead + AsyncWrite + Unpin,
    server: TcpStream,
    target: &Target,
    pki: &TenantPki,
    clock: &dyn Clock,
) -> Result<(), BoxError> {
    let (acceptor, connector) = tls(pki, clock.wall())?;
    let client = timeout(clock, SETUP_TIMEOUT, Box::pin(acceptor.accept(client))).await??;
    let name = match &target.host {
        Host::Name(name) => ServerName::try_from(name.clone())?,
        Host::Ip(ip) => ServerName::from(*ip),
    };
    let server = timeout(clock, SETUP_TIMEOUT, Box::pin(connector.connect(name, server))).await??;
    Box::pin(relay(client, server, clock)).await;
    Ok(())
}

/// Builds both ends of one connection, with a certificate that is issued for it.
fn tls(pki: &TenantPki, now: Timestamp) -> Result<(TlsAcceptor, TlsConnector), BoxError> {
    let ca = derive_ca(&pki.ca)?;
    let spec = LeafSpec {
        common_name: CLIENT_NAME.into(),
        client: true,
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let pair = ca.issue(&spec, now)?;

    let provider = Arc::new(default_provider());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(load_certs(&ca_bundle(pki)?)?);
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build()?;
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(load_certs(&pair.cert)?, load_key(&pair.key)?)?;

    // The availability check itself accepts any server certificate, and negotiates no protocol with the agent.
    let mut client = tls_config(&Trust::Insecure)?;
    client.alpn_protocols.clear();
    let identity = CertifiedKey::from_der(load_certs(&pair.cert)?, load_key(&pair.key)?, &provider)?;
    client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));

    Ok((Arc::new(server).into(), Arc::new(client).into()))
}
