//! The `sleep` controller: puts tenant clusters to sleep after inactivity or on schedule, and wakes them on schedule.
//!
//! **Flow.** [`hanse_api::tenants::sleep`] decides from the stored status alone. A step writes the result, and the
//! `intents` controller then removes the tenant from its host's intent or adds it again. The key is requeued for its
//! next timer.
//!
//! **Guarantees.** Every write requires the revision that it was planned from, so activity or a manual action that is
//! recorded first takes precedence. A scheduled wake stays within the project's quota. If it would not, it is skipped
//! with a warning event. A sleep waits for unfinished work.
//!
//! **Assumptions.** The gateways record activity well within the inactivity limit.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::event::Notice;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::idle::IdlePolicy;
use hanse_api::tenants::loss::Operation;
use hanse_api::tenants::sleep::{self, AutoSleep, SleepType, TimerOutcome};
use hanse_controller::{
    ObjectRef, Plan, Reconciler, Scope, SharedCache, StepCtx, StepError, StepOutcome, TENANT_RESYNC_INTERVAL,
};
use hanse_nodes::Inspector;
use hanse_state::objects::{AuditAuthor, ObjectError, ObjectKey, Op, StoredObject};
use hanse_telemetry::metrics::{Registry, collect, gauge_vec, register_callback};

use super::events::update_tenant;
use crate::cache::{Change, ManagementCache};

/// Reconciler for the automatic sleep of one scope's tenant clusters.
#[derive(Debug)]
pub struct Sleep {
    /// Scope whose tenant clusters are reconciled.
    pub scope: Scope,
    /// Name of this server, for audit events.
    pub server: String,
    /// Tells what an operation would lose.
    pub inspector: Inspector,
}

/// The step of the `sleep` controller: runs the timers of a tenant cluster.
#[derive(Debug)]
pub struct Step {
    object_ref: ObjectRef,
    tenant: Arc<VirtualClusterInstance>,
    revision: i64,
    settings: AutoSleep,
    now: Timestamp,
}

/// Adds one prepared event to a commit.
struct TimerAuthor(String);

impl AuditAuthor for TimerAuthor {
    fn events(&self, _ops: &[Op], _replaced: &[(&ObjectKey, StoredObject)]) -> Vec<String> {
        vec![self.0.clone()]
    }
}

#[async_trait]
impl Reconciler for Sleep {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "sleep";
    const RESYNC_INTERVAL: Duration = TENANT_RESYNC_INTERVAL;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        match change {
            Change::Tenant(key) | Change::Store(key, _) if self.timer(cache, key).is_some() => vec![key.clone()],
            // The cluster may have entered this scope.
            Change::Cluster(name) if cache.scope_of_cluster(name) == self.scope => {
                cache.hosted_by(name).map(|(key, _)| key.clone()).collect()
            }
            Change::Region(_) => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        let all = cache.tenants.iter().map(|(key, _)| key);
        all.filter(|key| self.timer(cache, key).is_some()).cloned().collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let (Some(tenant), Some((due, settings))) = (cache.tenants.get(key), self.timer(cache, key)) else {
            return Plan::converged();
        };
        if due > now {
            return Plan::requeue(due);
        }
        let step = Step {
            object_ref: key.clone(),
            tenant: Arc::clone(&tenant.object),
            revision: tenant.revision,
            settings,
            now,
        };
        Plan::one("a sleep timer is due", step)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let (mut tenant, mut outcome) = step.run_timers(true);
        if let Some(awake) = postponed(&self.inspector, &step.tenant, &step.settings, &outcome).await? {
            tenant = *awake;
            outcome = TimerOutcome::Unchanged;
        }

        let mut extra_ops = Vec::new();
        if let TimerOutcome::InvalidSchedule(reason) = &outcome {
            let message = format!("the sleep schedules are not applied until they are changed: {reason}");
            extra_ops.extend(step.warning(ctx, "InvalidSleepSchedule", &message).await?);
        }
        if outcome == TimerOutcome::Woken {
            let update = [Op::put(
                step.object_ref.key(VIRTUAL_CLUSTER_INSTANCES),
                &tenant,
                Some(step.revision),
            )?];
            match hanse_quota::admit(&ctx.objects, ctx.clock.as_ref(), &update).await {
                Ok(ops) => extra_ops = ops,
                Err(ObjectError::Rejected(status)) if status.code == 403 => {
                    (tenant, outcome) = step.run_timers(false);
                    let message = format!("the scheduled wake was skipped: {}", status.message);
                    extra_ops.extend(step.warning(ctx, "WakeSkipped", &message).await?);
                }
                Err(error) => return Err(error.into()),
            }
        }

        let mut ctx = ctx.clone();
        if matches!(outcome, TimerOutcome::Woken | TimerOutcome::Slept(_)) {
            let user = format!("system:hanse:server:{}", self.server);
            let event = sleep::audit_event(&tenant, &user, &ctx.rng.uuid(), step.now);
            ctx.objects = ctx.objects.with_author(Arc::new(TimerAuthor(event)));
        }
        update_tenant(&ctx, &step.object_ref, &tenant, step.revision, extra_ops).await
    }
}

