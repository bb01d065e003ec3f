//! The `key_rotation` controller: replaces each tenant's service account signing key when an administrator asks.
//!
//! **Flow.** A removed server's host knows every key that existed at its removal. Each removal leaves a `RevokedKey`,
//! and `hanse server rotate-keys` marks them all. A field of the `TenantStore` records how many were marked when
//! its key was generated. If there are more now, one commit replaces the key and that number. The `intents`
//! controller then writes a new intent, and the agent restarts the API server and the controller manager with the new
//! key. The same commit asks the `encryption` controller for a new encryption key.
//!
//! **Guarantees.** A removal alone replaces no key. A key is replaced at most once per marked `RevokedKey`, and the
//! gateway rejects a tenant's tokens from the marking until then.
//!
//! **Assumptions.** A `RevokedKey` is written after its server has stopped receiving the log, and is never deleted.
//! Its mark is never removed.
//!
//! **Caveats.** The old public key is dropped, so every earlier token becomes invalid. The controller manager requests
//! new ones with its client certificate.

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::fleet::{RevokedKey, TenantStore};
use hanse_api::kinds::TENANT_STORES;
use hanse_controller::{ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_crypto::pki::generate_key_pair;

use crate::cache::{Change, ManagementCache};
use crate::tenant_pki;

/// Reconciler that replaces the service account keys of all tenants.
#[derive(Debug)]
pub struct KeyRotation;

/// The step of the `key_rotation` controller: replaces the service account key of one tenant.
#[derive(Debug)]
pub struct Step {
    object_ref: ObjectRef,
    /// The `TenantStore`, with the new key version and the old key.
    store: TenantStore,
    /// Revision of the `TenantStore` that the plan is based on.
    revision: i64,
}

#[async_trait]
impl Reconciler for KeyRotation {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "key_rotation";

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        if let Change::Store(object_ref, _) = change {
            vec![object_ref.clone()]
        } else if matches!(change, Change::Server(_)) {
            self.keys(cache)
        } else {
            Vec::new()
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        let required = required_key_version(cache);
        cache
            .stores
            .iter()
            .filter(|(_, store)| store.object.spec.key_version < required)
            .map(|(object_ref, _)| object_ref.clone())
            .collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, _now: Timestamp) -> Plan<Step> {
        let required = required_key_version(cache);
        let cached = cache.stores.get(key);
        let Some(cached) = cached.filter(|store| store.object.spec.key_version < required) else {
            return Plan::converged();
        };

        let mut store = cached.object.as_ref().clone();
        store.spec.key_version = required;
        if let Some(encryption) = &mut store.spec.encryption {
            encryption.exposed = true;
        }

        let step = Step {
            object_ref: key.clone(),
            store,
            revision: cached.revision,
        };
        Plan::one("an administrator asked to replace its service account key", step)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let mut store = step.store.clone();
        let mut pki = tenant_pki::open(&ctx.sealer, &store.spec.tenant, &store.spec.sealed_pki)?;
        pki.service_account = generate_key_pair()?;
        store.spec.sealed_pki = tenant_pki::seal(&ctx.sealer, ctx.rng.as_ref(), &store.spec.tenant, &pki)?;
        ctx.update(step.object_ref.key(TENANT_STORES), &store, step.revision)
            .await
    }
}

fn is_marked(key: &RevokedKey) -> bool {
    key.spec.rotates_tenant_keys
}

/// Returns the key version that every `TenantStore` must have, according to the cache.
fn required_key_version(cache: &ManagementCache) -> usize {
    cache
        .revoked_keys
        .iter()
        .filter(|(_, key)| is_marked(&key.object))
        .count()
}

/// Reads the version of a key that is generated after this call. A stale result only causes one more replacement.
pub(crate) async fn read_key_version(ctx: &StepCtx) -> Result<usize, StepError> {
    Ok(ctx.objects.api::<RevokedKey>().local().select(is_marked).await?.len())
}

/// Returns the sum of the cached key versions of `tenants`. Versions only rise and caches see them in the same order,
/// so a cache with a lower sum lacks a key.
pub(crate) fn total_key_version(cache: &ManagementCache, tenants: &[TenantIntent]) -> usize {
    let stores = tenants.iter().filter_map(|tenant| cache.host_of(&tenant.tenant));
    stores.map(|store| store.object.spec.key_version).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, meta, object, tenant_ref, vci};
    use hanse_api::fleet::RevokedKeySpec;
    use hanse_api::kinds::REVOKED_KEYS;

    #[test]
    fn key_is_replaced_once_per_request_and_not_by_a_removal_alone() {
        let mut fixture = Fixture::new();
        let key = tenant_ref("a");
        fixture.tenant(&vci("a")).store("a", "eu");
        assert!(KeyRotation.plan(&fixture.cache, &key, START).steps.is_empty());
        for (name, version) in [("first", 1), ("second", 2)] {
            let mut revoked: RevokedKey = object(REVOKED_KEYS, meta(name), RevokedKeySpec::default());
            fixture.put(REVOKED_KEYS, &ObjectRef::cluster_scoped(name), &revoked);
            assert!(KeyRotation.plan(&fixture.cache, &key, START).steps.is_empty());
            revoked.spec.rotates_tenant_keys = true;
            fixture.put(REVOKED_KEYS, &ObjectRef::cluster_scoped(name), &revoked);
            let affected = KeyRotation.affected_keys(&fixture.cache, &Change::Server(name.to_owned()));
            assert_eq!(affected, [tenant_ref("a")]);
            let step = KeyRotation.plan(&fixture.cache, &key, START).steps.remove(0).step;
            assert_eq!(step.store.spec.key_version, version);
            fixture.put(TENANT_STORES, &key, &step.store);
            assert!(KeyRotation.plan(&fixture.cache, &key, START).steps.is_empty());
        }
    }
}
