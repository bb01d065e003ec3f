//! The `node_pools` controller: commits what the planner in `hanse-autoscaler` decides for each tenant cluster.

mod pauses;

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::kinds::{NODE_CLAIMS, NODE_OBSERVATIONS, NODE_POOL_SETS};
use hanse_api::name::LABEL_MAX;
use hanse_api::nodes::claim::{FINALIZER, POOL_NAME_SEPARATOR, SCHEDULED};
use hanse_api::nodes::power::PowerState;
use hanse_api::nodes::{Labels, NodeClaim, NodePoolSet};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_autoscaler::{Input, NewClaim, Reboot, ReleasedClaim, TenantState};
use hanse_base::clock::SharedClock;
use hanse_controller::{ObjectRef, Plan, Reconciler, Scope, StepCtx, StepError, StepOutcome};
use parking_lot::Mutex;
use serde_json::json;

use self::pauses::PlanPauses;
use crate::cache::{Change, NodesCache, all, is_blocked, tenant_of, waiting_for};
use crate::limits::allocation_guard::AllocationGuard;
use crate::limits::allowances::Budget;
use crate::release::mark_deleted;
use crate::transaction::{self, MAX_WRITES, Write};

/// Length of the random suffix of a claim's name.
const SUFFIX_LEN: usize = 6;

/// Reconciler of the pools of the tenant clusters in one scope.
pub struct Pools {
    scope: Scope,
    clock: SharedClock,
    pauses: Mutex<PlanPauses>,
}

impl Pools {
    pub(crate) fn new(scope: Scope, clock: SharedClock) -> Self {
        let pauses = Mutex::default();
        Self { scope, clock, pauses }
    }

    /// Plans the pools of a tenant cluster, unless it is pausing after a slow plan.
    fn plan_paced(&self, cache: &NodesCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let started = self.clock.mono();
        let mut pauses = self.pauses.lock();
        if let Some(remaining) = pauses.remaining(key, started) {
            // A timestamp has whole milliseconds.
            return Plan::requeue(now.plus(remaining + Duration::from_millis(1)));
        }
        let plan = plan_pools(cache, key, now);
        pauses.record(key, started, self.clock.mono());
        plan.unwrap_or_else(Plan::converged)
    }
}

/// A step for one tenant cluster.
#[derive(Debug)]
pub struct Step(Effect);

#[derive(Debug)]
enum Effect {
    /// Writes that do not depend on each other.
    Commit(Vec<Write>),
    Allocate(Box<Allocate>),
}

/// New claims, which are committed in batches as long as nothing else is allocated within their limits.
#[derive(Debug)]
struct Allocate {
    /// The claims, without their names.
    batches: Vec<Vec<NodeClaim>>,
    /// The store group of the regional registry in which they are created, if any.
    registry: Option<u32>,
    guard: AllocationGuard,
}

#[async_trait]
impl Reconciler for Pools {
    type Cache = NodesCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "node_pools";
    const CONCURRENCY: usize = 32;

    fn affected_keys(&self, cache: &NodesCache, change: &Change) -> Vec<ObjectRef> {
        match change {
            Change::Tenant(key) | Change::Pools(key) => vec![key.clone()],
            Change::Allocation { namespace, is_shared } => {
                let mut keys = waiting_for(&cache.blocked_tenants, namespace, *is_shared);
                if *is_shared {
                    // Reservations may now take other claims.
                    for reclaim in cache.occupancy(self.clock.wall()).reclaims() {
                        let claim = ObjectRef::new(&reclaim.namespace, &reclaim.name);
                        keys.extend(cache.claims.object(&claim).and_then(tenant_of));
                    }
                }
                keys
            }
            Change::All => self.keys(cache),
            Change::Claim(_) | Change::Environment(_) | Change::Provider(_) | Change::TypeStatus(_) => Vec::new(),
        }
    }

    fn keys(&self, cache: &NodesCache) -> Vec<ObjectRef> {
        cache.tenants_with_nodes()
    }

    fn plan(&self, cache: &NodesCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        cache.plan_if_settled(now, || {
            if cache.scope_of(key) != self.scope || !cache.reconciles(key) {
                return Plan::converged();
            }
            if let Some(deadline) = cache.report_awaited_until(key, now) {
                return Plan::requeue(deadline);
            }
            if let Some((summary, revision)) = cache.summary_for_sleep(key) {
                let writes = vec![Write::put(&summary, Some(revision))];
                return Plan::one("its report is no longer needed", Step(Effect::Commit(writes)));
            }
            match cache.is_tenant_gone(key) {
                true => plan_removal(cache, key),
                false if cache.has_unreadable_nodes(key) => Plan::converged(),
                false => self.plan_paced(cache, key, now),
            }
        })
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match &step.0 {
            Effect::Commit(writes) => transaction::commit_each(ctx, writes).await,
            Effect::Allocate(allocate) => create_claims(ctx, allocate).await,
        }
    }
}

