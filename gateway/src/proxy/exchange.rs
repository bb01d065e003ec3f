//! Proxies ordinary (non-upgrade) requests: sends them, retries where it is safe, and streams the response.
//!
//! If the host is lost meanwhile, a read or an undelivered write is held and then sent to the current host.

use super::headers::{response_headers, sandbox};
use super::redirect::rewrite_location;
use super::retry::{Failure, RetryDecision, decide, may_repeat};
use super::stream::{GuardedBody, RetryableBody, StreamEnd};
use super::wake::{Hold, hold_for_host};
use super::{Credential, Upstream, UpstreamRequest};
use crate::host_connection::refused;
use crate::limits::Limiter;
use crate::sleep::TrackedRequest;
use crate::state::GatewayState;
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
/// Maximum number of times that a request is held after it has been sent.
const MAX_HOLDS: usize = 2;

/// The result of sending a request to one host, unless it has failed for good.
enum Outcome<T> {
    Served(T),
    /// The host is lost, and the request has had no effect.
    Interrupted(Box<Hold>),
}

pub(super) async fn serve(state: Arc<GatewayState>, mut outgoing: UpstreamRequest, body: Body) -> ApiResult<Response> {
    state.limiter.check_unread_responses(&outgoing.account)?;

    // Use the length that the server enforces on the body, never the caller's header. Many applications do not accept
    // chunked bodies.
    let length = http_body::Body::size_hint(&body).exact();
    if let Some(length) = length
        && !matches!(outgoing.head.method, Method::GET | Method::HEAD)
    {
        outgoing.head.headers.insert(CONTENT_LENGTH, length.into());
    }

    let body = RetryableBody::new(body);
    let mut holds = 0;
    loop {
        let hold = match serve_from_host(&state, &mut outgoing, &body).await? {
            Outcome::Served(response) => return Ok(response),
            Outcome::Interrupted(hold) => hold,
        };
        if holds == MAX_HOLDS {
            let message = format!("{} keeps losing its host; try again", outgoing.upstream_name);
            return Err(Box::new(
                Status::new(Reason::ServiceUnavailable, message).retry_after(1),
            ));
        }
        holds += 1;

        let seat = outgoing.permit.take();
        let seat = hold.wait(&state, &outgoing.account, seat).boxed().await?;
        outgoing.permit = Some(seat);
        outgoing.reroute(&state).boxed().await?;
        state.sleep.metrics.repeated.inc();
    }
}

/// Sends the request to the host that `outgoing` names, and returns the response for the caller.
async fn serve_from_host(
    state: &Arc<GatewayState>,
    outgoing: &mut UpstreamRequest,
    body: &RetryableBody,
) -> ApiResult<Outcome<Response>> {
    let is_long_running = outgoing.info.long_running();
    let mut stream_permit = None;
    if is_long_running {
        stream_permit = Some(state.acquire_stream_permit(&outgoing.account)?);
        outgoing.permit = None;
    }

    let outgoing = &*outgoing;
    let sent = std::pin::pin!(async {
        tokio::select! {
            biased;
            sent = send(state, outgoing, body) => sent,
            () = abandoned(state, outgoing) => leave_previous_host(state, outgoing, body).map(Outcome::Interrupted),
        }
    });

    let outcome = if is_long_running {
        sent.await?
    } else {
        let limit = state.deps.limits.proxy_head;
        match timeout(state.deps.clock.as_ref(), limit, sent).await {
            Ok(sent) => sent?,
            Err(_) => return Err(timed_out(outgoing, limit)),
        }
    };
    let (mut head, response_body) = match outcome {
        Outcome::Served(response) => response.into_parts(),
        Outcome::Interrupted(hold) => return Ok(Outcome::Interrupted(hold)),
    };

    if head.status.is_server_error() && is_safe(outgoing) && has_moved(outgoing) {
        // The previous API server is fenced, so it cannot read its store.
        return leave_previous_host(state, outgoing, body).map(Outcome::Interrupted);
    }
    check_response(outgoing, head.status, &mut head.headers)?;

    // The client of a watch resumes from its last event. Any other response would look complete.
    let is_watch = outgoing.info.verb == "watch";
    let guarded = GuardedBody {
        body: response_body,
        end: is_long_running.then(|| stream_end(state, outgoing)),
        on_failure: if is_watch { StreamEnd::Clean } else { StreamEnd::Abort },
        stream_permit,
        ended: false,
    };
    let response = build_response(head.status, head.headers, guarded);
    Ok(Outcome::Served(Limiter::count_proxied_response(
        &outgoing.account,
        response,
    )))
}

/// Returns a hold if the request's host is lost, and the request may be repeated after `failure`.
fn hold_after(
    state: &GatewayState,
    outgoing: &UpstreamRequest,
    body: &RetryableBody,
    failure: Failure,
) -> Option<Box<Hold>> {
    if !may_repeat(failure, is_safe(outgoing), body.intact()) {
        return None;
    }
    hold_for_host(state, outgoing.tracked.as_ref()?, &outgoing.cluster).map(Box::new)
}

/// Returns the hold for a request that the previous host did not serve, or the error if it may not be repeated.
fn leave_previous_host(state: &GatewayState, outgoing: &UpstreamRequest, body: &RetryableBody) -> ApiResult<Box<Hold>> {
    hold_after(state, outgoing, body, Failure::MaybeSent).ok_or_else(|| host_changed(outgoing))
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

/// Sends the request, and retries until it is accepted, its host is lost, or a retry is no longer allowed.
async fn send(
    state: &GatewayState,
    outgoing: &UpstreamRequest,
    body: &RetryableBody,
) -> ApiResult<Outcome<http::Response<hanse_tunnel::Body>>> {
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
            Ok(response) => return Ok(Outcome::Served(response)),
            Err(error) => error,
        };

        tracing::debug!(%error, audit_id = outgoing.head.request_id, attempts, "a proxied request failed");
        let failure = classify(&error)?;
        if let Some(hold) = hold_after(state, outgoing, body, failure) {
            return Ok(Outcome::Interrupted(hold));
        }

        let elapsed = state.deps.clock.mono().saturating_sub(started);
        match decide(failure, safe, body.intact(), attempts, elapsed) {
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

fn build_response(status: StatusCode, headers: HeaderMap, body: GuardedBody) -> Response {
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    *response.headers_mut() = sandbox(response_headers(headers));
    response
}
