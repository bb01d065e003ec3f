//! `POST /restore?project=P&name=N`: starts the restore of a tenant cluster from the backup file in the request body.
//! `GET` checks the caller's permission and returns the ID of the key space. Both are for administrators only.
//!
//! The response is sent once the store has the whole file. It has the `id` of the restore, which the tenant cluster's
//! `status.restore` then reports on.

use super::backup::tenant_key_space_id;
use crate::middleware::{ApiError, Authenticated, request_body};
use crate::state::GatewayState;
use axum::extract::State;
use futures::StreamExt as _;
use hanse_api::access::Target;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::{check_label, project_namespace};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::body::{Body, Response};
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_auth::authz::long_running::{Grant, OwnedTarget};
use hanse_auth::authz::{forbidden, is_admin};
use hanse_state::objects::ObjectKey;
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::json;
use std::sync::Arc;

const PATH: &str = "/restore";

/// Handles a restore request.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    request: axum::extract::Request,
) -> Result<Response, ApiError> {
    Ok(restore(state, caller, request.map(request_body)).await?)
}

async fn restore(state: Arc<GatewayState>, caller: Authenticated, request: Request<Body>) -> ApiResult<Response> {
    let Authenticated {
        audit: audit_context,
        identity,
        principal,
        account,
        in_flight: _in_flight,
        ..
    } = caller;
    if !is_admin(&principal) {
        return Err(forbidden(&principal, "create", &Target::Path(PATH)));
    }

    let query = Query::parse(request.uri().query().unwrap_or_default())?;
    let (project, name) = match (query.non_empty("project"), query.non_empty("name")) {
        (Some(project), Some(name)) if check_label(project).is_ok() && check_label(name).is_ok() => (project, name),
        _ => {
            let message = "project and name are required and must be valid names";
            return Err(Box::new(Status::new(Reason::BadRequest, message)));
        }
    };

    let tenant = tenant_key_space_id(&state, project, name).await?;
    match *request.method() {
        Method::GET => return Ok(response::json(StatusCode::OK, &json!({ "tenant": tenant }))),
        Method::POST => {}
        _ => return Err(method_not_allowed()),
    }

    let _permit = state.acquire_stream_permit(&account)?;
    let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, project_namespace(project), name);
    let target = format!("tenant/{project}/{name}");
    let audit_event = |code| audit_context.restore_event(&target, &key, code, state.deps.clock.wall());
    state.recorder.record(audit_event(None)).await?;
    tracing::info!(user = principal.user, project, name, tenant, "importing a backup");

    let denial = forbidden(&principal, "create", &Target::Path(PATH));
    let grant = Grant::new(identity, principal, "create", OwnedTarget::Path(PATH));
    let file = request.into_body().into_data_stream().boxed();
    let imported = tokio::select! {
        biased;
        _ending = state.context.authorizer.revoked(grant) => Err(denial),
        imported = state.deps.backups.import(&key, &tenant, file) => imported,
    };

    let code = match &imported {
        Ok(_) => StatusCode::ACCEPTED.as_u16(),
        Err(status) => status.code,
    };
    if let Err(status) = state.recorder.record(audit_event(Some(code))).await {
        tracing::error!(
            tenant,
            code,
            error = status.message,
            "cannot record an import in the audit log"
        );
    }

    let id = imported?;
    Ok(response::json(StatusCode::ACCEPTED, &json!({ "id": id })))
}
