//! Moves every host epoch beyond those that a lost majority or a lost installation may have issued.
//!
//! Agents restart a control plane at a new epoch, so none of its caches outlives the data.

use hanse_api::Timestamp;
use hanse_api::fleet::{RegionalRegistry, TenantStore};
use hanse_api::kinds::{RETAINED_STORES, TENANT_STORES};
use hanse_base::BoxError;
use hanse_state::objects::Objects;
use hanse_state::{KeySpaces, StoreError};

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
            match group.set_fence(&store.spec.tenant, store.spec.epochs.fence()).await {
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
