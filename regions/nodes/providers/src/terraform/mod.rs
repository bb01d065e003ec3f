//! The provider that runs OpenTofu. docs/guides/node-providers.md has the contract for modules.
//!
//! A machine or environment has three records. They are written in this order:
//!
//! 1. Its entry in the inventory, which is also its lock. It is removed last.
//! 2. Its inputs, after a successful plan and before the first apply. Without them, nothing has been created.
//! 3. Its state, whenever OpenTofu saves it.

mod backend;
mod connection_test;
mod inputs;
mod lock;
mod module;
mod process;
mod redact;
mod run;
mod state;
mod transcript;

use crate::deps::ProviderDeps;
use crate::provider::{
    ConnectionTest, EnvironmentRequest, Machine, MachineRequest, NodeProvider, Operation, ProviderError,
};
use crate::records;
use async_trait::async_trait;
use backend::Backend;
use hanse_api::nodes::provider::{ProviderNodeType, TerraformProvider, TerraformTemplate};
use inputs::Inputs;
use lock::{Entry, Lock};
use run::Run;
use state::{Outcome, Outputs};
use std::path::Path;

/// Prefixes of the keys of records. A UID follows.
const MACHINE: &str = "machine.";
const ENVIRONMENT: &str = "environment.";
const INPUTS: &str = "inputs.";

pub(crate) struct Terraform {
    object: hanse_api::nodes::NodeProvider,
    spec: TerraformProvider,
    deps: ProviderDeps,
}

impl Terraform {
    pub(crate) fn new(
        object: &hanse_api::nodes::NodeProvider,
        spec: &TerraformProvider,
        deps: ProviderDeps,
    ) -> Result<Self, ProviderError> {
        run::check_credentials(&deps.credentials)?;
        let (object, spec) = (object.clone(), spec.clone());
        Ok(Self { object, spec, deps })
    }

    fn machine_module<'a>(&'a self, declared: &'a ProviderNodeType) -> Result<&'a TerraformTemplate, ProviderError> {
        let module = declared.node_template.as_ref().or(self.spec.node_template.as_ref());
        let message = "the node type has no module; set spec.terraform.nodeTemplate in the NodeProvider";
        module.ok_or_else(|| ProviderError::Invalid(message.to_owned()))
    }

    fn environment_module(&self) -> Option<&TerraformTemplate> {
        self.spec.node_environment_template.as_ref()?.module()
    }

    /// Returns the outcome of a machine or environment, if it is complete.
    async fn outcome(&self, prefix: &str, uid: &str) -> Result<Option<Outcome>, ProviderError> {
        let entry: Option<Entry> = records::read(&*self.deps.records, &format!("{prefix}{uid}")).await?;
        Ok(entry.and_then(|entry| entry.outcome))
    }

    async fn environment_outputs(&self, request: &MachineRequest) -> Result<Outputs, ProviderError> {
        if !self.needs_environment() {
            return Ok(Outputs::new());
        }
        match &request.environment_uid {
            Some(uid) if self.outcome(ENVIRONMENT, uid).await?.is_some() => {
                state::outputs(&*self.deps.records, uid).await
            }
            _ => Err(ProviderError::Failed(
                "the machine's NodeEnvironment is not available yet; check its status".to_owned(),
            )),
        }
    }

    /// Applies a module under its lock, unless an earlier run has completed it.
    async fn apply(&self, prefix: &str, uid: &str, inputs: Inputs, op: &Operation) -> Result<Outcome, ProviderError> {
        let slot = self.deps.tofu.slot(op).await?;
        let (lock, entry) = Lock::acquire(&self.deps, format!("{prefix}{uid}"), op).await?;
        let result = match entry.outcome {
            Some(outcome) => Ok(outcome),
            None => {
                let work = self.apply_locked(prefix, uid, inputs, slot.dir.path(), &lock, op);
                lock.hold(Box::pin(work)).await
            }
        };
        match result {
            Ok(outcome) => lock.release(Some(outcome.clone())).await.map(|()| outcome),
            Err(error) => Err(lock.release_after(error).await),
        }
    }

