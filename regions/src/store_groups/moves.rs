//! The `store_moves` controller: decides which key spaces migrate, and when.
//!
//! A tenant cluster migrates on request, out of a group that it may no longer use, and from the built-in group to the
//! default group of its region. A change of host migrates nothing. A migration and a restore both begin with a write of
//! the `TenantStore`, so they exclude each other. No migration begins from or to a group that is being repaired.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::event::Notice;
use hanse_api::fleet::internal::StoreMigration;
use hanse_api::fleet::store_choice::StoreRequest;
use hanse_api::fleet::store_group::{BUILT_IN_ID, BUILT_IN_NAME};
use hanse_api::fleet::store_status::ABORTED;
use hanse_api::fleet::{MigrationPhase, MigrationStatus, StoreClass, StoreGroup, TenantStore};
use hanse_api::name::project_namespace;
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_controller::reconciler::key_of;
use hanse_controller::{
    CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, TENANT_RESYNC_INTERVAL,
};
use hanse_state::objects::Op;
use parking_lot::Mutex;

use super::choice::{available, may_use, project_of};
use super::migration::FAILED;
use crate::cache::{Change, ManagementCache};

/// Number of slots for migrations. One project runs at most half as many migrations at once.
const MAX_RUNNING: usize = 4;
/// Time after which a migration gives up its slot, whatever delays it. It continues, and still counts for its project.
const SLOT_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval at which a migration that is requested or required looks for its turn.
const TURN_INTERVAL: Duration = Duration::from_secs(2);
/// Time after a failure or an abort for which no automatic migration of that tenant cluster begins.
const RETRY_AFTER: Duration = Duration::from_secs(600);
/// The same if it must leave its group. Members cannot abort moves often enough to keep it there.
const REQUIRED_RETRY_AFTER: Duration = Duration::from_secs(30);

/// Reconciler that begins migrations.
#[derive(Default)]
pub(crate) struct StoreMoves {
    /// Tenant clusters that wait to leave the built-in group. There may be thousands, so only the first are woken.
    waiting: Mutex<BTreeSet<ObjectRef>>,
}

/// Begins the migration to `target`, or ends the request with the reason in it.
#[derive(Debug)]
pub(crate) struct Step {
    tenant: CachedObject<VirtualClusterInstance>,
    store: CachedObject<TenantStore>,
    target: Result<CachedObject<StoreGroup>, String>,
}

#[async_trait]
impl Reconciler for StoreMoves {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "store_moves";
    const RESYNC_INTERVAL: Duration = TENANT_RESYNC_INTERVAL;
    // Each plan counts the migrations that the previous ones have begun.
    const CONCURRENCY: usize = 1;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        match change {
            _ if cache.groups.allocated().is_none() => Vec::new(),
            Change::Tenant(key) => vec![key.clone()],
            Change::Store(key, _) => self
                .waiting
                .lock()
                .iter()
                .take(MAX_RUNNING)
                .chain([key])
                .cloned()
                .collect(),
            Change::Project(name) if cache.projects.get_by_name(name).is_some_and(is_bound) => {
                cache.stores.refs_in(&project_namespace(name)).cloned().collect()
            }
            Change::StoreGroups => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        cache.stores.object_refs()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        self.waiting.lock().remove(key);
        self.plan_move(cache, key, now).unwrap_or(Plan::converged())
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let mut tenant = step.tenant.object.as_ref().clone();
        let mut store = step.store.object.as_ref().clone();
        let status = &mut tenant.status.store;
        let now = ctx.clock.wall();

        let mut ops = Vec::new();
        let notice = match &step.target {
            Ok(CachedObject {
                object: target,
                revision,
            }) => {
                store.spec.migration = Some(StoreMigration {
                    number: step.store.revision.unsigned_abs(),
                    source: store.spec.group_id(),
                    target: target.status.id,
                    started_at: Some(now),
                    abandoned: false,
                });
                status.error.clear();
                status.migration = Some(MigrationStatus {
                    target: target.name().to_owned(),
                    phase: MigrationPhase::Copying,
                    automatic: status.migration.as_ref().is_none_or(|requested| requested.automatic),
                    progressed_at: Some(now),
                    ..MigrationStatus::default()
                });
                ops.push(Op::Require {
                    key: key_of(target.as_ref()),
                    revision: *revision,
                });
                Notice::normal(
                    "StoreMoveStarted",
                    format!("moving its data to store group {}", target.name()),
                )
            }
            Err(reason) => {
                status.fail(reason, now);
                Notice::warning(FAILED, reason)
            }
        };

        ops.push(Op::put(key_of(&store), &store, Some(step.store.revision))?);
        ops.extend(
            ctx.update_ops(key_of(&tenant), &tenant, step.tenant.revision, &[notice])
                .await?,
        );
        ctx.commit(ops).await
    }
}

