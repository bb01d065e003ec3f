//! The `node_claims` controller: takes each claim from its creation to the release of its machine. `lifecycle` has the
//! rules, and this module gathers their inputs and carries out their decisions.

mod lifecycle;
mod quarantine;
#[cfg(test)]
mod tests;

use std::time::Duration;

use async_trait::async_trait;
use hanse_api::kinds::{NODE_CLAIMS, NODE_ENVIRONMENTS};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::claim::{Allocation, FINALIZER, LAUNCHED, TERMINATING};
use hanse_api::nodes::properties::chosen;
use hanse_api::nodes::{NodeClaim, NodeEnvironment, NodeType};
use hanse_api::{Conditions, ObjectMeta, Timestamp};
use hanse_autoscaler::{Blocker, choose_type};
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, key_of};

use crate::cache::{Change, NodesCache, tenant_of, waiting_for};
use crate::credentials;
use crate::limits::allocation_guard::AllocationGuard;
use crate::limits::allowances::Budget;
use crate::provider_calls::attempt::Verb;
use crate::provider_calls::runner::{Action, Job, Operations, Task};
use crate::release::{drain_deadline, is_releasing};
use crate::transaction::{self, Write};
use lifecycle::{Decision, Environment, Inputs, Node};

/// Time for which a node type is not chosen after its provider had no capacity. It is Karpenter's.
const UNAVAILABLE_PERIOD: Duration = Duration::from_secs(180);
/// Number of projects for which a node type can be unavailable, before it is unavailable for all.
const MAX_PAUSED_PROJECTS: usize = 64;

/// Returns true if a provider may be creating or deleting the machine of `claim`.
pub fn is_in_transit(claim: &NodeClaim) -> bool {
    let conditions = &claim.status.conditions;
    claim.status.allocation.is_some() && (!conditions.is_true(LAUNCHED) || conditions.is_true(TERMINATING))
}

/// Reconciler of the claims of one scope.
pub struct Claims {
    pub(crate) operations: Operations,
}

/// A step for one claim.
#[derive(Debug)]
pub struct Step(Effect);

#[derive(Debug)]
enum Effect {
    Commit {
        writes: Vec<Write>,
        /// The claim, if its machine is gone. Its credential is deleted, and its log goes with its finalizer.
        released: Option<Box<ObjectMeta>>,
    },
    Operate(ObjectRef, Action),
}

#[async_trait]
impl Reconciler for Claims {
    type Cache = NodesCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "node_claims";
    const CONCURRENCY: usize = 64;

    fn affected_keys(&self, cache: &NodesCache, change: &Change) -> Vec<ObjectRef> {
        match change {
            Change::Claim(key) => vec![key.clone()],
            Change::Tenant(tenant) => cache.claims_naming(tenant),
            Change::Environment(environment) => {
                let may_wait = |claim: &NodeClaim| matches!(claim.status.phase.as_str(), "Pending" | "Provisioning");
                let keys = cache.claims.refs_in(&environment.namespace);
                keys.filter(|key| cache.claims.object(key).is_some_and(may_wait))
                    .cloned()
                    .collect()
            }
            Change::Allocation { namespace, is_shared } => waiting_for(&cache.pending_claims, namespace, *is_shared),
            Change::All => self.keys(cache),
            Change::Pools(_) | Change::Provider(_) | Change::TypeStatus(_) => Vec::new(),
        }
    }

    fn keys(&self, cache: &NodesCache) -> Vec<ObjectRef> {
        [cache.claims.object_refs(), self.operations.keys()].concat()
    }

    fn plan(&self, cache: &NodesCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        cache.plan_if_settled(now, || {
            let is_own = |cached: &&CachedObject<NodeClaim>| {
                cache.scope(&cached.object.status.coordinator) == *self.operations.scope()
                    && cache.reconciles_claim(&cached.object)
            };
            match cache.claims.get(key).filter(is_own) {
                Some(cached) => self.plan_claim(cache, key, cached, now),
                None => self.operate(key, None),
            }
        })
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match &step.0 {
            Effect::Operate(key, action) => self.operations.apply(key, action).await,
            Effect::Commit { writes, released } => {
                let mut ops = transaction::to_ops(ctx, writes).await?;
                if let Some(meta) = released {
                    let credential = credentials::delete_ops(&ctx.objects, &meta.uid).await;
                    ops.extend(credential?);
                    if !meta.finalizers.iter().any(|name| name == FINALIZER) {
                        ops.extend(transaction::delete_log(ctx, meta).await?);
                    }
                }
                ctx.commit(ops).await
            }
        }
    }
}

