//! Which node labels and provider properties a project member may set.

use crate::name::{label_value_errors, qualified_name_errors};

/// Domains whose labels describe the machine or its place in a pool. Hanse and the kubelet set them.
const RESERVED_DOMAINS: [&str; 5] = ["hanse.dev", "vcluster.com", "karpenter.sh", "kubernetes.io", "k8s.io"];
/// Parts of those domains that Kubernetes leaves to the administrator of a cluster.
const OPEN_DOMAINS: [&str; 2] = ["node-role.kubernetes.io", "node-restriction.kubernetes.io"];
/// Domains whose subdomains name the settings of a provider, as in `metal3.vcluster.com/image-url`.
const SETTING_DOMAINS: [&str; 2] = ["hanse.dev", "vcluster.com"];
/// Settings of a provider that vCluster Platform names without a subdomain.
const SETTINGS: [&str; 5] = [
    "vcluster.com/network-environment",
    "vcluster.com/os-image",
    "vcluster.com/ssh-keys",
    "vcluster.com/user-data",
    "vcluster.com/user-data-template-config",
];

fn domain(key: &str) -> &str {
    key.split_once('/').map_or("", |(domain, _)| domain)
}

fn is_subdomain(name: &str, parent: &str) -> bool {
    name.strip_suffix(parent).is_some_and(|rest| rest.ends_with('.'))
}

/// Returns true if only a node provider may set the label or property `key`. Quotas, gangs and the providers themselves
/// rely on these keys.
pub fn is_reserved(key: &str) -> bool {
    let name = domain(key);
    let is_within = |parent: &&str| name == *parent || is_subdomain(name, parent);
    key == super::labels::NVLINK_DOMAIN || (RESERVED_DOMAINS.iter().any(is_within) && !OPEN_DOMAINS.contains(&name))
}

/// Returns true if a property of a provider or its type describes the machine, and so becomes a label of its node. Any
/// other property is a setting, which only the provider reads.
pub fn is_node_label(key: &str, value: &str) -> bool {
    let is_setting = SETTINGS.contains(&key) || SETTING_DOMAINS.iter().any(|parent| is_subdomain(domain(key), parent));
    !is_setting && qualified_name_errors(key).is_empty() && label_value_errors(value).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_reserved_by_domain() {
        for (key, expected) in [
            ("hanse.dev/gpu-model", true),
            ("terraform.vcluster.com/credentials", true),
            ("topology.kubernetes.io/zone", true),
            ("nvidia.com/gpu.clique", true),
            ("node-role.kubernetes.io/worker", false),
            ("nothanse.dev/team", false),
            ("hanse.dev", false),
        ] {
            assert_eq!(is_reserved(key), expected, "{key}");
        }
    }
}