impl StoreMoves {
    fn plan_move(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Option<Plan<Step>> {
        let (tenant, _) = cache.placed(key)?;
        let store = cache.stores.get(key)?;
        let project = project_of(cache, key)?;
        let spec = &store.object.spec;
        let status = &tenant.object.status;
        let current = cache.groups.by_id(spec.group_id())?.object.as_ref();
        if spec.migration.is_some() || spec.cluster.is_empty() {
            return None;
        }

        let step = |target| Step {
            tenant: tenant.clone(),
            store: store.clone(),
            target,
        };
        let may_stay = may_use(cache, project, current);
        // A member must not postpone the project's residency by requesting moves and aborting them.
        let may_wait = status.store.error != ABORTED || may_stay;
        let pause = if may_stay { RETRY_AFTER } else { REQUIRED_RETRY_AFTER };
        let target = match &status.store.migration {
            Some(request) => match requested_target(cache, project, current, request) {
                Ok(id) => id,
                Err(reason) => return Some(Plan::one(reason.clone(), step(Err(reason)))),
            },
            None => match status.store.failed_at.map(|at| at.plus(pause)) {
                Some(retry_at) if may_wait && now < retry_at => return Some(Plan::requeue(retry_at)),
                _ => automatic_target(cache, project, &tenant.object, current)?,
            },
        };

        let is_busy = spec.staging.is_some() || spec.delegation.is_some();
        if is_busy || status.is_held_by_restore() || cache.groups.is_down(spec.group_id()) {
            return None;
        }
        let target = cache.groups.by_id(target)?;
        if needs_repair(current) || needs_repair(&target.object) {
            return None;
        }

        let running = running(cache);
        let used_slots = used_slots(&running, now);
        if used_slots > 0 && status.store.migration.is_none() && may_stay {
            self.waiting.lock().insert(key.clone());
            // No change announces that a slot has expired.
            return Some(Plan::requeue(now.plus(SLOT_TIMEOUT)));
        }
        let of_project = running.iter().filter(|other| other.namespace == key.namespace).count();
        if used_slots >= MAX_RUNNING || of_project >= MAX_RUNNING / 2 {
            return Some(Plan::requeue(now.plus(TURN_INTERVAL)));
        }

        let reason = format!(
            "migrate from store group {} to {}",
            current.name(),
            target.object.name()
        );
        Some(Plan::one(reason, step(Ok(target.clone()))))
    }
}

/// A migration that has begun.
struct Running<'a> {
    namespace: &'a str,
    started_at: Option<Timestamp>,
}

/// Returns the migrations that have begun, except those that wait for a group without quorum.
fn running(cache: &ManagementCache) -> Vec<Running<'_>> {
    let mut running = Vec::new();
    for key in &cache.groups.migrating {
        if let Some(store) = cache.stores.object(key)
            && !store.spec.group_ids().any(|id| cache.groups.is_down(id))
        {
            running.push(Running {
                namespace: &key.namespace,
                started_at: store.spec.migration.and_then(|migration| migration.started_at),
            });
        }
    }
    running
}

fn used_slots(running: &[Running<'_>], now: Timestamp) -> usize {
    let starts = running.iter().filter_map(|migration| migration.started_at);
    starts.filter(|start| now < start.plus(SLOT_TIMEOUT)).count()
}

/// Returns true until the repair of `group` has ended. Its key spaces may still go back in time, or await their data.
fn needs_repair(group: &StoreGroup) -> bool {
    group.status.awaits_repair || group.status.active_repair().is_some()
}

fn is_bound(project: &CachedObject<Project>) -> bool {
    project.object.spec.residency.is_bound()
}

fn requested_target(
    cache: &ManagementCache,
    project: &Project,
    current: &StoreGroup,
    request: &MigrationStatus,
) -> Result<u32, String> {
    // The restore of a backup leaves such a status behind.
    if request.phase == MigrationPhase::Aborting || request.target == current.name() {
        return Err(format!(
            "the move was interrupted, and its data is in store group {}",
            current.name()
        ));
    }
    let chosen = available(cache, project).choose(StoreRequest::named(&request.target), None)?;
    Ok(chosen.map_or(BUILT_IN_ID, |group| group.status.id))
}

/// Returns the group to which a tenant cluster should migrate from `current` without a request.
fn automatic_target(
    cache: &ManagementCache,
    project: &Project,
    tenant: &VirtualClusterInstance,
    current: &StoreGroup,
) -> Option<u32> {
    let status = &tenant.status;
    let is_pinned = status.store.pinned || StoreRequest::of(&tenant.spec.settings).group == BUILT_IN_NAME;
    // A control plane that is starting or moving is not disturbed without need.
    let stays = current.status.id != BUILT_IN_ID || is_pinned || status.phase == Phase::Pending;
    if stays && may_use(cache, project, current) {
        return None;
    }

    let placement = &status.placement;
    let home = if placement.displaced_from.is_empty() {
        &placement.region
    } else {
        &placement.displaced_from
    };
    let class = current.spec.is_regional().then_some(StoreClass::Regional);
    let choice = available(cache, project);
    let request = StoreRequest { class, group: "" };
    let chosen = match choice.choose(request, Some(home)) {
        Err(_) if project.spec.residency.is_bound() => choice.choose(request, None).ok()?,
        chosen => chosen.ok()?,
    };
    Some(chosen.map_or(BUILT_IN_ID, |group| group.status.id)).filter(|id| *id != current.status.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::START;

    #[test]
    fn move_that_never_ends_gives_up_its_slot() {
        let later = START.plus(SLOT_TIMEOUT / 2);
        let running = [START, START, later].map(|start| Running {
            namespace: "p-hostile",
            started_at: Some(start),
        });
        assert_eq!(used_slots(&running, later), 3);
        assert_eq!(used_slots(&running, START.plus(SLOT_TIMEOUT)), 1);
        assert_eq!(used_slots(&running, later.plus(SLOT_TIMEOUT)), 0);
    }
}
