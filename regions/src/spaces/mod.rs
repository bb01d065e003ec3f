//! The `spaces` controller: places each space, renders its template, runs its sleep timers, and reports its state.
//!
//! **Flow.** A space is placed and its template is rendered for that host in one write. The `intents` controller then
//! lists it for the agent. A deleted space stays in the intent until the agent reports that its namespace is gone.
//!
//! **Guarantees.** A new definition and a scheduled wake stay within the project's quotas. A space never moves.
//!
//! **Caveats.** A change of a template reaches all spaces that follow it at once.

pub mod auto_deletion;
mod status;
#[cfg(test)]
mod tests;

pub use auto_deletion::SpaceAutoDeletion;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::event::Notice;
use hanse_api::fleet::Cluster;
use hanse_api::kinds::{FINALIZER_SPACE, SPACE_INSTANCES, SPACE_TEMPLATES};
use hanse_api::name::project_namespace;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::idle::IdlePolicy;
use hanse_api::tenants::sleep::{self, AutoSleep, TimerOutcome};
use hanse_api::tenants::virtual_cluster_instance::{definition, template_name};
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::{
    CachedObject, ObjectRef, Plan, Reconciler, SharedCache, StepCtx, StepError, StepOutcome, update_or_remove,
};
use hanse_nodes::Inspector;
use hanse_state::objects::{ObjectError, Op};
use hanse_telemetry::metrics::{Registry, collect, gauge_vec, register_callback};
use hanse_template::update::{Action, pattern};

use crate::audit::with_change_reason;
use crate::cache::{Change, ManagementCache};
use crate::space_cache::host;
use crate::tenants::template_cache::CachedTemplate;
use crate::tenants::template_conditions::{TEMPLATE_RESOLVED, TEMPLATE_SYNCED, failed, not_found, resolved};

/// Interval between attempts to apply a template that does not fit the project's quota.
const QUOTA_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Reconciler of all spaces.
#[derive(Debug)]
pub struct Spaces {
    /// Name of this server, for audit events.
    pub server: String,
    /// Tells what an operation would lose.
    pub inspector: Inspector,
}

/// The step of the `spaces` controller: one write of a space.
#[derive(Debug)]
pub struct Step {
    key: ObjectRef,
    stored: CachedObject<VirtualClusterInstance>,
    /// The space with its new status.
    space: Box<VirtualClusterInstance>,
    work: Work,
}

/// What a step does in addition to writing the status.
#[derive(Debug)]
enum Work {
    None,
    Render(CachedTemplate, Option<Arc<Cluster>>),
    RunTimers,
    /// Removes the finalizer.
    Release,
}

#[async_trait]
impl Reconciler for Spaces {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "spaces";
    // Each placement must see the previous one, or a cluster could get more spaces than its intent can hold.
    const CONCURRENCY: usize = 1;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        let spaces = &cache.spaces;
        match change {
            Change::Space { key, .. } => vec![key.clone()],
            Change::SpaceTemplate(name) => cache.spaces.templates.tenants_of(name).cloned().collect(),
            Change::Project(name) => spaces.instances.refs_in(&project_namespace(name)).cloned().collect(),
            Change::Cluster(name) | Change::Observation(name) => {
                spaces.hosted_by(name).chain(&spaces.unplaced).cloned().collect()
            }
            Change::Region(_) | Change::Policy(_) => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        cache.spaces.instances.object_refs()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let Some(stored) = cache.spaces.instances.get(key) else {
            return Plan::converged();
        };

        let mut space = Box::new(stored.object.as_ref().clone());
        let (work, requeue_at) = plan_work(cache, &mut space, now);
        let reason = match work {
            Work::None if *space == *stored.object => return Plan::converged().with_requeue(requeue_at),
            Work::None => "its status has changed",
            Work::Render(..) => "its template must be applied",
            Work::RunTimers => "a sleep timer is due",
            Work::Release => "it has no namespace any more",
        };

        let step = Step {
            key: key.clone(),
            stored: stored.clone(),
            space,
            work,
        };
        Plan::one(reason, step).with_requeue(requeue_at)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match &step.work {
            Work::None => ctx.commit(vec![step.update(&step.space)?]).await,
            Work::Render(template, cluster) => step.render(ctx, &self.server, template, cluster.clone()).await,
            Work::RunTimers => step.run_timers(ctx, &self.server, &self.inspector).await,
            Work::Release => step.release(ctx).await,
        }
    }
}

