//! The `space_auto_deletion` controller: warns about inactive spaces, puts them to sleep, and then deletes them.
//!
//! **Flow.** The warnings are those of [tenant clusters](crate::tenants::auto_deletion). Where one of those would be
//! deleted, a space begins its [`grace_period`]. The deletion only marks the object, and `spaces` does the rest.
//!
//! **Guarantees.** A space is deleted only after it has been asleep for its project's `undelete-seconds`, also in the
//! installation's uptime. Each write requires the revision that was judged, so a wake prevents the deletion.

use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::access::limits::UNDELETE_SECONDS;
use hanse_api::kinds::SPACE_INSTANCES;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::deletion::auto::{self, Stage};
use hanse_api::tenants::deletion::grace_period;
use hanse_api::tenants::loss::Operation;
use hanse_api::tenants::sleep::last_activity;
use hanse_controller::limits::project_limits;
use hanse_controller::{ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, uptime};
use hanse_nodes::Inspector;
use hanse_telemetry::metrics::IntCounter;

use crate::audit::{with_change_reason, with_deletion_reason};
use crate::cache::{Change, ManagementCache};
use crate::tenants::auto_deletion::{apply, postponed};

/// Reconciler that deletes inactive spaces.
#[derive(Clone, Debug)]
pub struct SpaceAutoDeletion {
    /// Name of this server, for audit events.
    pub server: String,
    /// Tells what an operation would lose.
    pub inspector: Inspector,
    /// Counter of the deletions.
    pub deletions: IntCounter,
}

/// The step of the `space_auto_deletion` controller: takes a space to its next stage.
#[derive(Debug)]
pub struct Step {
    object_ref: ObjectRef,
    /// The space that was judged, and its revision.
    space: Box<VirtualClusterInstance>,
    revision: i64,
    stage: Stage,
}

#[async_trait]
impl Reconciler for SpaceAutoDeletion {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "space_auto_deletion";

    fn affected_keys(&self, _cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        match change {
            Change::Space { key, .. } => vec![key.clone()],
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        cache.spaces.instances.object_refs()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let stored = cache.spaces.instances.get(key);
        let Some(stored) = stored.filter(|stored| stored.object.metadata.deletion_timestamp.is_none()) else {
            return Plan::converged();
        };

        let mut space = Box::new(stored.object.as_ref().clone());
        grace_period::end_if_woken(&mut space);
        let stage = auto::stage(&space, &TenantConfig::of(&space), now);

        let mut changed = space.clone();
        apply(&stage, &mut changed, now);
        if *changed == *stored.object {
            return Plan::converged().with_requeue(stage.end());
        }

        let reason = format!("inactivity: {stage:?}");
        let step = Step {
            object_ref: key.clone(),
            space,
            revision: stored.revision,
            stage,
        };
        Plan::one(reason, step)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let key = step.object_ref.key(SPACE_INSTANCES);
        if step.stage.leads_to_deletion() {
            let work = self.inspector.loss(&step.space, Operation::AutoDelete).await?;
            if !work.is_empty() {
                let space = Box::new(postponed(&step.space, &work, ctx.clock.wall()));
                return ctx.update(key, &*space, step.revision).await;
            }
        }

        let mut space = step.space.clone();
        let mut stage = step.stage.clone();
        if stage == Stage::Delete {
            let project = project_limits(ctx, &step.object_ref.namespace).await?;
            let length = Duration::from_secs(project.limits.get(&UNDELETE_SECONDS));
            let uptime_seconds = uptime::read(&ctx.objects).await?;
            stage = grace_period::defer(&mut space, length, uptime_seconds, ctx.clock.wall());
        }

        let warning = apply(&stage, &mut space, ctx.clock.wall());
        let ops = ctx.update_ops(key.clone(), &*space, step.revision, warning.as_slice());
        let ops = ops.await?;

        let reason = format!("inactive since {}", last_activity(&space));
        if stage == Stage::Delete {
            let ctx = with_deletion_reason(ctx, &self.server, &key, &reason);
            let outcome = ctx.commit(ops).await?;
            self.deletions.inc();
            return Ok(outcome);
        }
        if space.status.is_asleep() && !step.space.status.is_asleep() {
            let ctx = with_change_reason(ctx, &self.server, "sleep", &key, &reason);
            return ctx.commit(ops).await;
        }
        ctx.commit(ops).await
    }
}
