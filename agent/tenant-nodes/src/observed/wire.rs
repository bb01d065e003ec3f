//! The fields of Kubernetes objects that are decoded. The complete types of `k8s-openapi` would let an object with many
//! empty containers take up far more memory than its JSON does.

use hanse_api::Timestamp;
use hanse_api::nodes::scheduling::{Requirement, TaintEffect};
use hanse_api::nodes::{Labels, ResourceList};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// Maximum length of a name in Kubernetes. Nothing enforces it in an API that the tenant defines or serves itself.
pub(crate) const MAX_NAME_BYTES: usize = 253;

/// Decodes a time. Kubernetes accepts years that [`Timestamp`] does not, and those must not stop a watch.
fn lenient_time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Timestamp>, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(deserializer)?).ok())
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Object<Spec: Default, Status: Default> {
    pub(crate) metadata: Metadata,
    /// The alias is for a PodTemplate.
    #[serde(alias = "template")]
    pub(crate) spec: Spec,
    pub(crate) status: Status,
    /// This and the next fields are those of a StorageClass, which has no spec.
    pub(crate) provisioner: String,
    pub(crate) volume_binding_mode: String,
    pub(crate) allowed_topologies: Vec<TopologyTerm>,
    /// This and the next field are those of a PriorityClass.
    pub(crate) value: i32,
    pub(crate) global_default: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Metadata {
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) generation: i64,
    #[serde(deserialize_with = "lenient_time")]
    pub(crate) creation_timestamp: Option<Timestamp>,
    #[serde(deserialize_with = "lenient_time")]
    pub(crate) deletion_timestamp: Option<Timestamp>,
    pub(crate) labels: Labels,
    pub(crate) annotations: Labels,
    pub(crate) owner_references: Vec<Owner>,
    pub(crate) managed_fields: Vec<ManagedFields>,
}

