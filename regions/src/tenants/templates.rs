//! The `templates` controller: renders the template of each placed tenant cluster into its status.
//!
//! **Flow.** [`hanse_template::update`] decides whether the template has to be applied. A new tenant cluster, or one
//! whose user has changed it, is rendered at once. A change of the template waits until the `rollouts` controller lists
//! the tenant cluster in the template's status, or releases all.
//!
//! **Guarantees.** The status records digests of the inputs of the last success and the last failure, so the same
//! inputs are never rendered twice. Rendering runs on a blocking thread, outside the cache's lock. If the template is
//! missing or cannot be rendered, the definition stays as it is. It also stays if the new one would lose machines
//! or APIs that are in use, or if a rollout would lower what it survives, unless a user has confirmed that.
//!
//! **Caveats.** Only the rendered definition is stored. New parameters are therefore rendered with the template's
//! current content, even if its rollout has not reached the tenant cluster.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::access::Project;
use hanse_api::event::Notice;
use hanse_api::fleet::{Cluster, PlacementPolicy, SurvivalLevel, placement, survival};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::home;
use hanse_api::tenants::loss::{CONFIRMATION_REQUIRED, Operation, change_digest, changes_pools};
use hanse_api::tenants::request::TenantRequest;
use hanse_api::tenants::virtual_cluster_instance::template_name;
use hanse_api::tenants::{VirtualClusterInstance, VirtualClusterTemplate};
use hanse_api::{Condition, Conditions, Timestamp, json};
use hanse_controller::{
    CachedObject, ObjectRef, Plan, Reconciler, Scope, StepCtx, StepError, StepOutcome, TENANT_RESYNC_INTERVAL, key_of,
};
use hanse_nodes::Inspector;
use hanse_state::objects::Op;
use hanse_template::update::{Action, pattern};

use super::template_cache::CachedTemplate;
use super::template_conditions::{TEMPLATE_RESOLVED, TEMPLATE_SYNCED, describe, failed, not_found, resolved};
use crate::audit::with_change_reason;
use crate::cache::{Change, ManagementCache};

/// Reconciler that applies templates to the tenant clusters of one scope.
#[derive(Debug)]
pub struct Templates {
    /// Scope whose tenant clusters are reconciled.
    pub scope: Scope,
    /// Name of this server, for audit events.
    pub server: String,
    /// Tells what an operation would lose.
    pub inspector: Inspector,
}

/// A step of the `templates` controller.
#[derive(Debug)]
pub enum Step {
    /// Renders the template, and writes the result or the failure.
    Render(Render),
    /// Writes a tenant cluster whose conditions have changed.
    Report {
        /// Namespace and name of the tenant cluster.
        object_ref: ObjectRef,
        /// The tenant cluster, with its new status.
        tenant: Box<VirtualClusterInstance>,
        /// Revision of the tenant cluster that the plan is based on.
        revision: i64,
        /// Reason and message of a new failure, for an event.
        warning: Option<Condition>,
    },
}

/// The inputs of [`Step::Render`].
#[derive(Clone, Debug)]
pub struct Render {
    object_ref: ObjectRef,
    tenant: CachedObject<VirtualClusterInstance>,
    template: CachedTemplate,
    cluster: Option<Arc<Cluster>>,
    /// True if a rollout causes it. A user's request has been admitted, and a change of host must not wait.
    is_rollout: bool,
}

#[async_trait]
impl Reconciler for Templates {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "templates";
    const RESYNC_INTERVAL: Duration = TENANT_RESYNC_INTERVAL;
    // Each run may occupy a blocking thread.
    const CONCURRENCY: usize = 4;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        let mut keys: Vec<ObjectRef> = match change {
            Change::Tenant(object_ref) | Change::Store(object_ref, _) => vec![object_ref.clone()],
            Change::Template { name, all: true } => cache.templates.tenants_of(name).cloned().collect(),
            Change::Template { name, all: false } => {
                let rollout = cache.templates.get(name).and_then(CachedTemplate::rollout);
                let batch = rollout.into_iter().flat_map(|rollout| &rollout.batch);
                batch
                    .filter_map(|member| cache.tenant_ref(&member.uid))
                    .cloned()
                    .collect()
            }
            Change::Cluster(cluster) => cache.hosted_by(cluster).map(|(key, _)| key.clone()).collect(),
            Change::Region(_) => return self.keys(cache),
            _ => Vec::new(),
        };
        keys.retain(|key| self.is_responsible(cache, key));
        keys
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        let all = cache.tenants.iter().map(|(key, _)| key);
        all.filter(|key| self.is_responsible(cache, key)).cloned().collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let Some((cached, store)) = cache.placed(key).filter(|_| self.is_responsible(cache, key)) else {
            return Plan::converged();
        };
        let tenant = cached.object.as_ref();
        let Some(name) = template_name(tenant) else {
            return plan_detachment(key, cached);
        };

