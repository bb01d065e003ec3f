//! Which node labels and provider properties a project member may set.

use super::{Labels, NodeProvider};
use crate::name::{label_value_errors, qualified_name_errors};

/// NodeProvider annotation: the properties, separated by commas, that pools and claims may pass to its module although
/// they are settings of vCluster Platform, or although the provider has a default for them.
pub const ANNOTATION_MEMBER_PROPERTIES: &str = "hanse.dev/member-properties";
/// Domains whose labels describe the machine or its place in a pool. Hanse and the kubelet set them.
const RESERVED_DOMAINS: [&str; 5] = ["hanse.dev", "vcluster.com", "karpenter.sh", "kubernetes.io", "k8s.io"];
/// Parts of those domains that Kubernetes leaves to the administrator of a cluster.
const OPEN_DOMAINS: [&str; 2] = ["node-role.kubernetes.io", "node-restriction.kubernetes.io"];
/// Domains whose subdomains name the settings of a provider, as in `metal3.vcluster.com/image-url`.
const SETTING_DOMAINS: [&str; 2] = ["hanse.dev", "vcluster.com"];
/// Settings of a provider that vCluster Platform names without a subdomain.
pub(crate) const SETTINGS: [&str; 5] = [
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

/// Returns true if `key` is reserved, but a provider may let project members set it as a property.
pub(crate) fn can_be_permitted(key: &str) -> bool {
    let is_setting = domain(key) == "vcluster.com" || is_subdomain(domain(key), "vcluster.com");
    is_setting && ![super::labels::NODE_TYPE, super::labels::NODE_PROFILE].contains(&key)
}

/// Returns true if `provider` passes on the value that a pool or claim has for the property `key`.
///
/// Settings can select credentials, accounts and networks, and so can whatever the provider sets itself. Therefore both
/// need its permission.
pub fn is_permitted(provider: &NodeProvider, key: &str) -> bool {
    let spec = &provider.spec;
    let is_configured = spec.properties.contains_key(key)
        || spec
            .node_types()
            .iter()
            .any(|declared| declared.properties.contains_key(key));
    let listed = provider.metadata.annotations.get(ANNOTATION_MEMBER_PROPERTIES);
    // Only modules read the properties of claims.
    let is_listed = spec.terraform.is_some() && listed.is_some_and(|keys| keys.split(',').any(|own| own.trim() == key));
    match is_reserved(key) {
        true => is_listed && can_be_permitted(key),
        false => is_listed || !is_configured,
    }
}

/// Returns those `properties` of a pool or claim that `provider` permits.
pub fn permitted(provider: &NodeProvider, properties: &Labels) -> Labels {
    let mut permitted = properties.clone();
    permitted.retain(|key, _| is_permitted(provider, key));
    permitted
}

/// Returns the reason why a property is not permitted, and the remedy.
pub fn not_permitted(provider: &str) -> String {
    format!(
        "node provider {provider:?} does not permit it; an administrator can list it in the annotation \
         {ANNOTATION_MEMBER_PROPERTIES}"
    )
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
