//! What is kept of pods, nodes, DaemonSets, VolumeAttachments and PodDisruptionBudgets.

use super::devices::PodClaims;
use super::mobility;
use super::shape::{self, Amounts, Shape};
use super::table::{ENTRY_BYTES, Summary};
use super::wire::{self, Condition, Metadata, NodeTaint, Object};
use crate::tenant::settings::ADDON_NAMESPACES;
use hanse_api::Timestamp;
use hanse_api::name::check_label;
use hanse_api::nodes::health::{RepairRule, ValidationReport, recommended_action};
use hanse_api::nodes::report::NodeProblem;
use hanse_api::nodes::scheduling::{Operator, Taint, TaintEffect};
use hanse_api::nodes::{Labels, labels};
use hanse_api::tenants::kubernetes_version::Version;
use ipnet::IpNet;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

/// Node annotation whose value is a [`Managed`] in JSON.
pub(super) const MANAGED_ANNOTATION: &str = "hanse.dev/managed";
/// Node annotation whose value is a [`ValidationReport`] in JSON, and the size above which it is ignored.
pub(super) const VALIDATION_ANNOTATION: &str = "hanse.dev/validation";
const MAX_VALIDATION_BYTES: usize = 1024;
/// Label of each object and pod of an add-on. Its value is the name of the add-on.
pub(super) const ADDON_LABEL: &str = "hanse.dev/addon";
/// Annotation of the API server's copy of a static pod.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// Key of the taint of a cordoned node.
const UNSCHEDULABLE_TAINT: &str = "node.kubernetes.io/unschedulable";
/// Priority of the class `system-cluster-critical`.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;
/// Maximum numbers of a node's resources, conditions and problems that are kept.
const MAX_NODE_RESOURCES: usize = 64;
const MAX_CONDITIONS: usize = 64;
const MAX_PROBLEMS: usize = 8;
/// Maximum number of a node's IP addresses that are kept.
const MAX_ADDRESSES: usize = 64;
/// Maximum number of characters that are kept of a condition's type and message.
const MAX_TEXT_CHARS: usize = 120;

/// Returns a hash of `value`. A collision would affect only the tenant that has caused it.
pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Sorted hashes of the keys and the pairs of labels or annotations. Their size does not depend on the values.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Fingerprints(Box<[u64]>);

impl Fingerprints {
    pub(super) fn of(labels: &Labels) -> Self {
        let mut hashes = Vec::from_iter(labels.iter().flat_map(|(key, value)| [hash(key), hash((key, value))]));
        hashes.sort_unstable();
        Self(hashes.into())
    }

    pub(super) fn hashes(&self) -> &[u64] {
        &self.0
    }

    fn contains(&self, hash: u64) -> bool {
        self.0.binary_search(&hash).is_ok()
    }

    pub(super) fn has_pair(&self, key: &str, value: &str) -> bool {
        self.contains(hash((key, value)))
    }
}

/// A label selector: for each requirement, whether a pod must have any of the fingerprints, or none of them.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Selector(Vec<(bool, Vec<u64>)>);

impl Selector {
    pub(super) fn of(selector: &wire::LabelSelector) -> Self {
        let requirements = shape::requirements(selector).into_iter().map(|requirement| {
            let pairs = || Vec::from_iter(requirement.values.iter().map(|value| hash((&requirement.key, value))));
            match requirement.operator {
                Operator::In => (true, pairs()),
                Operator::NotIn => (false, pairs()),
                Operator::DoesNotExist => (false, vec![hash(&requirement.key)]),
                // Label selectors cannot compare numbers.
                Operator::Exists | Operator::Gt | Operator::Lt => (true, vec![hash(&requirement.key)]),
            }
        });
        Self(requirements.collect())
    }