        if cache.templates.is_unreadable(name) {
            return Plan::converged();
        }
        let Some(template) = cache.templates.get(name) else {
            return plan_report(key, cached, &not_found(tenant, name), now);
        };
        let target = match template.target(pattern(tenant)) {
            Ok(target) => target,
            Err(error) => return plan_report(key, cached, &failed(tenant, &error), now),
        };

        let cluster = cache.clusters.get_by_name(&store.spec.cluster).map(|c| &c.object);
        let inputs = target.inputs(tenant, cluster.map(Arc::as_ref));
        if tenant.status.failed_render.as_ref() == Some(&inputs) {
            return Plan::converged();
        }

        let in_batch = template.rollout().is_some_and(|r| r.is_updating(&tenant.metadata.uid));
        let action = target.action(tenant, &inputs);
        let reason = match action {
            Action::Apply => "it is new, or its inputs have changed",
            Action::AwaitRollout if in_batch || template.is_released() => "the rollout has reached it",
            action => return plan_report(key, cached, &resolved(template, &target, action), now),
        };

        let render = Render {
            object_ref: key.clone(),
            tenant: cached.clone(),
            template: template.clone(),
            cluster: cluster.cloned(),
            is_rollout: action == Action::AwaitRollout,
        };
        Plan::one(reason, Step::Render(render))
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::Render(render) => render.run(ctx, &self.server, &self.inspector).await,
            Step::Report {
                object_ref,
                tenant,
                revision,
                warning,
            } => {
                let event = warning.as_ref().map(warning_event);
                let ops = update_ops(ctx, object_ref, tenant, *revision, event).await?;
                ctx.commit(ops).await
            }
        }
    }

    fn on_give_up(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp, failure: &str) -> Plan<Step> {
        let Some((cached, _)) = cache.placed(key) else {
            return Plan::converged();
        };
        let condition = Condition::no(TEMPLATE_SYNCED, "ErrorModifyingTemplate", failure);
        plan_report(key, cached, &[condition], now)
    }
}

impl Templates {
    /// Returns true if the tenant cluster is in this scope, and has a template or still has the traces of one.
    fn is_responsible(&self, cache: &ManagementCache, key: &ObjectRef) -> bool {
        let has_template = |tenant: &VirtualClusterInstance| {
            template_name(tenant).is_some() || tenant.status.conditions.find(TEMPLATE_SYNCED).is_some()
        };
        cache.tenants.get(key).is_some_and(|t| has_template(&t.object)) && cache.scope_of_tenant(key) == self.scope
    }
}

fn set_conditions(tenant: &mut VirtualClusterInstance, observed: &[Condition], now: Timestamp) {
    for condition in observed {
        let generation = tenant.metadata.generation;
        tenant.status.conditions.set(condition.clone(), generation, now);
    }
}

/// Returns a plan that writes `observed`, or an empty plan if the tenant cluster already has these conditions.
fn plan_report(
    key: &ObjectRef,
    cached: &CachedObject<VirtualClusterInstance>,
    observed: &[Condition],
    now: Timestamp,
) -> Plan<Step> {
    let mut tenant = Box::new(cached.object.as_ref().clone());
    set_conditions(&mut tenant, observed, now);
    // The conditions no longer describe the failure, so it has to be reproduced if the same inputs return.
    tenant.status.failed_render = None;
    let before = &cached.object.status;
    if tenant.status == *before {
        return Plan::converged();
    }

    let is_new = |new: &Condition| {
        let mut old = before.conditions.iter();
        !old.any(|old| old.kind == new.kind && old.reason == new.reason)
    };
    let mut failures = observed.iter().filter(|c| c.kind == TEMPLATE_RESOLVED && !c.is_true());
    let step = Step::Report {
        object_ref: key.clone(),
        tenant,
        revision: cached.revision,
        warning: failures.find(|failure| is_new(failure)).cloned(),
    };
    Plan::one("its template conditions have changed", step)
}