/// Plans the removal of a tenant cluster's pool status and report. Its claims release themselves.
fn plan_removal(cache: &NodesCache, key: &ObjectRef) -> Plan<Step> {
    let revisions = [
        (NODE_POOL_SETS, cache.pool_sets.get(key).map(|set| set.revision)),
        (NODE_OBSERVATIONS, cache.observations.get(key).map(|o| o.revision)),
    ];
    let existing = revisions
        .into_iter()
        .filter_map(|(kind, revision)| Some((kind, revision?)));
    let writes = Vec::from_iter(existing.map(|(kind, revision)| Write::delete(key.key(kind), revision)));
    if writes.is_empty() {
        Plan::converged()
    } else {
        Plan::one("it has no private nodes any more", Step(Effect::Commit(writes)))
    }
}

/// Runs the planner. Returns `None` if its input is incomplete.
fn plan_pools(cache: &NodesCache, key: &ObjectRef, now: Timestamp) -> Option<Plan<Step>> {
    let tenant = cache.tenant(key).filter(|t| t.has_valid_pools || t.is_asleep)?;
    let claims = cache.claims_of(key, tenant);
    if tenant.private_nodes.is_none() && claims.is_empty() {
        return Some(plan_removal(cache, key));
    }

    let cached = cache.pool_sets.get(key);
    let new = || NodePoolSet::new(&NODE_POOL_SETS, &key.namespace, &key.name, ());
    let mut pool_set = cached.map_or_else(new, |cached| NodePoolSet::clone(&cached.object));
    let region = cache.region_of(key)?;
    let budget = Budget::new(cache, &key.namespace, now);
    let state = if tenant.is_asleep {
        TenantState::Asleep
    } else if tenant.private_nodes.is_none() {
        TenantState::WithoutPrivateNodes
    } else {
        TenantState::Awake
    };

    let input = Input {
        now,
        tenant_name: &key.name,
        tenant_uid: &tenant.uid,
        state,
        region,
        project: cache.project(&key.namespace)?,
        pools: tenant
            .private_nodes
            .as_ref()
            .map_or(&[][..], |settings| &settings.pools),
        settings: &tenant.settings,
        claims: &claims,
        report: cache.report(key),
        previous: &pool_set.status,
        types: &cache.launchable_types(),
        profiles: &all(&cache.profiles),
        occupancy: &budget.occupancy(),
        pod_quota: &crate::limits::pod_quota::of_tenant(cache, key).unwrap_or_default(),
    };
    let planned = plan_within(&budget, &input);

    let mut plan = Plan::converged().with_requeue(planned.replan_at);
    // Compare as stored, where times have no fractions of seconds.
    if cached.is_none() || json!(pool_set.status) != json!(planned.status) {
        pool_set.status = planned.status;
        let write = Write::put(&pool_set, cached.map(|c| c.revision));
        plan = plan.then("the pools have changed", Step(Effect::Commit(vec![write])));
    }

    // The planner may list a claim again with an earlier deadline, and it can be written only once.
    let releases = BTreeMap::from_iter(planned.release.iter().map(|released| (&released.name, released)));
    let reboots = planned.reboot.iter().filter(|one| !releases.contains_key(&one.name));
    let mut writes = Vec::from_iter(reboots.filter_map(|one| reboot(cache, key, one, now)));
    writes.extend(releases.values().filter_map(|one| release(cache, key, one, now)));
    if !writes.is_empty() {
        plan = plan.then("nodes are released or rebooted", Step(Effect::Commit(writes)));
    }

    if !planned.create.is_empty() {
        let allocate = allocation(cache, key, region, planned.create, now);
        plan = plan.then("the pools need more nodes", Step(Effect::Allocate(Box::new(allocate))));
    }

    let writes = Vec::from_iter(planned.adopt.into_iter().filter_map(|claim| adopt(cache, key, claim)));
    if releases.is_empty() && !writes.is_empty() {
        plan = plan.then("claims lack their settings", Step(Effect::Commit(writes)));
    }
    Some(plan)
}

/// Runs the planner, and records in the status what it would claim next with a larger allowance.
fn plan_within(budget: &Budget<'_>, input: &Input<'_>) -> hanse_autoscaler::Plan {
    let mut planned = hanse_autoscaler::plan(input);
    if !planned.create.is_empty() {
        // The status is committed first, and the allowance must stay until the claims exist.
        planned.status.wanted.clone_from(&input.previous.wanted);
    } else if is_blocked(&planned.status) || planned.status.rollout.blocked > 0 {
        planned.status.wanted = budget.wanted(|occupancy| {
            let groups = hanse_autoscaler::plan(&Input { occupancy, ..*input }).create;
            let first = groups.into_iter().take(1).flatten();
            first
                .filter_map(|new| Some((new.spec, new.status.allocation?)))
                .collect()
        });
    }
    planned
}

fn adopt(cache: &NodesCache, tenant: &ObjectRef, (name, aspects): (String, Labels)) -> Option<Write> {
    let cached = cache.claims.get(&ObjectRef::new(&tenant.namespace, &name))?;
    let mut claim = NodeClaim::clone(&cached.object);
    claim.status.created_from = aspects;
    Some(Write::put(&claim, Some(cached.revision)))
}

