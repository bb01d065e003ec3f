//! Connects the Argo CD controller to the gateway's access decisions and to the tunnel.

use crate::config::ServerConfig;
use crate::keys::secrets::Secrets;
use async_trait::async_trait;
use hanse_api::ApiResult;
use hanse_api::access::{Grantor, Owner, Principal, Target};
use hanse_argocd::{ArgoCd, Permissions};
use hanse_gateway::{Authorizer, Gateway};
use hanse_k8s::TunnelClusterApi;
use std::sync::Arc;

pub(crate) fn controller(
    config: &ServerConfig,
    secrets: &Secrets,
    gateway: &Gateway,
    clusters: Arc<TunnelClusterApi>,
) -> ArgoCd {
    ArgoCd {
        authorizer: Arc::new(GatewayPermissions(gateway.authorizer())),
        clusters,
        external_url: config.gateway.external_url.clone(),
        ca_pem: secrets.ca_pem.clone(),
        public_names: secrets.public_names(),
    }
}

struct GatewayPermissions(Arc<Authorizer>);

#[async_trait]
impl Permissions for GatewayPermissions {
    async fn authorize_in_project(
        &self,
        owner: &Owner,
        project: &str,
        verb: &str,
        target: &Target<'_>,
    ) -> ApiResult<Principal> {
        self.0.authorize_in_project(owner, project, verb, target).await
    }

    async fn grantor_principal(&self, grantor: &Grantor) -> ApiResult<Option<Principal>> {
        self.0.grantor_principal(grantor).await
    }

    async fn identity_in(&self, principal: &Principal, target: &Target<'_>) -> ApiResult<Principal> {
        self.0.identity_in(principal, target).await
    }
}
