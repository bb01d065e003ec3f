//! Proxies ordinary (non-upgrade) requests: sends them, retries where it is safe, and streams the response.

use super::headers::{response_headers, sandbox};
use super::redirect::rewrite_location;
use super::retry::{Failure, RetryDecision, decide};
use super::stream::{GuardedBody, RetryableBody, StreamEnd};
use super::{Credential, Upstream, UpstreamRequest};
use crate::host_connection::refused;
use crate::limits::Limiter;
use crate::sleep::TrackedRequest;
use crate::state::{GatewayState, StreamPermit};
use futures::FutureExt;
use futures::future::BoxFuture;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::authorization::EndReason;
use hanse_apiserver::body::{Body, Response};
use hanse_base::clock::timeout;
use hanse_tunnel::TunnelError;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Method, StatusCode};
use http_body_util::BodyExt;
use std::sync::Arc;
use std::time::Duration;

/// Maximum delay before a retry.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Time for which the previous host may still respond to a request after the tenant cluster has moved.
const PREVIOUS_HOST_GRACE: Duration = Duration::from_secs(2);

pub(super) async fn serve(state: Arc<GatewayState>, mut outgoing: UpstreamRequest, body: Body) -> ApiResult<Response> {
    state.limiter.check_unread_responses(&outgoing.account)?;

    let is_long_running = outgoing.info.long_running();
    let mut stream_permit = None;
    if is_long_running {
        stream_permit = Some(state.acquire_stream_permit(&outgoing.account)?);
        outgoing.permit = None;
    }

    // Use the length that the server enforces on the body, never the caller's header. Many applications do not accept
    // chunked bodies.
    let length = http_body::Body::size_hint(&body).exact();
    if let Some(length) = length
        && !matches!(outgoing.head.method, Method::GET | Method::HEAD)
    {
        outgoing.head.headers.insert(CONTENT_LENGTH, length.into());
    }

    let body = RetryableBody::new(body);
    let sent = std::pin::pin!(async {
        tokio::select! {
            biased;
            sent = send(&state, &outgoing, &body) => sent,
            () = abandoned(&state, &outgoing) => Err(host_changed(&outgoing)),
        }
    });

    let response = if is_long_running {
        sent.await?
    } else {
        let limit = state.deps.limits.proxy_head;
        match timeout(state.deps.clock.as_ref(), limit, sent).await {
            Ok(sent) => sent?,
            Err(_) => return Err(timed_out(&outgoing, limit)),
        }
    };

    let (mut head, response_body) = response.into_parts();
    if head.status.is_server_error() && is_safe(&outgoing) && has_moved(&outgoing) {
        // The previous API server is fenced, so it cannot read its store.
        return Err(host_changed(&outgoing));
    }
    check_response(&outgoing, head.status, &mut head.headers)?;

    let end = is_long_running.then(|| stream_end(&state, &outgoing));
    let response = build_response(head.status, head.headers, response_body, end, stream_permit);
    Ok(Limiter::count_proxied_response(&outgoing.account, response))
}

/// Returns true if the request is read-only, so that it may be repeated.
fn is_safe(outgoing: &UpstreamRequest) -> bool {
    matches!(outgoing.head.method, Method::GET | Method::HEAD) && !outgoing.head.upgrade
}

fn has_moved(outgoing: &UpstreamRequest) -> bool {
    let tracked = outgoing.tracked.as_ref();
    tracked.is_some_and(|tracked| tracked.tenant.state().has_left(&outgoing.cluster))
}

/// Completes when no response is expected any more, because the request went to a tenant cluster's previous host.
pub(super) async fn abandoned(state: &GatewayState, outgoing: &UpstreamRequest) {
    match &outgoing.tracked {
        Some(tracked) => tracked.moved_from(&outgoing.cluster).await,
        None => std::future::pending().await,
    }
    state.deps.clock.sleep(PREVIOUS_HOST_GRACE).await;
}

