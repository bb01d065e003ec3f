//! Maps each tenant to its hosts and their epochs, so that store requests from the wrong host are rejected early.
//!
//! The store's fence is what guarantees safety: it rejects a stale epoch regardless of this check. But the fence does
//! not know the caller, whereas this check gets the cluster name from the tunnel's client certificate. The cache may be
//! slightly stale, so anything unknown is rejected with a retryable error.

use hanse_api::access::quota::parse_compute_limits;
use hanse_api::fleet::{HostFence, Routes};
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::config::HostContent;
use hanse_api::tenants::config::objects::ObjectBundle;
use hanse_api::tenants::virtual_cluster_instance::definition;
use hanse_controller::{ObjectRef, SharedCache};
use hanse_state::PerGroup;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::status;
use crate::cache::ManagementCache;
use crate::space_cache;

/// Reason why a cluster may not access a tenant's key space.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostCheckError {
    /// The tenant is not in this server's cache.
    #[error("tenant {tenant} has no host known to this server")]
    UnknownTenant {
        /// ID of the tenant.
        tenant: String,
    },
    /// The caller is neither the tenant's host nor its second host.
    #[error("tenant {tenant} is not hosted by cluster {cluster}")]
    WrongHost {
        /// ID of the tenant.
        tenant: String,
        /// Name of the calling cluster.
        cluster: String,
    },
    /// The caller is a host, but uses an old epoch.
    #[error("tenant {tenant}: epoch {called} is stale, the current epoch is {current}")]
    StaleEpoch {
        /// ID of the tenant.
        tenant: String,
        /// Epoch in the request.
        called: u64,
        /// Current epoch.
        current: u64,
    },
    /// The caller's epoch is newer than the one in this server's cache, or that one is from a backup.
    #[error("tenant {tenant}: this server does not know epoch {called} yet")]
    UnknownEpoch {
        /// ID of the tenant.
        tenant: String,
        /// Epoch in the request.
        called: u64,
    },
}

impl HostCheckError {
    /// Returns true if the same request may succeed later or on another server.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::UnknownTenant { .. } | Self::UnknownEpoch { .. } => true,
            Self::WrongHost { .. } | Self::StaleEpoch { .. } => false,
        }
    }
}

/// Lookup of tenants' hosts in this server's caches.
#[derive(Clone, Debug)]
pub struct Hosts {
    cache: Arc<SharedCache<ManagementCache>>,
    /// The caches of the regional registries on this server. They take precedence over the management group's copies.
    pub regional: PerGroup<Arc<SharedCache<ManagementCache>>>,
}

impl Hosts {
    /// Creates a lookup that reads from `cache`.
    pub fn new(cache: Arc<SharedCache<ManagementCache>>) -> Self {
        Self {
            cache,
            regional: PerGroup::default(),
        }
    }

    /// Returns the store group whose registry on this server has the current state of `tenant`, if any.
    pub fn registry_of(&self, tenant: &str) -> Option<u32> {
        let position = |cache: &ManagementCache, group| {
            (
                cache.generation_of(group),
                cache.host_of(tenant).map(|store| store.object.spec.epochs.current()),
            )
        };
        self.regional.all().into_iter().find_map(|(group, regional)| {
            let own = regional.read(|cache| cache.holds(tenant).then(|| position(cache, group)))?;
            (own >= self.cache.read(|cache| position(cache, group))).then_some(group)
        })
    }

    /// Returns true if `tenant` is delegated to a registry that this server does not run.
    pub fn is_delegated_elsewhere(&self, tenant: &str) -> bool {
        let delegation = self.cache.read(|cache| cache.host_of(tenant)?.object.spec.delegation);
        delegation.is_some_and(|it| self.regional.get(it.group).is_none())
    }

    /// Reads the cache that has the current state of `tenant`.
    pub fn read<T>(&self, tenant: &str, read: impl FnOnce(&ManagementCache) -> T) -> T {
        let regional = self.registry_of(tenant).and_then(|group| self.regional.get(group));
        regional.as_ref().unwrap_or(&self.cache).read(read)
    }

    /// Returns the host cluster and host epoch of `tenant`.
    pub fn host(&self, tenant: &str) -> Option<(String, u64)> {
        self.read(tenant, |cache| {
            cache
                .host_of(tenant)
                .map(|s| (s.object.spec.cluster.clone(), s.object.spec.epochs.current()))
        })
    }

    /// Returns the hosts that serve `tenant`.
    pub fn routes(&self, tenant: &str) -> Option<Routes> {
        self.read(tenant, |cache| {
            let store = &cache.host_of(tenant)?.object.spec;
            let instance = cache.tenants.object(cache.tenant_ref(tenant)?);
            let shown = instance.map(|instance| Routes::of(&instance.status.placement));
            let shown = shown.unwrap_or_default();

            // The two kinds have separate watches, and only the store says who may write.
            let standby = store.epochs.standby().map(|standby| &standby.cluster);
            Some(Routes {
                primary: store.cluster.clone(),
                ready_standby: shown.ready_standby.filter(|cluster| Some(cluster) == standby),
                prefers_standby: shown.prefers_standby,
                second: store.epochs.second().map(|second| second.cluster.clone()),
            })
        })
    }

    /// Returns the slots that are used on each connected cluster.
    pub fn loads(&self) -> BTreeMap<String, usize> {
        self.cache.read(|cache| {
            let clusters = cache.clusters.objects();
            clusters
                .map(|cluster| (cluster.name().to_owned(), status::load(cache, cluster)))
                .collect()
        })
    }

    /// Returns the namespace and name of the tenant cluster with the ID `tenant`.
    pub fn namespaced_name(&self, tenant: &str) -> Option<(String, String)> {
        self.read(tenant, |cache| {
            let metadata = &cache.host_of(tenant)?.object.metadata;
            Some((metadata.namespace.clone()?, metadata.name.clone()))
        })
    }

