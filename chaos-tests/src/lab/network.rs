//! Addresses and routes of a lab.
//!
//! The lab keeps the addresses of `hanse up`: region `n` has 127.1.`n`.0/24, and the hub, with the load balancer and
//! the CLI, has 127.1.0.0/24. `route_localnet` lets such addresses cross a veth pair between each region and the hub.
//! The hub's kernel forwards nothing, so a packet reaches another region only through the relay.

use super::REGIONS;
use super::namespace::Namespace;
use anyhow::{Context as _, Result};
use std::net::Ipv4Addr;

/// Second octet of every address. Each lab has its own namespaces, so all labs can use the same.
pub(super) const ADDRESS_BLOCK: u8 = 1;
/// Address of the load balancer.
pub(super) const HUB_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, ADDRESS_BLOCK, 0, 1);
/// HTTPS port of every gateway.
pub(super) const GATEWAY_PORT: u16 = 8443;
/// Last octet of the address of a region's server and agent.
pub(super) const MAIN_HOST: u8 = 1;
/// Last octet of the address of a region's additional server.
pub(super) const EXTRA_HOST: u8 = 2;
/// MAC address of every device. Without ARP, a device sends its frames to its own address.
const MAC: &str = "02:00:00:00:00:01";
/// Options of every device. The relay needs packets that fit the MTU, so segmentation offload is off.
const DEVICE_OPTIONS: &str = "arp off gso_max_segs 1 up";
/// Settings below `/proc/sys/net/ipv4`. A new namespace may inherit other values from the host.
const SYSCTLS: [(&str, &str); 4] = [
    ("ip_forward", "0"),
    ("conf/all/route_localnet", "1"),
    ("conf/all/rp_filter", "0"),
    ("conf/default/rp_filter", "0"),
];

/// Returns the position of `region` in [`REGIONS`].
pub(super) fn region_index(region: &str) -> Result<usize> {
    let index = REGIONS.iter().position(|name| *name == region);
    index.with_context(|| format!("there is no region {region:?}; the regions are {}", REGIONS.join(", ")))
}

/// Returns the address in `region` whose last octet is `host`.
pub(super) fn address(region: usize, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, ADDRESS_BLOCK, u8::try_from(region + 1).unwrap_or(u8::MAX), host)
}

/// Returns the region that has `address`.
pub(super) fn region_of(address: Ipv4Addr) -> Option<usize> {
    match address.octets() {
        [127, ADDRESS_BLOCK, subnet, _] => usize::from(subnet)
            .checked_sub(1)
            .filter(|index| *index < REGIONS.len()),
        _ => None,
    }
}

/// Gives each namespace its own addresses, and connects the regions to the hub.
///
/// `regions` holds the namespace of each of [`REGIONS`], in that order.
pub(super) fn connect(hub: &Namespace, regions: &[Namespace; REGIONS.len()]) -> Result<()> {
    let balancer_source = Ipv4Addr::new(127, ADDRESS_BLOCK, 0, 2);
    assign(hub, &[HUB_ADDRESS, balancer_source])?;

    for (index, (name, namespace)) in REGIONS.into_iter().zip(regions).enumerate() {
        let addresses = [MAIN_HOST, EXTRA_HOST].map(|host| address(index, host));
        attach(hub, name, namespace, &addresses)?;
    }
    Ok(())
}

/// Gives `namespace` its `addresses`, and connects it to `hub`. It sends from the first address.
pub(super) fn attach(hub: &Namespace, name: &str, namespace: &Namespace, addresses: &[Ipv4Addr]) -> Result<()> {
    assign(namespace, addresses)?;

    let peer = format!("name wan address {MAC} netns {}", namespace.0);
    hub.ip(&format!("link add name to-{name} address {MAC} type veth peer {peer}"))?;
    hub.ip(&format!("link set dev to-{name} {DEVICE_OPTIONS}"))?;
    namespace.ip(&format!("link set dev wan {DEVICE_OPTIONS}"))?;

    for address in addresses {
        hub.ip(&format!("route add {address}/32 dev to-{name} src {HUB_ADDRESS}"))?;
    }
    let source = addresses.first().context("a namespace needs an address")?;
    namespace.ip(&format!("route add 127.{ADDRESS_BLOCK}.0.0/16 dev wan src {source}"))
}

/// Makes only 127.0.0.1 and `addresses` local to `namespace`, instead of all of 127.0.0.0/8.
pub(super) fn assign(namespace: &Namespace, addresses: &[Ipv4Addr]) -> Result<()> {
    let write = |(name, value): (&str, &str)| std::fs::write(format!("/proc/sys/net/ipv4/{name}"), value);
    let configured = namespace.enter(|| SYSCTLS.into_iter().try_for_each(write));
    configured.with_context(|| format!("configure the network of {}", namespace.0))?;
    namespace.ip("address delete 127.0.0.1/8 dev lo")?;
    for address in [Ipv4Addr::LOCALHOST].iter().chain(addresses) {
        namespace.ip(&format!("address add {address}/32 dev lo"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_regions_have_a_region() {
        assert_eq!(region_of(address(0, MAIN_HOST)), Some(0));
        assert_eq!(region_of(address(2, EXTRA_HOST)), Some(2));
        for other in ["127.1.0.1", "127.1.4.1", "127.0.1.1", "10.1.1.1"] {
            assert_eq!(region_of(other.parse().unwrap()), None, "{other}");
        }
    }
}