    pub(super) fn require(&mut self, key: &str, value: &str) {
        self.0.push((true, vec![hash((key, value))]));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns fingerprints of which every match has one.
    pub(super) fn one_of(&self) -> Option<&[u64]> {
        self.0
            .iter()
            .rev()
            .find(|(expected, _)| *expected)
            .map(|(_, hashes)| hashes.as_slice())
    }

    pub(super) fn matches(&self, labels: &Fingerprints) -> bool {
        let has_any = |hashes: &[u64]| hashes.iter().any(|hash| labels.contains(*hash));
        self.0.iter().all(|(expected, hashes)| has_any(hashes) == *expected)
    }

    /// Returns the number of comparisons that [`Self::matches`] makes at most.
    pub(super) fn cost(&self) -> usize {
        1 + self.0.iter().map(|(_, hashes)| hashes.len()).sum::<usize>()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.len() * ENTRY_BYTES + self.cost() * size_of::<u64>()
    }
}

fn forbids_disruption(metadata: &Metadata) -> bool {
    let annotation = metadata.annotations.get(labels::DO_NOT_DISRUPT);
    annotation.is_some_and(|value| value == "true")
}

fn find<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.kind == kind)
}

fn is_ready(conditions: &[Condition]) -> bool {
    find(conditions, "Ready").is_some_and(|ready| ready.status == "True")
}

/// What recreates a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// A DaemonSet or the kubelet. The pod ends with its node.
    Node,
    /// Another controller of an add-on. The pod uses the nodes that exist: it neither adds one nor keeps one.
    Addon,
    Controller,
    None,
}

impl Owner {
    /// Returns true if the pod is a reason to have a node.
    pub(super) const fn needs_node(self) -> bool {
        matches!(self, Self::Controller | Self::None)
    }
}

/// Why the pod of an add-on does not run.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// This image cannot be pulled.
    Image(String),
    /// This container has failed, or cannot be started.
    Container(String),
}

fn fault(status: &wire::PodStatus) -> Option<Box<Fault>> {
    let mut containers = status.init_container_statuses.iter().chain(&status.container_statuses);
    containers.find_map(|container| {
        let waiting = &container.state.waiting.reason;
        let ended = &container.state.terminated.reason;
        if waiting.contains("Image") || waiting == "RegistryUnavailable" {
            return Some(Box::new(Fault::Image(container.image.clone())));
        }
        let has_failed = waiting == "CrashLoopBackOff"
            || waiting.ends_with("Error")
            || ended.ends_with("Error")
            || ended == "OOMKilled";
        // A node writes the name, and users are told to run a command that contains it.
        (has_failed && check_label(&container.name).is_ok()).then(|| Box::new(Fault::Container(container.name.clone())))
    })
}

/// An unfinished pod that is bound or unschedulable.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) uid: String,
    /// Name of its node. Empty if it is unschedulable.
    pub(super) node: String,
    pub(super) shape: Arc<Shape>,
    pub(super) labels: Fingerprints,
    pub(super) owner: Owner,
    pub(super) created_at: Timestamp,
    /// End of its grace period, if it is terminating.
    pub(super) deleted_at: Option<Timestamp>,
    has_started: bool,
    pub(super) is_ready: bool,
    pub(super) is_critical: bool,
    pub(super) forbids_disruption: bool,
    /// True if the scheduler may bind it to a node that is being drained.
    pub(super) tolerates_drain: bool,
    /// Why it may not run on another node that fits its shape.
    pub(super) immovable: Option<&'static str>,
    /// True if its shape is too large to show its anti-affinity.
    pub(super) has_hidden_terms: bool,
    /// Its PersistentVolumeClaims, as `namespace/name`.
    pub(super) claims: Box<[String]>,
    pub(super) devices: PodClaims,
    /// Hash of the `namespace/name` of the ProvisioningRequest that it consumes.
    pub(super) request: Option<u64>,
    /// Hash of what it runs together with: its ProvisioningRequest, or else its gang, or else its controller.
    pub(super) job: u64,
    pub(super) fault: Option<Box<Fault>>,
}

impl Pod {
    /// Returns true if Services send requests to it.
    pub(super) const fn is_serving(&self) -> bool {
        self.is_ready && self.deleted_at.is_none()
    }
}

fn is_addon(metadata: &Metadata) -> bool {
    metadata.labels.contains_key(ADDON_LABEL) && ADDON_NAMESPACES.contains(&metadata.namespace.as_str())
}

