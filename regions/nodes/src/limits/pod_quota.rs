//! How much of the compute quotas is left for the pods that a tenant cluster has announced in ProvisioningRequests.

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::access::quota::{Amounts, Holding, Limits, add, amount};
use hanse_api::nodes::pool_set::{CAPACITY_BOOKED, CAPACITY_LOST, REQUEST_PREFIX, UNSATISFIABLE};
use hanse_api::quantity::Quantity;
use hanse_autoscaler::{PodQuota, quota_usage};
use hanse_controller::{ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_ledger::{Class, Count, Ledger, Scope};
use hanse_state::objects::{ObjectError, Op};
use std::collections::{BTreeMap, BTreeSet};

use crate::cache::{Change, NodesCache};

/// Number of a project's blocked requests for which a registry asks for allowances. Larger ones wait for their turn.
const MAX_ANNOUNCED: usize = 16;
/// Name in the ledger of the pods that are being planned.
const NEW_PODS: &str = "new pods";

/// Returns the quotas on the pods of a tenant cluster. The bookings of the project's other tenant clusters count as
/// used, although their pods do not exist yet. Those in other registries are part of their allowances.
pub(crate) fn of_tenant(cache: &NodesCache, key: &ObjectRef) -> Option<PodQuota> {
    if cache.report(key)?.pending.values().all(|pods| pods.request.is_none()) {
        return None;
    }

    let tenant = cache.tenant(key)?;
    let limits = cache.project(&key.namespace)?.spec.quotas.compute_limits();
    let ledger = ledger(cache, key, &limits);

    let own = cache.accounts.object(key).cloned().unwrap_or_default().amounts;
    let mut quota = PodQuota::default();
    for (name, limit) in &tenant.pod_limits {
        lower(&mut quota.limits, name, *limit);
        lower(&mut quota.free, name, limit.minus(amount(&own, name)));
    }
    for limit in limits.of_owner(&tenant.owner) {
        let free = ledger.available(NEW_PODS, &tenant.owner, &limit.name);
        lower(&mut quota.limits, &limit.name, limit.max);
        lower(&mut quota.free, &limit.name, free);
    }
    Some(quota)
}

/// Sets the amount of `name` to `most`, unless it is lower already.
fn lower(amounts: &mut Amounts, name: &str, most: Quantity) {
    let amount = amounts.entry(name.to_owned()).or_insert(most);
    *amount = most.min(*amount);
}

/// Returns the ledger of the compute quotas, with the bookings of all tenant clusters but `planned` as further holders.
fn ledger(cache: &NodesCache, planned: &ObjectRef, limits: &Limits) -> Ledger {
    let namespace = &planned.namespace;
    let scope = Scope::new(Class::Compute, namespace);
    let allowances = cache.allowances.get(cache.registry, &scope);
    let mut count = Count::new(scope, cache.counted_at(), limits.clone());

    for (key, space) in cache
        .spaces
        .refs_in(namespace)
        .zip(cache.spaces.of_namespace(namespace))
    {
        count.add(&format!("space/{}", key.name), &space.object);
    }

    let names = limits.names();
    for key in cache.stores.refs_in(namespace) {
        if let Some(account) = cache.accounts.object(key) {
            let id = cache.account_id(key, &account.owner);
            count.add_reported(&format!("account/{}", key.name), id, account);
        }
        if key != planned
            && cache.reconciles(key)
            && let Some(booking) = booked(cache, key, &names)
        {
            count.add(&format!("booking/{}", key.name), &booking);
        }
    }
    Ledger::new(count, allowances)
}

fn booked(cache: &NodesCache, key: &ObjectRef, names: &BTreeSet<String>) -> Option<Holding> {
    let report = cache.stored_report(key)?;
    let waiting = &cache.pool_sets.object(key)?.status.waiting;
    let pods = waiting.iter().filter(|pods| pods.reason == CAPACITY_BOOKED);
    let pods = pods.filter_map(|pods| Some((report.shapes.get(&pods.shape)?, pods.count)));
    Some(Holding {
        owner: cache.tenant(key)?.owner.clone(),
        amounts: Amounts::from_iter(names.iter().map(|name| (name.clone(), quota_usage(name, pods.clone())))),
    })
}

/// Returns the usage of all requests in `namespace` that have or get nodes, and then that of each blocked one.
fn announced(cache: &NodesCache, namespace: &str) -> Vec<Amounts> {
    let limits = cache
        .project(namespace)
        .map(|project| project.spec.quotas.compute_limits())
        .unwrap_or_default();

    // The requests that are not blocked share the key `None`.
    let mut requests = BTreeMap::<_, Amounts>::new();
    for key in cache.pool_sets.refs_in(namespace).filter(|key| cache.reconciles(key)) {
        let (Some(tenant), Some(report), Some(pools)) =
            (cache.tenant(key), cache.stored_report(key), cache.pool_sets.object(key))
        else {
            continue;
        };

        for pods in &pools.status.waiting {
            let is_open = pods.example.starts_with(REQUEST_PREFIX)
                && ![UNSATISFIABLE, CAPACITY_LOST].contains(&pods.reason.as_str());
            let Some(shape) = report.shapes.get(&pods.shape).filter(|_| is_open) else {
                continue;
            };

            let sum = requests
                .entry(pods.is_blocked.then_some((key, &pods.example)))
                .or_default();
            for limit in limits.of_owner(&tenant.owner) {
                let usage = quota_usage(&limit.name, std::iter::once((shape, pods.count)));
                add(sum, &Amounts::from([(limit.key, usage)]));
            }
        }
    }

    if requests.is_empty() || limits.is_empty() {
        return Vec::new();
    }

    let accepted = requests.remove(&None).unwrap_or_default();
    let mut blocked = Vec::from_iter(requests.into_values());
    blocked.sort();
    blocked.truncate(MAX_ANNOUNCED);

    let mut groups = vec![accepted];
    groups.extend(blocked);
    groups
}

/// Reconciler that asks for the compute allowances that ProvisioningRequests need. Its keys are namespaces.
pub(crate) struct Announcements;

#[async_trait]
impl Reconciler for Announcements {
    type Cache = NodesCache;
    type Key = String;
    type Step = Result<Op, ObjectError>;

    const NAME: &'static str = "request_allowances";

    fn affected_keys(&self, cache: &NodesCache, change: &Change) -> Vec<String> {
        match change {
            Change::Tenant(key) | Change::Pools(key) => vec![key.namespace.clone()],
            Change::All => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &NodesCache) -> Vec<String> {
        cache.allowances.namespaces(Class::Compute)
    }

    fn plan(&self, cache: &NodesCache, namespace: &String, _now: Timestamp) -> Plan<Self::Step> {
        let allowances = cache
            .allowances
            .get(cache.registry, &Scope::new(Class::Compute, namespace));
        if allowances.is_undivided() {
            return Plan::converged();
        }
        match allowances.announce(announced(cache, namespace)).transpose() {
            Some(op) => Plan::one("the ProvisioningRequests have changed", op),
            None => Plan::converged(),
        }
    }

    async fn step(&self, ctx: &StepCtx, op: &Self::Step) -> Result<StepOutcome, StepError> {
        ctx.commit(vec![op.clone()?]).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::allocation_guard::tests::Fleet;
    use hanse_api::kinds::{ALLOTMENTS, QUOTA_ACCOUNTS, REGIONAL_REGISTRIES};
    use serde_json::json;

    #[tokio::test]
    async fn request_is_booked_only_within_the_part_of_its_registry() {
        let pods = |count| Amounts::from([("pods".to_owned(), Quantity::whole(count))]);
        let mut fleet = Fleet::new().await;
        fleet
            .put(REGIONAL_REGISTRIES, "2", json!({ "spec": { "group": 2 } }))
            .await;
        let allotment = json!({ "spec": { "allotted": { "pods": "3000000000" } } });
        fleet.put(ALLOTMENTS, "p-quota/compute.2.0", allotment).await;
        fleet.scale("p-quota/dev", "l4", 0).await;
        let account = json!({ "spec": { "counted": pods(1) } });
        fleet.put(QUOTA_ACCOUNTS, "p-quota/dev", account).await;

        for (registry, expected) in [(Some(2), 2), (None, 6)] {
            fleet.cache.registry = registry;
            let ledger = ledger(
                &fleet.cache,
                &ObjectRef::new("p-quota", "dev"),
                &Limits::shared(pods(10)),
            );
            let free = ledger.available(NEW_PODS, &Default::default(), "pods");
            assert_eq!(free, Quantity::whole(expected));
        }
    }
}
