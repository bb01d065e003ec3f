//! The provider that creates a KubeVirt VirtualMachine for each claim.
//!
//! The VirtualMachines are the inventory. A machine's NetworkPolicy and the Secret with its user data are created after
//! its VirtualMachine and deleted before it, so an interrupted call leaves nothing that the inventory does not lead to.

mod manifest;
mod network;

use crate::deps::ProviderDeps;
use crate::namespace::{Metadata, Namespace, Resource, SECRETS, object_name};
use crate::provider::{ConnectionTest, Machine, MachineRequest, NodeProvider, Operation, ProviderError};
use async_trait::async_trait;
use hanse_api::nodes::provider::KubeVirtProvider;
use network::POLICIES;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const VIRTUAL_MACHINES: Resource = Resource {
    api: "/apis/kubevirt.io/v1",
    plural: "virtualmachines",
};
const INSTANCES: Resource = Resource {
    api: "/apis/kubevirt.io/v1",
    plural: "virtualmachineinstances",
};
/// Maximum time for a machine to start, including the import of its disks, or to disappear.
const TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Time for which a machine must be unschedulable or failing. Both also happen briefly while its volumes are bound.
const ERROR_GRACE: Duration = Duration::from_secs(30);
/// Annotation of a halted VirtualMachine with its previous `runStrategy`.
const RUN_STRATEGY: &str = "hanse.dev/run-strategy";
/// The values of `status.printableStatus` that need an administrator.
const ERROR_STATES: [&str; 5] = [
    "CrashLoopBackOff",
    "DataVolumeError",
    "ErrImagePull",
    "ErrorPvcNotFound",
    "ImagePullBackOff",
];

/// The fields that are read of a VirtualMachine or its instance.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Object {
    metadata: Metadata,
    spec: Value,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    printable_status: Option<String>,
    conditions: Vec<Condition>,
    interfaces: Vec<Interface>,
}

#[derive(Deserialize)]
struct Condition {
    message: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Interface {
    ip_address: String,
}

pub(crate) struct KubeVirt {
    spec: KubeVirtProvider,
    namespace: Namespace,
}

impl KubeVirt {
    pub(crate) fn new(object: &hanse_api::nodes::NodeProvider, spec: &KubeVirtProvider, deps: &ProviderDeps) -> Self {
        Self {
            spec: spec.clone(),
            namespace: Namespace::new(object, &spec.cluster_ref, deps),
        }
    }

    async fn find(&self, claim_uid: &str) -> Result<Option<Object>, ProviderError> {
        Ok(self.namespace.owned(VIRTUAL_MACHINES, Some(claim_uid)).await?.pop())
    }

    /// Returns the claim's VirtualMachine, which must exist.
    async fn get(&self, claim_uid: &str) -> Result<Object, ProviderError> {
        match self.find(claim_uid).await? {
            Some(machine) if machine.metadata.deletion_timestamp.is_none() => Ok(machine),
            _ => Err(ProviderError::Failed(
                "the VirtualMachine was deleted while it was starting or stopping".to_owned(),
            )),
        }
    }

    async fn start(&self, request: &MachineRequest, operation: &Operation) -> Result<Machine, ProviderError> {
        let uid = request.claim.metadata.uid.as_str();
        if self.find(uid).await?.is_none() {
            let labels = network::machine_labels(&self.namespace, request);
            let manifest = manifest::virtual_machine(&self.spec, request, &labels)?;
            self.namespace.create(POLICIES, network::default_deny()).await?;
            self.namespace.create(VIRTUAL_MACHINES, manifest).await?;
        }

        let mut machine = self.get(uid).await?;
        let policy = network::allow_peers(&self.namespace, request);
        self.namespace.create(POLICIES, owned_by(&machine, policy)).await?;
        if !request.user_data.is_empty() {
            let secret = self.namespace.user_data_secret(uid, "userdata", &request.user_data);
            self.namespace.create(SECRETS, owned_by(&machine, secret)).await?;
        }

        let mut poll = self.namespace.poll(TIMEOUT, operation.log.clone());
        loop {
            let duration = poll.observe(format!("The VirtualMachine is {}", state(&machine)));
            if state(&machine) == "Running" {
                let instances = self.namespace.owned(INSTANCES, Some(uid)).await?;
                return Ok(self.describe(&machine, instances.first()));
            }
            if duration >= ERROR_GRACE
                && let Some(error) = failure(&machine)
            {
                return Err(error);
            }

            poll.pause().await?;
            machine = self.get(uid).await?;
        }
    }

