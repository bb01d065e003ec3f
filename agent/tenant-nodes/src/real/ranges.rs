//! The address ranges of a tenant cluster, which no real node may use.

use hanse_api::fleet::intent::ControlPlaneConfig;
use hanse_net::address::Scope;
use ipnet::{IpNet, Ipv4Net};
use std::net::{IpAddr, Ipv4Addr};

/// Address range of Services, unless the tenant has its own. It is not routed on a host with simulated nodes.
pub const DEFAULT_SERVICE_CIDR: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, 96, 0, 0), 16));
/// Address range of pods, unless the tenant has its own. Each node gets a /24 of it.
pub const DEFAULT_POD_CIDR: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, 244, 0, 0), 16));

/// The address ranges of a tenant's pods and Services.
#[derive(Clone, Copy, Debug)]
pub struct ClusterRanges {
    /// The range of pods.
    pub pods: IpNet,
    /// The range of Services.
    pub services: IpNet,
}

impl ClusterRanges {
    /// Returns the ranges that `config` sets, or else the defaults.
    pub fn of(config: &ControlPlaneConfig) -> Self {
        Self {
            pods: config.pod_cidr.parse().unwrap_or(DEFAULT_POD_CIDR),
            services: config.service_cidr.parse().unwrap_or(DEFAULT_SERVICE_CIDR),
        }
    }

    /// Returns true if `ip` is in one of the ranges.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.pods.contains(&ip) || self.services.contains(&ip)
    }

    /// Returns true if a node may have the address `ip`. With any other, it could pose as a Service or the API server.
    pub fn allows_node_address(&self, ip: IpAddr) -> bool {
        matches!(Scope::of(ip), Scope::Private | Scope::Public) && !self.contains(ip)
    }
}