/// Returns the error for a request that the previous host did not serve. Only a read is marked as safe to retry.
pub(super) fn host_changed(outgoing: &UpstreamRequest) -> Box<Status> {
    if !is_safe(outgoing) {
        return outcome_unknown(outgoing);
    }
    let message = format!("{} has moved to another host; try again", outgoing.upstream_name);
    Box::new(Status::new(Reason::ServiceUnavailable, message).retry_after(1))
}

/// Sends the request, and retries until it is accepted or a retry is no longer allowed.
async fn send(
    state: &GatewayState,
    outgoing: &UpstreamRequest,
    body: &RetryableBody,
) -> ApiResult<http::Response<hanse_tunnel::Body>> {
    let started = state.deps.clock.mono();
    let safe = is_safe(outgoing);
    let mut attempts = 0;

    loop {
        attempts += 1;
        let error = match state
            .deps
            .hub
            .request(&outgoing.cluster, outgoing.head.clone(), body.attempt())
            .await
        {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };

        let elapsed = state.deps.clock.mono().saturating_sub(started);
        tracing::debug!(%error, audit_id = outgoing.head.request_id, attempts, "a proxied request failed");
        match decide(classify(&error)?, safe, body.intact(), attempts, elapsed) {
            RetryDecision::Retry => {
                let delay = MAX_RETRY_DELAY.mul_f64(state.deps.rng.unit());
                state.deps.clock.sleep(delay).await;
            }
            RetryDecision::Unavailable => return Err(unavailable(outgoing, &error)),
            RetryDecision::OutcomeUnknown => return Err(outcome_unknown(outgoing)),
        }
    }
}

/// Classifies a tunnel error for the retry policy. Errors that are final are returned as a `Status`.
pub(super) fn classify(error: &TunnelError) -> ApiResult<Failure> {
    match error {
        TunnelError::PolicyDenied { .. } => Err(Box::new(Status::new(
            Reason::Forbidden,
            format!("the agent refused the request: {error}"),
        ))),
        // The caller's own request body failed, most likely because it disconnected.
        TunnelError::Body(_) => Err(Box::new(Status::new(
            Reason::BadRequest,
            "the body of the request could not be read to its end",
        ))),
        error if error.certainly_not_delivered() => Ok(Failure::NotSent),
        _ => Ok(Failure::MaybeSent),
    }
}

/// Returns 503 with `Retry-After`, for a request that was certainly not delivered.
pub(super) fn unavailable(outgoing: &UpstreamRequest, error: &TunnelError) -> Box<Status> {
    let message = format!(
        "{} cannot be reached through this server now: {error}",
        outgoing.upstream_name
    );
    Box::new(Status::new(Reason::ServiceUnavailable, message).retry_after(1))
}

/// Returns 504 without `Retry-After`, for a request whose outcome is unknown.
pub(super) fn outcome_unknown(outgoing: &UpstreamRequest) -> Box<Status> {
    let message = format!(
        "the connection to {} was lost before the response arrived; the request may have been applied, so check \
         before retrying",
        outgoing.upstream_name
    );
    Box::new(Status::new(Reason::Timeout, message))
}

pub(super) fn timed_out(outgoing: &UpstreamRequest, limit: Duration) -> Box<Status> {
    let message = format!(
        "{} did not respond within {} s",
        outgoing.upstream_name,
        limit.as_secs()
    );
    Box::new(Status::new(Reason::Timeout, message))
}

/// Rejects upstream responses that must not reach the caller, with a 502, and rewrites `Location` in the others.
pub(super) fn check_response(outgoing: &UpstreamRequest, status: StatusCode, headers: &mut HeaderMap) -> ApiResult<()> {
    let reject = |message: String| {
        tracing::warn!(
            audit_id = outgoing.head.request_id,
            code = status.as_u16(),
            "rejected an upstream response"
        );
        Err(Box::new(Status::new(Reason::BadGateway, message)))
    };

    if !rewrite_location(headers, outgoing.prefix.as_deref(), &outgoing.info) && status.is_redirection() {
        return reject(format!(
            "{} responded with a redirect to another host or API, which is not followed",
            outgoing.upstream_name
        ));
    }
    if status.is_informational() {
        return reject(format!(
            "{} responded with {status} to a request that is not an upgrade",
            outgoing.upstream_name
        ));
    }
    // The gateway has accepted the caller's credentials. This 401 is about the agent's, which the caller cannot renew.
    if status == StatusCode::UNAUTHORIZED && !outgoing.credential.is_token() && !outgoing.info.is_app_proxy() {
        return reject(format!(
            "{} does not accept its agent's credentials",
            outgoing.upstream_name
        ));
    }
    Ok(())
}

