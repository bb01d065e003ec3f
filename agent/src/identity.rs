//! The agent's identity: a private key that never leaves the host, and its certificate.
//!
//! The key is written to disk before the first enrolment request. If the response is lost, the agent retries with the
//! same key and token, and the server recognizes them. A revoked agent re-enrols with a new key ([`re_enrol`]), which
//! replaces the old key once it has a certificate. Servers renew the certificate without being asked, for the same key.

use crate::config::AgentConfig;
use crate::error::AgentError;
use crate::files;
use crate::paths::Layout;
use hanse_k8s::Limits;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::pki;
use hanse_runtime::supervisor::error_chain;
use hanse_tunnel::assertion::Verifier;
use hanse_tunnel::ca_bundle;
use hanse_tunnel::enrol::{EnrolmentToken, enrol_in_cluster};
use hanse_tunnel::settings::Settings;
use hanse_tunnel::{Credentials, Dialer, EnrolledAgent, Identity, TunnelError};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, Config};
use std::fs;
use std::path::Path;
use std::time::Duration;

/// Time limit for reading the UID of the Kubernetes cluster.
const UID_TIMEOUT: Duration = Duration::from_secs(30);

/// Loads the agent's credentials. If there is no certificate yet, enrols with one of `servers` first.
///
/// # Errors
///
/// Returns an error if enrolment fails, a file is unreadable, the certificate does not match the key, or it belongs to
/// another cluster.
pub async fn load_or_enrol(
    config: &AgentConfig,
    servers: &[String],
    settings: &Settings,
    clock: &SharedClock,
) -> Result<Credentials, AgentError> {
    let layout = Layout::new(&config.data_dir);
    let ca = read(&config.ca_file)?;
    let cert = match files::read_optional(&layout.cert())? {
        Some(cert) => String::from_utf8_lossy(&cert).into_owned(),
        None => {
            let token = read_token(config, &layout)?;
            let enrolled = request_enrolment(
                config,
                &token,
                &load_or_generate_key(&layout.key())?,
                servers,
                settings,
                clock,
            )
            .await?;
            check_cluster(&enrolled.cluster, config)?;
            files::write_atomic(&layout.cert(), enrolled.cert_pem.as_bytes())?;
            tracing::info!(cluster = enrolled.cluster, "enrolled the agent");
            enrolled.cert_pem
        }
    };
    let mut credentials = Credentials::from_pem(&cert, &read(&layout.key())?, &ca).map_err(AgentError::Tunnel)?;
    if !credentials.key_matches() && layout.next_key().exists() {
        // A crash interrupted the key rotation.
        let next = Credentials::from_pem(&cert, &read(&layout.next_key())?, &ca).map_err(AgentError::Tunnel)?;
        if next.key_matches() {
            files::rename(&layout.next_key(), &layout.key())?;
            credentials = next;
        }
    }
    if !credentials.key_matches() {
        return Err(AgentError::Corrupt {
            path: layout.cert(),
            reason: "it does not match the agent's private key".into(),
            consequence: "the agent needs a new enrolment token",
        });
    }
    match credentials.identity().map_err(AgentError::Tunnel)? {
        Identity::Agent(cluster) => check_cluster(&cluster, config)?,
        other @ (Identity::Server(_) | Identity::Node(_) | Identity::Operator { .. }) => {
            return Err(AgentError::ClusterMismatch {
                actual: other.to_string(),
                configured: config.cluster.clone(),
            });
        }
    }
    Ok(credentials)
}

/// Enrols at `url` before there is a configuration, and stores the key and certificate in `data_dir`. It may be retried
/// with the same token. `in_cluster` says that the agent runs in a pod.
///
/// # Errors
///
/// Returns an error if the token is malformed or rejected, no server responds, or a file cannot be written.
pub async fn enrol_at(
    url: &str,
    token: &str,
    data_dir: &Path,
    in_cluster: bool,
    clock: &SharedClock,
) -> Result<EnrolledAgent, AgentError> {
    let layout = Layout::new(data_dir);
    let token = EnrolmentToken::parse(token).map_err(AgentError::Enrolment)?;
    let key = load_or_generate_key(&layout.key())?;
    let uid = kubernetes_uid(in_cluster, clock).await?;
    let enrolled = enrol_in_cluster(url, &token, &key, uid.as_deref(), &Settings::default(), clock).await;
    let enrolled = enrolled.map_err(AgentError::Enrolment)?;
    files::write_atomic(&layout.cert(), enrolled.cert_pem.as_bytes())?;
    Ok(enrolled)
}