    /// Returns the namespace and name of the space with this UID, if `cluster` hosts it.
    pub fn space_on(&self, cluster: &str, uid: &str) -> Option<(String, String)> {
        self.cache.read(|cache| {
            let space = cache
                .spaces
                .by_uid(uid)
                .filter(|space| space_cache::host(space) == Some(cluster))?;
            Some((space.metadata.namespace.clone()?, space.metadata.name.clone()))
        })
    }

    /// Returns the objects to apply inside the tenant cluster or space with the ID `tenant`, if they have this digest.
    pub fn objects(&self, tenant: &str, digest: &str) -> Option<ObjectBundle> {
        if let Some(bundle) = self
            .cache
            .read(|cache| cache.spaces.by_uid(tenant).map(hanse_api::tenants::space::bundle))
        {
            return (bundle.digest() == digest).then_some(bundle);
        }
        let (namespace, name) = self.namespaced_name(tenant)?;
        let object_ref = ObjectRef { namespace, name };
        let find = |cache: &ManagementCache| {
            let vci = &cache.tenants.get(&object_ref)?.object;
            let config = cache.config(&object_ref);
            // A newer tenant cluster of the same name may have another host.
            if vci.metadata.uid != tenant {
                return None;
            }

            if config.objects_digest == digest {
                return Some(config.bundle(definition(vci)));
            }
            (config.host_content_of(vci)?.objects_digest == digest).then(|| HostContent::bundle(definition(vci)))
        };
        self.read(tenant, find).or_else(|| self.cache.read(find))
    }

    /// Returns the tenant cluster with the ID `tenant`, and what its compute quotas limit.
    pub fn quota_subject(&self, tenant: &str) -> Option<hanse_quota::Subject> {
        let (namespace, name) = self.namespaced_name(tenant)?;
        let key = ObjectRef::new(namespace, name);
        let limited = self.read(tenant, |cache| {
            let project = project_of_namespace(&key.namespace).and_then(|name| cache.projects.get_by_name(name));
            let shared = project.map(|project| project.object.spec.quotas.compute_limits().names());
            let mut limited = shared.unwrap_or_default();
            limited.extend(parse_compute_limits(&cache.config(&key).resource_quota).into_keys());
            limited
        });
        let ObjectRef { namespace, name } = key;
        Some(hanse_quota::Subject {
            namespace,
            name,
            limited,
        })
    }

    /// Checks that `cluster` may access the key space of `tenant` with `epoch`. Returns the fence of the record that
    /// says so, which must be in effect before the call is served.
    ///
    /// # Errors
    ///
    /// Returns an error unless the cache lists `cluster` with `epoch`, as the host, the standby or the leaving host.
    pub fn check(&self, cluster: &str, tenant: &str, epoch: u64) -> Result<HostFence, HostCheckError> {
        let tenant_owned = || tenant.to_owned();
        let found = self.read(tenant, |cache| {
            let store = &cache.host_of(tenant)?.object.spec;
            let listed = store.host(cluster).map(|host| host.epoch);
            Some((listed, store.epochs.highest(), store.epochs.fence()))
        });
        let Some((listed, highest, fence)) = found else {
            return Err(HostCheckError::UnknownTenant { tenant: tenant_owned() });
        };

        if epoch > highest {
            return Err(HostCheckError::UnknownEpoch {
                tenant: tenant_owned(),
                called: epoch,
            });
        }
        let Some(current) = listed else {
            return Err(HostCheckError::WrongHost {
                tenant: tenant_owned(),
                cluster: cluster.to_owned(),
            });
        };
        if epoch != current {
            return Err(HostCheckError::StaleEpoch {
                tenant: tenant_owned(),
                called: epoch,
                current,
            });
        }
        Ok(fence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, tenant_ref};

    #[test]
    fn each_listed_host_is_admitted_only_with_its_own_epoch() {
        let mut fixture = Fixture::new();
        let key = tenant_ref("a");
        fixture.store("a", "eu");
        let mut store = fixture.cache.stores.object(&key).unwrap().clone();
        store.spec.add_standby("us", 0, START);
        fixture.put(hanse_api::kinds::TENANT_STORES, &key, &store);

        let hosts = Hosts::new(Arc::new(SharedCache::new(fixture.cache)));
        for (cluster, epoch, expected) in [
            ("eu", 1, "admitted"),
            ("us", 2, "admitted"),
            ("eu", 2, "rejected"),
            ("us", 1, "rejected"),
            ("ap", 2, "rejected"),
            ("ap", 3, "retried"),
        ] {
            let outcome = match hosts.check(cluster, "uid-a", epoch) {
                Ok(_) => "admitted",
                Err(error) if error.retryable() => "retried",
                Err(_) => "rejected",
            };
            assert_eq!(outcome, expected, "{cluster} {epoch}");
        }
    }

    #[test]
    fn only_a_voter_is_in_charge_of_a_delegated_tenant() {
        let mut fixture = Fixture::new();
        let key = tenant_ref("a");
        fixture.store("a", "eu").store("b", "eu");
        let mut store = fixture.cache.stores.object(&key).unwrap().clone();
        store.spec.delegation = Some(Default::default());
        fixture.put(hanse_api::kinds::TENANT_STORES, &key, &store);
        let hosts = Hosts::new(Arc::new(SharedCache::new(fixture.cache)));
        assert!(hosts.is_delegated_elsewhere("uid-a") && !hosts.is_delegated_elsewhere("uid-b"));
        hosts.regional.insert(0, Arc::clone(&hosts.cache));
        assert!(!hosts.is_delegated_elsewhere("uid-a"));
    }
}