/// Returns a future that resolves when a long-running response must end.
///
/// Loss of authorization aborts the stream. A drain ends watches cleanly at once, and aborts other streams after a
/// grace period. Sleep and a change of host do the same without one.
pub(super) fn stream_end(state: &Arc<GatewayState>, outgoing: &UpstreamRequest) -> BoxFuture<'static, StreamEnd> {
    let state = Arc::clone(state);
    let credential = outgoing.credential.clone();
    let upstream = outgoing.upstream.clone();
    let is_watch = outgoing.info.verb == "watch";
    let eviction = outgoing.account.eviction.clone();
    let stream = outgoing.tracked.as_ref().map(TrackedRequest::open_stream);
    let tracked = outgoing.tracked.clone();
    let host = outgoing.cluster.clone();
    let host_connection = outgoing.host_connection.clone();

    async move {
        let moved = async {
            match &tracked {
                Some(tracked) => tracked.moved_from(&host).await,
                None => std::future::pending().await,
            }
        };
        let asleep = async {
            match &stream {
                Some(stream) => stream.asleep(&state.deps.clock).await,
                None => std::future::pending().await,
            }
        };
        let revoked = async {
            let authorizer = &state.context.authorizer;
            match (credential, upstream) {
                (Credential::User(grant), _) => authorizer.revoked(*grant).await,
                (Credential::Token(token), Upstream::Tenant { project, name }) => {
                    tokio::select! {
                        reason = authorizer.tenant_token_revoked(&project, &name, &token) => reason,
                        () = state.service_accounts.distrusted(&project, &name, token.authority) => EndReason::Terminated,
                    }
                }
                (Credential::Certificate(token, certificate), Upstream::Tenant { project, name }) => {
                    let distrusted = state.service_accounts.distrusted(&project, &name, token.authority);
                    tokio::select! {
                        reason = authorizer.tenant_token_revoked(&project, &name, &token) => reason,
                        () = distrusted.boxed() => EndReason::Terminated,
                        () = state.service_accounts.expired(&certificate) => EndReason::Terminated,
                    }
                }
                (
                    Credential::Token(_) | Credential::Certificate(..),
                    Upstream::Cluster { .. } | Upstream::Space { .. } | Upstream::Logs { .. },
                ) => EndReason::Terminated,
            }
        };

        tokio::select! {
            _ending = revoked => StreamEnd::Abort,
            // The listener closes such a connection too, unless it was upgraded.
            () = refused(host_connection.as_deref()) => StreamEnd::Abort,
            _over_share = eviction.wait() => StreamEnd::Abort,
                () = asleep => if is_watch { StreamEnd::Clean } else { StreamEnd::Abort },
                () = moved => if is_watch { StreamEnd::Clean } else { StreamEnd::Abort },
            () = state.drain() => {
                    if is_watch {
                    return StreamEnd::Clean;
                }
                state.deps.clock.sleep(state.deps.limits.drain).await;
                StreamEnd::Abort
            }
        }
    }
    .boxed()
}

fn build_response(
    status: StatusCode,
    headers: HeaderMap,
    body: hanse_tunnel::Body,
    end: Option<BoxFuture<'static, StreamEnd>>,
    stream_permit: Option<StreamPermit>,
) -> Response {
    let body = GuardedBody {
        body,
        end,
        stream_permit,
        ended: false,
    };
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    *response.headers_mut() = sandbox(response_headers(headers));
    response
}
