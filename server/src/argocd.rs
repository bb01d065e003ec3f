//! Connects the Argo CD controller to the gateway's access decisions and to the tunnel.

use crate::config::ServerConfig;
use crate::secrets::Secrets;
use hanse_argocd::ArgoCd;
use hanse_gateway::Gateway;
use hanse_k8s::TunnelClusterApi;
use std::sync::Arc;

pub(crate) fn controller(
    config: &ServerConfig,
    secrets: &Secrets,
    gateway: &Gateway,
    clusters: Arc<TunnelClusterApi>,
) -> ArgoCd {
    ArgoCd {
        authorizer: gateway.authorizer(),
        clusters,
        external_url: config.gateway.external_url.clone(),
        ca_pem: secrets.ca_pem.clone(),
        public_names: secrets.public_names(),
    }
}
