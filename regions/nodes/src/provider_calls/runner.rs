//! Runs the calls to providers, which may take an hour, outside the steps of the controllers.
//!
//! There is at most one call per object. A call that is no longer wanted is cancelled, and the next one starts only
//! after it has ended. Its result stays in memory until the controller has committed it. If the result is lost with the
//! lease, the next coordinator repeats the call.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use hanse_api::kinds::PROJECT_SECRETS;
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::catalog::split_type_name;
use hanse_api::nodes::user_data::{MAX_BYTES, SECRET_KEY, render};
use hanse_api::nodes::{NodeClaim, NodeEnvironment};
use hanse_base::supervisor::TaskKind;
use hanse_controller::{ObjectRef, Scope, StepError, StepOutcome};
use hanse_providers::{
    EnvironmentRequest, Machine, MachineRequest, Operation, OperationLog, ProviderError, TenantHost,
};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::attempt::{Call, Outcome};
use super::context::Tenure;
use super::log::Log;
use super::records::store_error;
use crate::cache::Change;
use crate::credentials::PROVISIONED_TOKEN_LIFETIME;
use crate::transaction::{self, Write};

/// What a call asks of its provider.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    CreateMachine(Arc<NodeClaim>),
    DeleteMachine,
    Power(bool),
    CreateEnvironment(Arc<NodeEnvironment>, Option<TenantHost>),
    DeleteEnvironment(Option<TenantHost>),
    /// Deletes a machine that has no claim. Nothing waits for the result, and it has no provisioning log.
    DeleteOrphan,
}

impl Task {
    const fn name(&self) -> &'static str {
        match self {
            Self::CreateMachine(_) => "create",
            Self::DeleteMachine => "delete",
            Self::Power(true) => "power_on",
            Self::Power(false) => "power_off",
            Self::CreateEnvironment(..) => "create_environment",
            Self::DeleteEnvironment(_) => "delete_environment",
            Self::DeleteOrphan => "delete_orphan",
        }
    }

    /// Returns the change that tells the controller of `key` that the call has ended.
    fn change(&self, key: ObjectRef) -> Option<Change> {
        match self {
            Self::CreateMachine(_) | Self::DeleteMachine | Self::Power(_) => Some(Change::Claim(key)),
            Self::CreateEnvironment(..) | Self::DeleteEnvironment(_) => Some(Change::Environment(key)),
            Self::DeleteOrphan => None,
        }
    }
}

/// A call to start.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) provider: String,
    pub(crate) call: Call,
    pub(crate) task: Task,
    /// Checked together with the lease before the call starts, so that a stale cache starts none.
    pub(crate) precondition: Write,
    /// The tenant cluster, if it can pass to another registry, and the precondition that it has not.
    pub(crate) tenant: Option<(ObjectRef, Write)>,
}

/// A change to the call of one object.
#[derive(Debug)]
pub(crate) enum Action {
    Start(Box<Job>),
    /// Cancels the call, or forgets its result.
    Stop,
}

struct Entry {
    call: Call,
    cancel: CancellationToken,
    /// `None` while the call is queued or running.
    outcome: Option<Outcome>,
}

/// The calls of one controller under one lease.
#[derive(Clone)]
pub(crate) struct Operations {
    tenure: Arc<Tenure>,
    entries: Arc<Mutex<BTreeMap<ObjectRef, Entry>>>,
}

impl Operations {
    pub(crate) fn new(tenure: &Arc<Tenure>) -> Self {
        Self {
            tenure: Arc::clone(tenure),
            entries: Arc::default(),
        }
    }

    pub(crate) fn scope(&self) -> &Scope {
        &self.tenure.ctx.fence.scope
    }

    /// Returns the objects that have a call or a result.
    pub(crate) fn keys(&self) -> Vec<ObjectRef> {
        self.entries.lock().keys().cloned().collect()
    }

    /// Returns true if an object has no call, and no result that is still to be committed.
    pub(crate) fn is_idle(&self, key: &ObjectRef) -> bool {
        !self.entries.lock().contains_key(key)
    }

    /// Returns the call of `key` and its result, if it has ended.
    pub(crate) fn finished(&self, key: &ObjectRef) -> Option<(Call, Outcome)> {
        let entries = self.entries.lock();
        let entry = entries.get(key)?;
        Some((entry.call.clone(), entry.outcome.clone()?))
    }

