//! The `patch_rollouts` controller: decides which of the tenant clusters that are due take a patch release of
//! Kubernetes next (docs/design/control-planes.md#maintenance).
//!
//! **Flow.** It lists a batch in the status of the `KubernetesVersion`, and the registries of those tenant clusters
//! start their upgrades. Tenant clusters become due over weeks, so a complete rollout continues when another one does.
//!
//! **Guarantees.** A failure stops the rollout until an administrator resumes it, or for [`HOLD`]. A tenant can make
//! its own upgrade fail, so each project can stop a rollout only once. Its further failures hold only that project.
//!
//! **Caveats.** The deadline of a withdrawal does not wait for this controller.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::event::Notice;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::maintenance::MaintenancePhase;
use hanse_api::tenants::rollout::{MAX_LISTED_TENANTS, ROLLED_OUT, RolloutPhase, RolloutPolicy, RolloutStatus};
use hanse_api::tenants::version_catalog::{DelayedProject, KubernetesVersion};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::{ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, key_of};

use super::health::health;
use super::progress::{self, Health, Survey, Tenants, Waiting};
use crate::cache::{Change, ManagementCache};

/// Time for which a failure stops the rollout, and holds the other tenant clusters of its project.
const HOLD: Duration = Duration::from_secs(24 * 3600);

/// Reconciler for the rollouts of patch releases. Its keys are the names of Kubernetes versions.
#[derive(Debug, Default)]
pub struct PatchRollouts;

/// Step that writes the status of a Kubernetes version.
#[derive(Debug)]
pub struct WriteStatus {
    entry: Box<KubernetesVersion>,
    revision: i64,
    event: Option<Notice>,
}

#[async_trait]
impl Reconciler for PatchRollouts {
    type Cache = ManagementCache;
    type Key = String;
    type Step = WriteStatus;

