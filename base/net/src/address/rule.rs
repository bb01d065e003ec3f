//! Entries of an operator's allow-lists and deny-lists.

use super::{Host, Scope, split_port};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Reason why an entry of a list of addresses is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidEntry(pub String);

/// An IP network in CIDR notation, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network(IpNet);

impl Network {
    /// Returns true if `ip` is in the network.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0.contains(&ip)
    }
}

impl TryFrom<String> for Network {
    type Error = InvalidEntry;

    fn try_from(text: String) -> Result<Self, InvalidEntry> {
        match (text.parse::<IpNet>(), text.parse::<IpAddr>()) {
            (Ok(network), _) => Ok(Self(network.trunc())),
            (_, Ok(ip)) => Ok(Self(ip.to_canonical().into())),
            (Err(_), Err(_)) => Err(InvalidEntry(format!(
                "{text:?} must be an address or a CIDR, such as \"203.0.113.0/24\""
            ))),
        }
    }
}

impl From<Network> for String {
    fn from(network: Network) -> Self {
        network.0.to_string()
    }
}

/// An entry of an allow-list: `NAME:PORT`, `ADDRESS:PORT` or `CIDR:PORT`, with IPv6 in brackets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rule {
    /// The allowed hosts.
    pub hosts: Hosts,
    /// The allowed port.
    pub port: u16,
}

/// The hosts that a rule matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hosts {
    /// One DNS name, in canonical form.
    Name(String),
    /// All addresses of a network.
    Network(IpNet),
}

impl FromStr for Rule {
    type Err = InvalidEntry;

    fn from_str(text: &str) -> Result<Self, InvalidEntry> {
        let malformed = || {
            InvalidEntry(format!(
                "{text:?} must be a name, address or CIDR with a port, such as \"hooks.example.com:443\", \
                 \"10.1.0.0/16:8443\" or \"[fd12::/64]:443\""
            ))
        };

        let (hosts, port) = split_port(text).ok_or_else(malformed)?;
        let hosts = match (hosts.parse::<IpNet>(), Host::parse(hosts)) {
            (Ok(network), _) => Hosts::Network(network.trunc()),
            (_, Some(Host::Ip(ip))) => Hosts::Network(ip.into()),
            (_, Some(Host::Name(name))) => Hosts::Name(name),
            (Err(_), None) => return Err(malformed()),
        };

        // Reject a rule that could never match. Networks wider than /8 always contain usable addresses.
        if let Hosts::Network(network) = &hosts
            && network.prefix_len() >= 8
        {
            match (Scope::of(network.network()), Scope::of(network.broadcast())) {
                (Scope::Reserved, Scope::Reserved) => {
                    return Err(InvalidEntry(format!(
                        "{text:?} is a link-local, metadata or other reserved address, which cannot be allowed"
                    )));
                }
                (Scope::Loopback, _) if network.prefix_len() != network.max_prefix_len() => {
                    return Err(InvalidEntry(format!(
                        "{text:?} is a loopback network; list single addresses instead"
                    )));
                }
                _ => {}
            }
        }
        Ok(Self { hosts, port })
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.hosts {
            Hosts::Name(name) => write!(f, "{name}:{}", self.port),
            Hosts::Network(IpNet::V4(network)) => write!(f, "{network}:{}", self.port),
            Hosts::Network(IpNet::V6(network)) => write!(f, "[{network}]:{}", self.port),
        }
    }
}

impl TryFrom<String> for Rule {
    type Error = InvalidEntry;

    fn try_from(text: String) -> Result<Self, InvalidEntry> {
        text.parse()
    }
}

impl From<Rule> for String {
    fn from(rule: Rule) -> Self {
        rule.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_stored_in_canonical_form() {
        for (text, canonical) in [
            ("Hooks.Example.com.:443", "hooks.example.com:443"),
            ("10.1.2.3/16:8443", "10.1.0.0/16:8443"),
            ("[::ffff:10.0.0.1]:443", "10.0.0.1/32:443"),
            ("[fd12::/64]:443", "[fd12::/64]:443"),
            ("0.0.0.0/0:443", "0.0.0.0/0:443"),
            ("127.0.0.1:9443", "127.0.0.1/32:9443"),
        ] {
            let rule: Rule = text.parse().unwrap();
            assert_eq!(rule.to_string(), canonical);
            assert_eq!(canonical.parse(), Ok(rule));
        }
    }

    #[test]
    fn malformed_rules_and_rules_that_never_match_are_rejected() {
        for (text, reason) in [
            ("example.com", "with a port"),
            ("example.com:0", "with a port"),
            ("*.example.com:443", "with a port"),
            ("https://example.com:443", "with a port"),
            ("fd12::1:443", "with a port"),
            ("10.0.0.0/33:443", "with a port"),
            ("0.0.0.0:443", "reserved"),
            ("169.254.169.254:80", "reserved"),
            ("[fe80::/64]:443", "reserved"),
            ("127.0.0.0/8:443", "single addresses"),
        ] {
            let error = text.parse::<Rule>().unwrap_err().0;
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
