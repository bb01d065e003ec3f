//! The `store_leftovers` controller: erases the copies of key spaces that ended migrations have left behind.
//!
//! A migration ends without the group that does not get the key space, because that group may be down. Nothing records
//! its copy. Each group is asked for the copies that it does not serve, so they are also found after the tenant cluster
//! has been purged, or if a deposed coordinator has created them late.
//!
//! **Guarantees.** A copy is erased only if a consistent read, which follows the listing of the copy, has found no
//! store that uses the group for that key space. The group ignores the command if a later migration has begun there.
//! A sealed copy is complete, so it also stays until the group that owns the key space has confirmed that it has the
//! data. A promotion can have lost that data.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::fleet::TenantStore;
use hanse_controller::{Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::GroupId;
use hanse_state::migration::erase_leftover;
use hanse_state::pb::command::{ClosedCopy, Ownership};

use super::allocation::select_stores;
use crate::cache::{Change, ManagementCache};

/// Reconciler that erases leftovers. Its keys are the IDs of the groups.
pub(crate) struct Leftovers;

/// Looks for leftovers in one group.
#[derive(Debug)]
pub(crate) struct Step {
    group: u32,
    /// The key spaces that are migrating from or to the group. Their copies need no further check.
    migrating: BTreeSet<String>,
}

fn uses_group(store: &TenantStore, group: u32) -> bool {
    store.spec.group_ids().any(|id| id == group)
}

/// Returns true if `copy`, which is in `group`, must be kept for the tenant cluster of `store`.
async fn is_needed(ctx: &StepCtx, store: &TenantStore, group: u32, copy: &ClosedCopy) -> bool {
    if uses_group(store, group) {
        return true;
    }
    if copy.ownership() != Ownership::Sealed {
        return false;
    }

    let owner = ctx.tenants.in_group(GroupId(store.spec.group_id()));
    match owner.describe(&copy.tenant).await {
        Ok(state) => state.ownership() != Ownership::Active || state.restoring,
        Err(error) => {
            tracing::debug!(group, ?copy, %error, "keeping a copy until its new group responds");
            true
        }
    }
}

#[async_trait]
impl Reconciler for Leftovers {
    type Cache = ManagementCache;
    type Key = u32;
    type Step = Step;

    const NAME: &'static str = "store_leftovers";
    const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

    fn affected_keys(&self, _cache: &ManagementCache, _change: &Change) -> Vec<u32> {
        Vec::new()
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<u32> {
        let established = cache.groups.all.objects().filter(|group| group.status.established);
        established.map(|group| group.status.id).collect()
    }

    fn plan(&self, cache: &ManagementCache, group: &u32, _now: Timestamp) -> Plan<Step> {
        if cache.groups.by_id(*group).is_none() || cache.groups.is_down(*group) {
            return Plan::converged();
        }

        let stores = cache.groups.migrating.iter().filter_map(|key| cache.stores.object(key));
        let migrating = stores.filter(|store| uses_group(store, *group));
        let step = Step {
            group: *group,
            migrating: migrating.map(|store| store.spec.tenant.clone()).collect(),
        };
        Plan::one("look for leftovers of migrations", step)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let id = GroupId(step.group);
        let mut copies = ctx.tenants.closed_copies(id).await.map_err(StepError::TenantStore)?;
        copies.retain(|copy| !step.migrating.contains(&copy.tenant));
        if copies.is_empty() {
            return Ok(StepOutcome::Converged);
        }

        let has_copy = |store: &TenantStore| copies.iter().any(|copy| copy.tenant == store.spec.tenant);
        let stores = select_stores(&ctx.objects, has_copy).await?;

        let group = ctx.tenants.in_group(id);
        for copy in copies {
            let mut is_kept = false;
            for store in stores.iter().filter(|store| store.spec.tenant == copy.tenant) {
                is_kept = is_kept || is_needed(ctx, store, step.group, &copy).await;
            }
            if is_kept {
                continue;
            }

            let erased = erase_leftover(group.as_ref(), &copy).await;
            erased.map_err(StepError::TenantStore)?;
            tracing::info!(group = step.group, ?copy, "erased the leftover of a migration");
        }
        Ok(StepOutcome::Converged)
    }
}