    const NAME: &'static str = "patch_rollouts";

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<String> {
        let select = |is_affected: fn(&RolloutStatus) -> bool| {
            let entries = cache.versions.objects();
            let affected = entries.filter(|it| it.status.rollout.as_ref().is_some_and(is_affected));
            Vec::from_iter(affected.map(|entry| entry.name().to_owned()))
        };
        match change {
            Change::Versions => self.keys(cache),
            Change::Tenant(key) => {
                let mut keys = select(|rollout| rollout.phase != RolloutPhase::Complete);
                let maintenance = cache.tenants.object(key).and_then(|it| it.status.maintenance.as_ref());
                keys.extend(maintenance.map(|maintenance| maintenance.version.clone()));
                keys
            }
            Change::Observation(_) | Change::Cluster(_) => select(|rollout| !rollout.batch.is_empty()),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<String> {
        cache.versions.iter().map(|(key, _)| key.name.clone()).collect()
    }

    fn scanned_objects(&self, cache: &ManagementCache, key: &String) -> usize {
        cache.by_patch.get(key).len()
    }

    fn plan(&self, cache: &ManagementCache, key: &String, now: Timestamp) -> Plan<WriteStatus> {
        let Some(cached) = cache.versions.get_by_name(key) else {
            return Plan::converged();
        };
        let before = &cached.object.status;
        if before.rollout.is_none() && cache.by_patch.get(key).is_empty() {
            return Plan::converged();
        }

        let mut entry = Box::new(cached.object.as_ref().clone());
        let policy = RolloutPolicy::new(&entry.spec.rollout, before.requested_resume);
        let tenants = CachedRecipients { cache, patch: key, now };
        let status = &mut entry.status;
        let rollout = status
            .rollout
            .get_or_insert_with(|| progress::start(None, key, &policy, now));
        let requeue_at = advance(rollout, &mut status.delayed_projects, &policy, &tenants, now);

        let summary = summarize(key, rollout, &policy);
        let is_news = before
            .conditions
            .find(ROLLED_OUT)
            .is_none_or(|old| old.reason != summary.reason);
        let event = is_news.then(|| super::event(cache, rollout, &summary));
        let reason = summary.message.clone();
        status.conditions.set(summary, cached.object.metadata.generation, now);
        if *status == *before {
            return Plan::converged().with_requeue(requeue_at);
        }

        let step = WriteStatus {
            entry,
            revision: cached.revision,
            event,
        };
        Plan::one(reason, step)
    }

    async fn step(&self, ctx: &StepCtx, step: &WriteStatus) -> Result<StepOutcome, StepError> {
        let entry = &step.entry;
        let event = step.event.as_slice();
        let ops = ctx.update_ops(key_of(entry), entry, step.revision, event).await?;
        ctx.commit(ops).await
    }
}

/// The tenant clusters for which one patch release is planned. Only those that are due count as healthy in a survey.
trait Recipients: Tenants {
    /// Returns the UID of the project of a tenant cluster.
    fn project(&self, uid: &str) -> Option<&str>;
}

/// Advances a rollout as far as possible. Returns the time at which to try again if nothing else changes.
fn advance(
    rollout: &mut RolloutStatus,
    projects: &mut Vec<DelayedProject>,
    policy: &RolloutPolicy,
    tenants: &impl Recipients,
    now: Timestamp,
) -> Option<Timestamp> {
    if policy.resume > rollout.observed_resume {
        for project in projects.iter_mut() {
            project.held_until = project.held_until.map(|until| until.min(now));
        }
    }
    progress::resume(rollout, policy);
    let mut next_check = judge_batch(rollout, projects, policy, tenants, now);

    let mut is_halted = rollout.failures.len() > policy.max_failures;
    if is_halted && rollout.batch.is_empty() && !policy.paused {
        if now < resumes_at(rollout) {
            next_check = Some(resumes_at(rollout));
        } else {
            let failures = std::mem::take(&mut rollout.failures);
            progress::skip(rollout, failures);
            is_halted = false;
        }
    }

    let is_paused = is_halted || policy.paused;
    if rollout.batch.is_empty() {
        let survey = survey(rollout, projects, tenants, now);
        rollout.pending = survey.waiting.len();
        if !is_paused && progress::start_batch(rollout, policy, &survey) {
            rollout.progressed_at = now;
            next_check = Some(now.plus(policy.deadline));
        }
    }

    let unfinished = rollout.pending + rollout.batch.len();
    rollout.total = unfinished + rollout.verified + rollout.failures.len() + rollout.skipped.len();
    rollout.phase = match unfinished {
        _ if is_paused => RolloutPhase::Paused,
        0 => RolloutPhase::Complete,
        _ => RolloutPhase::Progressing,
    };
    next_check
}

/// Returns the time at which the failures that have stopped `rollout` are skipped.
fn resumes_at(rollout: &RolloutStatus) -> Timestamp {
    rollout.progressed_at.plus(HOLD)
}

/// Removes the members of the batch whose result is known, and delays the projects of those that have not succeeded.
/// Returns the next time at which a result may become known.
fn judge_batch(
    rollout: &mut RolloutStatus,
    projects: &mut Vec<DelayedProject>,
    policy: &RolloutPolicy,
    tenants: &impl Recipients,
    now: Timestamp,
) -> Option<Timestamp> {
    if rollout.batch.is_empty() {
        return None;
    }

    // Tenant clusters that fall asleep in turn could otherwise keep the only place in the first batches.
    for member in &rollout.batch {
        if tenants.judge(&member.uid) == Health::Exempt {
            delay(projects, tenants.project(&member.uid));
        }
    }

    let known = rollout.failures.len();
    let next_check = progress::judge_batch(rollout, policy, tenants, now);
    for failure in rollout.failures.split_off(known) {
        let index = delay(projects, tenants.project(&failure.uid));
        match projects[index].held_until.replace(now.plus(HOLD)) {
            Some(_earlier_failure) => progress::skip(rollout, [failure]),
            None => rollout.failures.push(failure),
        }
    }

    let excess = projects.len().saturating_sub(MAX_LISTED_TENANTS);
    projects.drain(..excess);
    if rollout.batch.is_empty() {
        rollout.progressed_at = now;
    }
    next_check
}

/// Adds a project to `projects` unless it is there, and returns its position. Unknown projects count as one.
fn delay(projects: &mut Vec<DelayedProject>, uid: Option<&str>) -> usize {
    let uid = uid.unwrap_or_default();
    if let Some(index) = projects.iter().position(|project| project.uid == uid) {
        return index;
    }
    projects.push(DelayedProject {
        uid: uid.to_owned(),
        held_until: None,
    });
    projects.len() - 1
}

/// Returns the tenant clusters that still wait. Those of delayed projects come last, and are not chosen during a hold.
fn survey<'a>(
    rollout: &RolloutStatus,
    projects: &[DelayedProject],
    tenants: &'a impl Recipients,
    now: Timestamp,
) -> Survey<'a> {
    let by_uid = BTreeMap::from_iter(projects.iter().map(|project| (project.uid.as_str(), project)));
    let delayed = |uid: &str| by_uid.get(tenants.project(uid)?).copied();

