//! Decides which pods and volumes tie a node down. Whatever is not known to be movable stays.

use super::resolve::Resolved;
use super::summary::{Node, hash};
use super::table::Table;
use super::volumes::Volume;
use super::wire::{Metadata, PodSpec, PodVolume, VolumeSpec};
use hanse_api::nodes::report::MAX_CONSTRAINTS;
use hanse_api::nodes::scheduling::Operator;
use std::collections::BTreeMap;

/// The fields of a pod that are not decoded, and that do not restrict its nodes. Admission adds what a runtime class
/// requires to other fields.
const NEUTRAL_FIELDS: [&str; 25] = [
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
    "preemptionPolicy",
    "priorityClassName",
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
const ANY_NODE: u64 = 0;
const UNFINISHED: &str = "has not run to completion";
const PROVISIONED: &str = "runs on the nodes of a ProvisioningRequest";
const TIED_BY_VOLUME: &str = "has a volume that other nodes may not reach";

/// Returns what a pod depends on, or would lose by an eviction, beyond what its shape says.
pub(super) fn unmodelled(metadata: &Metadata, spec: &PodSpec) -> Option<&'static str> {
    let is_modelled = |volume: &PodVolume| volume.portable_source.is_some() || volume.persistent_volume_claim.is_some();
    let reason = if !["", "Always"].contains(&spec.restart_policy.as_str()) {
        UNFINISHED
    } else if metadata
        .annotations
        .keys()
        .any(|key| key.ends_with("/consume-provisioning-request"))
    {
        PROVISIONED
    } else if !spec.volumes.iter().all(is_modelled) {
        TIED_BY_VOLUME
    } else if !["", "default-scheduler"].contains(&spec.scheduler_name.as_str()) {
        "has a scheduler of its own"
    } else if metadata
        .managed_fields
        .iter()
        .any(|set| set.fields.spec.node_name.is_some())
    {
        "was created with spec.nodeName"
    } else if spec.other.keys().any(|name| !NEUTRAL_FIELDS.contains(&name.as_str())) {
        "has a field whose effect on scheduling is unknown"
    } else {
        return None;
    };
    Some(reason)
}

/// Returns why a pod must not be evicted voluntarily, and true if it may be once a node is known to meet its shape.
/// `are_relations_known` is false if a limit hides a relation between any pods.
pub(super) fn immovable(resolved: &Resolved<'_>, are_relations_known: bool) -> Option<(&'static str, bool)> {
    let spec = &resolved.shape.spec;
    Some(match resolved.pod.immovable {
        Some(reason) => (reason, false),
        None if resolved.is_tied && spec.has_devices => ("has devices or volumes that it may not get elsewhere", false),
        None if resolved.is_tied => (TIED_BY_VOLUME, false),
        None if spec.gang.is_some() => ("belongs to a gang", false),
        None if !spec.unsupported.is_empty() => ("has a constraint for which no node can be planned", false),
        None if !are_relations_known => ("cannot be compared with the cluster's many affinity terms", false),
        None if spec.exclusive.len() > MAX_CONSTRAINTS => ("has too many host ports", false),
        None if !resolved.pod.claims.is_empty() => ("has a volume claim", true),
        None if spec.has_devices => ("has a ResourceClaim", true),
        None if !spec.rules.is_empty() => ("is subject to pod affinity, anti-affinity or topology spread", true),
        None if !spec.exclusive.is_empty() => ("has a host port", true),
        None => return None,
    })
}

/// Returns true if a pod is expected to end by itself, and keeps its node until then.
pub(super) fn is_job(resolved: &Resolved<'_>) -> bool {
    matches!(resolved.pod.immovable, Some(UNFINISHED | PROVISIONED)) || resolved.shape.spec.gang.is_some()
}

/// Returns fingerprints of the names and labels of the nodes whose disks may hold the data of a volume.
pub(super) fn holders(spec: &VolumeSpec) -> Box<[u64]> {
    // A provisioner offers empty disks in this way.
    if spec.claim_ref.is_none() && spec.persistent_volume_reclaim_policy == "Delete" {
        return Box::default();
    }
    let mut holders = Vec::new();
    let is_local = spec.local.is_some() || spec.host_path.is_some();
    for term in spec
        .node_affinity
        .required
        .iter()
        .flat_map(|required| &required.node_selector_terms)
    {
        let all = term.match_expressions.iter().chain(&term.match_fields);
        let lists = all.filter(|required| required.operator == Operator::In);
        // A CSI driver for local disks has a label of its own, such as `topology.topolvm.io/node`.
        let names_node = |key: &str| ["node", "host"].iter().any(|word| key.contains(word));
        let is_vague = is_local && !lists.clone().any(|required| names_node(&required.key));
        holders.extend((is_vague && lists.clone().next().is_none()).then_some(ANY_NODE));
        for required in lists {
            holders.extend(required.values.iter().map(hash));
            if is_vague || names_node(&required.key) {
                holders.extend(required.values.iter().map(|value| hash((&required.key, value))));
            }
        }
    }
    holders.into()
}

/// The name of a volume for each fingerprint of a node. `None` if the cluster is too large to tell.
pub(super) struct LocalVolumes<'a>(Option<BTreeMap<u64, &'a str>>);

impl<'a> LocalVolumes<'a> {
    pub(super) fn new(volumes: &'a Table<Volume>) -> Self {
        let mut by_holder = BTreeMap::new();
        for (name, volume) in volumes.entries() {
            by_holder.extend(volume.holders.iter().map(|holder| (*holder, name.as_str())));
        }
        Self(volumes.is_complete.then_some(by_holder))
    }

