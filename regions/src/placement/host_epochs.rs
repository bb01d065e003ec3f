//! Moves every host epoch beyond those that a lost majority may have issued.

use hanse_api::Timestamp;
use hanse_api::fleet::{RegionalRegistry, TenantStore};
use hanse_api::kinds::{RETAINED_STORES, TENANT_STORES};
use hanse_runtime::BoxError;
use hanse_state::objects::Objects;
use hanse_state::{KeySpaces, StoreError};

/// Minimum increase of an epoch. It exceeds the number of times that a tenant cluster can have moved unobserved.
const EPOCH_GAP: u64 = 1_000_000;

/// Returns an epoch that no host has had. The time keeps two recoveries from the same data apart.
pub fn unused_epoch(known: u64, now: Timestamp) -> u64 {
    known
        .saturating_add(EPOCH_GAP)
        .max(now.as_millis().try_into().unwrap_or(0))
}

/// Gives each tenant cluster a new epoch on its current host, and fences all earlier ones. Deleted tenant clusters
/// that can be restored get one too. No controller may run meanwhile, and an interrupted call must be repeated.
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
            store.spec.epoch = unused_epoch(store.spec.epoch, now);
            let group = tenants.in_group(hanse_state::GroupId(store.spec.group_id()));
            match group.set_fence(&store.spec.tenant, store.spec.epoch).await {
                Err(StoreError::Fenced { .. }) => dropped.push(format!("{}/{}", store.key.namespace, store.key.name)),
                // The lost majority had created the key space.
                Err(StoreError::NotOwner { .. }) => {}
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

    #[test]
    fn new_epoch_exceeds_unobserved_moves_and_earlier_recoveries() {
        let at = |seconds: i64| Timestamp::from_millis(1_800_000_000_000 + seconds * 1000);
        let first = unused_epoch(3, at(0));
        assert!(unused_epoch(3, at(60)) > first + 1000, "the same data, a minute later");
        assert!(unused_epoch(first, at(-3600)) > first + 1000, "a clock that is behind");
    }
}
