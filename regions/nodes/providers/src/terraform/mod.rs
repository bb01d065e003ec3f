//! The provider that runs OpenTofu. docs/guides/node-providers.md has the contract for modules.
//!
//! A machine or environment has three records. They are written in this order:
//!
//! 1. Its entry in the inventory, which is also its lock. It is removed last.
//! 2. Its inputs, after a successful plan and before the first apply. Without them, nothing has been created.
//! 3. Its state, whenever OpenTofu saves it.
//!
//! The `kubernetes` module of an environment has three records of its own.

mod backend;
mod connection_test;
mod inputs;
mod lock;
mod module;
mod power;
mod process;
mod redact;
mod run;
mod state;
mod tenant_api;
mod transcript;

use crate::deps::ProviderDeps;
use crate::provider::{
    ConnectionTest, EnvironmentRequest, Machine, MachineRequest, NodeProvider, Operation, ProviderError, TenantHost,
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
use tenant_api::TenantApi;

/// Prefixes of the keys of records. A UID follows.
const MACHINE: &str = "machine.";
const ENVIRONMENT: &str = "environment.";
const INPUTS: &str = "inputs.";
/// Suffix of the UID in the keys of a `kubernetes` module.
const KUBERNETES: &str = ".kubernetes";
/// Time limit for deleting the objects in a tenant cluster, whose finalizers can delay that forever.
const KUBERNETES_DESTROY_TIMEOUT: &str = "5m";

pub(crate) struct Terraform {
    object: hanse_api::nodes::NodeProvider,
    spec: TerraformProvider,
    deps: ProviderDeps,
}

impl Terraform {
    pub(crate) fn new(
        object: &hanse_api::nodes::NodeProvider,
        spec: &TerraformProvider,
        mut deps: ProviderDeps,
    ) -> Result<Self, ProviderError> {
        let inherited = deps.tofu.isolation.environment(object.name());
        run::check_credentials(&inherited, "the provider's environment in server.toml")?;
        run::check_credentials(&deps.credentials, "spec.terraform.credentialsSecret")?;
        deps.credentials = inherited.into_iter().chain(deps.credentials).collect();
        let object = object.clone();
        let spec = spec.clone();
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

    fn tenant_api(&self, tenant: Option<&TenantHost>) -> Option<TenantApi> {
        Some(TenantApi::new(self.deps.clusters.clone(), tenant?))
    }

    /// Returns the outcome of a machine or environment, if it is complete.
    async fn outcome(&self, prefix: &str, uid: &str) -> Result<Option<Outcome>, ProviderError> {
        let entry: Option<Entry> = records::read(&*self.deps.records, &format!("{prefix}{uid}")).await?;
        Ok(entry.and_then(|entry| entry.outcome))
    }

    async fn environment_outputs(&self, request: &MachineRequest) -> Result<Outputs, ProviderError> {
        if self.environment_module().is_none() {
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
        let store = &*self.deps.records;
        let key = format!("{INPUTS}{uid}");
        let stored = store.get(&key).await?;
        // A changed module or region could lose track of what an interrupted run has created. A failed machine is
        // replaced instead. An environment cannot be replaced, so a corrected module has to reach it.
        if prefix == MACHINE
            && let Some(record) = &stored
        {
            inputs = records::decode(&key, record)?;
        }

        let tenant = self.tenant_api(inputs.tenant.as_ref()).map(TenantApi::adopting);
        let backend = Backend::bind(&self.deps, uid, lock.clone(), tenant).await?;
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
    async fn destroy(
        &self,
        prefix: &str,
        uid: &str,
        tenant: Option<&TenantHost>,
        operation: &Operation,
    ) -> Result<(), ProviderError> {
        operation.check()?;
        let key = format!("{prefix}{uid}");
        if self.deps.records.get(&key).await?.is_none() {
            return Ok(());
        }

        let slot = self.deps.tofu.slot(operation).await?;
        let (lock, entry) = Lock::acquire(&self.deps, key.clone(), operation).await?;
        let work = self.destroy_locked(uid, tenant, entry.outcome.is_some(), slot.dir.path(), &lock, operation);
        match lock.hold(Box::pin(work)).await {
            Ok(()) => self.deps.records.delete(&key).await,
            Err(error) => Err(lock.release_after(error).await),
        }
    }

    async fn destroy_locked(
        &self,
        uid: &str,
        tenant: Option<&TenantHost>,
        is_complete: bool,
        dir: &Path,
        lock: &Lock,
        operation: &Operation,
    ) -> Result<(), ProviderError> {
        let store = &*self.deps.records;
        let key = format!("{INPUTS}{uid}");
        if let Some(mut inputs) = records::read::<Inputs>(store, &key).await? {
            if tenant.is_some() {
                KUBERNETES_DESTROY_TIMEOUT.clone_into(&mut inputs.module.timeout);
            }

            let backend = Backend::bind(&self.deps, uid, lock.clone(), self.tenant_api(tenant)).await?;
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
        self.destroy(MACHINE, claim_uid, None, operation).await
    }

    async fn power(&self, claim_uid: &str, on: bool, operation: &Operation) -> Result<(), ProviderError> {
        Box::pin(self.switch(claim_uid, on, operation)).await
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
        self.environment_module()
            .or(self.object.spec.kubernetes_module())
            .is_some()
    }

    async fn create_environment(&self, request: &EnvironmentRequest, op: &Operation) -> Result<(), ProviderError> {
        op.check()?;
        let uid = &request.environment.metadata.uid;
        if let Some(module) = self.environment_module()
            && self.outcome(ENVIRONMENT, uid).await?.is_none()
        {
            let inputs = Inputs::for_environment(&self.object, module, request);
            self.apply(ENVIRONMENT, uid, inputs, op).await?;
        }

        let has_tenant = !request.environment.spec.v_cluster_ref.is_empty();
        let Some(module) = self.object.spec.kubernetes_module().filter(|_| has_tenant) else {
            return Ok(());
        };

        let outputs = state::outputs(&*self.deps.records, uid).await?;
        let mut inputs = Inputs::for_environment(&self.object, module, request).with_outputs(&outputs);
        let stopped = || ProviderError::Failed("the tenant cluster is not running".to_owned());
        inputs.tenant = Some(request.tenant.clone().ok_or_else(stopped)?);
        self.apply(ENVIRONMENT, &format!("{uid}{KUBERNETES}"), inputs, op)
            .await
            .map(drop)
    }

    async fn delete_environment(
        &self,
        uid: &str,
        tenant: Option<&TenantHost>,
        operation: &Operation,
    ) -> Result<(), ProviderError> {
        let objects = format!("{uid}{KUBERNETES}");
        if tenant.is_none() {
            // Without its inputs, a module is not run, and only its records are removed.
            self.deps.records.delete(&format!("{INPUTS}{objects}")).await?;
        }
        self.destroy(ENVIRONMENT, &objects, tenant, operation).await?;
        self.destroy(ENVIRONMENT, uid, None, operation).await
    }
}
