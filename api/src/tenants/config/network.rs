//! The address ranges and the DNS domain of a tenant cluster.

use super::reader::{Reader, printable};
use crate::fleet::intent::{ControlPlaneConfig, DEFAULT_CLUSTER_DOMAIN, DEFAULT_POD_CIDR, DEFAULT_SERVICE_CIDR};
use crate::name::check_subdomain;
use crate::tenants::VciStatus;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

pub(super) const SERVICE_CIDR: &str = "networking.serviceCIDR";
pub(super) const POD_CIDR: &str = "networking.podCIDR";
pub(super) const CLUSTER_DOMAIN: &str = "networking.advanced.clusterDomain";

/// Networks that pods and Services may use (RFC 1918 and RFC 6598). The API server's certificate names the first
/// address of the range of Services, so it must not be a public one.
const PRIVATE_NETWORKS: [&str; 4] = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10"];
/// Allowed prefix lengths. Each node gets a /24 of the range of pods.
const SERVICE_PREFIXES: RangeInclusive<u32> = 12..=27;
const POD_PREFIXES: RangeInclusive<u32> = 8..=22;
/// Maximum length of the cluster domain in bytes.
const MAX_DOMAIN_BYTES: usize = 63;

/// The first and the last address of a range.
pub(super) type Range = (Ipv4Addr, Ipv4Addr);

/// Parses a range in CIDR notation. Returns it and the length of its prefix.
pub(super) fn parse_cidr(text: &str) -> Option<(Range, u32)> {
    let (address, length) = text.split_once('/')?;
    let address = address.parse::<Ipv4Addr>().ok()?.to_bits();
    let length = length.parse::<u32>().ok().filter(|length| *length <= u32::BITS)?;
    let host_bits = u32::MAX.checked_shr(length).unwrap_or(0);
    Some((((address & !host_bits).into(), (address | host_bits).into()), length))
}

pub(super) fn overlap(a: Range, b: Range) -> bool {
    a.0 <= b.1 && b.0 <= a.1
}

/// Reads the settings into `config`. One that has its default stays empty.
pub(super) fn read(values: &mut Reader, config: &mut ControlPlaneConfig) {
    let services = cidr(values, SERVICE_CIDR, &SERVICE_PREFIXES).unwrap_or_default();
    let pods = cidr(values, POD_CIDR, &POD_PREFIXES).unwrap_or_default();
    set(config, [&services, &pods, &domain(values).unwrap_or_default()]);

    let services = config.service_cidr();
    let pods = config.pod_cidr();
    if let Some((service_range, _)) = parse_cidr(services)
        && let Some((pod_range, _)) = parse_cidr(pods)
        && overlap(service_range, pod_range)
    {
        let path = if config.pod_cidr.is_empty() {
            SERVICE_CIDR
        } else {
            POD_CIDR
        };
        let reason = format!("the range of pods, {pods}, must not overlap the range of Services, {services}");
        values.reject::<()>(path, &reason);
        config.service_cidr.clear();
        config.pod_cidr.clear();
    }
}

/// Sets the range of Services, the range of pods and the domain, except for those that are empty.
pub(super) fn set(config: &mut ControlPlaneConfig, [services, pods, domain]: [&str; 3]) {
    for (setting, value, default) in [
        (&mut config.service_cidr, services, DEFAULT_SERVICE_CIDR),
        (&mut config.pod_cidr, pods, DEFAULT_POD_CIDR),
        (&mut config.cluster_domain, domain, DEFAULT_CLUSTER_DOMAIN),
    ] {
        if value == default {
            setting.clear();
        } else if !value.is_empty() {
            value.clone_into(setting);
        }
    }
}

/// Returns the path, the value in use and the requested value of each setting that `config` would change.
pub(super) fn changes<'a>(status: &'a VciStatus, config: &'a ControlPlaneConfig) -> Vec<[&'a str; 3]> {
    let mut settings = vec![
        [SERVICE_CIDR, status.service_cidr.as_str(), config.service_cidr()],
        [POD_CIDR, status.pod_cidr.as_str(), config.pod_cidr()],
        [CLUSTER_DOMAIN, status.cluster_domain.as_str(), config.cluster_domain()],
    ];
    settings.retain(|[_, current, requested]| !current.is_empty() && current != requested);
    settings
}

/// Leaves a valid domain in `values`, because the chart of the `helm` runtime needs it too.
fn domain(values: &mut Reader) -> Option<String> {
    let name = values.peek(CLUSTER_DOMAIN).as_str();
    if let Some(name) = name.filter(|name| name.len() <= MAX_DOMAIN_BYTES && check_subdomain(name).is_ok()) {
        return Some(name.to_owned());
    }
    values.take(CLUSTER_DOMAIN)?;
    let reason = format!("must be a DNS name of at most {MAX_DOMAIN_BYTES} characters, such as cluster.local");
    values.reject(CLUSTER_DOMAIN, &reason)
}

fn cidr(values: &mut Reader, path: &str, prefixes: &RangeInclusive<u32>) -> Option<String> {
    let text = values.string(path)?;
    let mut private = PRIVATE_NETWORKS.into_iter().filter_map(parse_cidr);
    let reason = match parse_cidr(&text) {
        None => "must be one IPv4 range, such as 10.128.0.0/16".to_owned(),
        Some((_, length)) if !prefixes.contains(&length) => {
            format!(
                "the prefix length must be from {} to {}",
                prefixes.start(),
                prefixes.end()
            )
        }
        Some(((first, _), length)) if text != format!("{first}/{length}") => {
            "must start at the first address of the range".to_owned()
        }
        Some((range, _)) if private.any(|(outer, _)| outer.0 <= range.0 && range.1 <= outer.1) => return Some(text),
        Some(_) => format!("must be within one of {}", PRIVATE_NETWORKS.join(", ")),
    };
    values.reject(path, &format!("{:?}: {reason}", printable(&text)))
}
