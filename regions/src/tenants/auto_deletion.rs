//! The `auto_deletion` controller: warns about inactive tenant clusters, and then deletes them.
//!
//! **Flow.** [`hanse_api::tenants::deletion::auto`] decides. Each warning is a condition and an event. The deletion
//! only marks the object, as the API server would, and `tenant_lifecycle` does the rest.
//!
//! **Guarantees.** The deletion requires the revision that was judged, so new activity or protection prevents it. It
//! commits together with its audit event. A tenant cluster is planned again only when it changes or a warning is due.
//! Each warning and the deletion first look for unfinished work, which makes the limit start again.
//!
//! **Caveats.** Activity that is not recorded yet does not count.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::event::Notice;
use hanse_api::kinds::{FINALIZER_SPACE, FINALIZER_TENANT, VIRTUAL_CLUSTER_INSTANCES};
pub use hanse_api::tenants::deleted::AUTO_DELETION_SCHEDULED;
use hanse_api::tenants::deletion::auto::{self, Stage};
use hanse_api::tenants::loss::{Loss, Operation, WORK_IN_PROGRESS};
use hanse_api::tenants::sleep::last_activity;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::{ObjectRef, Plan, Reconciler, Scope, StepCtx, StepError, StepOutcome, TENANT_RESYNC_INTERVAL};
use hanse_nodes::Inspector;
use hanse_telemetry::metrics::IntCounter;

use crate::audit::with_deletion_reason;
use crate::cache::{Change, ManagementCache};

/// The tenant cluster has an inactivity limit, but cannot be deleted. Absent otherwise.
pub const AUTO_DELETION_BLOCKED: &str = "VirtualClusterAutoDeletionBlocked";

/// Reconciler that deletes the inactive tenant clusters of one scope.
#[derive(Debug)]
pub struct AutoDeletion {
    /// Scope whose tenant clusters are reconciled.
    pub scope: Scope,
    /// Name of this server, for audit events.
    pub server: String,
    /// Tells what an operation would lose.
    pub inspector: Inspector,
    /// Counter of the deletions.
    pub deletions: IntCounter,
}

/// The step of the `auto_deletion` controller: writes a tenant cluster with a warning, or marked for deletion.
#[derive(Debug)]
pub struct Step {
    object_ref: ObjectRef,
    tenant: Box<VirtualClusterInstance>,
    /// Revision of the tenant cluster that was judged.
    revision: i64,
    /// Reason and message of the event, if there is one.
    warning: Option<Notice>,
    /// The stored tenant cluster, if this step leads to its deletion.
    at_risk: Option<Arc<VirtualClusterInstance>>,
}

impl AutoDeletion {
    /// Returns true if the tenant cluster is in this scope, and has a limit or a leftover of one.
    fn is_relevant(&self, cache: &ManagementCache, key: &ObjectRef) -> bool {
        let Some(tenant) = cache.tenants.get(key).map(|cached| cached.object.as_ref()) else {
            return false;
        };
        let has_condition = || {
            let mut kinds = tenant.status.conditions.iter().map(|condition| condition.kind.as_str());
            kinds.any(|kind| kind == AUTO_DELETION_SCHEDULED || kind == AUTO_DELETION_BLOCKED)
        };
        tenant.metadata.deletion_timestamp.is_none()
            && tenant.status.store.cut_off_since.is_none()
            && (auto::limit(&tenant.metadata, cache.config(key)).is_some() || has_condition())
            && cache.scope_of_tenant(key) == self.scope
    }
}

