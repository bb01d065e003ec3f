//! The `node_environments` controller: creates what the machines of one tenant cluster and provider share, and releases
//! it after the last of them.

use std::time::Duration;

use async_trait::async_trait;
use hanse_api::condition::{clip, quote};
use hanse_api::event::Notice;
use hanse_api::kinds::NODE_ENVIRONMENTS;
use hanse_api::nodes::NodeEnvironment;
use hanse_api::nodes::claim::FINALIZER;
use hanse_api::{Condition, Conditions, ObjectMeta, Timestamp};
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_providers::ProviderError;

use crate::cache::{Change, NodesCache, Owner};
use crate::provider_calls::attempt::{Call, MAX_ATTEMPTS, Outcome, Verb, retry_delay};
use crate::provider_calls::runner::{Action, Job, Operations, Task};
use crate::transaction::{self, Write};

/// Condition: the provider has created the environment.
const PROVISIONED: &str = "Provisioned";
/// Time for which a failed environment and its log are kept. The next claim after that creates a new one.
const FAILURE_RETENTION: Duration = Duration::from_secs(600);
/// Number of attempts to delete an environment's objects in its tenant cluster. Then they are left there, so that the
/// tenant cannot keep the infrastructure.
const OBJECT_DELETIONS: u32 = 2;

/// Everything besides the environment that its next version depends on.
struct Inputs<'a> {
    now: Timestamp,
    owner: Owner<'a>,
    /// False if its provider is being deleted, or is gone.
    has_provider: bool,
    /// True if its provider creates objects in its tenant cluster, and that is not running.
    lacks_tenant: bool,
    /// Number of the claims whose machines are in it, or may be because they cannot be decoded.
    machines: usize,
    finished: Option<(Call, Outcome)>,
}

/// Changes `environment` into its next version, and returns the call that should be running.
fn advance(environment: &mut NodeEnvironment, inputs: &Inputs<'_>) -> Option<Call> {
    let NodeEnvironment { metadata, status, .. } = environment;
    let is_due = status.retry_at.is_none_or(|time| time <= inputs.now);
    let is_obsolete = inputs.owner == Owner::Gone || !inputs.has_provider || (status.phase == "Failed" && is_due);
    if is_obsolete && metadata.deletion_timestamp.is_none() {
        metadata.deletion_timestamp = Some(inputs.now);
        metadata.deletion_grace_period_seconds = Some(0);
    }

    let is_deleted = metadata.deletion_timestamp.is_some();
    if !metadata.finalizers.iter().any(|name| name == FINALIZER) {
        if !is_deleted {
            bind(environment, inputs);
        }
        return None;
    }

    if is_deleted {
        release(environment, inputs)
    } else {
        create(environment, inputs)
    }
}

fn bind(environment: &mut NodeEnvironment, inputs: &Inputs<'_>) {
    let (uid, region) = match inputs.owner {
        Owner::Awake { uid, region } => (uid, region),
        Owner::Project => ("", ""),
        Owner::Unavailable | Owner::Asleep | Owner::Gone => {
            let message = "its tenant cluster is not running with private nodes; check spec.vClusterRef";
            return show(environment, inputs, "Pending", "TenantUnavailable", message);
        }
    };
    let status = &mut environment.status;
    status.tenant_uid = uid.to_owned();
    status.coordinator = region.to_owned();
    environment.metadata.finalizers.push(FINALIZER.to_owned());
    show(
        environment,
        inputs,
        "Pending",
        "Creating",
        "the provider is creating it",
    );
}

