//! The CAs and signing keys of a tenant cluster that the gateway trusts (docs/design/keys.md#compromised-keys).
//!
//! The gateway derives a compromise from the revocations in its own replica. It therefore drops the keys with the
//! commit that reports it, and does not depend on the controller that replaces them.

use crate::delegations::own_store;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::fleet::intent::{Authority, TenantPki};
use hanse_api::fleet::{AgentKey, RevokedKey, RevokedKeySpec, TenantStoreSpec};
use hanse_api::name::project_namespace;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::rotation::Revocations;
use hanse_apiserver::backend::Backend;
use hanse_state::objects::{ObjectError, Objects};
use std::collections::BTreeMap;

/// The keys of a tenant cluster, and its location.
pub(super) struct TenantKeys {
    /// The authorities that are neither retired nor compromised. There may be none.
    pub(super) trusted: Vec<Authority>,
    /// Its public issuer. Empty if it has none.
    pub(super) issuer: String,
    /// ID of its key space.
    pub(super) tenant: String,
    /// Connected cluster that hosts it.
    pub(super) cluster: String,
}

impl TenantKeys {
    /// Reads the keys from the local replica. Returns `None` if there are none, or if they cannot be read.
    pub(super) async fn load(backend: &Backend, project: &str, name: &str) -> Option<Self> {
        let objects = &backend.objects;
        let namespace = project_namespace(project);
        let store = own_store(objects, &namespace, name).await.ok()??.spec;
        let revocations = read_revocations(objects, &namespace, name, &store).await.ok()?;

        let sealed = STANDARD.decode(&store.sealed_pki).ok()?;
        let plain = backend.sealer.open(&sealed, store.tenant.as_bytes()).ok()?;
        let pki: TenantPki = serde_json::from_slice(&plain).ok()?;

        let is_intact = |authority: &Authority| {
            let record = store.keys.credentials().find(|it| it.serial == authority.serial);
            record.is_some_and(|record| record.compromise(&store.arrivals, &revocations).is_none())
        };
        Some(Self {
            trusted: pki.authorities().filter(is_intact).collect(),
            issuer: store.issuer,
            tenant: store.tenant,
            cluster: store.cluster,
        })
    }
}

async fn read_revocations(
    objects: &Objects,
    namespace: &str,
    name: &str,
    store: &TenantStoreSpec,
) -> Result<Revocations, ObjectError> {
    let clusters = Vec::from_iter(store.key_holders().map(|holder| holder.cluster.clone()));
    let mut agents = BTreeMap::new();
    for cluster in clusters {
        let key = objects.api::<AgentKey>().local().get_opt(&cluster).await?;
        agents.insert(cluster, key.map(|key| key.spec.revocation_count()).unwrap_or_default());
    }

    let removed = objects.api::<RevokedKey>().local().select(|_| true).await?;
    let tenants = objects.api::<VirtualClusterInstance>().local().within(namespace);
    let tenant = tenants.get_opt(name).await?;
    Ok(Revocations {
        agents,
        servers: RevokedKeySpec::count(removed.iter().map(|key| &key.spec)),
        reported: tenant.map_or(0, |tenant| tenant.status.requested_credentials.compromised),
    })
}
