//! `GET /diagnostics`: the facts of `hanse doctor`, with its findings. Only administrators may read them.

use crate::middleware::{ApiError, Authenticated};
use crate::state::GatewayState;
use axum::extract::State;
use hanse_api::access::Target;
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::{method_not_allowed, unknown_path};
use hanse_apiserver::response;
use hanse_auth::authz::{forbidden, is_admin};
use http::{Method, StatusCode};
use std::sync::Arc;

/// Probes all servers and returns the results.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    method: Method,
) -> Result<Response, ApiError> {
    if !is_admin(&caller.principal) {
        return Err(forbidden(&caller.principal, "get", &Target::Path("/diagnostics")).into());
    }
    if method != Method::GET {
        return Err(method_not_allowed().into());
    }
    let facts = state.deps.cluster_status.diagnostics().await;
    Ok(response::json(StatusCode::OK, &facts.ok_or_else(unknown_path)?))
}
