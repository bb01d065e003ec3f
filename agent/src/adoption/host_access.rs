//! Finds the pods through which a user who may run `kubectl exec` reaches the node, and so the pods of others.
//!
//! Pod Security checks only new pods, and not who enters one that runs.

use k8s_openapi::api::core::v1::{Pod, SecurityContext};

/// The capabilities that the baseline Pod Security Standard lets a container add.
const BASELINE_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Returns what gives `pod` access to its node, if anything does.
pub(super) fn host_access(pod: &Pod) -> Option<&'static str> {
    let spec = pod.spec.as_ref()?;
    if spec.volumes.iter().flatten().any(|volume| volume.host_path.is_some()) {
        return Some("a hostPath volume");
    }
    if [spec.host_network, spec.host_pid, spec.host_ipc].contains(&Some(true)) {
        return Some("hostNetwork, hostPID or hostIPC");
    }

    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let contexts = containers.filter_map(|container| container.security_context.as_ref());
    let debuggers = spec.ephemeral_containers.iter().flatten();
    let debuggers = debuggers.filter_map(|container| container.security_context.as_ref());
    let is_any_privileged = contexts.chain(debuggers).any(is_privileged);
    is_any_privileged.then_some("a privileged container, or added capabilities")
}

fn is_privileged(context: &SecurityContext) -> bool {
    let mut added = context.capabilities.iter().flat_map(|all| all.add.iter().flatten());
    context.privileged == Some(true) || added.any(|name| !BASELINE_CAPABILITIES.contains(&name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn with_context(list: &str, context: &Value) -> Value {
        json!({list: [{"name": "a", "securityContext": context}]})
    }

    #[test]
    fn only_pods_that_reach_their_node_are_found() {
        let privileged = json!({"privileged": true});
        let adding = |name: &str| json!({"capabilities": {"add": [name]}});
        for (mut spec, expected) in [
            (json!({"volumes": [{"name": "a", "emptyDir": {}}]}), false),
            (json!({"volumes": [{"name": "a", "hostPath": {"path": "/"}}]}), true),
            (json!({"hostNetwork": false}), false),
            (json!({"hostIPC": true}), true),
            (with_context("initContainers", &privileged), true),
            (with_context("ephemeralContainers", &privileged), true),
            (with_context("containers", &adding("SYS_ADMIN")), true),
            (with_context("containers", &adding("NET_BIND_SERVICE")), false),
        ] {
            if spec["containers"].is_null() {
                spec["containers"] = json!([]);
            }
            let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            assert_eq!(host_access(&pod).is_some(), expected, "{spec}");
        }
    }
}
