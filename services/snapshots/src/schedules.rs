//! The `snapshot_schedules` controller: requests the snapshots of `snapshots.auto` or of the default schedule, and
//! reports how they end.
//!
//! **Flow.** The tenant's status holds the next time. When it has passed, one commit creates the snapshot and advances
//! the time. The result of the snapshot becomes the condition `ScheduledSnapshots`.
//!
//! **Guarantees.** Each time yields at most one snapshot, also across coordinators. Times that were missed, or that
//! pass while the tenant cluster is starting or being restored, yield one snapshot afterwards.
//!
//! **The default schedule** begins with a snapshot once a tenant cluster is [`DEFAULT_MIN_AGE`] old. It skips the times
//! at which the tenant cluster has slept since its last scheduled snapshot.

use crate::cache::{SnapshotCache, TenantSchedule};
use async_trait::async_trait;
use hanse_api::access::limits::quota::PROJECT_SNAPSHOTS;
use hanse_api::meta::Condition;
use hanse_api::services::Snapshot;
use hanse_api::services::retention::{MAX_CLOCK_SKEW, Schedule};
use hanse_api::services::snapshot::{CONDITION_SCHEDULED_SNAPSHOTS, ProjectBucket, SnapshotPhase, SnapshotTrigger};
use hanse_api::services::snapshot_rules::{blocker, is_restorable, request, unsupported_reason};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::{Conditions, Timestamp};
use hanse_controller::limits::project_limits;
use hanse_controller::{
    CachedObject, ObjectRef, Plan, PlannedStep, Reconciler, StepCtx, StepError, StepOutcome, TENANT_RESYNC_INTERVAL,
    key_of,
};
use hanse_state::objects::Op;
use std::time::Duration;

/// Age from which a tenant cluster follows the default schedule. One that exists only for a test run costs nothing.
pub const DEFAULT_MIN_AGE: Duration = Duration::from_secs(15 * 60);

/// Reconciler of snapshot schedules. Its keys are tenant keys.
#[derive(Debug)]
pub struct Schedules;

/// The step of the `snapshot_schedules` controller: writes a tenant's status, and requests a snapshot if one is due.
#[derive(Debug)]
pub struct Step {
    pub(crate) tenant: VirtualClusterInstance,
    revision: i64,
    pub(crate) is_due: bool,
    /// Age of the series, for the snapshot that is due.
    pub(crate) series_age_seconds: u64,
    pub(crate) is_default: bool,
    bucket: Option<ProjectBucket>,
    snapshots_in_project: u64,
}

#[async_trait]
impl Reconciler for Schedules {
    type Cache = SnapshotCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "snapshot_schedules";
    const RESYNC_INTERVAL: Duration = TENANT_RESYNC_INTERVAL;
    /// Each plan counts the project's snapshots, and must see those of the previous one.
    const CONCURRENCY: usize = 1;

    fn affected_keys(&self, _cache: &SnapshotCache, tenant: &ObjectRef) -> Vec<ObjectRef> {
        vec![tenant.clone()]
    }

    fn keys(&self, cache: &SnapshotCache) -> Vec<ObjectRef> {
        cache.tenant_keys()
    }

