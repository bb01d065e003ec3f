//! Decides which pods and volumes tie a node down. Whatever is not known to be movable stays.

use super::resolve::Resolved;
use crate::observed::fingerprint::hash;
use crate::observed::mobility::{ANY_NODE, PROVISIONED, TIED_BY_VOLUME, UNFINISHED};
use crate::observed::node::Node;
use crate::observed::table::Table;
use crate::observed::volumes::Volume;
use hanse_api::nodes::report::MAX_CONSTRAINTS;
use std::collections::BTreeMap;

/// Why a pod must not be evicted voluntarily.
pub(crate) struct Immobility {
    pub(crate) cause: &'static str,
    /// True if the pod may be evicted once another node is known to meet its shape.
    pub(crate) is_modelled: bool,
}

/// Returns `None` if a pod is free to move. `are_relations_known` is false if a limit hides a relation between any
/// pods.
pub(crate) fn immovable(resolved: &Resolved<'_>, are_relations_known: bool) -> Option<Immobility> {
    if let Some(cause) = unmodelled_cause(resolved, are_relations_known) {
        return Some(Immobility {
            cause,
            is_modelled: false,
        });
    }
    modelled_cause(resolved).map(|cause| Immobility {
        cause,
        is_modelled: true,
    })
}

/// Returns why the shape of a pod does not show where else it can run.
fn unmodelled_cause(resolved: &Resolved<'_>, are_relations_known: bool) -> Option<&'static str> {
    let spec = &resolved.shape.spec;
    if resolved.pod.immovable.is_some() {
        resolved.pod.immovable
    } else if resolved.is_tied && spec.has_devices {
        Some("has devices or volumes that it may not get elsewhere")
    } else if resolved.is_tied {
        Some(TIED_BY_VOLUME)
    } else if spec.gang.is_some() {
        Some("belongs to a gang")
    } else if !spec.unsupported.is_empty() {
        Some("has a constraint for which no node can be planned")
    } else if !are_relations_known {
        Some("cannot be compared with the cluster's many affinity terms")
    } else if spec.exclusive.len() > MAX_CONSTRAINTS {
        Some("has too many host ports")
    } else {
        None
    }
}

/// Returns a constraint in the shape of a pod that another node must meet.
fn modelled_cause(resolved: &Resolved<'_>) -> Option<&'static str> {
    let spec = &resolved.shape.spec;
    if !resolved.pod.claims.is_empty() {
        Some("has a volume claim")
    } else if spec.has_devices {
        Some("has a ResourceClaim")
    } else if !spec.rules.is_empty() {
        Some("is subject to pod affinity, anti-affinity or topology spread")
    } else if !spec.exclusive.is_empty() {
        Some("has a host port")
    } else {
        None
    }
}

/// Returns true if a pod is expected to end by itself, and keeps its node until then.
pub(crate) fn is_job(resolved: &Resolved<'_>) -> bool {
    matches!(resolved.pod.immovable, Some(UNFINISHED | PROVISIONED)) || resolved.shape.spec.gang.is_some()
}

/// The name of a volume for each fingerprint of a node. `None` if the cluster is too large to tell.
pub(crate) struct LocalVolumes<'a>(Option<BTreeMap<u64, &'a str>>);

impl<'a> LocalVolumes<'a> {
    pub(crate) fn new(volumes: &'a Table<Volume>) -> Self {
        let mut by_holder = BTreeMap::new();
        for (name, volume) in volumes.entries() {
            by_holder.extend(volume.holders.iter().map(|holder| (*holder, name.as_str())));
        }
        Self(volumes.is_complete.then_some(by_holder))
    }

    /// Returns the reason if a volume may be lost with a node.
    pub(crate) fn on(&self, name: &str, node: &Node) -> Option<String> {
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
    use crate::fixtures::{Cluster, daemon, node, pending, running, summary, table, with};
    use crate::observed::shape::HOSTNAME;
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
