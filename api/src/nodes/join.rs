//! What a machine is told when it joins a tenant cluster.

use super::scheduling::Taint;
use super::setup::NodeSetup;
use super::{Labels, ResourceList};
use crate::Artifact;
use crate::fleet::server_list::ServerList;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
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
    /// Version of the tenant's API server, such as `1.36.3`.
    pub kubernetes_version: String,
    /// The programs of a node, by architecture. Empty if the catalog does not have the version.
    pub artifacts: BTreeMap<String, Vec<Artifact>>,
    /// The overhead of the node's type.
    pub kube_reserved: ResourceList,
    /// The settings from the tenant's `vcluster.yaml`.
    pub setup: NodeSetup,
}

/// A build of `hanse` that machines download instead of the servers' own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeBinary {
    /// URL of the binary.
    pub url: String,
    /// Its SHA-256, in hex.
    pub sha256: String,
}

impl NodeBinary {
    /// Returns true if nodes can have `architecture`, and both fields are well-formed.
    pub fn is_valid(&self, architecture: &str) -> bool {
        crate::tenants::version_catalog::ARCHITECTURES.contains(&architecture)
            && matches!(self.url.split_once("://"), Some(("https" | "http", _)))
            && self.url.chars().all(|c| c.is_ascii_graphic() && c != '@')
            && self.sha256.len() == 64
            && self.sha256.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'))
    }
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