/// Returns the UID of the namespace `kube-system`, which identifies the cluster of an agent in a pod. Returns `None` if
/// the agent may not read it, because such an agent cannot run anything in the cluster either.
async fn kubernetes_uid(in_cluster: bool, clock: &SharedClock) -> Result<Option<String>, AgentError> {
    if !in_cluster {
        return Ok(None);
    }
    let failed = |error: &(dyn std::error::Error + 'static)| AgentError::UnknownCluster(error_chain(error));
    let config = Config::incluster().map_err(|error| failed(&error))?;
    let client = hanse_k8s::connect(config, Limits::CONNECTED_CLUSTER).map_err(|error| failed(&error))?;
    let namespaces = Api::<Namespace>::all(client);
    let response = timeout(&**clock, UID_TIMEOUT, Box::pin(namespaces.get("kube-system"))).await;
    match response.map_err(|elapsed| failed(&elapsed))? {
        Ok(namespace) => Ok(namespace.metadata.uid),
        Err(kube::Error::Api(status)) if status.code == 403 => Ok(None),
        Err(error) => Err(failed(&error)),
    }
}

fn check_cluster(actual: &str, config: &AgentConfig) -> Result<(), AgentError> {
    if actual == config.cluster {
        return Ok(());
    }
    Err(AgentError::ClusterMismatch {
        actual: actual.to_owned(),
        configured: config.cluster.clone(),
    })
}

fn read(path: &Path) -> Result<String, AgentError> {
    fs::read_to_string(path).map_err(|source| AgentError::File {
        what: "read",
        path: path.to_owned(),
        source,
    })
}

/// Obtains new credentials for a revoked agent, using a new one-time token.
///
/// # Errors
///
/// Returns an error if enrolment fails, the token is for another cluster, or the new credentials cannot be stored.
pub async fn re_enrol(
    config: &AgentConfig,
    token: &EnrolmentToken,
    servers: &[String],
    settings: &Settings,
    clock: &SharedClock,
) -> Result<Credentials, AgentError> {
    let layout = Layout::new(&config.data_dir);
    let key = load_or_generate_key(&layout.next_key())?;
    let enrolled = request_enrolment(config, token, &key, servers, settings, clock).await?;
    check_cluster(&enrolled.cluster, config)?;
    let credentials =
        Credentials::from_pem(&enrolled.cert_pem, &key, &read(&config.ca_file)?).map_err(AgentError::Tunnel)?;
    files::write_atomic(&layout.cert(), enrolled.cert_pem.as_bytes())?;
    files::rename(&layout.next_key(), &layout.key())?;
    Ok(credentials)
}

/// Uses and stores each renewed certificate that a server sends, for as long as the dialer exists.
pub(crate) async fn follow_renewals(config: &AgentConfig, dialer: &Dialer) {
    let mut certificates = dialer.certificates();
    loop {
        let cert = certificates.borrow_and_update().clone();
        if !cert.is_empty() {
            match install_renewed(config, dialer, &cert) {
                Ok(()) => tracing::info!("renewed the agent's certificate"),
                Err(error) => tracing::error!(error = error_chain(&error), "cannot install the renewed certificate"),
            }
        }
        if certificates.changed().await.is_err() {
            return;
        }
    }
}

/// Makes `verifier` trust the same CAs as the dialer, for as long as the dialer exists.
pub(crate) async fn follow_trusted_cas(dialer: &Dialer, verifier: &Verifier) {
    let mut trusted = dialer.trusted_cas();
    trusted.mark_changed();
    while trusted.changed().await.is_ok() {
        if let Err(error) = verifier.trust(&trusted.borrow_and_update()) {
            tracing::error!(%error, "cannot use the new CA bundle");
        }
    }
}

fn install_renewed(config: &AgentConfig, dialer: &Dialer, cert: &[u8]) -> Result<(), AgentError> {
    let layout = Layout::new(&config.data_dir);
    let (key, ca) = (read(&layout.key())?, read(&config.ca_file)?);
    let credentials = Credentials::from_pem(&String::from_utf8_lossy(cert), &key, &ca).map_err(AgentError::Tunnel)?;
    // This fails for another name or key, so only a usable certificate is stored.
    dialer.check_credentials(&credentials).map_err(AgentError::Tunnel)?;
    files::write_atomic(&layout.cert(), cert)?;
    dialer.renew(&credentials).map_err(AgentError::Tunnel)
}

fn read_token(config: &AgentConfig, layout: &Layout) -> Result<EnrolmentToken, AgentError> {
    let file = config
        .enrolment_token_file
        .as_ref()
        .ok_or(AgentError::NotEnrolled { cert: layout.cert() })?;
    EnrolmentToken::parse(&read(file)?).map_err(AgentError::Enrolment)
}

/// Loads the key that an earlier attempt left at `path`, or generates and stores a new one.
fn load_or_generate_key(path: &Path) -> Result<String, AgentError> {
    if let Some(key) = files::read_optional(path)? {
        return Ok(String::from_utf8_lossy(&key).into_owned());
    }
    let key = pki::generate_key_pair().map_err(AgentError::keys("this agent"))?.key;
    files::write_atomic(path, key.as_bytes())?;
    Ok(key)
}

async fn request_enrolment(
    config: &AgentConfig,
    token: &EnrolmentToken,
    key: &str,
    servers: &[String],
    settings: &Settings,
    clock: &SharedClock,
) -> Result<EnrolledAgent, AgentError> {
    let mut last_error = TunnelError::NotConnected {
        peer: "any server".into(),
    };
    let uid = kubernetes_uid(config.is_in_cluster(), clock).await?;
    for server in servers {
        match enrol_in_cluster(server, token, key, uid.as_deref(), settings, clock).await {
            Ok(enrolled) => {
                // The CA may have been rotated since `ca_file` was written.
                let cert_pem = ca_bundle::attach(&enrolled.cert_pem, &enrolled.ca_pem);
                return Ok(EnrolledAgent { cert_pem, ..enrolled });
            }
            Err(error) => {
                tracing::warn!(server, error = %error, "enrolment failed");
                let refused = matches!(error, TunnelError::EnrolmentRefused { .. });
                last_error = error;
                if refused {
                    // Tokens are in the replicated store, so the other servers would reject this one too.
                    break;
                }
            }
        }
    }
    Err(AgentError::Enrolment(last_error))
}