fn owner(metadata: &Metadata) -> Owner {
    let controller = metadata.owner_references.iter().find(|owner| owner.controller);
    match controller.map(|owner| owner.kind.as_str()) {
        _ if metadata.annotations.contains_key(MIRROR_ANNOTATION) => Owner::Node,
        Some("DaemonSet" | "Node") => Owner::Node,
        _ if is_addon(metadata) => Owner::Addon,
        Some(_) => Owner::Controller,
        None => Owner::None,
    }
}

fn claims(metadata: &Metadata, spec: &wire::PodSpec) -> Box<[String]> {
    let keys = spec
        .volumes
        .iter()
        .filter_map(|volume| match &volume.persistent_volume_claim {
            Some(source) => Some(format!("{}/{}", metadata.namespace, source.claim_name)),
            None => volume.ephemeral.map(|_| format!("{}-{}", metadata.key(), volume.name)),
        });
    BTreeSet::from_iter(keys).into_iter().collect()
}

fn consumed_request(metadata: &Metadata) -> Option<u64> {
    let name = metadata.annotations.get(super::requests::CONSUME)?;
    Some(hash(format!("{}/{name}", metadata.namespace)))
}

fn job(metadata: &Metadata, shape: &Shape) -> u64 {
    let controller = metadata.owner_references.iter().find(|owner| owner.controller);
    let uid = controller.map_or(&metadata.uid, |owner| &owner.uid);
    consumed_request(metadata).unwrap_or_else(|| hash(shape.spec.gang.as_ref().map_or(uid, |gang| &gang.name)))
}

impl Summary for Pod {
    type Spec = wire::PodSpec;
    type Status = wire::PodStatus;
    const PATH: &'static str = "/api/v1/pods";
    const FIELDS: &'static str = "status.phase!=Succeeded,status.phase!=Failed";
    /// Enough for about 50,000 pods.
    const MAX_BYTES: usize = 24 << 20;

    fn of(
        Object {
            metadata, spec, status, ..
        }: Object<Self::Spec, Self::Status>,
    ) -> Option<Self> {
        let owner = owner(&metadata);
        let devices = PodClaims::of(&metadata, &spec, &status);
        let scheduled = find(&status.conditions, "PodScheduled");
        // A nominated pod waits for the pods that it has preempted, and needs no new node.
        let needs_node = scheduled.map_or(devices.is_untried, |scheduled| scheduled.reason == "Unschedulable")
            && status.nominated_node_name.is_empty()
            && metadata.deletion_timestamp.is_none()
            && owner.needs_node();
        if spec.node_name.is_empty() && !needs_node {
            return None;
        }
        let tolerations = shape::tolerations(&spec);
        let tolerates_drain = [labels::DISRUPTED_TAINT, UNSCHEDULABLE_TAINT].into_iter().all(|key| {
            let taint = Taint {
                key: key.to_owned(),
                ..Taint::default()
            };
            tolerations.iter().any(|toleration| toleration.tolerates(&taint))
        });
        let shape = match owner {
            Owner::Node | Owner::Addon => Shape::of_neighbour(&metadata, &spec),
            Owner::Controller | Owner::None => Shape::of(&metadata, &spec),
        };
        let mut avoided = spec.affinity.pod_anti_affinity.required.iter();
        Some(Self {
            has_hidden_terms: shape.selected.is_empty() && avoided.any(|term| term.label_selector.is_some()),
            job: job(&metadata, &shape),
            shape: Arc::new(shape),
            labels: Fingerprints::of(&metadata.labels),
            owner,
            created_at: metadata.creation_timestamp.unwrap_or_default(),
            deleted_at: metadata.deletion_timestamp,
            has_started: status.phase != "Pending",
            is_ready: is_ready(&status.conditions),
            is_critical: spec.priority >= CRITICAL_PRIORITY,
            forbids_disruption: forbids_disruption(&metadata),
            tolerates_drain,
            immovable: mobility::unmodelled(&metadata, &spec),
            claims: claims(&metadata, &spec),
            devices,
            request: consumed_request(&metadata),
            fault: fault(&status).filter(|_| is_addon(&metadata)),
            uid: metadata.uid,
            node: spec.node_name,
        })
    }

