//! Determines the address of a client behind a load balancer or a reverse proxy.
//!
//! The two mechanisms have separate lists of trusted peers. A TCP load balancer passes on any `X-Forwarded-For` that a
//! client sends inside TLS, so trusting it for the PROXY protocol must not imply trusting that header.

pub(crate) mod proxy_protocol;

use hanse_net::address::InvalidEntry;
use http::HeaderMap;
use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// The peers that may state a client's address. By default there are none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TrustedProxies {
    /// Peers that begin every client's connection with a PROXY protocol header.
    #[schemars(with = "Vec<String>")]
    pub proxy_protocol: Vec<Network>,
    /// Peers that terminate TLS and append the client's address to `X-Forwarded-For`.
    #[schemars(with = "Vec<String>")]
    pub x_forwarded_for: Vec<Network>,
}

/// An IP address, or a network in CIDR notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network(IpNet);

impl TryFrom<String> for Network {
    type Error = InvalidEntry;

    fn try_from(text: String) -> Result<Self, InvalidEntry> {
        let network = text.parse::<IpNet>();
        let network = network.or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        network.map(Self).map_err(|_| {
            InvalidEntry(format!(
                "{text:?} is not an IP address or a network such as 10.0.0.0/24"
            ))
        })
    }
}

impl From<Network> for String {
    fn from(network: Network) -> Self {
        network.0.to_string()
    }
}

fn contains(networks: &[Network], address: IpAddr) -> bool {
    networks.iter().any(|network| network.0.contains(&address))
}

impl TrustedProxies {
    /// Returns true if no peer is trusted.
    pub fn is_empty(&self) -> bool {
        self.proxy_protocol.is_empty() && self.x_forwarded_for.is_empty()
    }

    /// Returns true if the PROXY protocol header of `peer` counts.
    pub(crate) fn trusts_header_of(&self, peer: IpAddr) -> bool {
        contains(&self.proxy_protocol, peer.to_canonical())
    }

    /// Returns the client of a request that arrived from `peer`.
    ///
    /// Each proxy appends its own peer to `X-Forwarded-For`, so the client is the last entry that is not a trusted
    /// proxy. Anything before that entry is the client's own claim.
    pub(crate) fn request_client(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let mut client = peer.to_canonical();
        let values = headers.get_all("x-forwarded-for").into_iter().rev();
        let mut entries = values.flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b','));
        while contains(&self.x_forwarded_for, client)
            && let Some(address) = entries.next().and_then(parse_entry)
        {
            client = address.to_canonical();
        }
        client
    }
}

/// Parses an address. Some proxies add the port.
fn parse_entry(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry.trim_ascii()).ok()?;
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    text.parse().ok().or_else(with_port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;
    use serde_json::json;

    #[test]
    fn client_is_the_last_forwarded_address_that_is_not_a_trusted_proxy() {
        let config = json!({ "proxy_protocol": ["172.16.0.1"], "x_forwarded_for": ["10.0.0.0/8", "fd00::1"] });
        let trusted: TrustedProxies = serde_json::from_value(config).unwrap();
        for (peer, values, client) in [
            ("192.0.2.1", &["1.1.1.1"][..], "192.0.2.1"),
            ("172.16.0.1", &["1.1.1.1"], "172.16.0.1"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("::ffff:10.0.0.1", &["6.6.6.6, 1.1.1.1"], "1.1.1.1"),
            ("10.0.0.1", &["6.6.6.6", "1.1.1.1:80 , 10.0.0.2"], "1.1.1.1"),
            ("fd00::1", &["\u{e9}, [2001:db8::1]:443"], "2001:db8::1"),
            ("10.0.0.1", &["6.6.6.6, unknown"], "10.0.0.1"),
        ] {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append("x-forwarded-for", HeaderValue::from_bytes(value.as_bytes()).unwrap());
            }
            let found = trusted.request_client(peer.parse().unwrap(), &headers);
            assert_eq!(found.to_string(), client, "{peer} {values:?}");
        }
        assert!(!trusted.trusts_header_of("10.0.0.1".parse().unwrap()));
        assert!(Network::try_from("lb.example.com".to_owned()).is_err());
    }
}
