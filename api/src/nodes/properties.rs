//! Which node labels and provider properties a project member may set.

use super::labels::{REGION, ZONE};
use super::provider::ProviderNodeType;
use super::scheduling::{Operator, Requirement};
use super::{Labels, NodeClaim, NodeProvider, NodeType};
use crate::name::{label_value_errors, qualified_name_errors};
use std::borrow::Cow;

/// Value of a property that pools and claims choose.
const ANY: &str = "*";
/// Properties from which a module may take the place of a machine.
const PLACES: [&str; 3] = ["region", "location", "zone"];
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

fn is_configured(provider: &NodeProvider, key: &str) -> bool {
    let mut types = provider.spec.node_types().iter();
    provider.spec.properties.contains_key(key) || types.any(|declared| declared.properties.contains_key(key))
}

/// Returns true if a module would use `key` to create another machine than the one that prices and quotas count.
fn is_counted(provider: &NodeProvider, key: &str) -> bool {
    match key {
        _ if provider.spec.terraform.is_none() => false,
        "instance-type" => true,
        "region" | "location" => is_configured(provider, REGION) || is_configured(provider, ZONE),
        "zone" => is_configured(provider, ZONE),
        _ => false,
    }
}

/// Returns the values that the provider permits for `key`, if it lists the key.
fn listed<'a>(provider: &'a NodeProvider, key: &str) -> Option<&'a [String]> {
    // Only modules read the properties of claims.
    let terraform = provider.spec.terraform.as_ref()?;
    terraform.member_properties.get(key).map(Vec::as_slice)
}

/// Returns the properties that are `*` for every node type of `provider`, and that nothing else restricts.
pub(super) fn open_keys(provider: &NodeProvider) -> Vec<String> {
    let shared = &provider.spec.properties;
    let types = provider.spec.node_types();
    let Some(first) = types.first().filter(|_| provider.spec.terraform.is_some()) else {
        return Vec::new();
    };

    let is_open = |key: &&String| {
        let mut values = types.iter().map(|own| own.properties.get(*key).or(shared.get(*key)));
        values.all(|value| value.is_some_and(|value| value == ANY))
            && !is_reserved(key)
            && !is_counted(provider, key)
            && listed(provider, key).is_none_or(|values| values == [ANY])
    };

    let inherited = shared.keys().filter(|key| !first.properties.contains_key(*key));
    first
        .properties
        .keys()
        .chain(inherited)
        .filter(is_open)
        .cloned()
        .collect()
}

/// Returns the properties that the administrator has set for a type. The provider's value is the default for a `*`.
pub fn configured(provider: &NodeProvider, declared: &ProviderNodeType) -> Labels {
    let mut properties = provider.spec.properties.clone();
    for (key, value) in &declared.properties {
        if value != ANY || !properties.contains_key(key) {
            properties.insert(key.clone(), value.clone());
        }
    }
    properties
}

/// Returns `node_type` with the values that a pool or claim chooses for its open properties: those of its `own`
/// properties, or else the first that its `requirements` name, unless they admit the default.
pub fn resolve<'a>(node_type: &'a NodeType, own: &Labels, requirements: &[Requirement]) -> Cow<'a, NodeType> {
    let mut resolved = Cow::Borrowed(node_type);
    for key in &node_type.spec.open_properties {
        let mut lists = requirements
            .iter()
            .filter(|r| r.key == *key && r.operator == Operator::In);
        let unmet = lists.find(|r| !r.matches(&node_type.spec.properties));
        if let Some(value) = own.get(key).or_else(|| unmet?.values.first()) {
            let labels = &mut resolved.to_mut().spec.properties;
            if is_node_label(key, value) {
                labels.insert(key.clone(), value.clone());
            } else {
                labels.remove(key);
            }
        }
    }
    resolved
}

