//! The `[kubernetes.http_traffic]` section: how the agent learns of HTTP requests to vClusters and spaces.

use hanse_api::name::check_label;
use hanse_base::config::ConfigErrors;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Maximum number of namespaces with ingress controllers.
const MAX_NAMESPACES: usize = 16;

/// How the agent learns of HTTP requests to vClusters and spaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HttpTrafficConfig {
    /// Address of this machine at which ingress controllers reach the ports 16000 to 18999. The requests to sleeping
    /// vClusters and spaces are sent there. With `in_cluster`, it defaults to the variable `POD_IP`, which the chart
    /// sets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// Namespaces of the ingress controllers whose metrics the agent reads, at most 16.
    pub controller_namespaces: Vec<String>,
    /// Label selector of their pods. Each needs a container port with the name `metrics`.
    pub controller_selector: String,
}

impl Default for HttpTrafficConfig {
    fn default() -> Self {
        Self {
            address: None,
            controller_namespaces: ["traefik", "ingress-nginx", "kube-system"].map(str::to_owned).into(),
            controller_selector: "app.kubernetes.io/name in (traefik,ingress-nginx)".to_owned(),
        }
    }
}

impl HttpTrafficConfig {
    pub(super) fn validate(&self, errors: &mut ConfigErrors) {
        let is_special = |address: IpAddr| address.is_loopback() || address.is_unspecified() || address.is_multicast();
        errors.require(
            !self.address.is_some_and(is_special),
            "kubernetes.http_traffic.address",
            "must be an address that pods can reach, not a loopback address or a wildcard",
        );

        let namespaces = &self.controller_namespaces;
        errors.require(
            namespaces.len() <= MAX_NAMESPACES && namespaces.iter().all(|name| check_label(name).is_ok()),
            "kubernetes.http_traffic.controller_namespaces",
            "must have at most 16 names of namespaces",
        );
    }
}
