//! The provider that claims a Metal3 BareMetalHost for each claim, and has it provisioned with an image.
//!
//! One conditional patch claims a host, so no two claims get the same one. The chosen host and its version are recorded
//! before the patch is sent. A call that follows an interrupted one repeats that patch, and chooses again only after it
//! has become impossible, so no claim gets two hosts.
//!
//! Metal3's cleaning erases only partition tables, so a host stays with the project that has used it until its disks
//! are known to be erased. A custom deployment is the only step of Ironic whose success Metal3 reports by name.

use crate::deps::ProviderDeps;
use crate::namespace::{CLAIM_LABEL, Metadata, Namespace, PROVIDER_LABEL, Resource, SECRETS, object_name};
use crate::provider::{ConnectionTest, Machine, MachineRequest, NodeProvider, Operation, ProviderError, Records};
use crate::quarantine::exceeds_quarantine_limit;
use crate::records;
use async_trait::async_trait;
use hanse_api::nodes::Labels;
use hanse_api::nodes::provider::{Metal3Provider, ProviderNodeType};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const HOSTS: Resource = Resource {
    api: "/apis/metal3.io/v1alpha1",
    plural: "baremetalhosts",
};
/// Prefix of the key of a claim's choice. The UID of the claim follows.
const PREFIX: &str = "host.";
/// The properties that describe the image, with their fields in `spec.image`.
const IMAGE_PROPERTIES: [(&str, &str); 4] = [
    ("metal3.vcluster.com/image-url", "url"),
    ("metal3.vcluster.com/image-checksum", "checksum"),
    ("metal3.vcluster.com/image-checksum-type", "checksumType"),
    ("metal3.vcluster.com/image-format", "format"),
];
/// Annotation of a host with the UID of the project whose data may be on its disks.
const USED_BY: &str = "hanse.dev/used-by-project";
/// Its value after the disks have been erased.
const ERASED: &str = "none";
/// Property with the name of the deploy step that erases all disks, and annotation of a host that has yet to run it.
const ERASE_STEP: &str = "metal3.hanse.dev/erase-step";
/// Annotation of a host with the UID of the provider that has quarantined it. It keeps other providers away.
const QUARANTINED_BY: &str = "hanse.dev/quarantined-by";
/// Annotation of a host with the UID of its last project. It outlasts an erasure.
const LAST_PROJECT: &str = "hanse.dev/last-project";
/// Property by which an administrator states that cleaning erases whole disks.
const DISKS_ARE_ERASED: &str = "metal3.hanse.dev/disks-are-erased";
/// Annotations of hosts that must not be claimed.
const UNUSABLE_ANNOTATIONS: [&str; 3] = [
    "baremetalhost.metal3.io/detached",
    "baremetalhost.metal3.io/paused",
    "capi.metal3.io/unhealthy",
];
/// Maximum number of hosts that one call tries while other claims take them first.
const MAX_CHOICES: usize = 20;
/// Maximum time for a host to be provisioned or cleaned.
const TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// Maximum time for a host to be powered on or off. The operator tries a soft shutdown first.
const POWER_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The fields that are read of a BareMetalHost.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Host {
    metadata: Metadata,
    spec: HostSpec,
    status: HostStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct HostSpec {
    consumer_ref: Option<Consumer>,
    image: Option<IgnoredAny>,
    custom_deploy: Option<IgnoredAny>,
    externally_provisioned: bool,
    disable_power_off: bool,
    online: bool,
}

#[derive(Deserialize)]
struct Consumer {
    uid: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct HostStatus {
    operational_status: String,
    error_type: String,
    powered_on: bool,
    provisioning: Provisioning,
    hardware: Hardware,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Provisioning {
    state: String,
    custom_deploy: Value,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Hardware {
    nics: Vec<Nic>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Nic {
    ip: String,
}

/// A version of a free host.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Choice {
    name: String,
    resource_version: String,
}

pub(crate) struct Metal3 {
    spec: Metal3Provider,
    uid: String,
    /// The IDs of the hosts that have failed, each with true if its last project can still claim it.
    failed: BTreeMap<String, bool>,
    properties: Labels,
    namespace: Namespace,
    records: Arc<dyn Records>,
}

impl Metal3 {
    pub(crate) fn new(object: &hanse_api::nodes::NodeProvider, spec: &Metal3Provider, deps: ProviderDeps) -> Self {
        Self {
            spec: spec.clone(),
            uid: object.metadata.uid.clone(),
            failed: (object.status.quarantined.iter().enumerate())
                .map(|(i, m)| (m.provider_id.clone(), exceeds_quarantine_limit(object, &m.project, i)))
                .collect(),
            properties: object.spec.properties.clone(),
            namespace: Namespace::new(object, &spec.cluster_ref, &deps),
            records: deps.records,
        }
    }

    async fn find(&self, claim_uid: &str) -> Result<Option<Host>, ProviderError> {
        let hosts = self.namespace.owned(HOSTS, Some(claim_uid)).await?;
        Ok(hosts.into_iter().find(is_consumed_by_its_claim))
    }

    fn failure(&self, host: &Host) -> Option<bool> {
        self.failed
            .get(&self.namespace.provider_id("metal3", &host.metadata))
            .copied()
    }

    fn is_quarantined_for(&self, host: &Host, project_uid: &str) -> bool {
        let annotation = |key: &str| host.metadata.annotations.get(key).map(String::as_str);
        let is_own = annotation(LAST_PROJECT).or(used_by(host)) == Some(project_uid);
        self.failure(host).is_some_and(|is_kept| !(is_kept && is_own))
            || annotation(QUARANTINED_BY).is_some_and(|uid| uid != self.uid)
    }

    /// Returns the spec of a claimed host. It takes the image only from the administrator's properties.
    fn host_spec(&self, declared: &ProviderNodeType, request: &MachineRequest) -> Result<Value, ProviderError> {
        let mut image = Map::new();
        for (property, field) in IMAGE_PROPERTIES {
            if let Some(value) = declared.properties.get(property).or(self.properties.get(property)) {
                image.insert(field.to_owned(), json!(value));
            }
        }
        if !image.contains_key("url") {
            let message = "the node type has no image; set the property metal3.vcluster.com/image-url";
            return Err(ProviderError::Invalid(message.to_owned()));
        }

        let claim = &request.claim.metadata;
        let secret = json!({ "name": object_name(&claim.uid), "namespace": self.namespace.name() });
        Ok(json!({
            "consumerRef": {
                "apiVersion": "management.loft.sh/v1",
                "kind": "NodeClaim",
                "namespace": claim.namespace,
                "name": claim.name,
                "uid": claim.uid,
            },
            "image": image,
            "userData": (!request.user_data.is_empty()).then_some(secret),
            "online": true,
            // The next claim may belong to another tenant.
            "automatedCleaningMode": "metadata",
        }))
    }

    async fn choose(&self, declared: &ProviderNodeType, request: &MachineRequest) -> Result<Choice, ProviderError> {
        let claim_uid = &request.claim.metadata.uid;
        let selector = declared.bare_metal_hosts.clone().unwrap_or_default().selector;
        let terms = Vec::from_iter(
            selector
                .match_labels
                .iter()
                .map(|(key, value)| format!("{key}={value}")),
        );
        let hosts: Vec<Host> = self.namespace.list(HOSTS, &terms.join(",")).await?;

        let erased = declared
            .properties
            .get(DISKS_ARE_ERASED)
            .or(self.properties.get(DISKS_ARE_ERASED));
        let is_erased = erased.is_some_and(|value| value == "true");
        let is_safe = |host: &Host| is_erased || used_by(host).is_none_or(|uid| uid == request.project_uid);
        let usable = hosts
            .iter()
            .filter(|host| is_free(host) && is_safe(host) && !self.is_quarantined_for(host, &request.project_uid));

        let order = |host: &Host| {
            // Hosts with faults come first of all, or forging faults would take one host after another.
            let is_sound = self.failure(host).is_none();
            // A project reuses its hosts first, so that it leaves the unused ones to others.
            let is_unused = !is_erased && used_by(host).is_none();
            // Each claim has its own order, so the claims of a gang rarely compete, and a faulty host is not always
            // first.
            let rank = Sha256::digest(format!("{claim_uid}/{}", host.metadata.name)).to_vec();
            (is_sound, is_unused, rank)
        };

        let Some(host) = usable.min_by_key(|host| order(host)) else {
            return Err(ProviderError::NoCapacity(format!(
                "no BareMetalHost of the type is available to this project; an administrator can add hosts, or erase \
                 the disks of free ones and remove their annotation {USED_BY}"
            )));
        };
        Ok(Choice {
            name: host.metadata.name.clone(),
            resource_version: host.metadata.resource_version.clone(),
        })
    }

    async fn claim_host(&self, request: &MachineRequest) -> Result<(), ProviderError> {
        let uid = request.claim.metadata.uid.as_str();
        let declared = request.declared_type(&self.spec.node_types)?;
        let spec = self.host_spec(declared, request)?;
        let key = format!("{PREFIX}{uid}");
        let step = declared.properties.get(ERASE_STEP).or(self.properties.get(ERASE_STEP));
        let step = step.filter(|step| !step.is_empty());

        for _ in 0..=MAX_CHOICES {
            let record = self.records.get(&key).await?;
            if let Some(record) = &record {
                let choice: Choice = records::decode(&key, record)?;
                if !request.user_data.is_empty() {
                    let secret = self.namespace.user_data_secret(uid, "userData", &request.user_data);
                    self.namespace.create(SECRETS, secret).await?;
                }

                let metadata = json!({
                    "resourceVersion": choice.resource_version,
                    "labels": self.namespace.labels(uid),
                    "annotations": {
                        USED_BY: request.project_uid,
                        LAST_PROJECT: request.project_uid,
                        ERASE_STEP: step,
                        QUARANTINED_BY: null,
                    },
                });
                let patch = json!({ "metadata": metadata, "spec": spec });
                if self.namespace.patch(HOSTS, &choice.name, patch).await? || self.find(uid).await?.is_some() {
                    return Ok(());
                }
            }

            let choice = records::encode(&self.choose(declared, request).await?)?;
            self.records
                .put(&key, choice, record.map(|record| record.revision))
                .await?;
        }
        Err(ProviderError::Failed(
            "other claims took each BareMetalHost first; the next attempt chooses again".to_owned(),
        ))
    }

    async fn provision(&self, request: &MachineRequest, operation: &Operation) -> Result<Machine, ProviderError> {
        let uid = request.claim.metadata.uid.as_str();
        if self.find(uid).await?.is_none() {
            self.claim_host(request).await?;
        }

        let mut poll = self.namespace.poll(TIMEOUT, operation.log.clone());
        loop {
            let Some(host) = self.find(uid).await? else {
                let message = "the BareMetalHost was removed or reassigned while it was being provisioned";
                return Err(ProviderError::Failed(message.to_owned()));
            };
            poll.observe(progress(&host));
            if state(&host) == "provisioned" {
                return Ok(self.describe(&host));
            }

            if host.status.operational_status == "error" {
                // The operator's message can contain the addresses of the management network.
                return Err(ProviderError::Failed(format!(
                    "the BareMetalHost {} reports {:?}; read its status.errorMessage in the cluster",
                    host.metadata.name, host.status.error_type
                )));
            }

            // After a failure, the operator clears the error, cleans the host and tries again. The error can come and
            // go between two reads.
            if state(&host) == "deprovisioning" {
                return Err(ProviderError::Failed(format!(
                    "the BareMetalHost {} is being cleaned after a provisioning error; read its events in the cluster",
                    host.metadata.name
                )));
            }
            poll.pause().await?;
        }
    }

    async fn switch(&self, claim_uid: &str, on: bool, operation: &Operation) -> Result<(), ProviderError> {
        let mut poll = self.namespace.poll(POWER_TIMEOUT, operation.log.clone());
        while let Some(Host { metadata, spec, status }) = self.find(claim_uid).await? {
            if spec.disable_power_off && !on {
                return Err(ProviderError::Invalid(
                    "its BareMetalHost sets disablePowerOff".to_owned(),
                ));
            }
            let power = if status.powered_on { "on" } else { "off" };
            poll.observe(format!("The BareMetalHost {} is {power}", metadata.name));
            if spec.online != on {
                let version = json!({ "resourceVersion": metadata.resource_version });
                let patch = json!({ "metadata": version, "spec": { "online": on } });
                self.namespace.patch(HOSTS, &metadata.name, patch).await?;
            } else if status.powered_on == on {
                return Ok(());
            }
            poll.pause().await?;
        }
        Err(ProviderError::Failed(
            "the BareMetalHost was removed or reassigned".to_owned(),
        ))
    }

    async fn release(&self, claim_uid: &str, operation: &Operation) -> Result<(), ProviderError> {
        let mut poll = self.namespace.poll(TIMEOUT, operation.log.clone());
        while let Some(host) = self.namespace.owned(HOSTS, Some(claim_uid)).await?.pop() {
            poll.observe(progress(&host));
            if let Some(mut patch) = release_patch(&host) {
                if self.failure(&host).is_some() {
                    patch["metadata"]["annotations"][QUARANTINED_BY] = json!(self.uid);
                }
                // After a conflict, the next round reads the host again.
                self.namespace.patch(HOSTS, &host.metadata.name, patch).await?;
            }
            poll.pause().await?;
        }
        self.namespace.delete(SECRETS, &object_name(claim_uid)).await?;
        self.records.delete(&format!("{PREFIX}{claim_uid}")).await
    }

    fn describe(&self, host: &Host) -> Machine {
        let provider_id = (state(host) == "provisioned").then(|| self.namespace.provider_id("metal3", &host.metadata));
        let addresses = host.status.hardware.nics.iter().map(|nic| nic.ip.clone());
        Machine {
            claim_uid: host.metadata.claim_uid().to_owned(),
            provider_id: provider_id.unwrap_or_default(),
            addresses: addresses.filter(|address| !address.is_empty()).collect(),
        }
    }
}

fn state(host: &Host) -> &str {
    &host.status.provisioning.state
}

fn used_by(host: &Host) -> Option<&str> {
    let uid = host.metadata.annotations.get(USED_BY);
    uid.map(String::as_str).filter(|uid| *uid != ERASED)
}

fn progress(host: &Host) -> String {
    let purpose = host.spec.custom_deploy.map_or("", |_| ", to erase its disks");
    format!("The BareMetalHost {} is {}{purpose}", host.metadata.name, state(host))
}

/// Returns true if a host has no image on it. Older operators call this state `ready`.
fn is_clean(host: &Host) -> bool {
    matches!(state(host), "available" | "ready")
}

fn is_consumed_by_its_claim(host: &Host) -> bool {
    let consumer = host.spec.consumer_ref.as_ref();
    consumer.and_then(|consumer| consumer.uid.as_deref()) == Some(host.metadata.claim_uid())
}

fn is_free(host: &Host) -> bool {
    let metadata = &host.metadata;
    let spec = &host.spec;
    is_clean(host)
        && host.status.operational_status == "OK"
        && metadata.deletion_timestamp.is_none()
        && !metadata.labels.contains_key(CLAIM_LABEL)
        && !UNUSABLE_ANNOTATIONS
            .iter()
            .any(|key| metadata.annotations.contains_key(*key))
        && spec.consumer_ref.is_none()
        && spec.image.is_none()
        && spec.custom_deploy.is_none()
        && !spec.externally_provisioned
}

/// Returns the next step in the release of a host, or `None` while the operator cleans it.
fn release_patch(host: &Host) -> Option<Value> {
    let version = &host.metadata.resource_version;
    let is_known = is_consumed_by_its_claim(host) && host.metadata.annotations.contains_key(USED_BY);
    let user = used_by(host).unwrap_or(if is_known { ERASED } else { "unknown" });
    let unlabelled = json!({
        "resourceVersion": version,
        "labels": { PROVIDER_LABEL: null, CLAIM_LABEL: null },
        // A host that lost the annotation while it was in use must not count as unused.
        "annotations": { USED_BY: user },
    });
    if !is_consumed_by_its_claim(host) {
        // An administrator has given the host to another consumer, whose image must stay.
        Some(json!({ "metadata": unlabelled }))
    } else if host.spec.image.is_some() {
        Some(json!({ "metadata": { "resourceVersion": version }, "spec": { "image": null, "userData": null } }))
    } else if let Some(step) = host.metadata.annotations.get(ERASE_STEP) {
        erase_patch(host, step)
    } else {
        // The operator's webhook refuses to take a host with `disablePowerOff` offline.
        let online = host.spec.disable_power_off;
        let spec = json!({ "consumerRef": null, "userData": null, "online": online });
        is_clean(host).then(|| json!({ "metadata": unlabelled, "spec": spec }))
    }
}

/// Returns the patch that starts or ends the erasure of a host. After a failure, the host stays with its project.
fn erase_patch(host: &Host, step: &str) -> Option<Value> {
    let end = json!({ "customDeploy": null });
    let (annotations, spec) = if host.spec.custom_deploy.is_none() {
        is_clean(host).then(|| (json!({}), json!({ "customDeploy": { "method": step }, "online": true })))?
    } else if state(host) == "provisioned" && host.status.provisioning.custom_deploy["method"] == step {
        (json!({ ERASE_STEP: null, USED_BY: ERASED }), end)
    } else if host.status.operational_status == "error" || matches!(state(host), "provisioned" | "deprovisioning") {
        tracing::warn!(host = host.metadata.name, step, "failed to erase a BareMetalHost");
        (json!({ ERASE_STEP: null }), end)
    } else {
        return None;
    };
    let metadata = json!({ "resourceVersion": host.metadata.resource_version, "annotations": annotations });
    Some(json!({ "metadata": metadata, "spec": spec }))
}

#[async_trait]
impl NodeProvider for Metal3 {
    async fn create(&self, request: &MachineRequest, operation: &Operation) -> Result<Machine, ProviderError> {
        operation.run(self.provision(request, operation)).await?
    }

    async fn delete(&self, claim_uid: &str, operation: &Operation) -> Result<(), ProviderError> {
        operation.run(self.release(claim_uid, operation)).await?
    }

    async fn power(&self, claim_uid: &str, on: bool, operation: &Operation) -> Result<(), ProviderError> {
        operation.run(self.switch(claim_uid, on, operation)).await?
    }

    async fn test(&self, test: &mut ConnectionTest) -> Result<(), ProviderError> {
        let namespace = self.namespace.dry_run();
        namespace.test(&[HOSTS], test).await?;

        test.begin("patch baremetalhosts");
        namespace.patch(HOSTS, &object_name(&test.uid), json!({})).await?;
        test.pass("it is permitted");

        for declared in test.node_types(&self.spec.node_types)? {
            test.begin(&format!("node type {}", declared.name));
            let request = test.machine(declared);
            let patch = json!({ "spec": self.host_spec(declared, &request)? });
            let claimed = match self.choose(declared, &request).await {
                Ok(host) => namespace.patch(HOSTS, &host.name, patch).await.map(drop),
                Err(ProviderError::NoCapacity(_)) => Err(ProviderError::NoCapacity(
                    "no BareMetalHost that the type selects is free for a new project, so none was tried".to_owned(),
                )),
                Err(error) => Err(error),
            };
            test.tried(
                claimed,
                "a host is free, and the cluster accepts its claim in a dry run",
            )?;
        }

        test.skip(
            "machine",
            "only a claim shows whether the host powers on, the image boots, and the node joins",
        );
        Ok(())
    }

    async fn list(&self) -> Result<Vec<Machine>, ProviderError> {
        // A claim without a host may still have a Secret.
        let mut machines = BTreeMap::new();
        for key in self.records.list(PREFIX).await?.into_keys() {
            let machine = Machine {
                claim_uid: key.trim_start_matches(PREFIX).to_owned(),
                ..Machine::default()
            };
            machines.insert(machine.claim_uid.clone(), machine);
        }
        for host in self.namespace.owned::<Host>(HOSTS, None).await? {
            machines.insert(host.metadata.claim_uid().to_owned(), self.describe(&host));
        }
        Ok(machines.into_values().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(state: &str, spec: Value) -> Host {
        let status = json!({ "operationalStatus": "OK", "provisioning": { "state": state } });
        Host::deserialize(json!({ "metadata": { "resourceVersion": "7" }, "spec": spec, "status": status })).unwrap()
    }

    #[test]
    fn only_a_clean_and_unused_host_is_free() {
        assert!(is_free(&host("available", json!({}))));
        assert!(!is_free(&host("deprovisioning", json!({}))));
        assert!(!is_free(&host(
            "available",
            json!({ "consumerRef": { "kind": "Metal3Machine" } })
        )));
        assert!(!is_free(&host("available", json!({ "image": { "url": "x" } }))));
        let mut changed = host("available", json!({}));
        changed.status.operational_status = "error".into();
        assert!(!is_free(&changed));
        let mut changed = host("available", json!({}));
        changed.metadata.annotations = [("baremetalhost.metal3.io/paused".into(), "".into())].into();
        assert!(!is_free(&changed));
    }

    #[test]
    fn host_is_given_up_only_after_it_is_clean() {
        let step = |state: &str, consumer: &str, image: Value| {
            let mut host = host(state, json!({ "consumerRef": { "uid": consumer }, "image": image }));
            host.metadata.labels = [(CLAIM_LABEL.into(), "u".into())].into();
            release_patch(&host).map(|patch| patch["spec"].clone())
        };
        let image = json!({ "url": "x" });
        let removal = json!({ "image": null, "userData": null });
        assert_eq!(step("provisioned", "u", image.clone()), Some(removal));
        assert_eq!(step("provisioned", "u", Value::Null), None);
        assert_eq!(step("deprovisioning", "u", Value::Null), None);
        assert_eq!(step("available", "u", Value::Null).unwrap()["online"], false);
        assert_eq!(step("provisioned", "other", image), Some(Value::Null));
    }

    #[test]
    fn host_that_cannot_be_powered_off_is_released_online() {
        let mut host = host(
            "available",
            json!({ "consumerRef": { "uid": "u" }, "disablePowerOff": true }),
        );
        host.metadata.labels = [(CLAIM_LABEL.into(), "u".into())].into();
        let expected = json!({ "consumerRef": null, "userData": null, "online": true });
        assert_eq!(release_patch(&host).unwrap()["spec"], expected);
    }
}
