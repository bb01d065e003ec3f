//! The routing decision: a pure function from the requested target to a destination or a denial.

use hanse_net::address::{Host, Hosts, Rule, Scope, Target};
use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

/// Destinations outside a tenant that its API server may connect to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EgressConfig {
    /// [Servers of webhooks and aggregated APIs](docs/guides/agents.md#allow-webhooks-and-aggregated-apis) that tenants
    /// may call. The list applies to all tenants of the agent.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub allow: Vec<Rule>,
}

/// The part of the routing decision that is the same for all tenants of a host.
#[derive(Clone, Debug)]
pub struct Policy {
    /// The operator's allow-list.
    pub allow: Vec<Rule>,
    /// Ports on which the tenants of this host listen. No rule opens them.
    pub tenant_ports: RangeInclusive<u16>,
    /// Address ranges of a tenant's pods and Services. The host's network may use the same addresses for other things.
    pub cluster_networks: Vec<IpNet>,
}

/// An address that a target resolved to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resolved {
    pub(super) ip: IpAddr,
    /// True if the address belongs to the agent's host.
    pub(super) on_host: bool,
}

/// Where a connection goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The kubelet API of the tenant's own simulated nodes.
    SimulatedKubelet,
    /// A server on the allow-list, at the first of these addresses that accepts the connection.
    Allowed(Vec<SocketAddr>),
}

impl Destination {
    /// Removes the addresses in a tenant's own range of Services. The host's network may use them for other things.
    pub(super) fn outside(self, services: Option<IpNet>) -> Result<Self, Denial> {
        let Self::Allowed(mut addresses) = self else {
            return Ok(self);
        };
        addresses.retain(|address| services.is_none_or(|range| !range.contains(&address.ip())));
        if addresses.is_empty() {
            return Err(Denial::Simulated);
        }
        Ok(Self::Allowed(addresses))
    }
}

/// Why a connection is denied. The tenant's users see the message, so it reveals nothing about the host's network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Denial {
    #[error(
        "egress denied: the destination is neither a node of this tenant cluster nor on the allow-list; ask the \
         operator to add it to egress.allow in agent.toml"
    )]
    NotAllowed,
    #[error(
        "egress denied: the name has no public address; ask the operator to add its address to egress.allow in \
         agent.toml"
    )]
    NotPublic,
    #[error("egress denied: nothing serves pod and Service addresses, because nodes are simulated or none has joined")]
    Simulated,
}

impl Policy {
    /// Returns true if some rule could match `target`. Other names are not even looked up.
    pub(super) fn may_match(&self, target: &Target) -> bool {
        let has_network = |rule: &Rule| rule.port == target.port && matches!(rule.hosts, Hosts::Network(_));
        self.lists_name(target) || self.allow.iter().any(has_network)
    }

    /// Returns true if a rule lists `target` by name.
    pub(super) fn lists_name(&self, target: &Target) -> bool {
        self.allow.iter().any(|rule| {
            rule.port == target.port && matches!((&rule.hosts, &target.host), (Hosts::Name(a), Host::Name(b)) if a == b)
        })
    }

    /// Routes a connection to `target`, which resolved to `addresses`. `kubelet` is the address of the tenant's own
    /// simulated nodes. Nothing that the tenant can write, such as a Node's status, is an input.
    pub(super) fn route(
        &self,
        kubelet: Option<SocketAddr>,
        target: &Target,
        addresses: &[Resolved],
    ) -> Result<Destination, Denial> {
        if let Host::Ip(ip) = target.host {
            if kubelet.is_some_and(|kubelet| (kubelet.ip().to_canonical(), kubelet.port()) == (ip, target.port)) {
                return Ok(Destination::SimulatedKubelet);
            }
            if self.is_in_cluster(ip) {
                return Err(Denial::Simulated);
            }
        }

        let mut allowed = Vec::new();
        for address in addresses {
            let ip = address.ip.to_canonical();
            if self.allows(target, ip, address.on_host) {
                allowed.push(SocketAddr::new(ip, target.port));
            }
        }

        if !allowed.is_empty() {
            Ok(Destination::Allowed(allowed))
        } else if self.lists_name(target) {
            Err(Denial::NotPublic)
        } else {
            Err(Denial::NotAllowed)
        }
    }

    fn is_in_cluster(&self, ip: IpAddr) -> bool {
        self.cluster_networks.iter().any(|network| network.contains(&ip))
    }

    pub(super) fn allows(&self, target: &Target, ip: IpAddr, on_host: bool) -> bool {
        let scope = Scope::of(ip);
        let mut networks = self.allow.iter().filter_map(|rule| match &rule.hosts {
            Hosts::Network(network) if rule.port == target.port => Some(*network),
            Hosts::Network(_) | Hosts::Name(_) => None,
        });
        if scope == Scope::Reserved || self.is_in_cluster(ip) {
            false
        } else if on_host || scope == Scope::Loopback {
            !self.tenant_ports.contains(&target.port) && networks.any(|network| network == IpNet::from(ip))
        } else {
            // The owner of a name chooses its addresses, so a name alone must not open a private network.
            networks.any(|network| network.contains(&ip)) || scope == Scope::Public && self.lists_name(target)
        }
    }
}

