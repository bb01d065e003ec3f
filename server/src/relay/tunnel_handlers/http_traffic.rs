//! Serves the store calls in which an agent passes on HTTP requests to a vCluster or a space.

use super::TunnelHandlers;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::http_traffic::{HttpCall, MAX_CALL_BYTES};
use hanse_tunnel::{Body, StoreHead};
use http::StatusCode;
use http_body_util::{BodyExt, Limited};

/// Returns the status that answers a call. The caller has checked that it comes from the host.
pub(super) async fn serve(
    handlers: &TunnelHandlers,
    cluster: &str,
    head: StoreHead,
    body: Body,
) -> Result<StatusCode, StatusCode> {
    let hosts = handlers.regions.get().ok_or(StatusCode::SERVICE_UNAVAILABLE)?.hosts();
    let gateway = handlers.gateway.get().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    let permit = handlers.budgets.tenant_call(&head.tenant, &head.path);
    let _permit = permit.ok_or(StatusCode::TOO_MANY_REQUESTS)?;

    let collected = Limited::new(body, MAX_CALL_BYTES).collect().await;
    let bytes = collected.map_err(|_| StatusCode::PAYLOAD_TOO_LARGE)?.to_bytes();
    let call: HttpCall = hanse_api::json::from_slice(&bytes).map_err(|_| StatusCode::BAD_REQUEST)?;

    let uid = &head.tenant;
    let (kind, found) = match hosts.space_on(cluster, uid) {
        Some(space) => (InstanceKind::Space, Some(space)),
        None => (InstanceKind::Tenant, hosts.namespaced_name(uid)),
    };
    let (namespace, name) = found.ok_or(StatusCode::NOT_FOUND)?;
    let project = project_of_namespace(&namespace).ok_or(StatusCode::NOT_FOUND)?;

    match gateway.http_requests(kind, project, &name, uid, &call).await {
        Ok(true) => Ok(StatusCode::NO_CONTENT),
        Ok(false) => Ok(StatusCode::CONFLICT),
        Err(status) => {
            // The visitors of a site control how often this happens.
            tracing::debug!(%project, %name, error = %status.message, "cannot act on HTTP requests");
            Err(StatusCode::SERVICE_UNAVAILABLE)
        }
    }
}
