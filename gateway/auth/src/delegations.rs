//! Finds the tenant clusters that this server serves from a regional registry (docs/design/autonomy.md).
//!
//! Both local replicas must agree on the delegation. That of the management group decides who has access, and the
//! regional one where the tenant cluster runs.

use crate::rbac_cache::LookupCache;
use hanse_api::fleet::TenantStore;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::meta::Object;
use hanse_api::name::project_namespace;
use hanse_state::Registries;
use hanse_state::objects::{ObjectError, ObjectKey, Objects};
use serde::de::IgnoredAny;

/// The place of a delegated tenant cluster.
#[derive(Clone, Debug)]
pub struct Home {
    /// ID of its store group.
    pub group: u32,
    /// Connected cluster that hosts it.
    pub cluster: String,
    /// ID of its key space.
    pub tenant: String,
}

/// Lookup of delegated tenant clusters. Cheap to clone.
#[derive(Clone)]
pub struct Delegations {
    management: Objects,
    registries: Registries,
    cache: LookupCache<Option<Home>>,
}

impl Delegations {
    /// Creates a lookup over the registries of this server.
    pub fn new(management: Objects, registries: Registries) -> Self {
        Self {
            management,
            registries,
            cache: LookupCache::default(),
        }
    }

    /// Returns the regional registries that this server runs.
    pub const fn registries(&self) -> &Registries {
        &self.registries
    }

    /// Returns the registry of `group` if this server runs it, and otherwise that of the management group.
    pub fn registry(&self, group: Option<u32>) -> Objects {
        let regional = group.and_then(|group| self.registries.get(group));
        regional.unwrap_or_else(|| self.management.clone())
    }

    /// Returns the registry in which this server reads and writes the state of a tenant cluster.
    pub async fn registry_of(&self, project: &str, name: &str) -> Objects {
        self.registry(self.home(project, name).await.map(|home| home.group))
    }

    /// Returns the place of a tenant cluster, if it is delegated to a registry that this server runs.
    pub async fn home(&self, project: &str, name: &str) -> Option<Home> {
        // Revisions only grow, so their sum changes whenever one of the regional registries does.
        let registries = self.registries.all().into_iter();
        let revisions = registries.map(|(_, objects)| objects.store().revision().unsigned_abs());
        let regional = revisions.reduce(u64::wrapping_add)?;
        let version = Some((self.management.store().revision(), regional));

        let key = format!("{project}/{name}").into_bytes();
        if let Some(home) = self.cache.get(&key, version) {
            return home;
        }

        let home = Box::pin(self.read(&project_namespace(project), name)).await;
        let home = home
            .inspect_err(|error| tracing::debug!(%error, "cannot read a delegation"))
            .ok()?;
        self.cache.put(key, version, home.clone());
        home
    }

    /// Like [`Self::home`], without the cache.
    ///
    /// # Errors
    ///
    /// Returns an error if a replica cannot be read.
    pub async fn read(&self, namespace: &str, name: &str) -> Result<Option<Home>, ObjectError> {
        let copy = own_store(&self.management, namespace, name).await?;
        let Some((delegation, tenant)) = copy.and_then(|copy| Some((copy.spec.delegation?, copy.spec.tenant))) else {
            return Ok(None);
        };
        let (group, Some(registry)) = (delegation.group, self.registries.get(delegation.group)) else {
            return Ok(None);
        };
        let store = store_in(&registry, namespace, name).await?.filter(|store| {
            let generation = store.spec.delegation.map(|own| own.generation);
            generation == Some(delegation.generation)
                && store.spec.tenant == tenant
                && store.spec.is_reconciled_by(Some(group))
        });
        Ok(store.map(|store| Home {
            group,
            cluster: store.spec.cluster,
            tenant,
        }))
    }
}

/// Returns the store of a tenant cluster in the local replica, unless it remains from an earlier one with that name.
///
/// # Errors
///
/// Returns an error if the replica cannot be read.
pub async fn own_store(objects: &Objects, namespace: &str, name: &str) -> Result<Option<TenantStore>, ObjectError> {
    let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, namespace, name);
    let uid = objects.get_local(&key).await?.and_then(|stored| {
        let tenant: Object<IgnoredAny, Option<IgnoredAny>> = hanse_api::json::from_slice(&stored.value).ok()?;
        Some(tenant.metadata.uid)
    });
    let store = store_in(objects, namespace, name).await?;
    Ok(store.filter(|store| Some(&store.spec.tenant) == uid.as_ref()))
}

async fn store_in(objects: &Objects, namespace: &str, name: &str) -> Result<Option<TenantStore>, ObjectError> {
    let stores = objects.api::<TenantStore>().local().within(namespace);
    Ok(stores.get_readable(name).await?.map(|store| store.object))
}
