//! The agent's identity: a private key that never leaves the host or its cluster, and its certificate.
//!
//! The key is stored before the first enrolment request. If the response is lost, the agent retries with the
//! same key and token, and the server recognizes them. A revoked agent re-enrols with a new key ([`re_enrol`]), which
//! replaces the old key once it has a certificate. Servers renew the certificate without being asked, for the same key.
//!
//! Replicas use the key that was stored first. To the servers, a second replica only repeats the request.
//!
//! - `re_enrolment`: enrols again after a revocation.
//! - [`server_list`]: the servers to dial.

pub(crate) mod re_enrolment;
pub mod server_list;

use crate::config::AgentConfig;
use crate::error::AgentError;
use crate::paths::{CERT_FILE, KEY_FILE};
use crate::replica::records::StateFiles;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::error_chain;
use hanse_crypto::pki;
use hanse_k8s::Limits;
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
/// Delay after a failure to store a renewed certificate.
const RENEWAL_RETRY: Duration = Duration::from_secs(5);
/// The new key with which a revoked agent re-enrols.
const NEXT_KEY_FILE: &str = "agent.key.new";
/// The ID of the token of the last re-enrolment.
const USED_TOKEN_FILE: &str = "used-token-id";
/// The CA at the time of the first enrolment.
const CA_FILE: &str = "ca.pem";

/// Loads the agent's credentials. If there is no certificate yet, enrols with one of `servers` first.
///
/// # Errors
///
/// Returns an error if enrolment fails, a file is unreadable, the certificate does not match the key, or it belongs to
/// another cluster.
pub async fn load_or_enrol(
    config: &AgentConfig,
    state: &StateFiles,
    servers: &[String],
    settings: &Settings,
    clock: &SharedClock,
) -> Result<Credentials, AgentError> {
    if state.read([CERT_FILE]).await? == [None] {
        // An unreadable CA must be reported before the token is spent.
        read(&config.ca_file)?;
        let token = read_token(config, state)?;
        let key = load_or_generate_key(state).await?;
        let enrolled = request_enrolment(config, &token, &key, servers, settings, clock).await?;
        check_cluster(&enrolled.cluster, config)?;
        let stored = state.update([CERT_FILE], |[cert]| {
            cert.get_or_insert_with(|| enrolled.cert_pem.clone());
            Ok(())
        });
        stored.await?;
        tracing::info!(cluster = enrolled.cluster, "enrolled the agent");
    }
    load(config, state).await
}

fn parse(cert: Option<&str>, key: Option<&str>, ca: &str) -> Result<Credentials, AgentError> {
    Credentials::from_pem(cert.unwrap_or_default(), key.unwrap_or_default(), ca).map_err(AgentError::Tunnel)
}

