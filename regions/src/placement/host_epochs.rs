//! Moves every host epoch beyond those that a lost majority or a lost installation may have issued.
//!
//! Agents restart a control plane at a new epoch, so none of its caches outlives the data.

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::fleet::{RegionalRegistry, TenantStore};
use hanse_api::kinds::{RETAINED_STORES, TENANT_STORES};
use hanse_base::BoxError;
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, key_of};
use hanse_state::objects::Objects;
use hanse_state::{KeySpaces, StoreError};

use crate::cache::{Change, ManagementCache};

/// The controller that replaces the epochs from a backup. The offline restore cannot choose unused ones, because it
/// must have the same result on every server.
pub(crate) struct RestoredEpochs;

#[async_trait]
impl Reconciler for RestoredEpochs {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = CachedObject<TenantStore>;

    const NAME: &'static str = "restored-epochs";
    const CONCURRENCY: usize = 128;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        match change {
            Change::Store(key, _)
                if cache
                    .stores
                    .get(key)
                    .is_some_and(|store| store.object.spec.epochs.is_restored()) =>
            {
                vec![key.clone()]
            }
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        let restored = cache
            .stores
            .iter()
            .filter(|(_, store)| store.object.spec.epochs.is_restored());
        restored.map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, _now: Timestamp) -> Plan<Self::Step> {
        match cache.stores.get(key) {
            Some(store) if store.object.spec.epochs.is_restored() => {
                Plan::one("it was restored from a backup", store.clone())
            }
            _ => Plan::converged(),
        }
    }

    async fn step(&self, ctx: &StepCtx, cached: &Self::Step) -> Result<StepOutcome, StepError> {
        let mut store = TenantStore::clone(&cached.object);
        store.spec.epochs.advance_after_loss(ctx.clock.wall());
        ctx.update(key_of(&store), &store, cached.revision).await
    }
}

/// Gives each tenant cluster a new epoch on its current host, and fences all earlier ones. Deleted tenant clusters
/// that can be restored get one too. No controller may run meanwhile, and an interrupted call must be repeated.
///
/// `tenants` has only the multi-region groups. For a regional one, the servers' check of the host rejects old epochs.
///
/// Returns the tenant clusters, as `namespace/name`, whose key space the lost majority had already dropped.
///
/// # Errors
///
/// Returns an error if an object cannot be decoded, or a store fails.
pub async fn raise_all(objects: &Objects, tenants: &dyn KeySpaces, now: Timestamp) -> Result<Vec<String>, BoxError> {
    // The regional registries have the old epochs, and may be ahead of the copies or behind them.
    for mut registry in objects.api::<RegionalRegistry>().list().await? {
        registry.spec.raise(now);
        objects.commit(vec![registry.update()?]).await?;
    }
    let mut dropped = Vec::new();
    for kind in [TENANT_STORES, RETAINED_STORES] {
        for mut store in objects.api_of::<TenantStore>(&kind).list().await? {
            store.spec.epochs.advance_after_loss(now);
            let group = tenants.in_group(hanse_state::GroupId(store.spec.group_id()));
            match group.set_fence(&store.spec.tenant, store.spec.epochs.current()).await {
                Err(StoreError::Fenced { .. }) => dropped.push(format!("{}/{}", store.key.namespace, store.key.name)),
                // The lost majority had created the key space, or its group is regional.
                Err(StoreError::NotOwner { .. } | StoreError::NoLeader) => {}
                outcome => outcome?,
            }
            objects.commit(vec![store.update()?]).await?;
        }
    }
    Ok(dropped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::simulation::Simulation;
    use crate::testing::tenant_ref;

    #[tokio::test]
    async fn restored_epoch_is_replaced_on_the_same_host() {
        let sim = Simulation::three_regions().await;
        sim.create_vci("demo", Some("us")).await;
        sim.run_until_quiet().await;
        sim.edit(tenant_ref("demo").key(TENANT_STORES), |store| {
            store["spec"]["epochRestored"] = true.into();
        })
        .await;
        sim.run_until_quiet().await;
        let store = sim.store("demo").await.unwrap().spec;
        let hosts = sim.nodes["eu-1"].regions.hosts();
        assert_eq!(
            sim.agents["us"].last_intent().unwrap().tenants[0].epoch,
            store.epochs.current()
        );
        hosts.check("us", &store.tenant, store.epochs.current()).unwrap();
        hosts.check("us", &store.tenant, 1).unwrap_err();
    }
}
