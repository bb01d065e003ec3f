//! What is kept of pods, and of the DaemonSets, PriorityClasses and PodDisruptionBudgets that govern them.

use super::fingerprint::{Fingerprints, hash};
use super::mobility::{self, forbids_disruption};
use super::selector::Selector;
use super::shape::{self, Shape};
use super::size::ENTRY_BYTES;
use super::table::Summary;
use super::wire::{self, Metadata, Object, find_condition, is_ready};
use hanse_api::Timestamp;
use hanse_api::name::check_label;
use hanse_api::nodes::labels;
use hanse_api::nodes::scheduling::Taint;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Label of each object and pod of an add-on. Its value is the name of the add-on.
pub(crate) const ADDON_LABEL: &str = "hanse.dev/addon";
/// Namespaces in which the add-ons of real nodes run.
pub const ADDON_NAMESPACES: [&str; 3] = ["kube-system", "local-path-storage", "metallb-system"];
/// Pod annotation: name of the request whose capacity the pod uses.
pub(crate) const CONSUME: &str = "autoscaling.x-k8s.io/consume-provisioning-request";
/// Annotation of the API server's copy of a static pod.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// Key of the taint of a cordoned node.
const UNSCHEDULABLE_TAINT: &str = "node.kubernetes.io/unschedulable";
/// Priority of the class `system-cluster-critical`.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// What recreates a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// A DaemonSet or the kubelet. The pod ends with its node.
    Node,
    /// Another controller of an add-on. The pod uses the nodes that exist: it neither adds one nor keeps one.
    Addon,
    Controller,
    None,
}

impl Owner {
    /// Returns true if the pod is a reason to have a node.
    pub(crate) const fn needs_node(self) -> bool {
        matches!(self, Self::Controller | Self::None)
    }
}

/// Why the pod of an add-on does not run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fault {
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

/// An entry of a pod's `resourceClaims`. The names are `namespace/name`, or empty.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClaimSource {
    /// The claim that it names, or that was created from its template.
    pub(crate) claim: String,
    pub(crate) template: String,
}

/// The ResourceClaims of a pod.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PodClaims {
    pub(crate) sources: Box<[ClaimSource]>,
    /// True if it has claims, and the scheduler has not tried it. That lasts for as long as a claim is missing.
    pub(crate) is_untried: bool,
}

impl PodClaims {
    pub(crate) fn of(metadata: &Metadata, spec: &wire::PodSpec, status: &wire::PodStatus) -> Self {
        let key = |name: &str| match name {
            "" => String::new(),
            name => format!("{}/{name}", metadata.namespace),
        };
        let created = BTreeMap::from_iter(status.resource_claim_statuses.iter().map(|entry| (&entry.name, entry)));
        let sources = spec.resource_claims.iter().map(|entry| ClaimSource {
            claim: key(&created.get(&entry.name).unwrap_or(&entry).resource_claim_name),
            template: key(&entry.resource_claim_template_name),
        });
        Self {
            sources: sources.collect(),
            is_untried: !spec.resource_claims.is_empty() && spec.node_name.is_empty() && status.conditions.is_empty(),
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.sources
            .iter()
            .map(|source| ENTRY_BYTES + source.claim.len() + source.template.len())
            .sum()
    }
}

/// An unfinished pod that is bound or unschedulable.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Pod {
    pub(crate) uid: String,
    /// Name of its node. Empty if it is unschedulable.
    pub(crate) node: String,
    pub(crate) shape: Arc<Shape>,
    pub(crate) labels: Fingerprints,
    pub(crate) owner: Owner,
    pub(crate) created_at: Timestamp,
    /// End of its grace period, if it is terminating.
    pub(crate) deleted_at: Option<Timestamp>,
    has_started: bool,
    pub(crate) is_ready: bool,
    pub(crate) is_critical: bool,
    pub(crate) forbids_disruption: bool,
    /// True if the scheduler may bind it to a node that is being drained.
    pub(crate) tolerates_drain: bool,
    /// Why it may not run on another node that fits its shape.
    pub(crate) immovable: Option<&'static str>,
    /// True if its shape is too large to show its anti-affinity.
    pub(crate) has_hidden_terms: bool,
    /// Its PersistentVolumeClaims, as `namespace/name`.
    pub(crate) claims: Box<[String]>,
    pub(crate) devices: PodClaims,
    /// Hash of the `namespace/name` of the ProvisioningRequest that it consumes.
    pub(crate) request: Option<u64>,
    /// Hash of what it runs together with: its ProvisioningRequest, or else its gang, or else its controller.
    pub(crate) job: u64,
    pub(crate) fault: Option<Box<Fault>>,
}

