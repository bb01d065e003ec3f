//! The discovery document and the public keys of each tenant cluster's service account issuer (KEP-1393).
//!
//! Anyone may read them. They come from this server's caches, so a request reaches neither the leader nor the tenant.

use crate::middleware::ApiError;
use crate::state::GatewayState;
use axum::extract::{Path, Request, State};
use hanse_api::name::project_of_namespace;
use hanse_api::status::{Reason, Status};
use hanse_api::tenants::issuer::KEYS_PATH;
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::unknown_path;
use hanse_apiserver::response;
use http::StatusCode;
use http::header::{CACHE_CONTROL, HeaderValue};
use serde_json::json;
use std::sync::Arc;

/// Lets a cache keep the keys for five minutes. A planned rotation publishes a new key for that long before it signs.
const CACHE_POLICY: HeaderValue = HeaderValue::from_static("public, max-age=300");

/// Handles a request below `/issuers/UID`.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    Path(uid): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    // The head keeps the permit of the source address.
    let (head, _) = request.into_parts();

    let find_name = state.tenant_names.get();
    let found = find_name.and_then(|find_name| find_name(&uid));
    let tenant = found
        .as_ref()
        .and_then(|(namespace, name)| Some((project_of_namespace(namespace)?, name.as_str())));
    // Without a quorum, this server cannot tell whether the key has been replaced.
    if find_name.is_none() || state.context.authenticator.is_expired_for(tenant).await {
        let message = "this server is starting or has no quorum; try again";
        return Err(Box::new(Status::new(Reason::ServiceUnavailable, message).retry_after(1)).into());
    }

    let (project, name) = tenant.ok_or_else(unknown_path)?;
    let published = state.service_accounts.issuer(project, name, &uid).await;
    let (issuer, keys) = published.ok_or_else(unknown_path)?;

    let document = if head.uri.path().ends_with(KEYS_PATH) {
        json!({ "keys": keys })
    } else {
        json!({
            "issuer": issuer,
            "jwks_uri": format!("{issuer}{KEYS_PATH}"),
            // OpenID Connect requires this field. The value is that of Amazon EKS.
            "authorization_endpoint": "urn:kubernetes:programmatic_authorization",
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "claims_supported": ["sub", "iss"],
            "id_token_signing_alg_values_supported": ["ES256"],
        })
    };

    let mut response = response::json(StatusCode::OK, &document);
    response.headers_mut().insert(CACHE_CONTROL, CACHE_POLICY);
    Ok(response)
}
