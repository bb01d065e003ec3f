//! The `store_migration` controller: carries out the migrations that `store_moves` has begun.
//!
//! **Flow.** It runs under the lease of the target's region, and repeats [`Migration::step`] until the target is active
//! or the migration is aborted. It then records the new group, erases the source, and ends the migration. It
//! waits neither for the target of an abort before the seal, nor for a source that fails after the activation.
//! `store_leftovers` erases their copies.
//!
//! **Guarantees.** The two groups alone decide who owns the key space, so any server can continue at any point. The
//! fence moves with the data, so a failover need not wait. A deletion aborts the migration, and waits for its end.
//! Abandoning a lost target changes the `TenantStore`, so no step that relied on that target is recorded afterwards.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::event::Notice;
use hanse_api::fleet::internal::StoreMigration;
use hanse_api::fleet::store_group::{AbandonedCopy, IDS_NAME};
use hanse_api::fleet::store_status::ABORTED;
use hanse_api::fleet::{
    HostFence, MigrationPhase, StoreGroup, StoreGroupIds, StoreStatus, TenantStore, TenantStoreSpec,
};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::{ObjectRef, Plan, Reconciler, Scope, SharedCache, StepCtx, StepError, StepOutcome};
use hanse_state::migration::{Migration, Progress};
use hanse_state::objects::{Op, retry_on_conflict};
use hanse_state::pb::command::Ownership;
use hanse_state::{GroupId, StoreError};
use hanse_telemetry::metrics::{self, IntCounterVec, Registry};

use super::choice::{may_use, project_of};
use crate::cache::{Change, ManagementCache};

/// Reason of the event about a move that was not made.
pub(super) const FAILED: &str = "StoreMoveFailed";
/// Time between two reports of progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two attempts. There is no backoff, because the tenant's writes may be paused.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Time without progress after which a migration is aborted, because its source cannot free its history meanwhile.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Exports the metrics of migrations, and returns the counter for [`Migrations`].
pub(crate) fn register_metrics(registry: &Registry, cache: &Arc<SharedCache<ManagementCache>>) -> IntCounterVec {
    let help = "Moves of tenant clusters to another store group that this server has ended, by result.";
    let ended = metrics::counter_vec("hanse_store_migrations_total", help, &["result"]);
    for result in ["completed", "aborted"] {
        ended.with_label_values(&[result]).reset();
    }
    metrics::register(registry, ended.clone());

    cache.export_gauges(registry, "store_migrations", |cache| {
        let help = "Number of tenant clusters that are moving to another store group.";
        let running = &cache.groups.migrating;
        let all = metrics::gauge_value("hanse_store_migrations_in_progress", help, running.len() as u64);
        let tenants = running.iter().map(|key| cache.tenants.object(key));
        let stalled = tenants.filter(|tenant| tenant.is_none_or(|tenant| !tenant.status.store.error.is_empty()));
        let help = "Moves to another store group whose last step failed, or that are being aborted.";
        vec![
            all,
            metrics::gauge_value("hanse_store_migrations_stalled", help, stalled.count() as u64),
        ]
    });
    ended
}

/// Reconciler that carries out migrations.
pub(crate) struct Migrations {
    pub(crate) scope: Scope,
    pub(crate) ended: IntCounterVec,
}

/// Advances one migration.
#[derive(Debug)]
pub(crate) struct Step {
    key: ObjectRef,
    tenant: String,
    migration: StoreMigration,
    target: Option<Arc<StoreGroup>>,
    /// True if the `TenantStore` names the target already.
    is_switched: bool,
    /// True if the source is down.
    is_source_down: bool,
    /// Reason to abort it.
    abort: Option<String>,
}

/// What a step has achieved.
#[derive(Debug)]
enum Advance {
    Made(Progress),
    Finished,
    /// The source has erased the data, and the target has since been repaired without it.
    Lost,
    Failed(StoreError),
}