impl Claims {
    fn plan_claim(
        &self,
        cache: &NodesCache,
        key: &ObjectRef,
        cached: &CachedObject<NodeClaim>,
        now: Timestamp,
    ) -> Plan<Step> {
        let claim = cached.object.as_ref();
        let guard = tenant_of(claim).and_then(|tenant| cache.handover_guard(&tenant));

        if let Some(old) = cache.credentials.get_by_name(&claim.metadata.uid)
            && claim.metadata.deletion_timestamp.is_none()
            && let Some(new) = credentials::with_requested_key(&old.object, &claim.status.tenant_uid)
        {
            let writes = Vec::from_iter(guard.into_iter().chain([Write::put(&new, Some(old.revision))]));
            return Plan::one("register the key", Step(Effect::Commit { writes, released: None }));
        }
        if let Some(deadline) = tenant_of(claim).and_then(|tenant| cache.report_awaited_until(&tenant, now)) {
            return Plan::requeue(deadline);
        }

        let allocate = |region: &str| allocate(cache, key, claim, region, now);
        let inputs = Inputs {
            finished: self.operations.finished(key),
            ..inputs(cache, key, claim, now, &allocate)
        };
        let mut decision = lifecycle::decide(claim, &inputs);

        // The handover waits for the provider call, so that two coordinators never work on one machine.
        if let Some(region) = inputs
            .owner
            .moved_to(&claim.status.tenant_uid, &claim.status.coordinator)
            && self.operations.is_idle(key)
        {
            region.clone_into(&mut decision.claim.status.coordinator);
        }

        let mut writes = writes_for(cache, cached, &decision, now);
        if !writes.is_empty() {
            writes.extend(guard);
            let reason = format!("the claim is {}", decision.claim.status.phase);
            let released = decision.is_released.then(|| Box::new(decision.claim.metadata));
            return Plan::one(reason, Step(Effect::Commit { writes, released }));
        }

        let job = decision.call.map(|call| Job {
            provider: claim.spec.provider_ref.clone(),
            task: match call.verb {
                Verb::Create => Task::CreateMachine(cached.object.clone()),
                Verb::Delete => Task::DeleteMachine,
                Verb::Power(on) => Task::Power(on),
            },
            call,
            precondition: Write::require(key.key(NODE_CLAIMS), cached.revision),
            tenant: tenant_of(claim).zip(guard),
        });

        // A claim that waits for a node type may get one when a pause or a reservation ends.
        let is_waiting = claim.status.phase == "Pending" && !is_releasing(claim);
        let next_change = if is_waiting {
            cache.occupancy(now).next_change()
        } else {
            None
        };
        let requeue_at = decision.requeue_at.into_iter().chain(next_change).min();
        self.operate(key, job).with_requeue(requeue_at)
    }

    fn operate(&self, key: &ObjectRef, job: Option<Job>) -> Plan<Step> {
        match self.operations.action_for(key, job) {
            Some(action) => Plan::one("the provider call changes", Step(Effect::Operate(key.clone(), action))),
            None => Plan::converged(),
        }
    }
}

/// Returns what the cache says about a claim.
fn inputs<'a>(
    cache: &'a NodesCache,
    key: &ObjectRef,
    claim: &NodeClaim,
    now: Timestamp,
    allocate: &'a dyn Fn(&str) -> Result<Allocation, Blocker>,
) -> Inputs<'a> {
    let tenant = tenant_of(claim);
    let node = match tenant.as_ref().and_then(|tenant| cache.report(tenant)) {
        Some(report) => match report.nodes.binary_search_by(|node| node.name.cmp(&key.name)) {
            Ok(index) => Node::Present(&report.nodes[index]),
            Err(_) => Node::Absent,
        },
        None => Node::Unknown,
    };

    let environment = if !needs_environment(cache, claim) {
        Environment::NotNeeded
    } else if let Some(found) = cache.environment_of(claim) {
        Environment::Found(&found.object)
    } else {
        Environment::Missing
    };

    let settings = tenant.and_then(|tenant| cache.tenant(&tenant)?.private_nodes.as_ref());
    let credential = cache.credentials.get_by_name(&claim.metadata.uid);
    let unused = credential.filter(|credential| credential.object.spec.key_sha256.is_empty());
    Inputs {
        now,
        owner: cache.owner(&key.namespace, &claim.spec.v_cluster_ref, &claim.status.tenant_uid),
        node,
        environment,
        profile: cache.profile_of(claim),
        startup_taints: crate::agent_calls::intent::startup_taints(cache, claim),
        drain_deadline: drain_deadline(claim, settings),
        token_expires: unused.map(|credential| credential.object.spec.expires),
        finished: None,
        allocate,
    }
}

/// Returns true if a claim has no environment yet, and its provider has a module for one.
fn needs_environment(cache: &NodesCache, claim: &NodeClaim) -> bool {
    let provider = cache.providers.get_by_name(&claim.spec.provider_ref);
    let terraform = provider.and_then(|provider| provider.object.spec.terraform.as_ref());
    let template = terraform.and_then(|terraform| terraform.node_environment_template.as_ref());
    claim.status.environment_uid.is_empty()
        && template.is_some_and(|template| template.module().is_some() || template.kubernetes.is_some())
}