    async fn switch(&self, claim_uid: &str, on: bool, operation: &Operation) -> Result<(), ProviderError> {
        let mut poll = self.namespace.poll(TIMEOUT, operation.log.clone());
        loop {
            let machine = self.get(claim_uid).await?;
            let duration = poll.observe(format!("The VirtualMachine is {}", state(&machine)));
            if !on && has_ephemeral_disk(&machine) {
                let message = "it would lose its containerDisk or ephemeral volume; use a node type with a dataVolume";
                return Err(ProviderError::Invalid(message.to_owned()));
            }

            let meta = &machine.metadata;
            let strategy = &machine.spec["runStrategy"];
            let is_meant_to_run = strategy != "Halted";
            let target_state = if on { "Running" } else { "Stopped" };
            if is_meant_to_run != on {
                // The annotation keeps the strategy of a halted machine, and is removed when it runs again.
                let previous = meta.annotations.get(RUN_STRATEGY).map_or("Always", String::as_str);
                let annotations = json!({ RUN_STRATEGY: (!on).then_some(strategy) });
                let patch = json!({
                    "metadata": { "resourceVersion": meta.resource_version, "annotations": annotations },
                    "spec": { "runStrategy": if on { previous } else { "Halted" } },
                });
                self.namespace.patch(VIRTUAL_MACHINES, &meta.name, patch).await?;
            } else if state(&machine) == target_state {
                return Ok(());
            } else if duration >= ERROR_GRACE
                && let Some(error) = failure(&machine)
            {
                return Err(error);
            }
            poll.pause().await?;
        }
    }

    async fn release(&self, claim_uid: &str, operation: &Operation) -> Result<(), ProviderError> {
        for resource in [SECRETS, POLICIES] {
            self.namespace.delete(resource, &object_name(claim_uid)).await?;
        }

        let mut poll = self.namespace.poll(TIMEOUT, operation.log.clone());
        loop {
            // The instance holds the GPUs, and can outlast its VirtualMachine.
            let mut remains = false;
            for resource in [VIRTUAL_MACHINES, INSTANCES] {
                for object in self.namespace.owned::<Object>(resource, Some(claim_uid)).await? {
                    remains = true;
                    if object.metadata.deletion_timestamp.is_none() {
                        self.namespace.delete(resource, &object.metadata.name).await?;
                    }
                }
            }
            if !remains {
                return Ok(());
            }
            poll.observe("The VirtualMachine is being deleted".to_owned());
            poll.pause().await?;
        }
    }