    fn plan(&self, cache: &SnapshotCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let Some((cached, settings)) = cache.tenant(key) else {
            return Plan::converged();
        };
        let schedule = cache.schedule_of(key);
        let meta = &cached.object.metadata;
        let has_begun = condition(&cached.object).is_some();
        if (schedule.is_none() && !has_begun) || meta.deletion_timestamp.is_some() {
            return Plan::converged();
        }

        let is_default = schedule.as_ref().is_some_and(|schedule| schedule.is_default);
        let default_begins = meta.creation_timestamp.unwrap_or_default().plus(DEFAULT_MIN_AGE);
        if is_default && !has_begun && now < default_begins {
            return Plan::requeue(default_begins);
        }

        let mut tenant = cached.object.as_ref().clone();
        let mut is_due = false;
        match (&schedule, unsupported_reason(&tenant)) {
            (None, _) => {
                tenant.status.snapshots = None;
                tenant.status.conditions.unset(CONDITION_SCHEDULED_SNAPSHOTS);
            }
            (Some(_), Some(reason)) => {
                tenant.status.snapshots = None;
                report_failure(
                    &mut tenant,
                    now,
                    "Unsupported",
                    &format!("no snapshots are taken: {reason}"),
                );
            }
            (Some(schedule), None) => {
                let snapshots = cache.snapshots_of(key);
                observe(&mut tenant, &snapshots, now);

                let is_needless = is_default && has_slept_since_snapshot(&tenant, &snapshots);
                is_due = advance(&mut tenant, schedule, now) && !is_needless;
            }
        }

        if tenant.status == cached.object.status {
            let next = tenant.status.snapshots.and_then(|state| state.next_time);
            return Plan::converged().with_requeue(next.filter(|next| *next > now));
        }

        let age_under = |schedule: &TenantSchedule| series_age_seconds(&cache.snapshots_of(key), &schedule.times, now);
        let step = Step {
            tenant,
            revision: cached.revision,
            is_due,
            series_age_seconds: schedule.as_ref().map_or(0, age_under),
            is_default,
            bucket: settings.bucket.clone(),
            snapshots_in_project: cache.snapshots.of_namespace(&key.namespace).count() as u64,
        };
        let reason = if is_due {
            "a snapshot is due"
        } else {
            "the state of its schedule has changed"
        };
        Plan::one(reason, step)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let mut tenant = step.tenant.clone();
        let now = ctx.clock.wall();
        let mut ops = Vec::new();
        if step.is_due {
            let namespace = step.tenant.metadata.namespace.as_deref().unwrap_or_default();
            let max = project_limits(ctx, namespace)
                .await?
                .limits
                .get(&PROJECT_SNAPSHOTS.count);
            if step.snapshots_in_project < max {
                let mut snapshot = request(
                    &tenant,
                    step.bucket.clone(),
                    SnapshotTrigger::Schedule,
                    now,
                    ctx.rng.uuid(),
                );
                snapshot.status.series_age_seconds = step.series_age_seconds;
                snapshot.status.default_schedule = step.is_default;
                ops.push(Op::put(key_of(&snapshot), &snapshot, None)?);
                tenant.status.snapshots.get_or_insert_default().active = snapshot.metadata.name;
            } else {
                let message = format!(
                    "the project has reached its limit of {max} snapshots; delete some, or ask an administrator to raise {}",
                    PROJECT_SNAPSHOTS.count.field()
                );
                report_failure(&mut tenant, now, "QuotaExceeded", &message);
            }
        }

        ops.push(Op::put(key_of(&tenant), &tenant, Some(step.revision))?);
        ctx.commit(ops).await
    }

    /// Reports the failure but keeps the time, so that the snapshot is taken as soon as the cause is removed.
    fn on_give_up(&self, cache: &SnapshotCache, key: &ObjectRef, now: Timestamp, failure: &str) -> Plan<Step> {
        let due = self.plan(cache, key, now).steps.pop().filter(|one| one.step.is_due);
        let Some((PlannedStep { mut step, .. }, (cached, _))) = due.zip(cache.tenant(key)) else {
            return Plan::converged();
        };

        step.tenant = cached.object.as_ref().clone();
        step.is_due = false;
        let message = format!("a snapshot is overdue: {failure}");
        report_failure(&mut step.tenant, now, "SnapshotOverdue", &message);
        if step.tenant.status == cached.object.status {
            return Plan::converged();
        }
        Plan::one("a snapshot cannot be requested", step)
    }
}

/// Returns the condition `ScheduledSnapshots`.
pub(crate) fn condition(tenant: &VirtualClusterInstance) -> Option<&Condition> {
    tenant.status.conditions.find(CONDITION_SCHEDULED_SNAPSHOTS)
}

fn report_success(tenant: &mut VirtualClusterInstance, now: Timestamp, reason: &str, message: &str) {
    let condition = Condition::yes(CONDITION_SCHEDULED_SNAPSHOTS, reason, message);
    tenant.status.conditions.set(condition, tenant.metadata.generation, now);
}

fn report_failure(tenant: &mut VirtualClusterInstance, now: Timestamp, reason: &str, message: &str) {
    let condition = Condition::no(CONDITION_SCHEDULED_SNAPSHOTS, reason, message);
    tenant.status.conditions.set(condition, tenant.metadata.generation, now);
}