#[async_trait]
impl Reconciler for Migrations {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "store_migration";
    const CONCURRENCY: usize = 32;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        match change {
            Change::Store(key, _) if cache.groups.migrating.contains(key) => vec![key.clone()],
            Change::StoreGroups | Change::Region(_) => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        cache.groups.migrating.iter().cloned().collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let store = cache.stores.object(key).map(|store| &store.spec);
        let Some((store, migration)) = store.and_then(|store| Some((store, store.migration?))) else {
            return Plan::converged();
        };

        let target = cache
            .groups
            .by_id(migration.target)
            .map(|group| Arc::clone(&group.object));
        let region = target.as_ref().map(|group| group.spec.region.as_str());
        if self.scope.region() != region.filter(|region| cache.regions.get_by_name(region).is_some()) {
            return Plan::converged();
        }

        let step = Step {
            key: key.clone(),
            tenant: store.tenant.clone(),
            migration,
            is_switched: store.group_id() == migration.target,
            is_source_down: cache.groups.is_down(migration.source),
            abort: abort_reason(cache, key, target.as_deref(), now),
            target,
        };
        Plan::one("its migration has advanced", step).with_requeue(Some(now.plus(RETRY_INTERVAL)))
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let advance = Box::pin(advance(ctx, step)).await.unwrap_or_else(Advance::Failed);
        let outcome = retry_on_conflict(|| Box::pin(record(ctx, step, &advance))).await?;
        if matches!(outcome, StepOutcome::Committed(_)) {
            tracing::info!(tenant = %step.key, migration = ?step.migration, ?advance, "migration step");
            match advance {
                Advance::Finished => self.ended.with_label_values(&["completed"]).inc(),
                Advance::Made(Progress::Aborted { .. }) | Advance::Lost => {
                    self.ended.with_label_values(&["aborted"]).inc()
                }
                Advance::Made(Progress::Activated) => {}
                // A long copy must not be throttled like a controller that does not converge.
                Advance::Made(Progress::Copying { .. }) | Advance::Failed(_) => return Ok(StepOutcome::Converged),
            }
        }
        Ok(outcome)
    }
}

fn abort_reason(cache: &ManagementCache, key: &ObjectRef, to: Option<&StoreGroup>, now: Timestamp) -> Option<String> {
    let Some((tenant, _)) = cache.placed(key) else {
        return Some("the tenant cluster was deleted".to_owned());
    };
    let status = &tenant.object.status.store;
    let migration = status.migration.as_ref()?;
    if migration.phase == MigrationPhase::Aborting {
        return Some(if status.error.is_empty() {
            ABORTED.to_owned()
        } else {
            status.error.clone()
        });
    }

    if !may_use(cache, project_of(cache, key)?, to?) {
        return Some(format!(
            "the project can no longer use store group {}; choose another",
            migration.target
        ));
    }
    let is_stalled = now.since(migration.progressed_at?) >= STALL_TIMEOUT;
    is_stalled.then(|| "the move made no progress; ask an administrator to check `hanse store-group list`".to_owned())
}

async fn advance(ctx: &StepCtx, step: &Step) -> Result<Advance, StoreError> {
    let StoreMigration {
        number,
        source,
        target,
        abandoned,
        ..
    } = step.migration;
    let source = ctx.tenants.in_group(GroupId(source));
    let target = ctx.tenants.in_group(GroupId(target));
    let migration = Migration::new(source.as_ref(), target.as_ref(), &step.tenant, number);

    if abandoned {
        return Ok(match migration.abandon().await? {
            // The source has erased its data, so the tenant cluster shares the fate of the target.
            Progress::Activated => Advance::Finished,
            progress => Advance::Made(progress),
        });
    }

    if step.is_switched {
        let finished = if step.is_source_down {
            migration.confirm().await
        } else {
            migration.finish().await
        };
        match finished {
            // The repaired target has missed the activation.
            Err(StoreError::MigrationRejected(_)) => {}
            result => return result.map(|()| Advance::Finished),
        }
        if source.describe(&step.tenant).await?.ownership() == Ownership::Moved {
            return Ok(Advance::Lost);
        }
        return migration.abort().await.map(Advance::Made);
    }

    // The source may have failed between the activation and the switch.
    if step.is_source_down && migration.confirm().await.is_ok() {
        return Ok(Advance::Made(Progress::Activated));
    }

    if let Some(reason) = step.abort.clone() {
        // A group that has lost the key space rejects even the abort.
        if source.describe(&step.tenant).await?.ownership() == Ownership::Absent {
            return Ok(Advance::Made(Progress::Aborted { reason }));
        }
        return migration.abort().await.map(Advance::Made);
    }

    let report_at = ctx.clock.mono() + REPORT_INTERVAL;
    loop {
        match migration.step().await? {
            Progress::Copying { .. } if ctx.clock.mono() < report_at => {}
            progress => return Ok(Advance::Made(progress)),
        }
    }
}

