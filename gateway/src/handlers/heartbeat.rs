//! `GET /heartbeat`: a stream of JSON lines that tells a client which server it reaches, and whether that server's data
//! is current. A watch alone cannot tell a quiet installation from a dead or isolated server.

use crate::middleware::{ApiError, Authenticated};
use crate::state::{GatewayState, StreamPermit};
use axum::extract::State;
use bytes::Bytes;
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::response;
use hanse_auth::authn::Identity;
use hanse_base::BoxError;
use http::{Method, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Pause between two lines.
const INTERVAL: Duration = Duration::from_secs(2);

/// State of one stream.
struct Heartbeat {
    state: Arc<GatewayState>,
    identity: Identity,
    has_started: bool,
    _permit: StreamPermit,
}

/// Handles `/heartbeat`. Every authenticated caller may read it.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    method: Method,
) -> Result<Response, ApiError> {
    if method != Method::GET {
        return Err(method_not_allowed().into());
    }

    let heartbeat = Heartbeat {
        _permit: state.acquire_stream_permit(&caller.account)?,
        state,
        identity: caller.identity,
        has_started: false,
    };

    let eviction = caller.account.eviction;
    let lines = futures::stream::unfold(heartbeat, next_line);
    let lines = futures::StreamExt::take_until(lines, async move { eviction.wait().await });
    let body = StreamBody::new(lines).boxed_unsync();
    Ok(response::with_body(StatusCode::OK, "application/x-ndjson", body))
}

/// Waits for the next line. Returns `None` when the server drains or can no longer confirm the caller's credential.
async fn next_line(mut heartbeat: Heartbeat) -> Option<(Result<Frame<Bytes>, BoxError>, Heartbeat)> {
    let state = Arc::clone(&heartbeat.state);
    if std::mem::replace(&mut heartbeat.has_started, true) {
        tokio::select! {
            () = state.drain() => return None,
            () = state.deps.clock.sleep(INTERVAL) => {}
        }
        let principal = state.context.authorizer.current_principal(&heartbeat.identity).await;
        principal.ok()?;
    }
    let stale_age = state.context.authenticator.freshness().stale_age();
    let line = json!({
        "server": state.deps.server,
        "region": state.deps.region,
        "quorum": stale_age.is_none(),
        "staleSeconds": stale_age.unwrap_or_default().as_secs(),
    });
    Some((Ok(Frame::data(Bytes::from(format!("{line}\n")))), heartbeat))
}
