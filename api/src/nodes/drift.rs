//! What a machine was created from, and the version skew of its kubelet.
//!
//! A claim records one value for each aspect of its machine, and has drifted if a new claim would record another. An
//! aspect that it lacks is filled in. To change what a digest covers, therefore rename its key, or all nodes drift.

use super::provider::{NodeProviderSpec, ProviderNodeType};
use super::setup::NodeSetup;
use super::{Labels, NodeClaim};
use crate::tenants::kubernetes_version::{Version, VersionError};
use data_encoding::HEXLOWER;
use serde::Serialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};

/// Aspect: the version of the control plane. It is the only one that is no digest.
pub const KUBERNETES: &str = "kubernetes";
/// Aspect: `privateNodes.joinNode` and `privateNodes.kubelet`.
pub const SETUP: &str = "setup";
/// Aspect: the startup taints of the profile. Its other fields are applied to running nodes.
pub const PROFILE: &str = "profile";
/// Number of minor versions by which a kubelet may be older than its API server.
pub const MAX_KUBELET_SKEW: u16 = 3;
/// Maximum number of nodes that an error names.
const MAX_NAMED_NODES: usize = 3;

/// Returns a short digest of a value.
pub fn digest(value: &impl Serialize) -> String {
    let mut value = json!(value);
    value.sort_all_objects();
    HEXLOWER.encode(&Sha256::digest(value.to_string())[..4])
}

/// Returns false for a property that only says how a provider manages its machines.
pub fn affects_machine(property: &str) -> bool {
    !property.contains("credentials") && !property.starts_with("metal3.hanse.dev/")
}

/// Returns the aspects that a node type determines.
pub(super) fn of_type(provider: &NodeProviderSpec, declared: &ProviderNodeType) -> Labels {
    let properties = provider.properties.iter().chain(&declared.properties);
    let (image, others): (Labels, Labels) = properties
        .filter(|(key, _)| affects_machine(key))
        .map(|(key, value)| (key.clone(), value.clone()))
        .partition(|(key, _)| key.contains("image"));

    let shared = provider.terraform.as_ref().and_then(|own| own.node_template.as_ref());
    let module = declared.node_template.as_ref().or(shared).map(|module| {
        let git = module.git.as_ref();
        let git = git.map(|git| [&git.repository, &git.branch, &git.tag, &git.commit, &git.sub_path]);
        (&module.inline, git)
    });

    let shared = provider
        .kube_virt
        .as_ref()
        .and_then(|own| own.virtual_machine_template.as_ref());
    let template = declared.virtual_machine_template.as_ref().or(shared);

    let mut resources = declared.resources.clone();
    for devices in &declared.devices {
        resources.insert(devices.resource(), devices.count.to_string());
    }

    let aspects = [
        ("image", digest(&image)),
        ("module", digest(&module)),
        ("properties", digest(&others)),
        ("resources", digest(&resources)),
        (
            "virtualMachineTemplate",
            digest(&(template, &declared.merge_virtual_machine_template)),
        ),
    ];
    aspects.map(|(aspect, value)| (aspect.to_owned(), value)).into()
}

/// Returns the aspects that a tenant cluster determines. `running` is the version of its control plane.
pub fn of_tenant(running: Option<Version>, setup: &NodeSetup) -> Labels {
    let mut aspects = Labels::from([(SETUP.to_owned(), digest(setup))]);
    aspects.extend(running.map(|version| (KUBERNETES.to_owned(), version.to_string())));
    aspects
}

/// Returns the version of a claim's kubelet, unless the claim is being deleted.
pub fn kubelet_of(claim: &NodeClaim) -> Option<Version> {
    Version::parse(&claim.status.kubelet_version).filter(|_| claim.metadata.deletion_timestamp.is_none())
}