/// Updates the status of `space`. Returns what else must be done, and when to plan again.
fn plan_work(cache: &ManagementCache, space: &mut VirtualClusterInstance, now: Timestamp) -> (Work, Option<Timestamp>) {
    if space.metadata.deletion_timestamp.is_some() {
        let has_finalizer = space.metadata.finalizers.iter().any(|name| name == FINALIZER_SPACE);
        let is_gone = has_finalizer && status::observe_deletion(cache, space, now);
        return (if is_gone { Work::Release } else { Work::None }, None);
    }

    if host(space).is_none() {
        status::place(cache, space, now);
    }
    let render = plan_template(cache, space, now);
    status::observe(cache, space, now);

    let timer = sleep::next_timer(space, &sleep_settings(space));
    // The first rendering belongs to the placement. Later, one that keeps failing must not hold up the timers.
    let is_due = timer.is_some_and(|due| due <= now);
    match render {
        Some(render) if !is_due || space.status.applied_template.is_none() => {
            (render, Some(now.plus(QUOTA_RETRY_INTERVAL)))
        }
        _ if is_due => (Work::RunTimers, None),
        _ => (Work::None, timer),
    }
}

fn sleep_settings(space: &VirtualClusterInstance) -> AutoSleep {
    IdlePolicy::of(space, &TenantConfig::default()).sleep
}

/// Returns the work that applies the template of a placed space, or else updates the conditions of its template.
fn plan_template(cache: &ManagementCache, space: &mut VirtualClusterInstance, now: Timestamp) -> Option<Work> {
    let Some(name) = template_name(space) else {
        space.status.conditions.unset(TEMPLATE_RESOLVED);
        space.status.conditions.unset(TEMPLATE_SYNCED);
        space.status.failed_render = None;
        return None;
    };

    let cluster = cache.clusters.get_by_name(host(space)?).map(|cluster| &cluster.object);
    let template = cache.spaces.templates.get(name);
    let observed = match template.map(|template| (template, template.target(pattern(space)))) {
        None => not_found(space, name),
        Some((_, Err(error))) => failed(space, &error),
        Some((template, Ok(target))) => {
            let inputs = target.inputs(space, cluster.map(Arc::as_ref));
            match target.action(space, &inputs) {
                _ if space.status.failed_render.as_ref() == Some(&inputs) => return None,
                Action::Apply | Action::AwaitRollout => return Some(Work::Render(template.clone(), cluster.cloned())),
                action => resolved(template, &target, action),
            }
        }
    };

    space.status.failed_render = None;
    status::set(space, observed, now);
    None
}

/// Applies a template to a space, or records why that fails.
fn apply_template(
    space: &mut VirtualClusterInstance,
    template: &CachedTemplate,
    cluster: Option<&Cluster>,
    now: Timestamp,
) {
    let applied = template.target(pattern(space)).and_then(|target| {
        space.status.failed_render = Some(target.inputs(space, cluster));
        *space = target.apply(space, cluster)?;
        hanse_api::tenants::space::reserve_quota(space);
        Ok(resolved(template, &target, Action::Keep))
    });
    let observed = applied.unwrap_or_else(|error| failed(space, &error));
    status::set(space, observed, now);
}

impl Step {
    fn update(&self, space: &VirtualClusterInstance) -> Result<Op, StepError> {
        Ok(Op::put(
            self.key.key(SPACE_INSTANCES),
            space,
            Some(self.stored.revision),
        )?)
    }

    /// Returns the operations that write `space` within its project's quotas, or the quota that it exceeds.
    async fn within_quota(
        &self,
        ctx: &StepCtx,
        space: &VirtualClusterInstance,
    ) -> Result<Result<Vec<Op>, String>, StepError> {
        let ops = vec![self.update(space)?];
        match hanse_quota::admit(&ctx.objects, ctx.clock.as_ref(), &ops).await {
            Ok(guards) => Ok(Ok([ops, guards].concat())),
            Err(ObjectError::Rejected(status)) if status.code == 403 => Ok(Err(status.message)),
            Err(error) => Err(StepError::Management(error)),
        }
    }

