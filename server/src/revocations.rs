//! Calls between servers about revocations: whether one has arrived, and the end of a region's autonomy.

use futures::FutureExt as _;
use hanse_base::clock::{SharedClock, timeout};
use hanse_consensus::{Node, NodeId};
use hanse_gateway::Freshness;
use hanse_state::Store;
use http::{HeaderMap, HeaderValue, Response};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;

/// Name of the service on the Raft port that responds once the server has applied a revision.
const REVISION_SERVICE: &str = "applied-revision";
/// Header with that revision of the management group.
const REVISION_HEADER: &str = "hanse-revision";
/// Name of the service that ends the autonomy.
const END_AUTONOMY_SERVICE: &str = "end-autonomy";
/// Time in which a server must confirm a revision.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a server that did not respond to the last status request, so that a partition delays writes less.
const SILENT_SERVER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time in which a server must confirm the end of the autonomy, which it writes to disk.
const END_AUTONOMY_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which the applied revision is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Serves the calls of [`confirm_revision`] and [`end_autonomy`].
pub(crate) fn serve(node: &Node, clock: SharedClock, freshness: Freshness) {
    let store = node.management();
    node.serve_calls(REVISION_SERVICE, move |request| {
        let header = request.headers().get(REVISION_HEADER);
        let Some(revision) = header.and_then(|value| value.to_str().ok()?.parse().ok()) else {
            return std::future::ready(Status::invalid_argument("the revision is missing").into_http()).boxed();
        };

        let store = Arc::clone(&store);
        let clock = Arc::clone(&clock);
        let respond = async move {
            if wait_for_revision(store.as_ref(), &clock, revision).await {
                Response::new(Body::empty())
            } else {
                Status::unavailable("the server has not applied the revision").into_http()
            }
        };
        respond.boxed()
    });

    node.serve_calls(END_AUTONOMY_SERVICE, move |_request| {
        let freshness = freshness.clone();
        let respond = async move {
            match freshness.end_autonomy().await {
                Ok(()) => Response::new(Body::empty()),
                Err(error) => {
                    tracing::error!(%error, "cannot save the end of the autonomy");
                    Status::internal("the server cannot save the end of the autonomy").into_http()
                }
            }
        };
        respond.boxed()
    });
}

/// Returns true if `store` applies `revision` within [`CONFIRM_TIMEOUT`].
async fn wait_for_revision(store: &dyn Store, clock: &SharedClock, revision: i64) -> bool {
    let applied = async {
        while store.revision() < revision {
            clock.sleep(POLL_INTERVAL).await;
        }
    };
    timeout(clock.as_ref(), CONFIRM_TIMEOUT, applied).await.is_ok()
}

/// Returns true if the server `name` confirms in time that it has applied `revision` of the management group.
pub(crate) async fn confirm_revision(node: &Node, clock: &SharedClock, name: &str, revision: i64) -> bool {
    let Some(id) = member_id(node, name) else {
        return false;
    };
    if id == node.id() {
        return wait_for_revision(node.management().as_ref(), clock, revision).await;
    }

    let limit = if node.round_trips().current().contains_key(&id) {
        CONFIRM_TIMEOUT
    } else {
        SILENT_SERVER_TIMEOUT
    };

    let mut headers = HeaderMap::new();
    headers.insert(REVISION_HEADER, HeaderValue::from(revision));
    timeout(clock.as_ref(), limit, call(node, id, REVISION_SERVICE, headers)).await == Ok(true)
}

/// Asks the server `name` to end its autonomy. Returns true if it confirms that in time.
pub(crate) async fn end_autonomy(node: &Node, clock: &SharedClock, name: &str) -> bool {
    let Some(id) = member_id(node, name) else {
        return false;
    };

    let request = call(node, id, END_AUTONOMY_SERVICE, HeaderMap::new());
    timeout(clock.as_ref(), END_AUTONOMY_TIMEOUT, request).await == Ok(true)
}

fn member_id(node: &Node, name: &str) -> Option<NodeId> {
    let mut members = node.members().into_iter();
    members.find(|(_, member)| member.name == name).map(|(id, _)| id)
}

/// Returns true if the member `id` responds with success.
async fn call(node: &Node, id: NodeId, service: &'static str, headers: HeaderMap) -> bool {
    let failure = match node.call_member(id, service, headers, Body::empty()).await {
        Ok(response) => Status::from_header_map(response.headers()),
        Err(status) => Some(status),
    };

    if let Some(status) = &failure {
        tracing::debug!(id, service, %status, "a server has not confirmed a call");
    }
    failure.is_none()
}