    async fn apply_locked(
        &self,
        prefix: &str,
        uid: &str,
        mut inputs: Inputs,
        dir: &Path,
        lock: &Lock,
        operation: &Operation,
    ) -> Result<Outcome, ProviderError> {
        let (store, key) = (&*self.deps.records, format!("{INPUTS}{uid}"));
        let stored = store.get(&key).await?;
        // A changed module or region could lose track of what an interrupted run has created. A failed machine is
        // replaced instead. An environment cannot be replaced, so a corrected module has to reach it.
        if let Some(record) = stored.as_ref().filter(|_| prefix == MACHINE) {
            inputs = records::decode(&key, record)?;
        }
        let backend = Backend::bind(&self.deps, uid, lock.clone()).await?;
        let mut run = Run::new(
            &self.deps,
            &self.object.metadata.name,
            dir,
            &inputs,
            &backend,
            operation,
        )?;
        let work = async {
            inputs.module = run.initialize(&inputs).await?;
            run.plan().await?;
            let revision = stored.map(|record| record.revision);
            store.put(&key, records::encode(&inputs)?, revision).await?;
            run.apply().await
        };
        backend.serve_during(Box::pin(work)).await?;
        let outputs = state::outputs(store, uid).await?;
        Ok(Outcome::new(uid, &outputs, run.redactor()))
    }

    /// Destroys what a module has created, and removes its records.
    async fn destroy(&self, prefix: &str, uid: &str, operation: &Operation) -> Result<(), ProviderError> {
        operation.check()?;
        let key = format!("{prefix}{uid}");
        if self.deps.records.get(&key).await?.is_none() {
            return Ok(());
        }
        let slot = self.deps.tofu.slot(operation).await?;
        let (lock, entry) = Lock::acquire(&self.deps, key.clone(), operation).await?;
        let work = self.destroy_locked(uid, entry.outcome.is_some(), slot.dir.path(), &lock, operation);
        match lock.hold(Box::pin(work)).await {
            Ok(()) => self.deps.records.delete(&key).await,
            Err(error) => Err(lock.release_after(error).await),
        }
    }

    async fn destroy_locked(
        &self,
        uid: &str,
        is_complete: bool,
        dir: &Path,
        lock: &Lock,
        operation: &Operation,
    ) -> Result<(), ProviderError> {
        let (store, key) = (&*self.deps.records, format!("{INPUTS}{uid}"));
        if let Some(inputs) = records::read::<Inputs>(store, &key).await? {
            let backend = Backend::bind(&self.deps, uid, lock.clone()).await?;
            let mut run = Run::new(
                &self.deps,
                &self.object.metadata.name,
                dir,
                &inputs,
                &backend,
                operation,
            )?;
            let work = async {
                run.initialize(&inputs).await?;
                let recovered = if is_complete { Ok(()) } else { run.recover().await };
                // A partial state can make the plan fail. What it lists is destroyed anyway, and the next attempt
                // plans with an empty state, which has worked before.
                run.destroy().await.and(recovered)
            };
            backend.serve_during(Box::pin(work)).await?;
            store.delete(&key).await?;
        }
        state::delete(store, uid).await
    }
}

#[async_trait]
impl NodeProvider for Terraform {
    async fn create(&self, request: &MachineRequest, operation: &Operation) -> Result<Machine, ProviderError> {
        operation.check()?;
        let uid = &request.claim.metadata.uid;
        if let Some(outcome) = self.outcome(MACHINE, uid).await? {
            return Ok(outcome.into_machine(uid));
        }
        let declared = request.declared_type(&self.spec.node_types)?;
        let module = self.machine_module(declared)?;
        let environment = self.environment_outputs(request).await?;
        let inputs = Inputs::for_machine(&self.object, declared, module, request, &environment);
        Ok(self.apply(MACHINE, uid, inputs, operation).await?.into_machine(uid))
    }

    async fn delete(&self, claim_uid: &str, operation: &Operation) -> Result<(), ProviderError> {
        self.destroy(MACHINE, claim_uid, operation).await
    }

    async fn test(&self, test: &mut ConnectionTest) -> Result<(), ProviderError> {
        Box::pin(self.test_modules(test)).await
    }

    async fn list(&self) -> Result<Vec<Machine>, ProviderError> {
        let mut machines = Vec::new();
        for (key, record) in self.deps.records.list(MACHINE).await? {
            let entry: Entry = records::decode(&key, &record)?;
            let outcome = entry.outcome.unwrap_or_default();
            machines.push(outcome.into_machine(key.trim_start_matches(MACHINE)));
        }
        Ok(machines)
    }

    fn needs_environment(&self) -> bool {
        self.environment_module().is_some()
    }

    async fn create_environment(&self, request: &EnvironmentRequest, op: &Operation) -> Result<(), ProviderError> {
        op.check()?;
        let uid = &request.environment.metadata.uid;
        match self.environment_module() {
            Some(module) if self.outcome(ENVIRONMENT, uid).await?.is_none() => {
                let inputs = Inputs::for_environment(&self.object, module, request);
                self.apply(ENVIRONMENT, uid, inputs, op).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    async fn delete_environment(&self, uid: &str, operation: &Operation) -> Result<(), ProviderError> {
        self.destroy(ENVIRONMENT, uid, operation).await
    }
}
