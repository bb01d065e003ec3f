//! Saves round trips while a tenant's only API server starts, until it admits users
//! (docs/design/control-planes.md#starting-far-from-the-quorum).
//!
//! Its reads go to the nearby replica after one barrier. In a new tenant, the default roles that it creates one after
//! another are committed concurrently. Both assume that no other host can write, so they need the role `Sole`.

use super::{TXN, UNAVAILABLE, read_request, status_only};
use crate::proxy::api_proxy::Targets;
use crate::store::key_space::{self, FRAME_HEADER_BYTES, KeySpace, PutRequest, ResponseHeader};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use hanse_api::access::GROUP_TENANT_ADMINS;
use hanse_base::supervisor::{Supervisor, TaskKind, error_chain};
use hanse_tunnel::{Body, StoreHead, TunnelError, empty_body, full_body};
use http::Response;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;

const RANGE: &str = "/etcdserverpb.KV/Range";
/// Maximum duration of a start, from its first call.
const MAX_DURATION: Duration = Duration::from_secs(60);
/// Maximum number of deferred writes in one start. Kubernetes 1.34 has about 150 default roles and bindings.
const MAX_DEFERRED: usize = 512;
/// Maximum size of a deferred write.
const MAX_DEFERRED_BYTES: usize = 32 << 10;
/// Minimum time that deferring a write must save. The second pass over the default roles costs up to a second.
const MIN_SAVING: Duration = Duration::from_millis(15);
/// Cost of a write without distance, in reads. Load slows both, and a second pass would only add to it.
const LOCAL_WRITE_COST: u32 = 5;
/// Maximum latency of a replica that counts as nearby. That pass reads every role again.
const NEARBY: Duration = Duration::from_millis(50);
/// Number of bytes of a response that contain its `ResponseHeader`.
const HEADER_BYTES: usize = 64;
/// The encoded field `RangeRequest.serializable = true`.
const SERIALIZABLE: &[u8] = &[7 << 3, 1];
/// Keys that kube-apiserver serves under two APIs, each with its own connection.
const SHARED_KEYS: [&str; 2] = ["/registry/events", "/registry/horizontalpodautoscalers"];
/// Appears in the API server's log for each default role.
const PENDING: &str = "hanse: this default object is still being replicated, which is normal in a new tenant cluster";

type Outcome = Result<Response<Body>, TunnelError>;

/// Returns true for a default role or binding. If its creation fails, kube-apiserver continues with the next one, and
/// then checks all of them again before it is ready.
fn is_default_role(put: &PutRequest) -> bool {
    let is_below = |resource| put.key.starts_with(format!("/registry/{resource}/").as_bytes());
    let resources = ["clusterroles", "clusterrolebindings", "roles", "rolebindings"];
    resources.into_iter().any(is_below) && String::from_utf8_lossy(&put.value).contains("rbac-defaults")
}

/// Returns the response to a deferred write, which says that its outcome is unknown.
fn pending() -> Response<Body> {
    status_only(UNAVAILABLE, PENDING).map(|_| empty_body())
}

#[derive(Default)]
struct State {
    deadline: Option<Duration>,
    /// True if the barrier allows nearby reads. Concurrent reads share it.
    barrier: Arc<OnceCell<bool>>,
    /// Highest revision of a barrier or a response. No later read may return a lower one.
    revision: i64,
    /// True if no API server of the tenant has been ready yet.
    is_new: bool,
    fastest_read: Option<Duration>,
    fastest_write: Option<Duration>,
    deferred: BTreeSet<Vec<u8>>,
}

impl State {
    /// Returns true if the caller of the transaction in `frame` should not wait for the commit. That happens once per
    /// key, so its next attempt gets the real outcome.
    fn defer(&mut self, frame: &[u8]) -> bool {
        let latencies = self.fastest_read.zip(self.fastest_write);
        self.is_new
            && latencies.is_some_and(|(read, write)| read <= NEARBY && write >= read * LOCAL_WRITE_COST + MIN_SAVING)
            && frame.len() <= MAX_DEFERRED_BYTES
            && self.deferred.len() < MAX_DEFERRED
            && key_space::creation(frame).is_some_and(|put| is_default_role(&put) && self.deferred.insert(put.key))
    }
}

/// One start of an API server.
pub(super) struct Startup {
    keys: KeySpace,
    targets: Arc<Targets>,
    supervisor: Supervisor,
    /// True if the API server may also write through another pod of the agent.
    is_shared: bool,
    state: Mutex<State>,
}

impl Startup {
    pub(super) fn new(keys: KeySpace, targets: Arc<Targets>, supervisor: Supervisor, is_shared: bool) -> Arc<Self> {
        Arc::new(Self {
            keys,
            targets,
            supervisor,
            is_shared,
            state: Mutex::default(),
        })
    }

