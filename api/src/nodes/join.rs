//! What a machine is told when it joins a tenant cluster.

use super::Labels;
use super::scheduling::Taint;
use crate::fleet::server_list::ServerList;
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddrV4};

/// Node-local address of the tenant's API server. Its serving certificate must contain the IP address.
///
/// It is the endpoint of the `kubernetes` Service, so it can be neither a loopback nor a link-local address. No network
/// routes the reserved range 240.0.0.0/4.
pub const API_SERVER_ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(240, 0, 20, 25), 6443);

/// The settings of a node's kubelet. It has no `Debug`, because it contains a bootstrap token.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeBootstrap {
    /// Name of the claim and of its node.
    pub name: String,
    /// Labels of the node.
    pub labels: Labels,
    /// Taints that the node registers with.
    pub taints: Vec<Taint>,
    /// CA certificate of the tenant cluster, in PEM.
    pub ca_pem: String,
    /// Token (`id.secret`) with which the kubelet requests its certificate.
    pub bootstrap_token: String,
    /// IP address of the tenant's DNS Service.
    pub cluster_dns: String,
    /// DNS domain of the tenant's Services.
    pub cluster_domain: String,
    /// The servers to connect to.
    pub servers: ServerList,
}

/// Returns the IP address of the DNS Service for a tenant's range of Services. As with kubeadm, it is the tenth of the
/// range. An empty range selects the default.
pub fn cluster_dns(service_cidr: &str) -> Ipv4Addr {
    let parse = || {
        let (address, prefix) = service_cidr.split_once('/')?;
        let host_bits = u32::MAX.checked_shr(prefix.parse().ok()?)?;
        Some(address.parse::<Ipv4Addr>().ok()?.to_bits() & !host_bits)
    };
    let network = parse().unwrap_or(Ipv4Addr::new(10, 96, 0, 0).to_bits());
    Ipv4Addr::from_bits(network.saturating_add(10))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_has_the_tenth_address_of_the_range() {
        for (range, want) in [
            ("", "10.96.0.10"),
            ("172.20.0.0/16", "172.20.0.10"),
            ("172.20.3.77/24", "172.20.3.10"),
        ] {
            assert_eq!(cluster_dns(range).to_string(), want, "{range}");
        }
    }
}