    /// Returns what to do next so that `wanted` is the only call of `key`.
    pub(crate) fn action_for(&self, key: &ObjectRef, wanted: Option<Job>) -> Option<Action> {
        let start = |job| Action::Start(Box::new(job));
        match self.entries.lock().get(key) {
            None => wanted.map(start),
            Some(entry) if wanted.as_ref().is_some_and(|job| job.call == entry.call) => None,
            Some(entry) if entry.outcome.is_some() => Some(wanted.map_or(Action::Stop, start)),
            Some(entry) => (!entry.cancel.is_cancelled()).then_some(Action::Stop),
        }
    }

    /// Carries `action` out. The controller of `key` is notified when a call ends.
    pub(crate) async fn apply(&self, key: &ObjectRef, action: &Action) -> Result<StepOutcome, StepError> {
        let Action::Start(job) = action else {
            let mut entries = self.entries.lock();
            let running = entries.get(key).filter(|entry| entry.outcome.is_none());
            match running.map(|entry| entry.cancel.clone()) {
                Some(cancel) => cancel.cancel(),
                None => drop(entries.remove(key)),
            }
            // The call may have ended since the plan, and the next one is then due.
            return Ok(StepOutcome::Done);
        };

        // A handover either fails the precondition, or finds the call.
        let (tenant, guard) = job.tenant.clone().unzip();
        let tracked = tenant.map(|tenant| self.tenure.shared.track_call(tenant));
        let preconditions = Vec::from_iter(guard.into_iter().chain([job.precondition.clone()]));
        transaction::commit(&self.tenure.ctx, &preconditions).await?;
        self.spawn(key.clone(), Job::clone(job), tracked);
        Ok(StepOutcome::Converged)
    }

    fn spawn(&self, key: ObjectRef, job: Job, tracked: Option<Arc<()>>) {
        let cancel = self.tenure.cancel.child_token();
        let entry = Entry {
            call: job.call.clone(),
            cancel: cancel.clone(),
            outcome: None,
        };
        self.entries.lock().insert(key.clone(), entry);

        let Self { tenure, entries } = self.clone();
        let name = format!("{} of {key} by node provider {}", job.task.name(), job.provider);
        tenure.running.send_modify(|n| *n += 1);
        let supervisor = &self.tenure.shared.deps.supervisor;
        supervisor.spawn(TaskKind::Controller, name, async move {
            let outcome = run(&tenure, &key, &job, &cancel).await;
            drop(tracked);

            let change = job.task.change(key.clone());
            if cancel.is_cancelled() || change.is_none() {
                entries.lock().remove(&key);
            } else if let Some(entry) = entries.lock().get_mut(&key) {
                entry.outcome = Some(outcome);
            }

            tenure.shared.cache.update(|_| Vec::from_iter(change));
            tenure.running.send_modify(|n| *n -= 1);
            Ok(())
        });
    }
}

/// Waits for a free slot, and makes the call while its log is stored.
async fn run(tenure: &Tenure, key: &ObjectRef, job: &Job, cancel: &CancellationToken) -> Outcome {
    let ctx = &tenure.ctx;
    let shared = &tenure.shared;
    let slot = shared.slot(&job.provider, job.call.verb, &key.namespace);
    let Some(_slot) = cancel.run_until_cancelled(slot).await else {
        return Err(ProviderError::Cancelled);
    };

    let log = Arc::new(Log::new(Arc::clone(&ctx.clock)));
    let started = ctx.clock.mono();
    let operation = Operation {
        cancel: cancel.clone(),
        log: Arc::clone(&log) as Arc<dyn OperationLog>,
    };

    tracing::info!(call = job.task.name(), provider = job.provider, %key, "calling a node provider");
    let ended = CancellationToken::new();
    let calling = async {
        let _ended = ended.clone().drop_guard();
        // A panic would otherwise stop each server that takes over the lease.
        let outcome = AssertUnwindSafe(call(tenure, key, job, &operation))
            .catch_unwind()
            .await;
        let outcome = outcome.unwrap_or_else(|_| Err(ProviderError::Failed("the provider panicked".to_owned())));
        if let Err(error) = &outcome {
            log.line(&format!("Error: {error}"));
            tracing::warn!(provider = job.provider, call = job.task.name(), %key, %error, "a provider call failed");
        }
        outcome
    };

    let outcome = match job.task {
        Task::DeleteOrphan => calling.await,
        _ => {
            let log_key = ObjectRef::new(&key.namespace, &job.call.uid);
            let (outcome, ()) = futures::join!(calling, log.store_until(ctx, &log_key, &ended));
            outcome
        }
    };

    let duration = ctx.clock.mono().saturating_sub(started);
    (shared.metrics).record_call(&job.provider, job.task.name(), &outcome, duration);
    outcome
}

