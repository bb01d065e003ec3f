//! The `node_allowances` controller: divides the limits on machines between registries
//! (docs/design/quotas.md#machines).
//!
//! The allowances for quotas are in the namespace of their project, and those for capacities in that of the platform.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::access::quota::{Amounts, Holding, Limits, add, amount, growth};
use hanse_api::kinds::PLATFORM_NAMESPACE;
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::claim::{Allocation, NodeClaimSpec, SCHEDULED, WAITING_FOR_ENVIRONMENT};
use hanse_api::nodes::properties::resolve;
use hanse_api::quantity::Quantity;
use hanse_api::{Conditions, Timestamp};
use hanse_autoscaler::{Occupancy, Shares, Totals, allocation, choose_type};
use hanse_controller::{ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_ledger::{Balance, Class, Count, Ledger, Needs, Scope};
use hanse_state::objects::{ObjectError, Op};

use super::allocation_guard::count_preconditions;
use crate::cache::{Change, NodesCache, Owner, all, waiting_for};
use crate::release::is_releasing;

/// Number of node types that a request tries, if the cheaper ones are used up in other registries.
const MAX_ALTERNATIVES: usize = 4;

/// What this registry may allocate for one project.
pub(crate) struct Budget<'a> {
    namespace: &'a str,
    whole: Arc<Occupancy>,
    shares: Shares,
}

impl<'a> Budget<'a> {
    pub(crate) fn new(cache: &NodesCache, namespace: &'a str, now: Timestamp) -> Self {
        let whole = cache.occupancy(now);
        let mut shares = Shares::default();
        for scope in [namespace, PLATFORM_NAMESPACE] {
            let allowances = cache.allowances_in(scope);
            if allowances.is_undivided() {
                continue;
            }

            // Only the management group has copies, which must not count twice.
            let tenants = if cache.registry.is_none() {
                reported_tenants(&allowances)
            } else {
                BTreeSet::new()
            };
            let ledger = Ledger::new(count(cache, &whole, scope, &tenants), allowances);

            for balance in ledger.balances(&Default::default()) {
                let Balance {
                    limit,
                    used,
                    part,
                    ceiling,
                } = balance;
                if let Some(ceiling) = ceiling {
                    let obtainable = part.max(ceiling).minus(used);
                    shares.obtainable.insert(limit.name.clone(), obtainable);
                }
                shares.allotted.insert(limit.name, part.minus(used));
            }
        }
        Self {
            namespace,
            whole,
            shares,
        }
    }

    /// Returns the occupancy to allocate from.
    pub(crate) fn occupancy(&self) -> Arc<Occupancy> {
        if self.shares.allotted.is_empty() {
            Arc::clone(&self.whole)
        } else {
            Arc::new(self.whole.with_shares(self.shares.clone()))
        }
    }

    /// Returns the amounts to ask for. `plan` returns the machines that would be claimed next from an occupancy.
    pub(crate) fn wanted(&self, plan: impl Fn(&Occupancy) -> Vec<(NodeClaimSpec, Allocation)>) -> Amounts {
        let Shares { allotted, obtainable } = &self.shares;
        if allotted.is_empty() {
            return Amounts::new();
        }

        let project = project_of_namespace(self.namespace).unwrap_or_default();
        let mut known = Shares::default();
        let mut wanted = Amounts::new();
        for _ in 0..MAX_ALTERNATIVES {
            let mut needed = Amounts::new();
            for (spec, machine) in plan(&self.whole.with_shares(known.clone())) {
                add(&mut needed, &self.whole.amounts(project, &spec.provider_ref, &machine));
            }
            needed.retain(|key, _| allotted.contains_key(key));

            let Some((key, left)) = obtainable.iter().find(|(key, left)| amount(&needed, key) > **left) else {
                wanted.extend(needed);
                break;
            };
            // A request that one limit rules out must not tie up the others.
            wanted.insert(key.clone(), amount(&needed, key));
            known.obtainable.insert(key.clone(), *left);
        }
        wanted
    }
}

fn totals(cache: &NodesCache, occupancy: &Occupancy, scope: &str) -> Totals {
    match cache.project(scope) {
        _ if scope == PLATFORM_NAMESPACE => occupancy.fleet_totals(&all(&cache.types)),
        Some(project) => occupancy.project_totals(project),
        None => Totals::default(),
    }
}

