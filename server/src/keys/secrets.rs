//! The certificates and keys that a server loads when it starts.

use super::keyring::SharedKeyring;
use super::member_keys::MemberKeySync;
use super::public_certificate::{GatewayCertificates, PublicCertificate};
use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::signals;
use hanse_api::kinds;
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Shutdown;
use hanse_consensus::TlsPem;
use hanse_crypto::pki::{Ca, load_certs, sha256_hex};
use hanse_crypto::renewal::RenewingCertificate;
use hanse_crypto::seal::Sealer;
use hanse_gateway::PublicNames;
use hanse_os::systemd;
use hanse_state::Store;
use hanse_state::objects::Objects;
use hanse_state::sealed::SealedStore;
use hanse_tunnel::AgentAuthority;
use hanse_tunnel::identity::Credentials;
use std::sync::Arc;
use std::time::Duration;

/// Delay between the attempts of a starting server to reach its key service.
const KEY_SERVICE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// The CAs and certificates are those of the keyring at startup. The sealer follows later changes.
pub(crate) struct Secrets {
    pub(crate) ca_pem: String,
    pub(crate) cert_pem: String,
    pub(crate) key_pem: String,
    pub(crate) ca: Arc<Ca>,
    /// This server's certificate on all of its ports. `cert_pem` is only the first one.
    pub(crate) certificate: RenewingCertificate,
    /// The keys that this server accepts from other servers.
    pub(crate) member_keys: MemberKeySync,
    pub(crate) sealer: Sealer,
    pub(crate) keyring: SharedKeyring,
    pub(crate) public: Option<Arc<PublicCertificate>>,
}

impl Secrets {
    pub(crate) fn gateway_certificates(&self) -> Arc<GatewayCertificates> {
        Arc::new(GatewayCertificates {
            public: self.public.clone(),
            internal: self.certificate.clone(),
        })
    }

    pub(crate) fn public_names(&self) -> PublicNames {
        let public = self.public.clone();
        Arc::new(move |host| public.as_ref().is_some_and(|public| public.current().covers(host)))
    }
}

/// Returns the registry in `store`, with the objects of the sealed kinds in clear text.
pub(crate) fn sealed_objects(store: Arc<dyn Store>, sealer: &Sealer, rng: &SharedRng) -> Objects {
    let sealed = Vec::from_iter(kinds::ALL.iter().copied().filter(|kind| kind.traits.sealed));
    Objects::new(Arc::new(SealedStore::new(store, &sealed, sealer.clone(), rng.clone())))
}

/// Reads the secrets, and waits for as long as the key service fails. Returns `None` after SIGTERM or SIGINT.
pub(crate) async fn wait_for_secrets(
    config: &ServerConfig,
    clock: &SharedClock,
    shutdown: &Shutdown,
) -> Result<Option<Secrets>, ServerError> {
    let mut signal = Box::pin(signals::wait_for_shutdown(shutdown));
    let mut failures = 0;
    loop {
        let error = match read_secrets(config, clock).await {
            Err(error @ ServerError::KeyService { .. }) => error,
            outcome => {
                if failures > 0 {
                    systemd::notify_status("");
                }
                return outcome.map(Some);
            }
        };
        tracing::warn!(%error, "waiting for the key service");
        systemd::notify_status(&format!("Waiting for the key service: {error}"));

        tokio::select! {
            stopped = &mut signal => return stopped.map(|()| None),
            () = clock.sleep(KEY_SERVICE_BACKOFF.delay(failures)) => failures = failures.saturating_add(1),
        }
    }
}

pub(crate) async fn read_secrets(config: &ServerConfig, clock: &SharedClock) -> Result<Secrets, ServerError> {
    let tls = &config.tls;
    let shared = SharedKeyring::open(tls, clock).await?;
    let keyring = shared.current();
    let own = keyring.server_pair(tls, clock.wall())?;
    let lifetime = Duration::from_secs(config.certificates.lifetime_seconds);
    let ca = Arc::new(keyring.ca()?.with_max_leaf_lifetime(lifetime));
    let ca_pem = keyring.ca_pem();

    let public = tls.public_cert.as_ref().zip(tls.public_key.as_ref());
    let public = public.map(|(cert, key)| PublicCertificate::open(cert, key).map(Arc::new));

    Ok(Secrets {
        certificate: RenewingCertificate::new(&own, Arc::clone(&ca), lifetime, Arc::clone(clock))
            .map_err(|error| ServerError::component("loading the server's certificate", error))?,
        cert_pem: own.cert,
        key_pem: own.key,
        ca,
        member_keys: MemberKeySync::open(config)?,
        sealer: shared.sealer(),
        keyring: shared,
        public: public.transpose()?,
        ca_pem,
    })
}

pub(crate) fn tunnel_credentials(secrets: &Secrets) -> Result<Credentials, hanse_tunnel::TunnelError> {
    Ok(Credentials {
        renewing: Some(secrets.certificate.clone()),
        ..Credentials::from_pem(&secrets.cert_pem, &secrets.key_pem, &secrets.ca_pem)?
    })
}

pub(crate) fn agent_authority(config: &ServerConfig, secrets: &Secrets) -> AgentAuthority {
    AgentAuthority {
        ca: Arc::clone(&secrets.ca),
        lifetime: Duration::from_secs(config.certificates.lifetime_seconds),
        grace: Duration::from_secs(config.certificates.agent_grace_seconds),
    }
}

pub(crate) fn tls_pem(secrets: &Secrets) -> TlsPem {
    TlsPem {
        ca: secrets.ca_pem.clone(),
        cert: secrets.cert_pem.clone(),
        key: secrets.key_pem.clone(),
    }
}

/// Returns the SHA-256 of the certificate of the CA that signs, in hex.
pub(crate) fn fingerprint(ca_pem: &str) -> Result<String, ServerError> {
    let certs = load_certs(ca_pem).map_err(|error| ServerError::component("loading the CA", error))?;
    Ok(certs.first().map(|der| sha256_hex(der)).unwrap_or_default())
}