/// Returns `target` if a control plane may move to it with these kubelets, each with the name of its node.
///
/// # Errors
///
/// Names the nodes that the [policy](https://kubernetes.io/releases/version-skew-policy/#kubelet) would no longer
/// support. Another patch release is always accepted.
pub fn check_skew<'a>(
    running: Option<Version>,
    target: Version,
    kubelets: impl Iterator<Item = (&'a str, Version)>,
) -> Result<Version, VersionError> {
    if running.is_none_or(|running| running.has_minor_of(target)) {
        return Ok(target);
    }

    let mut old = kubelets
        .filter(|(_, own)| own.minors_behind(target) > Some(MAX_KUBELET_SKEW))
        .fuse();
    let named = old.by_ref().take(MAX_NAMED_NODES);
    let names = Vec::from_iter(named.map(|(name, version)| format!("{name} ({version})"))).join(", ");
    if names.is_empty() {
        return Ok(target);
    }

    let more = match old.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Err(VersionError(format!(
        "a kubelet may be at most {MAX_KUBELET_SKEW} minor versions behind, and these nodes are too old: \
         {names}{more}; upgrade their kubelets first, or remove them with `hanse node delete`"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn aspects(pointer: &str, value: Value) -> Labels {
        let mut spec = json!({
            "displayName": "a",
            "properties": { "aws.hanse.dev/image": "v1", "rack": "a", "terraform.vcluster.com/credentials": "a" },
            "terraform": {
                "credentialsSecret": "a", "nodeTemplate": { "git": { "tag": "v1" }, "timeout": "1m" },
                "nodeTypes": [{ "cost": 1, "maxCapacity": 1, "properties": {}, "resources": {} }],
            },
        });
        *spec.pointer_mut(pointer).unwrap() = value;
        let spec: NodeProviderSpec = serde_json::from_value(spec).unwrap();
        of_type(&spec, &spec.node_types()[0])
    }

    #[test]
    fn only_changes_of_the_machine_are_drift() {
        let before = aspects("/displayName", json!("b"));
        for (pointer, value, expected) in [
            ("/properties/aws.hanse.dev~1image", json!("v2"), Some("image")),
            ("/terraform/nodeTemplate/git/tag", json!("v2"), Some("module")),
            (
                "/terraform/nodeTypes/0/resources",
                json!({ "cpu": "2" }),
                Some("resources"),
            ),
            (
                "/terraform/nodeTypes/0/properties",
                json!({ "rack": "b" }),
                Some("properties"),
            ),
            ("/terraform/nodeTypes/0/properties", json!({ "rack": "a" }), None),
            ("/terraform/nodeTypes/0/cost", json!(2), None),
            ("/terraform/nodeTypes/0/maxCapacity", json!(2), None),
            ("/terraform/nodeTemplate/timeout", json!("2m"), None),
            ("/terraform/credentialsSecret", json!("b"), None),
            ("/properties/terraform.vcluster.com~1credentials", json!("b"), None),
        ] {
            let mut changed = aspects(pointer, value);
            changed.retain(|aspect, value| before[aspect] != *value);
            assert_eq!(Vec::from_iter(changed.into_keys()), expected.as_slice(), "{pointer}");
        }
    }

    #[test]
    fn digests_are_the_same_in_every_release() {
        assert_eq!(digest(&aspects("/displayName", json!("b"))), "d751398a");
        assert_eq!(digest(&NodeSetup::default()), "69ab6461");
    }

    #[test]
    fn upgrade_must_keep_kubelets_within_three_minor_versions() {
        for (kubelet, target, is_accepted) in [
            ("1.31.0", "1.34.3", true),
            ("1.30.9", "1.34.3", false),
            ("1.20.0", "1.33.9", true),
        ] {
            let kubelets = ["a", "b", "c", "d"].map(|name| (name, Version::parse(kubelet).unwrap()));
            let result = check_skew(
                Version::parse("1.33.4"),
                Version::parse(target).unwrap(),
                kubelets.into_iter(),
            );
            assert_eq!(result.is_ok(), is_accepted, "{kubelet} {target}");
            assert!(
                result
                    .err()
                    .is_none_or(|error| error.0.contains("c (1.30.9) and 1 more"))
            );
        }
    }
}
