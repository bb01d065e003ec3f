//! Makes a vCluster independent of its host cluster (docs/design/control-planes.md#state-that-outlives-the-host).
//!
//! - `secrets`: the host Secrets with the tenant's PKI and with its certificate for the store.
//! - `values`: the helm values that make the chart use them.
//! - `relocation`: removes what the stored objects say about the previous host.

mod relocation;
mod secrets;
mod values;

pub use relocation::{forget_deployed, is_restored, prepare_install, prepare_wake};
pub(crate) use values::KUBE_API_SERVER_PORT;
pub use values::StateValues;

use super::service::StoreGrant;
use crate::connected_cluster::host_secrets;
use crate::error::AgentError;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{TenantIntent, TenantPki};
use kube::{Api, Client};

/// Creates or updates the Secrets of `release` in `namespace`, and returns the values that use them. Without a `grant`,
/// the tenant keeps its state in the host cluster.
///
/// # Errors
///
/// Returns an error if the intent has no usable keys, or if a Secret cannot be read or written.
pub async fn apply(
    client: &Client,
    namespace: &str,
    release: &str,
    intent: &TenantIntent,
    grant: Option<&StoreGrant>,
    now: Timestamp,
) -> Result<StateValues, AgentError> {
    let api = Api::namespaced(client.clone(), namespace);
    let pki = keys(intent)?;

    let owner = format!("tenant {}", intent.tenant);
    let certs = |current| secrets::pki_files(current, pki, namespace, release, now).map_err(AgentError::keys(&owner));
    Box::pin(host_secrets::ensure(&api, &format!("{release}-certs"), certs)).await?;

    if let Some(grant) = grant {
        let store = |current| Ok(secrets::with_encryption(grant.files(current, now)?, &pki.encryption));
        Box::pin(host_secrets::ensure(&api, &store_secret(release), store)).await?;
    }

    StateValues::new(release, intent, grant)
}

fn store_secret(release: &str) -> String {
    format!("{release}-store")
}

fn keys(intent: &TenantIntent) -> Result<&TenantPki, AgentError> {
    intent.pki.as_ref().ok_or_else(|| AgentError::NoKeys {
        tenant: intent.tenant.clone(),
    })
}