/// Plans to remove what an earlier template left in the status of a tenant cluster that now has an inline definition.
fn plan_detachment(key: &ObjectRef, cached: &CachedObject<VirtualClusterInstance>) -> Plan<Step> {
    let mut tenant = Box::new(cached.object.as_ref().clone());
    let status = &mut tenant.status;
    status.virtual_cluster = None;
    status.applied_template = None;
    status.failed_render = None;
    status.conditions.unset(TEMPLATE_RESOLVED);
    status.conditions.unset(TEMPLATE_SYNCED);

    let step = Step::Report {
        object_ref: key.clone(),
        tenant,
        revision: cached.revision,
        warning: None,
    };
    Plan::one("it no longer has a template", step)
}

fn warning_event(failure: &Condition) -> Notice {
    Notice::warning(&failure.reason, &failure.message)
}

async fn update_ops(
    ctx: &StepCtx,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    expected: i64,
    event: Option<Notice>,
) -> Result<Vec<Op>, StepError> {
    let key = object_ref.key(VIRTUAL_CLUSTER_INSTANCES);
    ctx.update_ops(key, tenant, expected, event.as_slice()).await
}

/// Calls `render` within the CPU share of the project of `instance`. A panic fails only this step.
pub(crate) async fn render_for<T: Send + 'static>(
    instance: &ObjectRef,
    render: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StepError> {
    let render = Box::new(render);
    let work = async move { std::panic::catch_unwind(std::panic::AssertUnwindSafe(render)) };
    let rendered = hanse_base::cpu_shares::run(&instance.namespace, work).await?;
    rendered.map_err(|_| StepError::Timeout("rendering the template"))
}

fn has_confirmed_change(before: &VirtualClusterInstance, after: &VirtualClusterInstance) -> bool {
    before.status.confirmed_change == change_digest(before.metadata.generation, after)
}

/// Returns the highest level that the placement policy of `after` allows, if that of `before` allows more.
async fn lowered_ceiling(
    ctx: &StepCtx,
    before: &VirtualClusterInstance,
    after: &VirtualClusterInstance,
) -> Result<Option<SurvivalLevel>, StepError> {
    if before.spec.settings.placement_policy == after.spec.settings.placement_policy {
        return Ok(None);
    }
    let name = project_of_namespace(before.namespace()).unwrap_or_default();
    let Some(project) = ctx.objects.api::<Project>().local().get_opt(name).await? else {
        return Ok(None);
    };

    let policies = ctx.objects.api::<PlacementPolicy>().local().select(|_| true).await?;
    let clusters = ctx.objects.api::<Cluster>().local().select(|_| true).await?;
    let clusters = Vec::from_iter(clusters.into_iter().map(|cluster| cluster.object));

    let project = &project.object;
    let lookup = |name: &str| Some(policies.iter().find(|policy| policy.name() == name)?.spec.clone());
    let ceiling = |tenant: &VirtualClusterInstance| match placement::rules(&project.spec, &tenant.spec.settings, lookup)
    {
        Ok(rules) => survival::ceiling(&rules.confined(project, tenant), project, &clusters),
        Err(_) => SurvivalLevel::Nothing,
    };

    let level = ceiling(after);
    Ok((level < ceiling(before)).then_some(level))
}

impl Render {
    async fn run(&self, ctx: &StepCtx, server: &str, inspector: &Inspector) -> Result<StepOutcome, StepError> {
        self.require_current_template(ctx).await?;
        let inputs = self.clone();
        let now = ctx.clock.wall();
        let rendered = render_for(&self.object_ref, move || inputs.render(now)).await?;
        let Some((mut tenant, mut event)) = rendered else {
            return Err(StepError::Timeout("rendering the template"));
        };
        if let Some(loss) = self.unconfirmed_loss(ctx, inspector, &tenant).await? {
            (tenant, event) = self.hold(&loss, now);
        }

        let before = self.tenant.object.as_ref();
        let mut confirmed_loss = std::mem::take(&mut tenant.status.confirmed_loss);
        if changes_pools(before, &tenant) {
            if !has_confirmed_change(before, &tenant) {
                confirmed_loss.clear();
            }
            home::submit(&mut tenant, None, TenantRequest::ApplyPools { confirmed_loss });
        }
        tenant.status.confirmed_change.clear();

        let reason = event.message.clone();
        let mut ops = update_ops(ctx, &self.object_ref, &tenant, self.tenant.revision, Some(event)).await?;
        let quota_ops = hanse_quota::admit(&ctx.objects, ctx.clock.as_ref(), &ops).await?;
        ops.extend(quota_ops);
        if tenant.status.virtual_cluster == self.tenant.object.status.virtual_cluster {
            return ctx.commit(ops).await;
        }

        let key = self.object_ref.key(VIRTUAL_CLUSTER_INSTANCES);
        with_change_reason(ctx, server, "update", &key, &reason)
            .commit(ops)
            .await
    }

