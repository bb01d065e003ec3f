//! The `snapshot_retention` controller: deletes old snapshots, and those of deleted tenant clusters.
//!
//! **Flow.** While a tenant cluster exists, its snapshots follow its name and owner, and those that its retention does
//! not keep are marked for deletion. When it is gone, they all get an expiry time instead, which an undelete clears.
//!
//! **Guarantees.** The newest completed snapshot of each trigger of an existing tenant cluster is kept, and so is every
//! manual one. A snapshot is deleted only if the newest one of its trigger is unchanged, and only after a linearizable
//! read has shown that no restore uses it.

use crate::cache::{SnapshotCache, TenantSchedule};
use crate::records::require_no_tenant;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::access::limits::{ORPHANED_SNAPSHOT_SECONDS, UNDELETE_SECONDS};
use hanse_api::fleet::uptime::Expiry;
use hanse_api::services::Snapshot;
use hanse_api::services::retention::{Retention, StoredCopy};
use hanse_api::services::snapshot::{SnapshotPhase, SnapshotTrigger};
use hanse_api::services::snapshot_rules::{has_file, is_restorable, is_used_by, owner_of};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::limits::project_limits;
use hanse_controller::{
    CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, TENANT_RESYNC_INTERVAL, key_of, uptime,
};
use hanse_state::objects::Op;
use std::time::Duration;

/// Retention of the snapshots that restores take. Repeated restores keep the one from before the first.
const SAFETY_RETENTION: Retention = Retention {
    period_days: 30,
    max_count: 3,
};
/// Number of failed snapshots of each trigger that stay listed. They have no file.
const MAX_FAILED: usize = 3;

/// Reconciler that applies retention. Its keys are tenant keys.
#[derive(Debug)]
pub struct SnapshotRetention;

/// A step of the `snapshot_retention` controller.
#[derive(Debug)]
pub enum Step {
    /// Replaces the snapshot with this revision.
    Update(Box<Snapshot>, i64),
    /// Sets the expiry time of a snapshot whose tenant cluster is gone.
    SetExpiry(CachedObject<Snapshot>),
    /// Marks the first snapshot for deletion. The second one supersedes it, or else its tenant cluster is gone.
    Delete(CachedObject<Snapshot>, Option<CachedObject<Snapshot>>),
}

#[async_trait]
impl Reconciler for SnapshotRetention {
    type Cache = SnapshotCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "snapshot_retention";
    const RESYNC_INTERVAL: Duration = TENANT_RESYNC_INTERVAL;

    fn affected_keys(&self, _cache: &SnapshotCache, tenant: &ObjectRef) -> Vec<ObjectRef> {
        vec![tenant.clone()]
    }

    fn keys(&self, cache: &SnapshotCache) -> Vec<ObjectRef> {
        cache.tenant_keys()
    }

    fn plan(&self, cache: &SnapshotCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let mut snapshots = cache.snapshots_of(key);
        snapshots.retain(|cached| cached.object.metadata.deletion_timestamp.is_none());
        if snapshots.is_empty() {
            return Plan::converged();
        }

        let Some((tenant, _)) = cache.tenant(key) else {
            return plan_orphans(cache, &snapshots, now);
        };
        let mut plan = follow_tenant(&tenant.object, &snapshots);
        if !plan.steps.is_empty() {
            return plan;
        }

        let schedule = cache.schedule_of(key);
        let retention_for = |snapshot: &Snapshot| retention_of(schedule.as_ref(), snapshot);
        for trigger in [
            SnapshotTrigger::Schedule,
            SnapshotTrigger::Restore,
            SnapshotTrigger::Manual,
            SnapshotTrigger::History,
        ] {
            let mut stored = snapshots.clone();
            stored.retain(|cached| cached.object.status.trigger == trigger);
            let mut failed = stored.clone();

            stored.retain(|cached| has_file(&cached.object) && retention_for(&cached.object).is_some());
            if let Some(retention) = stored.first().and_then(|cached| retention_for(&cached.object)) {
                let copies = Vec::from_iter(stored.iter().map(|cached| as_copy(&cached.object)));
                plan = plan_deletions(plan, cache, &stored, retention.expired(&copies, |_, _| true));
            }

            failed.retain(|cached| cached.object.status.phase == SnapshotPhase::Failed);
            plan = plan_deletions(plan, cache, &failed, 0..failed.len().saturating_sub(MAX_FAILED));
        }
        plan
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::Update(snapshot, revision) => ctx.update(key_of(snapshot), &**snapshot, *revision).await,
            Step::SetExpiry(cached) => {
                let mut snapshot = cached.object.as_ref().clone();
                let key = key_of(&cached.object);
                let limits = project_limits(ctx, &key.namespace).await?.limits;
                let seconds = limits
                    .get(&ORPHANED_SNAPSHOT_SECONDS)
                    .max(limits.get(&UNDELETE_SECONDS));
                snapshot.status.expires = Some(ctx.clock.wall().plus(Duration::from_secs(seconds)));
                snapshot.status.expires_uptime_seconds = uptime::read(&ctx.objects).await?.saturating_add(seconds);
                ctx.update(key, &snapshot, cached.revision).await
            }
            Step::Delete(cached, newest) => {
                let mut snapshot = cached.object.as_ref().clone();
                let key = key_of(&cached.object);
                let needs_it = |tenant: &VirtualClusterInstance| {
                    is_used_by(tenant, &key.name) || newest.is_none() && tenant.metadata.uid == snapshot.spec.tenant_uid
                };
                require_no_tenant(ctx, &key.namespace, needs_it).await?;

                snapshot.metadata.deletion_timestamp = Some(ctx.clock.wall());
                snapshot.metadata.deletion_grace_period_seconds = Some(0);
                let mut ops = vec![Op::put(key, &snapshot, Some(cached.revision))?];
                if let Some(newest) = newest {
                    ops.push(Op::Require {
                        key: key_of(&newest.object),
                        revision: newest.revision,
                    });
                }
                ctx.commit(ops).await
            }
        }
    }
}

