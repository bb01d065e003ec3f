//! What a single pod or volume shows about its ties to a node. The report adds what other objects say.

use super::fingerprint::hash;
use super::wire::{Metadata, PodSpec, PodVolume, VolumeSpec};
use hanse_api::nodes::labels;
use hanse_api::nodes::scheduling::Operator;

/// The fields of a pod that are not decoded, and that do not restrict its nodes. Admission adds what a RuntimeClass
/// requires to other fields.
const NEUTRAL_FIELDS: [&str; 23] = [
    "activeDeadlineSeconds",
    "automountServiceAccountToken",
    "dnsConfig",
    "dnsPolicy",
    "enableServiceLinks",
    "ephemeralContainers",
    "hostAliases",
    "hostIPC",
    "hostPID",
    "hostUsers",
    "hostname",
    "hostnameOverride",
    "imagePullSecrets",
    "os",
    "readinessGates",
    "runtimeClassName",
    "securityContext",
    "serviceAccount",
    "serviceAccountName",
    "setHostnameAsFQDN",
    "shareProcessNamespace",
    "subdomain",
    "terminationGracePeriodSeconds",
];
/// Fingerprint of a volume that may be on any node.
pub(crate) const ANY_NODE: u64 = 0;
pub(crate) const UNFINISHED: &str = "has not run to completion";
pub(crate) const PROVISIONED: &str = "runs on the nodes of a ProvisioningRequest";
pub(crate) const TIED_BY_VOLUME: &str = "has a volume that other nodes may not reach";

/// Returns true if an annotation protects a pod or a node.
pub(crate) fn forbids_disruption(metadata: &Metadata) -> bool {
    let annotation = metadata.annotations.get(labels::DO_NOT_DISRUPT);
    annotation.is_some_and(|value| value == "true")
}

/// Returns what a pod depends on, or would lose by an eviction, beyond what its shape says.
pub(crate) fn unmodelled(metadata: &Metadata, spec: &PodSpec) -> Option<&'static str> {
    let is_modelled = |volume: &PodVolume| volume.portable_source.is_some() || volume.persistent_volume_claim.is_some();
    let consumes_request = metadata
        .annotations
        .keys()
        .any(|key| key.ends_with("/consume-provisioning-request"));
    let was_bound_by_name = metadata
        .managed_fields
        .iter()
        .any(|set| set.fields.spec.node_name.is_some());

    let reason = if !["", "Always"].contains(&spec.restart_policy.as_str()) {
        UNFINISHED
    } else if consumes_request {
        PROVISIONED
    } else if !spec.volumes.iter().all(is_modelled) {
        TIED_BY_VOLUME
    } else if !["", "default-scheduler"].contains(&spec.scheduler_name.as_str()) {
        "has a scheduler of its own"
    } else if was_bound_by_name {
        "was created with spec.nodeName"
    } else if spec.other.keys().any(|name| !NEUTRAL_FIELDS.contains(&name.as_str())) {
        "has a field whose effect on scheduling is unknown"
    } else {
        return None;
    };
    Some(reason)
}

/// Returns fingerprints of the names and labels of the nodes whose disks may hold the data of a volume.
pub(crate) fn holders(spec: &VolumeSpec) -> Box<[u64]> {
    // A provisioner offers empty disks in this way.
    if spec.claim_ref.is_none() && spec.persistent_volume_reclaim_policy == "Delete" {
        return Box::default();
    }
    let Some(required) = &spec.node_affinity.required else {
        return Box::default();
    };
    let is_local = spec.local.is_some() || spec.host_path.is_some();

    let mut holders = Vec::new();
    for term in &required.node_selector_terms {
        let all = term.match_expressions.iter().chain(&term.match_fields);
        let lists = Vec::from_iter(all.filter(|required| required.operator == Operator::In));
        let is_vague = is_local && !lists.iter().any(|required| names_node(&required.key));
        if is_vague && lists.is_empty() {
            holders.push(ANY_NODE);
        }

        for required in lists {
            holders.extend(required.values.iter().map(hash));
            if is_vague || names_node(&required.key) {
                holders.extend(required.values.iter().map(|value| hash((&required.key, value))));
            }
        }
    }
    holders.into()
}

/// Returns true if the label `key` seems to identify a node. A CSI driver for local disks has a label of its own, such
/// as `topology.topolvm.io/node`.
fn names_node(key: &str) -> bool {
    key.contains("node") || key.contains("host")
}
