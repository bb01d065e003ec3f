//! The service account issuer of a tenant cluster under the `process` runtime (KEP-1393).

use crate::fleet::intent::ControlPlaneConfig;
use std::net::IpAddr;

/// Issuer that every tenant cluster accepts, and the default audience of its tokens.
pub const IN_CLUSTER: &str = "https://kubernetes.default.svc";
/// Path of the public keys, below an issuer.
pub const KEYS_PATH: &str = "/openid/v1/jwks";

/// Returns the public issuer of the tenant cluster with the UID `tenant`. Names are left out, because they are reused.
pub fn public_url(external_url: &str, tenant: &str) -> String {
    format!("{}/issuers/{tenant}", external_url.trim_end_matches('/'))
}

/// Returns the issuer of new tokens. Kubernetes requires that pods can reach it, so by default a tenant cluster with
/// private nodes does not use a `public` issuer on a loopback address.
pub fn signing<'a>(public: &'a str, config: &ControlPlaneConfig, has_private_nodes: bool) -> &'a str {
    let is_reachable = !(has_private_nodes && is_loopback(public));
    if !public.is_empty() && config.public_issuer.unwrap_or(is_reachable) {
        public
    } else {
        IN_CLUSTER
    }
}

fn is_loopback(url: &str) -> bool {
    let rest = url.trim_start_matches("https://");
    let host = rest.split([':', '/']).next().unwrap_or_default();
    rest.starts_with("[::1]") || host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_issuer_signs_unless_it_is_turned_off_or_pods_cannot_reach_it() {
        for (url, public_issuer, has_private_nodes, is_public) in [
            ("https://hanse.example/", None, true, true),
            ("https://127.example", None, true, true),
            ("https://hanse.example", Some(false), false, false),
            ("https://127.0.0.1:8443", None, false, true),
            ("https://127.0.0.1:8443", None, true, false),
            ("https://[::1]:8443", None, true, false),
            ("https://localhost", None, true, false),
            ("https://127.0.0.1:8443", Some(true), true, true),
        ] {
            let config = ControlPlaneConfig {
                public_issuer,
                ..ControlPlaneConfig::default()
            };
            let public = public_url(url, "uid");
            assert_eq!(
                signing(&public, &config, has_private_nodes) == public,
                is_public,
                "{url}"
            );
        }
    }
}
