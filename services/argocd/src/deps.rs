//! The dependencies of the controller.

use std::sync::Arc;

use async_trait::async_trait;
use hanse_api::ApiResult;
use hanse_api::access::{Grantor, Owner, Principal, Target};
use hanse_k8s::TunnelClusterApi;

/// The reconciler that registers tenant clusters with Argo CD. It runs under the fleet lease.
#[derive(Clone)]
pub struct ArgoCd {
    /// Makes the same access decisions as for requests.
    pub authorizer: Arc<dyn Permissions>,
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

/// The access decisions of the gateway.
#[async_trait]
pub trait Permissions: Send + Sync {
    /// Authorizes work that `project` does for `owner`, and returns the owner.
    ///
    /// # Errors
    ///
    /// Returns 401 if the owner is missing or disabled, 403 if either lacks the right, or an error from the store.
    async fn authorize_in_project(
        &self,
        owner: &Owner,
        project: &str,
        verb: &str,
        target: &Target<'_>,
    ) -> ApiResult<Principal>;

    /// Returns the principal of a grantor, unless that user or team was deleted or is disabled.
    ///
    /// # Errors
    ///
    /// Returns an error from the store.
    async fn grantor_principal(&self, grantor: &Grantor) -> ApiResult<Option<Principal>>;

    /// Returns the identity that the proxy would present to `target` for `principal`.
    ///
    /// # Errors
    ///
    /// Returns 403 if `principal` may not use `target`.
    async fn identity_in(&self, principal: &Principal, target: &Target<'_>) -> ApiResult<Principal>;
}
