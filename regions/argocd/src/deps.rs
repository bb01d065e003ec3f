//! The dependencies of the controller.

use std::sync::Arc;

use hanse_auth::authz::Authorizer;
use hanse_k8s::TunnelClusterApi;

/// The reconciler that registers tenant clusters with Argo CD. It runs under the fleet lease.
#[derive(Clone)]
pub struct ArgoCd {
    /// Makes the same access decisions as for requests.
    pub authorizer: Arc<Authorizer>,
    /// Reaches the cluster in which Argo CD runs.
    pub clusters: Arc<TunnelClusterApi>,
    /// URL at which clients reach the installation.
    pub external_url: String,
    /// The installation's CA certificates in PEM.
    pub ca_pem: String,
    /// Returns true if the gateway serves a public certificate for a host name.
    pub public_names: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

impl ArgoCd {
    /// Returns the CA certificates that verify `url`, or `None` if the system's trust store does.
    pub(crate) fn ca_for(&self, url: &str) -> Option<&str> {
        let url = url.parse::<http::Uri>();
        let is_public = url.is_ok_and(|url| url.host().is_some_and(&*self.public_names));
        (!is_public).then_some(self.ca_pem.as_str())
    }
}
