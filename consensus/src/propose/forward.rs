//! Forwards writes to the leader in batches, over one stream per leader and group.
//!
//! The leader responds only to writes that it rejects or whose outcome it cannot determine. The forwarding member
//! learns every other outcome by applying the entry.

use crate::codec::{self, pb};
use crate::error::ConsensusError;
use crate::transport::peers::{Client, Peers, TrafficClass};
use crate::types::{GroupId, Member, NodeId, Proposal, group_name};
use futures::Stream;
use hanse_base::BoxError;
use hanse_base::supervisor::{Supervisor, TaskKind};
use parking_lot::Mutex;
use pb::forward_failure::Kind;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Maximum number of writes queued for sending. Further writes are rejected.
const QUEUE_CAPACITY: usize = 16_384;
/// Maximum number of writes in one message.
const MAX_BATCH_WRITES: usize = 512;
/// Size at which a message takes no more writes. Even with the largest write added, it stays below the message size
/// limit.
const MAX_BATCH_BYTES: usize = 1024 * 1024;

/// Error from queueing a write for forwarding.
#[derive(Debug)]
pub(crate) enum EnqueueError {
    /// The queue is full.
    QueueFull,
    /// The stream is unavailable. The write may be retried.
    Rejected(String),
}

/// Reason why a forwarded write may never be applied.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ForwardFailure {
    /// The write was not proposed and never will be.
    Rejected(String),
    /// The write was not proposed, and the leader accepts no more writes in this term because it is transferring
    /// leadership.
    TransferringLeadership,
    /// The write may have been proposed.
    OutcomeUnknown(String),
}

/// Forwards the writes of one group to its current leader.
pub(crate) struct Forwarder {
    group: GroupId,
    peers: Peers,
    supervisor: Supervisor,
    stop: CancellationToken,
    link: Mutex<Option<LeaderStream>>,
}

/// A stream to one leader.
struct LeaderStream {
    leader: NodeId,
    member: Member,
    queue: mpsc::Sender<pb::ForwardedWrite>,
    in_flight: Arc<InFlightWrites>,
}

/// In-flight writes of one stream, keyed by proposal sequence number. `None` once the stream has ended.
struct InFlightWrites(Mutex<Option<HashMap<u64, InFlightWrite>>>);

struct InFlightWrite {
    /// Term for which the write was sent.
    term: u64,
    /// True if the write may have left this server.
    sent: bool,
    failure: oneshot::Sender<ForwardFailure>,
}

/// Handle to a forwarded write. Dropping it stops waiting for a failure, but does not cancel the write.
pub(crate) struct ForwardHandle {
    in_flight: Arc<InFlightWrites>,
    sequence: u64,
    failure: oneshot::Receiver<ForwardFailure>,
}

impl InFlightWrites {
    fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(Some(HashMap::new()))))
    }

    /// Registers a write. Returns `None` if the stream has ended.
    fn register(self: &Arc<Self>, term: u64, sequence: u64) -> Option<ForwardHandle> {
        let (sender, failure) = oneshot::channel();
        let open = InFlightWrite {
            term,
            sent: false,
            failure: sender,
        };
        self.0.lock().as_mut()?.insert(sequence, open);
        Some(ForwardHandle {
            in_flight: Arc::clone(self),
            sequence,
            failure,
        })
    }

    fn unregister(&self, sequence: u64) {
        if let Some(open) = self.0.lock().as_mut() {
            open.remove(&sequence);
        }
    }

    fn mark_sent(&self, writes: &[pb::ForwardedWrite]) {
        if let Some(open) = self.0.lock().as_mut() {
            for write in writes {
                if let Some(open) = write.proposal.as_ref().and_then(|p| open.get_mut(&p.sequence)) {
                    open.sent = true;
                }
            }
        }
    }

    fn handle_failures(&self, failures: Vec<pb::ForwardFailure>) {
        for pb::ForwardFailure { sequence, kind, term } in failures {
            let failure = match kind {
                Some(Kind::Rejected(rejected)) if rejected.transferring_leadership => {
                    ForwardFailure::TransferringLeadership
                }
                Some(Kind::Rejected(rejected)) => ForwardFailure::Rejected(rejected.reason),
                Some(Kind::OutcomeUnknown(unknown)) => ForwardFailure::OutcomeUnknown(unknown.reason),
                None => ForwardFailure::OutcomeUnknown("the leader sent an empty result".to_owned()),
            };
            // Ignore the rejection of an earlier attempt. Mistaking it for this attempt's would apply the write twice.
            if let Some(open) = self.0.lock().as_mut()
                && let Entry::Occupied(found) = open.entry(sequence)
                && term == found.get().term
            {
                // The caller may have stopped waiting.
                found.remove().failure.send(failure).ok();
            }
        }
    }

    /// Fails all in-flight writes. Unsent writes were certainly not proposed. The outcome of the others is unknown.
    fn fail_all(&self, reason: &str) {
        for open in self.0.lock().take().into_iter().flat_map(HashMap::into_values) {
            let failure = if open.sent {
                ForwardFailure::OutcomeUnknown
            } else {
                ForwardFailure::Rejected
            };
            open.failure.send(failure(reason.to_owned())).ok();
        }
    }

    fn is_closed(&self) -> bool {
        self.0.lock().is_none()
    }
}