/// Loads the stored credentials.
pub(crate) async fn load(config: &AgentConfig, state: &StateFiles) -> Result<Credentials, AgentError> {
    let ca = read(&config.ca_file)?;
    let credentials = state.update([CERT_FILE, KEY_FILE, NEXT_KEY_FILE], |[cert, key, next]| {
        if parse(cert.as_deref(), next.as_deref(), &ca).is_ok_and(|next| next.key_matches()) {
            // A crash interrupted the key rotation.
            *key = next.take();
        }
        key.as_deref()
            .map(|key| parse(cert.as_deref(), Some(key), &ca))
            .transpose()
    });
    let Some(credentials) = credentials.await?.filter(Credentials::key_matches) else {
        return Err(AgentError::Corrupt {
            path: state.location(CERT_FILE),
            reason: "it does not match the agent's private key".into(),
            consequence: "the agent needs a new enrolment token",
        });
    };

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

/// Returns the enrolment that another replica has stored, if there is one.
///
/// # Errors
///
/// Returns an error if it cannot be read.
pub async fn shared_enrolment(state: &StateFiles) -> Result<Option<EnrolledAgent>, AgentError> {
    let stored = state.read([CERT_FILE, KEY_FILE, CA_FILE]).await?;
    let ([Some(cert_pem), key, Some(ca_pem)], Some(_)) = (stored, &state.shared) else {
        return Ok(None);
    };
    let identity = parse(Some(&cert_pem), key.as_deref(), &ca_pem)?.identity();
    let Identity::Agent(cluster) = identity.map_err(AgentError::Tunnel)? else {
        return Ok(None);
    };
    Ok(Some(EnrolledAgent {
        cert_pem,
        ca_pem,
        cluster,
    }))
}

/// Enrols at `url` before there is a configuration, and stores the key and certificate in `state`. It may be retried
/// with the same token. `in_cluster` says that the agent runs in a pod.
///
/// # Errors
///
/// Returns an error if the token is malformed or rejected, no server responds, or a file cannot be written.
pub async fn enrol_at(
    url: &str,
    token: &str,
    state: &StateFiles,
    in_cluster: bool,
    clock: &SharedClock,
) -> Result<EnrolledAgent, AgentError> {
    let token = EnrolmentToken::parse(token).map_err(AgentError::Enrolment)?;
    let key = load_or_generate_key(state).await?;
    let uid = kubernetes_uid(in_cluster, clock).await?;

    let enrolled = enrol_in_cluster(url, &token, &key, uid.as_deref(), &Settings::default(), clock).await;
    let enrolled = enrolled.map_err(AgentError::Enrolment)?;

    let stored = state.update([CA_FILE, CERT_FILE], |files| {
        *files = [Some(enrolled.ca_pem.clone()), Some(enrolled.cert_pem.clone())];
        Ok(())
    });
    stored.await?;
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
    state: &StateFiles,
    token: &EnrolmentToken,
    servers: &[String],
    settings: &Settings,
    clock: &SharedClock,
) -> Result<Credentials, AgentError> {
    let key = state.update([NEXT_KEY_FILE, USED_TOKEN_FILE], |[next, used]| {
        let is_used_by_replica = state.shared.is_some() && used.as_deref() == Some(token.id());
        if is_used_by_replica {
            return Ok(None);
        }
        ensure_key(next).map(Some)
    });

    if let Some(key) = key.await? {
        let enrolled = request_enrolment(config, token, &key, servers, settings, clock).await?;
        check_cluster(&enrolled.cluster, config)?;
        parse(Some(&enrolled.cert_pem), Some(&key), &read(&config.ca_file)?)?;

        let names = [CERT_FILE, KEY_FILE, NEXT_KEY_FILE, USED_TOKEN_FILE];
        let stored = state.update(names, |[cert, current_key, next_key, used_token]| {
            // Otherwise another replica has completed this enrolment, and may have begun the next one.
            if next_key.as_ref() == Some(&key) {
                *cert = Some(enrolled.cert_pem.clone());
                *current_key = next_key.take();
                *used_token = Some(token.id().to_owned());
            }
            Ok(())
        });
        stored.await?;
    }
    load(config, state).await
}

/// Uses and stores each renewed certificate that a server sends, for as long as the dialer exists.
pub(crate) async fn follow_renewals(config: &AgentConfig, state: &StateFiles, dialer: &Dialer, clock: &SharedClock) {
    let mut certificates = dialer.certificates();
    loop {
        let cert = certificates.borrow_and_update().clone();
        if !cert.is_empty() {
            match install_renewed(config, state, dialer, &cert).await {
                Ok(()) => tracing::info!("renewed the agent's certificate"),
                Err(error @ AgentError::SharedState(_)) => {
                    tracing::warn!(%error, "cannot store the renewed certificate yet");
                    clock.sleep(RENEWAL_RETRY).await;
                    continue;
                }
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

async fn install_renewed(
    config: &AgentConfig,
    state: &StateFiles,
    dialer: &Dialer,
    renewed: &[u8],
) -> Result<(), AgentError> {
    let credentials = state.update([CERT_FILE, KEY_FILE], |[cert, key]| {
        *cert = Some(String::from_utf8_lossy(renewed).into_owned());
        let credentials = parse(cert.as_deref(), key.as_deref(), &read(&config.ca_file)?)?;
        // This fails for another name or key, so only a usable certificate is stored.
        dialer.check_credentials(&credentials).map_err(AgentError::Tunnel)?;
        Ok(credentials)
    });
    dialer.renew(&credentials.await?).map_err(AgentError::Tunnel)
}

fn read_token(config: &AgentConfig, state: &StateFiles) -> Result<EnrolmentToken, AgentError> {
    let cert = state.location(CERT_FILE);
    let file = config
        .enrolment_token_file
        .as_ref()
        .ok_or(AgentError::NotEnrolled { cert })?;
    EnrolmentToken::parse(&read(file)?).map_err(AgentError::Enrolment)
}

/// Loads the key that an earlier attempt or another replica has stored, or generates and stores a new one.
async fn load_or_generate_key(state: &StateFiles) -> Result<String, AgentError> {
    state.update([KEY_FILE], |[key]| ensure_key(key)).await
}

fn ensure_key(file: &mut Option<String>) -> Result<String, AgentError> {
    let generated = pki::generate_key_pair().map_err(AgentError::keys("this agent"))?;
    Ok(file.get_or_insert(generated.key).clone())
}

async fn request_enrolment(
    config: &AgentConfig,
    token: &EnrolmentToken,
    key: &str,
    servers: &[String],
    settings: &Settings,
    clock: &SharedClock,
) -> Result<EnrolledAgent, AgentError> {
    let uid = kubernetes_uid(config.is_in_cluster(), clock).await?;

    let mut last_error = TunnelError::NotConnected {
        peer: "any server".into(),
    };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replicas_that_start_together_enrol_the_same_key() {
        let state = crate::replica::records::tests::shared_state();
        let (first, second) = tokio::try_join!(load_or_generate_key(&state), load_or_generate_key(&state)).unwrap();
        assert_eq!(first, second);
        assert_eq!(state.read([KEY_FILE]).await.unwrap(), [Some(first)]);
    }
}