    fn heap_bytes(&self) -> usize {
        let claims: usize = self.claims.iter().map(|key| ENTRY_BYTES + key.len()).sum();
        let fault = self
            .fault
            .as_deref()
            .map_or(0, |(Fault::Image(text) | Fault::Container(text))| {
                ENTRY_BYTES + text.len()
            });
        claims + fault + self.devices.heap_bytes() + self.uid.len() + self.node.len() + size_of_val(&*self.labels.0)
    }

    fn shape_mut(&mut self) -> Option<&mut Arc<Shape>> {
        Some(&mut self.shape)
    }

    fn is_optional(&self) -> bool {
        self.node.is_empty()
    }
}

/// What the agent has set on a node. It is stored there, so that a restarted agent removes its own keys and no others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Managed {
    /// Host epoch and revision of the intent that first listed the node.
    pub(super) listed_at: (u64, i64),
    pub(super) labels: Vec<String>,
    pub(super) annotations: Vec<String>,
    pub(super) taints: Vec<(String, TaintEffect)>,
    /// True if the agent has cordoned the node.
    pub(super) cordoned: bool,
    /// Start of the node's drain.
    pub(super) draining_since: Option<Timestamp>,
}

/// A node.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) uid: String,
    pub(super) resource_version: String,
    pub(super) is_deleted: bool,
    pub(super) labels: Labels,
    pub(super) annotations: Fingerprints,
    pub(super) managed: Option<Managed>,
    pub(super) forbids_disruption: bool,
    pub(super) unschedulable: bool,
    pub(super) has_provider_id: bool,
    pub(super) taints: Vec<NodeTaint>,
    pub(super) allocatable: Amounts,
    pub(super) is_ready: bool,
    conditions: Vec<NodeProblem>,
    pub(super) validation: Option<ValidationReport>,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) pod_cidr: Option<IpNet>,
    pub(super) kubelet_version: Option<Version>,
}

impl Node {
    /// Returns the conditions that indicate a fault or a shortage.
    pub(super) fn problems(&self, rules: &[RepairRule]) -> Vec<NodeProblem> {
        let is_pressure = |p: &NodeProblem| p.status == "True" && p.condition.ends_with("Pressure");
        let problems = self
            .conditions
            .iter()
            .filter(|p| is_pressure(p) || p.repair(rules).is_some());
        problems.take(MAX_PROBLEMS).cloned().collect()
    }

    /// Returns false if the node is left over from an earlier claim of the same name.
    pub(super) fn belongs_to(&self, claim_uid: &str) -> bool {
        self.labels.get(labels::CLAIM_UID).is_none_or(|uid| uid == claim_uid)
    }

    /// Returns the start of its drain, if it is cordoned for one.
    pub(super) fn draining_since(&self) -> Option<Timestamp> {
        self.managed.as_ref()?.draining_since.filter(|_| self.unschedulable)
    }
}

fn problem(condition: &Condition) -> NodeProblem {
    let shorten = |text: &str| -> String { text.chars().take(MAX_TEXT_CHARS).collect() };
    NodeProblem {
        condition: shorten(&condition.kind),
        status: match condition.status.as_str() {
            status @ ("True" | "False") => status.to_owned(),
            _ => "Unknown".to_owned(),
        },
        message: shorten(&format!("{}: {}", condition.reason, condition.message)),
        recommended_action: shorten(recommended_action(&condition.message)),
        since: condition.last_transition_time,
    }
}

impl Summary for Node {
    type Spec = wire::NodeSpec;
    type Status = wire::NodeStatus;
    const PATH: &'static str = "/api/v1/nodes";
    /// Enough for 1,000 nodes with 150 labels and 30 conditions each.
    const MAX_BYTES: usize = 32 << 20;

