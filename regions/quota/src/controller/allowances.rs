//! The `allowances` controller: divides quotas between registries. In the management group, it allots and recalls
//! parts of them. In a region, it reports usage and returns what is not needed.

use super::QuotaCache;
use crate::holders::{Accounts, instance_ledger, load_quotas};
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::access::quota::share_unit;
use hanse_controller::{ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_ledger::allowances::Allowances;
use hanse_ledger::{Class, Count, Ledger, Needs, Scope};
use hanse_state::objects::{ObjectError, Objects, Op, retry_on_conflict};

/// The classes of limits that this crate counts.
pub(super) const CLASSES: [Class; 2] = [Class::Compute, Class::Instances];

/// Reconciler of the registry with this store group.
pub(super) struct AllowanceController(pub(super) Option<u32>);

#[async_trait]
impl Reconciler for AllowanceController {
    type Cache = QuotaCache;
    /// The namespace of a project, and the name of a class.
    type Key = ObjectRef;
    type Step = (ObjectRef, Timestamp);

    const NAME: &'static str = "allowances";
    const CONCURRENCY: usize = 32;

    fn affected_keys(&self, cache: &QuotaCache, change: &ObjectRef) -> Vec<ObjectRef> {
        let keys = CLASSES.map(|class| ObjectRef::new(&change.namespace, class.name()));
        let is_divided = |key: &ObjectRef| !cache.allowances.get(self.0, &scope_of(key)).is_undivided();
        keys.into_iter().filter(is_divided).collect()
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
        let allowances = cache.allowances.get(self.0, &scope_of(key));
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

fn is_compute(key: &ObjectRef) -> bool {
    key.name == Class::Compute.name()
}

fn scope_of(key: &ObjectRef) -> Scope {
    let class = if is_compute(key) {
        Class::Compute
    } else {
        Class::Instances
    };
    Scope::new(class, &key.namespace)
}

async fn adjust(objects: &Objects, key: &ObjectRef, now: Timestamp) -> Result<Vec<Op>, ObjectError> {
    let revision = objects.revision().await?;
    let (quotas, same_quotas) = load_quotas(objects, &key.namespace).await?;
    let limits = if is_compute(key) {
        quotas.compute_limits()
    } else {
        quotas.active_limits()
    };

    let mut needs = Needs::default();
    let ledger = if limits.is_empty() {
        let scope = scope_of(key);
        let allowances = Allowances::load(objects, &scope).await?;
        Ledger::new(Count::new(scope, revision, limits), allowances)
    } else if is_compute(key) {
        let accounts = Accounts::load(objects, &key.namespace, revision).await?;
        if !accounts.uncounted(&limits.names()).is_empty() {
            return Ok(Vec::new());
        }

        for name in limits.names() {
            needs.units.insert(name.clone(), share_unit(&name));
        }
        accounts.ledger(&limits)
    } else {
        instance_ledger(objects, &key.namespace, revision, &quotas).await?
    };

    let mut ops = ledger.rebalance(&needs, now)?;
    if !ops.is_empty() {
        ops.push(same_quotas);
    }
    Ok(ops)
}
