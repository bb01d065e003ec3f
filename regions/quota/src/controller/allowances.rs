//! The `allowances` controller: grants and recalls in the management group, and reports and returns in a region.

use super::QuotaCache;
use crate::instances::Census;
use crate::ledger::{Ledger, load_quotas};
use crate::share::{ACTIVE, COMPUTE};
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_controller::allowances::Allowances;
use hanse_controller::{ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::objects::{ObjectError, Objects, Op, retry_on_conflict};

/// Reconciler of the registry with this store group.
pub(super) struct AllowanceController(pub(super) Option<u32>);

#[async_trait]
impl Reconciler for AllowanceController {
    type Cache = QuotaCache;
    /// The namespace of a project, and a source.
    type Key = ObjectRef;
    type Step = (ObjectRef, Timestamp);

    const NAME: &'static str = "allowances";
    const CONCURRENCY: usize = 32;

    fn affected_keys(&self, cache: &QuotaCache, change: &ObjectRef) -> Vec<ObjectRef> {
        let is_divided = |source: &&str| !cache.allowances.get(self.0, &change.namespace, source).is_undivided();
        let sources = [COMPUTE, ACTIVE].into_iter().filter(is_divided);
        sources
            .map(|source| ObjectRef::new(change.namespace.clone(), source))
            .collect()
    }

    fn keys(&self, cache: &QuotaCache) -> Vec<ObjectRef> {
        cache
            .namespaces()
            .iter()
            .flat_map(|namespace| self.affected_keys(cache, namespace))
            .collect()
    }

    fn scanned_objects(&self, cache: &QuotaCache, key: &ObjectRef) -> usize {
        cache.stores.refs_in(&key.namespace).count()
    }

    fn plan(&self, cache: &QuotaCache, key: &ObjectRef, now: Timestamp) -> Plan<Self::Step> {
        let allowances = cache.allowances.get(self.0, &key.namespace, &key.name);
        Plan::one("limits or usage may have changed", (key.clone(), now)).with_requeue(allowances.next_step(now))
    }

    async fn step(&self, ctx: &StepCtx, step: &Self::Step) -> Result<StepOutcome, StepError> {
        retry_on_conflict(|| async {
            let ops = adjust(&ctx.objects, &step.0, step.1).await?;
            if !ops.is_empty() {
                ctx.commit(ops).await?;
            }
            Ok(StepOutcome::Converged)
        })
        .await
    }
}

async fn adjust(objects: &Objects, key: &ObjectRef, now: Timestamp) -> Result<Vec<Op>, ObjectError> {
    let (namespace, revision) = (&key.namespace, objects.revision().await?);
    let (quotas, same_quotas) = load_quotas(objects, namespace).await?;
    let limits = if key.name == ACTIVE {
        quotas.active_limits()
    } else {
        quotas.compute_limits()
    };
    if limits.is_empty() {
        let allowances = Allowances::load(objects, namespace, &key.name).await?;
        return allowances.step(Default::default(), vec![same_quotas], now);
    }
    if key.name == ACTIVE {
        let census = Census::load(objects, namespace).await?;
        return census
            .allowances
            .step(census.demand(&limits), vec![same_quotas, census.unchanged()], now);
    }
    let ledger = Ledger::load(objects, namespace, revision).await?;
    if !ledger.uncounted(&limits.names()).is_empty() {
        return Ok(Vec::new());
    }
    let unchanged = [vec![same_quotas], ledger.guards.clone()].concat();
    ledger.allowances.step(ledger.demand(&limits), unchanged, now)
}
