//! `/keyring`: the status and the steps of key rotations, for administrators. See [`KEYRING_PATH`].

use crate::keyring::KeyringError;
use crate::middleware::{ApiError, Authenticated};
use crate::state::GatewayState;
use axum::extract::State;
use hanse_api::access::Target;
use hanse_api::fleet::keyring::{KEYRING_PATH, KeyringStep};
use hanse_api::status::{Reason, Status};
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::{method_not_allowed, unknown_path};
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_auth::authz::{forbidden, is_admin};
use hanse_base::supervisor::error_chain;
use http::request::Parts;
use http::{Method, StatusCode};
use serde_json::json;
use std::sync::Arc;

/// Handles a request for the status or for a step. Both respond with the status.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    request: Parts,
) -> Result<Response, ApiError> {
    if !is_admin(&caller.principal) {
        let verb = if request.method == Method::GET { "get" } else { "create" };
        return Err(forbidden(&caller.principal, verb, &Target::Path(KEYRING_PATH)).into());
    }

    let service = state.deps.keyring.as_ref().ok_or_else(unknown_path)?;
    state.audit_request_start(&caller.audit).await?;

    match request.method {
        Method::GET => {}
        Method::POST => {
            let message = "step must be add, reissue, retire, rotate-encryption-key or delete-encryption-key, and \
                           generation a number; dryRun is not supported";
            let parsed = parse_step(request.uri.query().unwrap_or_default());
            let (step, generation, force) = parsed.ok_or_else(|| Box::new(Status::new(Reason::BadRequest, message)))?;
            let objects = state.audited_context(Arc::clone(&caller.audit), None).backend.objects;
            service
                .take_step(&objects, step, generation, force)
                .await
                .map_err(to_status)?;
        }
        _ => return Err(method_not_allowed().into()),
    }

    let status = service.status().await.map_err(to_status)?;
    Ok(response::json(StatusCode::OK, &json!(status)))
}

fn parse_step(query: &str) -> Option<(KeyringStep, u64, bool)> {
    let query = Query::parse(query).ok()?;
    if query.non_empty("dryRun").is_some() {
        return None;
    }
    let step = KeyringStep::parse(query.non_empty("step")?)?;
    let generation = query.non_empty("generation")?.parse().ok()?;
    Some((step, generation, query.non_empty("force") == Some("true")))
}

fn to_status(error: KeyringError) -> Box<Status> {
    match error {
        KeyringError::Rejected(reason) => Box::new(Status::new(Reason::Conflict, reason)),
        KeyringError::Store(error) => error.into(),
        KeyringError::Internal(error) => {
            tracing::error!(error = error_chain(&*error), "cannot update the keyring");
            Box::new(Status::new(
                Reason::InternalError,
                "this server cannot update its keyring; see its log",
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dry_run_is_rejected_instead_of_taking_the_step() {
        assert!(parse_step("step=retire&generation=2").is_some());
        assert!(parse_step("step=retire&generation=2&dryRun=All").is_none());
    }
}