/// Sets the condition from the scheduled snapshot that has finished, or from any that was taken after a failure.
fn observe(tenant: &mut VirtualClusterInstance, snapshots: &[&CachedObject<Snapshot>], now: Timestamp) {
    let snapshots = || snapshots.iter().rev().map(|cached| cached.object.as_ref());
    // `kubectl wait` ignores a condition of an earlier generation.
    let mut conditions = tenant.status.conditions.iter_mut();
    match conditions.find(|c| c.kind == CONDITION_SCHEDULED_SNAPSHOTS) {
        Some(condition) => condition.observed_generation = tenant.metadata.generation,
        None => report_success(tenant, now, "Scheduled", "the first snapshot is scheduled"),
    }

    let failing_since = condition(tenant)
        .filter(|c| !c.is_true())
        .map(|c| c.last_transition_time);
    let recovery =
        failing_since.and_then(|since| snapshots().find(|s| is_restorable(s) && s.status.taken_at > Some(since)));

    let state = tenant.status.snapshots.get_or_insert_default();
    let active = snapshots().find(|snapshot| snapshot.metadata.name == state.active);
    let finished = active.filter(|snapshot| snapshot.status.phase.is_finished());
    if active.is_none() || finished.is_some() {
        state.active.clear();
    }

    if let Some(snapshot) = finished.or(recovery) {
        let name = &snapshot.metadata.name;
        let status = &snapshot.status;
        if status.phase == SnapshotPhase::Completed {
            report_success(
                tenant,
                now,
                "SnapshotCompleted",
                &format!("snapshot {name} has completed"),
            );
        } else {
            let message = format!("snapshot {name} has failed: {}", status.message);
            report_failure(tenant, now, "SnapshotFailed", &message);
        }
    }
}

/// Returns true if the tenant cluster sleeps, and a scheduled snapshot already has its state.
fn has_slept_since_snapshot(tenant: &VirtualClusterInstance, snapshots: &[&CachedObject<Snapshot>]) -> bool {
    let Some(since) = tenant.status.sleep.sleeping_since else {
        return false;
    };

    snapshots.iter().any(|cached| {
        let status = &cached.object.status;
        is_restorable(&cached.object) && status.trigger == SnapshotTrigger::Schedule && status.taken_at > Some(since)
    })
}

/// Returns the age that the series of scheduled snapshots has at `now`.
fn series_age_seconds(snapshots: &[&CachedObject<Snapshot>], schedule: &Schedule, now: Timestamp) -> u64 {
    let mut all = snapshots.iter().map(|cached| cached.object.as_ref());
    let is_in_series = |one: &&Snapshot| is_restorable(one) && one.status.trigger == SnapshotTrigger::Schedule;
    let Some(previous) = all.rfind(is_in_series) else {
        return 0;
    };

    let requested = previous.metadata.creation_timestamp.unwrap_or(now);
    let counted = schedule.counted_time(requested, now);
    previous.status.series_age_seconds.saturating_add(counted.as_secs())
}

/// Sets the next time. Returns true if a snapshot is to be requested now.
fn advance(tenant: &mut VirtualClusterInstance, followed: &TenantSchedule, now: Timestamp) -> bool {
    let schedule = &followed.times;
    let is_blocked = blocker(tenant).is_some();
    let text = schedule.to_string();
    let state = tenant.status.snapshots.get_or_insert_default();
    if state.schedule != text {
        let begins_default = followed.is_default && state.schedule.is_empty();
        state.schedule = text;
        state.next_time = if begins_default {
            Some(now)
        } else {
            schedule.next_after(now)
        };
    }
    // A time that was set while a clock was ahead would suspend the schedule.
    if state.next_time > schedule.next_after(now.plus(MAX_CLOCK_SKEW)) {
        state.next_time = schedule.next_after(now);
    }

    if is_blocked || state.next_time.is_none_or(|next| next > now) {
        return false;
    }

    state.next_time = schedule.next_after(now);
    if state.active.is_empty() {
        return true;
    }
    let message = format!(
        "a snapshot was skipped, because {} has not finished; check the storage",
        state.active
    );
    report_failure(tenant, now, "SnapshotSkipped", &message);
    false
}