/// Returns true if `provider` passes on the `value` that a pool or claim has for the property `key`.
///
/// Settings can select credentials, accounts and networks, and so can whatever the provider sets itself. Therefore both
/// need its permission.
pub fn is_permitted(provider: &NodeProvider, key: &str, value: &str) -> bool {
    match listed(provider, key) {
        _ if is_counted(provider, key) || (is_reserved(key) && !can_be_permitted(key)) => false,
        Some(values) => values == [ANY] || values.iter().any(|own| own == value),
        None if is_reserved(key) => false,
        None if is_configured(provider, key) => open_keys(provider).iter().any(|open| open == key),
        // A zone could name a place outside the permitted regions.
        None => {
            !PLACES.contains(&key)
                || PLACES
                    .iter()
                    .all(|place| listed(provider, place).is_none_or(|values| values == [ANY]))
        }
    }
}

/// Returns those `properties` of a pool or claim that `provider` permits.
pub fn permitted(provider: &NodeProvider, properties: &Labels) -> Labels {
    let mut permitted = properties.clone();
    permitted.retain(|key, value| is_permitted(provider, key, value));
    permitted
}

/// Returns the permitted properties of a claim, and the values that were chosen for the open ones.
pub fn chosen(provider: &NodeProvider, claim: &NodeClaim) -> Labels {
    let open = open_keys(provider);
    let machine = claim.status.allocation.as_ref();
    let mut chosen = machine.map(|held| held.properties.clone()).unwrap_or_default();
    chosen.retain(|key, _| open.contains(key));
    chosen.extend(permitted(provider, &claim.spec.properties));
    chosen
}

/// Returns the reason why the provider `name` does not permit the property `key`, and the remedy.
pub fn not_permitted(name: &str, provider: Option<&NodeProvider>, key: &str) -> String {
    if provider.is_some_and(|provider| is_counted(provider, key)) {
        return "the node type determines it, because prices and quotas depend on it; select another type".to_owned();
    }
    match provider.and_then(|provider| listed(provider, key)) {
        Some(values) => format!("node provider {name:?} permits only {}", values.join(", ")),
        None => format!(
            "node provider {name:?} does not permit it; an administrator can list it in its \
             spec.terraform.memberProperties"
        ),
    }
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

    fn cloud(listed: &str) -> NodeProvider {
        let (key, values) = listed.split_once('=').unwrap_or((listed, ANY));
        let permitted = serde_json::json!({ key: Vec::from_iter(values.split('|')) });
        let own = serde_json::json!({ "region": "*", "instance-type": "*", "vcluster.com/a": "*", "image": "os" });
        serde_json::from_value(serde_json::json!({
            "spec": {
                "properties": { "region": "a" },
                "terraform": { "memberProperties": permitted, "nodeTypes": [{ "properties": own }] },
            },
        }))
        .unwrap()
    }

    #[test]
    fn administrator_permits_values_but_never_those_that_are_counted() {
        for (listed, key, expected) in [
            ("", "region", true),
            ("region=a|b", "region", true),
            ("region=a|c", "region", false),
            ("region=a|c", "zone", false),
            ("region", "zone", true),
            ("", "image", false),
            ("", "vcluster.com/a", false),
            ("instance-type", "instance-type", false),
            (REGION, REGION, false),
        ] {
            assert_eq!(is_permitted(&cloud(listed), key, "b"), expected, "{listed} {key}");
        }
        assert!(open_keys(&cloud("region=a|c")).is_empty());
        let mut located = cloud("region");
        located.spec.properties.insert(REGION.into(), "eu".into());
        assert!(!is_permitted(&located, "region", "b") && open_keys(&located).is_empty());
    }

    #[test]
    fn selector_chooses_an_open_property_unless_it_admits_the_default() {
        let node_type = &crate::nodes::catalog::node_types(&cloud(""))[0];
        for (key, values, expected) in [("region", "b c", "b"), ("region", "b a", "a"), ("image", "b", "os")] {
            let selector = [Requirement {
                key: key.into(),
                operator: Operator::In,
                values: values.split(' ').map(Into::into).collect(),
            }];
            assert_eq!(
                resolve(node_type, &Labels::new(), &selector).spec.properties[key],
                expected
            );
        }
    }
}