    /// Describes what the definition of `after` loses, unless that is nothing or a user has confirmed it.
    async fn unconfirmed_loss(
        &self,
        ctx: &StepCtx,
        inspector: &Inspector,
        after: &VirtualClusterInstance,
    ) -> Result<Option<String>, StepError> {
        let before = self.tenant.object.as_ref();
        let is_unchanged = before.status.virtual_cluster == after.status.virtual_cluster;
        if is_unchanged || has_confirmed_change(before, after) {
            return Ok(None);
        }

        if !inspector.loss(before, Operation::Update(after)).await?.is_empty() {
            return Ok(Some("would release machines".to_owned()));
        }
        if self.is_rollout
            && let Some(level) = Box::pin(lowered_ceiling(ctx, before, after)).await?
        {
            return Ok(Some(format!(
                "has a placement policy with which it survives at most {level}"
            )));
        }

        let removed = inspector.removed_apis(before, after).await;
        Ok(removed.map(|apis| format!("can lose {}", apis.lines().join("; "))))
    }

    /// Returns the tenant cluster with its current definition and a request for a confirmation, and the event for that.
    fn hold(&self, loss: &str, now: Timestamp) -> (Box<VirtualClusterInstance>, Notice) {
        let mut tenant = Box::new(self.tenant.object.as_ref().clone());
        // The user must be able to ask for a sync again.
        if let Some(reference) = &mut tenant.spec.template_ref
            && reference.sync_once
        {
            reference.sync_once = false;
            tenant.metadata.generation += 1;
        }

        let target = self.template.target(pattern(&tenant)).ok();
        tenant.status.failed_render = target.map(|target| target.inputs(&tenant, self.cluster.as_deref()));
        let message = format!(
            "the tenant cluster keeps its current definition, because the new one {loss}; to see and confirm that, \
             run `hanse update {} --project {} --sync`",
            self.object_ref.name,
            project_of_namespace(&self.object_ref.namespace).unwrap_or_default()
        );

        let observed =
            [TEMPLATE_RESOLVED, TEMPLATE_SYNCED].map(|kind| Condition::no(kind, CONFIRMATION_REQUIRED, &message));
        set_conditions(&mut tenant, &observed, now);
        (tenant, warning_event(&observed[0]))
    }

    /// Fails if the cached template is older than the request that is being served, which `syncOnce` would never
    /// correct. A precondition on its revision would also fail for each update of the rollout's status.
    async fn require_current_template(&self, ctx: &StepCtx) -> Result<(), StepError> {
        let name = &self.template.object.metadata.name;
        let key = key_of(&self.template.object);
        let stored = ctx.objects.get_local(&key).await?;
        let is_current = stored.is_some_and(|stored| {
            stored.revision == self.template.revision
                || json::from_slice::<VirtualClusterTemplate>(&stored.value)
                    .is_ok_and(|template| template.spec == self.template.object.spec)
        });
        if is_current {
            return Ok(());
        }
        Err(StepError::Conflict(format!("template {name}")))
    }

    /// Returns the tenant cluster after the attempt, and the event that describes the outcome.
    fn render(&self, now: Timestamp) -> Option<(Box<VirtualClusterInstance>, Notice)> {
        let before = self.tenant.object.as_ref();
        let cluster = self.cluster.as_deref();
        let target = self.template.target(pattern(before)).ok()?;
        let (mut tenant, observed, event) = match target.apply(before, cluster) {
            Ok(tenant) => {
                let content = describe(&self.template.object.metadata.name, target.selected.version);
                let event = Notice::normal("TemplateApplied", format!("applied {content}"));
                (tenant, resolved(&self.template, &target, Action::Keep), event)
            }
            Err(error) => {
                let mut tenant = before.clone();
                tenant.status.failed_render = Some(target.inputs(before, cluster));
                let observed = failed(before, &error);
                let event = warning_event(&observed[0]);
                (tenant, observed, event)
            }
        };
        set_conditions(&mut tenant, &observed, now);
        Some((Box::new(tenant), event))
    }
}
