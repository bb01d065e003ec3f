//! The addresses from which the agent downloads on a user's behalf.

use super::{MAX_ADDRESSES, Policy, Rule, locate};
use hanse_net::address::{Scope, Target};
use std::net::SocketAddr;

/// Returns the addresses of `host` that are public and not the agent's own, or that `allow` lists. Returns `None` if
/// there are none, so that a private name looks like an unknown one. An IPv6 address has brackets.
pub(crate) async fn resolve_download(allow: &[Rule], host: &str, port: u16) -> Option<Vec<SocketAddr>> {
    let authority = format!("{host}:{port}");
    let target = Target::parse(&authority)?;

    let policy = Policy {
        allow: allow.to_vec(),
        tenant_ports: 0..=0,
        cluster_networks: Vec::new(),
    };
    let is_allowed = |address: &SocketAddr| {
        let ip = address.ip().to_canonical();
        let on_host = locate(ip).on_host;
        let is_public = Scope::of(ip) == Scope::Public && !on_host;
        is_public || policy.allows(&target, ip, on_host)
    };

    let resolved = tokio::net::lookup_host(&authority).await.ok()?;
    let allowed: Vec<SocketAddr> = resolved.take(MAX_ADDRESSES).filter(is_allowed).collect();
    (!allowed.is_empty()).then_some(allowed)
}