fn create(environment: &mut NodeEnvironment, inputs: &Inputs<'_>) -> Option<Call> {
    if environment.status.phase != "Pending" {
        return None;
    }

    if inputs.lacks_tenant {
        let message = "its tenant cluster is not running";
        show(environment, inputs, "Pending", "TenantUnavailable", message);
        return None;
    }
    let conditions = &environment.status.conditions;
    if conditions
        .iter()
        .any(|condition| condition.reason == "TenantUnavailable")
    {
        let message = "the provider is creating it";
        show(environment, inputs, "Pending", "Creating", message);
    }

    let error = match attempt(environment, inputs, Verb::Create) {
        Ok(Ok(_)) => {
            environment.status.attempts = 0;
            environment.status.retry_at = None;
            show(environment, inputs, "Available", PROVISIONED, "");
            return None;
        }
        Ok(Err(error)) => error,
        Err(call) => return call,
    };

    let text = error.to_string();
    let failures = count_failure(environment, inputs);
    if failures < MAX_ATTEMPTS && !matches!(error, ProviderError::Invalid(_)) {
        let message = format!(
            "attempt {failures} of {MAX_ATTEMPTS} failed: {}; see its log",
            quote(&text)
        );
        show(environment, inputs, "Pending", "Retrying", &message);
    } else {
        environment.status.retry_at = Some(inputs.now.plus(FAILURE_RETENTION));
        let remedy = "see its log, ask an administrator to check the NodeProvider, and delete it to try again";
        let message = format!("{}; {remedy}", quote(&text));
        show(environment, inputs, "Failed", "CreateFailed", &message);
    }
    None
}

fn release(environment: &mut NodeEnvironment, inputs: &Inputs<'_>) -> Option<Call> {
    if environment.status.phase != "Releasing" {
        environment.status.attempts = 0;
        environment.status.retry_at = None;
    }

    if inputs.machines > 0 {
        let message = "it is released after the machines in it; delete their claims";
        show(environment, inputs, "Releasing", "InUse", message);
        return None;
    }
    if environment.status.attempts == 0 {
        let message = "the provider is releasing it";
        show(environment, inputs, "Releasing", "Releasing", message);
    }

    match attempt(environment, inputs, Verb::Delete) {
        Ok(Ok(_)) => environment.metadata.finalizers.retain(|name| name != FINALIZER),
        Ok(Err(error)) => {
            count_failure(environment, inputs);
            let remedy = "it is retried; see its log, and ask an administrator to check the NodeProvider";
            let message = format!(
                "the provider cannot release it: {}; {remedy}",
                quote(&error.to_string())
            );
            show(environment, inputs, "Releasing", "ReleaseFailed", &message);
        }
        Err(call) => return call,
    }
    None
}

/// Returns the result of the current attempt. If there is none yet, fails with its call if that is due.
fn attempt<'a>(environment: &NodeEnvironment, inputs: &'a Inputs<'_>, verb: Verb) -> Result<&'a Outcome, Option<Call>> {
    let call = Call {
        uid: environment.metadata.uid.clone(),
        verb,
        attempt: environment.status.attempts,
    };
    match &inputs.finished {
        Some((finished, outcome)) if *finished == call => Ok(outcome),
        _ => Err((environment.status.retry_at.is_none_or(|time| time <= inputs.now)).then_some(call)),
    }
}

/// Schedules the next attempt, and returns the number of failures so far.
fn count_failure(environment: &mut NodeEnvironment, inputs: &Inputs<'_>) -> u32 {
    let status = &mut environment.status;
    status.attempts = status.attempts.saturating_add(1);
    status.retry_at = Some(inputs.now.plus(retry_delay(status.attempts)));
    status.attempts
}

fn show(environment: &mut NodeEnvironment, inputs: &Inputs<'_>, phase: &str, reason: &str, message: &str) {
    let generation = environment.metadata.generation;
    let status = &mut environment.status;
    let condition = Condition::new(PROVISIONED, phase == "Available", reason, message);
    status.conditions.set(condition, generation, inputs.now);
    status.phase = phase.to_owned();
    status.message = clip(message);
}

/// Returns the event for a change of an environment, if it has started to fail.
fn failure_event(before: &NodeEnvironment, after: &NodeEnvironment) -> Option<Notice> {
    let old = before.status.conditions.find(PROVISIONED);
    let new = after.status.conditions.find(PROVISIONED)?;
    let is_new_failure = after.status.attempts > 0 && old.is_none_or(|old| old.reason != new.reason);
    is_new_failure.then(|| Notice::warning(&new.reason, &new.message))
}

/// Reconciler of the environments of one scope.
pub struct Environments {
    pub(crate) operations: Operations,
}

/// A step for one environment.
#[derive(Debug)]
pub struct Step(Effect);

