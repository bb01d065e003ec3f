//! The server list that agents and load balancers receive. Servers push it on every change, and the clients persist it.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum number of servers that a client uses.
pub const MAX_SERVERS: usize = 32;
/// Header with which a client of the management API asks for the URLs of all gateways. A successful response has them
/// in the same header, separated by spaces.
pub const GATEWAYS_HEADER: &str = "hanse-gateways";
/// Maximum number of revoked server keys that are sent. A revoked key beyond this limit still does not belong to any
/// listed server.
pub const MAX_REVOKED_KEYS: usize = 10_000;

/// Name, region and addresses of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerEndpoint {
    /// Server name, as in its certificate.
    pub name: String,
    /// Region of the server.
    pub region: String,
    /// TCP `host:port` of the gateway. Empty if the client does not need it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub gateway: String,
    /// UDP `host:port` of the tunnel endpoint. Empty if the client does not need it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub tunnel: String,
}

/// The server list at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerList {
    /// Store revision of the list. A higher revision replaces a lower one.
    pub revision: i64,
    /// All servers.
    pub servers: Vec<ServerEndpoint>,
    /// SHA-256 hashes (lower-case hex) of the keys of removed servers. A peer with one of these keys is rejected, even
    /// if its certificate is valid.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revoked_keys: Vec<String>,
    /// SHA-256 hash of each server's key, by name. A server that is listed here must present that key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<String, String>,
}

/// Server list that a client persists across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SavedServerList {
    /// Servers in the client's configuration when the list was saved.
    pub configured: Vec<ServerEndpoint>,
    /// Last list received from a server.
    pub members: ServerList,
}

impl SavedServerList {
    /// Applies a list received from a server. Returns false and ignores the list if it is stale or empty.
    pub fn update(&mut self, received: ServerList) -> bool {
        let accepted = received.revision >= self.members.revision && !received.servers.is_empty();
        if accepted {
            self.members = received;
        }
        accepted
    }

    /// Returns the servers to use at startup, normally the last received list.
    ///
    /// If the configuration has changed since, the configured servers come first, because the change was presumably
    /// deliberate. The next list from any server replaces them.
    pub fn initial_servers(&mut self, configured: Vec<ServerEndpoint>) -> Vec<ServerEndpoint> {
        let changed = configured != self.configured;
        let mut servers = if changed || self.members.servers.is_empty() {
            configured.clone()
        } else {
            Vec::new()
        };
        for saved in &self.members.servers {
            if !servers.iter().any(|server| server.name == saved.name) {
                servers.push(saved.clone());
            }
        }
        self.configured = configured;
        servers
    }
}

/// Returns the `host:port` of an HTTPS base URL such as `https://eu.example.com`, or `None` if the URL is invalid.
pub fn authority(base: &str) -> Option<String> {
    let rest = base.strip_prefix("https://")?;
    let authority = rest.split('/').next().filter(|text| !text.is_empty())?;
    let has_port = authority
        .rsplit_once(':')
        .is_some_and(|(_, port)| !port.ends_with(']') && port.parse::<u16>().is_ok());
    Some(if has_port {
        authority.to_owned()
    } else {
        format!("{authority}:443")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(names: &[&str]) -> Vec<ServerEndpoint> {
        let endpoint = |name: &&str| ServerEndpoint {
            name: (*name).to_owned(),
            ..ServerEndpoint::default()
        };
        names.iter().map(endpoint).collect()
    }

    fn server_list(revision: i64, names: &[&str]) -> ServerList {
        ServerList {
            revision,
            servers: endpoints(names),
            ..ServerList::default()
        }
    }

    #[test]
    fn stale_and_empty_lists_are_ignored() {
        let mut saved = SavedServerList::default();
        for (members, accepted) in [
            (server_list(5, &["a", "b"]), true),
            (server_list(5, &["a", "b"]), true),
            (server_list(4, &["a"]), false),
            (server_list(9, &[]), false),
            (server_list(6, &["b"]), true),
        ] {
            assert_eq!(saved.update(members.clone()), accepted, "{members:?}");
        }
        assert_eq!(saved.members, server_list(6, &["b"]));
    }

    #[test]
    fn restart_uses_saved_list_unless_configuration_changed() {
        let mut saved = SavedServerList::default();
        assert_eq!(
            saved.initial_servers(endpoints(&["a"])),
            endpoints(&["a"]),
            "the configured servers apply until a list is received"
        );
        assert!(saved.update(server_list(7, &["b", "c"])));
        assert_eq!(
            saved.initial_servers(endpoints(&["a"])),
            endpoints(&["b", "c"]),
            "the removed server a must not be used"
        );
        let mut moved = endpoints(&["b", "d"]);
        moved[0].tunnel = "elsewhere:1".to_owned();
        assert_eq!(
            saved.initial_servers(moved.clone()),
            [&moved[..], &endpoints(&["c"])].concat()
        );
        assert_eq!(
            saved.initial_servers(moved),
            endpoints(&["b", "c"]),
            "a configuration change applies only once"
        );
    }

    #[test]
    fn authority_is_parsed_from_base_url() {
        for (base, expected) in [
            ("https://eu.example.com", Some("eu.example.com:443")),
            ("https://127.0.1.1:8443/", Some("127.0.1.1:8443")),
            ("https://[::1]", Some("[::1]:443")),
            ("https://[::1]:8443", Some("[::1]:8443")),
            ("http://a:1", None),
            ("https://", None),
            ("", None),
        ] {
            assert_eq!(authority(base).as_deref(), expected, "{base}");
        }
    }
}
