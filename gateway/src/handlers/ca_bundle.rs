//! `GET /ca-bundle`: the certificates of the installation's CAs, with which clients verify the host names of tenant
//! clusters. A client that has logged in through a public certificate does not have them.

use crate::middleware::ApiError;
use crate::state::GatewayState;
use axum::extract::State;
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::response;
use http::{Method, StatusCode};
use serde_json::json;
use std::sync::Arc;

/// Returns the certificates in PEM, as the field `certificates`. Every authenticated caller may read them.
pub(crate) async fn serve(State(state): State<Arc<GatewayState>>, method: Method) -> Result<Response, ApiError> {
    if method != Method::GET {
        return Err(method_not_allowed().into());
    }

    let bundle = json!({ "certificates": state.deps.ca.cert_pem() });
    Ok(response::json(StatusCode::OK, &bundle))
}