#[async_trait]
impl Reconciler for AutoDeletion {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "auto_deletion";
    const RESYNC_INTERVAL: Duration = TENANT_RESYNC_INTERVAL;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        match change {
            Change::Tenant(key) | Change::Store(key, _) if self.is_relevant(cache, key) => vec![key.clone()],
            // The cluster may have entered this scope.
            Change::Cluster(name) => {
                let hosted = cache.hosted_by(name).map(|(key, _)| key);
                hosted.filter(|key| self.is_relevant(cache, key)).cloned().collect()
            }
            Change::Region(_) => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        let keys = cache.tenants.iter().map(|(key, _)| key);
        keys.filter(|key| self.is_relevant(cache, key)).cloned().collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let Some(cached) = cache.tenants.get(key).filter(|_| self.is_relevant(cache, key)) else {
            return Plan::converged();
        };

        let stage = auto::stage(&cached.object, cache.config(key), now);
        let mut tenant = cached.object.as_ref().clone();
        let warning = apply(&stage, &mut tenant, now);
        if tenant == *cached.object {
            return Plan::converged().with_requeue(stage.end());
        }

        let step = Step {
            object_ref: key.clone(),
            tenant: Box::new(tenant),
            revision: cached.revision,
            warning,
            at_risk: stage.leads_to_deletion().then(|| Arc::clone(&cached.object)),
        };
        Plan::one(format!("inactivity: {stage:?}"), step)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let key = step.object_ref.key(VIRTUAL_CLUSTER_INSTANCES);
        if let Some(stored) = &step.at_risk {
            if let Some(delegation) = stored.status.store.delegation {
                let heartbeats = ctx.objects.api::<hanse_api::fleet::RegistryHeartbeat>();
                let heartbeat = heartbeats.get_opt(&delegation.group.to_string()).await?;
                if !heartbeat.is_some_and(|last| last.spec.is_caught_up(ctx.clock.wall())) {
                    return Err(StepError::Timeout("waiting for the activity that its region records"));
                }
            }

            let work = self.inspector.loss(stored, Operation::AutoDelete).await?;
            if !work.is_empty() {
                return ctx
                    .update(key, &postponed(stored, &work, ctx.clock.wall()), step.revision)
                    .await;
            }
        }

        let tenant = &step.tenant;
        let warning = step.warning.as_slice();
        let ops = ctx.update_ops(key.clone(), tenant, step.revision, warning).await?;
        if step.tenant.metadata.deletion_timestamp.is_none() {
            return ctx.commit(ops).await;
        }

        let reason = format!("inactive since {}", last_activity(&step.tenant));
        let outcome = with_deletion_reason(ctx, &self.server, &key, &reason)
            .commit(ops)
            .await?;
        self.deletions.inc();
        Ok(outcome)
    }
}

/// Changes a tenant cluster or a space as `stage` requires. Returns the event for that change.
pub(crate) fn apply(stage: &Stage, tenant: &mut VirtualClusterInstance, now: Timestamp) -> Option<Notice> {
    if !matches!(stage, Stage::FinalWarning { .. } | Stage::Delete) {
        tenant.status.deletion.grace_period = None;
    }

    let condition = match stage {
        Stage::Off | Stage::Active { .. } => None,
        Stage::Postponed { .. } => return None,
        Stage::Blocked { reason, remedy } => {
            let message = format!("it will not be deleted for inactivity; to allow that, {remedy}");
            Some(Condition::yes(AUTO_DELETION_BLOCKED, reason, message))
        }
        Stage::Warning { at, .. } => Some(scheduled(tenant, "AutoDeletionPending", *at)),
        Stage::FinalWarning { at } if tenant.status.deletion.grace_period.is_some() => {
            Some(scheduled(tenant, "AutoDeletionGracePeriod", *at))
        }
        Stage::FinalWarning { at } => Some(scheduled(tenant, "AutoDeletionImminent", *at)),
        Stage::Delete => {
            mark_for_deletion(tenant, now);
            let message = format!("deleted because it has been inactive since {}", last_activity(tenant));
            return Some(Notice::warning("AutoDeleted", message));
        }
    };

    let status = &mut tenant.status;
    status.deletion.scheduled_at = match stage {
        Stage::FinalWarning { at } => Some(*at),
        _ => None,
    };
    for kind in [AUTO_DELETION_SCHEDULED, AUTO_DELETION_BLOCKED] {
        if condition.as_ref().is_none_or(|condition| condition.kind != kind) {
            status.conditions.unset(kind);
        }
    }

    let condition = condition?;
    let is_known = status
        .conditions
        .iter()
        .any(|old| old.reason == condition.reason && old.message == condition.message);
    let warning = (!is_known).then(|| Notice::warning(&condition.reason, &condition.message));
    status.conditions.set(condition, tenant.metadata.generation, now);
    warning
}