/// Writes `advance` to the current objects, which may have changed since the plan.
async fn record(ctx: &StepCtx, step: &Step, advance: &Advance) -> Result<StepOutcome, StepError> {
    let namespace = &step.key.namespace;
    let name = &step.key.name;
    let store = ctx
        .objects
        .api::<TenantStore>()
        .within(namespace)
        .local()
        .get_opt(name)
        .await?;
    // A repair of the target undoes the switch.
    let is_as_planned = |spec: &TenantStoreSpec| {
        let is_switched = spec.group_id() == step.migration.target;
        spec.migration == Some(step.migration) && is_switched == step.is_switched
    };
    let Some(mut store) = store.filter(|store| is_as_planned(&store.spec)) else {
        return Ok(StepOutcome::Converged);
    };

    let tenants = ctx.objects.api::<VirtualClusterInstance>().within(namespace).local();
    let tenant = tenants
        .get_readable(name)
        .await?
        .filter(|tenant| tenant.metadata.uid == step.tenant);
    let mut status = tenant
        .as_ref()
        .map(|tenant| tenant.status.store.clone())
        .unwrap_or_default();

    let before = store.spec.clone();
    let mut abandoned_copy = None;
    if matches!(advance, Advance::Made(Progress::Aborted { .. })) {
        fence_source(ctx, step, before.epochs.fence()).await?;
        abandoned_copy = record_abandoned_copy(ctx, step).await?;
    }

    let notice = apply(step, advance, &mut store.spec, &mut status, ctx.clock.wall());
    let mut ops = Vec::new();
    if let Some(mut tenant) = tenant.filter(|tenant| tenant.status.store != status) {
        tenant.status.store = status;
        ops = ctx
            .update_ops(tenant.key.clone(), &tenant.object, tenant.revision, notice.as_slice())
            .await?;
    } else if store.spec == before {
        return Ok(StepOutcome::Converged);
    }

    ops.push(if store.spec == before {
        store.require()
    } else {
        store.update()?
    });
    ops.extend(abandoned_copy);
    ctx.commit(ops).await
}

/// Raises the fence of the source, which has missed those that were raised while it was sealed.
async fn fence_source(ctx: &StepCtx, step: &Step, fence: HostFence) -> Result<(), StepError> {
    let source = ctx.tenants.in_group(GroupId(step.migration.source));
    match source.set_fence(&step.tenant, fence).await {
        // The fence is higher already, or the key space is gone.
        Ok(()) | Err(StoreError::Fenced { .. } | StoreError::NotOwner(_)) => Ok(()),
        Err(error) => Err(StepError::TenantStore(error)),
    }
}

/// Returns the operation that leaves the copy in an abandoned target to `store_leftovers`, if that group can return.
async fn record_abandoned_copy(ctx: &StepCtx, step: &Step) -> Result<Option<Op>, StepError> {
    if !step.migration.abandoned {
        return Ok(None);
    }
    let mut ids = ctx.objects.api::<StoreGroupIds>().get(IDS_NAME).await?;
    if ids.spec.is_removed(step.migration.target) {
        return Ok(None);
    }

    ids.spec.abandoned.push(AbandonedCopy {
        group: step.migration.target,
        tenant: step.tenant.clone(),
        number: step.migration.number,
    });
    Ok(Some(ids.update()?))
}

/// Applies `advance` to a `TenantStore` and a status, and returns the event to record.
fn apply(
    step: &Step,
    advance: &Advance,
    store: &mut TenantStoreSpec,
    status: &mut StoreStatus,
    now: Timestamp,
) -> Option<Notice> {
    match advance {
        Advance::Made(Progress::Copying { copied, total }) => {
            let shown = status
                .migration
                .as_mut()
                .filter(|shown| shown.phase == MigrationPhase::Copying)?;
            // Verifying the copy is progress too, although it adds no bytes.
            shown.copied_bytes = *copied;
            shown.total_bytes = *total;
            shown.progressed_at = Some(now);
            status.error.clear();
        }
        Advance::Made(Progress::Activated) => {
            store.group = Some(step.migration.target);
            status.set_group(step.target.as_deref()?);
        }
        Advance::Lost => {
            store.migration = None;
            status.fail(
                "the new store group has lost the data; clone a snapshot, and delete this tenant cluster",
                now,
            );
            return Some(Notice::warning(FAILED, &status.error));
        }
        Advance::Made(Progress::Aborted { reason }) => {
            if step.is_switched {
                store.group = Some(step.migration.source);
            }
            store.migration = None;
            status.fail(step.abort.as_ref().unwrap_or(reason), now);
            return Some(Notice::warning(FAILED, &status.error));
        }
        Advance::Finished => {
            store.group = Some(step.migration.target);
            store.migration = None;
            status.pinned = status.migration.take().is_some_and(|shown| !shown.automatic);
            status.error.clear();
            status.failed_at = None;
            return Some(Notice::normal(
                "StoreMoved",
                format!("moved its data to store group {}", status.group),
            ));
        }
        Advance::Failed(error) => {
            let shown = status
                .migration
                .as_mut()
                .filter(|shown| shown.phase == MigrationPhase::Copying)?;
            let reason = step.abort.clone().filter(|_| !step.is_switched);
            if reason.is_some() || matches!(error, StoreError::MigrationRejected(_)) {
                shown.phase = MigrationPhase::Aborting;
            }
            status.error = reason.unwrap_or_else(|| error.to_string());
        }
    }
    None
}