#[derive(Debug)]
enum Effect {
    /// The writes, and the environment if it is released, so that its log is deleted.
    Commit(Vec<Write>, Option<Box<ObjectMeta>>),
    Operate(ObjectRef, Action),
}

impl Environments {
    fn plan_environment(
        &self,
        cache: &NodesCache,
        key: &ObjectRef,
        cached: &CachedObject<NodeEnvironment>,
        now: Timestamp,
    ) -> Plan<Step> {
        let before = cached.object.as_ref();
        let provider = cache.providers.get_by_name(&before.spec.provider_ref);
        let users = cache
            .claims
            .of_namespace(&key.namespace)
            .map(|claim| &claim.object.status);
        let users = users.filter(|claim| claim.environment_uid == before.metadata.uid);
        let tenant = cache.running_tenant(before);
        let has_objects = provider.is_some_and(|provider| provider.object.spec.kubernetes_module().is_some());
        let inputs = Inputs {
            now,
            lacks_tenant: has_objects && tenant.is_none() && !before.spec.v_cluster_ref.is_empty(),
            owner: cache.owner(&key.namespace, &before.spec.v_cluster_ref, &before.status.tenant_uid),
            has_provider: provider.is_some_and(|provider| provider.object.metadata.deletion_timestamp.is_none()),
            machines: users.count() + cache.claims.unreadable_in(&key.namespace).count(),
            finished: self.operations.finished(key),
        };

        let mut after = before.clone();
        let call = advance(&mut after, &inputs);
        // The handover waits for the provider call, so that two coordinators never work on one environment.
        if let Some(region) = inputs
            .owner
            .moved_to(&before.status.tenant_uid, &before.status.coordinator)
            && self.operations.is_idle(key)
        {
            region.clone_into(&mut after.status.coordinator);
        }

        let owner = ObjectRef::new(&key.namespace, &before.spec.v_cluster_ref);
        let guard = cache.handover_guard(&owner);
        if after != *before {
            let mut writes = vec![Write::put_or_remove(&after, cached.revision)];
            writes.extend(guard);
            let event = failure_event(before, &after);
            writes.push(Write::events(NODE_ENVIRONMENTS, &after.metadata, event.as_slice()));
            let is_released = after.metadata.finalizers.len() < before.metadata.finalizers.len();
            let reason = format!("the environment is {}", after.status.phase);
            let released = is_released.then(|| Box::new(after.metadata));
            return Plan::one(reason, Step(Effect::Commit(writes, released)));
        }

        let job = call.map(|call| Job {
            provider: before.spec.provider_ref.clone(),
            task: match call.verb {
                Verb::Create | Verb::Power(_) => Task::CreateEnvironment(cached.object.clone(), tenant),
                Verb::Delete => Task::DeleteEnvironment(tenant.filter(|_| call.attempt < OBJECT_DELETIONS)),
            },
            call,
            precondition: Write::require(key.key(NODE_ENVIRONMENTS), cached.revision),
            tenant: guard.map(|guard| (owner, guard)),
        });
        let requeue_at = before.status.retry_at.filter(|time| *time > now);
        self.operate(key, job).with_requeue(requeue_at)
    }

    fn operate(&self, key: &ObjectRef, job: Option<Job>) -> Plan<Step> {
        match self.operations.action_for(key, job) {
            Some(action) => Plan::one("the provider call changes", Step(Effect::Operate(key.clone(), action))),
            None => Plan::converged(),
        }
    }
}

#[async_trait]
impl Reconciler for Environments {
    type Cache = NodesCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "node_environments";

    fn affected_keys(&self, cache: &NodesCache, change: &Change) -> Vec<ObjectRef> {
        let matching = |namespace: &str, is_affected: &dyn Fn(&NodeEnvironment) -> bool| -> Vec<ObjectRef> {
            let keys = cache.environments.refs_in(namespace);
            let affected = keys.filter(|key| cache.environments.object(key).is_some_and(is_affected));
            affected.cloned().collect()
        };
        match change {
            Change::Environment(key) => vec![key.clone()],
            Change::Tenant(tenant) => matching(&tenant.namespace, &|e| e.spec.v_cluster_ref == tenant.name),
            Change::Provider(name) => {
                let environments = cache.environments.iter();
                let own = environments.filter(|(_, cached)| cached.object.spec.provider_ref == *name);
                own.map(|(key, _)| key.clone()).collect()
            }
            Change::Allocation { namespace, .. } => matching(namespace, &|e| e.metadata.deletion_timestamp.is_some()),
            Change::All => self.keys(cache),
            Change::Pools(_) | Change::Claim(_) | Change::TypeStatus(_) => Vec::new(),
        }
    }

