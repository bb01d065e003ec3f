//! `GET /clusters/agent-values/CLUSTER`: default values for the agent chart, at the path of vCluster Platform.

use crate::middleware::ApiError;
use crate::state::GatewayState;
use axum::extract::State;
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::response;
use http::{Method, StatusCode};
use std::sync::Arc;

/// Returns the values. They are the same for all clusters, and every user may read them.
pub(crate) async fn serve(State(state): State<Arc<GatewayState>>, method: Method) -> Result<Response, ApiError> {
    if method != Method::GET {
        return Err(method_not_allowed().into());
    }
    Ok(response::json(StatusCode::OK, &state.deps.agent_values.clone().into()))
}