    let mut survey = tenants.survey();
    survey.waiting.retain(|tenant| !rollout.has_failed(tenant.uid));
    for tenant in &mut survey.waiting {
        if delayed(tenant.uid).is_some_and(|project| project.held_until > Some(now)) {
            tenant.health = Health::Exempt;
        }
    }
    survey
        .waiting
        .sort_by_cached_key(|tenant| delayed(tenant.uid).is_some());
    survey
}

/// Returns the `RolledOut` condition. It names no tenant cluster.
fn summarize(name: &str, rollout: &RolloutStatus, policy: &RolloutPolicy) -> Condition {
    let progress = format!("{} of {} tenant clusters processed", rollout.processed(), rollout.total);
    let resume = format!("`hanse maintenance resume {name}`");
    match rollout.phase {
        RolloutPhase::Complete => Condition::yes(ROLLED_OUT, "RolloutComplete", progress),
        RolloutPhase::Progressing => Condition::no(ROLLED_OUT, "RolloutProgressing", progress),
        RolloutPhase::Paused if policy.paused => Condition::no(
            ROLLED_OUT,
            "RolloutPaused",
            format!("{progress}; continue with {resume}"),
        ),
        RolloutPhase::Paused => {
            let message = format!(
                "{progress}, {} failed; the failures are skipped with {resume}, or else from {}; if the release is \
                 the cause, run `hanse maintenance pause {name}` or withdraw it",
                rollout.failures.len(),
                resumes_at(rollout)
            );
            Condition::no(ROLLED_OUT, "TooManyFailures", message)
        }
    }
}

/// The [`Recipients`] of the release `patch`, as the cache has them.
struct CachedRecipients<'a> {
    cache: &'a ManagementCache,
    patch: &'a str,
    now: Timestamp,
}

impl CachedRecipients<'_> {
    /// Returns the health of a tenant cluster's control plane. Its objects say nothing about the release.
    fn health(&self, key: &ObjectRef) -> Health {
        let Some((tenant, store)) = self.cache.placed(key) else {
            return Health::Exempt;
        };
        if tenant.object.status.store.cut_off_since.is_some() {
            return Health::Offline;
        }
        match health(self.cache, key, &tenant.object, store) {
            Health::ObjectsFailing => Health::Healthy,
            other => other,
        }
    }
}

impl Tenants for CachedRecipients<'_> {
    fn judge(&self, uid: &str) -> Health {
        let key = self.cache.tenant_ref(uid);
        let Some((key, tenant)) = key.and_then(|key| Some((key, self.cache.tenants.object(key)?))) else {
            return Health::Exempt;
        };
        if Version::parse(&tenant.status.kubernetes_version) == Version::parse(self.patch) {
            return self.health(key);
        }

        let maintenance = tenant.status.maintenance.as_ref().filter(|it| it.version == self.patch);
        match (maintenance.map(|maintenance| maintenance.phase), self.health(key)) {
            // The upgrade would be cancelled if it left the batch before its status has the new version.
            (Some(MaintenancePhase::Started), Health::Healthy) => Health::Pending,
            (Some(MaintenancePhase::Started), health) | (Some(MaintenancePhase::Due), health @ Health::Offline) => {
                health
            }
            (Some(MaintenancePhase::Due), _) => Health::Pending,
            _ => Health::Exempt,
        }
    }

    fn survey(&self) -> Survey<'_> {
        let waiting = self.cache.by_patch.get(self.patch).iter().filter_map(|key| {
            let (tenant, store) = self.cache.placed(key)?;
            let is_due = tenant.object.status.maintenance.as_ref()?.is_due(self.now);
            Some(Waiting {
                uid: &tenant.object.metadata.uid,
                host: &store.spec.cluster,
                health: if is_due { self.health(key) } else { Health::Exempt },
            })
        });
        Survey {
            waiting: waiting.collect(),
            render_errors: 0,
        }
    }
}

impl Recipients for CachedRecipients<'_> {
    fn project(&self, uid: &str) -> Option<&str> {
        let project = self.cache.project_of(self.cache.tenant_ref(uid)?)?;
        Some(&project.metadata.uid)
    }
}
