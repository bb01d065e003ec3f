//! The TLS handshake for the host name of a tenant cluster.
//!
//! Anyone can start one, so it reads only this server's replica, and wakes nothing. The gateway presents a certificate
//! that it signs with the installation's CA, and keeps in memory. The tenant's own CA would not do, because the
//! tenant's administrators can make it sign any name, and clients send their access keys here.

use super::offer_http;
use crate::host_connection::{HostConnection, Refusal};
use crate::state::GatewayState;
use hanse_api::Timestamp;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::InstanceKind;
use hanse_base::BoxError;
use hanse_base::cache::GenerationalCache;
use hanse_crypto::pki::{Ca, LeafSpec, cert_expiry, load_certs, load_key};
use hanse_tunnel::TcpHandshake;
use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{Accepted, NoServerSessionStorage};
use rustls::{AlertDescription, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

/// Number of host names per generation of the cache. A miss costs about as much as the handshake itself.
const CACHE_CAPACITY: usize = 2048;
/// Lifetime of the certificate of a host name in days, unless the installation's CA allows less.
const CERTIFICATE_DAYS: u32 = 7;

/// The TLS configuration of one host name.
#[derive(Clone)]
struct Issued {
    config: Arc<ServerConfig>,
    /// The first half of its certificate's lifetime, after which it is replaced.
    in_use: Range<Timestamp>,
}

/// Accepts the connections for host names.
pub(super) struct HostNames {
    issued: Mutex<GenerationalCache<Issued>>,
}

impl HostNames {
    pub(super) fn new() -> Self {
        Self {
            issued: Mutex::new(GenerationalCache::new(CACHE_CAPACITY)),
        }
    }

    /// Completes the handshake of `client` for `host_name`, which has the UID `uid`, or refuses it with an alert.
    pub(super) async fn accept(
        &self,
        state: &GatewayState,
        host_name: &str,
        uid: &str,
        client: IpAddr,
        hello: Accepted,
        mut stream: TcpStream,
    ) -> io::Result<(TlsStream<TcpStream>, HostConnection)> {
        let handshakes = &state.metrics.host_name_handshakes;
        let (mut connection, config) = match self.admit(state, host_name, uid, client).await {
            Ok(admitted) => admitted,
            Err(refusal) => {
                let (result, alert) = match refusal {
                    Refusal::Unknown => ("unknown", AlertDescription::UnrecognisedName),
                    Refusal::Denied => ("denied", AlertDescription::AccessDenied),
                    Refusal::Unavailable => ("unavailable", AlertDescription::InternalError),
                };
                handshakes.with_label_values(&[result]).inc();
                // A record with one fatal alert (RFC 8446, sections 5.1 and 6).
                stream.write_all(&[21, 3, 3, 0, 2, 2, alert.into()]).await?;
                return Err(io::Error::other(format!("refused a client of {host_name}: {result}")));
            }
        };
        handshakes.with_label_values(&["admitted"]).inc();

        let stream = TcpHandshake::from_parts(hello, stream).into_stream(config).await?;
        let (_, session) = stream.get_ref();
        connection.certificate = session.peer_certificates().and_then(|chain| chain.first()).cloned();
        Ok((stream, connection))
    }

    async fn admit(
        &self,
        state: &GatewayState,
        host_name: &str,
        uid: &str,
        client: IpAddr,
    ) -> Result<(HostConnection, Arc<ServerConfig>), Refusal> {
        let find_name = state.tenant_names.get().ok_or(Refusal::Unavailable)?;
        let (namespace, name) = find_name(uid).ok_or(Refusal::Unknown)?;
        let project = project_of_namespace(&namespace).ok_or(Refusal::Unknown)?;

        let tenant = state.sleep.tenant(InstanceKind::Tenant, project, &name).await;
        let tenant = tenant.map_err(|error| {
            tracing::debug!(%error, host_name, "failed to read the tenant cluster of a host name");
            Refusal::Unavailable
        })?;
        let connection = HostConnection {
            uid: uid.to_owned(),
            project: project.to_owned(),
            tenant,
            client,
            certificate: None,
        };
        connection.check(&connection.tenant.state())?;

        let config = self.config(host_name, &state.deps.ca, state.deps.clock.wall());
        let config = config.map_err(|error| {
            tracing::error!(%error, host_name, "failed to issue the certificate of a host name");
            Refusal::Unavailable
        })?;
        Ok((connection, config))
    }

    /// Returns the configuration for `host_name`, with a recent certificate from `ca`.
    fn config(&self, host_name: &str, ca: &Ca, now: Timestamp) -> Result<Arc<ServerConfig>, BoxError> {
        // The lock is held while signing, so that concurrent handshakes share one certificate.
        let mut cache = self.issued.lock();
        if let Some(issued) = cache.get(host_name.as_bytes())
            && issued.in_use.contains(&now)
        {
            return Ok(issued.config);
        }

        let issued = issue(host_name, ca, now)?;
        cache.put(host_name.into(), issued.clone());
        Ok(issued.config)
    }
}

fn issue(host_name: &str, ca: &Ca, now: Timestamp) -> Result<Issued, BoxError> {
    let spec = LeafSpec {
        common_name: "hanse gateway".to_owned(),
        dns: vec![host_name.to_owned()],
        server: true,
        days: CERTIFICATE_DAYS,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, now)?;
    let chain = load_certs(&leaf.cert)?;
    let lifetime = cert_expiry(&chain[0])?.since(now);

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = ProofOfPossession(provider.signature_verification_algorithms);
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_single_cert(chain, load_key(&leaf.key)?)?;
    offer_http(&mut config);

    // Without resumption, every connection proves that its client holds the key of the certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Issued {
        config: Arc::new(config),
        in_use: now..now.plus(lifetime / 2),
    })
}

/// Asks for an optional client certificate, and checks only that the client holds its key.
///
/// As in kube-apiserver, each request verifies the certificate. A connection can outlive its validity and its CA, and a
/// response can explain what an alert cannot.
#[derive(Debug)]
struct ProofOfPossession(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for ProofOfPossession {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