impl ForwardHandle {
    /// Waits for the write to fail. For a successful write this never completes. Cancel safe.
    pub(crate) async fn failure(&mut self) -> ForwardFailure {
        let failure = (&mut self.failure).await;
        failure.unwrap_or_else(|_| ForwardFailure::OutcomeUnknown("the stream to the leader was dropped".to_owned()))
    }
}

impl Drop for ForwardHandle {
    fn drop(&mut self) {
        self.in_flight.unregister(self.sequence);
    }
}

impl LeaderStream {
    fn send(&self, term: u64, proposal: &Proposal) -> Result<ForwardHandle, EnqueueError> {
        let closed = || EnqueueError::Rejected("the stream to the leader has ended".to_owned());
        let handle = self.in_flight.register(term, proposal.id.sequence).ok_or_else(closed)?;
        let write = pb::ForwardedWrite {
            term,
            proposal: Some(codec::proposal_to_pb(proposal)),
        };
        match self.queue.try_send(write) {
            Ok(()) => Ok(handle),
            Err(mpsc::error::TrySendError::Full(_)) => Err(EnqueueError::QueueFull),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(closed()),
        }
    }
}

impl Forwarder {
    /// Creates the forwarder for `group`. The first write opens the stream.
    pub(crate) fn new(group: GroupId, peers: Peers, supervisor: Supervisor, stop: CancellationToken) -> Self {
        Self {
            group,
            peers,
            supervisor,
            stop,
            link: Mutex::new(None),
        }
    }

    /// Queues a write for the leader of `term`.
    pub(crate) fn send(
        &self,
        id: NodeId,
        member: &Member,
        term: u64,
        proposal: &Proposal,
    ) -> Result<ForwardHandle, EnqueueError> {
        let member = self.peers.resolve(id, member);
        let mut current = self.link.lock();
        let is_usable = |link: &LeaderStream| link.leader == id && link.member == member && !link.in_flight.is_closed();
        if let Some(link) = current.as_ref().filter(|link| is_usable(link)) {
            return link.send(term, proposal);
        }

        let link = self
            .open_stream(id, member)
            .map_err(|error| EnqueueError::Rejected(error.to_string()))?;
        // The previous stream, if any, sends its queued writes, receives their results and then ends.
        current.insert(link).send(term, proposal)
    }

    fn open_stream(&self, leader: NodeId, member: Member) -> Result<LeaderStream, ConsensusError> {
        let client = self.peers.client(leader, &member, TrafficClass::Control)?;
        let (queue, writes) = mpsc::channel(QUEUE_CAPACITY);
        let in_flight = InFlightWrites::new();

        let requests = requests(self.group, writes, Arc::clone(&in_flight));
        let task = run(client, requests, Arc::clone(&in_flight), self.stop.clone());
        let name = format!("forward {} writes to {}", group_name(self.group), member.name);
        self.supervisor.spawn(TaskKind::Consensus, name, task);

        Ok(LeaderStream {
            leader,
            member,
            queue,
            in_flight,
        })
    }
}

/// Batches writes into messages. Each message takes the writes that are queued when the connection is ready to send.
fn requests(
    group: GroupId,
    writes: mpsc::Receiver<pb::ForwardedWrite>,
    in_flight: Arc<InFlightWrites>,
) -> impl Stream<Item = pb::ForwardRequest> + Send + 'static {
    let size = |write: &pb::ForwardedWrite| write.proposal.as_ref().map_or(0, |proposal| proposal.command.len());
    futures::stream::unfold((writes, in_flight), move |(mut queue, in_flight)| async move {
        let first = queue.recv().await?;
        let mut bytes = size(&first);
        let mut writes = vec![first];
        while writes.len() < MAX_BATCH_WRITES && bytes < MAX_BATCH_BYTES {
            let Ok(next) = queue.try_recv() else { break };
            bytes += size(&next);
            writes.push(next);
        }
        in_flight.mark_sent(&writes);
        Some((pb::ForwardRequest { group: group.0, writes }, (queue, in_flight)))
    })
}

async fn run(
    client: Client,
    requests: impl Stream<Item = pb::ForwardRequest> + Send + 'static,
    in_flight: Arc<InFlightWrites>,
    stop: CancellationToken,
) -> Result<(), BoxError> {
    let reason = tokio::select! {
        biased;
        () = stop.cancelled() => "this server is stopping".to_owned(),
        reason = receive_responses(client, requests, &in_flight) => reason,
    };
    tracing::debug!(reason, "forwarding stream to the leader ended");
    in_flight.fail_all(&reason);
    Ok(())
}

