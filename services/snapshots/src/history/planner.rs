//! The `snapshot_history` controller: requests the snapshot with which each chain starts, deletes the chains that have
//! expired, and shows the times that can be restored in the status of the tenant cluster.
//!
//! **Guarantees.** A sleeping tenant cluster gets no snapshot. A chain is kept until its period has passed both on the
//! clock and in the uptime, unless there are too many. The chains of a deleted tenant cluster expire like its other
//! snapshots.

use super::chains::History;
use crate::cache::SnapshotCache;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::services::Snapshot;
use hanse_api::services::snapshot::{ProjectBucket, SnapshotTrigger};
use hanse_api::services::snapshot_rules::request;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, key_of};
use hanse_state::objects::Op;
use std::time::Duration;

/// Reconciler of the histories. Its keys are tenant keys.
#[derive(Debug)]
pub(crate) struct HistoryPlanner;

/// A step of the `snapshot_history` controller.
#[derive(Debug)]
pub(crate) enum Step {
    /// Requests a snapshot of the tenant cluster, in this bucket.
    Request(CachedObject<VirtualClusterInstance>, Option<ProjectBucket>),
    /// Marks the snapshot for deletion. Its files stay for as long as a restore uses them.
    Expire(CachedObject<Snapshot>),
    /// Replaces the tenant cluster with this revision.
    Report(Box<VirtualClusterInstance>, i64),
}

#[async_trait]
impl Reconciler for HistoryPlanner {
    type Cache = SnapshotCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "snapshot_history";
    const RESYNC_INTERVAL: Duration = Duration::from_secs(3600);

    fn affected_keys(&self, _cache: &SnapshotCache, tenant: &ObjectRef) -> Vec<ObjectRef> {
        vec![tenant.clone()]
    }

    fn keys(&self, cache: &SnapshotCache) -> Vec<ObjectRef> {
        cache.tenant_keys()
    }

    fn plan(&self, cache: &SnapshotCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let history = History::of(cache, key);
        let Some(history) = history.filter(|history| history.tenant.object.metadata.deletion_timestamp.is_none())
        else {
            return Plan::converged();
        };

        let mut plan = Plan::converged();
        let renewal = history.renewal_time(now);
        if renewal.is_some_and(|time| time <= now) {
            let step = Step::Request(history.tenant.clone(), history.settings.bucket.clone());
            plan = plan.then("its history needs a new snapshot", step);
        }

        let expiries = history.expiries(now);
        for &(cached, time) in &expiries {
            if time <= now && !cache.is_in_use(&cached.object) {
                let reason = format!("snapshot {} is past the period of the history", cached.object.name());
                plan = plan.then(reason, Step::Expire(cached.clone()));
            }
        }

        let status = history.status();
        if status != history.tenant.object.status.history {
            let mut tenant = Box::new(history.tenant.object.as_ref().clone());
            tenant.status.history = status;
            let step = Step::Report(tenant, history.tenant.revision);
            plan = plan.then("the times that can be restored have changed", step);
        }

        let times = expiries.into_iter().map(|(_, time)| time).chain(renewal);
        plan.with_requeue(times.filter(|time| *time > now).min())
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let now = ctx.clock.wall();
        match step {
            Step::Request(tenant, bucket) => {
                let trigger = SnapshotTrigger::History;
                let snapshot = request(&tenant.object, bucket.clone(), trigger, now, ctx.rng.uuid());
                let create = Op::put(key_of(&snapshot), &snapshot, None)?;
                let is_unchanged = Op::Require {
                    key: key_of(&tenant.object),
                    revision: tenant.revision,
                };
                ctx.commit(vec![create, is_unchanged]).await
            }
            Step::Expire(cached) => {
                let mut snapshot = cached.object.as_ref().clone();
                snapshot.metadata.deletion_timestamp = Some(now);
                snapshot.metadata.deletion_grace_period_seconds = Some(0);
                ctx.update(key_of(&snapshot), &snapshot, cached.revision).await
            }
            Step::Report(tenant, revision) => ctx.update(key_of(tenant), &**tenant, *revision).await,
        }
    }
}