    fn describe(&self, machine: &Object, instance: Option<&Object>) -> Machine {
        let is_started = state(machine) == "Running" || instance.is_some();
        let provider_id = is_started.then(|| self.namespace.provider_id("kubevirt", &machine.metadata));
        let interfaces = instance.into_iter().flat_map(|instance| &instance.status.interfaces);
        let addresses = interfaces.map(|interface| interface.ip_address.clone());
        Machine {
            claim_uid: machine.metadata.claim_uid().to_owned(),
            provider_id: provider_id.unwrap_or_default(),
            addresses: addresses.filter(|address| !address.is_empty()).collect(),
        }
    }
}

/// Returns `object` with `machine` as its owner.
fn owned_by(machine: &Object, mut object: Value) -> Value {
    object["metadata"]["ownerReferences"] = json!([{
        "apiVersion": "kubevirt.io/v1",
        "kind": "VirtualMachine",
        "name": machine.metadata.name,
        "uid": machine.metadata.uid,
    }]);
    object
}

fn has_ephemeral_disk(machine: &Object) -> bool {
    let mut volumes = machine.spec["template"]["spec"]["volumes"]
        .as_array()
        .into_iter()
        .flatten();
    volumes.any(|volume| volume["containerDisk"].is_object() || volume["ephemeral"].is_object())
}

fn state(machine: &Object) -> &str {
    machine.status.printable_status.as_deref().unwrap_or("Pending")
}

/// Returns why a VirtualMachine does not start, if it reports a reason.
fn failure(machine: &Object) -> Option<ProviderError> {
    let mut messages = machine.status.conditions.iter().flat_map(|it| &it.message);
    // A ResourceQuota rejects the pod of the instance, which only a condition reports.
    if messages.any(|message| message.contains("exceeded quota")) {
        let message = "the ResourceQuota of the provider's namespace is used up";
        return Some(ProviderError::NoCapacity(message.to_owned()));
    }
    match state(machine) {
        "ErrorUnschedulable" => Some(ProviderError::NoCapacity(
            "no host of the cluster can run the VirtualMachine".to_owned(),
        )),
        state if ERROR_STATES.contains(&state) => Some(ProviderError::Failed(format!(
            "the VirtualMachine is in the state {state}; check its events, and correct virtualMachineTemplate"
        ))),
        _ => None,
    }
}

#[async_trait]
impl NodeProvider for KubeVirt {
    async fn create(&self, request: &MachineRequest, operation: &Operation) -> Result<Machine, ProviderError> {
        operation.run(self.start(request, operation)).await?
    }

    async fn delete(&self, claim_uid: &str, operation: &Operation) -> Result<(), ProviderError> {
        operation.run(self.release(claim_uid, operation)).await?
    }

    async fn power(&self, claim_uid: &str, on: bool, operation: &Operation) -> Result<(), ProviderError> {
        operation.run(self.switch(claim_uid, on, operation)).await?
    }

    async fn test(&self, test: &mut ConnectionTest) -> Result<(), ProviderError> {
        let namespace = self.namespace.dry_run();
        namespace.test(&[VIRTUAL_MACHINES, INSTANCES], test).await?;

        test.begin("create networkpolicies");
        namespace.create(POLICIES, network::default_deny()).await?;
        test.pass("it is permitted");
        test.skip(
            "network",
            "only two machines show whether the cluster's network plugin enforces NetworkPolicies",
        );

        for resource in [VIRTUAL_MACHINES, INSTANCES, POLICIES] {
            test.begin(&format!("delete {}", resource.plural));
            namespace.delete(resource, &object_name(&test.uid)).await?;
            test.pass("it is permitted");
        }

        test.begin("patch virtualmachines");
        namespace
            .patch(VIRTUAL_MACHINES, &object_name(&test.uid), json!({}))
            .await?;
        test.pass("it is permitted");

        for declared in test.node_types(&self.spec.node_types)? {
            test.begin(&format!("node type {}", declared.name));
            let request = test.machine(declared);
            let labels = network::machine_labels(&namespace, &request);
            let manifest = manifest::virtual_machine(&self.spec, &request, &labels)?;
            let created = namespace.create(VIRTUAL_MACHINES, manifest).await;
            test.tried(created, "the cluster accepts its VirtualMachine in a dry run")?;
        }

        test.skip(
            "machine",
            "only a claim shows whether a host has capacity, the disk image boots, and the node joins",
        );
        Ok(())
    }

    async fn list(&self) -> Result<Vec<Machine>, ProviderError> {
        let machines = self.namespace.owned(VIRTUAL_MACHINES, None).await?;
        let instances = self.namespace.owned::<Object>(INSTANCES, None).await?;
        let instances = BTreeMap::from_iter(instances.iter().map(|object| (&object.metadata.name, object)));
        let describe = |machine: &Object| self.describe(machine, instances.get(&machine.metadata.name).copied());
        Ok(machines.iter().map(describe).collect())
    }
}