/// Returns `instance` with its sleep postponed, if the `outcome` of its timers is a sleep that would lose work.
pub(crate) async fn postponed(
    inspector: &Inspector,
    instance: &VirtualClusterInstance,
    settings: &AutoSleep,
    outcome: &TimerOutcome,
) -> Result<Option<Box<VirtualClusterInstance>>, StepError> {
    let TimerOutcome::Slept(kind) = outcome else {
        return Ok(None);
    };
    let work = inspector.loss(instance, Operation::AutoSleep).await?;
    if work.is_empty() {
        return Ok(None);
    }

    let mut awake = Box::new(instance.clone());
    sleep::postpone(&mut awake, settings, *kind, &work.to_string(), inspector.clock.wall());
    Ok(Some(awake))
}

impl Sleep {
    /// Returns the next timer of a tenant cluster in this scope, and its settings.
    fn timer(&self, cache: &ManagementCache, key: &ObjectRef) -> Option<(Timestamp, AutoSleep)> {
        let tenant = cache.tenants.get(key)?.object.as_ref();
        if tenant.metadata.deletion_timestamp.is_some()
            || cache.scope_of_tenant(key) != self.scope
            || !cache.reconciles(key)
        {
            return None;
        }
        let settings = IdlePolicy::of(tenant, cache.config(key)).sleep;
        Some((sleep::next_timer(tenant, &settings)?, settings))
    }
}

impl Step {
    fn run_timers(&self, may_wake: bool) -> (VirtualClusterInstance, TimerOutcome) {
        let mut tenant = self.tenant.as_ref().clone();
        let outcome = sleep::run_timers(&mut tenant, &self.settings, may_wake, self.now);
        (tenant, outcome)
    }

    async fn warning(&self, ctx: &StepCtx, reason: &str, message: &str) -> Result<Vec<Op>, StepError> {
        let about = &self.tenant.metadata;
        let warning = [Notice::warning(reason, message)];
        Ok(ctx.events().record(VIRTUAL_CLUSTER_INSTANCES, about, &warning).await?)
    }
}

/// Exports the number of sleeping tenant clusters, which is counted at each scrape.
pub fn export_metrics(registry: &Registry, cache: &Arc<SharedCache<ManagementCache>>) {
    use SleepType::{Forced, ForcedDuration, Inactivity, Scheduled};
    let cache = Arc::downgrade(cache);
    register_callback(registry, "sleep", move || {
        let help = "Number of tenant clusters in the installation that are asleep.";
        let asleep = gauge_vec("hanse_tenants_asleep", help, &["type"]);
        let Some(cache) = cache.upgrade() else {
            return Vec::new();
        };

        let types: Vec<SleepType> = cache.read(|cache| {
            let tenants = cache.tenants.iter();
            tenants.filter_map(|(_, t)| t.object.status.sleep.sleep_type).collect()
        });
        for kind in [Inactivity, Scheduled, Forced, ForcedDuration] {
            let count = types.iter().filter(|other| **other == kind).count();
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            asleep.with_label_values(&[kind.as_str()]).set(count);
        }

        let help = "Number of tenant clusters and spaces whose automatic sleep waits for unfinished work.";
        let blocked = gauge_vec("hanse_auto_sleep_blocked", help, &["kind"]);
        cache.read(|cache| {
            for (kind, all) in [("tenant", &cache.tenants), ("space", &cache.spaces.instances)] {
                let waiting = all
                    .iter()
                    .filter(|(_, one)| one.object.status.sleep.postponed_until.is_some());
                blocked
                    .with_label_values(&[kind])
                    .set(i64::try_from(waiting.count()).unwrap_or(i64::MAX));
            }
        });
        collect(&[&asleep, &blocked])
    });
}

#[cfg(test)]
mod tests;