/// Counts the machines in `scope`. Each of `tenants` that is delegated is a holder, and all other machines are one.
fn count(cache: &NodesCache, whole: &Occupancy, scope: &str, tenants: &BTreeSet<ObjectRef>) -> Count {
    let Totals { limits, used } = totals(cache, whole, scope);
    let mut count = Count::new(
        Scope::new(Class::Nodes, scope),
        cache.counted_at(),
        Limits::shared(limits),
    );

    let mut delegated = Amounts::new();
    for tenant in tenants {
        let Some(delegation) = cache.delegation(tenant) else {
            continue;
        };

        let amounts = usage_of(cache, whole, tenant);
        add(&mut delegated, &amounts);

        let id = format!("{}/{}@{}", tenant.namespace, tenant.name, delegation.since.as_millis());
        count.add_reported(&id, id.clone(), &Holding::unowned(amounts));
    }

    count.add("other machines", &Holding::unowned(growth(&delegated, &used)));
    count
}

/// Returns what the machines of a tenant cluster use.
fn usage_of(cache: &NodesCache, whole: &Occupancy, tenant: &ObjectRef) -> Amounts {
    let project = project_of_namespace(&tenant.namespace).unwrap_or_default();

    let mut used = Amounts::new();
    for key in cache.claims_naming(tenant) {
        if let Some(claim) = cache.claims.object(&key)
            && let Some(machine) = &claim.status.allocation
        {
            add(&mut used, &whole.amounts(project, &claim.spec.provider_ref, machine));
        }
    }
    used
}

/// Returns the amounts of each machine that the pools of a delegated tenant cluster could claim, even if it sleeps.
fn possible_amounts(cache: &NodesCache, occupancy: &Occupancy, key: &ObjectRef) -> Option<Vec<(String, Quantity)>> {
    cache.delegation(key)?;
    let project = cache.project(&key.namespace)?;
    let mut amounts = Vec::new();
    for pool in &cache.tenant(key)?.private_nodes.as_ref()?.pools {
        for node_type in cache.types.objects().filter(|t| t.spec.provider_ref == pool.provider) {
            let node_type = resolve(node_type, &pool.properties, &pool.node_type_selector);
            if project.spec.allows_node_type(node_type.name())
                && pool
                    .node_type_selector
                    .iter()
                    .all(|r| r.matches(&node_type.spec.properties))
            {
                amounts.extend(occupancy.amounts(project.name(), &pool.provider, &allocation(&node_type, "")));
            }
        }
    }
    Some(amounts)
}

/// Returns the tenant clusters whose usage the regions have reported.
fn reported_tenants(allowances: &hanse_ledger::allowances::Allowances) -> BTreeSet<ObjectRef> {
    let ids = allowances
        .by_region()
        .flat_map(|(_, allowance)| &allowance.report.consumers);
    ids.filter_map(|id| {
        let (tenant, _) = id.split_once('@')?;
        let (namespace, name) = tenant.split_once('/')?;
        Some(ObjectRef::new(namespace, name))
    })
    .collect()
}

/// Returns the amounts for which a claim that a user created is waiting.
fn wanted_by_claim(cache: &NodesCache, claim: &NodeClaim, now: Timestamp) -> Option<Amounts> {
    let namespace = claim.namespace();
    let spec = &claim.spec;
    let owner = cache.owner(namespace, &spec.v_cluster_ref, &claim.status.tenant_uid);
    if !cache.reconciles_claim(claim) || is_releasing(claim) || !matches!(owner, Owner::Awake { .. } | Owner::Project) {
        return None;
    }

    // It would not use its allotment, and as the smallest request it would displace those of other projects.
    let scheduled = claim.status.conditions.find(SCHEDULED);
    if scheduled.is_some_and(|condition| condition.reason == WAITING_FOR_ENVIRONMENT) {
        return None;
    }

    let project = cache.project(namespace)?;
    let types = cache.launchable_types();
    Some(Budget::new(cache, namespace, now).wanted(|occupancy| {
        Vec::from_iter(choose_type(spec, "", project, &types, occupancy).map(|machine| (spec.clone(), machine)))
    }))
}

/// Returns the smallest request that waits for each limit.
fn requests(cache: &NodesCache, scope: &str, now: Timestamp) -> Amounts {
    let is_fleet = scope == PLATFORM_NAMESPACE;
    let tenants = waiting_for(&cache.blocked_tenants, scope, is_fleet).into_iter();
    let tenants = tenants.filter(|key| cache.reconciles(key) && cache.tenant(key).is_some_and(|t| t.has_valid_pools));
    let of_pools = tenants.filter_map(|key| Some(cache.pool_sets.object(&key)?.status.wanted.clone()));

    let claims = waiting_for(&cache.pending_claims, scope, is_fleet).into_iter();
    let of_claims = claims.filter_map(|key| wanted_by_claim(cache, cache.claims.object(&key)?, now));

    let mut smallest = Amounts::new();
    for (key, more) in of_pools.chain(of_claims).flatten() {
        smallest
            .entry(key)
            .and_modify(|old| *old = more.min(*old))
            .or_insert(more);
    }
    smallest
}

