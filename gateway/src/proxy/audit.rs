//! Completes the audit event of a proxied request from its response.

use crate::state::GatewayState;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::body::{Body, Response};
use hanse_apiserver::request_info::RequestInfo;
use hanse_audit::event_class::EventClass;
use hanse_audit::proxied::PendingEvent;
use hanse_audit::proxied::created_name::created_name;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::TaskKind;
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use std::time::Duration;
use tokio::sync::oneshot;

/// Bytes of a response that are searched for the name of a created object.
const MAX_SEARCHED_BYTES: usize = 256 << 10;
/// The same for a protected request. It exceeds the size of any object, so that padding cannot hide the name.
const MAX_SEARCHED_BYTES_PROTECTED: usize = 8 << 20;
/// Time for which such a response is held back.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns true if only the response tells the name of the request's object.
pub(super) fn is_named_by_response(info: &RequestInfo) -> bool {
    info.verb == "create" && info.name.is_empty()
}

/// Runs `exchange`, and records its outcome in `event`.
pub(super) async fn record(
    state: &GatewayState,
    mut event: PendingEvent,
    info: &RequestInfo,
    exchange: impl Future<Output = ApiResult<Response>> + Send + 'static,
) -> ApiResult<Response> {
    let is_protected = event.class() == EventClass::Protected;
    let needs_name = is_named_by_response(info);
    let clock = state.deps.clock.clone();

    let recorded = async move {
        let mut response = exchange.await.inspect_err(|status| event.set_code(status.code))?;
        event.set_code(response.status().as_u16());
        if needs_name {
            let limit = if is_protected {
                MAX_SEARCHED_BYTES_PROTECTED
            } else {
                MAX_SEARCHED_BYTES
            };
            let start = peek(response.body_mut(), limit, &clock).await;
            event.set_name(created_name(&start));
        }
        Ok(response)
    };
    if !is_protected || info.long_running() {
        return recorded.await;
    }

    // In its own task, the request completes even if the client disconnects to hide what it has granted.
    let (sender, receiver) = oneshot::channel();
    state
        .deps
        .supervisor
        .spawn(TaskKind::Request, "audited write", async move {
            let _delivered = sender.send(recorded.await).is_ok();
            Ok(())
        });
    receiver.await.unwrap_or_else(|_| {
        let message = "the request was interrupted; check whether it took effect before you retry";
        Err(Box::new(Status::new(Reason::InternalError, message)))
    })
}

/// Returns the beginning of `body`, about `limit` bytes at most, and leaves its contents unchanged.
async fn peek(body: &mut Body, limit: usize, clock: &SharedClock) -> Bytes {
    let mut data = Vec::new();
    let mut next = None;
    let read = async {
        while data.len() < limit && next.is_none() {
            match body.frame().await.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(chunk))) => data.extend_from_slice(&chunk),
                Some(Ok(Err(trailers))) => next = Some(Ok(trailers)),
                Some(Err(error)) => next = Some(Err(error)),
                None => {
                    *body = Body::default();
                    break;
                }
            }
        }
    };

    // After a timeout, the event has no name and the rest of the body is streamed.
    timeout(clock.as_ref(), SEARCH_TIMEOUT, read).await.ok();

    let data = Bytes::from(data);
    let start = stream::iter([Ok(Frame::data(data.clone()))].into_iter().chain(next));
    let rest = BodyStream::new(std::mem::take(body));
    *body = BodyExt::boxed_unsync(StreamBody::new(start.chain(rest)));
    data
}