/// Chooses the node type of a claim that a user created.
fn allocate(
    cache: &NodesCache,
    key: &ObjectRef,
    claim: &NodeClaim,
    region: &str,
    now: Timestamp,
) -> Result<Allocation, Blocker> {
    let project = cache.project(&key.namespace).ok_or_else(|| Blocker {
        reason: "ProjectUnreadable",
        message: "the project cannot be decoded; ask an administrator to repair it".to_owned(),
    })?;
    choose_type(
        &claim.spec,
        region,
        project,
        &cache.launchable_types(),
        &Budget::new(cache, &key.namespace, now).occupancy(),
    )
}

/// Returns the commit for a decision. It is empty if nothing changes.
fn writes_for(cache: &NodesCache, cached: &CachedObject<NodeClaim>, decision: &Decision, now: Timestamp) -> Vec<Write> {
    let before = cached.object.as_ref();
    let after = &decision.claim;
    let mut writes = Vec::new();
    if before != after {
        writes.push(Write::put_or_remove(after, cached.revision));

        let mut events = decision.events.clone();
        let has_fault = !before.status.fault.is_empty() || !after.status.fault.is_empty();
        if has_fault && let Some(old) = cache.providers.get_by_name(&after.spec.provider_ref) {
            let mut provider = old.object.as_ref().clone();
            events.extend(quarantine::update(&mut provider, before, after, now));
            if cache.registry.is_some() {
                quarantine::mark_unreported(&mut provider, &old.object);
            }
            if provider != *old.object {
                writes.push(Write::put(&provider, Some(old.revision)));
            }
        }
        writes.push(Write::events(NODE_CLAIMS, &after.metadata, &events));
    } else if let Some(machine) = &decision.environment_for {
        let mut allocated = after.clone();
        allocated.status.allocation = Some(machine.clone());
        writes.push(Write::put(&new_environment(cache, &allocated), None));
    }

    if before.status.allocation.is_none() && after.status.allocation.is_some() {
        writes.extend(AllocationGuard::new(cache, after.namespace(), &[after]).writes());
    }
    if before.status.environment_uid.is_empty()
        && !after.status.environment_uid.is_empty()
        && let Some(environment) = cache.environment_of(after)
    {
        // Its controller must see this claim before it releases the environment.
        writes.push(Write::require(key_of(&environment.object), environment.revision));
    }

    if let Some(cached) = (decision.exhausted_type.as_ref()).and_then(|name| cache.types.get_by_name(name))
        && let Some(node_type) = paused(cache, &cached.object, after, now)
    {
        writes.push(Write::put(&node_type, Some(cached.revision)));
    }
    writes
}

/// Returns a node type as it is after its provider had no capacity for `claim`, or `None` if it is paused already.
fn paused(cache: &NodesCache, before: &NodeType, claim: &NodeClaim, now: Timestamp) -> Option<NodeType> {
    let project = project_of_namespace(claim.metadata.namespace.as_deref()?)?;
    if before.status.unavailable_for(project) > Some(now) {
        return None;
    }
    let mut node_type = before.clone();
    let until = now.plus(UNAVAILABLE_PERIOD);
    let status = &mut node_type.status;
    // A region has no other controller that ends its pauses.
    status.unavailable_for_projects.retain(|_, end| *end > now);

    // A member who names a zone that is sold out must not close the type for other projects.
    // Nor must a project for which Metal3 has no host, because the free ones still hold the data of others.
    let provider = cache.providers.get_by_name(&claim.spec.provider_ref);
    let is_plain = claim.spec.properties.is_empty() && before.spec.open_properties.is_empty();
    let affects_all = is_plain && provider.is_none_or(|p| p.object.spec.metal3.is_none());
    if affects_all || status.unavailable_for_projects.len() >= MAX_PAUSED_PROJECTS {
        status.unavailable_until = Some(until);
    } else {
        status.unavailable_for_projects.insert(project.to_owned(), until);
    }
    Some(node_type)
}

/// Returns the environment for the first claim of a tenant cluster and provider. It has that claim's properties.
fn new_environment(cache: &NodesCache, claim: &NodeClaim) -> NodeEnvironment {
    let provider = &claim.spec.provider_ref;
    let tenant = &claim.spec.v_cluster_ref;
    let name = if tenant.is_empty() {
        provider.clone()
    } else {
        format!("{tenant}.{provider}")
    };

    let namespace = claim.metadata.namespace.clone().unwrap_or_default();
    let mut environment = NodeEnvironment::new(&NODE_ENVIRONMENTS, &namespace, name, Default::default());
    environment.spec.provider_ref.clone_from(provider);
    environment.spec.v_cluster_ref.clone_from(tenant);
    if let Some(provider) = cache.providers.get_by_name(provider) {
        environment.spec.properties = chosen(&provider.object, claim);
    }
    environment.status.tenant_uid.clone_from(&claim.status.tenant_uid);
    environment
}
