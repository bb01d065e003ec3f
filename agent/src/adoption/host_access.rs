//! Finds the pods and volumes through which a user of a namespace reaches the node, or the data of others.
//!
//! Pod Security checks only new pods, and not who enters one that runs. Nor does it look behind a claim.

use k8s_openapi::api::core::v1::{PersistentVolume, Pod, SELinuxOptions, SecurityContext, Volume};
use kube::ResourceExt as _;

/// Annotation with which an administrator confirms that a volume has only the data of its claim's namespace.
pub(super) const ANNOTATION_ADOPTABLE: &str = "hanse.dev/adoptable";
/// Annotation of a volume that a provisioner has created for one claim.
const ANNOTATION_PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The SELinux types that the baseline Pod Security Standard allows.
const BASELINE_SELINUX_TYPES: [&str; 5] = [
    "",
    "container_engine_t",
    "container_init_t",
    "container_kvm_t",
    "container_t",
];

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
    if !spec.volumes.iter().flatten().all(is_own_volume) {
        return Some("an inline volume, such as nfs, that can have the data of others");
    }
    if [spec.host_network, spec.host_pid, spec.host_ipc].contains(&Some(true)) {
        return Some("hostNetwork, hostPID or hostIPC");
    }

    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let contexts = containers.filter_map(|container| container.security_context.as_ref());
    let debuggers = spec.ephemeral_containers.iter().flatten();
    let debuggers = debuggers.filter_map(|container| container.security_context.as_ref());
    let pod_context = spec.security_context.as_ref();
    let is_any_privileged = contexts.chain(debuggers).any(is_privileged)
        || lifts_selinux(pod_context.and_then(|context| context.se_linux_options.as_ref()));
    is_any_privileged.then_some("a privileged container, added capabilities, or its own SELinux type")
}

/// Returns true if the restricted Pod Security Standard allows the type of `volume`, or it is an image.
fn is_own_volume(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.csi.is_some()
        || volume.downward_api.is_some()
        || volume.empty_dir.is_some()
        || volume.ephemeral.is_some()
        || volume.image.is_some()
        || volume.persistent_volume_claim.is_some()
        || volume.projected.is_some()
        || volume.secret.is_some()
}

fn lifts_selinux(options: Option<&SELinuxOptions>) -> bool {
    let kind = options.and_then(|options| options.type_.as_deref());
    !BASELINE_SELINUX_TYPES.contains(&kind.unwrap_or_default())
}

/// Returns true if a claim of `namespace` has `volume` or can get it, and its content is unknown. A volume
/// that was written by hand can be anything, such as the root directory of a node or of a file server.
pub(super) fn is_unchecked_volume(volume: &PersistentVolume, namespace: &str) -> bool {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let is_claimed = claim.is_some_and(|claim| claim.namespace.as_deref() == Some(namespace));

    let annotations = volume.annotations();
    let is_confirmed = annotations
        .get(ANNOTATION_ADOPTABLE)
        .is_some_and(|value| value == "true");
    is_claimed && !is_confirmed && !annotations.contains_key(ANNOTATION_PROVISIONED_BY)
}

fn is_privileged(context: &SecurityContext) -> bool {
    let mut added = context.capabilities.iter().flat_map(|all| all.add.iter().flatten());
    context.privileged == Some(true)
        || lifts_selinux(context.se_linux_options.as_ref())
        || added.any(|name| !BASELINE_CAPABILITIES.contains(&name.as_str()))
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
            (
                json!({"volumes": [{"name": "a", "nfs": {"server": "a", "path": "/"}}]}),
                true,
            ),
            (json!({"securityContext": {"seLinuxOptions": {"type": "spc_t"}}}), true),
            (
                with_context("containers", &json!({"seLinuxOptions": {"type": "spc_t"}})),
                true,
            ),
            (json!({"securityContext": {"seLinuxOptions": {"level": "s0"}}}), false),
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
