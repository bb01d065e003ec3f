//! The provider of simulated nodes. A machine is only a record: the tenant's agent creates its node, and kwok runs it.

use crate::provider::{ConnectionTest, Machine, MachineRequest, NodeProvider, Operation, ProviderError, Records};
use crate::records;
use async_trait::async_trait;
use hanse_api::nodes::provider::SimulatedProvider;
use hanse_base::clock::SharedClock;
use hanse_base::fault_injection::{Bug, planted};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Prefix of the key of a machine. The UID of its claim follows.
const PREFIX: &str = "machine.";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SimulatedMachine {
    is_running: bool,
}

impl SimulatedMachine {
    fn describe(&self, claim_uid: &str) -> Machine {
        let provider_id = self.is_running.then(|| format!("simulated://{claim_uid}"));
        Machine {
            claim_uid: claim_uid.to_owned(),
            provider_id: provider_id.unwrap_or_default(),
            addresses: Vec::new(),
        }
    }
}

pub(crate) struct Simulated {
    spec: SimulatedProvider,
    records: Arc<dyn Records>,
    clock: SharedClock,
}

impl Simulated {
    pub(crate) fn new(spec: SimulatedProvider, records: Arc<dyn Records>, clock: SharedClock) -> Self {
        Self { spec, records, clock }
    }

    fn check_capacity(&self, name: &str) -> Result<(), ProviderError> {
        if self.spec.exhausted_node_types.iter().any(|exhausted| exhausted == name) {
            let message = format!("{name} is listed in spec.simulated.exhaustedNodeTypes");
            return Err(ProviderError::NoCapacity(message));
        }
        Ok(())
    }

    /// Stores an incomplete machine, and returns the revision of its record. One that starts at once needs none.
    async fn allocate(&self, key: &str, request: &MachineRequest) -> Result<Option<i64>, ProviderError> {
        self.check_capacity(&request.declared_type(&self.spec.node_types)?.name)?;
        if self.spec.provisioning_seconds == 0 {
            return Ok(None);
        }
        let machine = records::encode(&SimulatedMachine { is_running: false })?;
        self.records.put(key, machine, None).await.map(Some)
    }
}

#[async_trait]
impl NodeProvider for Simulated {
    async fn create(&self, request: &MachineRequest, operation: &Operation) -> Result<Machine, ProviderError> {
        operation.check()?;
        let uid = &request.claim.metadata.uid;
        let key = format!("{PREFIX}{uid}");
        let revision = match self.records.get(&key).await? {
            Some(record) => {
                let machine: SimulatedMachine = records::decode(&key, &record)?;
                if machine.is_running {
                    return Ok(machine.describe(uid));
                }
                Some(record.revision)
            }
            None => self.allocate(&key, request).await?,
        };

        let node_type = &request.node_type;
        operation
            .log
            .line(&format!("Creating a simulated machine of type {node_type}"));
        if self.spec.provisioning_seconds > 0 {
            let delay = Duration::from_secs(self.spec.provisioning_seconds.into());
            operation.run(self.clock.sleep(delay)).await?;
        }

        let machine = SimulatedMachine { is_running: true };
        self.records.put(&key, records::encode(&machine)?, revision).await?;
        operation.log.line("The machine is running");
        Ok(machine.describe(uid))
    }

    async fn delete(&self, claim_uid: &str, operation: &Operation) -> Result<(), ProviderError> {
        operation.check()?;
        if !planted(Bug::LeakedMachine) {
            self.records.delete(&format!("{PREFIX}{claim_uid}")).await?;
        }
        operation.log.line("The machine is released");
        Ok(())
    }

    async fn power(&self, claim_uid: &str, on: bool, operation: &Operation) -> Result<(), ProviderError> {
        operation.check()?;
        let record = self.records.get(&format!("{PREFIX}{claim_uid}")).await?;
        record.ok_or_else(|| ProviderError::Failed("the machine does not exist".to_owned()))?;
        operation
            .log
            .line(if on { "The machine is on" } else { "The machine is off" });
        Ok(())
    }

    async fn test(&self, test: &mut ConnectionTest) -> Result<(), ProviderError> {
        for declared in test.node_types(&self.spec.node_types)? {
            test.begin(&format!("node type {}", declared.name));
            test.tried(
                self.check_capacity(&declared.name),
                "its machines are simulated, and need no connection",
            )?;
        }
        Ok(())
    }

    async fn list(&self) -> Result<Vec<Machine>, ProviderError> {
        let mut machines = Vec::new();
        for (key, record) in self.records.list(PREFIX).await? {
            let machine: SimulatedMachine = records::decode(&key, &record)?;
            machines.push(machine.describe(key.trim_start_matches(PREFIX)));
        }
        Ok(machines)
    }
}
