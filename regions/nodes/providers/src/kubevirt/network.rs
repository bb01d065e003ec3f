//! The labels and NetworkPolicies that separate the machines of tenant clusters.
//!
//! One policy closes all machines of the namespace. It is created before the first of them and never deleted, so no
//! interrupted call leaves a machine open. Each machine then gets a policy of its own, which admits its network.

use crate::namespace::{Namespace, Resource, object_name};
use crate::provider::MachineRequest;
use serde_json::{Value, json};

pub(super) const POLICIES: Resource = Resource {
    api: "/apis/networking.k8s.io/v1",
    plural: "networkpolicies",
};
/// Label: see [`MachineRequest::network_id`].
const NETWORK_LABEL: &str = "hanse.dev/network-id";
/// Label: name of the project. It is for the administrator's own policies.
const PROJECT_LABEL: &str = "hanse.dev/project";

/// Returns the labels of a VirtualMachine and its instance. KubeVirt copies them to the instance's pod.
pub(super) fn machine_labels(namespace: &Namespace, request: &MachineRequest) -> Value {
    let mut labels = namespace.labels(&request.claim.metadata.uid);
    labels[NETWORK_LABEL] = json!(request.network_id());
    labels[PROJECT_LABEL] = json!(request.project);
    labels
}

/// Returns the policy that admits no connection to any machine.
pub(super) fn default_deny() -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": { "name": "hanse-default-deny" },
        "spec": {
            "podSelector": { "matchExpressions": [{ "key": NETWORK_LABEL, "operator": "Exists" }] },
            "policyTypes": ["Ingress"],
        },
    })
}

/// Returns the policy that admits connections to a request's machine from the others of its network.
pub(super) fn allow_peers(namespace: &Namespace, request: &MachineRequest) -> Value {
    let claim_uid = &request.claim.metadata.uid;
    let labels = namespace.labels(claim_uid);
    let peers = json!({ "podSelector": { "matchLabels": { NETWORK_LABEL: request.network_id() } } });
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": { "name": object_name(claim_uid), "labels": labels },
        "spec": {
            "podSelector": { "matchLabels": labels },
            "policyTypes": ["Ingress"],
            "ingress": [{ "from": [peers] }],
        },
    })
}