impl Pod {
    /// Returns true if Services send requests to it.
    pub(crate) const fn is_serving(&self) -> bool {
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

fn tolerates_drain(spec: &wire::PodSpec) -> bool {
    let tolerations = shape::tolerations(spec);
    [labels::DISRUPTED_TAINT, UNSCHEDULABLE_TAINT].into_iter().all(|key| {
        let taint = Taint {
            key: key.to_owned(),
            ..Taint::default()
        };
        tolerations.iter().any(|toleration| toleration.tolerates(&taint))
    })
}

fn consumed_request(metadata: &Metadata) -> Option<u64> {
    let name = metadata.annotations.get(CONSUME)?;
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

        let is_unschedulable = match find_condition(&status.conditions, "PodScheduled") {
            Some(scheduled) => scheduled.reason == "Unschedulable",
            None => devices.is_untried,
        };
        // A nominated pod waits for the pods that it has preempted, and needs no new node.
        let needs_node = is_unschedulable
            && status.nominated_node_name.is_empty()
            && metadata.deletion_timestamp.is_none()
            && owner.needs_node();
        if spec.node_name.is_empty() && !needs_node {
            return None;
        }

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
            tolerates_drain: tolerates_drain(&spec),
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
        claims
            + fault
            + self.devices.heap_bytes()
            + self.uid.len()
            + self.node.len()
            + size_of_val(self.labels.hashes())
    }

    fn shape_mut(&mut self) -> Option<&mut Arc<Shape>> {
        Some(&mut self.shape)
    }

    fn is_optional(&self) -> bool {
        self.node.is_empty()
    }
}

/// A DaemonSet.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DaemonSet {
    pub(crate) devices: PodClaims,
    /// The labels of its pods.
    pub(crate) labels: Fingerprints,
    /// Name of the PriorityClass of its pods. Their template has no priority, because admission adds it to each pod.
    pub(crate) priority_class: String,
    pub(crate) shape: Arc<Shape>,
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
            priority_class: template.spec.priority_class_name.clone(),
            shape: Arc::new(Shape::of(&template.metadata, &template.spec)),
        })
    }

    fn heap_bytes(&self) -> usize {
        size_of_val(self.labels.hashes()) + self.devices.heap_bytes() + self.priority_class.len()
    }

    fn shape_mut(&mut self) -> Option<&mut Arc<Shape>> {
        Some(&mut self.shape)
    }
}

/// A PriorityClass.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PriorityClass {
    pub(crate) value: i32,
    /// True if it applies to the pods that name no class.
    pub(crate) is_default: bool,
}

impl Summary for PriorityClass {
    type Spec = IgnoredAny;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/scheduling.k8s.io/v1/priorityclasses";
    const MAX_BYTES: usize = 256 << 10;

    fn of(class: Object<Self::Spec, Self::Status>) -> Option<Self> {
        Some(Self {
            value: class.value,
            is_default: class.global_default,
        })
    }

    fn heap_bytes(&self) -> usize {
        0
    }
}

/// A PodDisruptionBudget that currently allows no disruption.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BlockingBudget {
    pub(crate) selector: Selector,
    allows_unready: bool,
}

impl BlockingBudget {
    /// Returns true if it forbids the eviction of `pod`, which must be in its namespace.
    pub(crate) fn protects(&self, pod: &Pod) -> bool {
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
    use crate::fixtures::{daemon, pending, running, summary, with};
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
}
