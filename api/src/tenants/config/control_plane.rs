//! The settings that change the processes of a control plane.

use super::arguments::{self, API_SERVER, CONTROLLER_MANAGER, SCHEDULER};
use super::reader::{Reader, field, printable};
use crate::fleet::intent::ControlPlaneConfig;
use crate::tenants::kubernetes_version;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

/// Address range of Services if the definition sets none.
pub const DEFAULT_SERVICE_CIDR: &str = "10.96.0.0/16";
/// Path of the address range of Services.
pub(super) const SERVICE_CIDR: &str = "networking.serviceCIDR";

const VERSION: &str = "controlPlane.distro.k8s.version";
pub(super) const IMAGE_TAG: &str = "controlPlane.distro.k8s.image.tag";
pub(super) const POD_SECURITY: &str = "policies.podSecurityStandard";
pub(super) const AUDIT_LEVEL: &str = "controlPlane.audit.level";
pub(super) const PUBLIC_ISSUER: &str = "controlPlane.publicIssuer.enabled";

/// An IPv4 network: its first address and the length of its prefix.
type Network = (Ipv4Addr, u32);

/// Networks that Services may use (RFC 1918 and RFC 6598). The API server's certificate names the first address of the
/// range, so it must not be a public one.
const PRIVATE_NETWORKS: [Network; 4] = [
    (Ipv4Addr::new(10, 0, 0, 0), 8),
    (Ipv4Addr::new(172, 16, 0, 0), 12),
    (Ipv4Addr::new(192, 168, 0, 0), 16),
    (Ipv4Addr::new(100, 64, 0, 0), 10),
];
/// Address range of simulated pods.
const POD_NETWORK: Network = (Ipv4Addr::new(10, 244, 0, 0), 16);
/// Allowed prefix lengths of the range of Services.
const PREFIX_LENGTHS: RangeInclusive<u32> = 12..=27;

/// Reads the Kubernetes version. As in vCluster, `version` takes precedence over the tag of the image.
pub(super) fn version(values: &mut Reader) -> Option<String> {
    let (version, tag) = (read_version(values, VERSION), read_version(values, IMAGE_TAG));
    if version.is_some() && tag.is_some() && version != tag {
        values.ignore(IMAGE_TAG);
    }
    version.or(tag)
}

fn read_version(values: &mut Reader, path: &str) -> Option<String> {
    let is_number = values.peek(path).is_number();
    let text = values.string(path)?;
    // YAML reads an unquoted 1.40 as the number 1.4.
    if is_number && text.len() < "1.10".len() {
        return values.reject(path, "must be a string; put the version in quotes");
    }
    let version = text.strip_suffix("-full").unwrap_or(&text);
    match kubernetes_version::validate(&field(path), version) {
        None => Some(version.to_owned()),
        Some(error) => {
            values.errors.push(error);
            None
        }
    }
}

/// Reads the settings of the processes.
pub(super) fn settings(values: &mut Reader) -> ControlPlaneConfig {
    ControlPlaneConfig {
        api_server_args: arguments::read(values, &API_SERVER),
        controller_manager_args: arguments::read(values, &CONTROLLER_MANAGER),
        scheduler_args: arguments::read(values, &SCHEDULER),
        service_cidr: service_cidr(values).unwrap_or_default(),
        pod_security: pod_security(values).unwrap_or_default(),
        audit_level: audit_level(values).unwrap_or_default(),
        public_issuer: values.boolean(PUBLIC_ISSUER),
    }
}

fn audit_level(values: &mut Reader) -> Option<String> {
    let level = values.string(AUDIT_LEVEL)?;
    match level.as_str() {
        "None" => None,
        "Metadata" | "Request" | "RequestResponse" => Some(level),
        _ => values.reject(AUDIT_LEVEL, "must be None, Metadata, Request or RequestResponse"),
    }
}

fn pod_security(values: &mut Reader) -> Option<String> {
    let level = values.string(POD_SECURITY)?;
    match level.as_str() {
        "privileged" => None,
        "baseline" | "restricted" => Some(level),
        _ => values.reject(POD_SECURITY, "must be privileged, baseline or restricted"),
    }
}

fn service_cidr(values: &mut Reader) -> Option<String> {
    let text = values.string(SERVICE_CIDR)?;
    match parse_service_network(&text) {
        Ok((address, length)) => Some(format!("{address}/{length}")).filter(|cidr| cidr != DEFAULT_SERVICE_CIDR),
        Err(reason) => values.reject(SERVICE_CIDR, &format!("{:?}: {reason}", printable(&text))),
    }
}

fn parse_service_network(text: &str) -> Result<Network, &'static str> {
    let parse =
        |(address, length): (&str, &str)| -> Option<Network> { Some((address.parse().ok()?, length.parse().ok()?)) };
    let network = text.split_once('/').and_then(parse);
    let network = network.ok_or("must be one IPv4 range, such as 10.128.0.0/16")?;
    let (address, length) = network;
    if !PREFIX_LENGTHS.contains(&length) {
        Err("the prefix length must be from 12 to 27")
    } else if address.to_bits() << length != 0 {
        Err("must start at the first address of the range")
    } else if !PRIVATE_NETWORKS.iter().any(|private| contains(*private, network)) {
        Err("must be within 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 or 100.64.0.0/10")
    } else if contains(POD_NETWORK, network) || contains(network, POD_NETWORK) {
        Err("must not overlap the range of pods, 10.244.0.0/16")
    } else {
        Ok(network)
    }
}

/// Returns true if `outer`, whose prefix is not empty, contains all of `inner`.
fn contains(outer: Network, inner: Network) -> bool {
    outer.1 <= inner.1 && (outer.0.to_bits() ^ inner.0.to_bits()) >> (u32::BITS - outer.1) == 0
}