/// Returns true if `server_name` (TLS SNI) shows that the API server is calling an aggregated API or a webhook behind a
/// Service. Those calls send the Service's name, `NAME.NAMESPACE.svc`. The proxy subresources and the kubelet client
/// send the name that they dial, or none.
pub(super) fn is_service_call(target: &Target, server_name: Option<&str>) -> bool {
    server_name
        .and_then(Host::parse)
        .is_some_and(|host| host != target.host && matches!(&host, Host::Name(name) if name.ends_with(".svc")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST_ADDRESS: &str = "203.0.113.7";

    /// Routes `target`. A name resolves to `resolved`.
    fn route(allow: &[&str], target: &str, resolved: &[&str]) -> Result<Destination, Denial> {
        let policy = Policy {
            allow: allow.iter().map(|rule| rule.parse().unwrap()).collect(),
            tenant_ports: 20_000..=29_999,
            cluster_networks: vec!["10.96.0.0/16".parse().unwrap()],
        };
        let target = Target::parse(target).unwrap();
        let ips = match target.host {
            Host::Ip(ip) => vec![ip],
            Host::Name(_) => resolved.iter().map(|ip| ip.parse().unwrap()).collect(),
        };
        let addresses: Vec<Resolved> = ips
            .into_iter()
            .map(|ip| Resolved {
                ip,
                on_host: ip.to_string() == HOST_ADDRESS,
            })
            .collect();
        policy.route(Some("127.0.0.1:20001".parse().unwrap()), &target, &addresses)
    }

    fn allowed(address: &str) -> Result<Destination, Denial> {
        Ok(Destination::Allowed(vec![address.parse().unwrap()]))
    }

    #[test]
    fn only_the_own_kubelet_is_reachable_by_default() {
        assert_eq!(route(&[], "127.0.0.1:20001", &[]), Ok(Destination::SimulatedKubelet));
        assert_eq!(route(&[], "10.96.0.9:443", &[]), Err(Denial::Simulated));
        for target in ["127.0.0.1:20002", "127.0.0.2:20001", "8.8.8.8:443", "a.example:20001"] {
            assert_eq!(route(&[], target, &["127.0.0.1"]), Err(Denial::NotAllowed), "{target}");
        }
    }

    #[test]
    fn widest_rules_open_neither_the_host_nor_reserved_addresses() {
        let allow = ["0.0.0.0/0:443", "[::/0]:443", "a.example:443"];
        let denied = "127.0.0.1 127.9.9.9 0.0.0.0 0.1.2.3 203.0.113.7 169.254.169.254 100.100.100.200 168.63.129.16 \
                      224.0.0.1 255.255.255.255 10.96.0.1 :: ::1 ::ffff:127.0.0.1 ::ffff:0.0.0.0 ::ffff:a9fe:a9fe \
                      ::127.0.0.1 64:ff9b::7f00:1 2002:7f00:1:: fe80::1 ff02::1 fd00:ec2::254";
        for ip in denied.split(' ') {
            assert!(route(&allow, &format!("[{ip}]:443"), &[]).is_err(), "{ip}");
            assert_eq!(route(&allow, "a.example:443", &[ip]), Err(Denial::NotPublic), "{ip}");
            assert_eq!(route(&allow, "b.example:443", &[ip]), Err(Denial::NotAllowed), "{ip}");
        }
        assert_eq!(route(&allow, "[2600::1]:443", &[]), allowed("[2600::1]:443"));
        assert_eq!(route(&allow, "[::ffff:10.0.0.1]:443", &[]), allowed("10.0.0.1:443"));
        assert_eq!(route(&allow, "10.0.0.1:444", &[]), Err(Denial::NotAllowed));
    }

    #[test]
    fn own_service_range_only_narrows_the_rules() {
        let with_range = |target: &str| route(&["10.0.0.0/8:443"], target, &[])?.outside("10.128.0.0/16".parse().ok());
        assert_eq!(with_range("10.128.0.5:443"), Err(Denial::Simulated));
        assert_eq!(with_range("10.128.0.5:444"), Err(Denial::NotAllowed));
        assert_eq!(with_range("10.96.0.5:443"), Err(Denial::Simulated));
        assert_eq!(with_range("10.129.0.5:443"), allowed("10.129.0.5:443"));
    }

    #[test]
    fn name_opens_only_its_public_addresses() {
        let allow = ["a.example:443"];
        let mixed = ["10.0.0.1", "8.8.8.8", "127.0.0.1", "fd12::1"];
        assert_eq!(route(&allow, "A.example.:443", &mixed), allowed("8.8.8.8:443"));
        for target in ["a.example:80", "x.a.example:443", "8.8.8.8:443"] {
            assert_eq!(route(&allow, target, &mixed), Err(Denial::NotAllowed), "{target}");
        }
        assert_eq!(
            route(&["10.0.0.0/8:443"], "b.example:443", &mixed),
            allowed("10.0.0.1:443")
        );
    }

    #[test]
    fn exact_rule_opens_a_port_of_the_host_unless_tenants_use_it() {
        let allow = ["127.0.0.1:9443", "203.0.113.7:9443", "127.0.0.1:20002"];
        assert_eq!(
            route(&allow, "localhost:9443", &["::1", "127.0.0.1"]),
            allowed("127.0.0.1:9443")
        );
        assert_eq!(route(&allow, "203.0.113.7:9443", &[]), allowed("203.0.113.7:9443"));
        assert_eq!(route(&allow, "127.0.0.1:20002", &[]), Err(Denial::NotAllowed));
    }

    #[test]
    fn service_calls_are_told_from_proxy_requests_by_the_server_name() {
        for (target, server_name, expected) in [
            ("a.example:443", Some("hook.default.svc"), true),
            ("10.0.0.1:443", Some("hook.default.svc"), true),
            ("10.0.0.1:443", None, false),
            ("a.example:443", Some("a.example"), false),
            ("Hook.Default.svc.:443", Some("hook.default.SVC"), false),
        ] {
            let parsed = Target::parse(target).unwrap();
            assert_eq!(is_service_call(&parsed, server_name), expected, "{target}");
        }
    }
}
