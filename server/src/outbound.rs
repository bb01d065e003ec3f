//! The addresses of the installation that URLs from project members must not reach.

use crate::config::ServerConfig;
use hanse_api::fleet::server_list::authority;
use hanse_net::address::{Host, Target};

/// Returns the hosts of the load balancer and of the initial members.
pub(crate) fn configured_hosts(config: &ServerConfig) -> Vec<Host> {
    let members = config.members.iter();
    let endpoints = members.flat_map(|member| [&member.gateway, &member.raft, &member.tunnel]);
    let endpoints = endpoints.chain([&config.gateway.external_url]);
    endpoints.filter_map(|endpoint| host_of(endpoint)).collect()
}

/// Returns the host of an HTTPS URL or of `HOST:PORT`.
pub(crate) fn host_of(endpoint: &str) -> Option<Host> {
    let target = Target::parse(endpoint).or_else(|| Target::parse(&authority(endpoint)?))?;
    Some(target.host)
}