    /// Returns true if a call that arrives now may be a user's, or the start takes too long.
    pub(super) fn is_over(&self) -> bool {
        let now = self.keys.clock.mono();
        let deadline = *self.state.lock().deadline.get_or_insert(now + MAX_DURATION);
        now >= deadline
            || self
                .targets
                .get(&self.keys.tenant)
                .is_some_and(|target| target.is_open())
    }

    /// Makes the next read wait for a new barrier.
    pub(super) fn require_barrier(&self) {
        self.state.lock().barrier = Arc::default();
    }

    pub(super) async fn call(self: Arc<Self>, head: StoreHead, body: Body) -> Outcome {
        if head.path != RANGE && head.path != TXN {
            return self.keys.uplink.store_call(head, body).await;
        }

        let frame = read_request(body).await?;
        if head.path == TXN {
            return self.write(head, frame).await;
        }

        if let Some(response) = self.read_nearby(head.clone(), &frame).await {
            return Ok(response);
        }
        let (response, _revision) = self.send(head, frame).await?;
        Ok(response)
    }

    /// Returns the response of the nearby replica, unless it fails or is behind.
    async fn read_nearby(&self, head: StoreHead, frame: &[u8]) -> Option<Response<Body>> {
        let names = |key: &str| frame.windows(key.len()).any(|part| part == key.as_bytes());
        if self.is_shared && SHARED_KEYS.into_iter().any(names) {
            return None;
        }

        let frame = key_space::frame(&[key_space::message(frame)?, SERIALIZABLE].concat());
        let barrier = self.state.lock().barrier.clone();
        if !*barrier.get_or_init(|| self.barrier()).await {
            return None;
        }

        let required = self.state.lock().revision;
        let (response, revision) = self.send(head, frame).await.ok()?;
        (revision? >= required).then_some(response)
    }

    /// Makes a linearizable read of the binding that the agent creates after the first start. Returns true if nearby
    /// reads may follow.
    async fn barrier(&self) -> bool {
        let key = format!("/registry/clusterrolebindings/{GROUP_TENANT_ADMINS}");
        match self.keys.look_up(&key).await {
            Ok((exists, revision)) => {
                let mut state = self.state.lock();
                state.is_new = !exists;
                state.revision = state.revision.max(revision);
                // With the binding, the other pod may have admitted a user, whose write can commit after this barrier.
                !(self.is_shared && exists)
            }
            Err(error) => {
                tracing::debug!(?error, "the read barrier of a starting API server failed");
                self.require_barrier();
                false
            }
        }
    }

    async fn write(self: Arc<Self>, head: StoreHead, frame: Bytes) -> Outcome {
        if !self.state.lock().defer(&frame) {
            return Ok(self.send(head, frame).await?.0);
        }
        let supervisor = self.supervisor.clone();
        supervisor.spawn(TaskKind::Request, "deferred store call", async move {
            if let Err(error) = self.keys.send::<()>("Txn", frame).await {
                let error = error_chain(&error);
                tracing::warn!(error, "failed to store a default role; the API server will retry");
            }
            Ok(())
        });
        Ok(pending())
    }

    /// Sends a call, and records its revision and its latency if it succeeds.
    async fn send(&self, head: StoreHead, frame: Bytes) -> Result<(Response<Body>, Option<i64>), TunnelError> {
        let is_write = head.path == TXN;
        let sent_at = self.keys.clock.mono();
        let response = self.keys.uplink.store_call(head, full_body(frame)).await?;
        let (response, revision) = peek_revision(response).await?;

        if let Some(revision) = revision {
            let latency = self.keys.clock.mono().saturating_sub(sent_at);
            let mut state = self.state.lock();
            state.revision = state.revision.max(revision);
            let fastest = if is_write {
                &mut state.fastest_write
            } else {
                &mut state.fastest_read
            };
            *fastest = Some(fastest.unwrap_or(latency).min(latency));
        }
        Ok((response, revision))
    }
}

/// Returns `response` and its revision, unless it is an error. It buffers only the first frames of a list.
async fn peek_revision(response: Response<Body>) -> Result<(Response<Body>, Option<i64>), TunnelError> {
    let (parts, body) = response.into_parts();
    let mut rest = futures::StreamExt::fuse(BodyStream::new(body));

    let mut frames = Vec::new();
    let mut start = Vec::<u8>::new();
    while start.len() < HEADER_BYTES {
        let Some(frame) = rest.next().await.transpose()? else {
            break;
        };
        if let Some(data) = frame.data_ref() {
            start.extend(data.iter().take(HEADER_BYTES));
        }
        frames.push(Ok(frame));
    }

    // The header is the first field of every response.
    let header = match start.split_at_checked(FRAME_HEADER_BYTES) {
        Some(([0, ..], [0x0a, header @ ..])) => ResponseHeader::decode_length_delimited(header).ok(),
        _ => None,
    };

    let body = StreamBody::new(stream::iter(frames).chain(rest)).boxed_unsync();
    Ok((Response::from_parts(parts, body), header.map(|header| header.revision)))
}

#[cfg(test)]
mod tests;