    fn of(
        Object {
            metadata, spec, status, ..
        }: Object<Self::Spec, Self::Status>,
    ) -> Option<Self> {
        // A malformed annotation is written again.
        let managed = metadata.annotations.get(MANAGED_ANNOTATION);
        let addresses = status
            .addresses
            .iter()
            .filter_map(|entry| entry.address.parse::<IpAddr>().ok());
        Some(Self {
            addresses: addresses.map(|ip| ip.to_canonical()).take(MAX_ADDRESSES).collect(),
            pod_cidr: spec.pod_cidr.parse().ok(),
            kubelet_version: Version::parse(&status.node_info.kubelet_version),
            managed: managed.and_then(|json| serde_json::from_str(json).ok()),
            validation: (metadata.annotations.get(VALIDATION_ANNOTATION))
                .filter(|json| json.len() <= MAX_VALIDATION_BYTES)
                .and_then(|json| serde_json::from_str(json).ok()),
            annotations: Fingerprints::of(&metadata.annotations),
            forbids_disruption: forbids_disruption(&metadata),
            uid: metadata.uid,
            resource_version: metadata.resource_version,
            is_deleted: metadata.deletion_timestamp.is_some(),
            labels: metadata.labels,
            unschedulable: spec.unschedulable,
            has_provider_id: !spec.provider_id.is_empty(),
            taints: spec.taints,
            allocatable: shape::limit_resources(shape::parse_amounts(&status.allocatable), MAX_NODE_RESOURCES),
            is_ready: is_ready(&status.conditions),
            conditions: status.conditions.iter().take(MAX_CONDITIONS).map(problem).collect(),
        })
    }

    fn heap_bytes(&self) -> usize {
        let labels = self.labels.iter().map(|(key, value)| key.len() + value.len());
        let taints = self.taints.iter().map(|taint| taint.key.len() + taint.value.len());
        let problems = (self.conditions.iter())
            .map(|p| ENTRY_BYTES + p.condition.len() + p.message.len() + p.recommended_action.len())
            .chain(self.validation.iter().map(|v| v.job.len() + v.message.len()));
        let managed = self.managed.iter().flat_map(|managed| {
            let taints = managed.taints.iter().map(|(key, _)| key);
            managed.labels.iter().chain(&managed.annotations).chain(taints)
        });
        let names = managed.chain(self.allocatable.keys()).map(String::len);
        let texts = labels.chain(taints).chain(problems).chain(names);
        texts.map(|bytes| bytes + ENTRY_BYTES).sum::<usize>()
            + size_of_val(&*self.annotations.0)
            + size_of_val(self.addresses.as_slice())
    }
}

/// A DaemonSet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DaemonSet {
    pub(super) devices: PodClaims,
    /// The labels of its pods.
    pub(super) labels: Fingerprints,
    pub(super) shape: Arc<Shape>,
}

impl Summary for DaemonSet {
    type Spec = wire::DaemonSetSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/apps/v1/daemonsets";
    const MAX_BYTES: usize = 2 << 20;

    fn of(object: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let mut template = object.spec.template;
        template.metadata.namespace = object.metadata.namespace;
        object.metadata.deletion_timestamp.is_none().then(|| Self {
            devices: PodClaims::of(&template.metadata, &template.spec, &wire::PodStatus::default()),
            labels: Fingerprints::of(&template.metadata.labels),
            shape: Arc::new(Shape::of(&template.metadata, &template.spec)),
        })
    }

    fn heap_bytes(&self) -> usize {
        size_of_val(self.labels.hashes()) + self.devices.heap_bytes()
    }

    fn shape_mut(&mut self) -> Option<&mut Arc<Shape>> {
        Some(&mut self.shape)
    }
}

/// A VolumeAttachment.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Attachment {
    pub(super) node: String,
}

impl Summary for Attachment {
    type Spec = wire::AttachmentSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/storage.k8s.io/v1/volumeattachments";
    /// Enough for about 20,000 attachments.
    const MAX_BYTES: usize = 4 << 20;

    fn of(Object { spec, .. }: Object<Self::Spec, Self::Status>) -> Option<Self> {
        Some(Self { node: spec.node_name })
    }

    fn heap_bytes(&self) -> usize {
        self.node.len()
    }
}

/// A PodDisruptionBudget that currently allows no disruption.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BlockingBudget {
    pub(super) selector: Selector,
    allows_unready: bool,
}

impl BlockingBudget {
    /// Returns true if it forbids the eviction of `pod`, which must be in its namespace.
    pub(super) fn protects(&self, pod: &Pod) -> bool {
        pod.has_started && (pod.is_ready || !self.allows_unready) && self.selector.matches(&pod.labels)
    }
}

