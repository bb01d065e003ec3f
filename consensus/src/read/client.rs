//! Sends ReadIndex requests on one pipelined stream per peer.

use crate::codec::pb::{ReadIndexReply, ReadIndexRequest};
use crate::group::Group;
use crate::read::rounds::MAX_ROUNDS;
use crate::transport::peers::TrafficClass;
use crate::types::{Member, NodeId};
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

/// Maximum number of requests without a response, including abandoned ones. Further requests fail.
const MAX_UNANSWERED: usize = 4 * MAX_ROUNDS;

/// One stream. Its responses are in request order.
struct Pipeline {
    requests: mpsc::Sender<ReadIndexRequest>,
    responses: tokio::sync::Mutex<BoxStream<'static, tonic::Result<ReadIndexReply>>>,
    /// The callers, oldest first, or `None` once the stream has ended.
    callers: Mutex<Option<VecDeque<oneshot::Sender<ReadIndexReply>>>>,
}

impl Pipeline {
    fn open(group: &Group, id: NodeId, member: &Member) -> Option<Self> {
        let mut client = group.peers.raft_client(id, member, TrafficClass::Control).ok()?;
        let (requests, queued) = mpsc::channel(MAX_UNANSWERED);
        let opened = async move { client.read_indexes(ReceiverStream::new(queued)).await };
        let responses = opened.map_ok(tonic::Response::into_inner).try_flatten_stream();
        Some(Self {
            requests,
            responses: tokio::sync::Mutex::new(responses.boxed()),
            callers: Mutex::new(Some(VecDeque::new())),
        })
    }

    fn send(&self, request: ReadIndexRequest) -> Option<oneshot::Receiver<ReadIndexReply>> {
        let mut callers = self.callers.lock();
        let callers = callers.as_mut().filter(|callers| callers.len() < MAX_UNANSWERED)?;
        self.requests.try_send(request).ok()?;
        let (caller, response) = oneshot::channel();
        callers.push_back(caller);
        Some(response)
    }

    /// Hands responses to their callers until the stream ends. The callers take turns at this, so it needs no task.
    async fn dispatch(&self) {
        let mut responses = self.responses.lock().await;
        while let Some(Ok(response)) = responses.next().await {
            if let Some(caller) = self.callers.lock().as_mut().and_then(VecDeque::pop_front) {
                // The caller may have stopped waiting.
                caller.send(response).ok();
            }
        }
        *responses = futures::stream::empty().boxed();
        *self.callers.lock() = None;
    }
}

/// The ReadIndex streams of one group.
#[derive(Default)]
pub(super) struct ReadIndexClient(Mutex<BTreeMap<NodeId, Arc<Pipeline>>>);

impl ReadIndexClient {
    /// Returns the response of the member `id`, or `None` if the stream fails. The caller sets a timeout. Dropping the
    /// future does not affect other requests.
    pub(super) async fn request(
        &self,
        group: &Group,
        id: NodeId,
        member: &Member,
        request: ReadIndexRequest,
    ) -> Option<ReadIndexReply> {
        let current = self.0.lock().get(&id).cloned();
        // This also discards the responses to abandoned requests.
        let is_open = |pipeline: &Arc<Pipeline>| pipeline.dispatch().now_or_never().is_none();
        let pipeline = current.filter(is_open).or_else(|| {
            let pipeline = Arc::new(Pipeline::open(group, id, member)?);
            let members = group.membership().members;
            let mut pipelines = self.0.lock();
            pipelines.retain(|id, _| members.contains_key(id));
            pipelines.insert(id, Arc::clone(&pipeline));
            Some(pipeline)
        })?;
        let mut response = pipeline.send(request)?;
        tokio::select! {
            biased;
            response = &mut response => response.ok(),
            () = pipeline.dispatch() => response.try_recv().ok(),
        }
    }
}
