//! A cloud outside the simulated installation. It stands in for every provider except the simulated one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_base::clock::SharedClock;
use hanse_nodes::BuildProvider;
use hanse_providers::{
    ConnectionTest, EnvironmentRequest, Machine, MachineRequest, NodeProvider, Operation, ProviderDeps, ProviderError,
    TenantHost,
};
use parking_lot::Mutex;

/// Time that each change takes after it has had its effect.
const LATENCY: Duration = Duration::from_millis(500);

/// The request for which a machine was created.
#[derive(Debug)]
pub struct Purchase {
    /// Name of the project.
    pub project: String,
    /// UID of the machine's environment.
    pub environment: Option<String>,
}

/// What exists in a [`Cloud`], and how it behaves.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The user data of each machine, by the UID of its claim.
    pub machines: BTreeMap<String, String>,
    /// The request of each machine that was ever created, by the UID of its claim.
    pub purchases: BTreeMap<String, Purchase>,
    /// The UIDs of the environments.
    pub environments: BTreeSet<String>,
    /// The type of each machine that was ever created.
    pub created: Vec<String>,
    /// The types that have no capacity.
    pub exhausted: BTreeSet<String>,
    /// True if each machine fails after it was created.
    pub is_broken: bool,
    /// Number of connection tests that have started.
    pub tests: usize,
    /// Calls that broke the contract of a provider.
    pub violations: Vec<String>,
}

/// A cloud that all servers reach.
#[derive(Debug, Default)]
pub struct Cloud(pub Mutex<Inventory>);

impl Cloud {
    /// Returns the constructor of providers that use this cloud.
    pub fn providers(self: &Arc<Self>) -> Arc<BuildProvider> {
        let cloud = Arc::clone(self);
        Arc::new(move |object: &hanse_api::nodes::NodeProvider, deps: ProviderDeps| {
            if object.spec.simulated.is_some() {
                return hanse_providers::build(object, deps);
            }
            Ok(Arc::new(Client(Arc::clone(&cloud), deps.clock)) as Arc<dyn NodeProvider>)
        })
    }
}

struct Client(Arc<Cloud>, SharedClock);

impl Client {
    /// Makes a change, and then takes a while, so that a coordinator can die before it knows the result.
    async fn change(
        &self,
        operation: &Operation,
        change: impl FnOnce(&mut Inventory) -> Result<(), ProviderError> + Send,
    ) -> Result<(), ProviderError> {
        change(&mut self.0.0.lock())?;
        operation.log.line("Changed");
        let waited = operation.cancel.run_until_cancelled(self.1.sleep(LATENCY)).await;
        waited.ok_or(ProviderError::Cancelled)
    }
}

fn machine(claim_uid: &str) -> Machine {
    Machine {
        claim_uid: claim_uid.to_owned(),
        provider_id: format!("cloud://{claim_uid}"),
        addresses: Vec::new(),
    }
}

#[async_trait]
impl NodeProvider for Client {
    async fn create(&self, request: &MachineRequest, operation: &Operation) -> Result<Machine, ProviderError> {
        let uid = &request.claim.metadata.uid;
        let create = |cloud: &mut Inventory| {
            if cloud.exhausted.contains(&request.node_type) {
                return Err(ProviderError::NoCapacity("sold out".into()));
            }
            if !(request.environment_uid.as_ref()).is_some_and(|uid| cloud.environments.contains(uid)) {
                cloud.violations.push(format!("{uid} has no environment"));
            }

            let purchase = Purchase {
                project: request.project.clone(),
                environment: request.environment_uid.clone(),
            };
            cloud.purchases.insert(uid.clone(), purchase);
            match cloud.machines.insert(uid.clone(), request.user_data.clone()) {
                None => cloud.created.push(request.node_type.clone()),
                Some(before) if before != request.user_data => cloud.violations.push(format!("{uid} has two tokens")),
                Some(_) => {}
            }

            if cloud.is_broken {
                return Err(ProviderError::Invalid("unknown image".into()));
            }
            Ok(())
        };
        self.change(operation, create).await.map(|()| machine(uid))
    }

    async fn delete(&self, claim_uid: &str, operation: &Operation) -> Result<(), ProviderError> {
        let delete = |cloud: &mut Inventory| {
            cloud.machines.remove(claim_uid);
            Ok(())
        };
        self.change(operation, delete).await
    }

    async fn test(&self, _: &mut ConnectionTest) -> Result<(), ProviderError> {
        self.0.0.lock().tests += 1;
        self.1.sleep(LATENCY * 4).await;
        let is_broken = self.0.0.lock().is_broken;
        if is_broken {
            Err(ProviderError::Failed("access denied".into()))
        } else {
            Ok(())
        }
    }

    async fn list(&self) -> Result<Vec<Machine>, ProviderError> {
        Ok(self.0.0.lock().machines.keys().map(|uid| machine(uid)).collect())
    }

    async fn create_environment(
        &self,
        request: &EnvironmentRequest,
        operation: &Operation,
    ) -> Result<(), ProviderError> {
        let create = |cloud: &mut Inventory| {
            cloud.environments.insert(request.environment.metadata.uid.clone());
            Ok(())
        };
        self.change(operation, create).await
    }

    async fn delete_environment(
        &self,
        uid: &str,
        _: Option<&TenantHost>,
        operation: &Operation,
    ) -> Result<(), ProviderError> {
        let delete = |cloud: &mut Inventory| {
            let mut purchases = cloud.machines.keys().filter_map(|claim| cloud.purchases.get(claim));
            if purchases.any(|purchase| purchase.environment.as_deref() == Some(uid)) {
                cloud.violations.push(format!("{uid} is deleted before its machines"));
            }
            cloud.environments.remove(uid);
            Ok(())
        };
        self.change(operation, delete).await
    }
}
