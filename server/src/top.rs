//! The server's part of `hanse top`: the calls that fetch the samples of other servers, and the throttled writes.

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt as _, TryFutureExt as _};
use hanse_api::services::top::{Sample, SampleQuery, Samples};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_consensus::{Node, NodeId};
use hanse_gateway::LoadTracker;
use hanse_state::KeySpace;
use http::{HeaderMap, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;

/// Name of the service on the Raft port that responds to a [`SampleQuery`] with a [`Sample`], both in JSON.
const SERVICE: &str = "load-sample";
/// Maximum size of either. A sample needs less than 500 bytes for each tenant cluster.
const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// Time in which a server must respond.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which the store groups are asked for the writes that they have throttled.
const THROTTLING_INTERVAL: Duration = Duration::from_secs(2);

/// Serves the calls of [`samples`].
pub(crate) fn serve(node: &Node, tracker: Arc<LoadTracker>) {
    node.serve_calls(SERVICE, move |request| {
        let tracker = Arc::clone(&tracker);
        let query = read(request.into_body());
        let respond = async move {
            match sample(&tracker, query).await {
                Ok(json) => Response::new(Body::new(Full::new(json))),
                Err(error) => Status::invalid_argument(error.to_string()).into_http(),
            }
        };
        respond.boxed()
    });
}

async fn sample(tracker: &LoadTracker, query: BoxFuture<'static, Result<Bytes, BoxError>>) -> Result<Bytes, BoxError> {
    let query: SampleQuery = serde_json::from_slice(&query.await?)?;
    let sample = tracker.sample(&query).await;
    Ok(serde_json::to_vec(&sample)?.into())
}

fn read(body: Body) -> BoxFuture<'static, Result<Bytes, BoxError>> {
    let collected = Limited::new(body, MAX_MESSAGE_BYTES).collect();
    collected.map_ok(|collected| collected.to_bytes()).boxed()
}

/// Returns the samples of all other servers.
pub(crate) async fn samples(node: &Node, clock: &SharedClock, query: &SampleQuery) -> Samples {
    let query = Bytes::from(serde_json::json!(query).to_string());
    let mut members = node.members();
    members.remove(&node.id());

    let mut calls = Vec::new();
    for id in members.keys() {
        calls.push(fetch_in_time(node, clock, *id, query.clone()));
    }
    let responses = join_all(calls).await;

    let mut samples = Samples::new();
    for (member, response) in members.into_values().zip(responses) {
        // A server that rejoins may briefly have two IDs.
        let sample = samples.entry(member.name).or_default();
        *sample = sample.take().or(response);
    }
    samples
}

async fn fetch_in_time(node: &Node, clock: &SharedClock, id: NodeId, query: Bytes) -> Option<Sample> {
    let error = match timeout(clock.as_ref(), SAMPLE_TIMEOUT, fetch(node, id, query).boxed()).await {
        Ok(Ok(sample)) => return Some(sample),
        Ok(Err(error)) => error.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    tracing::debug!(id, error, "a server has not sent its sample of the load");
    None
}

async fn fetch(node: &Node, id: NodeId, query: Bytes) -> Result<Sample, BoxError> {
    let body = Body::new(Full::new(query));
    let response = node.call_member(id, SERVICE, HeaderMap::new(), body).await?;
    if let Some(rejection) = Status::from_header_map(response.headers()) {
        return Err(rejection.into());
    }

    let json = read(response.into_body()).await?;
    Ok(serde_json::from_slice(&json)?)
}

/// Counts the writes that the local replicas throttle for their tenant clusters, until the future is dropped.
pub(crate) async fn count_throttled_writes(node: Node, tracker: Arc<LoadTracker>, clock: SharedClock) {
    loop {
        clock.sleep(THROTTLING_INTERVAL).await;

        let stores = node.stores().borrow().clone();
        for (space, count) in stores.values().flat_map(|store| store.take_throttled_writes()) {
            if let KeySpace::Tenant(tenant) = space {
                tracker.record_throttled_writes(&tenant, count);
            }
        }
    }
}
