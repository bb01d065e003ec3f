//! Proxies protocol upgrades.
//!
//! Each upgrade gets its own tunnel stream, which is never reused. It is spliced to the client only after a 101
//! response for exactly the requested protocol.

use super::UpstreamRequest;
use super::delivery::{Outcome, resume, send, timed_out};
use super::exchange::{check_response, stream_end};
use super::headers::{response_headers, sandbox};
use super::stream::{RetryableBody, StreamEnd};
use super::upgrade::{Protocol, is_granted};
use crate::state::{GatewayState, StreamPermit};
use futures::future::BoxFuture;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::body::{self, Response};
use hanse_base::clock::timeout;
use hanse_base::supervisor::TaskKind;
use hanse_tunnel::{RequestHead, TunnelIo, UpgradeOutcome, splice};
use http::StatusCode;
use http::header::{self, CONNECTION, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http_body_util::{BodyExt, Limited};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use std::sync::Arc;
use std::time::Duration;

/// Maximum body size of a non-101 response. client-go reads 64 KiB of it.
const MAX_REJECTION_BYTES: usize = 256 * 1024;
/// Timeout for reading the body of a non-101 response.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Headers of a 101 that a client needs.
const SWITCH_HEADERS: [HeaderName; 4] = [
    header::SEC_WEBSOCKET_ACCEPT,
    SEC_WEBSOCKET_PROTOCOL,
    header::SEC_WEBSOCKET_EXTENSIONS,
    HeaderName::from_static("x-stream-protocol-version"),
];

pub(super) async fn serve(
    state: Arc<GatewayState>,
    mut outgoing: UpstreamRequest,
    protocol: Protocol,
    client: OnUpgrade,
) -> ApiResult<Response> {
    let (upgraded, stream_permit) = request_upgrade(&state, &mut outgoing).await?;
    match upgraded {
        UpgradeOutcome::Switched { response, io } => {
            if !is_granted(response.status(), response.headers(), protocol) {
                // Dropping the stream closes it, so no bytes that follow such a response are forwarded.
                let message = format!(
                    "{} switched to a protocol that was not requested",
                    outgoing.upstream_name
                );
                return Err(Box::new(Status::new(Reason::BadGateway, message)));
            }

            let end = stream_end(&state, &outgoing);
            spawn_splice(&state, client, io, end, stream_permit);
            Ok(switching_protocols(response.headers(), protocol))
        }
        UpgradeOutcome::NotSwitched(upstream) => forward_rejection(&state, &outgoing, upstream).await,
    }
}

/// Sends the upgrade request to a host. Returns its response, and the permit for the stream.
async fn request_upgrade(
    state: &GatewayState,
    outgoing: &mut UpstreamRequest,
) -> ApiResult<(UpgradeOutcome, StreamPermit)> {
    let hub = &*state.deps.hub;
    let limit = state.deps.limits.proxy_head;
    let no_body = RetryableBody::new(body::empty());
    loop {
        let stream_permit = state.acquire_stream_permit(&outgoing.account)?;
        outgoing.permit = None;

        let attempt = |host: String, head: RequestHead| async move { hub.upgrade(&host, head).await };
        let sent = timeout(
            state.deps.clock.as_ref(),
            limit,
            send(state, outgoing, &no_body, attempt),
        )
        .await;
        match sent.unwrap_or_else(|_elapsed| Err(timed_out(outgoing, limit)))? {
            Outcome::Served(upgraded) => return Ok((upgraded, stream_permit)),
            Outcome::Interrupted(hold) => {
                // The hold takes a permit of its own.
                drop(stream_permit);
                resume(state, outgoing, *hold).await?;
            }
        }
    }
}

fn switching_protocols(upstream: &HeaderMap, protocol: Protocol) -> Response {
    let mut response = Response::new(body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;

    let headers = response.headers_mut();
    for name in SWITCH_HEADERS {
        for value in upstream.get_all(&name) {
            headers.append(name.clone(), value.clone());
        }
    }
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static(protocol.token()));
    response
}

/// Forwards a non-101 response with its body buffered and bounded, and closes the client's connection afterwards.
async fn forward_rejection(
    state: &GatewayState,
    outgoing: &UpstreamRequest,
    upstream: http::Response<hanse_tunnel::Body>,
) -> ApiResult<Response> {
    let (mut head, body) = upstream.into_parts();
    check_response(outgoing, head.status, &mut head.headers)?;

    let read = Limited::new(body, MAX_REJECTION_BYTES).collect();
    let bytes = match timeout(state.deps.clock.as_ref(), REJECTION_TIMEOUT, read).await {
        Ok(Ok(collected)) => collected.to_bytes(),
        Ok(Err(_)) | Err(_) => {
            let message = format!(
                "{} rejected the upgrade with {} and an unreadable response body",
                outgoing.upstream_name, head.status
            );
            return Err(Box::new(Status::new(Reason::BadGateway, message)));
        }
    };

    let mut response = Response::new(body::full(bytes));
    *response.status_mut() = head.status;
    *response.headers_mut() = sandbox(response_headers(head.headers));
    let headers = response.headers_mut();
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    Ok(response)
}

fn spawn_splice(
    state: &Arc<GatewayState>,
    client: OnUpgrade,
    io: TunnelIo,
    end: BoxFuture<'static, StreamEnd>,
    stream_permit: StreamPermit,
) {
    let task_state = Arc::clone(state);
    state
        .deps
        .supervisor
        .spawn(TaskKind::Request, "upgraded connection", async move {
            let _stream_permit = stream_permit;
            // Resolves after the 101 has been sent. The result includes any bytes that the client sent in the meantime.
            let client = match client.await {
                Ok(client) => client,
                Err(error) => {
                    tracing::debug!(%error, "the client disconnected during the protocol upgrade");
                    return Ok(());
                }
            };

            tokio::select! {
                copied = splice(TunnelIo::new(TokioIo::new(client)), io, task_state.deps.clock.as_ref()) => {
                    if let Err(error) = copied {
                        tracing::debug!(%error, "an upgraded connection failed");
                    }
                }
                reason = end => tracing::debug!(?reason, "an upgraded connection was ended"),
            }
            Ok(())
        });
}
