//! `/` and `/ui`: the web UI.

use crate::state::GatewayState;
use crate::web_ui::ROOT;
use axum::extract::State;
use axum::response::Redirect;
use hanse_apiserver::body::Response;
use http::{HeaderMap, Uri};
use std::sync::Arc;

/// Handles `/` and `/ui`. The redirect is temporary, because browsers cache a permanent one for the address forever.
pub(crate) async fn redirect() -> Redirect {
    Redirect::temporary(ROOT)
}

/// Handles the paths below `/ui/`.
pub(crate) async fn serve(State(state): State<Arc<GatewayState>>, uri: Uri, headers: HeaderMap) -> Response {
    state.web_ui.respond(&uri, &headers)
}