async fn call(tenure: &Tenure, key: &ObjectRef, job: &Job, operation: &Operation) -> Outcome {
    let provider = tenure.provider(&job.provider).await?;
    let project = project_of_namespace(&key.namespace).unwrap_or_default().to_owned();
    let done = match &job.task {
        Task::CreateMachine(claim) => {
            let node_type = claim.status.allocation.as_ref().map_or("", |held| &held.node_type);
            let uid = tenure
                .shared
                .cache
                .read(|cache| Some(cache.project(&key.namespace)?.metadata.uid.clone()));
            let request = MachineRequest {
                project_uid: uid.ok_or_else(|| ProviderError::Failed("the project cannot be read".to_owned()))?,
                claim: NodeClaim::clone(claim),
                project,
                node_type: split_type_name(node_type).map_or("", |(_, name)| name).to_owned(),
                user_data: user_data(tenure, claim).await?,
                environment_uid: Some(claim.status.environment_uid.clone()).filter(|uid| !uid.is_empty()),
            };
            return provider.create(&request, operation).await;
        }
        Task::Power(on) => provider.power(&job.call.uid, *on, operation).await,
        Task::DeleteMachine | Task::DeleteOrphan => provider.delete(&job.call.uid, operation).await,
        Task::CreateEnvironment(environment, tenant) => {
            let environment = NodeEnvironment::clone(environment);
            let request = EnvironmentRequest {
                environment,
                project,
                tenant: tenant.clone(),
            };
            provider.create_environment(&request, operation).await
        }
        Task::DeleteEnvironment(tenant) => {
            provider
                .delete_environment(&job.call.uid, tenant.as_ref(), operation)
                .await
        }
    };
    done.map(|()| Machine::default())
}

async fn standalone_user_data(tenure: &Tenure, claim: &NodeClaim) -> Result<String, ProviderError> {
    let name = &claim.spec.user_data_secret;
    let mut secret = None;
    if !name.is_empty() {
        let data = tenure
            .shared
            .deps
            .secrets
            .read(&PROJECT_SECRETS, claim.namespace(), name)
            .await;
        let data = data.map_err(|status| ProviderError::Failed(status.message))?;
        secret = data.unwrap_or_default().remove(SECRET_KEY);
        if secret.as_ref().is_none_or(|text| text.len() > MAX_BYTES) {
            return Err(ProviderError::Failed(format!(
                "the ProjectSecret {name} must exist, and have the key {SECRET_KEY} with at most {MAX_BYTES} bytes"
            )));
        }
    }
    Ok(render(&claim.spec, secret.as_deref(), &claim.metadata.uid))
}

/// Returns the user data of a claim's machine. For a real node, it stores a credential, and returns the join script.
async fn user_data(tenure: &Tenure, claim: &NodeClaim) -> Result<String, ProviderError> {
    let ctx = &tenure.ctx;
    let shared = &tenure.shared;
    if claim.spec.v_cluster_ref.is_empty() {
        return standalone_user_data(tenure, claim).await;
    }
    if shared.cache.read(|cache| cache.simulation_of(claim).is_some()) {
        return Ok(String::new());
    }

    let issuing = (shared.deps.issuer).issue(&ctx.objects, claim, PROVISIONED_TOKEN_LIFETIME, ctx.clock.wall());
    let (join, ops) = issuing
        .await
        .map_err(|error| ProviderError::Failed(error.to_string()))?;
    if !ops.is_empty() {
        ctx.commit(ops).await.map_err(store_error)?;
    }
    Ok(join.user_data())
}