fn reboot(cache: &NodesCache, tenant: &ObjectRef, reboot: &Reboot, now: Timestamp) -> Option<Write> {
    let cached = cache.claims.get(&ObjectRef::new(&tenant.namespace, &reboot.name))?;
    let mut claim = NodeClaim::clone(&cached.object);
    let status = &mut claim.status;
    status.fault = reboot.fault.clone();
    status.rebooted_at = Some(now);
    status.power.state = PowerState::Draining;
    status.power.deadline = Some(reboot.deadline);
    Some(Write::put(&claim, Some(cached.revision)))
}

fn release(cache: &NodesCache, tenant: &ObjectRef, released: &ReleasedClaim, now: Timestamp) -> Option<Write> {
    let cached = cache.claims.get(&ObjectRef::new(&tenant.namespace, &released.name))?;
    let mut claim = NodeClaim::clone(&cached.object);
    mark_deleted(&mut claim, released.release.clone(), now);
    (claim != *cached.object).then(|| Write::put_or_remove(&claim, cached.revision))
}

fn allocation(
    cache: &NodesCache,
    key: &ObjectRef,
    region: &str,
    groups: Vec<Vec<NewClaim>>,
    now: Timestamp,
) -> Allocate {
    let to_claim = |new: NewClaim| {
        let mut claim = NodeClaim::new(&NODE_CLAIMS, &key.namespace, "", new.spec);
        claim.status = new.status;
        claim.metadata.finalizers.push(FINALIZER.to_owned());

        let status = &mut claim.status;
        status.coordinator = region.to_owned();
        status.phase = "Provisioning".to_owned();
        // The controller of claims may not get to it at once.
        status.billed_since = Some(now);
        let message = format!("pool {} has chosen its node type", status.pool);
        status
            .conditions
            .set(Condition::yes(SCHEDULED, SCHEDULED, message), 1, now);
        claim
    };

    let groups = groups
        .into_iter()
        .map(|group| group.into_iter().map(to_claim).collect::<Vec<_>>());
    let batches = batches(groups);
    let guard = AllocationGuard::new(cache, &key.namespace, &Vec::from_iter(batches.iter().flatten()));
    Allocate {
        batches,
        registry: cache.registry,
        guard,
    }
}

/// Packs groups into commits. A group is split only if it is larger than a commit. If the rest of such a gang is then
/// lost, the planner completes it or releases it.
fn batches<T: Clone>(groups: impl Iterator<Item = Vec<T>>) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    for group in groups {
        for part in group.chunks(MAX_WRITES) {
            match batches.last_mut().filter(|last| last.len() + part.len() <= MAX_WRITES) {
                Some(last) => last.extend_from_slice(part),
                None => batches.push(part.to_vec()),
            }
        }
    }
    batches
}

/// Returns the name of a pool's claim. It is a DNS label, because it becomes the host name of the node.
///
/// A registry does not see the new claims of the others, so a regional one appends its ID.
fn claim_name(tenant: &str, pool: &str, registry: Option<u32>, random: &str) -> String {
    let registry = registry.map(|id| id.to_string()).unwrap_or_default();
    let suffix = format!("{POOL_NAME_SEPARATOR}{random:.SUFFIX_LEN$}{registry}");

    let prefix: String = format!("{tenant}-{pool}")
        .chars()
        .take(LABEL_MAX - suffix.len())
        .collect();
    format!("{}{suffix}", prefix.replace('.', "-").trim_end_matches('-'))
}

async fn create_claims(ctx: &StepCtx, allocate: &Allocate) -> Result<StepOutcome, StepError> {
    let mut guard = allocate.guard.clone();
    let mut outcome = StepOutcome::Done;
    for batch in &allocate.batches {
        let mut writes = guard.writes();
        for claim in batch {
            let mut claim = claim.clone();
            claim.metadata.name = claim_name(
                &claim.spec.v_cluster_ref,
                &claim.status.pool,
                allocate.registry,
                &ctx.rng.uuid(),
            );
            writes.push(Write::put(&claim, None));
        }
        outcome = transaction::commit(ctx, &writes).await?;
        if let StepOutcome::Committed(commit) = &outcome {
            guard.committed(commit.revision);
        }
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_group_that_exceeds_a_commit_is_split() {
        let groups = [1, 1, MAX_WRITES - 1, 1, MAX_WRITES + 2, 3].map(|size| vec![(); size]);
        let sizes = Vec::from_iter(batches(groups.into_iter()).iter().map(Vec::len));
        assert_eq!(sizes, [2, MAX_WRITES, MAX_WRITES, 5]);
    }

    #[test]
    fn claim_names_are_dns_labels_that_differ_between_registries() {
        assert_eq!(claim_name("train", "gpu", None, "0a1b2c3d"), "train-gpu--0a1b2c");
        assert_eq!(claim_name("train", "gpu", Some(3), "0a1b2c3d"), "train-gpu--0a1b2c3");

        let long = claim_name(&"t".repeat(55), &"p".repeat(63), Some(u32::MAX), "0a1b2c3d");
        assert_eq!(hanse_api::name::check_label(&long), Ok(()));
    }
}