impl Summary for BlockingBudget {
    type Spec = wire::BudgetSpec;
    type Status = wire::BudgetStatus;
    const PATH: &'static str = "/apis/policy/v1/poddisruptionbudgets";
    const MAX_BYTES: usize = 2 << 20;

    fn of(Object { spec, status, .. }: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let selector = spec.selector.as_ref().filter(|_| status.disruptions_allowed <= 0)?;
        Some(Self {
            selector: Selector::of(selector),
            allows_unready: spec.unhealthy_pod_eviction_policy == "AlwaysAllow",
        })
    }

    fn heap_bytes(&self) -> usize {
        self.selector.heap_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenant::nodes::fixtures::{daemon, node, pending, running, summary, with};
    use serde_json::json;

    #[test]
    fn unbound_pod_is_kept_only_if_it_needs_a_new_node() {
        let addon = |name: &str| json!({ "metadata": { "namespace": name, "labels": { ADDON_LABEL: "a" } } });
        let gated = json!([{ "type": "PodScheduled", "status": "False", "reason": "SchedulingGated" }]);
        for (change, expected) in [
            (json!({}), true),
            (json!({ "status": { "conditions": [] } }), false),
            (json!({ "status": { "conditions": gated } }), false),
            (json!({ "status": { "nominatedNodeName": "n" } }), false),
            (
                json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }),
                false,
            ),
            (daemon(), false),
            (addon("kube-system"), false),
            (addon("ml"), true),
        ] {
            let pod: Option<Pod> = summary(with(pending("p"), change.clone()));
            assert_eq!(pod.is_some(), expected, "{change}");
        }
    }

    #[test]
    fn budget_protects_the_pods_that_it_selects() {
        let expression = |key: &str, operator: &str| json!({ "selector": { "matchExpressions": [{ "key": key, "operator": operator, "values": ["a", "b"] }] } });
        let always = json!({ "selector": {}, "unhealthyPodEvictionPolicy": "AlwaysAllow" });
        let cases = [
            (json!({ "selector": {} }), 0, json!({}), true),
            (json!({ "selector": {} }), 1, json!({}), false),
            (json!({ "selector": {} }), 0, json!({ "phase": "Pending" }), false),
            (json!({}), 0, json!({}), false),
            (
                json!({ "selector": { "matchLabels": { "app": "a" } } }),
                0,
                json!({}),
                true,
            ),
            (
                json!({ "selector": { "matchLabels": { "app": "b" } } }),
                0,
                json!({}),
                false,
            ),
            (expression("app", "In"), 0, json!({}), true),
            (expression("app", "NotIn"), 0, json!({}), false),
            (expression("tier", "Exists"), 0, json!({}), false),
            (expression("tier", "DoesNotExist"), 0, json!({}), true),
            (always.clone(), 0, json!({}), true),
            (always, 0, json!({ "conditions": [] }), false),
        ];
        for (spec, allowed, status, expected) in cases {
            let pod: Pod = summary(with(running("p", "n"), json!({ "status": status }))).unwrap();
            let budget: Option<BlockingBudget> =
                summary(json!({ "spec": spec, "status": { "disruptionsAllowed": allowed } }));
            assert_eq!(
                budget.is_some_and(|budget| budget.protects(&pod)),
                expected,
                "{spec} {status}"
            );
        }
    }

    #[test]
    fn only_faults_are_problems() {
        for (kind, status, expected) in [
            ("Ready", "True", 0),
            ("Ready", "False", 1),
            ("Ready", "Unknown", 1),
            ("DiskPressure", "True", 1),
            ("DiskPressure", "Unknown", 0),
            ("GpuUnhealthy", "True", 1),
            ("SysLogsXIDError", "True", 1),
            ("GpuMemWatch", "", 0),
            ("AcceleratedHardwareReady", "False", 1),
            ("EtcdIsVoter", "True", 0),
        ] {
            let condition = json!({ "type": kind, "status": status, "lastTransitionTime": "9999-12-31T23:59:59Z" });
            let node: Node = summary(with(node("n"), json!({ "status": { "conditions": [condition] } }))).unwrap();
            assert_eq!(node.problems(&[]).len(), expected, "{kind}={status}");
        }
    }
}
