//! The `store_leftovers` controller: erases the copies of key spaces that ended migrations have left behind.
//!
//! A migration ends without the group that does not get the key space, because that group may be down. Nothing records
//! its copy. Each group is asked for the copies that it does not serve, so they are also found after the tenant cluster
//! has been purged, or if a deposed coordinator has created them late.
//!
//! **Guarantees.** A copy is erased only if a consistent read, which follows the listing of the copy, has found no
//! store that uses the group for that key space. The group ignores the command if a later migration has begun there.
//! A sealed copy is complete, so it also stays until the group that owns the key space has confirmed that it has the
//! data. If a repair has lost that data, the migration is resumed as an abandoned one, so the copy serves again.
//!
//! The copy in the target of an abandoned migration may be active, so only its record in `StoreGroupIds` reveals it.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::fleet::internal::StoreMigration;
use hanse_api::fleet::store_group::{AbandonedCopy, IDS_NAME};
use hanse_api::fleet::{StoreGroupIds, TenantStore};
use hanse_controller::{Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::GroupId;
use hanse_state::migration::{discard_abandoned, erase_leftover};
use hanse_state::objects::Stored;
use hanse_state::pb::command::{ClosedCopy, Ownership, SpaceState};

use super::allocation::select_stores;
use crate::cache::{Change, ManagementCache};

/// Time for which a region must hand back a tenant cluster whose sealed copy is to serve again.
const TAKE_BACK_TIME: Duration = Duration::from_secs(60);

/// Reconciler that erases leftovers. Its keys are the IDs of the groups.
pub(crate) struct Leftovers;

/// Looks for leftovers in one group.
#[derive(Debug)]
pub(crate) struct Step {
    group: u32,
    /// The key spaces that are migrating from or to the group. Their copies need no further check.
    migrating: BTreeSet<String>,
    abandoned: Vec<AbandonedCopy>,
}

fn uses_group(store: &TenantStore, group: u32) -> bool {
    store.spec.group_ids().any(|id| id == group)
}

/// Returns the state of the key space in the group that `store` names, or `None` if that group does not respond.
async fn owner_state(ctx: &StepCtx, store: &TenantStore) -> Option<SpaceState> {
    let owner = ctx.tenants.in_group(GroupId(store.spec.group_id()));
    let state = owner.describe(&store.spec.tenant).await;
    state
        .inspect_err(|error| tracing::debug!(store.spec.tenant, %error, "keeping a copy until its owner responds"))
        .ok()
}

fn has_data(owner: &SpaceState) -> bool {
    owner.ownership() == Ownership::Active && !owner.restoring
}

/// Returns true if `copy`, which is in `group`, has all data. A repair also seals a source that has lost it.
async fn is_complete(ctx: &StepCtx, group: u32, copy: &ClosedCopy) -> Result<bool, StepError> {
    if copy.ownership() != Ownership::Sealed {
        return Ok(false);
    }

    let state = ctx.tenants.in_group(GroupId(group)).describe(&copy.tenant).await;
    Ok(!state.map_err(StepError::TenantStore)?.restoring)
}

/// Erases `copy`, which is in `group`, unless the tenant cluster of `store` needs it.
async fn settle_closed(
    ctx: &StepCtx,
    group: u32,
    copy: &ClosedCopy,
    store: Option<&Stored<TenantStore>>,
) -> Result<(), StepError> {
    if store.is_some_and(|store| uses_group(store, group)) {
        return Ok(());
    }
    if let Some(store) = store
        && is_complete(ctx, group, copy).await?
    {
        match owner_state(ctx, store).await {
            Some(owner) if has_data(&owner) => {}
            Some(owner) if owner.lost => return reopen(ctx, group, copy, store.clone()).await,
            _ => return Ok(()),
        }
    }

    let erased = erase_leftover(ctx.tenants.in_group(GroupId(group)).as_ref(), copy).await;
    erased.map_err(StepError::TenantStore)?;
    tracing::info!(group, ?copy, "erased the leftover of a migration");
    Ok(())
}

/// Takes a step towards serving the sealed `copy` in `group`, because the group that `store` names has lost the data.
async fn reopen(ctx: &StepCtx, group: u32, copy: &ClosedCopy, mut store: Stored<TenantStore>) -> Result<(), StepError> {
    let now = ctx.clock.wall();
    let spec = &mut store.spec;
    let is_deleted = spec.cluster.is_empty();
    if is_deleted || spec.migration.is_some() || spec.staging.is_some() {
        return Ok(());
    }

    if spec.delegation.is_some() {
        spec.undelegated_until = spec.undelegated_until.max(Some(now.plus(TAKE_BACK_TIME)));
    } else {
        tracing::warn!(group, ?copy, "undoing a migration whose target has lost the data");
        spec.migration = Some(StoreMigration {
            number: copy.number,
            source: group,
            target: spec.group_id(),
            started_at: None,
            abandoned: false,
        });
        spec.abandon_migration(now);
    }
    ctx.commit(vec![store.update()?]).await.map(drop)
}

/// Erases `copy` and its record, once the tenant cluster of `store` does not need it.
async fn settle_abandoned(
    ctx: &StepCtx,
    copy: &AbandonedCopy,
    store: Option<&Stored<TenantStore>>,
) -> Result<(), StepError> {
    // A later migration or a recovery may have made the group the owner.
    let is_owner = store.is_some_and(|store| store.spec.group_id() == copy.group);
    if !is_owner {
        if let Some(store) = store
            && !owner_state(ctx, store).await.as_ref().is_some_and(has_data)
        {
            return Ok(());
        }
        let group = ctx.tenants.in_group(GroupId(copy.group));
        let erased = discard_abandoned(group.as_ref(), &copy.tenant, copy.number).await;
        erased.map_err(StepError::TenantStore)?;
        tracing::info!(?copy, "erased the copy of an abandoned migration");
    }

    let mut ids = ctx.objects.api::<StoreGroupIds>().get(IDS_NAME).await?;
    ids.spec.abandoned.retain(|other| other != copy);
    ctx.commit(vec![ids.update()?]).await.map(drop)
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
        let abandoned = cache.groups.allocated().into_iter().flat_map(|ids| &ids.abandoned);
        let step = Step {
            group: *group,
            migrating: migrating.map(|store| store.spec.tenant.clone()).collect(),
            abandoned: abandoned.filter(|copy| copy.group == *group).cloned().collect(),
        };
        Plan::one("look for leftovers of migrations", step)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let id = GroupId(step.group);
        let mut copies = ctx.tenants.closed_copies(id).await.map_err(StepError::TenantStore)?;
        copies.retain(|copy| !step.migrating.contains(&copy.tenant));

        let closed = copies.iter().map(|copy| &copy.tenant);
        let tenants = BTreeSet::from_iter(closed.chain(step.abandoned.iter().map(|copy| &copy.tenant)));
        if tenants.is_empty() {
            return Ok(StepOutcome::Converged);
        }
        let stores = select_stores(&ctx.objects, |store| tenants.contains(&store.spec.tenant)).await?;
        let store_of = |tenant: &str| stores.iter().find(|store| store.spec.tenant == tenant);

        for copy in &step.abandoned {
            settle_abandoned(ctx, copy, store_of(&copy.tenant)).await?;
        }
        for copy in &copies {
            Box::pin(settle_closed(ctx, step.group, copy, store_of(&copy.tenant))).await?;
        }
        Ok(StepOutcome::Converged)
    }
}
