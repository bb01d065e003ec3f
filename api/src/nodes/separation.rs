//! Whether a provider keeps the machines of one tenant cluster from reaching those of another.

use super::provider::{KubeVirtProvider, NodeProviderSpec, ProviderNodeType, TENANTS_SEPARATED};
use crate::meta::Condition;

/// Returns a provider's condition [`TENANTS_SEPARATED`].
pub fn condition(spec: &NodeProviderSpec) -> Condition {
    if spec.separates_tenants {
        let message = "spec.separatesTenants states it; Hanse has not verified it";
        return Condition::yes(TENANTS_SEPARATED, "Declared", message);
    }
    if let Some(provider) = &spec.kube_virt {
        return of_kube_virt(provider);
    }
    if spec.metal3.is_some() {
        let message = "Metal3 assigns no network, so the hosts of all tenant clusters can reach each other; separate \
                       them in your switches, and then set spec.separatesTenants";
        return Condition::no(TENANTS_SEPARATED, "SharedNetwork", message);
    }
    if spec.terraform.is_some() {
        let message = "Hanse cannot tell whether its modules give each tenant cluster its own network; once they do, \
                       set spec.separatesTenants";
        return Condition::unknown(TENANTS_SEPARATED, "NotDeclared", message);
    }
    Condition::yes(TENANTS_SEPARATED, "NoMachines", "it creates no real machines")
}

fn of_kube_virt(provider: &KubeVirtProvider) -> Condition {
    let uses_multus = |declared: &&ProviderNodeType| {
        let template = provider.template_of(declared);
        let networks = template["spec"]["template"]["spec"]["networks"].as_array();
        networks.is_some_and(|networks| networks.iter().any(|network| network["multus"].is_object()))
    };
    let Some(declared) = provider.node_types.iter().find(uses_multus) else {
        let message = "each machine has a NetworkPolicy, which the cluster's network plugin must enforce";
        return Condition::yes(TENANTS_SEPARATED, "NetworkPolicies", message);
    };

    let message = format!(
        "the node type {} attaches all tenant clusters to a Multus network, where NetworkPolicies do not apply; \
         remove that network, or separate them there and set spec.separatesTenants",
        declared.name
    );
    Condition::no(TENANTS_SEPARATED, "SharedNetwork", message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn tenants_count_as_separated_only_for_a_reason() {
        let with = |network: Value| json!({ "spec": { "template": { "spec": { "networks": [network] } } } });
        let pod = with(json!({ "pod": {} }));
        let multus = with(json!({ "multus": { "networkName": "storage" } }));
        let kube_virt = |shared: &Value, patch: &Value| {
            let types = json!([{ "mergeVirtualMachineTemplate": patch }]);
            json!({ "kubeVirt": { "virtualMachineTemplate": shared, "nodeTypes": types } })
        };

        for (spec, expected) in [
            (json!({ "simulated": {} }), "True NoMachines"),
            (json!({ "metal3": {} }), "False SharedNetwork"),
            (json!({ "metal3": {}, "separatesTenants": true }), "True Declared"),
            (json!({ "terraform": {} }), "Unknown NotDeclared"),
            (json!({ "terraform": {}, "separatesTenants": true }), "True Declared"),
            (kube_virt(&pod, &Value::Null), "True NetworkPolicies"),
            (kube_virt(&multus, &Value::Null), "False SharedNetwork"),
            (kube_virt(&pod, &multus), "False SharedNetwork"),
            (kube_virt(&multus, &pod), "True NetworkPolicies"),
        ] {
            let found = condition(&serde_json::from_value(spec.clone()).unwrap());
            assert_eq!(
                format!("{} {}", found.status.as_str(), found.reason),
                expected,
                "{spec}"
            );
        }
    }
}
