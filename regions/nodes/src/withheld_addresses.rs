//! Keeps a clone from announcing the load balancer addresses of its original.

use std::net::Ipv4Addr;

use hanse_api::nodes::pool::PrivateNodes;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::virtual_cluster_instance::AddressRange;

/// Records the ranges that a new clone has copied from its original.
pub fn record(clone: &mut VirtualClusterInstance) {
    let nodes = TenantConfig::of(clone).private_nodes;
    let ranges = nodes.iter().flat_map(|nodes| &nodes.addons.load_balancer_ranges);
    clone.spec.withheld_addresses = ranges.map(|&(first, last)| AddressRange { first, last }).collect();
}

/// Returns true if a range in `config` is withheld from `tenant`.
pub fn applies(tenant: &VirtualClusterInstance, config: &TenantConfig) -> bool {
    let nodes = config.private_nodes.iter();
    nodes
        .flat_map(|nodes| &nodes.addons.load_balancer_ranges)
        .any(|range| overlaps(tenant, *range))
}

/// Returns the settings of the private nodes in `config`, without the withheld ranges.
pub(crate) fn subtract(tenant: &VirtualClusterInstance, config: &TenantConfig) -> Option<PrivateNodes> {
    let mut nodes = config.private_nodes.clone()?;
    nodes
        .addons
        .load_balancer_ranges
        .retain(|range| !overlaps(tenant, *range));
    Some(nodes)
}

fn overlaps(tenant: &VirtualClusterInstance, (first, last): (Ipv4Addr, Ipv4Addr)) -> bool {
    let mut withheld = tenant.spec.withheld_addresses.iter();
    withheld.any(|range| range.first <= last && first <= range.last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn tenant(range: &str) -> VirtualClusterInstance {
        let metallb = json!({ "enabled": true, "ipAddressPool": { "addresses": [range] } });
        let values = json!({ "privateNodes": { "enabled": true }, "deploy": { "metallb": metallb } }).to_string();
        let written = json!({ "spec": { "template": { "helmRelease": { "values": values } } } });
        hanse_api::json::decode(&written).unwrap()
    }

    #[test]
    fn clone_gets_only_ranges_that_its_original_did_not_have() {
        let mut clone = tenant("192.0.2.0/28");
        assert!(!applies(&clone, &TenantConfig::of(&clone)));
        record(&mut clone);
        for (range, expected) in [
            ("192.0.2.0/28", true),
            ("192.0.2.9-192.0.2.20", true),
            ("192.0.2.16/28", false),
        ] {
            let config = TenantConfig::of(&tenant(range));
            let ranges = subtract(&clone, &config).unwrap().addons.load_balancer_ranges;
            assert_eq!(ranges.is_empty(), expected, "{range}");
            assert_eq!(applies(&clone, &config), expected, "{range}");
        }
    }
}
