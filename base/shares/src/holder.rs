//! The parties that share a resource.

use hanse_api::access::GROUP_ADMINS;
use hanse_api::audit_event::AuditEvent;
use hanse_api::audit_search::{project_of, result_of};
use hanse_api::json;
use hanse_api::name::project_of_namespace;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// Lengths of the nested IPv4 prefixes: roughly a provider, a site and a host.
const IPV4_PREFIXES: [u32; 3] = [16, 24, 32];
/// Lengths of the nested IPv6 prefixes: a provider, a site, a home and a host (RFC 6177).
const IPV6_PREFIXES: [u32; 4] = [32, 48, 56, 64];
/// Group of the servers in the audit events of their own changes.
const GROUP_SERVERS: &str = "system:hanse:servers";

/// One level of a [`Holder`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Operator,
    Anonymous,
    Unassigned,
    Project(Arc<str>),
    Network(IpAddr),
    Member(Arc<str>),
}

/// The party that is charged for a use of a resource, as a path from a customer down to one of its members.
///
/// A resource is divided among the customers first, and each one's share among its members. More users, tenant clusters
/// or addresses therefore divide a share, and never add to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder(Arc<[Part]>);

impl Holder {
    /// Returns the holder for the installation itself and its administrators.
    pub fn operator() -> Self {
        Self(Arc::new([Part::Operator]))
    }

    /// Returns the holder for a project.
    pub fn project(name: &str) -> Self {
        Self(Arc::new([Part::Project(name.into())]))
    }

    /// Returns the holder that all authenticated parties without a known project share.
    pub fn unassigned() -> Self {
        Self(Arc::new([Part::Unassigned]))
    }

    /// Returns the holder for a project, or [`Self::unassigned`] if `name` is empty.
    pub fn project_or_unassigned(name: &str) -> Self {
        if name.is_empty() {
            Self::unassigned()
        } else {
            Self::project(name)
        }
    }

    /// Returns the holder for the project that has this namespace, or [`Self::unassigned`].
    pub fn of_namespace(namespace: &str) -> Self {
        project_of_namespace(namespace).map_or_else(Self::unassigned, Self::project)
    }

    /// Returns the holder for a client that has not logged in. All of these count as one customer.
    pub fn source(address: IpAddr) -> Self {
        Self(Arc::new([Part::Anonymous])).client(address)
    }

    /// Returns the holder of the audit event in a stored object. A damaged one belongs to no project.
    pub fn of_stored_event(object: &[u8]) -> Self {
        let object = json::parse_stored(object).unwrap_or_default();
        json::decode(&object["status"]).map_or_else(|_| Self::unassigned(), |event| Self::of_event(&event))
    }

    /// Returns the holder of an audit event.
    ///
    /// Anyone can send a request that names a project, so the project pays only for those that were allowed.
    fn of_event(event: &AuditEvent) -> Self {
        let user = &event.user.username;
        let was_allowed = matches!(result_of(event), "Succeeded" | "Recorded");
        let is_operator = |group: &String| group == GROUP_ADMINS || group == GROUP_SERVERS;

        match project_of(event) {
            Some(project) if was_allowed => Self::project(project).member(user),
            _ if event.user.groups.iter().flatten().any(is_operator) => Self::operator().member(user),
            // The service accounts of different projects can have the same name.
            project => Self::unassigned().member(user).member(project.unwrap_or_default()),
        }
    }

    /// Returns a member of this holder, such as a user or a tenant cluster.
    #[must_use]
    pub fn member(&self, name: &str) -> Self {
        self.followed_by([Part::Member(name.into())])
    }

    /// Returns a client of this holder, within the networks that contain its address.
    #[must_use]
    pub fn client(&self, address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => self.followed_by(IPV4_PREFIXES.map(|length| {
                let network = Ipv4Addr::from_bits(address.to_bits() & (u32::MAX << (32 - length)));
                Part::Network(network.into())
            })),
            IpAddr::V6(address) => self.followed_by(IPV6_PREFIXES.map(|length| {
                let network = Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << (128 - length)));
                Part::Network(network.into())
            })),
        }
    }

    /// Returns the name of the holder's project, if it has one.
    pub fn project_name(&self) -> Option<&str> {
        match self.0.first() {
            Some(Part::Project(name)) => Some(name),
            _ => None,
        }
    }

    /// Returns true for a client that has not logged in.
    pub fn is_anonymous(&self) -> bool {
        self.0.first() == Some(&Part::Anonymous)
    }

    pub(crate) fn parts(&self) -> &[Part] {
        &self.0
    }

    fn followed_by(&self, parts: impl IntoIterator<Item = Part>) -> Self {
        Self(self.0.iter().cloned().chain(parts).collect())
    }
}

impl fmt::Display for Holder {
    /// Names the customer, in a message for that customer.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.first() {
            Some(Part::Project(name)) => write!(f, "project {name:?}"),
            Some(Part::Operator) => f.write_str("the group of administrators"),
            Some(Part::Anonymous) => f.write_str("this client's network"),
            _ => f.write_str("the group of users without a project"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_share_the_levels_of_their_common_networks() {
        let source = |text: &str| Holder::source(text.parse().unwrap());
        for (first, second, expected) in [
            ("192.0.2.1", "::ffff:192.0.2.1", 4),
            ("192.0.2.1", "192.0.2.2", 3),
            ("192.0.2.1", "198.51.100.1", 1),
            ("2001:db8::1", "2001:db8::ffff:1", 5),
            ("2001:db8::1", "2001:db8:0:1::1", 4),
            ("2001:db8::1", "2001:db8:1::1", 2),
        ] {
            let holders = [first, second].map(source);
            let pairs = holders[0].parts().iter().zip(holders[1].parts());
            assert_eq!(pairs.take_while(|(a, b)| a == b).count(), expected, "{first} {second}");
        }
    }

    #[test]
    fn project_does_not_pay_for_the_denied_requests_of_others() {
        for (code, expected) in [(201, Some("shop")), (403, None), (404, None)] {
            let event = serde_json::json!({
                "user": { "username": "eve" },
                "objectRef": { "resource": "configmaps", "namespace": "p-shop" },
                "responseStatus": { "code": code },
            });
            let holder = Holder::of_event(&serde_json::from_value(event).unwrap());
            assert_eq!(holder.project_name(), expected, "{code}");
        }
    }
}