    async fn render(
        &self,
        ctx: &StepCtx,
        server: &str,
        template: &CachedTemplate,
        cluster: Option<Arc<Cluster>>,
    ) -> Result<StepOutcome, StepError> {
        // `syncOnce` must not be spent on a cached template that is older than the request.
        let name = &template.object.metadata.name;
        let is_current = Op::Require {
            key: ObjectRef::cluster_scoped(name).key(SPACE_TEMPLATES),
            revision: template.revision,
        };

        let mut space = self.space.clone();
        let template = template.clone();
        let now = ctx.clock.wall();
        let rendered = crate::tenants::templates::render_for(&self.key, move || {
            apply_template(&mut space, &template, cluster.as_deref(), now);
            space
        });
        let space = rendered.await?;

        let mut ops = match self.within_quota(ctx, &space).await? {
            Ok(ops) => ops,
            Err(exceeded) => return self.report_exceeded_quota(ctx, &exceeded).await,
        };
        ops.push(is_current);
        if definition(&space) == definition(&self.stored.object) {
            return ctx.commit(ops).await;
        }

        let key = self.key.key(SPACE_INSTANCES);
        let reason = format!("applied template {name}");
        with_change_reason(ctx, server, "update", &key, &reason)
            .commit(ops)
            .await
    }

    async fn report_exceeded_quota(&self, ctx: &StepCtx, message: &str) -> Result<StepOutcome, StepError> {
        let observed = [TEMPLATE_RESOLVED, TEMPLATE_SYNCED].map(|kind| Condition::no(kind, "QuotaExceeded", message));
        let mut space = self.space.clone();
        status::set(&mut space, observed, ctx.clock.wall());
        if *space == *self.stored.object {
            return Ok(StepOutcome::Converged);
        }
        ctx.commit(vec![self.update(&space)?]).await
    }

    async fn run_timers(&self, ctx: &StepCtx, server: &str, inspector: &Inspector) -> Result<StepOutcome, StepError> {
        let run = |may_wake| {
            let mut space = self.space.clone();
            let outcome = sleep::run_timers(&mut space, &sleep_settings(&self.space), may_wake, ctx.clock.wall());
            (space, outcome)
        };
        let (space, outcome) = run(true);
        let settings = sleep_settings(&self.space);
        if let Some(awake) = crate::tenants::sleep::postponed(inspector, &self.space, &settings, &outcome).await? {
            return ctx.commit(vec![self.update(&awake)?]).await;
        }

        let (reason, message) = match (self.within_quota(ctx, &space).await?, outcome) {
            (Err(exceeded), _) => ("WakeSkipped", format!("the scheduled wake was skipped: {exceeded}")),
            (Ok(_), TimerOutcome::InvalidSchedule(reason)) => ("InvalidSleepSchedule", reason),
            (Ok(ops), TimerOutcome::Unchanged) => return ctx.commit(ops).await,
            (Ok(ops), TimerOutcome::Woken | TimerOutcome::Slept(_)) => {
                let verb = if space.status.is_asleep() { "sleep" } else { "wake" };
                let ctx = with_change_reason(ctx, server, verb, &self.key.key(SPACE_INSTANCES), &space.status.message);
                return ctx.commit(ops).await;
            }
        };

        let key = self.key.key(SPACE_INSTANCES);
        let warning = [Notice::warning(reason, message)];
        let (space, _) = run(false);
        let ops = ctx.update_ops(key, &space, self.stored.revision, &warning).await?;
        ctx.commit(ops).await
    }

    async fn release(&self, ctx: &StepCtx) -> Result<StepOutcome, StepError> {
        let mut space = self.space.clone();
        space.metadata.finalizers.retain(|name| name != FINALIZER_SPACE);
        let op = update_or_remove(self.key.key(SPACE_INSTANCES), &space, self.stored.revision)?;
        ctx.commit(vec![op]).await
    }
}

/// Exports the number of spaces by phase, which is counted at each scrape.
pub fn export_metrics(registry: &Registry, cache: &Arc<SharedCache<ManagementCache>>) {
    let cache = Arc::downgrade(cache);
    register_callback(registry, "spaces", move || {
        let spaces = gauge_vec("hanse_spaces", "Number of spaces in the installation.", &["phase"]);
        let Some(cache) = cache.upgrade() else {
            return Vec::new();
        };
        let phases =
            cache.read(|cache| Vec::from_iter(cache.spaces.instances.iter().map(|(_, s)| s.object.status.phase)));
        for phase in [Phase::Pending, Phase::Ready, Phase::Sleeping, Phase::Failed] {
            let count = phases.iter().filter(|other| **other == phase).count();
            spaces
                .with_label_values(&[format!("{phase:?}").as_str()])
                .set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        collect(&[&spaces])
    });
}