/// Returns the unit of each limit that `tenants` could use. It is the largest machine that still fits, so that a share
/// is enough for any of them.
fn units(cache: &NodesCache, whole: &Occupancy, totals: &Totals, tenants: &BTreeSet<ObjectRef>) -> Amounts {
    let free = growth(&totals.used, &totals.limits);
    let sizes = tenants.iter().filter_map(|key| possible_amounts(cache, whole, key));

    let mut units = Amounts::new();
    for (name, size) in sizes.flatten() {
        let fits = size <= amount(&free, &name);
        let unit = units.entry(name).or_insert(Quantity::ONE);
        if fits {
            *unit = size.max(*unit);
        }
    }
    units
}

/// Returns the transaction that adjusts the allowances in `scope`.
fn rebalance(cache: &NodesCache, scope: &str, now: Timestamp) -> Result<Vec<Op>, ObjectError> {
    let whole = cache.occupancy(now);
    let totals = totals(cache, &whole, scope);

    let mut tenants = BTreeSet::new();
    let mut needs = Needs::default();
    if !totals.limits.is_empty() {
        if scope == PLATFORM_NAMESPACE {
            tenants.extend(cache.stores.object_refs());
        } else {
            tenants.extend(cache.stores.refs_in(scope).cloned());
        }
        needs.units = units(cache, &whole, &totals, &tenants);
        needs.waiting = requests(cache, scope, now);
    }

    let mut count = count(cache, &whole, scope, &tenants);
    count.unchanged = count_preconditions(cache, scope);

    let possible = needs.units.keys().chain(needs.waiting.keys());
    let possible = possible.map(|name| (name.clone(), Quantity::ZERO));
    count.add("future machines", &Holding::unowned(possible.collect()));

    Ledger::new(count, cache.allowances_in(scope)).rebalance(&needs, now)
}

/// Reconciler of the allowances of one registry. Its keys are namespaces.
pub(crate) struct Allowances;

#[async_trait]
impl Reconciler for Allowances {
    type Cache = NodesCache;
    type Key = String;
    type Step = Result<Vec<Op>, ObjectError>;

    const NAME: &'static str = "node_allowances";
    const MAX_HOT_LOOP_DELAY: Duration = Duration::from_secs(1);

    fn affected_keys(&self, cache: &NodesCache, change: &Change) -> Vec<String> {
        let namespace = match change {
            Change::Tenant(key) | Change::Pools(key) | Change::Claim(key) => &key.namespace,
            Change::Allocation { namespace, .. } => namespace,
            Change::All => return self.keys(cache),
            Change::Environment(_) | Change::Provider(_) | Change::TypeStatus(_) => return Vec::new(),
        };
        let scopes = [namespace.as_str(), PLATFORM_NAMESPACE].into_iter();
        scopes
            .filter(|scope| !cache.allowances_in(scope).is_undivided())
            .map(str::to_owned)
            .collect()
    }

    fn keys(&self, cache: &NodesCache) -> Vec<String> {
        let mut keys = BTreeSet::from_iter(cache.allowances.namespaces(Class::Nodes));
        if cache.registry.is_some() {
            keys.extend(cache.tenants_with_nodes().into_iter().map(|key| key.namespace));
            keys.insert(PLATFORM_NAMESPACE.to_owned());
        }
        keys.into_iter().collect()
    }

    fn scanned_objects(&self, cache: &NodesCache, scope: &String) -> usize {
        if scope == PLATFORM_NAMESPACE {
            cache.claims.iter().count() + cache.stores.iter().count()
        } else {
            cache.claims.refs_in(scope).count()
        }
    }

    fn plan(&self, cache: &NodesCache, scope: &String, now: Timestamp) -> Plan<Self::Step> {
        cache.plan_if_settled(now, || {
            let ops = rebalance(cache, scope, now);
            let times = [
                cache.occupancy(now).next_change(),
                cache.allowances_in(scope).next_step(now),
            ];
            let plan = Plan::converged().with_requeue(times.into_iter().flatten().min());
            if ops.as_ref().is_ok_and(Vec::is_empty) {
                plan
            } else {
                plan.then("the demand for machines has changed", ops)
            }
        })
    }

    async fn step(&self, ctx: &StepCtx, ops: &Self::Step) -> Result<StepOutcome, StepError> {
        ctx.commit(ops.clone()?).await
    }
}
