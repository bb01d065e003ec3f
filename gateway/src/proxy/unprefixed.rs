//! Routes Kubernetes requests without a cluster's path, which `kubectl proxy` drops from the server's URL.
//!
//! The token of a kubeconfig is valid for one cluster, so the gateway adds that cluster's path before routing. This
//! grants nothing: the request is then authenticated, authorized and audited as if the client had sent the whole path.

use super::{Upstream, path_prefix};
use crate::state::GatewayState;
use hanse_api::access::Scope;
use hanse_shares::Eviction;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Request, Uri};
use std::net::IpAddr;

/// Adds the path of the only cluster that the request's credential is valid for, if the request needs it.
pub(crate) async fn add_prefix<B>(state: &GatewayState, client: IpAddr, request: &mut Request<B>) {
    let uri = request.uri();
    let headers = request.headers();
    if matches!(
        uri.path().split('/').nth(1),
        Some("api" | "apis" | "openapi" | "version")
    ) && headers.contains_key(AUTHORIZATION)
        && let Some(uri) = Box::pin(prefixed(state, client, uri, headers)).await
    {
        *request.uri_mut() = uri;
    }
}

async fn prefixed(state: &GatewayState, client: IpAddr, uri: &Uri, headers: &HeaderMap) -> Option<Uri> {
    let eviction = Eviction::default();
    let _share = state.shares.admit_anonymous(client, headers, &eviction);
    let authenticating = state.context.authenticator.authenticate(headers, true);
    let identity = eviction.run(authenticating).await.ok()?.ok()?;

    let prefix = path_prefix(&only_upstream(&identity.principal.scope)?).filter(|path| !path.contains('*'))?;
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(format!("{prefix}{}", uri.path_and_query()?).parse().ok()?);
    Uri::from_parts(parts).ok()
}

fn only_upstream(scope: &Scope) -> Option<Upstream> {
    match (&scope.virtual_clusters[..], &scope.spaces[..], &scope.clusters[..]) {
        _ if !scope.proxy_only || !scope.projects.is_empty() => None,
        ([tenant], [], []) => Some(Upstream::Tenant {
            project: tenant.project.clone(),
            name: tenant.virtual_cluster.clone(),
        }),
        ([], [space], []) => Some(Upstream::Space {
            project: space.project.clone(),
            name: space.space.clone(),
        }),
        ([], [], [cluster]) => Some(Upstream::Cluster {
            name: cluster.cluster.clone(),
        }),
        _ => None,
    }
}
