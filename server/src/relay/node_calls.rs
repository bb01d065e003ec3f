//! Serves the store calls in which an agent follows the desired nodes of a tenant cluster, and reports the actual ones.

use super::agent_budget::AgentBudgets;
use bytes::Bytes;
use futures::StreamExt;
use hanse_api::nodes::intent::WATCH_PATH;
use hanse_api::nodes::report::{MAX_REPORT_BYTES, REPORT_PATH};
use hanse_base::supervisor::error_chain;
use hanse_nodes::{CallError, Caller, Receipt};
use hanse_regions::Regions;
use hanse_tunnel::{Body, StoreHead, TunnelError, empty_body, full_body};
use http::{HeaderValue, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, Limited, StreamBody};

/// Returns true if [`serve`] answers the calls to `path`.
pub(crate) fn handles(path: &str) -> bool {
    path == WATCH_PATH || path == REPORT_PATH
}

/// Answers a call. The caller has checked that it comes from the tenant's host.
pub(crate) async fn serve(regions: &Regions, budgets: &AgentBudgets, head: StoreHead, body: Body) -> Response<Body> {
    let Some(permit) = budgets.tenant_call(&head.tenant, &head.path) else {
        return respond(StatusCode::TOO_MANY_REQUESTS, "the tenant has too many open calls");
    };

    let Some((namespace, name)) = regions.hosts().namespaced_name(&head.tenant) else {
        return reject(&head.tenant, &CallError::NotHost);
    };
    let caller = Caller {
        namespace,
        name,
        tenant: head.tenant.clone(),
        epoch: head.epoch,
    };

    let calls = regions.nodes().calls();
    if head.path == REPORT_PATH {
        let Ok(report) = Limited::new(body, MAX_REPORT_BYTES).collect().await else {
            return reject(&head.tenant, &CallError::TooLarge);
        };
        let can_resend = head.headers.contains_key(StoreHead::SERVER_HEADER);
        return match calls.report(&caller, &report.to_bytes(), can_resend).await {
            Ok(receipt) => acknowledge(receipt),
            Err(error) => reject(&head.tenant, &error),
        };
    }

    match calls.watch(caller) {
        Ok(lines) => {
            let frames = lines.map(move |line| {
                let _permit = &permit;
                Ok(Frame::data(line))
            });
            Response::new(StreamBody::new(frames).boxed_unsync())
        }
        Err(error) => reject(&head.tenant, &error),
    }
}

/// Returns the response to a report. With status 202, its body ends when this server drops or replaces the report.
fn acknowledge(receipt: Receipt) -> Response<Body> {
    let mut response = Response::new(empty_body());
    if let Some(dropped) = receipt.dropped {
        let frames =
            futures::stream::pending::<Result<Frame<Bytes>, TunnelError>>().take_until(dropped.cancelled_owned());
        *response.body_mut() = StreamBody::new(frames).boxed_unsync();
        *response.status_mut() = StatusCode::ACCEPTED;
    }
    if let Ok(coordinator) = HeaderValue::try_from(receipt.coordinator) {
        response.headers_mut().insert(StoreHead::SERVER_HEADER, coordinator);
    }
    response
}

fn reject(tenant: &str, error: &CallError) -> Response<Body> {
    // The agent controls how often this happens, and it receives the reason.
    tracing::debug!(tenant, error = error_chain(error), "rejected a call about nodes");
    let status = match error {
        CallError::Malformed(_) => StatusCode::BAD_REQUEST,
        CallError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        CallError::Throttled => StatusCode::TOO_MANY_REQUESTS,
        CallError::NotHost | CallError::Timeout | CallError::Store(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    respond(status, error.to_string())
}

fn respond(status: StatusCode, message: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full_body(message));
    *response.status_mut() = status;
    response
}
