//! What is kept of nodes, including what the agent has recorded in their annotations.

use super::fingerprint::Fingerprints;
use super::mobility::forbids_disruption;
use super::shape::{self, Amounts};
use super::size::ENTRY_BYTES;
use super::table::Summary;
use super::wire::{self, Condition, NodeTaint, Object, is_ready};
use hanse_api::Timestamp;
use hanse_api::nodes::health::{RepairRule, ValidationReport, recommended_action};
use hanse_api::nodes::report::NodeProblem;
use hanse_api::nodes::scheduling::TaintEffect;
use hanse_api::nodes::{Labels, labels};
use hanse_api::tenants::kubernetes_version::Version;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Node annotation whose value is a [`Managed`] in JSON.
pub(crate) const MANAGED_ANNOTATION: &str = "hanse.dev/managed";
/// Node annotation whose value is a [`ValidationReport`] in JSON, and the size above which it is ignored.
pub(crate) const VALIDATION_ANNOTATION: &str = "hanse.dev/validation";
const MAX_VALIDATION_BYTES: usize = 1024;
/// Maximum numbers of a node's resources, conditions and problems that are kept.
const MAX_NODE_RESOURCES: usize = 64;
const MAX_CONDITIONS: usize = 64;
const MAX_PROBLEMS: usize = 8;
/// Maximum number of a node's IP addresses that are kept.
const MAX_ADDRESSES: usize = 64;
/// Maximum number of characters that are kept of a condition's type and message.
const MAX_TEXT_CHARS: usize = 120;

/// What the agent has set on a node. It is stored there, so that a restarted agent removes its own keys and no others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Managed {
    /// Host epoch and revision of the intent that first listed the node.
    pub(crate) listed_at: (u64, i64),
    pub(crate) labels: Vec<String>,
    pub(crate) annotations: Vec<String>,
    pub(crate) taints: Vec<(String, TaintEffect)>,
    /// True if the agent has cordoned the node.
    pub(crate) cordoned: bool,
    /// Start of the node's drain.
    pub(crate) draining_since: Option<Timestamp>,
}

/// A node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) is_deleted: bool,
    pub(crate) labels: Labels,
    pub(crate) annotations: Fingerprints,
    pub(crate) managed: Option<Managed>,
    pub(crate) forbids_disruption: bool,
    pub(crate) unschedulable: bool,
    pub(crate) has_provider_id: bool,
    pub(crate) taints: Vec<NodeTaint>,
    pub(crate) allocatable: Amounts,
    pub(crate) is_ready: bool,
    conditions: Vec<NodeProblem>,
    pub(crate) validation: Option<ValidationReport>,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) pod_cidr: Option<IpNet>,
    pub(crate) kubelet_version: Option<Version>,
}

impl Node {
    /// Returns the conditions that indicate a fault or a shortage.
    pub(crate) fn problems(&self, rules: &[RepairRule]) -> Vec<NodeProblem> {
        let is_pressure = |p: &NodeProblem| p.status == "True" && p.condition.ends_with("Pressure");
        let problems = self
            .conditions
            .iter()
            .filter(|p| is_pressure(p) || p.repair(rules).is_some());
        problems.take(MAX_PROBLEMS).cloned().collect()
    }

    /// Returns false if the node is left over from an earlier claim of the same name.
    pub(crate) fn belongs_to(&self, claim_uid: &str) -> bool {
        self.labels.get(labels::CLAIM_UID).is_none_or(|uid| uid == claim_uid)
    }

    /// Returns the start of its drain, if it is cordoned for one.
    pub(crate) fn draining_since(&self) -> Option<Timestamp> {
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
        let validation = metadata.annotations.get(VALIDATION_ANNOTATION);
        let validation = validation.filter(|json| json.len() <= MAX_VALIDATION_BYTES);
        let addresses = status
            .addresses
            .iter()
            .filter_map(|entry| entry.address.parse::<IpAddr>().ok());

        Some(Self {
            addresses: addresses.map(|ip| ip.to_canonical()).take(MAX_ADDRESSES).collect(),
            pod_cidr: spec.pod_cidr.parse().ok(),
            kubelet_version: Version::parse(&status.node_info.kubelet_version),
            managed: managed.and_then(|json| serde_json::from_str(json).ok()),
            validation: validation.and_then(|json| serde_json::from_str(json).ok()),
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
            + size_of_val(self.annotations.hashes())
            + size_of_val(self.addresses.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{node, summary, with};
    use serde_json::json;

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
