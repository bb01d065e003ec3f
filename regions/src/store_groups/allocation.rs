//! The `store_groups` controller: creates the default store groups, gives each group its ID, and releases it again.
//!
//! **Guarantees.** Servers erase a group only when its ID is released. That happens only after a consistent read has
//! found no key space in a group that takes no new ones. Whatever assigns a key space requires the group's revision.
//! A group that is down is not kept for the migrations to it. `store_migration` then reopens their sources.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::fleet::store_group::{
    BUILT_IN_ID, BUILT_IN_NAME, FINALIZER_STORE_GROUP, IDS_NAME, MAX_STORE_GROUPS, StoreGroupIdsSpec,
};
use hanse_api::fleet::{StoreClass, StoreGroup, StoreGroupIds, StoreGroupSpec, TenantStore};
use hanse_api::kinds::{RETAINED_STORES, STORE_GROUP_IDS, STORE_GROUPS, TENANT_STORES};
use hanse_controller::reconciler::{key_of, update_or_remove};
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::StoreError;
use hanse_state::objects::{ObjectError, Objects, Op, Page, Stored};

use crate::cache::{Change, ManagementCache};

/// Interval at which a deleted group that still has key spaces is checked again.
const RELEASE_INTERVAL: Duration = Duration::from_secs(60);
/// Number of objects that are read at once.
const PAGE_SIZE: i64 = 500;

/// Reconciler of the store groups. It has one key, because they share the record of IDs.
pub(crate) struct StoreGroups;

#[derive(Debug)]
pub(crate) enum Step {
    /// Gives an ID to each group, which is new if it has no revision. A founder of 0 stands for the management leader.
    Allocate {
        ids: Option<CachedObject<StoreGroupIds>>,
        groups: Vec<(StoreGroup, Option<i64>)>,
    },
    /// Releases an ID, unless it is in use.
    Release { id: u32, is_down: bool },
}

#[async_trait]
impl Reconciler for StoreGroups {
    type Cache = ManagementCache;
    type Key = &'static str;
    type Step = Step;

    const NAME: &'static str = "store_groups";

    fn affected_keys(&self, _cache: &ManagementCache, change: &Change) -> Vec<&'static str> {
        Vec::from_iter(matches!(change, Change::StoreGroups | Change::Server(_)).then_some(IDS_NAME))
    }

    fn keys(&self, _cache: &ManagementCache) -> Vec<&'static str> {
        vec![IDS_NAME]
    }

    fn plan(&self, cache: &ManagementCache, _key: &&'static str, now: Timestamp) -> Plan<Step> {
        if !cache.groups.probes.requires_ownership {
            return Plan::converged();
        }

        let live = cache.groups.allocated().map(|ids| ids.live.clone()).unwrap_or_default();
        let mut groups = Vec::from_iter(missing_groups(cache).into_iter().map(|group| (group, None)));
        for (_, group) in cache.groups.all.iter() {
            if let Some(founded) = with_founder(cache, &group.object) {
                groups.push((founded, Some(group.revision)));
            }
        }
        groups.truncate(MAX_STORE_GROUPS.saturating_sub(live.len()));

        let mut plan = Plan::converged();
        if !groups.is_empty() {
            let names = Vec::from_iter(groups.iter().map(|(group, _)| group.name())).join(", ");
            let ids = cache.groups.ids.get_by_name(IDS_NAME).cloned();
            plan = plan.then(format!("allocate IDs for {names}"), Step::Allocate { ids, groups });
        }

        for id in live.into_iter().filter(|id| *id != BUILT_IN_ID) {
            let group = cache.groups.by_id(id);
            if group.is_none_or(|group| group.object.metadata.deletion_timestamp.is_some()) {
                let is_down = cache.groups.is_down(id);
                plan = plan.then(format!("release the ID {id}"), Step::Release { id, is_down });
                plan.requeue_at = Some(now.plus(RELEASE_INTERVAL));
            }
        }
        plan
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::Allocate { ids, groups } => allocate(ctx, ids.as_ref(), groups).await,
            Step::Release { id, is_down } => release(ctx, *id, *is_down).await,
        }
    }
}

/// Returns the built-in group and the default groups, as far as they have no object.
fn missing_groups(cache: &ManagementCache) -> Vec<StoreGroup> {
    // The built-in group has no region. Each default group is named after its region.
    let mut wanted = vec![(BUILT_IN_NAME, "")];
    let regions = BTreeSet::from_iter(cache.servers.objects().map(|server| server.spec.region.as_str()));
    if regions.len() > 1 {
        let regions = regions
            .into_iter()
            .filter(|region| ![BUILT_IN_NAME, "management"].contains(region));
        wanted.extend(regions.map(|region| (region, region)));
    }

    let mut missing = Vec::new();
    for (name, region) in wanted {
        if cache.groups.all.exists(&ObjectRef::cluster_scoped(name)) {
            continue;
        }
        let spec = StoreGroupSpec {
            class: StoreClass::MultiRegion,
            region: region.to_owned(),
            ..Default::default()
        };
        missing.push(StoreGroup::new(&STORE_GROUPS, "", name, spec));
    }
    missing
}

