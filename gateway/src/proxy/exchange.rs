//! Proxies ordinary (non-upgrade) requests, and streams their responses.

use super::availability::replaced;
use super::delivery::{Outcome, is_safe, leave_previous_host, resume, send, timed_out};
use super::headers::{response_headers, sandbox};
use super::redirect::rewrite_location;
use super::stream::{GuardedBody, RetryableBody, StreamEnd};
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
use hanse_tunnel::RequestHead;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Method, StatusCode};
use http_body_util::BodyExt;
use std::sync::Arc;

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
    loop {
        match serve_from_host(&state, &mut outgoing, &body).await? {
            Outcome::Served(response) => return Ok(response),
            Outcome::Interrupted(hold) => resume(&state, &mut outgoing, *hold).boxed().await?,
        }
    }
}

/// Sends the request to a host that can serve it now, and returns the response for the caller.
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

    let hub = &*state.deps.hub;
    let clock = &state.deps.clock;
    let measurement = &outgoing.measurement.clone();
    let attempt = |host: String, head: RequestHead| async move {
        let started = clock.mono();
        let result = hub.request(&host, head, body.attempt()).await;
        if let (Ok(response), Some(measurement)) = (&result, measurement) {
            measurement.note_response(clock.mono().saturating_sub(started), response.headers());
        }
        result
    };

    let limit = state.deps.limits.proxy_head;
    let sent = {
        let sending = std::pin::pin!(send(state, outgoing, body, attempt));
        if is_long_running {
            Ok(sending.await)
        } else {
            timeout(state.deps.clock.as_ref(), limit, sending).await
        }
    };

    let outgoing = &*outgoing;
    let outcome = sent.unwrap_or_else(|_elapsed| Err(timed_out(outgoing, limit)))?;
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

fn has_moved(outgoing: &UpstreamRequest) -> bool {
    let tracked = outgoing.tracked.as_ref();
    tracked.is_some_and(|tracked| tracked.tenant.state().has_left(&outgoing.cluster))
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
/// grace period. Sleep and a change of host do the same without one. A watch also ends cleanly when a standby replaces
/// its lost host. Other streams cannot resume there, so they last for as long as the tunnel does.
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
            () = replaced(&state, tracked.as_ref(), &host), if is_watch => StreamEnd::Clean,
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