    fn keys(&self, cache: &NodesCache) -> Vec<ObjectRef> {
        [cache.environments.object_refs(), self.operations.keys()].concat()
    }

    fn plan(&self, cache: &NodesCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        cache.plan_if_settled(now, || {
            let is_own = |cached: &&CachedObject<NodeEnvironment>| {
                cache.scope(&cached.object.status.coordinator) == *self.operations.scope()
                    && cache.reconciles(&ObjectRef::new(&key.namespace, &cached.object.spec.v_cluster_ref))
            };
            match cache.environments.get(key).filter(is_own) {
                Some(cached) => self.plan_environment(cache, key, cached, now),
                None => self.operate(key, None),
            }
        })
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match &step.0 {
            Effect::Operate(key, action) => self.operations.apply(key, action).await,
            Effect::Commit(writes, released) => {
                let mut ops = transaction::to_ops(ctx, writes).await?;
                if let Some(meta) = released {
                    ops.extend(transaction::delete_log(ctx, meta).await?);
                }
                ctx.commit(ops).await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_providers::Machine;

    fn inputs(seconds: i64) -> Inputs<'static> {
        Inputs {
            now: Timestamp::from_millis(seconds * 1000),
            owner: Owner::Project,
            has_provider: true,
            lacks_tenant: false,
            machines: 0,
            finished: None,
        }
    }

    /// Runs the call that is due at `seconds`, and returns its verb.
    fn complete(environment: &mut NodeEnvironment, seconds: i64, outcome: Outcome) -> Verb {
        let mut inputs = inputs(seconds);
        let call = advance(environment, &inputs).expect("a call is due");
        inputs.finished = Some((call.clone(), outcome));
        assert_eq!(advance(environment, &inputs), None);
        call.verb
    }

    fn bound() -> NodeEnvironment {
        let mut environment = NodeEnvironment::default();
        assert_eq!(advance(&mut environment, &inputs(0)), None);
        assert_eq!(environment.metadata.finalizers, [FINALIZER]);
        environment
    }

    #[test]
    fn environment_is_released_only_after_its_machines() {
        let mut environment = bound();
        assert_eq!(complete(&mut environment, 0, Ok(Machine::default())), Verb::Create);
        assert_eq!(environment.status.phase, "Available");
        let gone = Inputs {
            owner: Owner::Gone,
            machines: 1,
            ..inputs(1)
        };
        assert_eq!(advance(&mut environment, &gone), None);
        assert_eq!(environment.status.conditions[0].reason, "InUse");
        assert_eq!(complete(&mut environment, 2, Ok(Machine::default())), Verb::Delete);
        assert!(environment.metadata.finalizers.is_empty());
    }

    #[test]
    fn failed_environment_is_kept_for_a_while_and_then_released() {
        let mut environment = bound();
        for attempt in 0..MAX_ATTEMPTS {
            assert_eq!(environment.status.phase, "Pending");
            let failure = Err(ProviderError::Failed("no network".into()));
            complete(&mut environment, i64::from(attempt) * 100, failure);
        }
        assert_eq!(advance(&mut environment, &inputs(999)), None);
        assert_eq!(environment.status.phase, "Failed");
        assert!(environment.status.message.starts_with("no network; "));
        assert_eq!(complete(&mut environment, 1000, Ok(Machine::default())), Verb::Delete);
    }

    #[test]
    fn creation_waits_for_the_tenant_but_release_does_not() {
        let mut environment = bound();
        let mut asleep = inputs(0);
        asleep.lacks_tenant = true;
        assert_eq!(advance(&mut environment, &asleep), None);
        assert_eq!(complete(&mut environment, 0, Ok(Machine::default())), Verb::Create);
        asleep.has_provider = false;
        assert_eq!(advance(&mut environment, &asleep).unwrap().verb, Verb::Delete);
    }
}
