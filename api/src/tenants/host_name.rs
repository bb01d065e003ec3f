//! The host name at which clients reach a tenant cluster without a path prefix, and with client certificates.
//!
//! Its first label is the tenant cluster's UID. Users cannot choose that, and it is never reused.

use crate::name::check_subdomain;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::num::NonZeroU16;

/// Lengths of the parts of a UID.
const UID_PARTS: [usize; 5] = [8, 4, 4, 4, 12];
/// Maximum length of the domain, so that a host name has at most 253 bytes.
const MAX_DOMAIN_BYTES: usize = 216;

/// The settings of a tenant cluster that asks for a host name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostNameSettings {
    /// Networks from which clients may connect. Empty for all.
    pub allowed_sources: Vec<IpNet>,
}

impl HostNameSettings {
    /// Returns true if `client` may connect.
    pub fn allows(&self, client: IpAddr) -> bool {
        let sources = &self.allowed_sources;
        let client = client.to_canonical();
        sources.is_empty() || sources.iter().any(|network| network.contains(&client))
    }
}

/// The parent domain of all host names, with the port that clients use unless it is 443.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct TenantDomain(String);

/// Error for a text that is not a [`TenantDomain`].
#[derive(Debug, thiserror::Error)]
#[error(
    "must be a lower-case DNS name of at most {max} bytes with an optional port, such as tenants.example.com or \
     example.net:8443",
    max = MAX_DOMAIN_BYTES
)]
pub struct InvalidDomain;

impl TryFrom<String> for TenantDomain {
    type Error = InvalidDomain;

    fn try_from(text: String) -> Result<Self, InvalidDomain> {
        let (name, port) = text.split_once(':').unwrap_or((&text, "443"));
        let is_name = name.len() <= MAX_DOMAIN_BYTES && check_subdomain(name).is_ok();
        let is_valid = is_name && name.parse::<IpAddr>().is_err() && port.parse::<NonZeroU16>().is_ok();
        is_valid.then_some(Self(text)).ok_or(InvalidDomain)
    }
}

impl TenantDomain {
    fn name(&self) -> &str {
        self.0.split(':').next().unwrap_or_default()
    }

    /// Returns the host name of the tenant cluster with the UID `tenant`.
    pub fn host_name(&self, tenant: &str) -> String {
        format!("{tenant}.{}", self.name())
    }

    /// Returns the URL of the tenant cluster with the UID `tenant`.
    pub fn url(&self, tenant: &str) -> String {
        format!("https://{tenant}.{}", self.0)
    }

    /// Returns the UID in a lower-case `host_name`. Other names in the domain remain free for the gateway.
    pub fn tenant<'a>(&self, host_name: &'a str) -> Option<&'a str> {
        let (label, parent) = host_name.trim_end_matches('.').split_once('.')?;
        let is_hex = label.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
        (parent == self.name() && is_hex && label.split('-').map(str::len).eq(UID_PARTS)).then_some(label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UID: &str = "0b9f6c1e-52d7-4a83-9e40-7c1d2f3a4b5c";

    #[test]
    fn only_a_uid_directly_below_the_domain_names_a_tenant() {
        let domain = TenantDomain::try_from("example.com:8443".to_owned()).unwrap();
        assert_eq!(domain.url(UID), format!("https://{UID}.example.com:8443"));
        assert_eq!(domain.tenant(&domain.host_name(UID)), Some(UID));
        for other in [
            "hanse.example.com",
            "UID.a.example.com",
            "a.UID.example.com",
            "UID.example.com.a",
            "UID",
        ] {
            assert_eq!(domain.tenant(&other.replace("UID", UID)), None, "{other}");
        }
    }

    #[test]
    fn invalid_domain_is_rejected() {
        let long = ["a"; 109].join(".");
        for text in ["", "*.a.com", "https://a.com", "A.com", "a.com:0", "10.0.0.1", &long] {
            assert!(TenantDomain::try_from(text.to_owned()).is_err(), "{text}");
        }
    }
}
