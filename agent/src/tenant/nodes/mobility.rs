//! Decides which pods and volumes tie a node down. Whatever is not known to be movable stays.

use super::shape::{anti_affinity_key, host_ports};
use super::summary::{Node, Pod, Selector, hash};
use super::table::{ENTRY_BYTES, Summary, Table};
use super::wire::{Metadata, Object, PodAffinityTerm, PodSpec, VolumeSpec};
use hanse_api::nodes::scheduling::Operator;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};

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
/// Maximum number of comparisons between pods and anti-affinity terms per report. Beyond it, no pod can move.
const MAX_COMPARISONS: usize = 1_000_000;
/// Fingerprint of a volume that may be on any node.
const ANY_NODE: u64 = 0;

/// Returns what a pod depends on, or would lose by an eviction, beyond what its shape says.
pub(super) fn unmodelled(metadata: &Metadata, spec: &PodSpec) -> Option<&'static str> {
    let (spreads, terms) = (
        &spec.topology_spread_constraints,
        &spec.affinity.pod_anti_affinity.required,
    );
    let is_modelled = |term| is_within_namespace(term) && anti_affinity_key(term, metadata).is_some();
    let reason = if !["", "Always"].contains(&spec.restart_policy.as_str()) {
        "has not run to completion"
    } else if spec.volumes.iter().any(|volume| volume.portable_source.is_none()) {
        "has a volume that other nodes may not reach"
    } else if spreads
        .iter()
        .any(|spread| spread.when_unsatisfiable != "ScheduleAnyway")
    {
        "has a required topology spread constraint"
    } else if !terms.iter().all(is_modelled) {
        "has required anti-affinity to other pods"
    } else if !host_ports(spec).is_empty() {
        "has a host port"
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

fn is_within_namespace(term: &PodAffinityTerm) -> bool {
    term.namespaces.is_empty() && term.namespace_selector.is_none()
}

/// A required anti-affinity term. It also keeps the pods that it selects away from the pod that has it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AntiAffinity {
    /// Beginning of the keys of the pods that it may select. Empty for all namespaces.
    prefix: String,
    topology: u64,
    selector: Selector,
}

impl AntiAffinity {
    /// Returns the terms of a pod, sorted.
    pub(super) fn all_of(metadata: &Metadata, spec: &PodSpec) -> Box<[Self]> {
        let terms = spec.affinity.pod_anti_affinity.required.iter().filter_map(|term| {
            Some(Self {
                prefix: match is_within_namespace(term) {
                    true => format!("{}/", metadata.namespace),
                    false => String::new(),
                },
                topology: hash(&term.topology_key),
                selector: Selector::of(term.label_selector.as_ref()?),
            })
        });
        BTreeSet::from_iter(terms).into_iter().collect()
    }

    pub(super) fn bytes(&self) -> usize {
        ENTRY_BYTES + self.prefix.len() + self.selector.heap_bytes()
    }
}

/// Returns the pods that anti-affinity restricts in a way that their shapes do not show, or `None` if there are too
/// many terms. A shape shows a term only if all pods that it selects have it too.
fn repelled(pods: &Table<Pod>) -> Option<BTreeSet<&str>> {
    let (mut repelled, mut comparisons) = (BTreeSet::new(), MAX_COMPARISONS);
    // True for a term that some pod has without being exclusive through it.
    let mut terms = BTreeMap::<&AntiAffinity, bool>::new();
    for pod in pods.entries().values() {
        for term in &pod.anti_affinity {
            *terms.entry(term).or_default() |= pod.shape.spec.exclusive.is_empty() || !term.selector.matches(pod);
        }
    }
    for (term, mut is_hidden) in terms {
        let (mut selected, cost) = (Vec::new(), term.selector.cost());
        let candidates = pods.entries().range(term.prefix.clone()..);
        for (key, pod) in candidates.take_while(|(key, _)| key.starts_with(&term.prefix)) {
            comparisons = comparisons.checked_sub(cost)?;
            if term.selector.matches(pod) {
                is_hidden |= pod.anti_affinity.binary_search(term).is_err();
                selected.push(key.as_str());
            }
        }
        if is_hidden {
            repelled.extend(selected);
        }
    }
    Some(repelled)
}

/// A PersistentVolume that may have data, and that only some nodes can reach.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Volume {
    /// Fingerprints of the names and labels of the nodes that may hold it.
    holders: Box<[u64]>,
}

impl Summary for Volume {
    type Spec = VolumeSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/api/v1/persistentvolumes";
    /// Enough for about 20,000 volumes.
    const MAX_BYTES: usize = 4 << 20;