/// The fields that one client has set. The scheduler's binding is not recorded.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ManagedFields {
    #[serde(rename = "fieldsV1")]
    pub(crate) fields: FieldSet,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct FieldSet {
    #[serde(rename = "f:spec")]
    pub(crate) spec: SpecFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SpecFields {
    #[serde(rename = "f:nodeName")]
    pub(crate) node_name: Option<IgnoredAny>,
}

impl Metadata {
    /// Returns `namespace/name`, or the name of an object without a namespace.
    pub(crate) fn key(&self) -> String {
        if self.namespace.is_empty() {
            return self.name.clone();
        }
        format!("{}/{}", self.namespace, self.name)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Owner {
    pub(crate) kind: String,
    pub(crate) uid: String,
    pub(crate) controller: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Condition {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) status: String,
    pub(crate) reason: String,
    pub(crate) message: String,
    #[serde(deserialize_with = "lenient_time")]
    pub(crate) last_transition_time: Option<Timestamp>,
    pub(crate) observed_generation: i64,
}

/// Returns the condition of the type `kind`.
pub(crate) fn find_condition<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.kind == kind)
}

pub(crate) fn is_ready(conditions: &[Condition]) -> bool {
    find_condition(conditions, "Ready").is_some_and(|ready| ready.status == "True")
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodSpec {
    pub(crate) node_name: String,
    pub(crate) priority: i32,
    pub(crate) priority_class_name: String,
    pub(crate) preemption_policy: String,
    pub(crate) host_network: bool,
    pub(crate) containers: Vec<Container>,
    pub(crate) init_containers: Vec<Container>,
    pub(crate) resources: Resources,
    pub(crate) overhead: ResourceList,
    pub(crate) resource_claims: Vec<PodClaim>,
    pub(crate) node_selector: Labels,
    pub(crate) affinity: Affinity,
    pub(crate) tolerations: Vec<Toleration>,
    pub(crate) restart_policy: String,
    pub(crate) scheduler_name: String,
    pub(crate) topology_spread_constraints: Vec<SpreadConstraint>,
    pub(crate) volumes: Vec<PodVolume>,
    #[serde(flatten)]
    pub(crate) other: BTreeMap<String, IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodClaim {
    pub(crate) name: String,
    pub(crate) resource_claim_name: String,
    pub(crate) resource_claim_template_name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct SpreadConstraint {
    pub(crate) when_unsatisfiable: String,
    pub(crate) topology_key: String,
    pub(crate) max_skew: u32,
    pub(crate) min_domains: u32,
    pub(crate) label_selector: Option<LabelSelector>,
    pub(crate) match_label_keys: Vec<String>,
    pub(crate) node_affinity_policy: String,
    pub(crate) node_taints_policy: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodVolume {
    pub(crate) name: String,
    pub(crate) persistent_volume_claim: Option<ClaimSource>,
    pub(crate) ephemeral: Option<IgnoredAny>,
    /// Its source, if every node can provide it. A volume has exactly one source.
    #[serde(rename = "configMap", alias = "downwardAPI", alias = "emptyDir")]
    #[serde(alias = "image", alias = "projected", alias = "secret")]
    pub(crate) portable_source: Option<IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct VolumeSpec {
    pub(crate) storage_class_name: String,
    pub(crate) csi: Option<CsiSource>,
    pub(crate) nfs: Option<IgnoredAny>,
    pub(crate) local: Option<IgnoredAny>,
    pub(crate) host_path: Option<IgnoredAny>,
    pub(crate) claim_ref: Option<IgnoredAny>,
    pub(crate) persistent_volume_reclaim_policy: String,
    pub(crate) node_affinity: VolumeAffinity,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct VolumeAffinity {
    pub(crate) required: Option<NodeSelector>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CsiSource {
    pub(crate) driver: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClaimSource {
    pub(crate) claim_name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClaimSpec {
    pub(crate) volume_name: String,
    pub(crate) storage_class_name: String,
    pub(crate) access_modes: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TopologyTerm {
    pub(crate) match_label_expressions: Vec<Requirement>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CsiNodeSpec {
    pub(crate) drivers: Option<Vec<CsiDriver>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CsiDriver {
    pub(crate) name: String,
    pub(crate) allocatable: VolumeCount,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct VolumeCount {
    pub(crate) count: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct AttachmentSpec {
    pub(crate) node_name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodStatus {
    pub(crate) phase: String,
    pub(crate) nominated_node_name: String,
    pub(crate) resource_claim_statuses: Vec<PodClaim>,
    pub(crate) conditions: Vec<Condition>,
    pub(crate) init_container_statuses: Vec<ContainerStatus>,
    pub(crate) container_statuses: Vec<ContainerStatus>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ContainerStatus {
    pub(crate) name: String,
    pub(crate) image: String,
    pub(crate) state: ContainerState,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ContainerState {
    pub(crate) waiting: Reason,
    pub(crate) terminated: Reason,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Reason {
    pub(crate) reason: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Container {
    pub(crate) restart_policy: String,
    pub(crate) resources: Resources,
    pub(crate) ports: Vec<Port>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Resources {
    pub(crate) requests: ResourceList,
    pub(crate) limits: ResourceList,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Port {
    pub(crate) container_port: i32,
    pub(crate) host_port: i32,
    pub(crate) protocol: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Affinity {
    pub(crate) node_affinity: Required<Option<NodeSelector>>,
    pub(crate) pod_affinity: Required<Vec<PodAffinityTerm>>,
    pub(crate) pod_anti_affinity: Required<Vec<PodAffinityTerm>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Required<T: Default> {
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    pub(crate) required: T,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NodeSelector {
    pub(crate) node_selector_terms: Vec<NodeSelectorTerm>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NodeSelectorTerm {
    pub(crate) match_expressions: Vec<Requirement>,
    pub(crate) match_fields: Vec<Requirement>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodAffinityTerm {
    pub(crate) label_selector: Option<LabelSelector>,
    pub(crate) namespaces: Vec<String>,
    pub(crate) namespace_selector: Option<LabelSelector>,
    pub(crate) topology_key: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct LabelSelector {
    pub(crate) match_labels: Labels,
    pub(crate) match_expressions: Vec<Requirement>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Toleration {
    pub(crate) key: String,
    pub(crate) operator: String,
    pub(crate) value: String,
    pub(crate) effect: Option<TaintEffect>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeSpec {
    #[serde(rename = "podCIDR")]
    pub(crate) pod_cidr: String,
    #[serde(rename = "providerID")]
    pub(crate) provider_id: String,
    pub(crate) unschedulable: bool,
    pub(crate) taints: Vec<NodeTaint>,
}

/// A taint with all of its fields, because a patch replaces the whole list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NodeTaint {
    pub(crate) key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) value: String,
    pub(crate) effect: TaintEffect,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) time_added: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeAddress {
    pub(crate) address: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeInfo {
    #[serde(rename = "kubeletVersion")]
    pub(crate) kubelet_version: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NodeStatus {
    pub(crate) node_info: NodeInfo,
    pub(crate) addresses: Vec<NodeAddress>,
    pub(crate) allocatable: ResourceList,
    pub(crate) conditions: Vec<Condition>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DaemonSetSpec {
    pub(crate) template: Object<PodSpec, IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct BudgetSpec {
    pub(crate) selector: Option<LabelSelector>,
    pub(crate) unhealthy_pod_eviction_policy: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct BudgetStatus {
    pub(crate) disruptions_allowed: i32,
}
