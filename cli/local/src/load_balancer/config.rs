//! Configuration file of the load balancer.

use hanse_base::config::{ConfigErrors, Validate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// Load balancer configuration.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoadBalancerConfig {
    /// TCP address to listen on.
    pub(crate) listen: SocketAddr,
    /// Path of the gateways' CA certificate, in PEM, for health checks.
    pub(crate) ca: PathBuf,
    /// File with an access key that may list `servers.hanse.dev`. If set, the load balancer discovers gateways
    /// dynamically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) access_key_file: Option<PathBuf>,
    /// File in which the latest list of servers is cached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) servers_file: Option<PathBuf>,
    /// Tells the gateways each client's address with the PROXY protocol.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub(crate) proxy_protocol: bool,
    /// Address from which clients' connections reach the gateways. It lets a gateway list the load balancer as a
    /// [trusted proxy](docs/reference/configuration.md#trusted-proxies) without trusting other clients on the same
    /// host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source_address: Option<IpAddr>,
    /// Initial gateways. From 1 to 64 are required.
    #[serde(rename = "backend", default)]
    pub(crate) backends: Vec<BackendConfig>,
}

/// A statically configured gateway.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackendConfig {
    /// Name used in logs.
    pub(crate) name: String,
    /// Address of the gateway, as `host:port`. A name is resolved for every connection.
    pub(crate) address: String,
}

/// Maximum number of configured gateways.
const MAX_BACKENDS: usize = 64;

impl Validate for LoadBalancerConfig {
    fn validate(&self, errors: &mut ConfigErrors) {
        errors.require(!self.backends.is_empty(), "backend", "needs at least one [[backend]]");
        errors.require(
            self.backends.len() <= MAX_BACKENDS,
            "backend",
            "has more than 64 entries",
        );
        for (n, backend) in self.backends.iter().enumerate().take(MAX_BACKENDS) {
            if let Err(error) = hanse_tunnel::address::check_host_port(&backend.address) {
                errors.add(format!("backend[{n}].address"), error);
            }
        }
        let has_own_address = self.backends.iter().any(|b| b.address == self.listen.to_string());
        errors.require(
            !has_own_address,
            "backend",
            "must not contain the load balancer's own address",
        );
    }
}
