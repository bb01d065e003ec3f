//! Parsing and classification of network addresses.

mod rule;

pub use rule::{Hosts, InvalidEntry, Network, Rule};

use hanse_meta::name::check_subdomain;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// Instance metadata services outside the link-local ranges: Alibaba, Azure and Oracle, then AWS and Google on IPv6.
const METADATA_SERVICES: [IpAddr; 5] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// Reach of an IP address (RFC 6890).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Never a destination: unspecified, link-local, multicast and metadata addresses, and IPv6 addresses that embed an
    /// IPv4 address.
    Reserved,
    /// This host only.
    Loopback,
    /// Not routed on the internet, including the range for carrier-grade NAT.
    Private,
    /// Routed on the internet.
    Public,
}

impl Scope {
    /// Classifies `ip`.
    pub fn of(ip: IpAddr) -> Self {
        match ip {
            _ if METADATA_SERVICES.contains(&ip) => Self::Reserved,
            _ if ip.is_loopback() => Self::Loopback,
            IpAddr::V4(ip) => match ip.octets() {
                [0 | 224..=255, ..] | [169, 254, ..] => Self::Reserved,
                [10, ..] | [172, 16..=31, ..] | [192, 168, ..] => Self::Private,
                [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18..=19, ..] => Self::Private,
                _ => Self::Public,
            },
            IpAddr::V6(ip) => match ip.segments() {
                // 6to4 and Teredo.
                [0x2002, ..] | [0x2001, 0, ..] => Self::Reserved,
                [0x2000..=0x3fff, ..] => Self::Public,
                [0xfc00..=0xfdff, ..] => Self::Private,
                _ => Self::Reserved,
            },
        }
    }
}

/// Determines whether `ip` belongs to this host, by binding to it. If that is inconclusive, it is assumed to.
pub fn is_on_host(ip: IpAddr) -> bool {
    let bound = UdpSocket::bind((ip.to_canonical(), 0));
    !bound.is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

/// A host in canonical form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// A DNS name in lower case, without a trailing dot.
    Name(String),
    /// An IP address. An IPv4-mapped IPv6 address is stored as IPv4.
    Ip(IpAddr),
}

impl Host {
    /// Parses a DNS name, or an IP address without brackets.
    pub fn parse(text: &str) -> Option<Self> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Some(Self::Ip(ip.to_canonical()));
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        check_subdomain(&name).is_ok().then_some(Self::Name(name))
    }
}

/// The destination of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The name or address.
    pub host: Host,
    /// The port, which is not 0.
    pub port: u16,
}

impl Target {
    /// Parses `HOST:PORT`, with IPv6 in brackets.
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = split_port(text)?;
        Some(Self {
            host: Host::parse(host)?,
            port,
        })
    }
}

/// Splits `HOST:PORT` or `[HOST]:PORT`. Only a host in brackets may contain a colon.
fn split_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    match host.strip_prefix('[') {
        Some(rest) => Some((rest.strip_suffix(']')?, port)),
        None => (!host.contains(':')).then_some((host, port)),
    }
}