    /// Returns the reason if a volume may be lost with a node.
    pub(super) fn on(&self, name: &str, node: &Node) -> Option<String> {
        let Some(volumes) = &self.0 else {
            return Some("the cluster has more PersistentVolumes than the agent tracks".to_owned());
        };
        let mut fingerprints = node.labels.iter().map(hash).chain([hash(name), ANY_NODE]);
        let volume = fingerprints.find_map(|fingerprint| volumes.get(&fingerprint))?;
        Some(format!("the node holds PersistentVolume {volume}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenant::nodes::fixtures::{Cluster, daemon, node, pending, running, summary, table, with};
    use crate::tenant::nodes::shape::HOSTNAME;
    use serde_json::{Value, json};

    fn avoids(app: &str) -> Value {
        let term = json!({ "topologyKey": HOSTNAME, "labelSelector": { "matchLabels": { "app": app } } });
        json!({ "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } })
    }

    /// Returns `None` if a pod with `spec` is free to move, and otherwise whether its shape says where it can.
    fn is_modelled(spec: &Value, other: Value) -> Option<bool> {
        let pods = vec![
            with(running("p", "n"), json!({ "spec": spec })),
            with(running("q", "m"), other),
        ];
        let node = Cluster::new(node("n"), pods).report(0).nodes.remove(0);
        (!node.immovable.is_empty()).then_some(node.is_modelled)
    }

    #[test]
    fn only_pods_whose_constraints_are_all_modelled_can_move() {
        let spread = |action: &str| json!({ "topologySpreadConstraints": [{ "whenUnsatisfiable": action }] });
        let volume = |source: &str| json!({ "volumes": [{ "name": "v", source: {} }] });
        for (spec, expected) in [
            (json!({ "dnsPolicy": "Default", "nodeSelector": { "a": "b" } }), None),
            (volume("projected"), None),
            (volume("persistentVolumeClaim"), Some(false)),
            (volume("hostPath"), Some(false)),
            (spread("ScheduleAnyway"), None),
            (spread("DoNotSchedule"), Some(true)),
            (avoids("db"), Some(true)),
            (json!({ "restartPolicy": "Never" }), Some(false)),
            (json!({ "schedulerName": "volcano" }), Some(false)),
            (json!({ "resourceClaims": [{}] }), Some(false)),
            (json!({ "fieldOfTheFuture": {} }), Some(false)),
        ] {
            assert_eq!(is_modelled(&spec, json!({})), expected, "{spec}");
        }
    }

    #[test]
    fn node_is_kept_by_jobs_only_if_it_is_free_once_they_end() {
        let annotated = |key: &str| json!({ "metadata": { "annotations": { key: "true" } } });
        let job = json!({ "spec": { "restartPolicy": "Never" } });
        let protected = annotated("karpenter.sh/do-not-disrupt");
        for (first, second, expected) in [
            (json!({}), json!({}), false),
            (with(job.clone(), protected.clone()), json!({}), true),
            (
                annotated("autoscaling.x-k8s.io/consume-provisioning-request"),
                json!({}),
                true,
            ),
            (job.clone(), protected, false),
            (job, json!({ "spec": { "volumes": [{ "hostPath": {} }] } }), false),
        ] {
            let pods = vec![with(running("p", "n"), first), with(running("q", "n"), second)];
            let node = Cluster::new(node("n"), pods).report(0).nodes.remove(0);
            assert_eq!(node.is_kept_by_jobs, expected, "{node:?}");
        }
    }

    #[test]
    fn job_is_partial_only_while_a_pod_of_its_own_waits() {
        let job = |uid: &str| {
            let owners = json!([{ "kind": "Job", "uid": uid, "controller": true }]);
            json!({ "metadata": { "ownerReferences": owners }, "spec": { "restartPolicy": "Never" } })
        };
        for (other, expected) in [("same", true), ("next", false)] {
            let pods = vec![with(running("p", "n"), job("same")), with(pending("q"), job(other))];
            assert_eq!(
                Cluster::new(node("n"), pods).report(0).nodes[0].has_partial_job,
                expected
            );
        }
    }

    #[test]
    fn anti_affinity_of_other_pods_counts() {
        let too_large = json!({ "spec": { "nodeSelector": { "key": "v".repeat(20_000) } } });
        for (change, expected) in [
            (json!({ "metadata": { "labels": { "app": "db" } } }), Some(true)),
            (json!({ "metadata": { "namespace": "ml2" } }), None),
            (daemon(), Some(true)),
            (too_large, Some(false)),
        ] {
            assert_eq!(
                is_modelled(&json!({}), with(json!({ "spec": avoids("a") }), change)),
                expected
            );
        }
    }

    #[test]
    fn only_volumes_on_its_own_disks_keep_a_node() {
        let labels = json!({ HOSTNAME: "n", "zone": "a", "lvm/node": "7" });
        let node: Node = summary(with(node("n"), json!({ "metadata": { "labels": labels } }))).unwrap();
        for (source, key, value, policy, expected) in [
            ("local", HOSTNAME, "n", "Retain", true),
            ("local", HOSTNAME, "m", "Retain", false),
            ("local", HOSTNAME, "n", "Delete", false),
            ("local", "zone", "a", "Retain", true),
            ("csi", "zone", "a", "Retain", false),
            ("csi", "lvm/node", "7", "Retain", true),
            ("csi", "disks/id", "n", "Retain", true),
        ] {
            let terms = json!([{ "matchExpressions": [{ "key": key, "operator": "In", "values": [value] }] }]);
            let affinity = json!({ "required": { "nodeSelectorTerms": terms } });
            let spec = json!({ source: {}, "persistentVolumeReclaimPolicy": policy, "nodeAffinity": affinity });
            let volumes = table([json!({ "spec": spec })]);
            assert_eq!(LocalVolumes::new(&volumes).on("n", &node).is_some(), expected, "{spec}");
        }
    }
}
