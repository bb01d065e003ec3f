//! `/storage`: where snapshots and backups are kept, for administrators. See [`STORAGE_PATH`].

use crate::middleware::{ApiError, Authenticated, request_body};
use crate::state::GatewayState;
use axum::extract::State;
use hanse_api::access::Target;
use hanse_api::fleet::storage::{STORAGE_PATH, StorageChange};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::body::{self, Body, Response};
use hanse_apiserver::errors::{method_not_allowed, unknown_path};
use hanse_apiserver::response;
use hanse_auth::authz::{forbidden, is_admin};
use http::request::Parts;
use http::{Method, StatusCode};
use serde_json::json;
use std::sync::Arc;

/// Maximum size of a change, with its credentials and CA certificates.
const MAX_BODY_BYTES: usize = 64 << 10;

/// Handles a request for the status or for a change. Both respond with the status.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    request: axum::extract::Request,
) -> Result<Response, ApiError> {
    let (head, body) = request.map(request_body).into_parts();
    if !is_admin(&caller.principal) {
        let verb = if head.method == Method::GET { "get" } else { "create" };
        return Err(forbidden(&caller.principal, verb, &Target::Path(STORAGE_PATH)).into());
    }

    let service = state.deps.storage.as_ref().ok_or_else(unknown_path)?;
    match head.method {
        Method::GET => {}
        Method::POST => {
            let change = read_change(&head, body).await?;
            state.audit_request_start(&caller.audit).await?;
            let objects = state.audited_context(Arc::clone(&caller.audit), None).backend.objects;
            service.change(&objects, change).await?;
        }
        _ => return Err(method_not_allowed().into()),
    }

    let status = service.status().await?;
    Ok(response::json(StatusCode::OK, &json!(status)))
}

async fn read_change(head: &Parts, body: Body) -> ApiResult<StorageChange> {
    let reject = |message: &str| Box::new(Status::new(Reason::BadRequest, message));
    if head.uri.query().is_some() {
        return Err(reject("no parameter is supported, and neither is dryRun"));
    }

    // The decoder's message could quote the credentials.
    let bytes = body::read(&head.headers, body, MAX_BODY_BYTES).await?;
    serde_json::from_slice(&bytes)
        .map_err(|_| reject("the body must have one of location, builtInLimit and deleteBackup"))
}