/// Processes responses until the stream ends. Returns the reason why it ended.
async fn receive_responses(
    mut client: Client,
    requests: impl Stream<Item = pb::ForwardRequest> + Send + 'static,
    in_flight: &InFlightWrites,
) -> String {
    let mut replies = match client.forward(requests).await {
        Ok(replies) => replies.into_inner(),
        Err(status) => return status.to_string(),
    };
    loop {
        match replies.message().await {
            Ok(Some(reply)) => in_flight.handle_failures(reply.failures),
            Ok(None) => return "the leader has ended the stream".to_owned(),
            Err(status) => return status.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ProposalId;
    use bytes::Bytes;
    use futures::{FutureExt, StreamExt};
    use pb::forward_failure::Rejected;

    fn proposal(sequence: u64, bytes: usize) -> Proposal {
        Proposal {
            id: ProposalId { origin: 7, sequence },
            command: Bytes::from(vec![0; bytes]),
        }
    }

    fn link(queue: usize) -> (LeaderStream, impl Stream<Item = pb::ForwardRequest>) {
        let (sender, writes) = mpsc::channel(queue);
        let in_flight = InFlightWrites::new();
        let requests = requests(GroupId::TENANTS, writes, Arc::clone(&in_flight));
        let link = LeaderStream {
            leader: 2,
            member: Member::default(),
            queue: sender,
            in_flight,
        };
        (link, requests)
    }

    #[tokio::test]
    async fn queued_writes_are_batched_within_limits() {
        let (link, requests) = link(2 * MAX_BATCH_WRITES);
        let mut requests = std::pin::pin!(requests);
        let _small: Vec<_> = (0..MAX_BATCH_WRITES as u64 + 1)
            .map(|n| link.send(3, &proposal(n, 10)).unwrap())
            .collect();
        for expected in [MAX_BATCH_WRITES, 1] {
            assert_eq!(requests.next().await.unwrap().writes.len(), expected);
        }
        let _large: Vec<_> = (0..3)
            .map(|n| link.send(3, &proposal(1000 + n, MAX_BATCH_BYTES / 2 + 1)).unwrap())
            .collect();
        for expected in [2, 1] {
            assert_eq!(requests.next().await.unwrap().writes.len(), expected);
        }
        assert!(requests.next().now_or_never().is_none(), "the queue is empty");
    }

    #[tokio::test]
    async fn only_sent_writes_have_an_unknown_outcome_when_the_stream_ends() {
        let (link, requests) = link(8);
        let mut requests = std::pin::pin!(requests);
        let mut sent = link.send(3, &proposal(1, 1)).unwrap();
        requests.next().await.unwrap();
        let mut unsent = link.send(3, &proposal(2, 1)).unwrap();
        link.in_flight.fail_all("broken");
        assert_eq!(sent.failure().await, ForwardFailure::OutcomeUnknown("broken".into()));
        assert_eq!(unsent.failure().await, ForwardFailure::Rejected("broken".into()));
        assert!(link.in_flight.is_closed());
        assert!(matches!(link.send(3, &proposal(3, 1)), Err(EnqueueError::Rejected(_))));
    }

    #[tokio::test]
    async fn failures_reach_their_writes_and_dropped_handles_are_unregistered() {
        let (link, _requests) = link(2);
        let mut rejected = link.send(3, &proposal(1, 1)).unwrap();
        drop(link.send(3, &proposal(2, 1)).unwrap());
        assert!(matches!(link.send(3, &proposal(3, 1)), Err(EnqueueError::QueueFull)));
        assert_eq!(link.in_flight.0.lock().as_ref().unwrap().len(), 1);
        link.in_flight.handle_failures(vec![rejection(3, 1), rejection(3, 2)]);
        assert_eq!(rejected.failure().await, ForwardFailure::Rejected("no".into()));
    }

    fn rejection(term: u64, sequence: u64) -> pb::ForwardFailure {
        let rejected = Rejected {
            reason: "no".into(),
            transferring_leadership: false,
        };
        pb::ForwardFailure {
            sequence,
            term,
            kind: Some(Kind::Rejected(rejected)),
        }
    }

    #[tokio::test]
    async fn late_rejection_is_not_applied_to_a_retry() {
        let (link, _requests) = link(2);
        drop(link.send(3, &proposal(1, 1)).unwrap());
        let mut retry = link.send(5, &proposal(1, 1)).unwrap();
        link.in_flight.handle_failures(vec![rejection(3, 1)]);
        assert_eq!(retry.failure().now_or_never(), None);
        link.in_flight.handle_failures(vec![rejection(5, 1)]);
        assert_eq!(retry.failure().await, ForwardFailure::Rejected("no".into()));
    }
}
