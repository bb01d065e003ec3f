//! The `rollouts` controller: decides when a change of a template reaches each of its tenant clusters
//! (docs/design/tenants.md#rollouts).
//!
//! **Flow.** It lists a batch of healthy tenant clusters in the template's status, and the `templates` controllers of
//! their regions update them. Once the result of each is known, it starts the next batch or pauses. After the last
//! batch it releases those that cannot prove the change: sleeping, broken and unreachable ones.
//!
//! **Guarantees.** It runs under the fleet lease and writes only the template's status, which holds all of its state.
//! While a batch runs, it looks only at that batch. A paused or complete rollout causes no work.
//!
//! **Caveats.** A tenant cluster is judged once. A failure that appears after it was healthy does not pause the
//! rollout.
//!
//! [`PatchRollouts`] uses the same batches for the patch releases of Kubernetes.

mod health;
mod metrics;
mod patches;
mod progress;
#[cfg(test)]
mod tests;

use async_trait::async_trait;
use hanse_api::event::Notice;
use hanse_api::tenants::VirtualClusterTemplate;
use hanse_api::tenants::rollout::{ROLLED_OUT, RolloutPhase, RolloutPolicy, RolloutStatus};
use hanse_api::tenants::virtual_cluster_instance::template_name;
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::{ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, key_of};
use hanse_template::update::pattern;

use self::health::CachedTenants;
pub use self::metrics::export_metrics;
pub use self::patches::PatchRollouts;
use crate::cache::{Change, ManagementCache};

/// Maximum number of failed tenant clusters that an event names.
const MAX_NAMED_FAILURES: usize = 5;

/// Reconciler for rollouts. Its keys are the names of templates.
#[derive(Debug, Default)]
pub struct Rollouts;

/// Step that writes the status of a template.
#[derive(Debug)]
pub struct WriteStatus {
    template: Box<VirtualClusterTemplate>,
    revision: i64,
    event: Option<Notice>,
}

#[async_trait]
impl Reconciler for Rollouts {
    type Cache = ManagementCache;
    type Key = String;
    type Step = WriteStatus;

    const NAME: &'static str = "rollouts";

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<String> {
        let with_batch = || {
            let all = cache.templates.iter();
            let running = all.filter(|(_, template)| template.rollout().is_some_and(|r| !r.batch.is_empty()));
            running.map(|(name, _)| name.clone())
        };
        match change {
            Change::Template { name, .. } => vec![name.clone()],
            Change::Tenant(key) => with_batch().chain(unstarted_rollout(cache, key)).collect(),
            Change::Store(key, _) => unstarted_rollout(cache, key).into_iter().collect(),
            Change::Observation(_) | Change::Cluster(_) => with_batch().collect(),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<String> {
        cache.templates.iter().map(|(name, _)| name.clone()).collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &String, now: Timestamp) -> Plan<WriteStatus> {
        let Some(template) = cache.templates.get(key) else {
            return Plan::converged();
        };

        let before = &template.object.status;
        let policy = RolloutPolicy::new(&template.object.spec.rollout, before.requested_resume);
        let start = || progress::start(before.rollout.as_ref(), &template.digests.revision, &policy, now);
        let mut rollout = template.rollout().cloned().unwrap_or_else(start);
        let requeue_at = progress::advance(&mut rollout, &policy, &CachedTenants { cache, template }, now);

        let is_needless = before.rollout.is_none() && rollout.total == 0;
        let summary = summarize(key, &rollout, &policy);
        let previous = before.conditions.find(ROLLED_OUT);
        let has_same_reason = previous.is_some_and(|c| c.reason == summary.reason);
        if is_needless || (has_same_reason && before.rollout.as_ref() == Some(&rollout)) {
            return Plan::converged().with_requeue(requeue_at);
        }

        let is_news = rollout.total > 0 && (!has_same_reason || template.rollout().is_none());
        let event = is_news.then(|| event(cache, &rollout, &summary));
        let reason = summary.message.clone();

        let mut changed = Box::new(template.object.as_ref().clone());
        let generation = changed.metadata.generation;
        changed.status.conditions.set(summary, generation, now);
        changed.status.rollout = Some(rollout);
        let step = WriteStatus {
            template: changed,
            revision: template.revision,
            event,
        };
        Plan::one(reason, step)
    }

    async fn step(&self, ctx: &StepCtx, step: &WriteStatus) -> Result<StepOutcome, StepError> {
        let template = &step.template;
        let event = step.event.as_slice();
        let ops = ctx.update_ops(key_of(template), template, step.revision, event).await?;
        ctx.commit(ops).await
    }
}

/// Returns the name of a tenant cluster's template if the tenant cluster waits for a rollout that has not started. That
/// happens when it is restored, or when the cache saw the template change before it saw the tenant cluster.
fn unstarted_rollout(cache: &ManagementCache, key: &ObjectRef) -> Option<String> {
    let tenant = cache.tenants.get(key)?.object.as_ref();
    let name = template_name(tenant)?;
    let template = cache.templates.get(name).filter(|t| t.rollout().is_none())?;
    let target = template.target(pattern(tenant)).ok()?;
    target.is_awaited_by(tenant).then(|| name.to_owned())
}

/// Returns the `RolledOut` condition. It names no tenant cluster.
fn summarize(name: &str, rollout: &RolloutStatus, policy: &RolloutPolicy) -> Condition {
    let progress = format!("{} of {} tenant clusters processed", rollout.processed(), rollout.total);
    let resume = format!("`hanse template rollout resume {name}`");
    let failures = rollout.failures.len();
    match rollout.phase {
        RolloutPhase::Complete => Condition::yes(ROLLED_OUT, "RolloutComplete", progress),
        RolloutPhase::Progressing => Condition::no(ROLLED_OUT, "RolloutProgressing", progress),
        RolloutPhase::Paused if failures > policy.max_failures => {
            let message = format!(
                "{progress}, {failures} failed; see `hanse template rollout status {name}`, then correct or revert the \
                 template, or skip the failures with {resume}"
            );
            Condition::no(ROLLED_OUT, "TooManyFailures", message)
        }
        RolloutPhase::Paused => Condition::no(
            ROLLED_OUT,
            "RolloutPaused",
            format!("{progress}; continue with {resume}"),
        ),
    }
}

/// Returns the event for a new summary. It may name tenant clusters, because it is in the platform's namespace.
fn event(cache: &ManagementCache, rollout: &RolloutStatus, summary: &Condition) -> Notice {
    let failures = rollout.failures.iter().take(MAX_NAMED_FAILURES);
    let named =
        failures.filter_map(|failure| Some(format!("; {}: {}", cache.tenant_ref(&failure.uid)?, failure.reason)));
    Notice::new(
        !rollout.failures.is_empty(),
        &summary.reason,
        std::iter::once(summary.message.clone())
            .chain(named)
            .collect::<String>(),
    )
}