    fn of(Object { spec, .. }: Object<Self::Spec, Self::Status>) -> Option<Self> {
        // A provisioner offers empty disks in this way.
        if spec.claim_ref.is_none() && spec.persistent_volume_reclaim_policy == "Delete" {
            return None;
        }
        let (mut holders, is_local) = (Vec::new(), spec.local.is_some() || spec.host_path.is_some());
        for term in &spec.node_affinity.required.node_selector_terms {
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
        (!holders.is_empty()).then(|| Self {
            holders: holders.into(),
        })
    }

    fn heap_bytes(&self) -> usize {
        size_of_val(&*self.holders)
    }
}

/// What ties down the nodes of one cluster. A part is `None` if the cluster is too large to tell.
pub(super) struct Mobility<'a> {
    repelled: Option<BTreeSet<&'a str>>,
    /// The name of a volume for each fingerprint of a node.
    volumes: Option<BTreeMap<u64, &'a str>>,
}

impl<'a> Mobility<'a> {
    pub(super) fn new(pods: &'a Table<Pod>, volumes: &'a Table<Volume>) -> Self {
        let mut by_holder = BTreeMap::new();
        for (name, volume) in volumes.entries() {
            by_holder.extend(volume.holders.iter().map(|holder| (*holder, name.as_str())));
        }
        Self {
            repelled: repelled(pods),
            volumes: volumes.is_complete.then_some(by_holder),
        }
    }

    /// Returns the reason if a pod must not be evicted voluntarily, whatever space other nodes have.
    pub(super) fn immovable(&self, key: &str, pod: &Pod) -> Option<String> {
        let reason = match (pod.immovable, &self.repelled) {
            (Some(reason), _) => reason,
            _ if pod.shape.spec.gang.is_some() => "belongs to a gang",
            _ if !pod.shape.spec.unsupported.is_empty() => "has a constraint for which no node can be planned",
            (None, None) => "cannot be compared with the cluster's many anti-affinity terms",
            (None, Some(repelled)) if repelled.contains(key) => "is subject to anti-affinity with other pods",
            (None, Some(_)) => return None,
        };
        Some(format!("pod {key} {reason}"))
    }

    /// Returns the reason if a volume may be lost with a node.
    pub(super) fn local_volume(&self, name: &str, node: &Node) -> Option<String> {
        let Some(volumes) = &self.volumes else {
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
    use crate::tenant::nodes::fixtures::{daemon, node, running, summary, table, with};
    use crate::tenant::nodes::shape::HOSTNAME;
    use serde_json::{Value, json};

    fn avoids(app: &str) -> Value {
        let term = json!({ "topologyKey": HOSTNAME, "labelSelector": { "matchLabels": { "app": app } } });
        json!({ "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } })
    }

    /// Returns true if a pod with `spec` can move, beside another pod with the patch `other`.
    fn is_movable(spec: &Value, other: Value) -> bool {
        let pod = with(running("p", "n"), json!({ "spec": spec }));
        let (pods, volumes) = (table([pod, with(running("q", "m"), other)]), Table::new());
        Mobility::new(&pods, &volumes)
            .immovable("ml/p", &pods.entries()["ml/p"])
            .is_none()
    }

    #[test]
    fn only_pods_whose_constraints_are_all_modelled_can_move() {
        let spread = |action: &str| json!({ "topologySpreadConstraints": [{ "whenUnsatisfiable": action }] });
        let volume = |source: &str| json!({ "volumes": [{ "name": "v", source: {} }] });
        for (spec, expected) in [
            (json!({ "dnsPolicy": "Default", "nodeSelector": { "a": "b" } }), true),
            (volume("projected"), true),
            (volume("persistentVolumeClaim"), false),
            (volume("hostPath"), false),
            (spread("ScheduleAnyway"), true),
            (spread("DoNotSchedule"), false),
            (avoids("db"), false),
            (json!({ "restartPolicy": "Never" }), false),
            (json!({ "schedulerName": "volcano" }), false),
            (json!({ "resourceClaims": [{}] }), false),
            (json!({ "fieldOfTheFuture": {} }), false),
        ] {
            assert_eq!(is_movable(&spec, json!({})), expected, "{spec}");
        }
    }

    #[test]
    fn anti_affinity_of_other_pods_counts() {
        let replica = json!({ "spec": avoids("a") });
        let other = |metadata: Value| with(replica.clone(), json!({ "metadata": metadata }));
        for (spec, other, expected) in [
            (json!({}), other(json!({ "labels": { "app": "db" } })), false),
            (json!({}), other(json!({ "namespace": "ml2" })), true),
            (avoids("a"), replica.clone(), true),
            (avoids("a"), other(json!({ "labels": { "app": "db" } })), false),
            (avoids("a"), with(replica.clone(), daemon()), false),
            (avoids("a"), json!({}), false),
        ] {
            assert_eq!(is_movable(&spec, other.clone()), expected, "{spec} {other}");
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
            let (pods, volumes) = (Table::new(), table([json!({ "spec": spec })]));
            assert_eq!(
                Mobility::new(&pods, &volumes).local_volume("n", &node).is_some(),
                expected,
                "{spec}"
            );
        }
    }
}