/// Returns `group` with its founder, if it needs an ID. A founder that has left may have used the previous ID.
fn with_founder(cache: &ManagementCache, group: &StoreGroup) -> Option<StoreGroup> {
    let spec = &group.spec;
    let status = &group.status;
    let mut voters = Vec::from_iter(cache.servers.objects());
    voters.retain(|server| !spec.is_regional() || spec.voters.contains(&server.metadata.name));
    let has_founder = status.id != 0 && voters.iter().any(|server| server.spec.id == status.founder);
    if status.established || has_founder || group.metadata.deletion_timestamp.is_some() {
        return None;
    }

    let mut group = group.clone();
    group.status.founder = if spec.is_regional() { voters.first()?.spec.id } else { 0 };
    Some(group)
}

async fn allocate(
    ctx: &StepCtx,
    cached: Option<&CachedObject<StoreGroupIds>>,
    groups: &[(StoreGroup, Option<i64>)],
) -> Result<StepOutcome, StepError> {
    let first = StoreGroupIdsSpec {
        last: BUILT_IN_ID,
        live: [BUILT_IN_ID].into(),
        abandoned: Vec::new(),
    };
    let mut ids = cached.map_or(first, |ids| ids.object.spec.clone());

    // The leader is a voter, and it is running.
    let leader = ctx.objects.store().status().leader;
    let mut ops = Vec::new();
    for (mut group, revision) in groups.iter().cloned() {
        if revision.is_none() {
            group = group.created(ctx.rng.uuid(), ctx.clock.wall());
        }
        if group.name() == BUILT_IN_NAME {
            group.status.id = BUILT_IN_ID;
            group.status.established = true;
        } else {
            ids.last += 1;
            ids.live.insert(ids.last);
            group.status.id = ids.last;
            if group.status.founder == 0 {
                group.status.founder = leader.ok_or(ObjectError::from(StoreError::NoLeader))?;
            }
            group.metadata.finalizers.retain(|name| name != FINALIZER_STORE_GROUP);
            group.metadata.finalizers.push(FINALIZER_STORE_GROUP.to_owned());
        }
        ops.push(Op::put(key_of(&group), &group, revision)?);
    }

    let ids = StoreGroupIds::new(&STORE_GROUP_IDS, "", IDS_NAME, ids);
    ops.push(Op::put(key_of(&ids), &ids, cached.map(|ids| ids.revision))?);
    ctx.commit(ops).await
}

async fn release(ctx: &StepCtx, id: u32, is_down: bool) -> Result<StepOutcome, StepError> {
    let mut ids = ctx.objects.api::<StoreGroupIds>().get(IDS_NAME).await?;
    let groups = ctx.objects.api::<StoreGroup>().list().await?;
    let group = groups.into_iter().find(|group| group.status.id == id);
    if group
        .as_ref()
        .is_some_and(|group| group.metadata.deletion_timestamp.is_none())
    {
        return Ok(StepOutcome::Converged);
    }

    let stores = select_stores(&ctx.objects, |store| store.spec.group_ids().any(|used| used == id)).await?;
    if let Some(store) = stores.iter().find(|store| !(is_down && store.spec.is_arriving_in(id))) {
        tracing::info!(group = id, tenant = %store.key, "a deleted store group is kept, because it has a key space");
        return Ok(StepOutcome::Converged);
    }

    ids.spec.live.remove(&id);
    ids.spec.abandoned.retain(|copy| copy.group != id);
    let mut ops = vec![ids.update()?];
    for mut store in stores {
        tracing::warn!(group = id, tenant = %store.key, "giving up a move to a deleted store group");
        store.spec.abandon_migration(ctx.clock.wall());
        ops.push(store.update()?);
    }

    if let Some(mut group) = group {
        group.metadata.finalizers.retain(|name| name != FINALIZER_STORE_GROUP);
        ops.push(update_or_remove(group.key.clone(), &group.object, group.revision)?);
    }
    ctx.commit(ops).await
}

/// Returns every `TenantStore` and `RetainedStore` for which `keep` is true. Fails if any cannot be decoded.
pub(super) async fn select_stores(
    objects: &Objects,
    keep: impl Fn(&TenantStore) -> bool,
) -> Result<Vec<Stored<TenantStore>>, ObjectError> {
    let mut selected = Vec::new();
    // Both kinds are read at one revision, because a deletion and an undelete turn one into the other.
    let mut page = Page {
        limit: PAGE_SIZE,
        ..Page::default()
    };
    for kind in [TENANT_STORES, RETAINED_STORES] {
        loop {
            let list = objects.list(&kind, None, page.clone()).await?;
            page.revision = list.revision;
            page.after = list
                .items
                .last()
                .map(|last| (last.namespace.clone(), last.name.clone()));
            for item in list.items {
                let store = Stored::<TenantStore>::decode(&kind, item)?;
                if keep(&store) {
                    selected.push(store);
                }
            }
            if page.after.is_none() {
                break;
            }
        }
    }
    Ok(selected)
}