/// Returns the warning of what happens to an instance at `at`.
fn scheduled(instance: &VirtualClusterInstance, reason: &str, at: Timestamp) -> Condition {
    let fate = match InstanceKind::of(instance) {
        InstanceKind::Tenant => format!("deleted at {at}"),
        InstanceKind::Space if instance.status.deletion.grace_period.is_some() => {
            format!("deleted at {at}, which cannot be undone")
        }
        InstanceKind::Space => format!("put to sleep at {at}, and deleted after a grace period"),
    };
    let message = format!(
        "it has been inactive since {} and will be {fate}; use it before then, or remove its inactivity limit",
        last_activity(instance)
    );
    Condition::yes(AUTO_DELETION_SCHEDULED, reason, message)
}

/// Returns an instance whose inactivity limit starts again, because it has unfinished `work`.
pub(crate) fn postponed(stored: &VirtualClusterInstance, work: &Loss, now: Timestamp) -> VirtualClusterInstance {
    let mut tenant = stored.clone();
    let status = &mut tenant.status;
    status.deletion.scheduled_at = None;
    status.deletion.grace_period = None;
    status.deletion.postponed_at = Some(now.max(last_activity(stored)));
    status.conditions.unset(AUTO_DELETION_SCHEDULED);
    let message = format!("its inactivity limit started again at {now}, because it had {work}");
    let condition = Condition::yes(AUTO_DELETION_BLOCKED, WORK_IN_PROGRESS, message);
    status.conditions.set(condition, stored.metadata.generation, now);
    tenant
}

fn mark_for_deletion(tenant: &mut VirtualClusterInstance, now: Timestamp) {
    let own_finalizer = match InstanceKind::of(tenant) {
        InstanceKind::Tenant => FINALIZER_TENANT,
        InstanceKind::Space => FINALIZER_SPACE,
    };

    let meta = &mut tenant.metadata;
    meta.deletion_timestamp = Some(now);
    meta.deletion_grace_period_seconds = Some(0);
    meta.generation += 1;
    if !meta.finalizers.iter().any(|finalizer| finalizer == own_finalizer) {
        meta.finalizers.push(own_finalizer.to_owned());
    }
    tenant.status.deletion.automatic = true;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, objects, tenant_ref, vci};
    use hanse_api::tenants::deleted::ANNOTATION_DELETE_AFTER;
    use hanse_base::clock::SystemClock;
    use hanse_state::LocalKeySpaces;
    use hanse_telemetry::metrics::counter;

    fn auto_deletion(region: &str) -> AutoDeletion {
        let objects = objects();
        AutoDeletion {
            scope: Scope::Region(region.to_owned()),
            server: format!("{region}-1"),
            inspector: Inspector {
                tenants: LocalKeySpaces::shared(objects.store().clone()),
                objects,
                clusters: None,
                clock: SystemClock::shared(),
            },
            deletions: counter("deletions_total", "Deletions."),
        }
    }

    #[tokio::test]
    async fn tenant_is_planned_when_its_host_enters_the_scope() {
        let mut limited = vci("limited");
        let annotations = &mut limited.metadata.annotations;
        annotations.insert(ANNOTATION_DELETE_AFTER.into(), "172800".into());

        let mut fixture = Fixture::new();
        fixture.tenant(&limited).store("limited", "eu");
        fixture.tenant(&vci("unlimited")).store("unlimited", "eu");

        let controller = auto_deletion("us");
        let changes = [Change::Cluster("eu".to_owned()), Change::Region("us".to_owned())];
        for change in &changes {
            assert!(controller.affected_keys(&fixture.cache, change).is_empty());
        }

        fixture.cluster("eu", "us", true);
        for change in &changes {
            assert_eq!(
                controller.affected_keys(&fixture.cache, change),
                [tenant_ref("limited")]
            );
        }
    }
}