/// Adds the deletion of the snapshots of `group` that have one of the `indexes` and are not in use.
fn plan_deletions(
    mut plan: Plan<Step>,
    cache: &SnapshotCache,
    group: &[&CachedObject<Snapshot>],
    indexes: impl IntoIterator<Item = usize>,
) -> Plan<Step> {
    let newest_usable = group.iter().rfind(|cached| is_restorable(&cached.object));
    let successor = newest_usable.or(group.last()).copied();

    for &expired in indexes.into_iter().filter_map(|index| group.get(index)) {
        if !cache.is_in_use(&expired.object) {
            let reason = format!("snapshot {} is past its retention", expired.object.metadata.name);
            plan = plan.then(reason, Step::Delete(expired.clone(), successor.cloned()));
        }
    }
    plan
}

/// Returns the retention of a snapshot whose tenant cluster follows `schedule`, or `None` if it is kept. It is the same
/// for all snapshots with one trigger that have any.
pub(crate) fn retention_of(schedule: Option<&TenantSchedule>, snapshot: &Snapshot) -> Option<Retention> {
    match snapshot.status.trigger {
        SnapshotTrigger::Schedule => {
            // Removing a schedule must not hand its snapshots to a retention that its author did not choose.
            let schedule = schedule.filter(|schedule| !schedule.is_default || snapshot.status.default_schedule)?;
            Some(schedule.retention)
        }
        SnapshotTrigger::Restore => Some(SAFETY_RETENTION),
        // The `snapshot_history` controller deletes the chains.
        SnapshotTrigger::Manual | SnapshotTrigger::History => None,
    }
}

pub(crate) fn as_copy(snapshot: &Snapshot) -> StoredCopy<'static> {
    let status = &snapshot.status;
    let uptime = Duration::from_secs(status.uptime_seconds);
    let series_age = match status.trigger {
        SnapshotTrigger::Schedule => Duration::from_secs(status.series_age_seconds),
        // Without a schedule, all uptime counts.
        SnapshotTrigger::Manual | SnapshotTrigger::Restore | SnapshotTrigger::History => uptime,
    };
    StoredCopy {
        time: status.taken_at.unwrap_or_default(),
        series_age,
        uptime,
        is_complete: status.phase == SnapshotPhase::Completed,
        tenants: &[],
    }
}

fn follow_tenant(tenant: &VirtualClusterInstance, snapshots: &[&CachedObject<Snapshot>]) -> Plan<Step> {
    let mut plan = Plan::converged();
    let name = &tenant.metadata.name;
    let owner = owner_of(tenant);
    for cached in snapshots {
        let old = cached.object.as_ref();
        if (&old.spec.tenant, &old.spec.owner, old.status.expires) != (name, &owner, None) {
            let mut new = Box::new(old.clone());
            new.spec.tenant = name.clone();
            new.spec.owner = owner.clone();
            new.status.expires = None;
            new.status.expires_uptime_seconds = 0;
            plan = plan.then(
                "it was undeleted or has a new owner",
                Step::Update(new, cached.revision),
            );
        }
    }
    plan
}

fn plan_orphans(cache: &SnapshotCache, snapshots: &[&CachedObject<Snapshot>], now: Timestamp) -> Plan<Step> {
    let uptime_seconds = uptime::cached(&cache.uptime);
    let end_of = |snapshot: &Snapshot| {
        let expiry = Expiry {
            time: snapshot.status.expires?,
            uptime_seconds: snapshot.status.expires_uptime_seconds,
        };
        Some(expiry.earliest(now, uptime_seconds))
    };

    let mut plan = Plan::converged();
    for &cached in snapshots {
        match end_of(&cached.object) {
            None => plan = plan.then("it was deleted", Step::SetExpiry(cached.clone())),
            Some(expires) if expires <= now && !cache.is_in_use(&cached.object) => {
                let reason = format!("snapshot {} has expired", cached.object.metadata.name);
                plan = plan.then(reason, Step::Delete(cached.clone(), None));
            }
            Some(_) => {}
        }
    }
    let times = snapshots.iter().filter_map(|cached| end_of(&cached.object));
    plan.with_requeue(times.filter(|expires| *expires > now).min())
}
